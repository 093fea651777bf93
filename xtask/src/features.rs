//! `cargo xtask features`: checks that the tests reuse the build of `cargo run`.
//!
//! It also checks `quorate-node` and `quorate-sim` as a user's program sees them. A build of the
//! workspace cannot, because it enables all features.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};

/// The features of a program in clear text, and of one with TLS. The lints of the workspace cover
/// the combination of all features.
const COMBINATIONS: [&str; 2] = ["", "tls"];

/// The maximum number of crates without features, including build dependencies.
const CRATES_MAX: usize = 99;

/// The crates that compile C code or `.proto` files.
const COMPILERS: [&str; 4] = ["cc", "cmake", "prost-build", "protox"];

/// The crates of the workspace that a user's simulation may compile. All others are the server's.
const SIMULATION_CRATES: [&str; 6] = [
    "quorate-codec",
    "quorate-log",
    "quorate-raft",
    "quorate-replica",
    "quorate-sim",
    "quorate-wire",
];

pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    // Without a target, cargo shows a crate of a build script and of the program as one, if their
    // own features are equal. It then hides the different features of their dependencies.
    let list = "tree --target host-tuple --prefix none --format {p}:{f}";
    let program = cargo(root, &format!("{list} --edges normal,build"))?;
    let tests = cargo(root, &format!("{list} --workspace"))?;
    check_reuse(&program, &tests)?;

    let tree = "tree -p quorate-node --edges normal,build --prefix none";
    check_crates(&cargo(root, tree)?).with_context(|| format!("see 'cargo {tree}'"))?;
    for features in COMBINATIONS {
        cargo(root, &format!("clippy -p quorate-node --features={features} -- -D warnings"))?;
    }

    let tree = "tree -p quorate-sim --no-default-features --edges normal,build --prefix none";
    check_simulation(&cargo(root, tree)?).with_context(|| format!("see 'cargo {tree}'"))?;
    cargo(root, "clippy -p quorate-sim --no-default-features -- -D warnings")?;
    Ok(())
}

/// Checks that the tests use each crate of the program with the same features.
fn check_reuse(program: &str, tests: &str) -> anyhow::Result<()> {
    // Cargo marks a crate that it has already listed.
    fn crates(tree: &str) -> BTreeSet<&str> {
        tree.lines().map(|line| line.trim_end_matches(" (*)")).collect()
    }

    let rebuilt = &crates(program) - &crates(tests);
    ensure!(
        rebuilt.is_empty(),
        "the tests enable more features than these, and so build the crates again: {rebuilt:?}; \
         add the features of the tests to testing/features/Cargo.toml"
    );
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

/// Checks that a user's simulation compiles none of the server's crates.
fn check_simulation(tree: &str) -> anyhow::Result<()> {
    let names = tree.lines().filter_map(|line| line.split(' ').next());
    for name in names.filter(|name| name.starts_with("quorate")) {
        ensure!(
            SIMULATION_CRATES.contains(&name),
            "quorate-sim needs {name}; put it behind the feature 'server'"
        );
    }
    Ok(())
}

/// Runs cargo, and returns its standard output.
fn cargo(root: &Path, arguments: &str) -> anyhow::Result<String> {
    let mut command = crate::cargo();
    command.args(arguments.split(' ')).current_dir(root).stderr(Stdio::inherit());
    let output = command.output().context("cannot start cargo")?;
    ensure!(output.status.success(), "'cargo {arguments}' failed with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_only_the_tests_enable_is_refused() {
        check_reuse("tokio v1:rt (*)", "proptest v1:std\ntokio v1:rt").unwrap();
        check_reuse("tokio v1:rt", "tokio v1:rt,test-util").unwrap_err();
    }

    #[test]
    fn too_many_crates_and_compilers_are_refused() {
        let tree = |count| String::from_iter((0..count).map(|n| format!("a v{n}\na v{n} (*)\n")));
        check_crates(&tree(CRATES_MAX)).unwrap();
        check_crates(&tree(CRATES_MAX + 1)).unwrap_err();
        check_crates("cc v1.2.3").unwrap_err();
    }

    #[test]
    fn a_server_crate_in_a_simulation_is_refused() {
        check_simulation("quorate-sim v0.4.0 (/sim)\nbytes v1\nquorate-log v0.4.0 (*)").unwrap();
        check_simulation("quorate-sim v0.4.0 (/sim)\nquorate-store v0.4.0 (/store)").unwrap_err();
    }
}
