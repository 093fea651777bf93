//! The process between `lock` and its command, which ends all descendants if `lock` is killed.
//!
//! A killed process cannot clean up, and the kernel would signal only its direct child. That child
//! is therefore a second copy of this program. It adopts the orphans among the command's
//! descendants, forwards signals to them, and exits with the command's status.
//!
//! The launcher could be killed too. So it starts the command through a third copy, which requests
//! SIGKILL for that case, and then replaces itself. Code between `fork` and `exec` would be unsafe.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command, ExitCode};

use rustix::process::{Signal, getppid, kill_process, setpgid};
use tokio::runtime::Builder;

use super::LOST;
use super::process::{ProcessTree, Root};
use crate::cli::failure::{Failure, cannot_run};
use crate::cli::signals::{self, Signals};

/// The launcher's first argument. The parent's process id and the command follow it.
const GUARD_FLAG: &str = "--launch-for-lock";

/// The same for the copy that becomes the command.
const EXEC_FLAG: &str = "--exec-for-lock";

/// The signal that announces the parent's end. It also wakes a launcher that was suspended.
const PARENT_DEATH: Signal = Signal::CONT;

/// The signal with which the launcher says that the command has exited, and with which the parent
/// lets it leave the remaining descendants. Without a handler, it has no effect.
pub(super) const LEAVE: Signal = Signal::URG;

/// The way to start a program.
pub(super) struct Launch {
    /// The command, to which the program's arguments and variables are still to be added.
    pub(super) command: Command,
    pub(super) root: Root,
}

/// Returns a command that ends with this process. That needs Linux and `/proc`.
pub(super) fn prepare(program: &OsStr) -> Launch {
    match through_copy(GUARD_FLAG, program) {
        Some(command) => Launch { command, root: Root::Launcher },
        None => Launch { command: Command::new(program), root: Root::Command },
    }
}

/// Returns the command that starts a program through a copy of this one, if the system allows that.
fn through_copy(flag: &str, program: &OsStr) -> Option<Command> {
    let mut command = Command::new(quorate_os::own_program()?);
    command.arg(flag).arg(process::id().to_string()).arg(program);
    Some(command)
}

/// Returns `None` unless this process is one of the copies, which return their exit code.
pub(crate) fn launch_if_requested() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    let flag = arguments.next().filter(|flag| flag == GUARD_FLAG || flag == EXEC_FLAG)?;
    let parent = arguments.next()?.to_str()?.parse().ok()?;
    let program = arguments.next()?;
    let arguments = Vec::from_iter(arguments);

    let result = if flag == EXEC_FLAG {
        exec(parent, &program, &arguments)
    } else {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(guard(parent, &program, &arguments)),
            Err(error) => Err(cannot_run(&program, &error)),
        }
    };
    Some(result.map_or_else(|failure| failure.report(), ExitCode::from))
}

/// Replaces this process by the command, which the kernel then kills at the end of its parent.
fn exec(parent: u32, program: &OsStr, arguments: &[OsString]) -> Result<u8, Failure> {
    quorate_os::signal_at_parent_death(Signal::KILL)
        .map_err(|error| cannot_run(program, &error))?;

    // If the parent died before the request, no signal will arrive.
    if parent_id() != parent {
        return Ok(LOST);
    }

    let error = Command::new(program).args(arguments).exec();
    Err(cannot_run(program, &error))
}

/// Runs the command for as long as the parent lives, and returns its exit code.
async fn guard(parent: u32, program: &OsStr, arguments: &[OsString]) -> Result<u8, Failure> {
    let mut signals = Signals::catch()?;
    let mut announcements = signals::catch(PARENT_DEATH)?;
    let mut permissions = signals::catch(LEAVE)?;
    quorate_os::signal_at_parent_death(PARENT_DEATH)
        .map_err(|error| cannot_run(program, &error))?;

    // If the parent died before the request, no signal will arrive.
    let parent_pid = getppid().filter(|_| parent_id() == parent);
    let Some(parent_pid) = parent_pid else { return Ok(LOST) };

    let mut command = through_copy(EXEC_FLAG, program).unwrap_or_else(|| Command::new(program));
    let mut processes = ProcessTree::spawn(command.args(arguments), Root::Command)?;

    // In a group of its own, the launcher survives a SIGKILL for the parent's whole group, which
    // some descendants may have left. If that fails, it still covers a kill of the parent alone.
    setpgid(None, None).ok();

    let mut exit_code = None;
    while parent_id() == parent {
        tokio::select! {
            biased;
            _ = announcements.recv() => {}
            signal = signals.next() => processes.forward(signal),
            _ = permissions.recv() => {
                if let Some(code) = exit_code {
                    return Ok(code);
                }
            }
            code = processes.wait(exit_code.is_some()) => {
                if exit_code.is_some() {
                    return Ok(code);
                }

                // After Ctrl-C, a shell can exit before the parent has forwarded the signal to us.
                // So only the parent knows whether the lock must wait for the other descendants.
                exit_code = Some(code);
                kill_process(parent_pid, LEAVE).ok();
            }
        }
    }

    processes.kill().await;
    Ok(LOST)
}
