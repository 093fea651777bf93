//! The process between `lock` and its command, which ends all descendants if `lock` is killed.
//!
//! A killed process cannot clean up, and the kernel would signal only its direct child. That child
//! is therefore a second copy of this program. It adopts the orphans among the command's
//! descendants, forwards signals to them, and exits with the command's status.

use std::env;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::process::parent_id;
use std::process::{self, Command, ExitCode};

use rustix::process::{Signal, setpgid};
use tokio::runtime::Builder;

use super::LOST;
use super::process::{ProcessTree, Root};
use super::signals::{self, Signals};
use crate::cli::failure::Failure;

/// The launcher's first argument. The parent's process id and the command follow it.
const FLAG: &str = "--launch-for-lock";

/// The exit code of a shell for a command that exists, but cannot start.
const NOT_EXECUTABLE: u8 = 126;

/// The exit code of a shell for a command that does not exist.
const NOT_FOUND: u8 = 127;

/// The signal that announces the parent's end. It also wakes a launcher that was suspended.
const PARENT_DEATH: Signal = Signal::CONT;

/// The way to start a program.
pub(super) struct Launch {
    /// The command, to which the program's arguments and variables are still to be added.
    pub(super) command: Command,
    pub(super) root: Root,
}

/// Returns a command that ends with this process. That needs Linux and `/proc`.
pub(super) fn prepare(program: &OsStr) -> Launch {
    let Some(launcher) = quorate_os::own_program() else {
        return Launch { command: Command::new(program), root: Root::Command };
    };

    let mut command = Command::new(launcher);
    command.arg(FLAG).arg(process::id().to_string()).arg(program);
    Launch { command, root: Root::Launcher }
}

/// Returns `None` unless this process is a launcher. A launcher returns once its command has ended.
pub(crate) fn launch_if_requested() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    let flag = arguments.next()?;
    if flag != FLAG {
        return None;
    }

    let parent = arguments.next()?.to_str()?.parse().ok()?;
    let mut command = Command::new(arguments.next()?);
    command.args(arguments);

    let result = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(guard(parent, &mut command)),
        Err(error) => Err(cannot_run(command.get_program(), &error)),
    };
    Some(result.map_or_else(|failure| failure.report(), ExitCode::from))
}

/// Runs the command for as long as the parent lives, and returns its exit code.
async fn guard(parent: u32, command: &mut Command) -> Result<u8, Failure> {
    let mut signals = Signals::catch()?;
    let mut announcements = signals::catch(PARENT_DEATH)?;
    quorate_os::signal_at_parent_death(PARENT_DEATH)
        .map_err(|error| cannot_run(command.get_program(), &error))?;

    // If the parent died before the request, no signal will arrive.
    if parent_id() != parent {
        return Ok(LOST);
    }
    let mut processes = ProcessTree::spawn(command, Root::Command)?;

    // In a group of its own, the launcher survives a SIGKILL for the parent's whole group, which
    // some descendants may have left. If that fails, it still covers a kill of the parent alone.
    setpgid(None, None).ok();

    // After a signal, a shell can exit while its children are still working.
    let mut is_signalled = false;
    while parent_id() == parent {
        tokio::select! {
            biased;
            _ = announcements.recv() => {}
            signal = signals.next() => {
                is_signalled = true;
                processes.forward(signal);
            }
            code = processes.wait(is_signalled) => {
                if parent_id() == parent {
                    return Ok(code);
                }
            }
        }
    }

    processes.kill().await;
    Ok(LOST)
}

/// Returns the failure for a command that cannot start, with the exit code of a shell.
pub(in crate::cli) fn cannot_run(program: &OsStr, error: &io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Failure::new(format!("cannot run '{}': {error}", program.display())).with_code(code)
}
