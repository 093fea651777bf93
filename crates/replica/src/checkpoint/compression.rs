//! The compression of deltas. Each block is a frame of its own, so damage costs only that block.

use std::io::{self, Read, Write};
use std::mem;

use quorate_codec::{FrameReader, FrameWriter, Page, Pages, escape_frames};

use crate::state_machine::DeltaReader;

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
pub(crate) fn decompress(body: impl Read + Send + 'static) -> DeltaReader {
    Box::new(Decompressor { from: Box::new(body), is_open: false })
}

/// Returns whether the frames of a delta are unescaped. Its content begins with a header, which the
/// compression keeps, so the first frame always decides.
pub(crate) fn is_unescaped(body: impl Read) -> bool {
    FrameReader::new(body).detect_unescaped().unwrap_or(false)
}

/// A reader of a delta's content, which accesses the disk only when it is read.
struct Decompressor {
    /// The body before the first read, and then the content.
    from: DeltaReader,
    is_open: bool,
}

impl Read for Decompressor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.is_open {
            let body = mem::replace(&mut self.from, Box::new(io::empty()));
            self.from = open_content(body)?;
            self.is_open = true;
        }
        self.from.read(buffer)
    }
}

fn open_content(body: DeltaReader) -> io::Result<DeltaReader> {
    let mut frames = FrameReader::new(body);
    let is_unescaped = frames.detect_unescaped()?;

    let content = Pages::new(move || {
        frames.next_frame()?.map(|frame| decompress_block(&frame.page)).transpose()
    });

    // The same program has written the frames inside, so they have the same form.
    if is_unescaped { Ok(Box::new(escape_frames(content))) } else { Ok(Box::new(content)) }
}

/// Works like [`decompress`], but returns zeros for a block that is damaged or unescaped.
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
