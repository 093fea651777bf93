//! The decompression of gRPC requests (RFC 1952).
//!
//! A message states its plain size in its last bytes. The limit on that size is checked, and its
//! memory is charged, before any work begins.
//!
//! **Invariant:** a message needs no more memory than it has stated, and its time is proportional
//! to [`Decompression::work_bytes`].

use http::{HeaderMap, HeaderName, HeaderValue};
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY, TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::Error;

/// The header that names the compression of a call's requests.
pub const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// The first bytes of a message: gzip's signature, and the method DEFLATE.
const MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

/// The size of a header without its optional fields.
const HEADER_BYTES: usize = 10;

/// The flags of the optional fields.
const HAS_HEADER_CHECKSUM: u8 = 2;
const HAS_EXTRA: u8 = 4;
const HAS_NAME: u8 = 8;
const HAS_COMMENT: u8 = 16;

/// A message may have this many blocks, and one more for each [`BLOCK_BYTES`] of its plain size.
/// Even an empty block of ten bits needs new tables, which take as long as decoding that size.
/// The blocks of zlib and Go are at least 16 times as large.
const SPARE_BLOCKS: usize = 4;
const BLOCK_BYTES: usize = 1024;

/// The compression that the requests of a call may use. Each message has its own flag for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    Identity,
    /// gzip, which is the only compression that etcd accepts.
    Gzip,
}

impl Encoding {
    /// Returns the encoding of a call. The error for an unknown one lists the others.
    pub fn of(headers: &HeaderMap) -> Result<Self, Status> {
        match headers.get(GRPC_ENCODING).map(HeaderValue::as_bytes) {
            None | Some(b"" | b"identity") => Ok(Self::Identity),
            Some(b"gzip") => Ok(Self::Gzip),
            Some(_) => {
                let mut status =
                    Status::unimplemented("this grpc-encoding is not supported; use gzip or none");
                let accepted = MetadataValue::from_static("identity,gzip");
                status.metadata_mut().insert("grpc-accept-encoding", accepted);
                Err(status)
            }
        }
    }
}

/// The pending decompression of one message, whose stated size is within its limit.
#[derive(Clone, Copy, Debug)]
pub struct Decompression {
    /// The number of bytes between the header and the trailer.
    blocks_bytes: usize,
    header_bytes: usize,
    plain_bytes: usize,
    checksum: u32,
}

impl Decompression {
    /// Reads the header and the trailer of a message. Fails if its plain size exceeds `limit`.
    pub fn prepare(message: &[u8], limit: usize) -> Result<Self, Error> {
        let decompression = Self::parse(message).ok_or_else(|| invalid("it is not gzip"))?;

        let bytes = decompression.plain_bytes;
        if limit < bytes {
            return Err(Error::TooLarge { bytes, limit });
        }
        Ok(decompression)
    }

    fn parse(message: &[u8]) -> Option<Self> {
        let (rest, plain_bytes) = message.split_last_chunk()?;
        let (rest, checksum) = rest.split_last_chunk()?;
        let blocks = skip_header(rest)?;

        Some(Self {
            blocks_bytes: blocks.len(),
            header_bytes: rest.len() - blocks.len(),
            plain_bytes: u32::from_le_bytes(*plain_bytes) as usize,
            checksum: u32::from_le_bytes(*checksum),
        })
    }

    /// Returns the size of the result.
    pub fn plain_bytes(self) -> usize {
        self.plain_bytes
    }

    /// Returns the size of a plain request whose decoding takes about as long as [`Self::run`].
    pub fn work_bytes(self) -> usize {
        self.blocks_bytes + self.blocks_max() * BLOCK_BYTES
    }

    fn blocks_max(self) -> usize {
        SPARE_BLOCKS + self.plain_bytes / BLOCK_BYTES
    }

    /// Decompresses the `message` for which this was prepared. Fails if it is damaged, or has
    /// another size than it has stated.
    pub fn run(self, message: &[u8]) -> Result<Vec<u8>, Status> {
        let flags = TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY;
        let mut decompressor = DecompressorOxide::new();
        let mut unread = &message[self.header_bytes..][..self.blocks_bytes];
        let mut plain = vec![0; self.plain_bytes];
        let mut filled = 0;

        for _ in 0..self.blocks_max() {
            let (status, read, written) =
                decompress(&mut decompressor, unread, &mut plain, filled, flags);
            unread = &unread[read..];
            filled += written;
            if status == TINFLStatus::BlockBoundary {
                continue;
            }

            let is_whole =
                status == TINFLStatus::Done && unread.is_empty() && filled == plain.len();
            if !is_whole || crc32fast::hash(&plain) != self.checksum {
                return Err(invalid("it is damaged, or has several gzip members"));
            }
            return Ok(plain);
        }
        Err(invalid("it has too many blocks; flush the compressor only at the end"))
    }
}

/// Returns the bytes after the header, unless that is invalid.
fn skip_header(message: &[u8]) -> Option<&[u8]> {
    let (header, mut rest) = message.split_first_chunk::<HEADER_BYTES>()?;
    let flags = *header.strip_prefix(&MAGIC)?.first()?;

    if flags & HAS_EXTRA != 0 {
        let (length, extra) = rest.split_first_chunk()?;
        rest = extra.get(usize::from(u16::from_le_bytes(*length))..)?;
    }
    for text_flag in [HAS_NAME, HAS_COMMENT] {
        if flags & text_flag != 0 {
            rest = rest.splitn(2, |byte| *byte == 0).nth(1)?;
        }
    }
    if flags & HAS_HEADER_CHECKSUM != 0 {
        rest = rest.get(size_of::<u16>()..)?;
    }
    Some(rest)
}

fn invalid(reason: &str) -> Status {
    Status::internal(format!("grpc: failed to decompress the received message: {reason}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write;

    use flate2::{Compression, GzBuilder};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn compress(plain: &[u8]) -> Vec<u8> {
        compress_with(GzBuilder::new(), 6, plain)
    }

    fn compress_with(header: GzBuilder, level: u32, plain: &[u8]) -> Vec<u8> {
        let mut encoder = header.write(Vec::new(), Compression::new(level));
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    fn plain_of(message: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
        Ok(Decompression::prepare(message, limit)?.run(message)?)
    }

    proptest! {
        #[test]
        fn a_message_is_restored_exactly_or_refused(
            piece in vec(any::<u8>(), 0..200),
            repeats in prop_oneof![9 => 0..4_usize, 1 => 0..600_usize],
            level in 0..10_u32,
            has_fields: bool,
            (position, change) in (any::<prop::sample::Index>(), 1..=u8::MAX),
        ) {
            let plain = piece.repeat(repeats);
            let mut header = GzBuilder::new();
            if has_fields {
                header = header.extra([0; 4]).filename("name").comment("comment");
            }

            let mut message = compress_with(header, level, &plain);
            prop_assert_eq!(&plain_of(&message, plain.len()).unwrap(), &plain);

            // Some bytes, such as the time in the header, have no effect on the result.
            let position = position.index(message.len());
            message[position] ^= change;
            prop_assert!(plain_of(&message, 1 << 20).ok().is_none_or(|result| result == plain));
            prop_assert!(plain_of(&message[..position], 1 << 20).is_err());
        }
    }

    #[test]
    fn no_message_grows_past_its_limit() {
        let mut message = compress(&vec![0; 100_001]);
        let error = plain_of(&message, 100_000).unwrap_err();
        assert!(matches!(error, Error::TooLarge { bytes: 100_001, .. }), "{error:?}");

        // The message understates its size.
        *message.last_chunk_mut().unwrap() = 1000_u32.to_le_bytes();
        assert!(matches!(plain_of(&message, 100_000), Err(Error::Body(_))));
    }

    #[test]
    fn empty_blocks_cannot_make_a_small_message_slow() {
        let with_empty_blocks = |count| {
            let message = compress(b"");
            let (header, rest) = message.split_at(HEADER_BYTES);
            [header, &[0, 0, 0, 0xff, 0xff].repeat(count), rest].concat()
        };

        assert!(plain_of(&with_empty_blocks(SPARE_BLOCKS - 1), 0).is_ok());
        assert!(plain_of(&with_empty_blocks(SPARE_BLOCKS), 0).is_err());
    }
}
