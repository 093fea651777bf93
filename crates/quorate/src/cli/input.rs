//! Standard input, which a command refuses as soon as it exceeds a limit.
//!
//! A value keeps every byte. Text is [decoded](text_file::decode), and may end its lines with CRLF.
//!
//! **Invariant:** no read holds more than its limit, however much a pipe or a file has.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::sync::LazyLock;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_config::{REQUEST_BYTES, text_file};

use super::failure::Failure;
use crate::output::note;

/// The size of the largest request that any member can be configured to accept.
pub(super) const REQUEST_BYTES_MAX: usize = *REQUEST_BYTES.end();

/// The size of each read of text.
pub(super) const BUFFER_BYTES: usize = 64 << 10;

/// Reads all of standard input as text. `what` names it in an error.
pub(super) fn text(what: &str) -> Result<String, Failure> {
    let bytes = all(text_file::decode(io::stdin()), what, REQUEST_BYTES_MAX)?;
    text_file::to_string(&bytes).map_err(|error| cannot_read(what, &error))
}

/// Reads the exact bytes of a value or a message. It must not be empty, because that is what a
/// failed program leaves in a pipe. `command` is the one that stores it.
pub(super) fn not_empty(noun: &str, command: &str, bytes_max: usize) -> Result<Bytes, Failure> {
    let bytes = all(io::stdin(), &format!("the {noun}"), bytes_max)?;
    if bytes.is_empty() {
        let cause = format!("no {noun} was specified, and standard input is empty");
        let hint = format!("to store an empty {noun}, run: quorate {command} ''");
        return Err(Failure::new(format!("{cause}; {hint}")));
    }

    Ok(bytes.into())
}

/// Reads the next line without its end, or returns `None` at the end of the input.
pub(super) fn line() -> io::Result<Option<String>> {
    static LINES: LazyLock<Mutex<Lines<'static>>> =
        LazyLock::new(|| Mutex::new(Lines::new(io::stdin(), REQUEST_BYTES_MAX)));

    let Some(bytes) = LINES.lock().next_line()? else { return Ok(None) };
    let not_text = |_| io::Error::other("it is not UTF-8; save the text as UTF-8");
    String::from_utf8(bytes).map(Some).map_err(not_text)
}

/// The lines of a text. The last one needs no line feed.
pub(super) struct Lines<'a> {
    reader: BufReader<Box<dyn Read + Send + 'a>>,
    bytes_max: usize,
    number: u64,
    is_terminated: bool,
}

impl<'a> Lines<'a> {
    /// Returns the lines of `input`, each of which may have `bytes_max` bytes.
    pub(super) fn new(input: impl Read + Send + 'a, bytes_max: usize) -> Self {
        let text: Box<dyn Read + Send + 'a> = Box::new(text_file::decode(input));
        let reader = BufReader::with_capacity(BUFFER_BYTES, text);
        Self { reader, bytes_max, number: 0, is_terminated: true }
    }

    /// Returns the number of the line that was last requested. The first line has the number 1.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether the last line had its line feed.
    pub(super) fn is_terminated(&self) -> bool {
        self.is_terminated
    }

    /// Skips a line of any length. Returns false at the end of the input.
    pub(super) fn skip_line(&mut self) -> io::Result<bool> {
        self.number += 1;
        Ok(self.reader.skip_until(b'\n')? > 0)
    }

    /// Returns whether the next line has already arrived, so that reading it cannot block.
    pub(super) fn has_buffered_line(&self) -> bool {
        self.reader.buffer().contains(&b'\n')
    }

    /// Reads the next line without its end, or returns `None` at the end of the input.
    pub(super) fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.number += 1;

        let mut line = Vec::new();
        bounded(&mut self.reader, self.bytes_max + "\r\n".len()).read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Ok(None);
        }

        self.is_terminated = line.pop_if(|byte| *byte == b'\n').is_some();
        line.pop_if(|byte| *byte == b'\r');
        check_length(line.len(), self.bytes_max)?;
        Ok(Some(line))
    }
}

/// Explains the wait to a user who has forgotten the pipe.
pub(super) fn ask_for(what: &str) {
    if io::stdin().is_terminal() {
        note(&format!("Type {what}, then press Ctrl-D."));
    }
}

/// Reads all of `input`, which stands for standard input. `what` names it in an error.
fn all(input: impl Read, what: &str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    ask_for(what);

    let mut bytes = Vec::new();
    let read = bounded(input, bytes_max).read_to_end(&mut bytes);
    read.and_then(|length| check_length(length, bytes_max))
        .map_err(|error| cannot_read(what, &error))?;

    Ok(bytes)
}

fn cannot_read(what: &str, error: &io::Error) -> Failure {
    Failure::new(format!("cannot read {what} from standard input: {error}"))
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
