//! The sessions and idempotency keys of one state machine.

use std::io::{self, Read};

use super::envelope::RequestHeader;
use super::error::SessionError;
use super::keys::Keys;
use super::saved::SavedReply;
use super::table::{Limits, Table};
use super::{digest, format};
use crate::state_machine::{Command, ReplyMode, WriteSnapshot};

/// The saved replies of all clients. [`Sessions`](super::Sessions) adds it to any state machine. A
/// state machine with its own encoding of [`RequestHeader`] contains one instead.
#[derive(Debug)]
pub struct SessionTable {
    table: Table,
    keys: Keys,
}

impl SessionTable {
    /// Creates an empty table. All members must use the same limits.
    ///
    /// # Panics
    /// Panics if `sessions_max` or `keys_max` is 0.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { table: Table::new(limits), keys: Keys::new(limits) }
    }

    /// Reads the table from the output of [`Self::followed_by`], and leaves the rest unread.
    ///
    /// # Errors
    /// Fails if the input fails or is invalid, or if it was written with other limits.
    pub fn read(from: &mut dyn Read, limits: Limits) -> io::Result<Self> {
        format::read(from, limits).map(|(table, keys)| Self { table, keys })
    }

    /// Returns the limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.table.limits
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.table.sessions.len()
    }

    /// Returns the size of the cached replies, as charged against [`Limits::bytes_max`].
    #[must_use]
    pub fn reply_bytes(&self) -> u64 {
        self.table.bytes
    }

    /// Returns the number of stored [idempotency keys](RequestHeader::of_key).
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns the estimated memory of the sessions, the idempotency keys and their replies. It is
    /// equal on all members.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.table.usage() + self.keys.usage()
    }

    /// Evicts the oldest sessions and keys until [`Self::usage`] is at most `bytes_max`. Each of
    /// the two tables may keep at least half of that.
    ///
    /// This changes the replicated state, so all members must call it at the same log position.
    pub fn trim(&mut self, bytes_max: u64) {
        self.table.trim(bytes_max - self.keys.usage().min(bytes_max / 2));
        self.keys.trim(bytes_max - self.table.usage());
    }

    /// Evicts the oldest sessions until at most `replies_max` replies are cached.
    pub(super) fn evict_above(&mut self, replies_max: u64) {
        self.table.evict_above(replies_max);
    }

    /// Drops the oldest replies of the sessions if their total size exceeds `bytes_max`. Unlike an
    /// eviction, this never changes whether a command is applied.
    pub(super) fn drop_replies_above(&mut self, bytes_max: u64) {
        self.table.drop_replies_above(bytes_max);
    }

    /// Lets each stored idempotency key match an empty request, whatever its first one was.
    pub(super) fn forget_keyed_requests(&mut self) {
        self.keys.forget_bodies();
    }

    /// Returns whether an earlier attempt of the request is known. Such a request is not applied
    /// again. This call does not change the replicated state.
    pub fn has_request(&mut self, header: RequestHeader) -> bool {
        if header.is_key() {
            self.keys.contains(header.client)
        } else {
            self.table.contains(&header)
        }
    }

    /// Returns the size of the reply that is saved for a request, or 0 without a reply. This call
    /// does not change the replicated state.
    pub fn saved_bytes(&mut self, header: RequestHeader) -> u64 {
        if header.is_key() {
            self.keys.saved_bytes(header.client)
        } else {
            self.table.saved_bytes(&header)
        }
    }

    /// Calls `apply` unless the request is a duplicate, and saves its reply. A retry must repeat
    /// the bytes of `request`. Returns the reply if `command` asks for one.
    pub fn apply_once<R: SavedReply>(
        &mut self,
        command: &Command,
        header: &RequestHeader,
        request: &[u8],
        apply: impl FnOnce() -> R,
    ) -> Option<Result<R, SessionError>> {
        let is_wanted = command.reply_mode == ReplyMode::Reply;
        if header.is_key() {
            self.keys.command(command.index, header, request, is_wanted, apply)
        } else {
            self.table.command(command.index, header, request, is_wanted, apply)
        }
    }

    /// Returns a function that writes the table, followed by the rest of the state.
    pub fn followed_by(&self, rest: WriteSnapshot) -> WriteSnapshot {
        let table = format::Frozen::of(&self.table);
        let keys = self.keys.freeze();
        Box::new(move |out| {
            table.write_to(&keys, out)?;
            rest(out)
        })
    }

    /// Returns the digest of the whole state, given the digest of the rest.
    #[must_use]
    pub fn digest(&self, rest: u64) -> u64 {
        digest::combine(self.table.hash ^ self.keys.hash, rest)
    }
}
