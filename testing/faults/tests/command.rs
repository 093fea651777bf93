//! The command itself, with shell scripts as members. `.ci/run` runs it against correct members.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use quorate_harness::programs::{program, require_user_namespaces};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// A directory with a script, and with the temporary files of the command.
struct Sandbox(TempDir);

impl Sandbox {
    /// Creates a member that runs `script`. The shell reads it from the file `serve`.
    fn new(script: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("serve"), script).unwrap();
        fs::create_dir(directory.path().join("tmp")).unwrap();
        Self(directory)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-faults"));
        command.args(["--binary", "/bin/bash"]).args(arguments).current_dir(self.0.path());
        command.env("TMPDIR", self.0.path().join("tmp"));
        command
    }

    fn temporary_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.0.path().join("tmp")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    /// Sends a signal to a run whose members never serve. Returns after all members have ended.
    fn interrupt(signal: Signal, kinds: &str) -> (Self, Output) {
        let sandbox = Self::new("echo $$ >> pids; exec sleep 600");
        let mut command = sandbox.command(&["--kinds", kinds, "--no-skip"]);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let pids = || fs::read_to_string(sandbox.0.path().join("pids")).unwrap_or_default();
        wait_until(|| pids().lines().count() == 3);
        kill_process(Pid::from_child(&child), signal).unwrap();
        let output = child.wait_with_output().unwrap();
        // A zombie has no executable.
        wait_until(|| pids().lines().all(|pid| !Path::new(&format!("/proc/{pid}/exe")).exists()));
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        assert!(!mounts.contains(sandbox.0.path().to_str().unwrap()), "{mounts}");
        (sandbox, output)
    }
}

fn wait_until(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(60), "the condition was not met");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_failed_run_keeps_its_files_and_reports_skipped_faults() {
    let sandbox = Sandbox::new("echo the disk is on fire; exit 3");
    let output = sandbox.command(&["--json"]).env("PATH", "/nonexistent").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["verdict"], "failed");
    let failure = report["failures"][0].as_str().unwrap();
    assert!(failure.contains("exit status: 3") && failure.contains("on fire"), "{failure}");
    let skipped = report["skipped"].as_array().unwrap();
    let names: Vec<_> = skipped.iter().map(|it| it["name"].as_str().unwrap()).collect();
    assert_eq!(names[..3], ["full-disk", "power-loss", "power-loss-all"]);
    assert_eq!(names[3..], ["slow-disk", "hung-disk", "failing-sync", "failing-write"]);
    assert!(skipped[3]["reason"].as_str().unwrap().contains("install strace"));
    let directory = Path::new(report["directory"].as_str().unwrap());
    for file in ["n1.log", "history.txt", "watches.txt", "report.json"] {
        assert!(directory.join(file).exists(), "{file}");
    }
}

#[test]
fn a_run_without_a_possible_fault_does_not_pass() {
    let sandbox = Sandbox::new("");
    let mut command = sandbox.command(&["--kinds", "slow-disk"]);
    let output = command.env("PATH", "/nonexistent").output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("SKIPPED slow-disk"), "{output:?}");
}

#[test]
fn a_cluster_that_never_serves_fails() {
    let sandbox = Sandbox::new("exec sleep 600");
    let output = sandbox.command(&["--kinds", "kill", "--timeout", "1"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(summary.contains("in vain for n1 to acknowledge a write"), "{summary}");
}

#[test]
fn no_skip_refuses_a_run_with_an_unavailable_fault() {
    let sandbox = Sandbox::new("");
    let mut command = sandbox.command(&["--kinds", "kill,slow-disk", "--no-skip"]);
    let output = command.env("PATH", "/nonexistent").output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("--no-skip requires"), "{output:?}");
}

/// Checks that an interrupted run leaves nothing, and that a killed one leaves only files.
fn interrupt_and_kill(kinds: &str) {
    let (sandbox, output) = Sandbox::interrupt(Signal::TERM, kinds);
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert_eq!(sandbox.temporary_files(), Vec::<PathBuf>::new());

    Sandbox::interrupt(Signal::KILL, kinds);
}

#[test]
fn an_interrupted_or_killed_run_leaves_no_process() {
    interrupt_and_kill("kill");
}

#[test]
#[ignore = "needs user namespaces"]
fn an_interrupted_or_killed_run_leaves_no_mount() {
    require_user_namespaces();
    interrupt_and_kill("kill,full-disk");
}

#[test]
#[ignore = "needs loop devices, ptrace and xfs_io"]
fn members_that_omit_their_syncs_fail_a_loss_of_power() {
    // strace skips each call, and reports a success. With `-D`, the member keeps its process id.
    let strace = "strace -Df --seccomp-bpf -o /dev/null -e fdatasync -e inject=fdatasync:retval=0";
    let sandbox = Sandbox::new(&format!("exec {strace} '{}' serve \"$@\"", program()));
    let mut command = sandbox.command(&["--kinds=power-loss-all", "--no-skip", "--json"]);

    let output = command.args(["--faults=4", "--rate=30", "--timeout=20"]).output().unwrap();

    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["verdict"], "failed");
    assert_ne!(report["disruptions"]["power_losses"], 0, "it failed too early: {report}");
}
