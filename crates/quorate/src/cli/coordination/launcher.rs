//! Starts a command that the kernel kills when its parent dies.
//!
//! Only the child can request that, and code between `fork` and `exec` is unsafe. The child
//! therefore starts as this program, makes the request, and replaces itself with the command.

use std::env;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command, ExitCode};

use super::LOST;
use crate::cli::failure::Failure;

/// The launcher's first argument. The parent's process id and the command follow it.
const FLAG: &str = "--launch-for-lock";

/// The exit code of a shell for a command that exists, but cannot start.
const NOT_EXECUTABLE: u8 = 126;

/// The exit code of a shell for a command that does not exist.
const NOT_FOUND: u8 = 127;

/// Returns a command that ends with the thread that spawns it. That needs Linux and `/proc`.
pub(super) fn command(program: &OsStr) -> Command {
    let Some(launcher) = quorate_os::own_program() else { return Command::new(program) };

    let mut command = Command::new(launcher);
    command.arg(FLAG).arg(process::id().to_string()).arg(program);
    command
}

/// Returns `None` unless this process is a launcher. A launcher returns only if it fails.
pub(crate) fn launch_if_requested() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    let flag = arguments.next()?;
    if flag != FLAG {
        return None;
    }

    let parent = arguments.next()?;
    let program = arguments.next()?;
    if let Err(error) = quorate_os::die_with_parent() {
        return Some(cannot_run(&program, &error).report());
    }

    // If the parent died before the request, no signal will arrive.
    let has_parent_died = parent != parent_id().to_string().as_str();
    if has_parent_died {
        return Some(LOST.into());
    }

    let error = Command::new(&program).args(arguments).exec();
    Some(cannot_run(&program, &error).report())
}

/// Returns the failure for a command that cannot start, with the exit code of a shell.
pub(in crate::cli) fn cannot_run(program: &OsStr, error: &io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Failure::new(format!("cannot run '{}': {error}", program.display())).with_code(code)
}
