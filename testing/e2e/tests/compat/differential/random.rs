//! Random requests that use every field, including invalid values. The requests depend only on the
//! seed and the responses.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v3electionpb::LeaderKey;

use super::build::{
    LONG_TTL, bytes, campaign, grant, leader, lock, nothing, op, proclaim, resign, revoke, unlock,
};
use super::calls::{Answer, Exchange, Request};
use super::session::Session;
use super::streams::NO_WATCHER;

/// A small key set, so that requests collide. It includes shared prefixes, zeros and high bytes.
const KEYS: [&[u8]; 10] =
    [b"a", b"b", b"c", b"d", b"ab", b"a\0", b"b\xff", b"\0", b"\xff", b"\xff\xff"];
const VALUES: [&[u8]; 7] = [b"", b"1", b"2", b"10", b"\0", b"\xff\x00", b"a longer value"];
/// The lease ids. Generated ids and expiry differ between runs, so hand-written cases cover them.
const LEASES: [i64; 6] = [1, 2, 0xab, -3, i64::MAX, i64::MIN];
const WATCH_IDS: [i64; 8] = [1, 2, 3, 7, NO_WATCHER, -2, i64::MAX, i64::MIN];
/// The names of locks and elections. Their keys lie between the other keys.
const NAMES: [&[u8]; 3] = [b"a", b"", b"b\xff"];
/// The number of watchers at which a stream is replaced.
const WATCHERS_MAX: usize = 8;
/// The maximum nesting depth of transactions.
const DEPTH_MAX: usize = 3;

/// The current and compacted revisions of the servers.
#[derive(Clone, Copy, Debug)]
struct Revisions {
    revision: i64,
    compacted: i64,
}

/// A generator of random requests.
pub(crate) struct Generator {
    state: u64,
    /// True if a range may end at or before its first key.
    pub(crate) has_empty_ranges: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed, has_empty_ranges: true }
    }

    /// Sends a random request, and the requests that must precede it.
    pub(crate) async fn step(&mut self, s: &mut Session) {
        let revisions = Revisions { revision: s.revision(), compacted: s.compacted() };
        let request = match self.below(100) {
            0..3 => Exchange::RangeStream(RangeRequest { sort_target: 0, ..self.range(revisions) })
                .into(),
            3..20 => self.range(revisions).into(),
            20..42 => self.put().into(),
            42..47 => self.delete_range().into(),
            47..72 => self.outer_txn(revisions).into(),
            72..75 => return s.hash(self.revision(revisions)).await,
            75..86 => self.lease_call(),
            86..92 => self.lock_call(s).await,
            92..97 if s.watch_ids().len() >= WATCHERS_MAX => return s.reopen().await,
            92..97 => return s.watch(self.watch(revisions)).await,
            97..99 => return s.cancel(self.pick(&[&s.watch_ids()[..], &WATCH_IDS].concat())).await,
            _ => {
                s.settle().await;
                self.compaction(revisions).into()
            }
        };
        s.send(request).await;
    }

    /// Returns a request for keys or leases of a store that is at `revision` and never compacts.
    pub(crate) fn access(&mut self, revision: i64) -> Request {
        let revisions = Revisions { revision, compacted: -1 };
        match self.below(20) {
            0 => Exchange::RangeStream(RangeRequest { sort_target: 0, ..self.range(revisions) })
                .into(),
            1..4 => self.range(revisions).into(),
            4..8 => self.put().into(),
            8..10 => self.delete_range().into(),
            10..14 => self.txn(revisions, 1).into(),
            14..18 => self.lease_call(),
            _ => Exchange::WatchCreate(self.watch(revisions)).into(),
        }
    }

    fn lease_call(&mut self) -> Request {
        let id = self.pick(&LEASES);
        match self.below(14) {
            0..5 => {
                let ttls = [LONG_TTL, LONG_TTL + 1, 1 << 32, 9_000_000_000, 9_000_000_001];
                grant(id, self.pick(&ttls)).into()
            }
            5..7 => revoke(id).into(),
            7..10 => LeaseTimeToLiveRequest { id, keys: self.chance(80) }.into(),
            10..13 => Exchange::LeaseKeepAlive(id).into(),
            _ => LeaseLeasesRequest {}.into(),
        }
    }

    /// Looks up the holder of a lock or election, and returns a request that does not wait.
    async fn lock_call(&mut self, s: &mut Session) -> Request {
        let name = self.pick(&NAMES);
        let lease = self.pick(&LEASES);
        let value = self.value();
        let Answer::Leader(response) = s.send(leader(name)).await else {
            let is_lock = self.chance(50);
            return if is_lock {
                lock(name, lease).into()
            } else {
                campaign(name, lease, value).into()
            };
        };
        let holder = response.kv.unwrap();
        let key = LeaderKey {
            name: bytes(name),
            key: if self.chance(15) { self.key() } else { holder.key },
            rev: if self.chance(20) { self.pick(&[0, -1, 2]) } else { holder.create_revision },
            lease: if self.chance(20) { lease } else { holder.lease },
        };
        match self.below(5) {
            0 => unlock(key.key).into(),
            1 => resign(key).into(),
            2 => Exchange::Observe(leader(name)).into(),
            _ => proclaim(key, value).into(),
        }
    }

    fn watch(&mut self, revisions: Revisions) -> WatchCreateRequest {
        let (key, range_end) = self.span();
        let watch_id = if self.chance(30) { self.pick(&WATCH_IDS) } else { 0 };
        let start_revision = match self.below(20) {
            0..7 => self.revision(revisions),
            7 => revisions.compacted + self.pick(&[-1, 0, 1]),
            8..11 => revisions.revision + self.pick(&[1, 2, 5]),
            _ => 0,
        };
        let filters = self.pick(&[0, 0, 0, 1, 1, 2]);
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            // With this id, a notification would look like the response to a progress request.
            progress_notify: watch_id != NO_WATCHER && self.chance(30),
            filters: (0..filters).map(|_| self.pick(&[0, 0, 1, 1, 2, -1])).collect(),
            prev_kv: self.chance(60),
            watch_id,
            fragment: self.chance(20),
        }
    }

    fn range(&mut self, revisions: Revisions) -> RangeRequest {
        let (key, range_end) = self.span();
        let mut bound = || if self.chance(8) { self.revision(revisions) } else { 0 };
        let bounds = [bound(), bound(), bound(), bound()];
        RangeRequest {
            key,
            range_end,
            limit: if self.chance(40) { self.pick(&[1, 2, 3, 5, -1, i64::MAX]) } else { 0 },
            revision: if self.chance(35) { self.revision(revisions) } else { 0 },
            sort_order: self.sorting(2, 50),
            sort_target: self.sorting(4, 40),
            serializable: self.chance(20),
            keys_only: self.chance(15),
            count_only: self.chance(10),
            min_mod_revision: bounds[0],
            max_mod_revision: bounds[1],
            min_create_revision: bounds[2],
            max_create_revision: bounds[3],
        }
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.chance(12);
        let ignore_lease = self.chance(12);
        let brings_value = !ignore_value || self.chance(25);
        let brings_lease = self.chance(if ignore_lease { 5 } else { 35 });
        PutRequest {
            key: self.key(),
            value: if brings_value { self.value() } else { Bytes::new() },
            lease: if brings_lease { self.pick(&LEASES) } else { 0 },
            prev_kv: self.chance(30),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete_range(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.span();
        DeleteRangeRequest { key, range_end, prev_kv: self.chance(50) }
    }

    fn compaction(&mut self, revisions: Revisions) -> CompactionRequest {
        let recent = revisions.compacted.max(revisions.revision - 20);
        let revision = match self.below(4) {
            0 => self.revision(revisions),
            _ => recent + 1,
        };
        CompactionRequest { revision, physical: self.chance(30) }
    }

    fn outer_txn(&mut self, revisions: Revisions) -> TxnRequest {
        let mut txn = self.txn(revisions, DEPTH_MAX);
        if self.chance(2) {
            let compare = self.compare(revisions);
            txn.compare = vec![compare; self.pick(&[127, 128, 129])];
        }
        txn
    }

    fn txn(&mut self, revisions: Revisions, depth: usize) -> TxnRequest {
        TxnRequest {
            compare: (0..self.below(3)).map(|_| self.compare(revisions)).collect(),
            success: (0..self.below(4)).map(|_| self.op(revisions, depth)).collect(),
            failure: (0..self.below(4)).map(|_| self.op(revisions, depth)).collect(),
        }
    }

    fn op(&mut self, revisions: Revisions, depth: usize) -> RequestOp {
        match self.below(100) {
            0 => nothing(),
            1..40 => op(self.range(revisions)),
            40..70 => op(self.put()),
            70..82 => op(self.delete_range()),
            _ if depth > 0 => op(self.txn(revisions, depth - 1)),
            _ => op(self.range(revisions)),
        }
    }

    fn compare(&mut self, revisions: Revisions) -> Compare {
        let revision = self.revision(revisions);
        let operand = match self.below(11) {
            0 | 1 => Some(TargetUnion::Version(self.pick(&[0, 1, 2, 3]))),
            2 | 3 => Some(TargetUnion::CreateRevision(revision)),
            4 | 5 => Some(TargetUnion::ModRevision(revision)),
            6 | 7 => Some(TargetUnion::Value(self.value())),
            8 => Some(TargetUnion::Lease(0)),
            9 => Some(TargetUnion::Lease(self.pick(&LEASES))),
            _ => None,
        };
        let target = match &operand {
            Some(TargetUnion::Version(_)) | None => 0,
            Some(TargetUnion::CreateRevision(_)) => 1,
            Some(TargetUnion::ModRevision(_)) => 2,
            Some(TargetUnion::Value(_) | TargetUnion::Counter(_)) => 3,
            Some(TargetUnion::Lease(_)) => 4,
        };
        let (key, range_end) = self.span_with_end(30);
        Compare {
            result: self.pick(&[0, 0, 1, 1, 2, 2, 3, 3, 9]),
            target: if self.chance(10) { self.pick(&[0, 1, 2, 3, 4, 9]) } else { target },
            key,
            range_end,
            target_union: operand,
        }
    }

    pub(crate) fn span(&mut self) -> (Bytes, Bytes) {
        self.span_with_end(55)
    }

    fn span_with_end(&mut self, percent: u64) -> (Bytes, Bytes) {
        let key = self.key();
        let end = self.range_end();
        let is_allowed = self.has_empty_ranges || key < end || end[..] == [0];
        (key, if is_allowed && self.chance(percent) { end } else { Bytes::new() })
    }

    /// Returns a range end: unbounded, after all keys, or a random key.
    fn range_end(&mut self) -> Bytes {
        match self.below(10) {
            0..3 => bytes(b"\0"),
            3 => bytes(b"\xff\xff\xff"),
            _ => bytes(self.pick(&KEYS)),
        }
    }

    fn key(&mut self) -> Bytes {
        if self.chance(1) { Bytes::new() } else { bytes(self.pick(&KEYS)) }
    }

    fn value(&mut self) -> Bytes {
        bytes(self.pick(&VALUES))
    }

    /// Returns a revision that is usually readable.
    fn revision(&mut self, revisions: Revisions) -> i64 {
        let Revisions { revision, compacted } = revisions;
        match self.below(20) {
            0 => self.pick(&[-1, -2, i64::MIN, 0]),
            1 => revision + 1,
            2 => self.pick(&[revision + 2, i64::MAX]),
            3 => compacted - 1,
            4 => compacted,
            _ => {
                let recent = u64::try_from(revision - compacted.max(0)).unwrap().min(30);
                revision - i64::try_from(self.below(recent + 1)).unwrap()
            }
        }
    }

    /// Returns a sort order or target up to `largest`, or rarely an invalid one.
    fn sorting(&mut self, largest: i32, percent: u64) -> i32 {
        if !self.chance(percent) {
            0
        } else if self.chance(1) {
            self.pick(&[largest + 1, 7, -1])
        } else {
            let count = u64::try_from(largest).unwrap() + 1;
            i32::try_from(self.below(count)).unwrap()
        }
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let at = self.below(u64::try_from(choices.len()).unwrap());
        choices[usize::try_from(at).unwrap()]
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }

    /// Sebastiano Vigna's splitmix64.
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
