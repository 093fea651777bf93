//! Streams whose frames are not escaped (`docs/internals/snapshots.md#unescaped-files`).
//!
//! Commit 63f0e3ba wrote such streams with today's version numbers, so only their content shows
//! their form. This module converts them while they are read, and the decoders know only one form.
//!
//! **Invariants**
//! - One form applies to a whole stream.
//! - A stream is converted only if all its checksums are right. After damage, a reader searches for
//!   headers, and an unescaped value may contain some.

use std::io::{self, Read};
use std::mem;

use bytes::Buf;

use crate::PAGE_BYTES;
use crate::frame::{Form, FrameReader, FrameWriter, StoredFrame};

/// The facts about its form that one pass over a stream reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survey {
    /// The stream is escaped, or nothing speaks against that and it cannot be converted.
    Escaped,
    /// The stream is intact, and its frames are valid in both forms, but with different data. Only
    /// a decoder of that data can decide.
    Ambiguous,
    /// The stream is intact and unescaped.
    Unescaped,
    /// The stream is unescaped, and has damage.
    UnescapedDamaged,
}

impl Survey {
    /// Reads a stream until its form is known. A failure of the input counts as damage.
    pub fn of(from: impl Read) -> Self {
        let mut frames = FrameReader::new(from);
        let mut survey = Self::Escaped;
        let mut end = 0;
        let mut start_if_unescaped = None;

        let has_failed = loop {
            let frame = match frames.find_stored() {
                Ok(Some(frame)) => frame,
                Ok(None) => break false,
                Err(_) => break true,
            };
            let is_adjacent = frame.offset == end;
            end = frames.offset();
            if survey == Self::Unescaped {
                continue;
            }

            // The start of a frame shows whether the zeros in the previous one are data.
            if let Some(start) = start_if_unescaped.take().filter(|_| is_adjacent) {
                if frame.start() != start {
                    return Self::Escaped;
                }
                survey = Self::Unescaped;
                continue;
            }

            match frame.escapes() {
                None => survey = Self::Unescaped,
                Some(0) => {}
                Some(_) => {
                    survey = Self::Ambiguous;
                    start_if_unescaped = frame.next_start_if_unescaped();
                }
            }
        };

        let is_intact = !has_failed && !frames.has_skipped() && frames.offset() == end;
        if is_intact {
            return survey;
        }
        if survey == Self::Unescaped { Self::UnescapedDamaged } else { Self::Escaped }
    }

    /// Repeats a load that could not decode the stream as escaped, unless it is escaped or damaged.
    /// `load` must read through [`escape_frames`], and accept only a complete decode.
    ///
    /// # Errors
    /// Returns the error of `load` if the stream is certainly unescaped, and otherwise `error`.
    pub fn retry<T, E>(self, error: E, load: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        match self {
            Self::Escaped | Self::UnescapedDamaged => Err(error),
            Self::Ambiguous => load().or(Err(error)),
            Self::Unescaped => load(),
        }
    }

    /// Returns the surveyed stream in a form that [`FrameReader::next_intact`] reads correctly.
    pub fn for_salvage<R: Read>(self, from: R) -> impl Read + use<R> {
        let source = match self {
            Self::Escaped | Self::Ambiguous => Source::Unchanged(from),
            Self::Unescaped => Source::escaping(from),
            Self::UnescapedDamaged => {
                Source::Masking(Masking { frames: FrameReader::new(from), next: None, offset: 0 })
            }
        };
        Conversion { source, piece: io::Cursor::default() }
    }
}

/// Returns the escaped form of an unescaped stream. A read fails at any damage.
pub fn escape_frames<R: Read>(from: R) -> impl Read {
    Conversion { source: Source::escaping(from), piece: io::Cursor::default() }
}

/// Returns whether an error of a load means wrong data, and not a failure of the disk or the host.
#[must_use]
pub fn is_decode_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// A stream that is converted while it is read.
struct Conversion<R> {
    source: Source<R>,
    /// The converted bytes that were not read yet.
    piece: io::Cursor<Vec<u8>>,
}

enum Source<R> {
    Unchanged(R),
    Escaping(Escaping<R>),
    Masking(Masking<R>),
}

impl<R: Read> Source<R> {
    fn escaping(from: R) -> Self {
        let frames = FrameReader::with_form(from, Form::Unescaped);
        Self::Escaping(Escaping { frames, out: FrameWriter::new(Vec::new()) })
    }
}

impl<R: Read> Read for Conversion<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.piece.has_remaining() {
            let piece = match &mut self.source {
                Source::Unchanged(from) => return from.read(buffer),
                Source::Escaping(escaping) => escaping.next_piece()?,
                Source::Masking(masking) => masking.next_piece()?,
            };
            self.piece = io::Cursor::new(piece);
        }
        self.piece.read(buffer)
    }
}

/// The conversion of an intact stream, which writes each frame again.
struct Escaping<R> {
    frames: FrameReader<R>,
    out: FrameWriter<Vec<u8>>,
}

impl<R: Read> Escaping<R> {
    /// Returns the next frame, or no bytes at the end.
    fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        if let Some(frame) = self.frames.next_frame()? {
            self.out.write(&frame.label, &frame.page, frame.is_last)?;
        }
        Ok(mem::take(self.out.get_mut()))
    }
}

/// The conversion of a damaged stream. It keeps the frames that are equal in both forms, and
/// replaces the rest with zeros. A reader would otherwise remove zeros that belong to a value.
struct Masking<R> {
    frames: FrameReader<R>,
    /// The frame that follows the current run of zeros.
    next: Option<StoredFrame>,
    /// The number of bytes that were returned.
    offset: u64,
}

impl<R: Read> Masking<R> {
    /// Returns the next frame or some zeros, or no bytes at the end.
    fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        while self.next.is_none() {
            let Some(frame) = self.frames.find_stored()? else { return Ok(Vec::new()) };
            self.next = Some(frame).filter(|frame| frame.escapes() == Some(0));
        }

        let gap = self.next.as_ref().map_or(0, |frame| frame.offset - self.offset);
        let piece = match self.next.take_if(|_| gap == 0) {
            Some(frame) => frame.into_bytes(),
            None => vec![0; usize::try_from(gap).unwrap_or(usize::MAX).min(PAGE_BYTES)],
        };

        self.offset += piece.len() as u64;
        Ok(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Page;
    use crate::frame::unescaped_stream;

    /// Data without the prefix of the magic bytes, with it, and with a zero after it.
    const DATA: [&[u8]; 5] = [b"plain", b"qFr", b"qFr\xc1", b"qFr\0", b"qFr\0qFr\0\0"];

    /// Returns all streams of three frames with that data, in all divisions into sections.
    fn all_streams() -> Vec<Vec<(Page, bool)>> {
        let mut streams = vec![Vec::new()];
        for ends in [&[false, true][..], &[false, true], &[true]] {
            let mut longer = Vec::new();
            for stream in &streams {
                for data in DATA {
                    for is_last in ends {
                        let page = Page { context: vec![7], data: data.to_vec() };
                        longer.push([&stream[..], &[(page, *is_last)]].concat());
                    }
                }
            }
            streams = longer;
        }
        streams
    }

    fn escaped_stream(pages: &[(Page, bool)]) -> Vec<u8> {
        let mut writer = FrameWriter::new(Vec::new());
        for (page, is_last) in pages {
            writer.write(b"", page, *is_last).unwrap();
        }
        writer.into_inner()
    }

    fn read_all(mut from: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn is_readable(stream: &[u8]) -> bool {
        let mut frames = FrameReader::new(stream);
        std::iter::from_fn(|| frames.next_frame().transpose()).all(|frame| frame.is_ok())
    }

    #[test]
    fn an_unescaped_stream_is_converted_exactly() {
        for pages in all_streams() {
            let stream = unescaped_stream(&pages);
            let expected = escaped_stream(&pages);

            assert_eq!(read_all(escape_frames(&stream[..])).unwrap(), expected);

            // The strict reader accepts other data only if the survey reports that doubt.
            let survey = match (stream == expected, is_readable(&stream)) {
                (true, _) => Survey::Escaped,
                (false, true) => Survey::Ambiguous,
                (false, false) => Survey::Unescaped,
            };
            assert_eq!(Survey::of(&stream[..]), survey, "{pages:?}");
        }
    }

    #[test]
    fn an_escaped_stream_is_never_taken_for_an_unescaped_one() {
        for pages in all_streams() {
            let mut stream = escaped_stream(&pages);
            let survey = Survey::of(&stream[..]);
            assert!(matches!(survey, Survey::Escaped | Survey::Ambiguous), "{pages:?}");

            let middle = stream.len() / 2;
            stream[middle] ^= 1;
            assert_eq!(Survey::of(&stream[..]), Survey::Escaped, "{pages:?}");
        }
    }

    #[test]
    fn a_damaged_stream_is_never_read_as_unescaped() {
        let page = |data: &[u8]| (Page { context: Vec::new(), data: data.to_vec() }, true);
        let intact = unescaped_stream(
            &[b"qFr\0", b"qFr!", b"some", b"qFr?", b"more"].map(|data| page(data)),
        );

        for position in 0..intact.len() {
            let mut stream = intact.clone();
            stream[position] ^= 1;

            let survey = Survey::of(&stream[..]);
            assert_eq!(survey.retry("damaged", || Ok(())), Err("damaged"));
            assert!(read_all(escape_frames(&stream[..])).is_err());

            // A salvage finds only the frames without a prefix, of which the damage costs one.
            let mut frames = FrameReader::new(survey.for_salvage(&stream[..]));
            let found = Vec::from_iter(std::iter::from_fn(|| frames.next_intact().unwrap()));
            assert!(!found.is_empty());
            for frame in found {
                assert!(matches!(&frame.page.data[..], b"some" | b"more"), "{frame:?}");
            }
        }
    }
}
