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

/// The exit codes of a shell for a command that cannot start.
const NOT_EXECUTABLE: u8 = 126;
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
    let mut arguments = env::args_os();
    arguments.nth(1).filter(|first| first == FLAG)?;
    let (parent, program) = (arguments.next()?, arguments.next()?);
    let error = match quorate_os::die_with_parent() {
        // The parent died before the request, so no signal will arrive.
        Ok(()) if parent != parent_id().to_string().as_str() => return Some(LOST.into()),
        Ok(()) => Command::new(&program).args(arguments).exec(),
        Err(error) => error,
    };
    Some(cannot_run(&program, &error).report())
}

pub(super) fn cannot_run(program: &OsStr, error: &io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Failure::new(format!("cannot run '{}': {error}", program.display())).with_code(code)
}
