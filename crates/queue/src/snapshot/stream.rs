//! The numbers and strings of which a snapshot consists, and their checks.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Take, Write};

use quorate_codec::{PAGE_BYTES, decode_varint, encode_varint};

use super::{NUMBER_MAX, RestoreError, damaged};
use crate::check::{self, ERROR_BYTES_MAX, MESSAGE_BYTES_MAX};
use crate::messages::number;
use crate::state::State;
use crate::topic::TopicData;

/// A buffered writer that can also just count the bytes.
pub(super) struct Output<'w> {
    /// `None` if the bytes are only counted.
    out: Option<&'w mut dyn Write>,
    page: Vec<u8>,
    length: u64,
}

impl<'w> Output<'w> {
    pub(super) fn to(out: &'w mut dyn Write) -> Self {
        Self { out: Some(out), page: Vec::with_capacity(PAGE_BYTES), length: 0 }
    }

    pub(super) fn counting() -> Self {
        Self { out: None, page: Vec::new(), length: 0 }
    }

    /// Returns the number of bytes so far.
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.length += number(bytes.len());
        let Some(out) = &mut self.out else { return Ok(()) };

        if self.page.len() + bytes.len() > PAGE_BYTES {
            out.write_all(&self.page)?;
            self.page.clear();
        }
        self.page.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes a number with 64 bits.
    pub(super) fn fixed(&mut self, value: u64) -> io::Result<()> {
        self.bytes(&value.to_le_bytes())
    }

    pub(super) fn varints(&mut self, values: &[u64]) -> io::Result<()> {
        for value in values {
            let mut encoded = [0; quorate_codec::VARINT_BYTES_MAX];
            let mut length = 0;
            encode_varint(*value, |byte| {
                encoded[length] = byte;
                length += 1;
            });
            self.bytes(&encoded[..length])?;
        }
        Ok(())
    }

    /// Writes the rest of the buffer.
    pub(super) fn finish(self) -> io::Result<()> {
        self.out.map_or(Ok(()), |out| out.write_all(&self.page))
    }
}

/// A buffered reader that stops at a declared length.
pub(super) struct Input<'r> {
    source: BufReader<Take<&'r mut dyn Read>>,
    /// A reusable buffer. It grows only as data arrives, so a damaged length cannot exhaust memory.
    buffer: Vec<u8>,
}

impl<'r> Input<'r> {
    pub(super) fn new(source: &'r mut dyn Read, length_max: u64) -> Self {
        Self { source: BufReader::new(Read::take(source, length_max)), buffer: Vec::new() }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RestoreError> {
        array(&mut self.source)
    }

    /// Reads any number with 64 bits.
    pub(super) fn fixed(&mut self) -> Result<u64, RestoreError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads varints that may have any value.
    pub(super) fn any_varints<const N: usize>(&mut self) -> Result<[u64; N], RestoreError> {
        let mut values = [0; N];
        for value in &mut values {
            let decoded = decode_varint(|| self.array().map(|[byte]| byte))?;
            *value = decoded.map_err(|_| damaged("a number is malformed"))?;
        }
        Ok(values)
    }

    /// Reads varints that are counters.
    pub(super) fn varints<const N: usize>(&mut self) -> Result<[u64; N], RestoreError> {
        let values = self.any_varints()?;
        if values.iter().any(|value| NUMBER_MAX < *value) {
            return Err(damaged("a number is out of range"));
        }
        Ok(values)
    }

    /// Reads the text of a failure, with its length.
    pub(super) fn error_text(&mut self) -> Result<&str, RestoreError> {
        let [length] = self.varints()?;
        if length > number(ERROR_BYTES_MAX) {
            return Err(damaged("the text of a failure is too long"));
        }

        let text = self.slice(length)?;
        str::from_utf8(text).map_err(|_| damaged("the text of a failure is not UTF-8"))
    }

    /// Reads the body of a message.
    pub(super) fn body(&mut self, length: u64) -> Result<&[u8], RestoreError> {
        if length > number(MESSAGE_BYTES_MAX) {
            return Err(damaged("a message is too large"));
        }
        self.slice(length)
    }

    /// Reads the name of a topic.
    pub(super) fn name(&mut self) -> Result<&str, RestoreError> {
        let length = u16::from_le_bytes(self.array()?);
        let name = self.slice(length.into())?;
        let name = str::from_utf8(name).map_err(|_| damaged("a name is not UTF-8"))?;

        check::name(name).map_err(|_| damaged("a topic name is invalid or duplicated"))?;
        Ok(name)
    }

    pub(super) fn is_at_end(&mut self) -> io::Result<bool> {
        Ok(self.source.fill_buf()?.is_empty())
    }

    /// Reads the name of a topic that `state` lacks, and returns the data of an empty topic.
    pub(super) fn topic(&mut self, state: &State, created: u64) -> Result<TopicData, RestoreError> {
        let name = self.name()?;
        if state.find(name).is_ok() {
            return Err(damaged("a topic name is invalid or duplicated"));
        }

        let previous = state.topics().next_back().map_or(0, |topic| topic.data.created);
        if created <= previous || state.counters.next_topic <= created {
            return Err(damaged("topics are out of order"));
        }
        Ok(TopicData::new(created, name))
    }

    /// Fails unless the input ends here. This also lets the source verify its last checksum.
    pub(super) fn expect_end(&mut self) -> Result<(), RestoreError> {
        match self.array::<1>() {
            Ok(_) => Err(damaged("there is data after the end marker")),
            Err(RestoreError::Truncated) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether exactly the declared length has been read.
    pub(super) fn has_reached_limit(&self) -> bool {
        self.source.get_ref().limit() == 0
    }

    fn slice(&mut self, length: u64) -> Result<&[u8], RestoreError> {
        self.buffer.clear();
        let found = Read::take(&mut self.source, length).read_to_end(&mut self.buffer)?;
        if number(found) == length { Ok(&self.buffer) } else { Err(RestoreError::Truncated) }
    }
}

/// Writes the name of a topic, as [`Input::topic`] reads it.
pub(super) fn write_name(out: &mut Output<'_>, name: &str) -> io::Result<()> {
    let length = u16::try_from(name.len()).expect("names are short");
    out.bytes(&length.to_le_bytes())?;
    out.bytes(name.as_bytes())
}

/// Reads the next `N` bytes.
pub(super) fn array<const N: usize>(
    source: &mut (impl Read + ?Sized),
) -> Result<[u8; N], RestoreError> {
    let mut array = [0; N];
    source.read_exact(&mut array).map_err(|error| {
        // A plain end of file means that the snapshot is truncated. If the source attached its own
        // message to the error, return that error instead.
        let is_end = error.kind() == ErrorKind::UnexpectedEof && error.get_ref().is_none();
        if is_end { RestoreError::Truncated } else { error.into() }
    })?;
    Ok(array)
}
