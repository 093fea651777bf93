//! The session table: deduplication, reply caching and eviction.

use std::collections::VecDeque;

use quorate_raft::Index;

use super::digest::{self, Step, number};
use super::envelope::RequestHeader;
use super::error::SessionError;
use super::lru::{Lru, SlotId};
use super::saved::{BUFFER_BYTES_RETAINED, Saved, SavedReply, load};

/// The limits of the session table. They determine evictions, so they are part of the state
/// machine. All members must use the same limits for the lifetime of the log. A snapshot that was
/// written with different limits is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of sessions; at least 1.
    pub sessions_max: u64,
    /// The maximum number of cached replies per client. At the limit, new requests are rejected
    /// until the client acknowledges replies.
    pub client_replies_max: u64,
    /// The maximum size of one client's cached replies. The last reply may exceed the limit.
    pub client_bytes_max: u64,
    /// The maximum size of all cached replies, including [`Self::REPLY_OVERHEAD`] for each.
    pub bytes_max: u64,
    /// The maximum size of one cached reply. For a larger reply, the table records only that the
    /// request was applied.
    pub reply_bytes_max: u64,
    /// The maximum number of stored [idempotency keys](RequestHeader::of_key); at least 1.
    pub keys_max: u64,
    /// The maximum size of all replies cached for idempotency keys. Above it, the oldest replies
    /// are evicted, but their keys remain.
    pub key_bytes_max: u64,
}

impl Limits {
    /// The bytes charged for each cached reply in addition to its length.
    pub const REPLY_OVERHEAD: u64 = 256;

    /// The default limits: 10,000 sessions with 64 MiB of replies, and a million keys with another
    /// 64 MiB. One client may have 1024 replies or 8 MiB.
    pub const STANDARD: Self = Self {
        sessions_max: 10_000,
        client_replies_max: 1024,
        client_bytes_max: 8 << 20,
        bytes_max: 64 << 20,
        reply_bytes_max: 1 << 20,
        keys_max: 1_000_000,
        key_bytes_max: 64 << 20,
    };
}

/// The estimated memory of a session without replies.
const SESSION_BYTES: u64 = 384;

/// The state of one client.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// The index of the client's last command.
    pub(super) last_used: Index,
    /// The highest sequence number that the client has acknowledged.
    pub(super) acknowledged: u64,
    /// The value of `evicted_through` when this session was created. The client's commands at or
    /// below this index may belong to an earlier, evicted session.
    pub(super) floor: Index,
    /// The bytes charged for the cached replies.
    pub(super) bytes: u64,
    /// The replies above `acknowledged`, ordered by sequence number.
    pub(super) cached: VecDeque<CachedReply>,
}

/// The cached outcome of one request.
#[derive(Clone, Debug)]
pub(super) struct CachedReply {
    pub(super) sequence: u64,
    /// The fingerprint of the request body.
    pub(super) fingerprint: u64,
    /// The reply, or `None` if it was too large or has been dropped.
    pub(super) reply: Option<Saved>,
}

/// All sessions.
///
/// **Invariants:** `bytes` is the sum of `bytes` over all sessions. The sequence numbers in each
/// session's `cached` ascend strictly, and exceed its `acknowledged`.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) limits: Limits,
    /// The sessions. Their LRU order equals the order of `last_used`.
    pub(super) sessions: Lru,
    pub(super) bytes: u64,
    /// The number of cached replies in all sessions.
    pub(super) replies: u64,
    /// The highest index at which any evicted session was used.
    pub(super) evicted_through: Index,
    /// The running hash of all commands and evictions.
    pub(super) hash: u64,
    /// A reusable buffer for encoding replies.
    buffer: Vec<u8>,
}

/// The result of looking up a request.
enum Lookup {
    /// The request is new, and belongs to the session in this slot.
    New(SlotId),
    /// The request was already applied, with this reply.
    Duplicate(Saved),
}

impl Table {
    pub(super) fn new(limits: Limits) -> Self {
        assert!(limits.sessions_max > 0, "sessions_max must be at least 1");
        Self {
            limits,
            sessions: Lru::default(),
            bytes: 0,
            replies: 0,
            evicted_through: Index::ZERO,
            hash: digest::EMPTY,
            buffer: Vec::new(),
        }
    }

    /// Returns the estimated memory of the sessions and their replies.
    pub(super) fn usage(&self) -> u64 {
        number(self.sessions.len()) * SESSION_BYTES + self.bytes
    }

    /// Evicts sessions until the usage is at most `bytes_max`.
    pub(super) fn trim(&mut self, bytes_max: u64) {
        while bytes_max < self.usage() {
            self.evict();
        }
    }

    /// Evicts sessions until at most `replies_max` replies are cached.
    pub(super) fn evict_above(&mut self, replies_max: u64) {
        while replies_max < self.replies {
            self.evict();
        }
    }

    /// Drops the oldest replies if their total size exceeds `bytes_max`. Their requests remain
    /// known.
    pub(super) fn drop_replies_above(&mut self, bytes_max: u64) {
        // Dropping a reply does not free its overhead. If that counted, the leftovers of many old
        // sessions could keep the table above the limit forever.
        let overhead = self.replies * Limits::REPLY_OVERHEAD;
        if self.bytes - overhead <= bytes_max {
            return;
        }

        // Drop replies until only three quarters of the limit are used. Otherwise each of the next
        // commands would visit all sessions again.
        for slot in self.sessions.oldest_first() {
            if self.bytes - overhead <= bytes_max / 4 * 3 {
                return;
            }
            self.bytes -= self.sessions.session(slot).drop_replies();
        }
    }

    /// Returns whether the request has a cached reply or was acknowledged.
    pub(super) fn contains(&mut self, header: &RequestHeader) -> bool {
        self.sessions.find(header.client).is_some_and(|slot| {
            let session = self.sessions.session(slot);
            header.sequence <= session.acknowledged || session.position_of(header.sequence).is_ok()
        })
    }

    /// Returns the size of the request's cached reply, or 0 if it has none.
    pub(super) fn saved_bytes(&mut self, header: &RequestHeader) -> u64 {
        let Some(slot) = self.sessions.find(header.client) else { return 0 };
        let session = self.sessions.session(slot);

        let Ok(position) = session.position_of(header.sequence) else { return 0 };
        session.cached[position].reply.as_ref().map_or(0, |reply| number(reply.bytes().len()))
    }

    /// Handles the command at index `at`. Calls `apply` only if the request is new.
    pub(super) fn command<R: SavedReply>(
        &mut self,
        at: Index,
        header: &RequestHeader,
        body: &[u8],
        is_wanted: bool,
        apply: impl FnOnce() -> R,
    ) -> Option<Result<R, SessionError>> {
        let fingerprint = digest::fingerprint(body);
        let lookup = match self.sessions.find(header.client) {
            Some(slot) => {
                self.record_use(at, header, slot);
                self.look_up(at, header, fingerprint, slot)
            }
            None => self.create(at, header).map(Lookup::New),
        };

        match lookup {
            Ok(Lookup::New(slot)) => {
                let reply = apply();
                // Cache only a final reply. Any other request has changed nothing, so its retry
                // must be applied again.
                if reply.is_final() {
                    self.cache_reply(at, header, fingerprint, slot, &reply);
                } else {
                    self.hash = digest::step(self.hash, at, header, Step::Pending);
                }
                is_wanted.then_some(Ok(reply))
            }
            Ok(Lookup::Duplicate(saved)) => {
                self.hash = digest::step(self.hash, at, header, Step::Duplicate);
                is_wanted.then(|| load(Some(&saved), header.sequence))
            }
            Err(error) => {
                self.hash = digest::step(self.hash, at, header, Step::Rejected);
                is_wanted.then_some(Err(error))
            }
        }
    }

    /// Makes a session the most recently used, and frees the replies that `header` acknowledges.
    fn record_use(&mut self, at: Index, header: &RequestHeader, slot: SlotId) {
        self.sessions.touch(slot);
        let session = self.sessions.session(slot);
        session.last_used = at;

        let replies_before = session.cached.len();
        self.bytes -= session.acknowledge(header.acknowledged);
        self.replies -= number(replies_before - session.cached.len());
    }

    /// Looks up the request of the command at index `at` in an existing session.
    fn look_up(
        &self,
        at: Index,
        header: &RequestHeader,
        fingerprint: u64,
        slot: SlotId,
    ) -> Result<Lookup, SessionError> {
        let session = self.sessions.peek(slot);

        // Reject a request that the client has acknowledged. Its cached reply is gone, so it would
        // otherwise look new and be applied again.
        let RequestHeader { sequence, .. } = *header;
        if sequence <= session.acknowledged {
            let acknowledged = session.acknowledged;
            return Err(SessionError::WentBack { sequence, acknowledged });
        }

        if let Ok(position) = session.position_of(sequence) {
            // Reject a request that reuses the sequence number with another body, because the
            // cached reply does not answer it.
            let cached = &session.cached[position];
            if cached.fingerprint != fingerprint {
                return Err(SessionError::Reused { sequence });
            }

            // The request must not be applied again, even if its reply was too large to keep.
            let reply = cached.reply.clone().ok_or(SessionError::ReplyTooLarge { sequence })?;
            return Ok(Lookup::Duplicate(reply));
        }

        // Reject a request that may be older than this session. An earlier attempt may have been
        // applied in a previous session of this client, which has been evicted.
        if header.since.is_some_and(|since| since < session.floor) {
            return Err(SessionError::Expired { at });
        }

        // Reject a new request if the session is full. No cached reply can be dropped instead,
        // because the client may still retry any of those requests.
        let is_full = self.limits.client_replies_max <= number(session.cached.len())
            || self.limits.client_bytes_max <= session.bytes;
        if is_full { Err(SessionError::Full) } else { Ok(Lookup::New(slot)) }
    }

    /// Creates a session for an unknown client.
    fn create(&mut self, at: Index, header: &RequestHeader) -> Result<SlotId, SessionError> {
        if header.since.is_some_and(|since| since < self.evicted_through) {
            return Err(SessionError::Expired { at });
        }

        // Record the floor before evicting. The evictions below remove only other clients'
        // sessions, so they must not expire this client's requests.
        let floor = self.evicted_through;
        while self.limits.sessions_max <= number(self.sessions.len()) {
            self.evict();
        }
        Ok(self.sessions.insert(header.client, Session::new(at, header.acknowledged, floor)))
    }

    /// Caches the reply to an applied command.
    fn cache_reply(
        &mut self,
        at: Index,
        header: &RequestHeader,
        fingerprint: u64,
        slot: SlotId,
        reply: &impl SavedReply,
    ) {
        let saved = Saved::of(reply, self.limits.reply_bytes_max, &mut self.buffer);
        self.buffer.shrink_to(BUFFER_BYTES_RETAINED);
        let cached = CachedReply { sequence: header.sequence, fingerprint, reply: saved };
        let bytes = cached.charged_bytes();

        let session = self.sessions.session(slot);
        let position = session.position_of(header.sequence).expect_err("the request is new");
        session.cached.insert(position, cached);
        session.bytes += bytes;
        self.bytes += bytes;
        self.replies += 1;
        self.hash = digest::step(self.hash, at, header, Step::Applied { bytes });

        // Never evict the newest session. The per-client limits bound its size.
        while self.limits.bytes_max < self.bytes && self.sessions.len() > 1 {
            self.evict();
        }
    }

    /// Evicts the least recently used session.
    fn evict(&mut self) {
        let session = self.sessions.pop_oldest().expect("there are sessions");
        self.bytes -= session.bytes;
        self.replies -= number(session.cached.len());
        self.evicted_through = self.evicted_through.max(session.last_used);
        self.hash = digest::evicted(self.hash, session.last_used);
    }
}

impl CachedReply {
    /// Returns the bytes charged against the limits.
    pub(super) fn charged_bytes(&self) -> u64 {
        let length = self.reply.as_ref().map_or(0, |reply| number(reply.bytes().len()));
        length + Limits::REPLY_OVERHEAD
    }
}

impl Session {
    pub(super) fn new(last_used: Index, acknowledged: u64, floor: Index) -> Self {
        Self { last_used, acknowledged, floor, bytes: 0, cached: VecDeque::new() }
    }

    /// Returns the position of a sequence number, or its insertion point as the error.
    fn position_of(&self, sequence: u64) -> Result<usize, usize> {
        // Most requests arrive in order, and need no search.
        match self.cached.back() {
            Some(last) if sequence <= last.sequence => {
                self.cached.binary_search_by_key(&sequence, |cached| cached.sequence)
            }
            Some(_) | None => Err(self.cached.len()),
        }
    }

    /// Keeps only the sequence numbers of the cached replies. Returns the number of bytes released.
    fn drop_replies(&mut self) -> u64 {
        self.cached.iter_mut().for_each(|cached| cached.reply = None);

        let before = self.bytes;
        self.bytes = self.cached.iter().map(CachedReply::charged_bytes).sum();
        before - self.bytes
    }

    /// Discards the replies up to `through`. Returns the number of bytes released.
    fn acknowledge(&mut self, through: u64) -> u64 {
        self.acknowledged = self.acknowledged.max(through);
        let before = self.bytes;
        while let Some(cached) =
            self.cached.pop_front_if(|cached| cached.sequence <= self.acknowledged)
        {
            self.bytes -= cached.charged_bytes();
        }

        // Free most of the unused capacity. It is not charged against the limits, so idle sessions
        // could otherwise hold much unaccounted memory.
        if 4 * (self.cached.len() + 4) < self.cached.capacity() {
            self.cached.shrink_to(2 * self.cached.len());
        }

        before - self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::ClientId;

    #[test]
    fn the_overhead_of_unacknowledged_replies_drops_no_reply() {
        let mut table = Table::new(Limits::STANDARD);
        let mut send = |sequence| {
            let header =
                RequestHeader { client: ClientId::new(1), sequence, acknowledged: 0, since: None };
            let reply = table.command(Index::new(sequence), &header, &[], true, || sequence);
            table.drop_replies_above(Limits::REPLY_OVERHEAD);
            reply
        };

        for sequence in 1..=10 {
            send(sequence);
        }

        assert_eq!(send(1), Some(Ok(1)));
    }

    #[test]
    fn acknowledged_replies_free_their_slots() {
        let mut session = Session::new(Index::ZERO, 0, Index::ZERO);
        let reply = |sequence| CachedReply { sequence, fingerprint: 0, reply: None };
        session.cached.extend((1..=1024).map(reply));
        session.bytes = 1024 * Limits::REPLY_OVERHEAD;

        session.acknowledge(1023);

        // One reply remains, so nearly all of the 1,024 slots must be freed.
        assert!(session.cached.capacity() <= 16);
    }
}
