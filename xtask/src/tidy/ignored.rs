//! The check that a test is ignored only if it needs a tool.

use super::Finding;
use super::tree::Tree;

/// Finds ignored tests in the product, and others that do not name the tool that they need.
pub(super) fn without_need(tree: &Tree) -> Vec<Finding> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        without_need(&Tree::sample([(path, text)])).len()
    }

    #[test]
    fn only_a_test_in_testing_that_names_its_tool_may_be_ignored() {
        let needs_tool = "    #[ignore = \"needs etcd\"]";
        assert_eq!(count("testing/e2e/a.rs", needs_tool), 0);
        assert_eq!(count("crates/log/a.rs", needs_tool), 1);
        assert_eq!(count("testing/e2e/a.rs", "#[ignore = \"flaky\"]"), 1);
    }
}
