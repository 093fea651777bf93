//! Named and versioned sections, the framing of snapshots and backups
//! (`docs/internals/snapshots.md`).
//!
//! A new kind of state needs only a new section. A section's data is a series of length-prefixed
//! chunks, so the writer does not need to know its size.

use std::io::{self, BufWriter, Read, Write};

/// The bytes before the first section.
pub(super) const MAGIC: [u8; 8] = *b"quorsec\n";

/// The maximum size of a chunk.
const CHUNK_BYTES_MAX: u16 = u16::MAX;

/// The name and version of a section.
pub(super) type Label<'a> = (&'a str, u32);

/// Writes one section, whose data comes from `body`.
pub(super) fn write(
    out: &mut dyn Write,
    (name, version): Label<'_>,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    out.write_all(&[u8::try_from(name.len()).expect("a name is short")])?;
    out.write_all(name.as_bytes())?;
    out.write_all(&version.to_le_bytes())?;
    let mut chunks = BufWriter::with_capacity(CHUNK_BYTES_MAX.into(), ChunkWriter(out));
    body(&mut chunks)?;
    chunks.into_inner()?.0.write_all(&[0; 2])
}

/// Writes the empty name that follows the last section.
pub(super) fn end(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[0])
}

struct ChunkWriter<'a>(&'a mut dyn Write);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = u16::try_from(bytes.len()).unwrap_or(CHUNK_BYTES_MAX);
        if 0 < length {
            self.0.write_all(&length.to_le_bytes())?;
            self.0.write_all(&bytes[..length.into()])?;
        }
        Ok(length.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader for the data of one section.
pub(super) struct Section<'a> {
    pub(super) name: String,
    pub(super) version: u32,
    from: &'a mut dyn Read,
    /// The unread bytes of the current chunk, or `None` after the last chunk.
    left: Option<usize>,
}

impl<'a> Section<'a> {
    /// Opens the next section, or returns `None` after the last one.
    pub(super) fn next(from: &'a mut dyn Read) -> io::Result<Option<Self>> {
        let [length] = array(from)?;
        if length == 0 {
            return expect_end(from).map(|()| None);
        }
        let mut name = vec![0; length.into()];
        from.read_exact(&mut name)?;
        let name = String::from_utf8_lossy(&name).into_owned();
        Ok(Some(Self { name, version: u32::from_le_bytes(array(from)?), from, left: Some(0) }))
    }
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let length = u16::from_le_bytes(array(self.from)?);
            self.left = (0 < length).then_some(length.into());
        }
        let Some(left) = &mut self.left else { return Ok(0) };
        let count = buffer.len().min(*left);
        self.from.read_exact(&mut buffer[..count])?;
        *left -= count;
        Ok(count)
    }
}

/// Fails unless `from` has ended.
pub(super) fn expect_end(from: &mut dyn Read) -> io::Result<()> {
    match from.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected data follows a section")),
    }
}

pub(super) fn array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}
