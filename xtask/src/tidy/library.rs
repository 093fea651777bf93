//! The check that the library's texts name no command, flag or page of the server.
//!
//! A program that embeds the library has none of them. The server adds them to the library's
//! errors, in `crates/server/src/common/advice.rs`.

use super::Finding;
use super::source::{is_test_file, product_lines};
use super::tree::Tree;

/// The crates whose errors and log lines reach a program that embeds the library.
const CRATES: [&str; 7] = ["node", "replica", "log", "raft", "net", "wire", "tls"];

/// The files of `pki::Directory`, which is hidden, and serves only `quorate certs`.
const EXEMPT: [&str; 2] = ["crates/tls/src/pki/directory.rs", "crates/tls/src/pki/rotation.rs"];

/// The parts of commands and of paths of pages. In Rust, they can occur only in a string.
const NAMES: [&str; 13] = [
    "'quorate",
    "`quorate",
    "quorate certs",
    "quorate doctor",
    "quorate member ",
    "quorate serve",
    "quorate snapshot",
    "'member ",
    "'snapshot ",
    "etcdctl",
    "etcdutl",
    "docs/",
    ".md",
];

/// Finds the server's commands, flags and pages in the library, outside of comments and tests.
pub(super) fn server_names(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_library(path)) {
        for (number, line) in product_lines(text) {
            if line.contains("include_str!") {
                continue;
            }

            let name = NAMES.into_iter().find(|name| line.contains(name));
            if let Some(name) = name.or_else(|| flag(line)) {
                let cause = format!("a text of the library has {name:?}, a name of the server");
                let fix = "use general words, and add the name in the server's common/advice.rs";
                findings.push(Finding::new(path, number, cause, fix));
            }
        }
    }
    findings
}

fn is_library(path: &str) -> bool {
    let is_inside = CRATES.iter().any(|name| path.starts_with(&format!("crates/{name}/src/")));
    is_inside && !is_test_file(path) && !EXEMPT.contains(&path)
}

/// Returns the first long option in `line`, such as `--join`.
fn flag(line: &str) -> Option<&str> {
    let mut words = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.find(|word| {
        word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        server_names(&Tree::sample([(path, text)])).len()
    }

    #[test]
    fn a_command_a_flag_and_a_page_are_refused() {
        for text in [
            "#[error(\"add it first ('quorate member add')\")]",
            "warn!(\"Run 'quorate \\\n    snapshot salvage'\");",
            "warn!(\"run 'member update'\");",
            "warn!(\"start it with \\\n    --force-new-cluster\");",
            "warn!(\"see docs/recovering/old-copy.md\");",
        ] {
            assert_eq!(count("crates/replica/src/error.rs", text), 1, "{text}");
            assert_eq!(count("crates/server/src/error.rs", text), 0, "{text}");
            assert_eq!(count("crates/node/src/transport/tests/callers.rs", text), 0, "{text}");
        }
    }

    #[test]
    fn comments_and_other_texts_pass() {
        for text in [
            "/// Only `--force-new-cluster` starts it.",
            "#![doc = include_str!(\"../README.md\")]",
            "warn!(\"only members of a quorate cluster connect\");",
            "const HEAD: &str = \"-----BEGIN CERTIFICATE-----\";",
        ] {
            assert_eq!(count("crates/node/src/lib.rs", text), 0, "{text}");
        }
    }
}
