//! The compression of deltas. Each block is a frame of its own, so damage costs only that block.

use std::io::{self, Read, Write};

use quorate_codec::{FrameReader, FrameWriter, Page, Pages};

/// The size of a block before its compression. Only the last one may be smaller.
const BLOCK_BYTES: usize = 64 << 10;

/// A writer that compresses a delta. The context of each frame is the number of its block.
pub(crate) struct Compressor<W> {
    frames: FrameWriter<W>,
    block: Vec<u8>,
    number: u32,
}

impl<W: Write> Compressor<W> {
    pub(crate) fn new(out: W) -> Self {
        Self { frames: FrameWriter::new(out), block: Vec::new(), number: 0 }
    }

    /// Writes the last block. An empty delta has none.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        if !self.block.is_empty() {
            self.write_block()?;
        }
        Ok(self.frames.into_inner())
    }

    fn write_block(&mut self) -> io::Result<()> {
        let context = self.number.to_le_bytes().to_vec();
        let data = lz4_flex::block::compress(&self.block);
        self.frames.write(b"lz4", &Page { context, data }, true)?;

        self.block.clear();
        self.number += 1;
        Ok(())
    }
}

impl<W: Write> Write for Compressor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.write_block()?;
        }

        let count = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a reader of a delta's content. It reads `body` to the end, so that `body` can verify its
/// final checksum.
pub(crate) fn decompress(body: impl Read + Send + 'static) -> Pages {
    let mut frames = FrameReader::new(body);
    Pages::new(move || frames.next_frame()?.map(|frame| decompress_block(&frame.page)).transpose())
}

/// Works like [`decompress`], but returns zeros for a damaged block.
pub(crate) fn decompress_remains(body: impl Read + Send + 'static) -> Pages {
    let mut frames = FrameReader::new(body);
    let mut numbers = 0..u32::MAX;
    let mut next = None;

    Pages::new(move || {
        if next.is_none() {
            next = frames.next_intact()?;
        }
        let (Some(_), Some(number)) = (&next, numbers.next()) else { return Ok(None) };

        match next.take_if(|frame| frame.page.context == number.to_le_bytes()) {
            Some(frame) => decompress_block(&frame.page).map(Some),
            None => Ok(Some(Page { context: Vec::new(), data: vec![0; BLOCK_BYTES] })),
        }
    })
}

fn decompress_block(block: &Page) -> io::Result<Page> {
    let data = lz4_flex::block::decompress(&block.data, BLOCK_BYTES)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(Page { context: Vec::new(), data })
}
