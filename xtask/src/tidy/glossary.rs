//! The check that users read one name for each thing (`docs/glossary.md`).
//!
//! It covers the pages for users, and the strings of the server and its commands. The help texts
//! are covered through their generated pages.

use proc_macro2::{TokenStream, TokenTree};
use pulldown_cmark::{Event, Parser, Tag, TagEnd};

use super::Finding;
use super::source::{is_test_file, product_lines};
use super::tree::Tree;
use crate::docs::{CONTRIBUTORS, HOME};

/// Each name of the glossary, and the words that must not replace it. Plurals match too.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("snapshot", &["backup file", "native backup"]),
    ("dead letter", &["dead message", "dead job"]),
    ("send", &["enqueue"]),
    ("take", &["dequeue"]),
    ("impaired", &["draining member", "stalled member", "degraded member", "contested"]),
    ("bootstrap", &["founding", "founded", "founds"]),
    ("initial member", &["founder"]),
    ("metrics", &["figures"]),
    ("KiB, MiB or GiB", &["kb", "mb", "gb"]),
];

/// The pages that are for contributors, or that give the terms of other products.
const EXEMPT_PAGES: [&str; 5] =
    [CONTRIBUTORS, "docs/internals/", "docs/testing/", "docs/glossary.md", "docs/comparison.md"];

/// The generated pages, whose code blocks are prose.
const HELP_PAGES: [&str; 2] = ["docs/reference/commands.md", "docs/reference/settings.md"];

/// The crates that write the texts of the server and its commands.
const CRATES: [&str; 5] = ["backup", "client", "config", "quorate", "server"];

/// A piece of prose, and the line on which it begins.
struct Passage {
    line: usize,
    text: String,
}

/// Finds second names for the things in the glossary.
pub(super) fn synonyms(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, content) in tree.files() {
        for Passage { line, text } in passages(path, content) {
            let words = words(&text);
            for (name, synonyms) in SYNONYMS {
                for synonym in synonyms.iter().filter(|synonym| has_phrase(&words, synonym)) {
                    let cause = format!("{synonym:?} is not the name in docs/glossary.md");
                    findings.push(Finding::new(path, line, cause, format!("write {name:?}")));
                }
            }
        }
    }
    findings
}

/// Returns the parts of a file that users read as prose.
fn passages(path: &str, content: &str) -> Vec<Passage> {
    if HELP_PAGES.contains(&path) {
        let lines = (1..).zip(content.lines());
        lines.map(|(line, text)| Passage { line, text: text.to_owned() }).collect()
    } else if is_user_page(path) {
        prose_of_page(content)
    } else if is_server_source(path) {
        prose_of_source(content)
    } else {
        Vec::new()
    }
}

fn is_user_page(path: &str) -> bool {
    let is_page = path == HOME || path.starts_with("docs/") && path.ends_with(".md");
    is_page && !EXEMPT_PAGES.iter().any(|prefix| path.starts_with(prefix))
}

fn is_server_source(path: &str) -> bool {
    let is_inside = CRATES.iter().any(|name| path.starts_with(&format!("crates/{name}/src/")));
    is_inside && path.ends_with(".rs") && !is_test_file(path)
}

/// Omits code, because it has the names of the API, and the output of etcd's tools.
fn prose_of_page(content: &str) -> Vec<Passage> {
    let mut passages = Vec::new();
    let mut is_code = false;
    for (event, span) in Parser::new(content).into_offset_iter() {
        if let Event::Start(Tag::CodeBlock(_)) = event {
            is_code = true;
        } else if let Event::End(TagEnd::CodeBlock) = event {
            is_code = false;
        } else if let Event::Text(text) = event
            && !is_code
        {
            let line = content[..span.start].matches('\n').count() + 1;
            passages.push(Passage { line, text: text.into_string() });
        }
    }
    passages
}

/// Returns the strings of several words. A single word is usually a field or a route.
fn prose_of_source(content: &str) -> Vec<Passage> {
    // The check of the identifiers reports a file that cannot be parsed.
    let mut passages = Vec::new();
    collect_literals(content.parse().unwrap_or_default(), &mut passages);

    // Documentation comments are literals too, but their lines have no code.
    let code = product_lines(content);
    let is_code = |line| code.binary_search_by_key(&line, |(number, _)| *number).is_ok();
    passages.retain(|passage| passage.text.contains(' ') && is_code(passage.line));
    passages
}

fn collect_literals(tokens: TokenStream, passages: &mut Vec<Passage>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => collect_literals(group.stream(), passages),
            TokenTree::Literal(literal) => {
                let line = literal.span().start().line;
                passages.push(Passage { line, text: literal.to_string() });
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

/// Returns the words in lower case, each between two spaces. `{founder}` and `/figures` stay whole.
fn words(text: &str) -> String {
    let mut words = " ".to_owned();
    for word in text.split_whitespace().filter(|word| *word != "\\") {
        words += word.trim_matches(|symbol| ".,:;?()\"'".contains(symbol));
        words.push(' ');
    }
    words.to_lowercase()
}

fn has_phrase(words: &str, phrase: &str) -> bool {
    let mut endings = ["", "s", "'s", "/s"].into_iter();
    words.contains(phrase) && endings.any(|ending| words.contains(&format!(" {phrase}{ending} ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "docs/using/queue.md";
    const SOURCE: &str = "crates/server/src/error.rs";

    fn lines(path: &str, text: &str) -> Vec<usize> {
        synonyms(&Tree::sample([(path, text)])).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_second_name_is_found_wherever_users_read_it() {
        for (path, text) in [
            (PAGE, "\n## Dead messages"),
            (PAGE, "\nIt writes [5 MB/s](a.md)."),
            (HOME, "\nStart the *founders*."),
            (HELP_PAGES[0], "```text\nSave a backup file\n```"),
            (SOURCE, "\nwarn!(\"cannot read the backup \\\n    file\");"),
        ] {
            assert_eq!(lines(path, text), [2], "{text}");
        }
    }

    #[test]
    fn code_and_texts_for_contributors_pass() {
        for (path, text) in [
            (PAGE, "It was not found. See `founders` and Figure 2.\n```\n20 kB\n```"),
            ("docs/internals/raft.md", "The founders vote."),
            (SOURCE, "/// The founders vote.\nconst FIELD: &str = \"founders\";"),
            (SOURCE, "warn!(\"{founder} did not answer GET /figures\");"),
            (SOURCE, "#[cfg(test)]\nmod tests {\n    const A: &str = \"a dead job\";\n}"),
        ] {
            assert_eq!(lines(path, text), [0; 0], "{text}");
        }
    }
}
