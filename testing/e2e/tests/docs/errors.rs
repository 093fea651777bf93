//! Checks that the program still has the error texts for which a reader searches the pages.

use std::fs;
use std::path::Path;

use libtest_mimic::Trial;

use crate::{files, root, trial};

/// The quoted texts that come from other programs or from libraries.
const FOREIGN: [&str; 7] = [
    "Connection refused",
    "Too many open files",
    "WRONG_VERSION_NUMBER",
    "alert certificate required",
    "unable to get local issuer certificate",
    "x509: certificate has expired or is not yet valid",
    "x509: certificate signed by unknown authority",
];

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        trial("errors::each_quoted_text_is_in_the_sources", each_quoted_text_is_in_the_sources),
        trial("errors::a_changed_text_is_found", a_changed_text_is_found),
    ]
}

fn each_quoted_text_is_in_the_sources() {
    let read = |page: &str| fs::read_to_string(root().join("docs").join(page)).unwrap();
    let errors = read("recovering/errors.md");
    let limits = read("reference/limits.md");

    let mut quotes = first_column(&errors);
    assert!(!quotes.is_empty(), "errors.md has no table with a quoted text in its first column");
    quotes.extend(code_spans(&limits).filter(|span| is_sentence(span)));

    let sources = product_sources();
    quotes.retain(|quote| !FOREIGN.contains(quote) && !sources.contains(quote));
    assert!(
        quotes.is_empty(),
        "errors.md or limits.md quotes texts that the sources lack: {quotes:#?}\n\
         Quote a part without variables. If another program prints it, add it to FOREIGN."
    );
}

fn a_changed_text_is_found() {
    let source =
        "// old text\nbail!(\"new \\\n  text\");\n#[cfg(test)]\nmod tests { \"old text\" }";
    let page = "| text | cause |\n|-|-|\n| `new text`, `old text` | `--flag` |";

    let found: Vec<_> =
        first_column(page).iter().map(|quote| code(source).contains(quote)).collect();
    assert_eq!(found, [true, false]);
}

/// Returns the code spans in the first cell of each row of a table.
fn first_column(page: &str) -> Vec<&str> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(code_spans).collect()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('`').skip(1).step_by(2))
}

/// Returns whether a code span is a message, and not a name or a command.
fn is_sentence(span: &str) -> bool {
    let is_command = span.starts_with("quorate ") || span.starts_with('-');
    span.split(' ').count() >= 3 && !is_command
}

/// Returns the code of the crates and of the Python package.
fn product_sources() -> String {
    let is_test = |path: &Path| {
        let mut names = path.strip_prefix(root()).unwrap().iter();
        names.any(|name| name == "tests" || name == "tests.rs")
    };

    let mut paths = files(&root().join("crates"), "rs");
    paths.extend(files(&root().join("python/src"), "py"));
    paths.retain(|path| !is_test(path));

    paths.iter().map(|path| code(&fs::read_to_string(path).unwrap())).collect()
}

/// Removes the tests and the comments of a file, and joins its continued strings.
fn code(source: &str) -> String {
    let before_tests = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let parts = before_tests.split("\\\n").map(str::trim_start);
    let joined: String = parts.collect();

    let lines = joined.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}
