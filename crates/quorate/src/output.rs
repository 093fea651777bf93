//! The output of commands.

use std::io::{self, Write};

use quorate_config::escape;

/// Prints to standard output. Returns false if the pipe is closed, as with `| head`, which is not
/// an error.
pub(crate) fn print(bytes: impl AsRef<[u8]>) -> io::Result<bool> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush());

    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// Prints a line to standard error. Control characters are escaped.
pub(crate) fn note(text: &str) {
    // A failure to write to standard error cannot be reported.
    drop(writeln!(io::stderr().lock(), "{}", escape::line(text)));
}
