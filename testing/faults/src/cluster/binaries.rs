//! The binaries of a run, and their builds.
//!
//! The old release of an upgrade has its sources and its build in `target/upgrade`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_replica::Release;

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
    } else if options.upgrade {
        let sources = check_out_release_before(Release::CURRENT, &root, &cache)?;
        build(cargo(&sources, profile).args(["--locked", "--target-dir=target"]))?
    } else {
        build(&mut cargo(&root, profile))?
    };

    let mut binaries = vec![first];
    if options.upgrade {
        let build_this_tree = || build(&mut cargo(&root, profile));
        binaries.push(options.upgrade_to.clone().map_or_else(build_this_tree, Ok)?);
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

/// Returns a directory in `cache` with the sources of the newest release below `current`. An
/// upgrade from any later release would have nothing to finalize.
fn check_out_release_before(current: Release, root: &Path, cache: &Path) -> Result<PathBuf> {
    let changelog = fs::read_to_string(root.join("CHANGELOG.md"));
    let changelog = changelog.context("cannot read CHANGELOG.md")?;
    let is_older = |line: &str| release_of(line).is_some_and(|release| release < current);
    let mut older = changelog.lines().skip_while(|line| !is_older(line));
    let line = older.find_map(|line| line.strip_prefix("Commit: `")).context(
        "CHANGELOG.md has no commit of a release with a lower cluster version; pass its binary \
         with --binary",
    )?;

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
            "this clone lacks the old release, commit {commit}; run 'git fetch --unshallow', or \
             pass its binary with --binary"
        )
    })?;
    let sources = cache.join(commit);
    progress(format_args!("the old release is commit {commit}"));
    // Each command can be repeated, so an interrupted run leaves nothing to repair.
    fs::create_dir_all(&sources)?;
    git(&sources, &["init", "--quiet"])?;
    git(&sources, &["fetch", "--quiet", "--depth=1", &root.to_string_lossy(), commit])?;
    git(&sources, &["checkout", "--quiet", "--force", "--detach", commit])?;
    Ok(sources)
}

/// Returns the release in a heading of the changelog, such as `## 1.2.3 (2030-01-31)`.
fn release_of(heading: &str) -> Option<Release> {
    let mut numbers = heading.strip_prefix("## ")?.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some(Release { major, minor })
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
    fn the_changelog_selects_the_sources_of_the_last_release_with_a_lower_version() {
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
        let [first, second, third] = ["first", "second", "third"].map(|text| {
            fs::write(root.join("file"), text).unwrap();
            git("add file");
            git("commit --message=change");
            git("rev-parse HEAD")
        });
        let check_out = |releases: &[(&str, &str)]| {
            let section = |(number, commit)| format!("## {number}\n\nCommit: `{commit}`\n");
            let releases: String = releases.iter().copied().map(section).collect();
            fs::write(root.join("CHANGELOG.md"), format!("## Unreleased\n{releases}")).unwrap();
            match check_out_release_before(
                Release { major: 1, minor: 10 },
                root,
                &root.join("cache"),
            ) {
                Ok(sources) => fs::read_to_string(sources.join("file")).unwrap(),
                Err(error) => error.to_string(),
            }
        };
        for _ in 0..2 {
            let releases = [("1.10.0", &*third), ("1.9.1", &*second), ("1.9.0", &*first)];
            assert_eq!(check_out(&releases), "second");
        }
        assert!(check_out(&[("1.10.0", &third)]).contains("has no commit of a release"));
        assert!(check_out(&[("1.9.0", &first[..8])]).contains("is not a commit"));
        assert!(check_out(&[("1.9.0", &"1".repeat(COMMIT_LEN))]).contains("git fetch --unshallow"));
    }
}
