//! The check that GitHub's workflows run only code that cannot change.

use super::Finding;
use super::tree::Tree;

/// The number of hexadecimal digits in the hash of a commit.
const HASH_DIGITS: usize = 40;

/// Finds actions that are named by a tag or a branch, which their owner can move.
pub(super) fn unpinned(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();

    for (path, text) in tree.files().filter(|(path, _)| path.starts_with(".github/")) {
        for (position, line) in text.lines().enumerate() {
            if let Some(action) = action_of(line)
                && !is_pinned(action)
            {
                let cause = format!("the action {action} can change");
                let fix = "name its commit, as in `OWNER/NAME@HASH # TAG`";
                findings.push(Finding::new(path, position + 1, cause, fix));
            }
        }
    }

    findings
}

/// Returns the action that a line uses, without quotes.
fn action_of(line: &str) -> Option<&str> {
    let code = line.split_once('#').map_or(line, |(code, _)| code);
    let (_, value) = code.split_once("uses:")?;
    let action = value.split([',', '}']).next()?;
    Some(action.trim_matches([' ', '"', '\'']))
}

/// Returns whether an action is part of this repository, or is named by a commit.
fn is_pinned(action: &str) -> bool {
    let Some((_, version)) = action.split_once('@') else { return action.starts_with("./") };
    version.len() == HASH_DIGITS && version.bytes().all(|digit| digit.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_and_local_actions_pass() {
        let hash = "a".repeat(HASH_DIGITS);

        for (line, count) in [
            (format!("- uses: a/b@{hash} # v1.0.0"), 0),
            (format!("- {{uses: 'a/b@{hash}', id: c}}"), 0),
            ("- uses: ./.github/actions/setup".to_owned(), 0),
            ("# It uses: nothing".to_owned(), 0),
            (format!("- uses: a/b@v1 # {hash}"), 1),
            ("  uses: a/b@abc1234".to_owned(), 1),
            ("- uses: docker://alpine:3".to_owned(), 1),
        ] {
            let tree = Tree::sample([(".github/workflows/ci.yml", line.as_str())]);
            assert_eq!(unpinned(&tree).len(), count, "{line}");
        }
    }
}
