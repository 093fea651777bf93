//! The small files of text that hold settings or a password.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit of such a file. A larger one is something else, such as a snapshot or a device.
const BYTES_MAX: u64 = 16 << 20;

/// Reads a file of UTF-8. Fails as soon as it exceeds the limit.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;

    if bytes.len() as u64 > BYTES_MAX {
        let cause = format!("it exceeds the limit of {BYTES_MAX} bytes; check the path");
        return Err(io::Error::other(cause));
    }
    io::read_to_string(&bytes[..])
}
