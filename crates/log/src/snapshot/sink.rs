//! Writing a snapshot to a byte stream, such as a backup sent over the network. For files in the
//! data directory, use [`SnapshotWriter`](crate::SnapshotWriter).
//!
//! **Invariants.** The output is identical to that of `SnapshotWriter`. At most one chunk is
//! buffered.

use std::io::{self, Write};

use quorate_raft::EntryId;

use crate::format::wide;
use crate::snapshot::format::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, Footer, Header, Layout, PAYLOAD_BYTES, seal_chunk,
};

/// A streaming snapshot encoder. Write the body through [`Write`], then call [`Self::finish`]. The
/// sink is unusable after an error of the underlying writer.
#[derive(Debug)]
pub struct SnapshotSink<W> {
    out: W,
    header_crc: u32,
    meta_bytes: u32,
    /// The current chunk: space for its header, followed by the buffered payload.
    chunk: Vec<u8>,
    /// The number of chunks written.
    chunks: u64,
    /// The checksum of the last chunk written, or initially of the header.
    crc: u32,
    /// The number of bytes written.
    end: u64,
}

impl<W: Write> SnapshotSink<W> {
    /// Starts a snapshot that covers the entries up to `last_included`. `meta` is opaque metadata
    /// of at most [`crate::SNAPSHOT_META_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// Any error of `out`, or [`io::ErrorKind::InvalidInput`] if `meta` is too long.
    pub fn create(out: W, cluster: u64, last_included: EntryId, meta: &[u8]) -> io::Result<Self> {
        let header = Header::new(cluster, last_included, meta)?;
        let bytes = header.encode();
        let header_crc = Header::checksum_of(&bytes);

        let mut sink = Self {
            out,
            header_crc,
            meta_bytes: header.meta_bytes,
            chunk: vec![0; CHUNK_HEADER_BYTES],
            chunks: 0,
            crc: header_crc,
            end: 0,
        };

        sink.put(&bytes)?;
        sink.put(meta)?;
        Ok(sink)
    }

    /// Writes the last chunk and the footer. Returns the underlying writer, unflushed, and the
    /// number of bytes written.
    ///
    /// # Errors
    /// Any error of the underlying writer.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        if self.chunk.len() > CHUNK_HEADER_BYTES {
            self.write_chunk()?;
        }

        let file_bytes = self.end + wide(FOOTER_BYTES);
        let layout = Layout::of(self.meta_bytes, file_bytes).expect("the written file is valid");
        assert_eq!(layout.chunks, self.chunks, "every chunk but the last is full");

        let body_bytes = layout.body_bytes();
        let footer = Footer {
            last_crc: self.crc,
            chunks: self.chunks,
            body_bytes,
            file_bytes,
            plain_bytes: 0,
        };
        self.put(&footer.encode(self.header_crc))?;
        Ok((self.out, self.end))
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let mut chunk = std::mem::take(&mut self.chunk);
        self.crc = seal_chunk(&mut chunk, self.chunks, self.crc);
        self.chunks += 1;
        self.put(&chunk)?;

        chunk.truncate(CHUNK_HEADER_BYTES);
        self.chunk = chunk;
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.end += wide(bytes.len());
        self.out.write_all(bytes)
    }
}

impl<W: Write> Write for SnapshotSink<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let full = CHUNK_HEADER_BYTES + PAYLOAD_BYTES;
        if self.chunk.len() == full && !bytes.is_empty() {
            self.write_chunk()?;
        }

        let count = bytes.len().min(full - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing. Chunks are written when full, and [`SnapshotSink::finish`] writes the last
    /// one.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
