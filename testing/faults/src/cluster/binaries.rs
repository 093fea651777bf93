//! The binaries of a run, and their builds.
//!
//! The builds for an upgrade have their own directories in `target/upgrade`. A binary with the
//! feature `next-release` therefore never replaces the ordinary one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::launch;
use crate::Options;
use crate::report::progress;

/// The number of hexadecimal digits that name a commit.
const COMMIT_LEN: usize = 40;

/// Returns the binary that the members start with, followed by that of an upgrade.
pub(crate) fn prepare(options: &Options) -> Result<Vec<PathBuf>> {
    let root = root();
    let cache = root.join("target/upgrade");
    let profile = &options.profile;
    let first = if let Some(binary) = &options.binary {
        binary.clone()
    } else if options.upgrade
        && let Some(sources) = check_out_last_release(&root, &cache)?
    {
        build(cargo(&sources, profile).args(["--locked", "--target-dir=target"]))?
    } else {
        build(&mut cargo(&root, profile))?
    };

    let mut binaries = vec![first];
    if options.upgrade {
        let mut next = cargo(&root, profile);
        next.args(["--features=quorate/next-release", "--target-dir"]).arg(cache.join("next"));
        binaries.push(options.upgrade_to.clone().map_or_else(|| build(&mut next), Ok)?);
    }
    binaries.iter().try_for_each(|binary| check(binary))?;
    Ok(binaries)
}

/// Returns `binary`, or else a build of this tree.
pub(crate) fn given_or_built(binary: Option<&Path>) -> Result<PathBuf> {
    let binary = match binary {
        Some(binary) => binary.to_owned(),
        None => build(&mut cargo(&root(), "dev"))?,
    };
    check(&binary)?;
    Ok(binary)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn check(binary: &Path) -> Result<()> {
    launch::execute(Command::new(binary).arg("--version"))
        .with_context(|| format!("cannot run {}; pass a quorate binary", binary.display()))
}

/// Returns a directory in `cache` with the sources of the newest release in the changelog, or
/// `None` if no release has a line with its commit.
fn check_out_last_release(root: &Path, cache: &Path) -> Result<Option<PathBuf>> {
    let changelog = fs::read_to_string(root.join("CHANGELOG.md"));
    let changelog = changelog.context("cannot read CHANGELOG.md")?;
    let Some(line) = changelog.lines().find_map(|line| line.strip_prefix("Commit: `")) else {
        progress(format_args!("nothing is released yet, so the upgrade starts from this tree"));
        return Ok(None);
    };
    let commit = line.split('`').next().unwrap_or_default();
    ensure!(
        commit.len() == COMMIT_LEN && commit.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "CHANGELOG.md: '{commit}' is not a commit; use all {COMMIT_LEN} hexadecimal digits"
    );
    let git = |directory: &Path, arguments: &[&str]| {
        launch::execute(Command::new("git").current_dir(directory).args(arguments))
    };
    git(root, &["cat-file", "-e", commit]).with_context(|| {
        format!(
            "this clone lacks the last release, commit {commit}; run 'git fetch --unshallow', or \
             pass its binary with --binary"
        )
    })?;
    let sources = cache.join(commit);
    progress(format_args!("the last release is commit {commit}"));
    // Each command can be repeated, so an interrupted run leaves nothing to repair.
    fs::create_dir_all(&sources)?;
    git(&sources, &["init", "--quiet"])?;
    git(&sources, &["fetch", "--quiet", "--depth=1", &root.to_string_lossy(), commit])?;
    git(&sources, &["checkout", "--quiet", "--force", "--detach", commit])?;
    Ok(Some(sources))
}

/// Returns the command that builds the binary of the workspace in `sources`.
fn cargo(sources: &Path, profile: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--bin=quorate", "--message-format=json-render-diagnostics"]);
    cargo.args(["--profile", profile]).current_dir(sources).stderr(Stdio::inherit());

    // A debug build reuses that of the tests. An optimised one omits their features, as a release
    // does.
    if profile != "dev" {
        cargo.arg("--package=quorate");
    }
    cargo
}

/// Runs a build, and returns the path of its binary.
fn build(cargo: &mut Command) -> Result<PathBuf> {
    let output =
        cargo.output().context("cannot start cargo; pass the binaries, as --help shows")?;
    ensure!(output.status.success(), "cannot build quorate; fix it, or pass the binaries");
    let messages = serde_json::Deserializer::from_slice(&output.stdout);
    let mut messages = messages.into_iter::<serde_json::Value>().map_while(Result::ok);
    let path = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    path.context("cargo reported no executable; pass the binaries, as --help shows")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changelog_selects_the_sources_of_the_last_release() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let git = |arguments: &str| {
            let mut git = Command::new("git");
            git.envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("EMAIL", "test@localhost")]);
            git.args(["-c", "user.name=test"]).args(arguments.split(' ')).current_dir(root);
            let output = git.output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        git("init");
        let [first, second, _] = ["first", "second", "unreleased"].map(|text| {
            fs::write(root.join("file"), text).unwrap();
            git("add file");
            git("commit --message=change");
            git("rev-parse HEAD")
        });
        let check_out = |commits: &[&str]| {
            let release = |commit| format!("## 1.0.0\n\nCommit: `{commit}`\n");
            let releases: String = commits.iter().map(release).collect();
            fs::write(root.join("CHANGELOG.md"), format!("## Unreleased\n{releases}")).unwrap();
            match check_out_last_release(root, &root.join("cache")) {
                Ok(None) => "this tree".to_owned(),
                Ok(Some(sources)) => fs::read_to_string(sources.join("file")).unwrap(),
                Err(error) => error.to_string(),
            }
        };
        for _ in 0..2 {
            assert_eq!(check_out(&[&second, &first]), "second");
        }
        assert_eq!(check_out(&[]), "this tree");
        assert!(check_out(&[&first[..8]]).contains("is not a commit"));
        assert!(check_out(&[&"1".repeat(COMMIT_LEN)]).contains("git fetch --unshallow"));
    }
}
