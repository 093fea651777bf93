//! Child processes that cannot outlive this program.
//!
//! A child starts as a copy of this program. That copy requests SIGKILL at the death of its parent,
//! and then becomes the real command. This avoids the unsafe `pre_exec`.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_harness::process::Process;
use rustix::process::{
    PTracer, Pid, Signal, getpid, getppid, set_parent_process_death_signal, set_ptracer,
};

/// The first argument of a copy. The parent's process id and the command follow it.
const LAUNCH: &str = "--launch";

/// If this process is a copy that [`wrapper`] started, replaces it with the real command.
pub(crate) fn maybe_launch() -> Result<()> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let [first, expected, program, rest @ ..] = &arguments[..] else { return Ok(()) };
    if first != LAUNCH {
        return Ok(());
    }
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let parent = getppid().filter(|parent| *expected == *parent.as_raw_pid().to_string());
    let parent = parent.context("the parent process has already exited")?;
    // Yama lets strace attach only with this permission. Without Yama, the call fails.
    set_ptracer(PTracer::ProcessID(parent)).unwrap_or_default();
    let error = Command::new(program).args(rest).exec();
    Err(error).with_context(|| format!("cannot start {}", program.display()))
}

/// Returns the prefix of a command whose process ends with this program.
pub(crate) fn wrapper() -> Vec<String> {
    // This path stays valid if cargo replaces the file during a run.
    vec!["/proc/self/exe".into(), LAUNCH.into(), getpid().as_raw_pid().to_string()]
}

/// Starts a command that begins with [`wrapper`]. It writes to `log`, and does not receive Ctrl-C.
pub(crate) fn spawn(command: &mut Command, log: File) -> Result<Process> {
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
    Process::try_spawn(command).with_context(|| format!("cannot start {command:?}"))
}

/// Runs a short command. If it fails, the error contains its standard error.
pub(crate) fn execute(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot start {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} ended with {}: {}", output.status, errors.trim());
    Ok(())
}

/// Returns true if a signal has stopped the process. Under strace, that state has another letter.
pub(crate) fn is_stopped(pid: Pid) -> Result<bool> {
    let state = procfs::process::Process::new(pid.as_raw_pid())?.stat()?.state;
    Ok(matches!(state, 'T' | 't'))
}
