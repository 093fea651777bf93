//! Standard input, which a command refuses as soon as it exceeds a limit.
//!
//! **Invariant:** no read holds more than its limit, however much a pipe or a file has.

use std::io::{self, BufRead, IsTerminal, Read};

use bytes::Bytes;
use quorate_config::REQUEST_BYTES;

use super::failure::Failure;
use crate::output::note;

/// The size of the largest request that any member can be configured to accept.
pub(super) const REQUEST_BYTES_MAX: usize = *REQUEST_BYTES.end();

/// Reads all of standard input, including a trailing newline. `what` names it in an error.
pub(super) fn all(what: &str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    ask_for(what);

    let mut bytes = Vec::new();
    let read = bounded(io::stdin().lock(), bytes_max).read_to_end(&mut bytes);
    read.and_then(|length| check_length(length, bytes_max)).map_err(|error| {
        Failure::new(format!("cannot read {what} from standard input: {error}"))
    })?;

    Ok(bytes)
}

/// Reads a value or a message like [`all`]. It must not be empty, because that is what a failed
/// program leaves in a pipe. `command` is the one that stores it.
pub(super) fn not_empty(noun: &str, command: &str, bytes_max: usize) -> Result<Bytes, Failure> {
    let bytes = all(&format!("the {noun}"), bytes_max)?;
    if bytes.is_empty() {
        let cause = format!("no {noun} was specified, and standard input is empty");
        let hint = format!("to store an empty {noun}, run: quorate {command} ''");
        return Err(Failure::new(format!("{cause}; {hint}")));
    }

    Ok(bytes.into())
}

/// Reads the next line without its end, or returns `None` at the end of the input.
pub(super) fn line() -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    let length = bounded(io::stdin().lock(), REQUEST_BYTES_MAX).read_until(b'\n', &mut bytes)?;
    check_length(length, REQUEST_BYTES_MAX)?;

    bytes.lines().next().transpose()
}

/// Explains the wait to a user who has forgotten the pipe.
pub(super) fn ask_for(what: &str) {
    if io::stdin().is_terminal() {
        note(&format!("Type {what}, then press Ctrl-D."));
    }
}

/// Limits a reader to one byte more than is allowed, which reveals an oversized input.
fn bounded<R: Read>(reader: R, bytes_max: usize) -> io::Take<R> {
    reader.take(bytes_max as u64 + 1)
}

fn check_length(length: usize, bytes_max: usize) -> io::Result<()> {
    if length <= bytes_max {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "it exceeds the limit of {bytes_max} bytes; split it, or keep it elsewhere and store its \
         address"
    )))
}
