//! Links between the documents, and the table of contents.

use std::collections::BTreeSet;

use super::Finding;
use super::tree::Tree;
use crate::docs::{self, CONTENTS, HOME, markdown};

/// The folders whose texts reach users.
const SHIPPED: [&str; 3] = ["crates/", "deploy/", "python/src/"];

/// Finds relative links to missing files or headings. Ignores external links.
pub(super) fn broken(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, text) in tree.ending(".md") {
        for link in markdown::links(file, text) {
            let fix = match (link.path.filter(|path| tree.has(path)), link.anchor) {
                (None, _) => "write the path from this file's folder to a file of the repository",
                (Some(path), Some(anchor)) if lacks_anchor(tree, &path, &anchor) => {
                    "name a heading of that page, in lower case and with hyphens"
                }
                (Some(_), _) => continue,
            };
            let line = text[..link.range.start].matches('\n').count() + 1;
            let cause = format!("the link {} is broken", &text[link.range]);
            findings.push(Finding::new(file, line, cause, fix));
        }
    }
    findings
}

fn lacks_anchor(tree: &Tree, path: &str, anchor: &str) -> bool {
    path.ends_with(".md")
        && !markdown::anchors(tree.text(path).unwrap_or_default()).contains(anchor)
}

/// Finds missing pages and headings in what we ship, where errors, help texts and alerts name them.
pub(super) fn missing_in_code(tree: &Tree) -> Vec<Finding> {
    let is_shipped = |file: &str| SHIPPED.iter().any(|folder| file.starts_with(folder));
    let is_delimiter = |symbol: char| !symbol.is_ascii_alphanumeric() && !"/-.#".contains(symbol);

    let mut findings = Vec::new();
    for (file, text) in tree.files().filter(|(file, _)| is_shipped(file) && !file.ends_with(".md"))
    {
        for (index, line) in text.lines().enumerate().filter(|(_, line)| line.contains("docs/")) {
            // A path may end a sentence.
            let words = line.split(is_delimiter).map(|word| word.trim_end_matches('.'));
            for cause in words.filter_map(|word| missing_part(tree, word)) {
                findings.push(Finding::new(file, index + 1, cause, "name its present path"));
            }
        }
    }
    findings
}

/// If `word` has the form `docs/PAGE.md#HEADING`, describes the part of it that does not exist.
fn missing_part(tree: &Tree, word: &str) -> Option<String> {
    let (page, anchor) = word.split_once('#').unwrap_or((word, ""));
    if !page.starts_with("docs/") || !page.ends_with(".md") {
        return None;
    }

    if !tree.has(page) {
        return Some(format!("the page {page} does not exist"));
    }

    let is_missing = !anchor.is_empty() && lacks_anchor(tree, page, anchor);
    is_missing.then(|| format!("the page {page} has no heading #{anchor}"))
}

/// Finds the pages that the site would lack: those in `docs/`, and those that the site links to.
pub(super) fn unlisted(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut listed = BTreeSet::from([HOME.to_owned(), CONTENTS.to_owned()]);
    for markdown::Chapter { path, .. } in docs::chapters(tree) {
        if !path.ends_with(".md") || !listed.insert(path.clone()) {
            let cause = format!("{path} is not a page, or is listed twice");
            findings.push(Finding::new(CONTENTS, 0, cause, "move the link to the second column"));
        }
    }
    let links = |page: &String| markdown::links(page, tree.text(page).unwrap_or_default());
    let linked: BTreeSet<String> = listed.iter().flat_map(links).filter_map(|to| to.path).collect();
    for (page, _) in tree.ending(".md") {
        if (page.starts_with("docs/") || linked.contains(page)) && !listed.contains(page) {
            let cause = "the page is missing from the table of contents";
            let fix = format!("add a row to {CONTENTS}");
            findings.push(Finding::new(page, 0, cause, fix));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<String> {
        let b = "# X\n## `GET /a_b`, *or* --c\n## X\n```sh\n# comment\n```\n";
        let tree = Tree::sample([("docs/a.md", text), ("docs/b.md", b), ("src/c.rs", "")]);
        broken(&tree).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn valid_links_pass() {
        let text = "# Top\n[b](b.md) and [part](b.md#x) and [`c`](../src/c.rs#L1 \"title\")\n\
                    [src](../src/), [root](..), [web](https://a.b/c), [here](#top)\n\
                    [second](b.md#x-1), [markup](b.md#get-a_b-or---c)\n\
                    [m](mailto:a@b)\n\n[ref]: ../src/c.rs\n`[code](nowhere.md)`\n\
                    ```\n[code](nowhere.md)\n```\n";
        assert_eq!(found(text), [""; 0]);
    }

    #[test]
    fn links_that_lead_nowhere_are_found() {
        let files = ["[x](c.md)", "[x](../../b.md)", "[x](/b.md)", "[x]: c.md", "![x](c.png)"];
        let anchors = ["[x](#x)", "[x](b.md#X)", "[x](b.md#x-2)", "[`x`](b.md#comment)"];
        for bad in files.into_iter().chain(anchors) {
            let found = found(&format!("\n{bad}\n"));
            assert_eq!(found.len(), 1, "{bad}: {found:?}");
            assert!(found[0].starts_with("docs/a.md:2: the link"), "{}", found[0]);
        }
    }

    #[test]
    fn an_error_must_name_an_existing_page() {
        let code = "// See docs/a.md.\nconst HINT: &str = \"see (docs/gone.md).\";\n";
        let tree = Tree::sample([("docs/a.md", ""), ("crates/c/src/lib.rs", code)]);

        let found: Vec<_> = missing_in_code(&tree).iter().map(Finding::to_string).collect();
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("crates/c/src/lib.rs:2: the page docs/gone.md"), "{found:?}");
    }

    #[test]
    fn an_alert_must_name_an_existing_heading() {
        let rules = "runbook_url: docs/a.md#no-leader\nrunbook_url: docs/a.md#full-disk\n";
        let tree = Tree::sample([("docs/a.md", "## No leader\n"), ("deploy/alerts.yaml", rules)]);

        let found: Vec<_> = missing_in_code(&tree).iter().map(Finding::to_string).collect();
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(
            found[0].starts_with("deploy/alerts.yaml:2: the page docs/a.md has no"),
            "{found:?}"
        );
    }

    #[test]
    fn the_table_of_contents_lists_each_page_of_the_site_once() {
        let check = |rows: &str| {
            let tree = Tree::sample([
                (CONTENTS, &format!("| | |\n|-|-|\n{rows}")),
                ("docs/a.md", "[b](../B.md)"),
                ("B.md", ""),
                ("unlinked.md", ""),
            ]);
            unlisted(&tree).into_iter().map(|finding| finding.file).collect::<Vec<_>>()
        };
        assert_eq!(check("| [A](a.md) | |\n| [B](../B.md) | |\n"), [""; 0]);
        assert_eq!(check("| [B](../B.md) | |\n"), ["docs/a.md"]);
        assert_eq!(check("| [A](a.md) | [B](../B.md) |\n"), ["B.md"]);
        assert_eq!(check("| [A](a.md), [A](a.md) | |\n| [B](../B.md) | |\n"), [CONTENTS]);
    }
}
