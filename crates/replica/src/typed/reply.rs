//! The reply of a typed state machine, and its encoding for a retry.
//!
//! From 0.6 on, a saved reply begins with [`INDEXED`] and the index of its command, as a varint.

use quorate_codec::{encode_varint, take_varint};
use quorate_raft::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{Format, MARK, UnknownFields, decode, encode};
use crate::sessions::SavedReply;

/// The start of a saved reply that has its index. No encoded value begins like this.
const INDEXED: &[u8] = &[MARK, b'@'];

/// The reply of a [`Typed`](super::Typed) state machine, which sessions can cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<R> {
    /// The command was applied.
    Value {
        /// The result of [`StateMachine::apply`](super::StateMachine::apply).
        value: R,
        /// The index of the command, unless the cluster version was below 0.6 there.
        index: Option<Index>,
    },
    /// A state on disk has applied the command before a restart, and has not recorded its reply.
    /// No caller waits for such a command, and a session would not have cached that reply either.
    Lost,
}

impl<R> Reply<R> {
    /// Returns the reply to the command at `index`, which will be saved in `format`.
    pub(super) fn new(value: R, index: Index, format: Format) -> Self {
        Self::Value { value, index: (format == Format::V0_6).then_some(index) }
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> SavedReply for Reply<R> {
    /// Returns `usize::MAX` for a reply that cannot be saved.
    fn saved_len(&self) -> usize {
        let mut bytes = Vec::new();
        if self.save_within(u64::MAX, &mut bytes) { bytes.len() } else { usize::MAX }
    }

    fn save(&self, out: &mut Vec<u8>) {
        assert!(self.save_within(u64::MAX, out), "the reply was encoded before");
    }

    /// Also fails for a reply that would come back changed. Its retry then learns only that the
    /// command was applied.
    fn save_within(&self, bytes_max: u64, out: &mut Vec<u8>) -> bool {
        let Self::Value { value, index } = self else { return false };
        let start = out.len();

        let mut format = Format::V0_5;
        if let Some(index) = index {
            format = Format::V0_6;
            out.extend_from_slice(INDEXED);
            encode_varint(index.value(), |byte| out.push(byte));
        }

        encode(value, format, out).is_ok() && (out.len() - start) as u64 <= bytes_max
    }

    /// Skips the fields that a later version has added, because a reply never changes the state.
    fn load(mut bytes: &[u8]) -> Option<Self> {
        let mut index = None;
        if let Some(rest) = bytes.strip_prefix(INDEXED) {
            bytes = rest;
            index = Some(Index::new(take_varint(&mut bytes)?));
        }

        let value = decode(bytes, UnknownFields::Ignored).ok()?;
        Some(Self::Value { value, index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(reply: &impl SavedReply) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        reply.save_within(16, &mut bytes).then_some(bytes)
    }

    #[test]
    fn a_retry_receives_the_reply_with_its_index_once_the_format_has_one() {
        for (format, bytes) in
            [(Format::V0_5, &b"\x07"[..]), (Format::V0_6, b"\xc1@\x05\xc1\x01\x07")]
        {
            let reply = Reply::new(7_u8, Index::new(5), format);

            assert_eq!(saved(&reply).unwrap(), bytes, "snapshots contain this format");
            assert_eq!(Reply::load(bytes), Some(reply));
        }
    }

    #[test]
    fn a_reply_that_is_too_large_or_would_change_is_not_saved() {
        assert_eq!(saved(&Reply::new("x".repeat(16), Index::new(5), Format::V0_6)), None);
        assert_eq!(saved(&Reply::new(Some(()), Index::new(5), Format::V0_5)), None);
    }
}
