//! Text as people save it: files of settings, commands or lines.
//!
//! A value that is stored as it is must not pass through here, because it keeps every byte.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The size limit of a file of settings. A larger one is something else, such as a snapshot.
const BYTES_MAX: u64 = 16 << 20;

/// Returns the text of `input` without its byte order mark. If that mark is the one of UTF-16, the
/// text is converted to UTF-8. Any other bytes stay as they are, even if they are not UTF-8.
pub fn decode<R: Read>(input: R) -> impl Read + use<R> {
    // The decoder reads on after the end of a short input, and a terminal would then wait again.
    let fused = input.chain(io::empty());
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(fused)
}

/// Converts [decoded](decode) text to a string whose lines end with line feeds.
///
/// # Errors
/// Fails if the text is not UTF-8, and names the line.
pub fn to_string(bytes: &[u8]) -> io::Result<String> {
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        let cause = format!("line {line} is not UTF-8; save the text as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, cause)
    })?;

    Ok(text.replace("\r\n", "\n"))
}

/// Reads a file of settings. Fails as soon as it exceeds the limit.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    decode(File::open(path)?).take(BYTES_MAX + 1).read_to_end(&mut bytes)?;

    if bytes.len() as u64 > BYTES_MAX {
        let cause = format!("it exceeds the limit of {BYTES_MAX} bytes; check the path");
        return Err(io::Error::other(cause));
    }
    to_string(&bytes)
}
