//! The check that the code below the node is deterministic.

use super::Finding;
use super::source::code;
use super::tree::Tree;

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

/// The search for nondeterminism in a user's state machine, and the tests with a user's types.
const EXEMPT: [&str; 3] = [
    "crates/replica/src/typed/encoding/tests.rs",
    "testing/sim/src/check/cause.rs",
    "testing/sim/tests/sim/own_machine/typed.rs",
];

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

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        impure(&Tree::sample([(path, text)])).len()
    }

    #[test]
    fn each_impure_word_is_found_below_the_node_only() {
        for (word, _) in IMPURE {
            let text = format!("let x = std::{word}::new();\n");
            assert_eq!(count("crates/log/src/a.rs", &text), 1, "{word}");
            assert_eq!(count("crates/node/src/a.rs", &text), 0, "{word}");
            assert_eq!(count("crates/log/benches/a.rs", &text), 0, "{word}");
            let comment = format!("// no {word} here\n");
            assert_eq!(count("crates/log/src/a.rs", &comment), 0, "{word}");
            let longer = format!("let x = My{word}s::new();\n");
            assert_eq!(count("crates/raft/src/a.rs", &longer), 0, "{word}");
        }
    }
}
