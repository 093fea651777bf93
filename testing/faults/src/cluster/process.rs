//! Child processes that cannot outlive this program.
//!
//! A child starts as a copy of this program. That copy requests SIGKILL at the death of its parent,
//! and then becomes the real command. This avoids the unsafe `pre_exec`.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{
    PTracer, Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
    set_ptracer,
};

/// The first argument of a copy. The parent's process id and the command follow it.
const LAUNCH: &str = "--launch";

/// If this process is a copy that [`command`] started, replaces it with the real command.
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

/// Returns a command whose process ends with this program, and does not receive its Ctrl-C.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    // This path stays valid if cargo replaces the file during a run.
    let mut command = Command::new("/proc/self/exe");
    command.arg(LAUNCH).arg(getpid().as_raw_pid().to_string()).arg(program);
    command.stdin(Stdio::null()).process_group(0);
    command
}

/// Runs a short command. If it fails, the error contains its standard error.
pub(crate) fn execute(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot start {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} ended with {}: {}", output.status, errors.trim());
    Ok(())
}

/// A child process, which is killed on drop.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        Ok(Self(command.spawn().with_context(|| format!("cannot start {command:?}"))?))
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.exit_status()?.is_none() {
            kill_process(self.pid(), signal)?;
        }
        Ok(())
    }

    pub(crate) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.0.try_wait()?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Returns true if a signal has stopped the process.
pub(crate) fn is_stopped(pid: Pid) -> Result<bool> {
    Ok(procfs::process::Process::new(pid.as_raw_pid())?.stat()?.state == 'T')
}
