//! Named and versioned sections, of which snapshots, deltas and backups consist
//! (`docs/internals/snapshots.md`).
//!
//! A new kind of state needs only a new section. A section is a series of frames, so the writer
//! does not need to know its size, and damage costs only the frames that it covers.

use std::io::{self, Read, Write};
use std::mem;

use quorate_codec::{Frame, FrameReader, FrameWriter, PAGE_BYTES, Page, Pages};
use quorate_replica::DeltaReader;

use super::invalid;

/// The stream to which sections are written.
pub(crate) type Output<'a> = FrameWriter<&'a mut dyn Write>;

/// The name and version of a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label<'a> {
    pub(crate) name: &'a str,
    /// The version of the section's format.
    pub(crate) version: u32,
}

impl<'a> Label<'a> {
    /// Decodes the label of a frame. An invalid one becomes one that no section has.
    pub(crate) fn decode(bytes: &'a [u8]) -> Self {
        let (name, version) = bytes.split_last_chunk().unwrap_or((bytes, &[0; 4]));
        let name = str::from_utf8(name).unwrap_or_default();
        Self { name, version: u32::from_le_bytes(*version) }
    }

    fn encode(self) -> Vec<u8> {
        [self.name.as_bytes(), &self.version.to_le_bytes()].concat()
    }
}

/// Writes one section, whose data comes from `body`.
pub(crate) fn write(
    out: &mut Output<'_>,
    label: Label<'_>,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    write_with_context(out, label, Vec::new(), body)
}

/// Works like [`write`], and gives each page the same `context`.
pub(super) fn write_with_context(
    out: &mut Output<'_>,
    label: Label<'_>,
    context: Vec<u8>,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let page = Page { context, data: Vec::new() };
    let mut writer = PageWriter { out, label: label.encode(), page };
    body(&mut writer)?;
    writer.out.write(&writer.label, &writer.page, true)
}

/// Writes one section with a frame for each page.
pub(super) fn write_pages(out: &mut Output<'_>, label: Label<'_>, pages: Pages) -> io::Result<()> {
    let mut framer = Framer::new(label, pages);
    while framer.write_next(out)? {}
    Ok(())
}

/// Returns the content of a delta's file, which is one section.
pub(super) fn into_file(label: Label<'_>, pages: Pages) -> DeltaReader {
    let mut framer = Framer::new(label, pages);
    let mut out = FrameWriter::new(Vec::new());

    Box::new(Pages::new(move || {
        let has_written = framer.write_next(&mut out)?;
        Ok(has_written.then(|| Page { context: Vec::new(), data: mem::take(out.get_mut()) }))
    }))
}

/// Reverses [`into_file`].
pub(super) fn from_file(label: Label<'static>, file: DeltaReader) -> Pages {
    let mut frames = FrameReader::new(file);

    Pages::new(move || match frames.next_frame()? {
        Some(frame) if Label::decode(&frame.label) == label => Ok(Some(frame.page)),
        Some(_) => Err(invalid("a delta has an unknown section; upgrade quorate")),
        None => Ok(None),
    })
}

/// The pages of a section that are not written yet.
struct Framer {
    label: Vec<u8>,
    pages: Pages,
    /// The page that was read ahead, to learn that its predecessor is not the last one.
    next: Option<Page>,
}

impl Framer {
    fn new(label: Label<'_>, pages: Pages) -> Self {
        Self { label: label.encode(), pages, next: None }
    }

    /// Writes one frame. Returns false if none remains.
    fn write_next(&mut self, out: &mut FrameWriter<impl Write>) -> io::Result<bool> {
        if self.next.is_none() {
            self.next = self.pages.next_page()?;
        }
        let Some(page) = self.next.take() else { return Ok(false) };

        self.next = self.pages.next_page()?;
        out.write(&self.label, &page, self.next.is_none())?;
        Ok(true)
    }
}

/// A writer that divides its bytes into pages.
struct PageWriter<'o, 'a> {
    out: &'o mut Output<'a>,
    label: Vec<u8>,
    page: Page,
}

impl Write for PageWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.page.data.len() == PAGE_BYTES {
            self.out.write(&self.label, &self.page, false)?;
            self.page.data.clear();
        }

        let count = bytes.len().min(PAGE_BYTES - self.page.data.len());
        self.page.data.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A function that returns the next frame of a stream.
pub(crate) type NextFrame<'a> = dyn FnMut() -> io::Result<Option<Frame>> + 'a;

/// A reader for the data of one section.
pub(crate) struct Section<'a> {
    frame: Frame,
    /// The number of bytes that were read from that frame.
    position: usize,
    next_frame: &'a mut NextFrame<'a>,
}

impl<'a> Section<'a> {
    /// Opens the section that begins with `frame`.
    pub(crate) fn new(frame: Frame, next_frame: &'a mut NextFrame<'a>) -> Self {
        Self { frame, position: 0, next_frame }
    }

    pub(crate) fn label(&self) -> Label<'_> {
        Label::decode(&self.frame.label)
    }

    pub(super) fn context(&self) -> &[u8] {
        &self.frame.page.context
    }
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.position == self.frame.page.data.len() && !self.frame.is_last {
            let next = (self.next_frame)()?.filter(|next| next.label == self.frame.label);
            self.frame = next.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.position = 0;
        }

        let count = (&self.frame.page.data[self.position..]).read(buffer)?;
        self.position += count;
        Ok(count)
    }
}

/// Fails unless `from` has ended.
pub(super) fn expect_end(from: &mut dyn Read) -> io::Result<()> {
    match from.read(&mut [0])? {
        0 => Ok(()),
        _ => Err(invalid("unexpected data follows a section")),
    }
}

/// Reads exactly `N` bytes.
pub(crate) fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}
