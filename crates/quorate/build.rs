//! Determines the commit that `--version` shows.

use std::fs;
use std::path::Path;
use std::process::Command;

/// `git archive` replaces this text with the commit (see `.gitattributes`).
const ARCHIVED: &str = "$Format:%H$";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let archived = || (!ARCHIVED.starts_with('$')).then(|| ARCHIVED.to_owned());
    let commit = of_crate().or_else(archived).or_else(of_checkout).unwrap_or_default();
    let note =
        if cfg!(feature = "next-release") { " with next-release; only for tests" } else { "" };
    println!("cargo::rustc-env=COMMIT={}{note}", commit.get(..12).unwrap_or("unknown"));
}

/// Returns the commit that `cargo package` has recorded.
fn of_crate() -> Option<String> {
    let text = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    text.split('"').skip_while(|word| *word != "sha1").nth(2).map(str::to_owned)
}

fn of_checkout() -> Option<String> {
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
