//! The static files of the page, including the excerpts from the sources that it shows.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use quorate_playground::{Rule, broken_rules};
use serde_json::{Map, json};

use crate::document;

/// A document to which the page links.
struct Document {
    /// The name of its copy beside the page.
    name: &'static str,
    source: &'static str,
    /// Its path in the documentation site, relative to the page.
    in_site: &'static str,
}

const DOCUMENTS: [Document; 2] = [
    Document {
        name: "guide.html",
        source: "docs/playground.md",
        in_site: "../docs/playground.html",
    },
    Document { name: "readme.html", source: "README.md", in_site: "../index.html" },
];

/// Writes the files to `directory`. Within the documentation site, the page links to that site.
pub(crate) fn export(files: &BTreeMap<String, Vec<u8>>, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    for (name, bytes) in files {
        fs::write(directory.join(name), bytes)?;
    }

    let is_in_site = DOCUMENTS.iter().all(|document| directory.join(document.in_site).exists());
    if !is_in_site {
        return Ok(());
    }

    let path = directory.join("index.html");
    let mut page = fs::read_to_string(&path)?;
    for Document { name, in_site, .. } in DOCUMENTS {
        page = page.replace(&format!("href=\"{name}\""), &format!("href=\"{in_site}\""));
    }
    Ok(fs::write(path, page)?)
}

/// Returns the files by their names. `root` has the sources without planted bugs.
pub(crate) fn load(root: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let read = |path: &str| {
        fs::read_to_string(root.join(path))
            .with_context(|| format!("cannot read {path} in {}", root.display()))
    };

    let mut rules = Map::new();
    for rule in Rule::ALL {
        let [source, file, function, text] = rule.details();
        let (line, code) = excerpt(&read(file)?, function).with_context(|| {
            format!("{file} has no function {function}; adapt the rule {rule:?}")
        })?;
        let rule_json = json!({
            "source": source,
            "text": text,
            "file": file,
            "function": function,
            "line": line,
            "code": code,
        });
        rules.insert(rule.name().to_owned(), rule_json);
    }

    let mut patches = Map::new();
    for name in broken_rules() {
        patches.insert(name.to_owned(), read(&format!("testing/mutants/{name}.patch"))?.into());
    }

    let rules = json!({ "rules": rules, "patches": patches }).to_string();
    let mut files = BTreeMap::from([("rules.json".to_owned(), rules.into_bytes())]);

    // Outside of the documentation site, the page links to these copies.
    for Document { name, source, .. } in DOCUMENTS {
        files.insert(name.to_owned(), document::render(&read(source)?).into_bytes());
    }

    for entry in fs::read_dir(root.join("testing/playground/page"))? {
        let entry = entry?;
        files.insert(entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path())?);
    }
    Ok(files)
}

/// Returns the first line and the text of a method, with its comment.
fn excerpt(source: &str, function: &str) -> Option<(usize, String)> {
    let lines = Vec::from_iter(source.lines());
    let heads = ['(', '<'].map(|next| format!("fn {function}{next}"));
    let head = lines.iter().position(|line| heads.iter().any(|head| line.contains(head)))?;

    let is_attached = |line: &&&str| line.trim_start().starts_with(['/', '#']);
    let first = head - lines[..head].iter().rev().take_while(is_attached).count();
    let last = head + lines[head..].iter().position(|line| *line == "    }")?;

    let text = lines[first..=last].iter().map(|line| line.get(4..).unwrap_or_default());
    Some((first + 1, Vec::from_iter(text).join("\n")))
}
