//! `cargo xtask lines`: counts the product's lines of code.

use std::collections::BTreeMap;
use std::path::Path;

use super::source::{count_code, is_test_file};
use super::tree::Tree;
use crate::print;

/// The test tools inside the product's crates. Only a feature builds them.
const TEST_TOOLS: [&str; 3] = ["/disk/memory/", "/fuzzing.rs", "/next_release.rs"];

/// Prints the number of lines of each crate, and their sum.
pub(crate) fn print_lines(root: &Path) -> anyhow::Result<()> {
    let tree = Tree::load(root)?;
    let counts = by_crate(&tree);
    for (name, count) in &counts {
        print(&format!("{count:>6} {name}\n"))?;
    }
    print(&format!("{:>6} total\n", counts.values().sum::<usize>()))
}

fn by_crate(tree: &Tree) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for (path, text) in tree.ending(".rs") {
        let is_test = is_test_file(path) || TEST_TOOLS.iter().any(|tool| path.contains(tool));
        let source = path.strip_prefix("crates/").and_then(|path| path.split_once("/src/"));
        if let Some((name, _)) = source.filter(|_| !is_test) {
            *counts.entry(name).or_default() += count_code(text);
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sources_of_the_product_count() {
        let code = "// A comment.\nfn a() {}\n";
        let tree = Tree::sample([
            ("crates/log/src/lib.rs", code),
            ("crates/log/src/disk/real.rs", code),
            ("crates/log/src/disk/memory/mod.rs", code),
            ("crates/log/src/tests.rs", code),
            ("crates/log/examples/a.rs", code),
            ("testing/sim/src/lib.rs", code),
        ]);
        assert_eq!(by_crate(&tree), BTreeMap::from([("log", 2)]));
    }
}
