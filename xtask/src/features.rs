//! `cargo xtask features`: checks `quorate-node` as a program that embeds it sees it. A build of
//! the workspace cannot, because it enables all features.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

/// All combinations of the features; `certs` includes `tls`.
const COMBINATIONS: [&str; 6] = ["", "testing", "tls", "tls,testing", "certs", "certs,testing"];

/// The maximum number of crates without features, including build dependencies.
const CRATES_MAX: usize = 90;

/// The crates that compile C code or `.proto` files.
const COMPILERS: [&str; 4] = ["cc", "cmake", "prost-build", "protox"];

pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    let tree = "tree -p quorate-node --edges normal,build --prefix none";
    check_crates(&cargo(root, tree)?).with_context(|| format!("see 'cargo {tree}'"))?;
    for features in COMBINATIONS {
        cargo(root, &format!("clippy -p quorate-node --features={features} -- -D warnings"))?;
    }
    Ok(())
}

fn check_crates(tree: &str) -> anyhow::Result<()> {
    let crates: BTreeSet<_> = tree.lines().filter_map(|line| line.split(" (").next()).collect();
    let count = crates.len();
    ensure!(count <= CRATES_MAX, "quorate-node needs {count} crates; the limit is {CRATES_MAX}");
    for name in crates.iter().filter_map(|line| line.split(' ').next()) {
        ensure!(!COMPILERS.contains(&name), "quorate-node needs {name}; put it behind a feature");
    }
    Ok(())
}

/// Runs cargo, and returns its standard output.
fn cargo(root: &Path, arguments: &str) -> anyhow::Result<String> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments.split(' ')).current_dir(root).stderr(Stdio::inherit());
    let output = command.output().context("cannot start cargo")?;
    ensure!(output.status.success(), "'cargo {arguments}' failed with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_crates_and_compilers_are_refused() {
        let tree = |count| String::from_iter((0..count).map(|n| format!("a v{n}\na v{n} (*)\n")));
        check_crates(&tree(CRATES_MAX)).unwrap();
        check_crates(&tree(CRATES_MAX + 1)).unwrap_err();
        check_crates("cc v1.2.3").unwrap_err();
    }
}
