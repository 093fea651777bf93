//! Checks for words that are forbidden in the whole repository, or below the node.

use super::Finding;
use super::source::code;
use super::tree::Tree;

/// The forbidden words and their fixes. Each word is split, so that this file passes the check.
const FORBIDDEN: [(&str, &str); 5] = [
    (concat!("FIX", "ME"), "fix it now, or document the limitation"),
    (concat!("XX", "X"), "fix it now, or document the limitation"),
    (concat!("to", "do!"), "write it, or return an error that says what is missing"),
    (concat!("unimpl", "emented!"), "write it, or return an error that says what is missing"),
    (concat!("should_", "panic"), "call catch_unwind or test the check behind the panic"),
];

/// The top-level folders of machine-specific paths.
const LOCAL_ROOTS: [&str; 4] = ["work", "home", "root", "Users"];

/// The sources of nondeterminism and their fixes.
const IMPURE: [(&str, &str); 5] = [
    ("Instant::now", "take the time as an argument"),
    ("SystemTime::now", "take the time as an argument"),
    ("thread::sleep", "leave waiting to the node"),
    ("HashMap", "its order is random; use BTreeMap"),
    ("HashSet", "its order is random; use BTreeSet"),
];

/// The crates below the node.
const PURE: [&str; 11] = [
    "codec", "raft", "log", "replica", "store", "queue", "auth", "state", "archive", "wire", "sim",
];

/// The search for nondeterminism in a user's state machine, and its test.
const EXEMPT: [&str; 2] =
    ["testing/sim/src/check/cause.rs", "testing/sim/tests/sim/own_machine/typed.rs"];

/// Finds unfinished work and machine-specific paths.
pub(super) fn forbidden(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.files().filter(|(path, _)| *path != "Cargo.lock") {
        for (position, line) in text.lines().enumerate() {
            for (word, fix) in FORBIDDEN {
                if has_word(line, word) {
                    let cause = format!("{word:?} is not allowed");
                    findings.push(Finding::new(path, position + 1, cause, fix));
                }
            }
            if let Some(location) = local_path(line) {
                let cause = format!("a path that exists on one machine only: {location}…");
                let fix = "write a path from the root of the repository";
                findings.push(Finding::new(path, position + 1, cause, fix));
            }
        }
    }
    findings
}

/// Finds ignored tests in the product, and others that do not name the tool that they need.
pub(super) fn ignored_tests(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for (position, line) in text.lines().enumerate() {
            let Some(reason) = line.trim_start().strip_prefix("#[ignore") else { continue };

            let fix = if !path.starts_with("testing/") {
                "make it run always, or move it to testing/"
            } else if !reason.starts_with(" = \"needs ") {
                "make it run always, or give a reason such as \"needs etcd\""
            } else {
                continue;
            };
            findings.push(Finding::new(path, position + 1, "the test is ignored", fix));
        }
    }
    findings
}

/// Finds clocks, sleeps and hash order below the node. Benchmarks and programs are exempt.
pub(super) fn impure(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_pure = |path: &str| {
        let below = |name: &str| {
            ["crates", "testing"].iter().any(|top| path.starts_with(&format!("{top}/{name}/")))
        };
        // The playground's engine is deterministic, but its server and its browser tests are not.
        let is_engine = path.starts_with("testing/playground/src/");

        (is_engine || PURE.iter().any(|name| below(name)))
            && !EXEMPT.contains(&path)
            && !path.contains("/benches/")
            && !path.starts_with("testing/sim/cli/")
    };
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_pure(path)) {
        for (position, line) in text.lines().enumerate() {
            for (word, fix) in IMPURE.iter().filter(|(word, _)| has_word(code(line), word)) {
                let cause = format!("{word} is not deterministic");
                findings.push(Finding::new(path, position + 1, cause, *fix));
            }
        }
    }
    findings
}

/// Returns true if `line` contains `word` as a whole word.
fn has_word(line: &str, word: &str) -> bool {
    let is_inside = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let ends_open = word.ends_with(is_inside);
        let begins_open = word.starts_with(is_inside);
        !(begins_open && before.is_some_and(is_inside) || ends_open && after.is_some_and(is_inside))
    })
}

/// Returns the prefix of a machine-specific absolute path in `line`, if any.
fn local_path(line: &str) -> Option<String> {
    LOCAL_ROOTS.iter().map(|name| format!("/{name}/")).find(|location| {
        line.match_indices(location.as_str()).any(|(at, _)| {
            // A slash after a name or a dot does not begin an absolute path.
            let before = line[..at].chars().next_back();
            !before.is_some_and(|c| c.is_alphanumeric() || "._-/}*$".contains(c))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(check: fn(&Tree) -> Vec<Finding>, path: &str, text: &str) -> Vec<String> {
        let tree = Tree::sample([(path, text)]);
        check(&tree).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn each_forbidden_word_is_found() {
        for (word, _) in FORBIDDEN {
            let found = found(forbidden, "a.md", &format!("fine\n  {word}(x)\n"));
            assert_eq!(found.len(), 1, "{word}");
            assert!(found[0].starts_with("a.md:2: "), "{}", found[0]);
        }
    }

    #[test]
    fn only_a_test_in_testing_that_names_its_tool_may_be_ignored() {
        let needs_tool = "    #[ignore = \"needs etcd\"]";
        assert_eq!(found(ignored_tests, "testing/e2e/a.rs", needs_tool).len(), 0);
        assert_eq!(found(ignored_tests, "crates/log/a.rs", needs_tool).len(), 1);
        assert_eq!(found(ignored_tests, "testing/e2e/a.rs", "#[ignore = \"flaky\"]").len(), 1);
    }

    #[test]
    fn parts_of_words_are_not_found() {
        let (fix, cross) = (FORBIDDEN[0].0, FORBIDDEN[1].0);
        let text = format!("MY{fix}\n{cross}L {cross}X\ntodo = \"deny\"\nignored\n");
        assert_eq!(found(forbidden, "a.rs", &text), [""; 0]);
    }

    #[test]
    fn paths_of_a_machine_are_found() {
        for name in LOCAL_ROOTS {
            let bad = format!("see \"/{name}/me/x\"\n");
            assert_eq!(found(forbidden, "a.toml", &bad).len(), 1, "{bad}");
            let good = format!("see crates/{name}/x, ../{name}/x, /{name}s/x, http://a/{name}/\n");
            assert_eq!(found(forbidden, "a.toml", &good), [""; 0], "{good}");
        }
    }

    #[test]
    fn each_impure_word_is_found_below_the_node_only() {
        for (word, _) in IMPURE {
            let text = format!("let x = std::{word}::new();\n");
            assert_eq!(found(impure, "crates/log/src/a.rs", &text).len(), 1, "{word}");
            assert_eq!(found(impure, "crates/node/src/a.rs", &text).len(), 0, "{word}");
            assert_eq!(found(impure, "crates/log/benches/a.rs", &text).len(), 0, "{word}");
            let comment = format!("// no {word} here\n");
            assert_eq!(found(impure, "crates/log/src/a.rs", &comment).len(), 0, "{word}");
            let longer = format!("let x = My{word}s::new();\n");
            assert_eq!(found(impure, "crates/raft/src/a.rs", &longer).len(), 0, "{word}");
        }
    }
}
