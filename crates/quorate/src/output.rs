//! The output of commands.

use std::io::{self, BufWriter, StdoutLock, Write};

use quorate_config::escape;

/// The size of the buffer of [`print_with`], which is the capacity of a pipe on Linux.
const BUFFER_BYTES: usize = 64 << 10;

/// Prints to standard output. Returns false if the pipe is closed, as with `| head`, which is not
/// an error.
pub(crate) fn print(bytes: impl AsRef<[u8]>) -> io::Result<bool> {
    print_with(|stdout| stdout.write_all(bytes.as_ref()))
}

/// Prints like [`print()`] whatever `write` writes, without holding all of it.
pub(crate) fn print_with(
    write: impl FnOnce(&mut BufWriter<StdoutLock<'static>>) -> io::Result<()>,
) -> io::Result<bool> {
    let mut stdout = BufWriter::with_capacity(BUFFER_BYTES, io::stdout().lock());
    let written = write(&mut stdout).and_then(|()| stdout.flush());

    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// Prints a warning to standard error.
pub(crate) fn warn(text: &str) {
    note(&format!("Warning: {text}"));
}

/// Prints a line to standard error. Control characters are escaped.
pub(crate) fn note(text: &str) {
    // A failure to write to standard error cannot be reported.
    drop(writeln!(io::stderr().lock(), "{}", escape::line(text)));
}
