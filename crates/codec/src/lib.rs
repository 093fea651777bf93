//! The varint encoding, the hashes, the [`Frame`], the [`ReplyMode`], the [`ValueFile`] and the
//! [`StepBudget`] of a defragmentation, which quorate's state machines share.
//!
//! Logs and snapshots store the results of these functions, so the results must never change.
//!
//! A varint is an unsigned LEB128 integer: seven bits per byte, with the lowest bits first. The top
//! bit of a byte is set if another byte follows. Unlike protobuf, the decoder accepts only the
//! shortest encoding, so equal values always have equal bytes.
//!
//! The hashes detect accidental differences between members. They are not cryptographic.

mod escape;
mod frame;
mod page;
mod relocation;
mod unescaped;
mod value_file;

pub use escape::Magic;
pub use frame::{Frame, FrameReader, FrameWriter};
pub use page::{PAGE_BYTES, Page, Pages};
pub use relocation::{StepBudget, Tree, TreeCursor};
pub use unescaped::{Survey, escape_frames, is_decode_error};
pub use value_file::{NewValueFile, NewValueFiles, ValueFile, ValueFileBody};

/// The maximum length of a varint.
pub const VARINT_BYTES_MAX: usize = 10;

/// The choice between building the reply to a command and skipping it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// A client is waiting for the reply.
    Reply,
    /// No client is waiting, so the state machine does not build a reply.
    NoReply,
}

/// The reason for rejecting a varint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidVarint {
    /// The value has more than 64 bits.
    Overflow,
    /// The value has a shorter encoding.
    Overlong,
}

/// Encodes a varint, and passes each byte to `put`.
#[inline]
pub fn encode_varint(mut number: u64, mut put: impl FnMut(u8)) {
    while number >= 0x80 {
        put(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    put(number.to_le_bytes()[0]);
}

/// Decodes a varint from the bytes that `next` returns, without reading ahead.
///
/// # Errors
/// The outer error comes from `next`. The inner error reports an invalid encoding.
// A range decodes five of these for each pair, and the calls would cost it several percent.
#[inline(always)]
pub fn decode_varint<E>(
    mut next: impl FnMut() -> Result<u8, E>,
) -> Result<Result<u64, InvalidVarint>, E> {
    let mut byte = next()?;
    let mut number = u64::from(byte & 0x7f);
    let mut shift = 0;

    while byte >= 0x80 {
        byte = next()?;
        shift += 7;
        match (shift, byte) {
            (_, 0) => return Ok(Err(InvalidVarint::Overlong)),
            (63, 2..) => return Ok(Err(InvalidVarint::Overflow)),
            _ => number |= u64::from(byte & 0x7f) << shift,
        }
    }

    Ok(Ok(number))
}

/// Consumes a varint from the start of `bytes`. Returns `None` if it is truncated or invalid.
#[inline(always)]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    decode_varint(|| bytes.split_off_first().copied().ok_or(())).ok()?.ok()
}

/// Mixes two numbers by combining the halves of their 128-bit product with XOR.
#[inline]
pub fn fold(left: u64, right: u64) -> u64 {
    let (low, high) = left.carrying_mul(right, 0);
    low ^ high
}

/// Extends `hash` with `bytes` and their length. With the length included, the boundary between
/// adjacent fields affects the hash.
///
/// The first two seeds are mixed into the halves of each 16-byte block, and the third into the
/// length.
#[inline]
pub fn hash_bytes(mut hash: u64, bytes: &[u8], seeds: [u64; 3]) -> u64 {
    let (blocks, rest) = bytes.as_chunks::<16>();
    let mut block = |bytes: &[u8; 16]| {
        let (words, _) = bytes.as_chunks::<8>();
        let word = |at: usize| u64::from_le_bytes(words[at]) ^ seeds[at];
        hash = fold(hash ^ word(0), word(1));
    };

    blocks.iter().for_each(&mut block);
    let mut last = [0; 16];
    last[..rest.len()].copy_from_slice(rest);
    block(&last);

    fold(hash ^ u64::try_from(bytes.len()).expect("a length fits"), seeds[2])
}

/// Returns the 64-bit FNV-1a hash.
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Hash seeds: the fractional bits of the square roots of the primes from 23 to 53, made odd.
pub const SEEDS: [u64; 8] = [
    0xcbbb_9d5d_c105_9ed9,
    0x629a_292a_367c_d507,
    0x9159_015a_3070_dd17,
    0x152f_ecd8_f70e_5939,
    0x6733_2667_ffc0_0b31,
    0x8eb4_4a87_6858_1511,
    0xdb0c_2e0d_64f9_8fa7,
    0x47b5_481d_befa_4fa5,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_matches_the_reference() {
        assert_eq!([fnv1a([]), fnv1a(*b"foobar")], [0xcbf2_9ce4_8422_2325, 0x8594_4171_f739_67e8]);
    }

    #[test]
    fn varints_round_trip_and_reject_truncation() {
        for number in (0..64).flat_map(|bits| [1 << bits, u64::MAX >> bits]).chain([0]) {
            let mut bytes = Vec::new();
            encode_varint(number, |byte| bytes.push(byte));
            assert_eq!(take_varint(&mut &bytes[..]), Some(number));
            assert_eq!(take_varint(&mut &bytes[..bytes.len() - 1]), None);
        }
    }
}
