//! The lines that changed since a commit.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The changed line numbers of each file.
pub(super) type Changes = BTreeMap<String, Vec<Range<usize>>>;

/// Compares the sources of `crates` in the work tree with those of `commit`.
pub(super) fn since(root: &Path, commit: &str, crates: &[&str]) -> Result<Changes> {
    let folders: Vec<String> = crates.iter().map(|name| format!("crates/{name}/src")).collect();
    let mut arguments = vec!["diff", "--unified=0", "--find-renames", "--no-prefix", "--no-color"];
    arguments.extend(["--no-ext-diff", commit, "--"]);
    arguments.extend(folders.iter().map(String::as_str));
    parse(&git(root, &arguments)?)
}

fn parse(diff: &str) -> Result<Changes> {
    let mut changes = Changes::new();
    let mut file = "";
    for line in diff.lines() {
        if let Some(name) = line.strip_prefix("+++ ") {
            file = name;
        } else if line.starts_with("@@ ") && file.ends_with(".rs") {
            let lines = new_lines(line).with_context(|| format!("git printed '{line}'"))?;
            changes.entry(file.to_owned()).or_default().push(lines);
        }
    }
    Ok(changes)
}

/// Returns the lines of a hunk. For a deletion, returns the two lines around it.
fn new_lines(header: &str) -> Option<Range<usize>> {
    let range = header.split(' ').nth(2)?.strip_prefix('+')?;
    let (first, count) = range.split_once(',').unwrap_or((range, "1"));
    let first: usize = first.parse().ok()?;
    let count: usize = count.parse().ok()?;
    Some(first..first + if count == 0 { 2 } else { count })
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root).output();
    let output = output.context("cannot start git; install it")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git {} failed: {}", arguments[0], error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hunks_of_rust_files_become_line_ranges() {
        let diff = "--- a.rs\n+++ a.rs\n@@ -3 +3 @@ fn a() {\n-x\n+y\n@@ -9,2 +8,0 @@\n-x\n-y\n\
                    @@ -20,0 +19,3 @@\n+x\n+y\n+z\n--- b.rs\n+++ /dev/null\n@@ -1 +0,0 @@\n-x\n\
                    --- c.md\n+++ c.md\n@@ -1 +1 @@\n";
        let expected = Changes::from([("a.rs".to_owned(), vec![3..4, 8..10, 19..22])]);
        assert_eq!(parse(diff).unwrap(), expected);
        assert!(parse("+++ a.rs\n@@ nonsense\n").is_err());
    }
}
