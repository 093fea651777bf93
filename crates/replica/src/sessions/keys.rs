//! Deduplication by idempotency key, as used for the `Idempotency-Key` HTTP header.
//!
//! Keys can be very numerous, because each key identifies only one request. They therefore have
//! their own table of small records, so that they never cause the eviction of a session. Clients do
//! not acknowledge keys, so keys are evicted in log order.
//!
//! **Invariants:** records are stored in apply order, and the oldest is evicted first. Replies have
//! a separate size limit, so a record can outlive its reply. A retry then receives an error and is
//! not applied again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_raft::Index;

use super::digest::{self, Step, number};
use super::envelope::{ClientId, RequestHeader};
use super::error::SessionError;
use super::saved::{BUFFER_BYTES_RETAINED, Saved, SavedReply, load};
use super::table::Limits;

/// The outcome of one request.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) key: ClientId,
    /// The fingerprint of the request's body.
    pub(super) fingerprint: u64,
    /// The reply, or `None` if it was too large or has been evicted.
    pub(super) reply: Option<Saved>,
}

/// The table of idempotency keys. Records are addressed by consecutive numbers.
#[derive(Debug)]
pub(super) struct Keys {
    limits: Limits,
    /// The records, in blocks of [`BLOCK`] records. A snapshot in progress shares the blocks, which
    /// are copied on write.
    blocks: VecDeque<Arc<Vec<Record>>>,
    numbers: BTreeMap<ClientId, u64>,
    /// The numbers of the stored records are `first..next`.
    first: u64,
    next: u64,
    /// The total size of the cached replies.
    bytes: u64,
    /// The replies of all records below this number have been evicted.
    replies_from: u64,
    /// The running hash of all requests with a key; 0 before the first.
    pub(super) hash: u64,
    /// A reusable buffer for encoding replies.
    buffer: Vec<u8>,
}

/// The number of records per block. The first command after a snapshot copies one block.
const BLOCK: u64 = 1024;

/// The estimated memory of a record and its entry in the index.
const RECORD_BYTES: u64 = 96;

impl Keys {
    pub(super) fn new(limits: Limits) -> Self {
        assert!(limits.keys_max > 0, "keys_max must be at least 1");
        Self {
            limits,
            blocks: VecDeque::new(),
            numbers: BTreeMap::new(),
            first: 0,
            next: 0,
            bytes: 0,
            replies_from: 0,
            hash: 0,
            buffer: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn contains(&self, key: ClientId) -> bool {
        self.numbers.contains_key(&key)
    }

    /// Returns the size of a key's reply, or 0 if it has none.
    pub(super) fn saved_bytes(&self, key: ClientId) -> u64 {
        self.numbers.get(&key).map_or(0, |found| length(self.record(*found).reply.as_ref()))
    }

    /// Returns the estimated memory of the records and their replies.
    pub(super) fn usage(&self) -> u64 {
        number(self.len()) * RECORD_BYTES + self.bytes
    }

    /// Evicts until the usage is at most `bytes_max`. Replies are evicted first while they use more
    /// than half of that limit, because a record prevents a duplicate even without its reply.
    pub(super) fn trim(&mut self, bytes_max: u64) {
        while bytes_max < self.usage() {
            // Evict a reply if the replies use more than half of the limit. Also evict the oldest
            // record's reply before that record, which stays in memory until its whole block is
            // freed.
            if bytes_max / 2 < self.bytes || self.record(self.first).reply.is_some() {
                self.evict_reply();
            } else {
                self.evict_oldest();
            }
        }
    }

    /// Handles the command at index `at`. Calls `apply` only if its key is new.
    pub(super) fn command<R: SavedReply>(
        &mut self,
        at: Index,
        header: &RequestHeader,
        body: &[u8],
        is_wanted: bool,
        apply: impl FnOnce() -> R,
    ) -> Option<Result<R, SessionError>> {
        // A key has no sequence numbers, so errors describe it as the first request of a session.
        let sequence = 1;

        let fingerprint = digest::fingerprint(body);
        if let Some(&found) = self.numbers.get(&header.client) {
            // Reject a request that reuses the key with another body, because the saved reply does
            // not answer it.
            let record = self.record(found);
            if record.fingerprint != fingerprint {
                self.hash = digest::step(self.hash, at, header, Step::Rejected);
                return is_wanted.then_some(Err(SessionError::Reused { sequence }));
            }

            let reply = is_wanted.then(|| load(record.reply.as_ref(), sequence));
            self.hash = digest::step(self.hash, at, header, Step::Duplicate);
            return reply;
        }

        // Record the key only if the reply is final. Any other request has changed nothing, so its
        // retry must be applied again.
        let reply = apply();
        let step = if reply.is_final() {
            let saved = Saved::of(&reply, self.limits.reply_bytes_max, &mut self.buffer);
            self.buffer.shrink_to(BUFFER_BYTES_RETAINED);
            let bytes = length(saved.as_ref());
            self.insert(Record { key: header.client, fingerprint, reply: saved });
            Step::Applied { bytes }
        } else {
            Step::Pending
        };

        self.hash = digest::step(self.hash, at, header, step);
        is_wanted.then_some(Ok(reply))
    }

    /// Gives each record the fingerprint of an empty body.
    pub(super) fn forget_bodies(&mut self) {
        let empty = digest::fingerprint(&[]);
        for block in &mut self.blocks {
            Arc::make_mut(block).iter_mut().for_each(|record| record.fingerprint = empty);
        }
    }

    /// Adds a record, then evicts records and replies until the table is within its limits.
    fn insert(&mut self, record: Record) {
        let before = self.numbers.insert(record.key, self.next);
        assert!(before.is_none(), "a key has one record");
        self.push(record);

        while self.limits.keys_max < self.next - self.first {
            self.evict_oldest();
        }
        while self.limits.key_bytes_max < self.bytes {
            self.evict_reply();
        }
    }

    fn push(&mut self, record: Record) {
        if self.next.is_multiple_of(BLOCK) {
            let capacity = usize::try_from(BLOCK).expect("a block is small");
            self.blocks.push_back(Arc::new(Vec::with_capacity(capacity)));
        }

        self.bytes += length(record.reply.as_ref());
        let last = self.blocks.back_mut().expect("the newest block has a free slot");
        Arc::make_mut(last).push(record);
        self.next += 1;
    }

    fn evict_oldest(&mut self) {
        let record = self.record(self.first);
        let key = record.key;
        let bytes = length(record.reply.as_ref());
        self.numbers.remove(&key);
        self.bytes -= bytes;

        self.first += 1;
        if self.first.is_multiple_of(BLOCK) {
            self.blocks.pop_front();
        }
        self.replies_from = self.replies_from.max(self.first);
    }

    /// Evicts the oldest remaining reply.
    fn evict_reply(&mut self) {
        let (block, slot) = self.slot(self.replies_from);
        self.replies_from += 1;
        if self.blocks[block][slot].reply.is_some() {
            let reply = Arc::make_mut(&mut self.blocks[block])[slot].reply.take();
            self.bytes -= length(reply.as_ref());
        }
    }

    fn record(&self, number: u64) -> &Record {
        let (block, slot) = self.slot(number);
        &self.blocks[block][slot]
    }

    /// Returns the block and slot of the record with this number.
    fn slot(&self, number: u64) -> (usize, usize) {
        let index = |number| usize::try_from(number).expect("the record is in memory");
        (index(number / BLOCK - self.first / BLOCK), index(number % BLOCK))
    }

    /// Returns a point-in-time copy for a snapshot. The copy shares its blocks with the table.
    pub(super) fn freeze(&self) -> FrozenKeys {
        let (_, skipped) = self.slot(self.first);
        let blocks = self.blocks.iter().map(Arc::clone).collect();
        FrozenKeys { hash: self.hash, count: self.len(), skipped, blocks }
    }

    /// Rebuilds the table from the records of a snapshot, oldest first. Returns `None` if they
    /// violate an invariant or a limit.
    pub(super) fn restore(limits: Limits, hash: u64, records: Vec<Record>) -> Option<Self> {
        let mut keys = Self { hash, ..Self::new(limits) };
        keys.numbers = records.iter().map(|record| record.key).zip(0..).collect();
        let is_valid = keys.numbers.len() == records.len()
            && number(records.len()) <= limits.keys_max
            && (hash != 0 || records.is_empty());

        records.into_iter().for_each(|record| keys.push(record));
        (is_valid && keys.bytes <= limits.key_bytes_max).then_some(keys)
    }
}

/// A point-in-time copy of the records.
#[derive(Debug)]
pub(super) struct FrozenKeys {
    pub(super) hash: u64,
    pub(super) count: usize,
    /// The number of evicted records at the start of the first block.
    skipped: usize,
    blocks: Vec<Arc<Vec<Record>>>,
}

impl FrozenKeys {
    /// Returns the records, the oldest first.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.blocks.iter().flat_map(|block| block.iter()).skip(self.skipped)
    }
}

fn length(reply: Option<&Saved>) -> u64 {
    reply.map_or(0, |reply| number(reply.bytes().len()))
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    /// The size of each reply in these tests.
    const REPLY_BYTES: u64 = 8;

    /// A limit that no test reaches.
    const UNLIMITED: u64 = 1 << 20;

    /// An index after those of all first attempts.
    const LATER: u64 = 1 << 20;

    fn limits(keys_max: u64, key_bytes_max: u64) -> Limits {
        Limits { keys_max, key_bytes_max, ..Limits::STANDARD }
    }

    /// Sends a request with this key. If the request is applied, its reply is the index `at`.
    fn send(keys: &mut Keys, at: u64, key: u64) -> Result<u64, SessionError> {
        let header = RequestHeader::of_key(ClientId::new(key.into()));
        let is_wanted = true;
        keys.command(Index::new(at), &header, b"body", is_wanted, || at).expect("it is wanted")
    }

    /// Applies a new request for each number, which is its key, its index and its reply.
    fn apply_all(keys: &mut Keys, numbers: RangeInclusive<u64>) {
        for number in numbers {
            let reply = send(keys, number, number);
            assert_eq!(reply, Ok(number));
        }
    }

    #[test]
    fn a_record_is_small() {
        assert_eq!(size_of::<Record>(), 48);
    }

    #[test]
    fn keys_are_stored_up_to_the_limit() {
        let keys_max = 2 * BLOCK + 7;
        let newest = 5 * BLOCK;
        let mut keys = Keys::new(limits(keys_max, UNLIMITED));

        apply_all(&mut keys, 1..=newest);

        let oldest_kept = newest - keys_max + 1;
        for key in oldest_kept..=newest {
            let retry = send(&mut keys, LATER, key);
            assert_eq!(retry, Ok(key), "a retry gets the first reply");
        }
        assert_eq!(keys.blocks.len(), 3);

        let retry = send(&mut keys, LATER, oldest_kept - 1);
        assert_eq!(retry, Ok(LATER), "a request with an evicted key is applied again");
    }

    #[test]
    fn a_key_outlives_its_reply() {
        let mut keys = Keys::new(limits(100, 3 * REPLY_BYTES));
        apply_all(&mut keys, 1..=5);

        // Only the replies of the last three keys fit.
        let without_reply = send(&mut keys, LATER, 2);
        let with_reply = send(&mut keys, LATER, 3);

        assert_eq!(without_reply, Err(SessionError::ReplyTooLarge { sequence: 1 }));
        assert_eq!(with_reply, Ok(3));
        assert_eq!(keys.bytes, 3 * REPLY_BYTES);
    }

    #[test]
    fn trimming_keeps_the_newest_keys() {
        let newest = 2 * BLOCK;
        let mut keys = Keys::new(limits(UNLIMITED, UNLIMITED));
        apply_all(&mut keys, 1..=newest);

        keys.trim(2 * (RECORD_BYTES + REPLY_BYTES));
        assert_eq!(keys.len(), 2);
        assert_eq!(keys.blocks.len(), 1);
        let retry = send(&mut keys, LATER, newest - 1);
        assert_eq!(retry, Ok(newest - 1));

        keys.trim(0);
        assert_eq!(keys.usage(), 0);
        let retry = send(&mut keys, LATER, newest);
        assert_eq!(retry, Ok(LATER), "a request with an evicted key is applied again");
    }

    #[test]
    fn a_snapshot_ignores_later_commands() {
        let keys_max = 3;
        let mut keys = Keys::new(limits(keys_max, keys_max * REPLY_BYTES));
        apply_all(&mut keys, 1..=5);

        let frozen = keys.freeze();
        apply_all(&mut keys, 6..=9);

        let records: Vec<_> = frozen.records().map(|record| record.key.value()).collect();
        assert_eq!(records, [3, 4, 5]);
        assert_eq!(frozen.count, 3);
    }

    #[test]
    fn trimming_frees_the_reply_of_an_evicted_record() {
        let mut keys = Keys::new(limits(100, 100));
        apply_all(&mut keys, 1..=4);

        keys.trim(2 * (RECORD_BYTES + REPLY_BYTES));

        // The two evicted records stay in their block, which is still in use.
        let has_reply = keys.blocks[0].iter().map(|record| record.reply.is_some());
        assert_eq!(Vec::from_iter(has_reply), [false, false, true, true]);
    }

    #[test]
    fn restored_records_must_be_distinct_hashed_and_within_the_limits() {
        let limits = Limits { keys_max: 2, key_bytes_max: 10, ..Limits::STANDARD };
        let record = |key, reply_bytes| {
            let reply = Some(Saved::new(&vec![7; reply_bytes]));
            Record { key: ClientId::new(key), fingerprint: 0, reply }
        };
        let is_valid = |hash, records| Keys::restore(limits, hash, records).is_some();
        let hash = 7;

        assert!(is_valid(0, vec![]));
        assert!(is_valid(hash, vec![record(1, 5), record(2, 5)]));

        assert!(!is_valid(0, vec![record(1, 5)]), "a used table has a hash");
        assert!(!is_valid(hash, vec![record(1, 5), record(1, 5)]), "a key is repeated");
        assert!(!is_valid(hash, vec![record(1, 5), record(2, 6)]), "the replies are too large");
        assert!(!is_valid(hash, vec![record(1, 0), record(2, 0), record(3, 0)]), "too many keys");
    }
}
