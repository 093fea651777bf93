//! Determines the commit that `--version` shows, and marks a build that is meant for tests.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// `git archive` replaces this text with the commit (see `.gitattributes`).
const ARCHIVED: &str = "$Format:%H$";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let archived = || (!ARCHIVED.starts_with('$')).then(|| ARCHIVED.to_owned());
    let commit =
        of_crate().or_else(archived).or_else(of_checkout).unwrap_or_else(|| "unknown".into());

    let note = if cfg!(feature = "test-features") { " with test features" } else { "" };
    println!("cargo::rustc-env=COMMIT={commit:.12}{note}");

    // A plain `cargo build --release` looks like the way to a binary for production.
    if cfg!(feature = "test-features") && !is_debug() {
        println!(
            "cargo::warning=this build includes the features of the tests; \
             for production, use 'cargo build --release -p quorate'"
        );
    }
}

fn is_debug() -> bool {
    env::var("PROFILE").is_ok_and(|profile| profile == "debug")
}

/// Returns the commit that `cargo package` has recorded.
fn of_crate() -> Option<String> {
    let text = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    text.split('"').skip_while(|word| *word != "sha1").nth(2).map(str::to_owned)
}

fn of_checkout() -> Option<String> {
    // A debug build names its commit only in a package. Otherwise, each commit would rebuild the
    // program and its tests.
    println!("cargo::rerun-if-env-changed=PACKAGING_QUORATE");
    if is_debug() && env::var_os("PACKAGING_QUORATE").is_none() {
        return Some("debug build".to_owned());
    }

    // The explicit directory keeps git from finding an unrelated repository above the sources.
    let ask = |arguments: &[&str]| {
        let mut git = Command::new("git");
        let output =
            git.args(["--git-dir=../../.git", "rev-parse"]).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    // Each move of HEAD extends its log. A missing file would run this script in every build.
    for file in ["HEAD", "logs/HEAD"] {
        let path = ask(&["--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    ask(&["HEAD"])
}
