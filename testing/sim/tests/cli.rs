//! End-to-end tests of the program `quorate-sim`.

#![cfg(test)]

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_sim::{Failure, Profile, Schedule, Script, record};
use tempfile::TempDir;

/// The exit code and the output of the program.
#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn run(arguments: &[&str]) -> Outcome {
    run_in(Path::new("."), arguments)
}

fn run_in(directory: &Path, arguments: &[&str]) -> Outcome {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    let output = command.args(arguments).current_dir(directory).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Outcome { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

/// Runs a command that must succeed without diagnostics, and returns its output.
#[track_caller]
fn prints(arguments: &[&str]) -> String {
    let outcome = run(arguments);
    assert_eq!((outcome.code, &*outcome.stderr), (Some(0), ""), "{arguments:?}: {outcome:?}");
    outcome.stdout
}

/// Returns the value of a named line in a summary.
#[track_caller]
fn value<'a>(text: &'a str, name: &str) -> &'a str {
    let values: Vec<_> =
        text.lines().filter_map(|line| line.trim_start().strip_prefix(name)).collect();
    assert_eq!(values.len(), 1, "{name} in:\n{text}");
    values[0].trim()
}

fn write(directory: &TempDir, schedule: &Schedule) -> String {
    let path = directory.path().join("schedule.toml");
    fs::write(&path, schedule.to_text()).unwrap();
    path.display().to_string()
}

/// Returns a recorded schedule that fails with a stale read.
fn stale() -> (Schedule, Failure) {
    let script = Script::parse(include_str!("scripts/stale-read.toml")).unwrap();
    let (schedule, outcome) = record(&script.schedule(1));
    (schedule, outcome.failure.expect("a read is stale"))
}

#[test]
fn a_batch_summary_does_not_depend_on_the_job_count() {
    let batch = ["run", "--seeds", "3", "--first", "5", "--seconds", "1"];
    let with = |more: &[&str]| prints(&[&batch, more].concat());
    let one = with(&["--jobs", "1"]);
    assert!(one.starts_with("3 seeds passed (profile standard, first seed 5)\n"), "{one}");
    assert!(value(&one, "simulated").contains(" s on 1 job: "), "{one}");
    assert!(value(&one, "hash").ends_with(" of all runs"), "{one}");
    assert!(
        value(&one, "situations").contains(" covered; more seeds cover more, and --json"),
        "{one}"
    );
    for other in [with(&["--jobs", "3"]), with(&["--twice", "--keep-going"])] {
        for name in ["hash", "events", "operations", "situations"] {
            assert_eq!(value(&one, name), value(&other, name));
        }
    }
    let calm = prints(&["run", "--seeds", "2", "--seconds", "1", "--profile", "calm"]);
    assert!(!calm.contains("not covered"), "few seeds need no list: {calm}");
}

#[test]
fn json_is_one_object() {
    let text = prints(&["run", "--seeds", "2", "--seconds", "1", "--json"]);
    assert_eq!(text.lines().count(), 1, "{text}");
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&json["profile"], &json["seeds"]), (&"standard".into(), &2.into()));
    assert_eq!((&json["seconds"], &json["failed"]), (&1.into(), &0.into()));
    assert_eq!(json["failures"], serde_json::json!([]));
    assert_eq!(json["hash"].as_str().map(str::len), Some(16));
    let situations = json["situations"].as_object().unwrap();
    assert!(situations["a leader was elected"].as_u64() > Some(0), "{text}");
}

#[test]
fn a_seed_is_the_same_run_however_it_is_run() {
    let directory = tempfile::tempdir().unwrap();
    let seed = ["run", "--seed", "0x11", "--seconds", "1"];
    let bare = prints(&seed);
    assert!(bare.starts_with("seed 17 of profile standard passed\n"), "{bare}");
    assert!(!bare.contains("not covered"), "{bare}");
    let hash = value(&bare, "hash").strip_suffix(" of the run").unwrap();
    let events: usize = value(&bare, "events").parse().unwrap();

    let trace = directory.path().join("trace.txt").display().to_string();
    let traced = prints(&[&seed[..], &["--trace", &trace]].concat());
    assert_eq!(value(&traced, "hash"), value(&bare, "hash"));
    assert_eq!(fs::read_to_string(&trace).unwrap().lines().count(), events);

    let Outcome { code, stdout, stderr } = run(&[&seed[..], &["--trace", "-"]].concat());
    assert_eq!((code, stdout), (Some(0), fs::read_to_string(&trace).unwrap()));
    assert_eq!(value(&stderr, "hash"), value(&bare, "hash"));

    let schedule = Schedule::generate(&Profile::Standard, 17, Some(1_000_000));
    let played = prints(&["replay", &write(&directory, &schedule)]);
    assert!(played.starts_with("passed: "), "{played}");
    assert_eq!(value(&played, "hash"), hash);
}

#[test]
fn a_replayed_failure_matches_its_recording() {
    let directory = tempfile::tempdir().unwrap();
    let (schedule, failure) = stale();
    let file = write(&directory, &schedule);
    let Outcome { code, stdout, stderr } = run(&["replay", &file]);
    assert_eq!((code, &*stderr), (Some(1), ""), "{stdout}");
    let seconds = failure.at / 1_000_000;
    let first = format!("failed: {}, after {seconds}.", failure.checker);
    assert!(stdout.starts_with(&first), "{stdout}");
    assert!(stdout.contains(&failure.message), "{stdout}");
    assert!(stdout.contains("\nthe run matches the recording\n"), "{stdout}");

    // The last event of the trace is the failure.
    let trace = directory.path().join("trace.txt").display().to_string();
    let traced = run(&["replay", &file, "--trace", &trace]);
    assert_eq!((traced.code, traced.stdout), (Some(1), stdout));
    let lines = fs::read_to_string(&trace).unwrap();
    let last = lines.lines().next_back().unwrap();
    assert!(last.contains(&format!(" FAILED {}: ", failure.checker)), "{last}");

    // Without the fault, the schedule passes. A difference from the recording is not an error.
    let fixed = Schedule { faults: Vec::new(), ..schedule };
    let stdout = prints(&["replay", &write(&directory, &fixed)]);
    assert!(stdout.starts_with("passed: "), "{stdout}");
    assert!(
        stdout.contains("\nnote: the run differs from the recording: they diverge"),
        "{stdout}"
    );
    assert!(
        stdout.contains(&format!("\nthe recorded run failed: {}", failure.checker)),
        "{stdout}"
    );
}

/// Asserts exit status 2 and an error line that contains all of `texts`.
#[track_caller]
fn is_unusable(arguments: &[&str], texts: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let outcome = run_in(directory.path(), arguments);
    let Outcome { code, stdout, stderr } = &outcome;
    assert_eq!((*code, &**stdout), (Some(2), ""), "{arguments:?}: {outcome:?}");
    let first = stderr.lines().next().unwrap_or_default();
    for text in texts {
        assert!(first.contains(text), "'{text}' is missing: {arguments:?}: {stderr}");
    }
    // Errors from clap end with a hint. All other errors are one line.
    let is_usage = first.starts_with("error: ") && stderr.contains("try '--help'");
    assert!(is_usage || stderr.lines().count() == 1, "{arguments:?}: {stderr}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "{arguments:?}");
}

#[test]
fn wrong_usage_is_explained_with_status_2() {
    let with = |more: &[&str], texts: &[&str]| {
        is_unusable(&[&["run"], more].concat(), texts);
    };
    with(&["--profile", "none"], &["unknown profile \"none\"", "standard, mixed", "crash-all"]);
    for seed in ["x", "-3", "18446744073709551616", "0xg", ""] {
        with(
            &["--seed", seed],
            &["'--seed <S>'", "a seed is a number from 0 to 18446744073709551615"],
        );
    }
    with(&["--first", "1.5"], &["'1.5' for '--first <S>': a seed is a number"]);
    for option in [&["--seeds", "7"][..], &["--first", "1"], &["--jobs", "1"], &["--keep-going"]] {
        let more = [&["--seed", "1"], option].concat();
        with(&more, &["'--seed <S>' cannot be used with", option[0]]);
    }
    with(&["--seeds", "0"], &["'0' for '--seeds <N>'"]);
    with(&["--jobs", "0"], &["'0' for '--jobs <J>'"]);
    with(&["--seconds", "0"], &["'0' for '--seconds <T>': 0 is not in 1..=360000"]);
    with(&["--seconds", "99999999999"], &["--seconds <T>"]);
    with(&["--seed", "1", "--twice", "--trace", "t"], &["'--twice' cannot be used with '--trace"]);
    with(&["--trace", "t"], &["required arguments were not provided"]);
    is_unusable(&["replay"], &["required arguments were not provided"]);
    is_unusable(&["rum"], &["unrecognized subcommand 'rum'"]);
}

#[test]
fn unwritable_paths_are_reported_with_status_2() {
    let here = tempfile::tempdir().unwrap();
    let file = here.path().join("file");
    fs::write(&file, "precious").unwrap();
    let below = file.join("below").display().to_string();
    let with = |option, path| ["run", "--seed", "1", "--seconds", "1", option, path];
    is_unusable(&with("--trace", &below), &[&below, "cannot be written: Not a directory"]);
    is_unusable(&with("--output", &below), &["--output", &below, "Not a directory"]);
    if cfg!(target_os = "linux") {
        let outcome = run(&with("--trace", "/dev/full"));
        assert_eq!(outcome.code, Some(2), "{outcome:?}");
        let output = "Error: the trace cannot be written: No space left on device (os error 28)\n";
        assert_eq!(outcome.stderr, output);
    }
    assert_eq!(fs::read(&file).unwrap(), b"precious");
}

#[test]
fn schedules_that_cannot_be_run_are_rejected_with_status_2() {
    let directory = tempfile::tempdir().unwrap();
    let replay = |text: &[u8], texts: &[&str]| {
        let path = directory.path().join("schedule.toml");
        fs::write(&path, text).unwrap();
        let path = path.display().to_string();
        is_unusable(&["replay", &path], &[&["Error: ", &*path], texts].concat());
    };
    let valid = Schedule::generate(&Profile::Standard, 1, Some(1_000_000)).to_text();
    let edited = |from: &str, to: &str| {
        assert_eq!(valid.matches(from).count(), 1, "{from} in:\n{valid}");
        valid.replace(from, to).into_bytes()
    };
    replay(&edited("version = 12\n", "version = 99\n"), &["has version 99", "generate it again"]);
    replay(b"version = 99\nwhatever = 1\n", &["has version 99"]);
    replay(&edited("version = 12\n", ""), &["the schedule is damaged", "missing field `version`"]);
    replay(b"", &["the schedule is damaged"]);
    replay(&valid.as_bytes()[..valid.len() / 3], &["the schedule is damaged"]);
    replay(&edited("[rates]", "[rats]"), &["the schedule is damaged", "unknown field `rats`"]);
    replay(&edited("seed = \"0x1\"", "seed = 1"), &["the schedule is damaged"]);
    replay(
        &edited("members = 5", "members = 50"),
        &["settings.members is 50; it must be from 1 to 7"],
    );
    replay(b"\xff\xfe", &["cannot be read"]);
    let missing = directory.path().join("missing.toml").display().to_string();
    is_unusable(&["replay", &missing], &[&missing, "cannot be read: No such file"]);
    let folder = directory.path().display().to_string();
    is_unusable(&["replay", &folder], &[&folder, "cannot be read: Is a directory"]);
}

#[test]
fn profiles_kinds_and_checkers_are_shown() {
    let text = prints(&["profiles"]);
    for part in ["\n  storm ", "\n  crash-all ", "all members crash at once", "linearizability"] {
        assert!(text.contains(part), "{part} is missing in:\n{text}");
    }
}

#[test]
fn a_script_inherits_the_settings_that_it_omits() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("script.toml").display().to_string();
    fs::write(&path, "settings.duration = 1_000_000\nsettings.limits.txn_ops = 7").unwrap();

    let schedule = Schedule::parse(&prints(&["script", &path, "--expand", "9"])).unwrap();
    assert_eq!(schedule.seed, 9);
    assert_eq!(schedule.settings.limits.txn_ops, 7);
    assert_eq!(schedule.settings.members, 3);
    assert_eq!(prints(&["script", &path, "--seeds", "2"]), "0 of 2 seeds failed\n");

    fs::write(&path, "settings.memebrs = 5").unwrap();
    let outcome = run(&["script", &path]);
    assert_eq!(outcome.code, Some(2));
    assert!(outcome.stderr.contains("memebrs"), "{outcome:?}");
}

#[test]
fn a_script_fails_unless_it_reaches_its_marks() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("script.toml").display().to_string();
    for (mark, code, text) in [
        ("Elected", 0, "2 of 2 seeds reached Elected\n"),
        ("Wiped", 1, "0 of 2 seeds reached Wiped\n"),
        ("Wipe", 2, "\"Wipe\" is not a mark"),
    ] {
        fs::write(&path, format!("reaches = [{mark:?}]\nsettings.duration = 1")).unwrap();
        let outcome = run(&["script", &path, "--seeds", "2"]);
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert!(outcome.stdout.contains(text) || outcome.stderr.contains(text), "{outcome:?}");
    }
}
