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

/// The length of the empty chunk that ends a section.
const END_OF_SECTION: [u8; 2] = [0; 2];

/// The name and version of a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label<'a> {
    pub(crate) name: &'a str,
    /// The version of the section's format.
    pub(crate) version: u32,
}

/// Writes one section, whose data comes from `body`.
pub(crate) fn write(
    out: &mut dyn Write,
    label: Label<'_>,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let name_length = u8::try_from(label.name.len()).expect("a name is short");
    out.write_all(&[name_length])?;
    out.write_all(label.name.as_bytes())?;
    out.write_all(&label.version.to_le_bytes())?;

    // Without the buffer, each small write would become a chunk of its own.
    let mut buffered = BufWriter::with_capacity(CHUNK_BYTES_MAX.into(), ChunkWriter { out });
    body(&mut buffered)?;

    let chunks = buffered.into_inner()?;
    chunks.out.write_all(&END_OF_SECTION)
}

/// Writes the empty name that follows the last section.
pub(super) fn end(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[0])
}

/// A writer that turns each write into one chunk.
struct ChunkWriter<'a> {
    out: &'a mut dyn Write,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An empty chunk would end the section.
        if bytes.is_empty() {
            return Ok(0);
        }

        let length = u16::try_from(bytes.len()).unwrap_or(CHUNK_BYTES_MAX);
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&bytes[..length.into()])?;
        Ok(length.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader for the data of one section.
pub(crate) struct Section<'a> {
    name: String,
    version: u32,
    from: &'a mut dyn Read,
    /// The unread bytes of the current chunk, or `None` after the last chunk.
    unread: Option<usize>,
}

impl<'a> Section<'a> {
    /// Opens the next section, or returns `None` after the last one.
    pub(super) fn next(from: &'a mut dyn Read) -> io::Result<Option<Self>> {
        let [name_length] = read_array(from)?;
        if name_length == 0 {
            expect_end(from)?;
            return Ok(None);
        }

        let mut name = vec![0; name_length.into()];
        from.read_exact(&mut name)?;
        let name = String::from_utf8_lossy(&name).into_owned();

        let version = u32::from_le_bytes(read_array(from)?);
        Ok(Some(Self { name, version, from, unread: Some(0) }))
    }

    pub(crate) fn label(&self) -> Label<'_> {
        Label { name: &self.name, version: self.version }
    }
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread == Some(0) {
            let length = u16::from_le_bytes(read_array(self.from)?);
            self.unread = if length == 0 { None } else { Some(length.into()) };
        }
        let Some(unread) = &mut self.unread else { return Ok(0) };

        let count = buffer.len().min(*unread);
        self.from.read_exact(&mut buffer[..count])?;
        *unread -= count;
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

/// Reads exactly `N` bytes.
pub(crate) fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}
