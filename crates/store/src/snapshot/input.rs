//! Buffered reading of untrusted input.

use std::io::{ErrorKind, Read};

use quorate_codec::{InvalidVarint, decode_varint};

use crate::RestoreError;

/// A buffered reader. The buffer grows only as data arrives, so a damaged length cannot exhaust
/// memory.
#[derive(Debug)]
pub(super) struct Input<R> {
    source: R,
    buffer: Vec<u8>,
    /// The unconsumed part of the buffer is `start..end`.
    start: usize,
    end: usize,
    /// The input offset of the buffer's first byte.
    before: u64,
}

impl<R: Read> Input<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source, buffer: vec![0; BUFFER_BYTES], start: 0, end: 0, before: 0 }
    }

    /// Returns the number of bytes consumed.
    pub(super) fn consumed(&self) -> u64 {
        self.before + count(self.start)
    }

    /// Returns an error that reports damage just before the current offset.
    pub(super) fn damaged(&self, what: &'static str) -> RestoreError {
        RestoreError::Damaged { at: self.consumed(), what }
    }

    /// Consumes the next `length` bytes.
    ///
    /// # Errors
    /// Fails if the input ends too early.
    #[inline]
    pub(super) fn take(&mut self, length: usize) -> Result<&[u8], RestoreError> {
        if self.end - self.start < length {
            self.fill(length)?;
        }

        let start = self.start;
        self.start += length;
        Ok(&self.buffer[start..self.start])
    }

    /// Consumes the next `N` bytes.
    ///
    /// # Errors
    /// Fails if the input ends too early.
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RestoreError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// Consumes a varint.
    ///
    /// # Errors
    /// Fails if the varint is not canonical or exceeds 64 bits.
    #[inline]
    pub(super) fn number(&mut self) -> Result<u64, RestoreError> {
        decode_varint(|| self.take(1).map(|bytes| bytes[0]))?.map_err(|error| match error {
            InvalidVarint::Overflow => self.damaged("a number has more than 64 bits"),
            InvalidVarint::Overlong => self.damaged("a number is longer than it needs to be"),
        })
    }

    /// Verifies that the input has ended.
    ///
    /// # Errors
    /// Fails if more data follows.
    pub(super) fn finish(&mut self) -> Result<(), RestoreError> {
        match self.take(1) {
            Ok(_) => Err(self.damaged("there is data after the end marker")),
            Err(RestoreError::Truncated { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads until `length` bytes are in the buffer.
    #[cold]
    fn fill(&mut self, length: usize) -> Result<(), RestoreError> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.before += count(self.start);
        self.end -= self.start;
        self.start = 0;

        while self.end < length {
            if self.end == self.buffer.len() {
                self.buffer.resize(self.buffer.len() * 2, 0);
            }
            match self.source.read(&mut self.buffer[self.end..]) {
                Ok(0) => return Err(RestoreError::Truncated { at: self.before + count(self.end) }),
                Ok(bytes) => self.end += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }

        Ok(())
    }
}

fn count(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("a length fits")
}

/// The initial size of the buffer.
const BUFFER_BYTES: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn read_number(bytes: &[u8]) -> Result<u64, String> {
        Input::new(bytes).number().map_err(|error| error.to_string())
    }

    #[test]
    fn canonical_varints_are_accepted() {
        assert_eq!(read_number(b"\0"), Ok(0));
        assert_eq!(read_number(b"\x80\x01"), Ok(128));
        assert_eq!(read_number(b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), Ok(u64::MAX));
    }

    #[test]
    fn an_invalid_varint_is_rejected_with_its_cause() {
        // The input, and a part of the error's text.
        let cases: [(&[u8], &str); 4] = [
            (b"\x80\0", "longer than it needs"),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", "more than 64 bits"),
            (&[0xff; 20], "more than 64 bits"),
            (b"\x80", "ends at byte 1"),
        ];

        for (bytes, cause) in cases {
            let text = read_number(bytes).unwrap_err();

            assert!(text.contains(cause), "{text}");
        }
    }

    #[test]
    fn the_buffer_grows_only_as_data_arrives() {
        let bytes = vec![7; 3 * BUFFER_BYTES];
        let mut input = Input::new(&bytes[..]);
        let first = input.take(10).unwrap();
        assert_eq!(first, [7; 10]);

        // A damaged length asks for far more than the input has.
        let error = input.take(usize::MAX / 2).unwrap_err();

        let RestoreError::Truncated { at } = error else { panic!("unexpected error: {error}") };
        assert_eq!(at, count(bytes.len()));
        assert_eq!(input.buffer.len(), 4 * BUFFER_BYTES, "the buffer has doubled only twice");
    }

    #[test]
    fn one_read_may_exceed_the_initial_buffer() {
        let bytes = vec![7; 3 * BUFFER_BYTES];
        let mut input = Input::new(&bytes[..]);

        let consumed = input.take(bytes.len()).unwrap();

        assert_eq!(consumed, bytes);
        input.finish().expect("no data remains");
    }
}
