//! `cargo playground`: builds the playground from a copy of the sources with some planted bugs.
//!
//! Each changed function gets a switch, as for [`crate::mutants`]. Each thread has its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::mutants::switches::{Switches, crate_root};
use crate::mutants::{SourceCopy, bodies, patch};
use crate::print;

/// The file that names the planted bugs, each as the first argument of `broken`.
const SCRIPTS: &str = "testing/playground/src/lessons/broken.rs";

/// The file that the generated selection replaces. The selection names each changed crate, so the
/// playground must depend on all of them.
const SWITCH: &str = "testing/playground/src/switch.rs";

const TARGET: &str = "wasm32-unknown-unknown";

/// The module that is appended to each changed crate.
const RUNTIME: &str = "
pub mod mutant_switch {
    extern crate std;
    std::thread_local!(pub static ACTIVE: std::cell::Cell<usize> = const { std::cell::Cell::new(0) \
                       });
    pub(crate) fn active() -> usize { ACTIVE.get() }
}
";

/// Runs the command with its arguments.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let copy = prepare(root)?;
    match *arguments {
        ["site", directory] => export(root, &copy, &std::path::absolute(directory)?),
        ["test", ref rest @ ..] => {
            let site = root.join("target/playground/site");
            // The tests themselves need no planted bugs, so they share the build of all others.
            let mut test = cargo(root, "test");
            test.args(["--workspace", "--test=page", "--", "--include-ignored"]);
            if has_target() {
                export(root, &copy, &site)?;
                test.env("QUORATE_TEST_WASM", site.join("engine.wasm"));
            } else {
                print(&format!("WebAssembly: NOT TESTED; run 'rustup target add {TARGET}'\n"))?;
                test.arg("--skip=webassembly");
            }
            succeed(test.env("QUORATE_TEST_PLAYGROUND", build(root, &copy, None)?).args(rest))
        }
        _ => {
            // The lock ends here, so a running server blocks no other command.
            let program = build(root, &copy, None)?;
            drop(copy);
            succeed(Command::new(program).arg("--sources").arg(root).args(arguments))
        }
    }
}

/// Returns the compiler for WebAssembly.
fn wasm_compiler() -> PathBuf {
    let toolchain = std::env::var_os("QUORATE_WASM_TOOLCHAIN");
    toolchain.map_or("rustc".into(), |root| Path::new(&root).join("bin/rustc"))
}

/// Returns whether the toolchain can build WebAssembly.
pub(crate) fn has_target() -> bool {
    let output =
        Command::new(wasm_compiler()).args(["--print=target-libdir", "--target", TARGET]).output();
    output.is_ok_and(|it| Path::new(String::from_utf8_lossy(&it.stdout).trim()).is_dir())
}

/// Writes the static files of the page to `directory`.
fn export(root: &Path, copy: &SourceCopy, directory: &Path) -> Result<()> {
    ensure!(has_target(), "the toolchain lacks WebAssembly; run 'rustup target add {TARGET}'");
    let (module, program) = (build(root, copy, Some(TARGET))?, build(root, copy, None)?);
    succeed(Command::new(program).arg("--sources").arg(root).arg("--export").arg(directory))?;
    fs::copy(module, directory.join("engine.wasm"))?;
    print(&format!("playground: serve {} with any web server\n", directory.display()))
}

/// Makes the copy with the switches. Unchanged files keep their times, so cargo rebuilds nothing.
fn prepare(root: &Path) -> Result<SourceCopy> {
    let scratch = SourceCopy::make_in(root, "target/playground/scratch", &Default::default())?;
    let scripts = fs::read_to_string(root.join(SCRIPTS))?;
    let names =
        Vec::from_iter(scripts.split("broken(").skip(2).filter_map(|it| it.split('"').nth(1)));
    let (mutants, _) = patch::load(&root.join("testing/mutants"))?;
    let mut changes = Vec::new();
    for (switch, name) in (1..).zip(&names) {
        let mutant = mutants.iter().find(|mutant| mutant.name == *name);
        let found = mutant.and_then(|mutant| bodies::changes(&scratch, mutant, switch));
        changes.extend(found.with_context(|| {
            format!(
                "testing/mutants/{name}.patch must exist, apply with git, and change only \
                 function bodies"
            )
        })?);
    }
    let mut files = Switches::with_runtime(scratch.root(), RUNTIME, &changes)?.files;
    let crates: BTreeSet<_> = changes.iter().filter_map(|it| crate_root(&it.file)).collect();
    let set = |library: &String| {
        let name = library.split('/').nth(1).unwrap_or_default();
        format!("quorate_{name}::mutant_switch::ACTIVE.set(switch);")
    };
    let select = format!(
        "pub(super) fn select(bug: Option<&str>) -> bool {{
            let found = {names:?}.iter().position(|name| Some(*name) == bug);
            let switch = found.map_or(0, |position| position + 1);
            {}
            found.is_some() || bug.is_none()
        }}",
        String::from_iter(crates.iter().map(set))
    );
    files.insert(SWITCH.to_owned(), select);
    SourceCopy::make_in(root, "target/playground/tree", &files)
}

/// Builds the program for this machine or for `target`, and returns its path.
fn build(root: &Path, copy: &SourceCopy, target: Option<&str>) -> Result<PathBuf> {
    let profile = if target.is_some() { "wasm" } else { "playground" };
    let mut command = cargo(copy.root(), "build");
    command.env("CARGO_TARGET_DIR", root.join("target/playground/build"));
    command.args(["--package=quorate-playground", "--profile", profile]);
    command.envs(target.map(|_| ("RUSTC", wasm_compiler())));
    succeed(command.args(target.map(|target| format!("--target={target}"))))?;
    let name = if target.is_some() { "quorate-playground.wasm" } else { "quorate-playground" };
    Ok(root
        .join("target/playground/build")
        .join(target.unwrap_or_default())
        .join(profile)
        .join(name))
}

fn cargo(directory: &Path, verb: &str) -> Command {
    let mut command = crate::cargo();
    command.arg(verb).current_dir(directory);
    command
}

fn succeed(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("cannot start {program}"))?;
    ensure!(status.success(), "{program} failed with {status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_planted_bugs_of_the_playground_get_their_switches() {
        let copy = super::prepare(&crate::root()).unwrap();
        let select = std::fs::read_to_string(copy.root().join(super::SWITCH)).unwrap();
        assert!(select.contains("[\"old-term-commit\", ") && select.contains("quorate_raft::"));
    }
}
