//! Frames, which a reader can find and verify after any damage (`docs/internals/snapshots.md`).
//!
//! A frame has one [`Page`] of a *section*. Its header names its own offset in the stream. Its
//! content is [escaped](Magic::escape), so no header can lie inside a user's value. `unescaped.rs`
//! converts the streams of an earlier format, which lack that protection.
//!
//! **Invariant.** No input causes a panic, or an allocation that is unrelated to its own size.

use std::borrow::Cow;
use std::io::{self, BufReader, Read, Write};

use bytes::{Buf, BufMut};

use crate::{Magic, PAGE_BYTES, Page};

const MAGIC: Magic = Magic(*b"qFr\xc1");

const HEADER_BYTES: usize = 38;

/// A verified frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The kind of its section, with at most 255 bytes.
    pub label: Vec<u8>,
    /// The length of the data in the earlier frames of its section.
    pub start: u64,
    /// True if it ends its section.
    pub is_last: bool,
    /// The content.
    pub page: Page,
}

/// The writer of a stream of frames.
#[derive(Debug)]
pub struct FrameWriter<W> {
    out: W,
    offset: u64,
    /// The length of the data in the written frames of the current section.
    section_bytes: u64,
}

impl<W: Write> FrameWriter<W> {
    /// Begins a stream.
    pub fn new(out: W) -> Self {
        Self { out, offset: 0, section_bytes: 0 }
    }

    /// Writes one frame. The arguments are the fields of a [`Frame`].
    ///
    /// # Errors
    /// Fails if the output fails, or if a part of the page has 4 GiB.
    pub fn write(&mut self, label: &[u8], page: &Page, is_last: bool) -> io::Result<()> {
        // The parts are escaped together, because the magic bytes could span two of them.
        let content = MAGIC.escape([label, &page.context, &page.data].concat());
        let rest_bytes = content.len() - label.len() - page.context.len();

        let header = Header {
            start: self.section_bytes,
            is_last,
            label_bytes: label.len().try_into().map_err(io::Error::other)?,
            context_bytes: page.context.len().try_into().map_err(io::Error::other)?,
            rest_bytes: rest_bytes.try_into().map_err(io::Error::other)?,
            checksum: crc32c::crc32c(&content),
        };

        for part in [header.encode(self.offset), content] {
            self.out.write_all(&part)?;
            self.offset += part.len() as u64;
        }

        self.section_bytes = if is_last { 0 } else { header.start + page.data.len() as u64 };
        Ok(())
    }

    /// Returns the output.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    /// Returns the output, without flushing it.
    pub fn into_inner(self) -> W {
        self.out
    }
}

/// The reader of a stream of frames.
#[derive(Debug)]
pub struct FrameReader<R> {
    from: BufReader<R>,
    /// The number of bytes that were consumed.
    offset: u64,
    has_skipped: bool,
    form: Form,
    /// The length of the data in the returned frames of the current section.
    section_bytes: u64,
    /// The first frame, if [`Self::detect_unescaped`] has read it ahead.
    first: Option<StoredFrame>,
}

impl<R: Read> FrameReader<R> {
    /// Begins to read a stream.
    pub fn new(from: R) -> Self {
        Self::with_form(from, Form::Escaped)
    }

    pub(crate) fn with_form(from: R, form: Form) -> Self {
        let from = BufReader::new(from);
        Self { from, offset: 0, has_skipped: false, form, section_bytes: 0, first: None }
    }

    /// Reads the whole stream as unescaped if its first frame is intact, but is not escaped.
    /// Returns whether that is so. Call it before any other method.
    ///
    /// The result is certain only if the first frame's data contains a header.
    ///
    /// # Errors
    /// Fails like [`Self::next_frame`].
    pub fn detect_unescaped(&mut self) -> io::Result<bool> {
        self.first = self.next_stored()?;

        let is_unescaped = self.first.as_ref().is_some_and(|frame| frame.escapes().is_none());
        if is_unescaped {
            self.form = Form::Unescaped;
        }
        Ok(is_unescaped)
    }

    /// Returns the next frame, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the input fails, or if the frame is damaged or incomplete.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(stored) = self.next_stored()? else { return Ok(None) };

        // Another start means that the previous frame was read in the wrong form.
        let frame = stored.decode(self.form).filter(|frame| frame.start == self.section_bytes);
        let frame = frame.ok_or_else(|| damaged(stored.offset))?;

        let end = frame.start + frame.page.data.len() as u64;
        self.section_bytes = if frame.is_last { 0 } else { end };
        Ok(Some(frame))
    }

    /// Works like [`Self::next_frame`], but skips damage. The input must replace the bytes that it
    /// has lost, so that the later ones keep their offsets.
    ///
    /// # Errors
    /// Fails if the input fails.
    pub fn next_intact(&mut self) -> io::Result<Option<Frame>> {
        while let Some(stored) = self.find_stored()? {
            if let Some(frame) = stored.decode(Form::Escaped) {
                return Ok(Some(frame));
            }
            self.has_skipped = true;
        }
        Ok(None)
    }

    /// Returns the number of bytes that were consumed.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns whether any damage precedes the last frame that was returned.
    pub fn has_skipped(&self) -> bool {
        self.has_skipped
    }

    /// Returns the frame at the current offset, and fails if a checksum is wrong.
    fn next_stored(&mut self) -> io::Result<Option<StoredFrame>> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }

        let offset = self.offset;
        let bytes = self.take(HEADER_BYTES)?;
        if bytes.is_empty() {
            return Ok(None);
        }

        let header = Header::decode(&bytes, offset).ok_or_else(|| damaged(offset))?;
        self.read_content(header)?.map(Some).ok_or_else(|| damaged(offset))
    }

    /// Searches for the next frame whose checksums are right.
    pub(crate) fn find_stored(&mut self) -> io::Result<Option<StoredFrame>> {
        while let Some(header) = self.find_header()? {
            if let Some(stored) = self.read_content(header)? {
                return Ok(Some(stored));
            }
            self.has_skipped = true;
        }
        Ok(None)
    }

    /// Consumes the input up to the end of the next valid header.
    fn find_header(&mut self) -> io::Result<Option<Header>> {
        let mut window = self.take(HEADER_BYTES)?;

        while window.len() == HEADER_BYTES {
            if let Some(header) = Header::decode(&window, self.offset - HEADER_BYTES as u64) {
                return Ok(Some(header));
            }
            self.has_skipped = true;

            let candidate = (1..HEADER_BYTES).find(|at| window[*at] == MAGIC.0[0]);
            let skipped = candidate.unwrap_or(HEADER_BYTES);
            window.drain(..skipped);
            window.extend(self.take(skipped)?);
        }
        Ok(None)
    }

    /// Consumes the rest of a frame. Returns `None` if it is damaged or incomplete.
    fn read_content(&mut self, header: Header) -> io::Result<Option<StoredFrame>> {
        let offset = self.offset - HEADER_BYTES as u64;
        let label_bytes = usize::from(header.label_bytes);
        let context_bytes = header.context_bytes as usize;
        let content_bytes =
            label_bytes.saturating_add(context_bytes).saturating_add(header.rest_bytes as usize);

        let content = self.take(content_bytes)?;
        if content.len() < content_bytes || crc32c::crc32c(&content) != header.checksum {
            return Ok(None);
        }
        Ok(Some(StoredFrame { offset, header, content }))
    }

    /// Consumes `count` bytes, or fewer at the end of the input.
    fn take(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count.min(8 * PAGE_BYTES));
        self.from.by_ref().take(count as u64).read_to_end(&mut bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }
}

/// The way in which a stream stores the content of its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Escaped,
    Unescaped,
}

/// A frame whose checksums are right, with its content as the stream has it.
#[derive(Debug)]
pub(crate) struct StoredFrame {
    /// The offset of its header.
    pub(crate) offset: u64,
    header: Header,
    content: Vec<u8>,
}

impl StoredFrame {
    /// Returns the length of the data in the earlier frames of its section.
    pub(crate) fn start(&self) -> u64 {
        self.header.start
    }

    /// Returns the start of the next frame if this one is unescaped, unless it ends its section.
    pub(crate) fn next_start_if_unescaped(&self) -> Option<u64> {
        (!self.header.is_last).then_some(self.header.start + u64::from(self.header.rest_bytes))
    }

    /// Returns the number of zeros that the escaping has inserted, or `None` if the content cannot
    /// be escaped. With 0, both forms have the same meaning.
    pub(crate) fn escapes(&self) -> Option<usize> {
        MAGIC.unescape(&self.content).map(|plain| self.content.len() - plain.len())
    }

    /// Returns the bytes that the frame has in its stream.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        [self.header.encode(self.offset), self.content].concat()
    }

    /// Returns the frame, unless its content is invalid in this form.
    fn decode(&self, form: Form) -> Option<Frame> {
        let plain = match form {
            Form::Escaped => MAGIC.unescape(&self.content)?,
            Form::Unescaped => Cow::Borrowed(&self.content[..]),
        };

        let Header { start, is_last, label_bytes, context_bytes, .. } = self.header;
        let (label, page) = plain.split_at_checked(label_bytes.into())?;
        let (context, data) = page.split_at_checked(context_bytes as usize)?;

        let page = Page { context: context.to_vec(), data: data.to_vec() };
        Some(Frame { label: label.to_vec(), start, is_last, page })
    }
}

#[derive(Debug)]
struct Header {
    start: u64,
    is_last: bool,
    label_bytes: u8,
    context_bytes: u32,
    /// The length of the data, plus the number of bytes that the escaping has inserted.
    rest_bytes: u32,
    /// The checksum of the escaped label and page.
    checksum: u32,
}

impl Header {
    fn encode(&self, offset: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(&MAGIC.0);
        bytes.put_u64_le(offset);
        bytes.put_u64_le(self.start);
        bytes.put_u8(self.is_last.into());
        bytes.put_u8(self.label_bytes);
        bytes.put_u32_le(self.context_bytes);
        bytes.put_u32_le(self.rest_bytes);
        bytes.put_u32_le(self.checksum);

        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    /// Returns the header in `bytes`, if it is intact and was written at `offset`.
    fn decode(bytes: &[u8], offset: u64) -> Option<Self> {
        let mut fields = bytes.strip_prefix(&MAGIC.0)?;
        if bytes.len() != HEADER_BYTES || fields.get_u64_le() != offset {
            return None;
        }

        let header = Self {
            start: fields.get_u64_le(),
            is_last: fields.get_u8() != 0,
            label_bytes: fields.get_u8(),
            context_bytes: fields.get_u32_le(),
            rest_bytes: fields.get_u32_le(),
            checksum: fields.get_u32_le(),
        };

        // A reader fills the gap before `start` with zeros, so the stream must bound that number.
        (header.start <= offset && header.encode(offset) == bytes).then_some(header)
    }
}

fn damaged(offset: u64) -> io::Error {
    let text = format!("the frame at offset {offset} is damaged or incomplete");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Returns a stream with these pages in the unescaped form. Each has its `is_last` beside it.
#[cfg(test)]
pub(crate) fn unescaped_stream(pages: &[(Page, bool)]) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut start = 0;

    for (page, is_last) in pages {
        let content = [&page.context[..], &page.data].concat();
        let header = Header {
            start,
            is_last: *is_last,
            label_bytes: 0,
            context_bytes: page.context.len().try_into().unwrap(),
            rest_bytes: page.data.len().try_into().unwrap(),
            checksum: crc32c::crc32c(&content),
        };

        stream.extend(header.encode(stream.len() as u64));
        stream.extend(content);
        start = if *is_last { 0 } else { start + page.data.len() as u64 };
    }
    stream
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(data: &[u8], frames: u8) -> Vec<u8> {
        let mut writer = FrameWriter::new(Vec::new());
        for number in 0..frames {
            let page = Page { context: vec![number], data: data.to_vec() };
            writer.write(b"label", &page, number + 1 == frames).unwrap();
        }
        writer.into_inner()
    }

    /// Returns the numbers of the intact frames.
    fn intact(bytes: &[u8]) -> Vec<usize> {
        let mut reader = FrameReader::new(bytes);
        let frames = std::iter::from_fn(|| reader.next_intact().unwrap());
        frames.map(|frame| frame.page.context[0].into()).collect()
    }

    fn is_valid(bytes: &[u8]) -> bool {
        let mut reader = FrameReader::new(bytes);
        std::iter::from_fn(|| reader.next_frame().transpose()).all(|frame| frame.is_ok())
    }

    /// Returns a frame with the number 99, which is valid at `offset`.
    fn forged_frame(offset: usize) -> Vec<u8> {
        let mut writer = FrameWriter { offset: offset as u64, ..FrameWriter::new(Vec::new()) };
        writer.write(b"forged", &Page { context: vec![99], data: Vec::new() }, true).unwrap();
        writer.into_inner()
    }

    #[test]
    fn a_page_cannot_forge_a_frame() {
        for guessed_offset in 0..2 * HEADER_BYTES {
            let forged = forged_frame(guessed_offset);

            // The forged frame may begin in the context, and continue in the data.
            for (context, data) in (0..=MAGIC.0.len()).map(|middle| forged.split_at(middle)) {
                let page = Page { context: context.to_vec(), data: data.to_vec() };
                let mut writer = FrameWriter::new(Vec::new());
                writer.write(b"label", &page, true).unwrap();
                let mut bytes = writer.into_inner();

                let read = FrameReader::new(&bytes[..]).next_frame().unwrap();
                assert_eq!(read.unwrap().page, page);

                bytes[0] ^= 1;
                assert_eq!(intact(&bytes), [], "a frame for the offset {guessed_offset}");
            }
        }
    }

    #[test]
    fn damage_costs_only_its_frame_even_if_the_data_has_frames() {
        let bytes = stream(&stream(b"inner", 2), 3);
        let frame_bytes = bytes.len() / 3;

        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            let others = Vec::from_iter((0..3).filter(|number| *number != at / frame_bytes));
            assert_eq!(intact(&flipped), others, "a bit at {at}");
            assert!(!is_valid(&flipped), "a bit at {at}");

            assert_eq!(intact(&bytes[..at]), Vec::from_iter(0..at / frame_bytes), "a cut at {at}");
            assert_eq!(is_valid(&bytes[..at]), at % frame_bytes == 0, "a cut at {at}");
        }
    }
}
