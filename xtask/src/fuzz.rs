//! `cargo xtask fuzz`: builds the fuzz targets with coverage counters, and runs them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::print;

pub(crate) const USAGE: &str = "\
Usage: cargo xtask fuzz [TARGET]... [--seconds N] [--save] [-- LIBFUZZER_FLAG...]

Runs the targets one after the other, or all of them if none is named (testing/fuzz/README.md).

  --seconds N  the time for each target; 0 skips the search [default: 60]
  --save       minimises the inputs found so far, and saves them in testing/fuzz/corpus
";

/// The instrumentation for libFuzzer. Without a sanitizer, the stable compiler suffices.
const RUSTFLAGS: &str = "-Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// The folder of the build, the inputs and the faults.
const WORK: &str = "target/fuzzing";

pub(crate) fn run(root: &Path, arguments: &[&str]) -> Result<()> {
    let corpus = root.join("testing/fuzz/corpus");
    let mut targets = Vec::new();
    let mut seconds = 60_u32;
    let mut saves = false;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match *argument {
            "--" => break,
            "--save" => saves = true,
            "--seconds" => {
                let number = arguments.next().and_then(|text| text.parse().ok());
                seconds = number.context("--seconds needs a number, such as 60")?;
            }
            name if corpus.join(name).is_file() => targets.push(name.to_owned()),
            other => bail!("'{other}' is not a flag or a target; see testing/fuzz/corpus"),
        }
    }
    if targets.is_empty() {
        for entry in fs::read_dir(&corpus)? {
            targets.push(entry?.file_name().to_string_lossy().into_owned());
        }
        targets.sort();
    }
    let program = build(root)?;
    for target in &targets {
        print(&format!("== fuzz {target}\n"))?;
        let work = root.join(WORK);
        let inputs = work.join("inputs").join(target);
        let merged = work.join("merged").join(target);
        let libfuzzer = || {
            let mut command = Command::new(&program);
            command.env("QUORATE_FUZZ_TARGET", target);
            command.arg(format!("-artifact_prefix={}/{target}-", work.display()));
            command.args([
                "-max_len=8192",
                "-len_control=100",
                "-timeout=10",
                "-print_final_stats=1",
            ]);
            command.args(arguments.as_slice());
            command
        };
        execute(Command::new(&program).args(["unpack", target]).arg(&inputs))?;
        if 0 < seconds {
            execute(libfuzzer().arg(format!("-max_total_time={seconds}")).arg(&inputs))?;
        }
        if saves {
            fs::create_dir_all(&merged)?;
            let flags = ["-set_cover_merge=1", "-use_counters=0"];
            execute(libfuzzer().args(flags).args([&merged, &inputs]))?;
            execute(Command::new(&program).args(["pack", target]).arg(&merged))?;
            fs::remove_dir_all(&merged)?;
        }
    }
    Ok(())
}

/// Builds the program, and returns its path.
fn build(root: &Path) -> Result<PathBuf> {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).output();
    let host = String::from_utf8(host.context("cannot start rustc")?.stdout)?;
    let mut cargo = crate::cargo();
    cargo.args(["build", "--package=quorate-fuzz", "--features=libfuzzer", "--profile=fuzz"]);
    // With an explicit target, the flags do not apply to build scripts.
    cargo.args(["--target", host.trim(), "--target-dir", WORK]);
    execute(cargo.env("RUSTFLAGS", RUSTFLAGS).current_dir(root))
        .context("cannot build the targets; check that a C++ compiler is installed")?;
    Ok(root.join(WORK).join(host.trim()).join("fuzz/quorate-fuzz"))
}

fn execute(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed with {status}");
    Ok(())
}
