//! Cached replies, stored in their snapshot encoding.
//!
//! Cached replies are numerous and rarely read. The encoded form is small, contiguous, and shares
//! no memory with the state machine.

use std::sync::Arc;

use bytes::Bytes;

use super::digest::number;
use super::error::SessionError;

/// A reply that sessions can cache in memory and store in snapshots.
///
/// Unless the table belongs to [`Sessions::new`](super::Sessions::new), reply sizes determine
/// evictions, so equal replies must have identical encodings on every member. A retry receives the
/// reply decoded from the saved bytes.
pub trait SavedReply: Sized + Send + 'static {
    /// Returns the number of bytes that [`Self::save`] writes.
    fn saved_len(&self) -> usize;

    /// Appends the encoded reply to `out`.
    fn save(&self, out: &mut Vec<u8>);

    /// Like [`Self::save`], but returns false if the reply exceeds `bytes_max`. `out` may then end
    /// with a part of it. Override this method if only the encoding reveals the length.
    fn save_within(&self, bytes_max: u64, out: &mut Vec<u8>) -> bool {
        let length = self.saved_len();
        if bytes_max < number(length) {
            return false;
        }

        let start = out.len();
        self.save(out);
        assert_eq!(out.len() - start, length, "saved_len must match the output of save");
        true
    }

    /// Decodes a reply. Returns `None` unless `bytes` contains exactly one valid reply. The result
    /// must equal the saved reply and have the same encoded length.
    ///
    /// If a saved reply cannot be decoded, a retry receives [`SessionError::ReplyTooLarge`]. The
    /// saved bytes stay in the state, so all members still agree.
    fn load(bytes: &[u8]) -> Option<Self>;

    /// Returns whether the request is complete. The default is true.
    ///
    /// A non-final reply is not cached, so a retry with the same sequence number is applied again.
    /// Return false only if the command changed nothing, for example because a queue was empty.
    fn is_final(&self) -> bool {
        true
    }
}

impl SavedReply for () {
    fn saved_len(&self) -> usize {
        0
    }

    fn save(&self, _: &mut Vec<u8>) {}

    fn load(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

impl SavedReply for u64 {
    fn saved_len(&self) -> usize {
        8
    }

    fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::from_le_bytes)
    }
}

impl SavedReply for Bytes {
    fn saved_len(&self) -> usize {
        self.len()
    }

    fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        Some(Self::copy_from_slice(bytes))
    }
}

/// An encoded reply.
#[derive(Clone, Debug)]
pub(super) enum Saved {
    /// A short reply, stored inline with its length.
    Short(u8, [u8; SHORT_MAX]),
    /// A reply on the heap. It is reference-counted because sessions are copied on write during a
    /// snapshot.
    Long(Arc<[u8]>),
}

/// The maximum length of an inline reply. It is enough for the reply to a put, and does not enlarge
/// [`Saved`].
const SHORT_MAX: usize = 22;

/// The capacity that the encoding buffer retains between replies.
pub(super) const BUFFER_BYTES_RETAINED: usize = 64 * 1024;

/// Decodes a cached reply. Returns an error if the reply is missing or cannot be decoded.
pub(super) fn load<R: SavedReply>(saved: Option<&Saved>, sequence: u64) -> Result<R, SessionError> {
    let reply = saved.and_then(|saved| R::load(saved.bytes()));
    reply.ok_or(SessionError::ReplyTooLarge { sequence })
}

impl Saved {
    /// Encodes a reply, or returns `None` if it exceeds `bytes_max`. `buffer` is overwritten.
    pub(super) fn of(
        reply: &impl SavedReply,
        bytes_max: u64,
        buffer: &mut Vec<u8>,
    ) -> Option<Self> {
        buffer.clear();
        reply.save_within(bytes_max, buffer).then(|| Self::new(buffer))
    }

    pub(super) fn new(bytes: &[u8]) -> Self {
        match u8::try_from(bytes.len()) {
            Ok(length) if bytes.len() <= SHORT_MAX => {
                let mut short = [0; SHORT_MAX];
                short[..bytes.len()].copy_from_slice(bytes);
                Self::Short(length, short)
            }
            Ok(_) | Err(_) => Self::Long(bytes.into()),
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_kept_whether_they_are_few_or_many() {
        for length in (0..2 * SHORT_MAX).chain([255, 256, 1000]) {
            let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(length).collect();

            let saved = Saved::new(&bytes);

            assert_eq!(saved.bytes(), bytes);
        }
    }

    #[test]
    fn the_enum_tags_need_no_extra_space() {
        assert_eq!(size_of::<Option<Saved>>(), 24);
    }

    fn assert_round_trip<R: SavedReply + PartialEq + std::fmt::Debug>(reply: R, bytes: &[u8]) {
        let mut used_buffer = vec![9];

        let saved = Saved::of(&reply, number(bytes.len()), &mut used_buffer).expect("it fits");

        assert_eq!(saved.bytes(), bytes);
        assert!(reply.is_final());
        assert_eq!(load(Some(&saved), 1), Ok(reply));
    }

    #[test]
    fn the_provided_replies_round_trip() {
        assert_round_trip((), &[]);
        assert_round_trip(0x0102_u64, &[2, 1, 0, 0, 0, 0, 0, 0]);
        assert_round_trip(Bytes::from("abc"), b"abc");
    }

    #[test]
    fn a_reply_of_the_wrong_length_is_not_loaded() {
        assert_eq!(<()>::load(&[0]), None);
        assert_eq!(u64::load(&[0; 7]), None);
    }
}
