//! Compares the cold build of this tree with an older revision, and measures the packaged binary.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::report::{print_at_most, print_header, print_row};
use crate::support::{Outcome, print_line, temporary_directory};

const TIME_RATIO_MAX: f64 = 0.5;
const BINARY_MAX_MB: f64 = 25.0;

struct Build {
    seconds: f64,
    binary_mb: f64,
}

pub(crate) fn run() -> Outcome<()> {
    let Ok(revision) = std::env::var("QUORATE_BENCH_BASELINE_REV") else {
        return print_line("This part is skipped; set QUORATE_BENCH_BASELINE_REV to a revision.");
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let baseline = temporary_directory()?;
    let archive = baseline.path().join("source.tar");
    execute(Command::new("git").args(["archive", "-o"]).arg(&archive).arg(&revision), &root)?;
    execute(Command::new("tar").arg("-xf").arg(&archive), baseline.path())?;

    print_header("figure | value")?;
    let old = build(baseline.path(), "release")?;
    print_row(&format!("release build of {revision}, s | {:.0}", old.seconds))?;
    let new = build(&root, "release")?;
    print_row(&format!("release build of this tree, s | {:.0}", new.seconds))?;
    print_at_most("ratio", Some(new.seconds / old.seconds), TIME_RATIO_MAX)?;
    print_row(&format!("release binary of {revision}, MB | {:.1}", old.binary_mb))?;
    print_at_most("dist binary, MB", Some(build(&root, "dist")?.binary_mb), BINARY_MAX_MB)
}

/// Builds in an empty target directory, without a compiler cache. The time excludes downloads.
fn build(source: &Path, profile: &str) -> Outcome<Build> {
    execute(Command::new("cargo").args(["fetch", "--quiet", "--locked"]), source)?;
    let target = temporary_directory()?;
    let mut command = Command::new("cargo");
    command.args(["build", "--quiet", "--locked", "--profile", profile]);
    command.env("CARGO_TARGET_DIR", target.path()).env("RUSTC_WRAPPER", "");
    let begun = Instant::now();
    execute(&mut command, source)?;
    let seconds = begun.elapsed().as_secs_f64();
    let bytes = target.path().join(profile).join("quorate").metadata()?.len();
    Ok(Build { seconds, binary_mb: bytes as f64 / 1e6 })
}

fn execute(command: &mut Command, directory: &Path) -> Outcome<()> {
    let status = command.current_dir(directory).status()?;
    if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}").into()) }
}
