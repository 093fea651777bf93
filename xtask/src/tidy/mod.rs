//! `cargo xtask tidy`: checks the rules that the compiler and clippy cannot check.
//!
//! Every check reads an in-memory [`Tree`] and is tested with good and bad samples. A finding names
//! the location, the cause and the fix.

mod actions;
mod crates;
mod determinism;
mod ignored;
mod layers;
mod layout;
mod library;
mod links;
mod manifest;
mod paths;
mod source;
mod tree;

use std::fmt;
use std::path::Path;

use anyhow::bail;

use crate::print;
pub(crate) use tree::Tree;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    file: String,
    line: usize,
    cause: String,
    fix: String,
}

impl Finding {
    /// Creates a finding at the 1-based `line`. Line 0 means the whole file.
    fn new(file: &str, line: usize, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { file: file.to_owned(), line, cause: cause.into(), fix: fix.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, cause, fix } = self;
        write!(f, "{file}:{}: {cause}; {fix}", line.max(&1))
    }
}

/// Runs all checks on the repository.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    let tree = Tree::load(root)?;
    for note in layout::notes(&tree) {
        print(&format!("note: {note}\n"))?;
    }
    report(&check(&tree))?;
    print(&format!("tidy: {} files passed\n", tree.len()))
}

/// Runs only the checks of the links and of the table of contents.
pub(crate) fn check_links(tree: &Tree) -> anyhow::Result<()> {
    report(&[links::broken(tree), links::unlisted(tree)].concat())
}

/// Prints the findings, and fails if there are any.
fn report(findings: &[Finding]) -> anyhow::Result<()> {
    for finding in findings {
        print(&format!("{finding}\n"))?;
    }
    match findings.len() {
        0 => Ok(()),
        1 => bail!("tidy: 1 problem found"),
        count => bail!("tidy: {count} problems found"),
    }
}

/// Returns all findings, sorted by file.
fn check(tree: &Tree) -> Vec<Finding> {
    let checks = [
        actions::unpinned,
        crates::arrows,
        crates::asynchronous,
        crates::reasons,
        crates::bare_core,
        crates::lints,
        determinism::impure,
        ignored::without_need,
        layers::upward,
        library::server_names,
        layout::lines,
        layout::long_files,
        links::broken,
        links::missing_in_code,
        links::unlisted,
        paths::local,
    ];
    let mut findings: Vec<Finding> = checks.iter().flat_map(|check| check(tree)).collect();
    findings.sort();
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_names_location_cause_and_fix() {
        let finding = Finding::new("a/b.rs", 7, "it is wrong", "write it right");
        assert_eq!(finding.to_string(), "a/b.rs:7: it is wrong; write it right");
    }

    #[test]
    fn all_checks_are_run() {
        let tree = Tree::sample([
            ("Cargo.toml", "[workspace.dependencies]\nanyhow = \"1\"\n"),
            ("crates/raft/Cargo.toml", "[dependencies]\nquorate-log.workspace = true\n"),
            ("crates/raft/src/lib.rs", "fn f() { std::thread::sleep(d) } \n"),
            ("crates/server/src/api/kv.rs", "use crate::grpc;\n"),
            ("crates/log/src/error.rs", "const FIX: &str = \"use --join\";\n"),
            ("README.md", "[gone](gone.md)\n"),
            (".github/workflows/ci.yml", "- uses: a/b@v1\n"),
            ("docs/README.md", ""),
            ("docs/unlisted.md", concat!("See /ho", "me/me.\n")),
            ("crates/raft/tests/it.rs", "#[ignore]\n"),
        ]);
        let text: String = check(&tree).iter().map(|finding| format!("{finding}\n")).collect();
        for part in [
            "Cargo.toml:2: anyhow has no reason",
            "raft must not depend on quorate-log",
            "raft has a dependency",
            "api uses grpc",
            "a name of the server",
            "lints",
            "trailing blank",
            "thread::sleep",
            "a/b@v1 can change",
            "gone.md",
            "unlisted.md",
            "the test is ignored",
            "on one machine only",
        ] {
            assert!(text.contains(part), "{part} is missing in:\n{text}");
        }
    }
}
