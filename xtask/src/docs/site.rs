//! `cargo xtask site`: builds the documentation site with mdBook.
//!
//! The pages are written for a code host, so they link to any file of the repository. The site
//! keeps the pages at their paths, and has a copy of each other file that they link to. It
//! therefore works at any address.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::{CONTENTS, HOME, clear, markdown};
use crate::print;
use crate::tidy::{self, Tree};

/// The suffixes of the files that a browser shows. It would download a source file instead.
const SHOWN: [&str; 3] = [".png", ".svg", ".json"];

/// The comment that becomes the link to the playground, which exists only in the site.
const PLAYGROUND_MARK: &str = "<!-- the link to the playground -->";

/// The origin of a file in mdBook's source folder.
#[derive(Debug, PartialEq)]
enum Content {
    Text(String),
    /// The file of the repository with this path.
    Copy(String),
}

/// Checks the links, and builds `target/site/html`.
pub(crate) fn run(root: &Path) -> Result<()> {
    let tree = Tree::load(root)?;
    tidy::check_links(&tree)?;
    let book = root.join("target/site");
    clear(&book)?;
    fs::write(book.join("book.toml"), include_str!("book.toml"))?;
    fs::write(book.join("site.css"), include_str!("site.css"))?;
    for (path, content) in sources(&tree) {
        let to = book.join("src").join(&path);
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        match content {
            Content::Text(text) => fs::write(to, text),
            Content::Copy(from) => fs::copy(root.join(from), to).map(drop),
        }
        .with_context(|| format!("cannot write {path} in {}", book.display()))?;
    }
    let output =
        Command::new("mdbook").arg("build").arg(&book).env("MDBOOK_LOG", "warn").output().context(
            "cannot start mdbook; install it with 'cargo install --locked mdbook@0.5.2'",
        )?;
    // A warning means that a page loses text, for example after an unclosed HTML tag.
    if !output.status.success() || !output.stderr.is_empty() {
        bail!("mdbook reports problems:\n{}", String::from_utf8_lossy(&output.stderr).trim_end());
    }
    if crate::playground::has_target() {
        crate::playground::run(root, &["site", &book.join("html/playground").to_string_lossy()])?;
    } else {
        let text = "<!doctype html><title>Playground</title>This copy of the site was built \
                    without WebAssembly. In a clone of the sources, run \
                    <code>cargo playground</code>.";
        fs::create_dir_all(book.join("html/playground"))?;
        fs::write(book.join("html/playground/index.html"), text)?;
        print("site: no playground; run 'rustup target add wasm32-unknown-unknown'\n")?;
    }
    print(&format!("site: open {}\n", book.join("html/index.html").display()))
}

/// Returns the files of mdBook's source folder, by their paths.
fn sources(tree: &Tree) -> BTreeMap<String, Content> {
    let chapters = super::chapters(tree);
    let mut summary = format!("[Introduction]({HOME})\n[Contents]({CONTENTS})\n");
    for part in chapters.chunk_by(|a, b| a.part == b.part) {
        summary += &format!("\n# {}\n\n", part[0].part);
        summary.extend(part.iter().map(|page| format!("- [{}]({})\n", page.title, page.path)));
    }
    let mut files = BTreeMap::from([("SUMMARY.md".to_owned(), Content::Text(summary))]);
    for page in chapters.iter().map(|chapter| chapter.path.as_str()).chain([HOME, CONTENTS]) {
        let mut text = tree.text(page).unwrap_or_default().to_owned();
        // A replacement moves the links behind it, so begin with the last one.
        for link in markdown::links(page, &text).into_iter().rev() {
            if let Some(path) = link.path.filter(|path| !path.ends_with(".md")) {
                let (name, content) = attachment(tree, path);
                text.replace_range(link.range, &("../".repeat(page.matches('/').count()) + &name));
                files.insert(name, content);
            }
        }
        let text =
            text.replace(PLAYGROUND_MARK, "**[Open the playground](../playground/index.html)**");
        files.insert(page.to_owned(), Content::Text(text));
    }
    files
}

/// Returns the path in the site and the content of a linked file. A folder lists its files.
fn attachment(tree: &Tree, path: String) -> (String, Content) {
    let suffix = if SHOWN.iter().any(|end| path.ends_with(end)) { "" } else { ".txt" };
    // Many web servers hide the names that begin with a dot.
    let name = format!("files/{path}{suffix}").replace("/.", "/_");
    if tree.text(&path).is_some() {
        return (name, Content::Copy(path));
    }
    let inside = tree.files().filter(|(file, _)| Path::new(file).starts_with(&path));
    (name, Content::Text(inside.map(|(file, _)| format!("{file}\n")).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Content {
        Content::Text(text.to_owned())
    }

    #[test]
    fn the_summary_follows_the_table_of_contents() {
        let contents = "# Docs\n[Home](../README.md)\n## One\n| | |\n|-|-|\n\
                        | [A](a.md) | before [B](b.md) |\n| [B](b.md) | |\n\
                        ## Two\n| | |\n|-|-|\n| [C](../C.md) | |\n";
        let summary = "[Introduction](README.md)\n[Contents](docs/README.md)\n\n\
                       # One\n\n- [A](docs/a.md)\n- [B](docs/b.md)\n\n# Two\n\n- [C](C.md)\n";
        assert_eq!(sources(&Tree::sample([(CONTENTS, contents)]))["SUMMARY.md"], text(summary));
    }

    #[test]
    fn links_to_other_files_lead_to_copies() {
        let page = "[../.ci/run](../.ci/run) [![](a.png)](../src/) [x](../README.md#x) [r]\n\n\
                    [r]: ../src/a.rs#L1\n";
        let files = sources(&Tree::sample([
            (CONTENTS, page),
            (".ci/run", ""),
            ("docs/a.png", ""),
            ("src/a.rs", ""),
            ("src2/b.rs", ""),
        ]));
        let page = "[../.ci/run](../files/_ci/run.txt) [![](../files/docs/a.png)]\
                    (../files/src.txt) [x](../README.md#x) [r]\n\n[r]: ../files/src/a.rs.txt\n";
        assert_eq!(files[CONTENTS], text(page));
        assert_eq!(files["files/_ci/run.txt"], Content::Copy(".ci/run".to_owned()));
        assert_eq!(files["files/docs/a.png"], Content::Copy("docs/a.png".to_owned()));
        assert_eq!(files["files/src.txt"], text("src/a.rs\n"));
    }
}
