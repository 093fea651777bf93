//! The check that no file names a path that exists on one machine only.

use super::Finding;
use super::tree::Tree;

/// The top-level folders of machine-specific paths.
const LOCAL_ROOTS: [&str; 4] = ["work", "home", "root", "Users"];

/// Finds machine-specific paths.
pub(super) fn local(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.files().filter(|(path, _)| *path != "Cargo.lock") {
        for (position, line) in text.lines().enumerate() {
            if let Some(location) = local_path(line) {
                let cause = format!("a path that exists on one machine only: {location}…");
                let fix = "write a path from the root of the repository";
                findings.push(Finding::new(path, position + 1, cause, fix));
            }
        }
    }
    findings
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

    fn count(path: &str, text: &str) -> usize {
        local(&Tree::sample([(path, text)])).len()
    }

    #[test]
    fn paths_of_a_machine_are_found() {
        for name in LOCAL_ROOTS {
            let bad = format!("see \"/{name}/me/x\"\n");
            assert_eq!(count("a.toml", &bad), 1, "{bad}");
            let good = format!("see crates/{name}/x, ../{name}/x, /{name}s/x, http://a/{name}/\n");
            assert_eq!(count("a.toml", &good), 0, "{good}");
        }
    }
}
