//! Checks of names and comments (STYLE.md, *Names* and *Prose*).

use heck::ToSnakeCase;
use proc_macro2::{TokenStream, TokenTree};

use super::Finding;
use super::tree::Tree;

/// The obsolete names: the path prefix in which they are rejected, the names, and the replacement.
///
/// A name matches whole words within an identifier, in any case and with a plural `s`. A name that
/// begins with `=` matches only that exact identifier or file name.
const OBSOLETE: &[(&str, &str, &str)] = &[
    ("", "trail", "log_terms"),
    ("", "newborn reborn grow_up is_old_enough assurance assured", "founding or replacement"),
    ("crates/raft/", "=Age =grown =doubt", "founding or replacement"),
    ("", "wish", "tally_votes or request"),
    ("", "perform", "apply"),
    ("", "standing", "member_kind"),
    ("", "stranger", "non_member"),
    ("", "place placed", "slot, position or permit"),
    ("", "tell told", "send, report or log"),
    ("", "owed asked", "pending or requested"),
    ("", "departure departed retire retired", "removed"),
    ("", "take_up_members", "add_peers"),
    ("", "=matched", "match_index"),
    ("crates/raft/src/invariants", "=Snapshot{}", "StateBefore"),
    ("", "anew set_aside", "quarantine or again"),
    ("", "beyond", "tail_scan or past"),
    ("", "shelf", "snapshot_io or directory"),
    ("", "room unwelcome make_way", "disk_space or capacity"),
    ("", "pressure =SHARES =FORGOTTEN_AFTER", "admission"),
    ("", "patience", "election_timeout or request_timeout"),
    ("crates/replica/", "origin", "incarnation"),
    ("crates/node/", "origin", "incarnation"),
    ("testing/sim/", "origin", "incarnation"),
    ("crates/wire/", "origin", "incarnation"),
    ("crates/replica/", "=drain.rs =drain()", "process_ready"),
    ("crates/replica/src/", "=effects()", "poll"),
    ("crates/replica/", "=check.rs =checks.rs", "consistency"),
    ("", "intake", "dedup"),
    ("", "decided undecided fate", "applied or outcome"),
    ("", "=missed =missed.rs is_missed miss_it =Opening", "rejoin"),
    ("", "alone", "force_new_cluster or only"),
    ("", "roster", "membership_history or lru"),
    ("", "board", "shared_status"),
    ("crates/node/", "=halt.rs =count.rs =waiting.rs", "shutdown, metrics or pending"),
    ("", "handover hand_over", "transfer or deliver"),
    ("", "urls_left", "advertised_urls"),
    ("", "faces", "router"),
    ("crates/server/", "=history.rs", "watch"),
    ("crates/server/", "=origin.rs", "cors"),
    ("crates/server/", "=decide", "propose"),
    ("", "arrivals", "waiters"),
    ("", "seat", "initial_member"),
    ("crates/store/", "follower =follow", "watcher"),
    ("testing/sim/", "=Campaign =campaign.rs", "batch"),
    ("testing/sim/", "=Roll =roll.rs rollcall =operator.rs", "membership"),
    ("testing/sim/src/", "=replay.rs", "reference"),
    ("", "canon", "applied_log"),
    ("", "ambush spring strike_successor part_clocks", "trigger"),
    ("", "mend", "fix"),
];

/// The words that must not begin a comment.
const QUESTION_WORDS: [&str; 5] = ["What", "Who", "When", "Where", "How"];

/// Finds obsolete names among the identifiers of Rust sources.
pub(super) fn identifiers(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.ending(".rs") {
        match text.parse() {
            Ok(tokens) => check_tokens(path, tokens, &mut findings),
            Err(error) => findings.push(Finding::new(path, 0, error.to_string(), "fix the syntax")),
        }
    }
    findings
}

/// Checks each identifier. The definition of a function `f` is also checked as `f()`, and that of a
/// struct `S` as `S{}`.
fn check_tokens(path: &str, tokens: TokenStream, findings: &mut Vec<Finding>) {
    let mut previous = String::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => check_tokens(path, group.stream(), findings),
            TokenTree::Ident(identifier) => {
                let (name, line) = (identifier.to_string(), identifier.span().start().line);
                let mut finding = check_name(path, line, &name);
                if previous == "fn" {
                    finding = finding.or_else(|| check_name(path, line, &format!("{name}()")));
                } else if previous == "struct" {
                    finding = finding.or_else(|| check_name(path, line, &format!("{name}{{}}")));
                }
                findings.extend(finding);
                previous = name;
            }
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}

/// Finds obsolete names among the names of files and folders.
pub(super) fn paths(tree: &Tree) -> Vec<Finding> {
    let check = |path: &str| path.split('/').find_map(|name| check_name(path, 0, name));
    tree.files().filter_map(|(path, _)| check(path)).collect()
}

fn check_name(path: &str, line: usize, name: &str) -> Option<Finding> {
    // Libraries use this standard term for an operation without a copy.
    let words = name.to_snake_case().replace("_in_place", "");
    let matches = |old: &&str| match old.strip_prefix('=') {
        Some(exact) => name == exact,
        None => words.contains(old) && has_words(&words, old),
    };
    OBSOLETE.iter().filter(|(scope, ..)| path.starts_with(scope)).find_map(|(_, names, new)| {
        let old = names.split(' ').find(matches)?.trim_start_matches('=');
        let cause = format!("{name} uses the obsolete name `{old}`");
        Some(Finding::new(path, line, cause, format!("use a standard term, such as {new}")))
    })
}

fn has_words(name: &str, words: &str) -> bool {
    let name = format!("_{name}_");
    name.contains(&format!("_{words}_")) || name.contains(&format!("_{words}s_"))
}

/// Finds comments that begin with a question word. Such comments usually lack a subject.
pub(super) fn comments(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in [".rs", ".proto", ".js"].into_iter().flat_map(|end| tree.ending(end)) {
        let mut is_continuation = false;
        for (position, line) in text.lines().enumerate() {
            let comment = line.trim_start().strip_prefix("//");
            if let Some(comment) = comment.filter(|_| !is_continuation)
                && let Some(word) =
                    comment.trim_start_matches(['/', '!', ' ']).split([' ', ',']).next()
                && QUESTION_WORDS.contains(&word)
            {
                let cause = format!("the comment begins with {word:?}");
                let fix = "begin with a verb for a function, and with a noun for a type or field";
                findings.push(Finding::new(path, position + 1, cause, fix));
            }
            is_continuation = comment.is_some();
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(check: fn(&Tree) -> Vec<Finding>, path: &str, text: &str) -> Vec<usize> {
        check(&Tree::sample([(path, text)])).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn obsolete_words_are_found_in_any_case_and_position() {
        let text = "struct LogTrail;\nconst ROOMS_MAX: u8 = 1;\nfn f() {\n a.must_hand_over() }";
        assert_eq!(lines(identifiers, "a.rs", text), [1, 2, 4]);
    }

    #[test]
    fn longer_words_strings_and_comments_pass() {
        let text = "/// A trail.\nfn replace(trailing: Dashboard) { \"room\" } // shelf";
        assert_eq!(lines(identifiers, "a.rs", text), [0_usize; 0]);
    }

    #[test]
    fn a_scoped_name_is_allowed_elsewhere() {
        assert_eq!(lines(identifiers, "crates/store/a.rs", "struct Follower;"), [1]);
        assert_eq!(lines(identifiers, "crates/raft/a.rs", "struct Follower;"), [0_usize; 0]);
        assert_eq!(lines(identifiers, "crates/replica/a.rs", "fn drain() {\n v.drain(..) }"), [1]);
    }

    #[test]
    fn files_and_folders_are_checked() {
        for path in ["a/snapshot_shelf.rs", "a/roster/mod.rs", "testing/sim/src/replay.rs"] {
            assert_eq!(lines(paths, path, ""), [0], "{path}");
        }
        assert_eq!(lines(paths, "crates/server/src/replay.rs", ""), [0_usize; 0]);
    }

    #[test]
    fn only_the_first_word_of_a_comment_is_checked() {
        let text = "//! How it works.\n\n/// Sends.\n/// When idle, waits.\n\n  // Who asks.\n\n\
                    /// However, it passes.";
        assert_eq!(lines(comments, "a.rs", text), [1, 6]);
    }
}
