//! The output of commands.

use std::io::{self, Write};

/// Prints to standard output. A closed pipe, as with `| head`, is not an error. It returns false.
pub(crate) fn print(bytes: impl AsRef<[u8]>) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// Prints a line to standard error.
pub(crate) fn note(text: &str) {
    // A failure to write to standard error cannot be reported.
    drop(writeln!(io::stderr().lock(), "{text}"));
}
