//! Limits on the work and the reply size of one request.
//!
//! Every member applies a transaction, so all members must enforce the same limits.
//! [`CommandLimits`] are therefore part of the state machine. A member's own settings limit only
//! the responses to reads.
//!
//! A change of a limit needs new operations, so that old entries replay with their original result.

use std::cell::Cell;

use quorate_proto::mvccpb::KeyValue;

use crate::{Error, Reader};

/// The limits on one command. They must be equal on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandLimits {
    /// The maximum number of keys that a transaction may examine.
    ///
    /// Each comparison and operation is charged as one key, plus one for each key in its range.
    /// Keys deleted since the last compaction are charged too, and so are the operations of both
    /// branches. If values are compared or sorted, every 256 bytes are charged as one more key.
    pub keys_max: usize,
    /// The maximum size of all pairs that a transaction or a delete returns. Each pair is charged
    /// an extra [`PAIR_BYTES`](Reader::PAIR_BYTES).
    pub reply_bytes_max: usize,
}

impl CommandLimits {
    /// The default limits. A million keys are a few tenths of a second of work.
    pub const STANDARD: Self = Self { keys_max: 1 << 20, reply_bytes_max: 64 << 20 };
}

/// The number of value bytes that are charged as one key when values are compared or sorted.
pub(crate) const VALUE_BLOCK: usize = 256;

/// The keys and bytes that a request may still use.
#[derive(Debug)]
pub(crate) struct WorkLimit {
    keys_left: Cell<usize>,
    bytes_left: Cell<usize>,
    /// The error to return if the reply is too large.
    too_large: Error,
}

impl WorkLimit {
    /// Returns the work limit of a command.
    pub(crate) fn of_command(limits: CommandLimits) -> Self {
        Self::new(limits.keys_max, limits.reply_bytes_max, Error::ReplyTooLarge)
    }

    /// Returns the work limit of a read-only transaction.
    pub(crate) fn of_read_txn(limits: CommandLimits, bytes_max: usize) -> Self {
        Self::new(limits.keys_max, bytes_max, Error::ReadTooLarge { bytes_max })
    }

    /// Returns the work limit of a range request, which may examine any number of keys.
    pub(crate) fn of_range(bytes_max: usize) -> Self {
        Self::new(usize::MAX, bytes_max, Error::ReadTooLarge { bytes_max })
    }

    /// Returns a work limit for examining keys without returning them.
    pub(crate) fn of_keys(keys_max: usize) -> Self {
        Self::new(keys_max, 0, Error::ReplyTooLarge)
    }

    fn new(keys_max: usize, bytes_max: usize, too_large: Error) -> Self {
        Self { keys_left: Cell::new(keys_max), bytes_left: Cell::new(bytes_max), too_large }
    }

    /// Charges for examining `keys` keys.
    pub(crate) fn charge_keys(&self, keys: usize) -> Result<(), Error> {
        let left = self.keys_left.get().checked_sub(keys).ok_or(Error::TooManyKeys)?;
        self.keys_left.set(left);
        Ok(())
    }

    /// Charges for returning a pair.
    pub(crate) fn charge_pair(&self, pair: &KeyValue) -> Result<(), Error> {
        let bytes = pair.key.len() + pair.value.len() + Reader::PAIR_BYTES;
        let left = self.bytes_left.get().checked_sub(bytes).ok_or(self.too_large)?;
        self.bytes_left.set(left);
        Ok(())
    }

    /// Returns a number of pairs that cannot fit into the remaining bytes, even with empty keys and
    /// values.
    pub(crate) fn too_many_pairs(&self) -> usize {
        self.bytes_left.get() / Reader::PAIR_BYTES + 1
    }
}
