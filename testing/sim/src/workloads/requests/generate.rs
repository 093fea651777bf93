//! Generates requests whose operands lie at and around the values in the store.

use bytes::Bytes;
use quorate_proto::entry::Increment;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request as Step;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, CounterBounds, DeleteRangeRequest, ExpiringPut, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnIncrement, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::IncrementRequest;
use quorate_replica::Release;
use quorate_state::{Entry, Operation, Response};
use quorate_store::{LEASE_TTL_MAX, is_read_only};

use super::validate::DEPTH_MAX;
use super::{Answer, Query, check_command};
use crate::schedule::{Random, Settings, wide};
use crate::workload::{Request, Turn};

/// The number of returned pairs that serve as operands.
const PAIRS_MAX: usize = 16;

/// The approximate size limit of a transaction that adds many keys.
const FILL_BYTES_MAX: usize = 16 << 10;

/// The values at the limits of a counter, and those that only resemble a number.
const NUMBERS: [&str; 14] = [
    "0",
    "-1",
    "41",
    "9223372036854775806",
    "9223372036854775807",
    "-9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "100000000000000000000",
    "007",
    "+1",
    "-0",
    "1\n",
    "-",
];

/// The clients' knowledge about the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generator {
    revision: i64,
    /// The highest revision that a client has tried to compact.
    compacted: i64,
    /// Recently returned pairs.
    pairs: Vec<KeyValue>,
    /// The number of keys in all transactions that add many keys.
    filled: u64,
}

/// The context for one request.
struct Draw<'a> {
    known: &'a mut Generator,
    random: &'a mut Random,
    settings: &'a Settings,
    /// The key number near which most operations of the request lie, so that they overlap.
    centre: u64,
    /// True if a transaction may have counters and times to live.
    has_extensions: bool,
}

impl Generator {
    pub(crate) fn next(&mut self, turn: &mut Turn<'_>) -> Request<Operation, Query> {
        let has_increments = Release::V0_5 <= turn.release;
        let random = &mut *turn.random;
        let settings = turn.settings;

        let centre = random.below(u64::from(settings.keys));
        let needs_keys = 60 < settings.keys && self.filled < u64::from(settings.keys);
        let has_extensions = Release::V0_6 <= turn.release && random.below(3) == 0;
        let mut draw = Draw { known: self, random, settings, centre, has_extensions };

        let command = match draw.random.below(110) {
            0..10 if needs_keys => Operation::Txn(draw.fill()),
            0..22 => Operation::Put(draw.put()),
            22..27 => Operation::DeleteRange(draw.delete()),
            27..54 => Operation::Txn(draw.txn(2, true)),
            54 => Operation::Txn(draw.fill()),
            55 if draw.one_in(4) => Operation::Txn(draw.deep()),
            55..57 => Operation::Compact(draw.compact()),
            57..59 => draw.lease_command(),
            59..68 => Operation::Txn(draw.txn(1, false)),
            100..102 => Operation::Put(draw.put_number()),
            102.. if has_increments => Operation::Increment(draw.increment()),
            _ => {
                let request = draw.range();
                let is_local = request.serializable;
                let query = Query::Range(request);
                return if is_local { Request::LocalQuery(query) } else { Request::Query(query) };
            }
        };

        if let Operation::Txn(request) = &command
            && is_read_only(request)
        {
            Request::Query(Query::Txn(request.clone()))
        } else if check_command(&command, &settings.limits).is_err() {
            Request::LocalQuery(Query::Invalid(command))
        } else {
            Request::Command(command)
        }
    }

    pub(crate) fn on_response(&mut self, response: &Response) {
        if let Response::Put(response) = response {
            self.revision = self.revision.max(response.header.map_or(0, |it| it.revision));
        }
    }

    pub(crate) fn on_answer(&mut self, answer: &Answer) {
        let Answer::Range(response) = answer else { return };

        self.revision = self.revision.max(response.header.map_or(0, |it| it.revision));
        if let Some(pair) = response.kvs.get(response.kvs.len() / 2) {
            self.pairs.truncate(PAIRS_MAX - 1);
            self.pairs.insert(0, pair.clone());
        }
    }
}

/// Adds the fields that a proposer of this `release` adds for new leases. No leader ends those
/// leases, so the start of their deadline is arbitrary.
pub(crate) fn with_lease_fields(mut entry: Entry, release: Release, random: &mut Random) -> Entry {
    if let Operation::Increment(increment) = &entry.operation
        && increment.request.ttl != 0
    {
        // A member that has not applied the upgrade yet still proposes the older form.
        let is_marked = Release::V0_6 <= release && random.below(4) > 0;
        entry.exact_ttl = is_marked.then_some(increment.request.ttl);
    } else if entry.txn().is_some_and(TxnRequest::has_ttls) {
        // The first choice for a lease's id is often taken.
        entry.lease_seed = Some(random.between(1, 4));
    } else {
        return entry;
    }

    entry.lease_start_ms = (random.below(4) > 0).then(|| random.magnitude(1, 1 << 42));
    entry
}

impl Draw<'_> {
    fn one_in(&mut self, odds: u64) -> bool {
        self.random.below(odds) == 0
    }

    fn below(&mut self, bound: u64) -> i64 {
        self.random.below(bound).cast_signed()
    }

    /// Returns a valid value of an enum with `count` values, or rarely an unknown one.
    fn variant(&mut self, count: u64) -> i32 {
        let number = if self.one_in(60) { count } else { self.random.below(count) };
        i32::try_from(number).expect("small")
    }

    /// Returns the key with a number. Its length depends on the number.
    fn numbered(&self, number: u64) -> Bytes {
        let mut key = format!("k{number:05}").into_bytes();
        let share = usize::try_from(number % 3).expect("small");
        key.resize(key.len() + self.settings.key_bytes * share / 2, b'x');
        key.into()
    }

    fn number(&mut self) -> u64 {
        let keys = u64::from(self.settings.keys);
        match self.random.below(4) {
            0 => self.random.below(keys.min(4)),
            1 => self.random.below(keys),
            _ => (self.centre + self.random.below(6)) % keys,
        }
    }

    fn key(&mut self) -> Bytes {
        let number = self.number();
        match self.random.below(400) {
            0 => Bytes::new(),
            1..4 => Bytes::from_static(b"\0"),
            4..7 => Bytes::from_static(b"\xff\xff"),
            // One key is a prefix of the other.
            7..12 => self.numbered(number).slice(..5),
            12..17 => [&self.numbered(number)[..], b"\0"].concat().into(),
            _ => self.numbered(number),
        }
    }

    /// Returns a key and the end of its range. One in `wide_odds` ranges may have any size.
    fn span(&mut self, wide_odds: u64) -> (Bytes, Bytes) {
        let first = self.number();
        let keys = u64::from(self.settings.keys);

        if self.one_in(wide_odds) {
            let end = first + self.random.magnitude(1, keys);
            return match self.random.below(6) {
                0 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
                1 => (self.key(), Bytes::from_static(b"\0")),
                2 => (self.key(), self.key()),
                _ => (self.numbered(first), self.numbered(end)),
            };
        }

        let end = first + self.random.below(8);
        if self.one_in(2) {
            (self.key(), Bytes::new())
        } else {
            (self.numbered(first), self.numbered(end))
        }
    }

    /// Returns one of few values, so that comparisons and sort orders have ties.
    fn value(&mut self) -> Bytes {
        let length = match self.random.below(12) {
            0 => 0,
            1 => 600,
            2..5 => self.settings.value_bytes,
            _ => 1 + self.random.index(2),
        };
        vec![b"abc"[self.random.index(3)]; length].into()
    }

    fn lease(&mut self) -> i64 {
        if self.one_in(6) { 1 + self.below(3) } else { 0 }
    }

    fn known_pair(&mut self) -> KeyValue {
        let pairs = &self.known.pairs;
        pairs.get(self.random.index(pairs.len())).cloned().unwrap_or_default()
    }

    /// Returns a revision at or near a bound of the history, or at a known change.
    fn revision(&mut self) -> i64 {
        let Generator { revision, compacted, .. } = *self.known;
        match self.random.below(20) {
            0 => -self.below(3),
            1..4 => compacted + self.below(3) - 1,
            4..8 => self.known_pair().mod_revision,
            8..11 => self.known_pair().create_revision,
            11..15 => compacted + self.below((revision - compacted).max(0).cast_unsigned()),
            _ => revision + 3 - self.random.magnitude(1, 64).cast_signed(),
        }
    }

    fn sometimes_revision(&mut self, odds: u64) -> i64 {
        if self.one_in(odds) { self.revision() } else { 0 }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span(3);
        let (sort_order, sort_target) =
            if self.one_in(2) { (self.variant(3), self.variant(5)) } else { (0, 0) };
        let limit = match self.random.below(8) {
            0..3 => self.below(6) - 1,
            3..6 => self.random.magnitude(1, u64::from(self.settings.keys)).cast_signed(),
            _ => 0,
        };
        let filter_odds = if self.one_in(4) { 3 } else { u64::MAX };

        RangeRequest {
            key,
            range_end,
            limit,
            revision: self.sometimes_revision(5),
            sort_order,
            sort_target,
            serializable: self.one_in(4),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: self.sometimes_revision(filter_odds),
            max_mod_revision: self.sometimes_revision(filter_odds),
            min_create_revision: self.sometimes_revision(filter_odds),
            max_create_revision: self.sometimes_revision(filter_odds),
        }
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.one_in(10);
        let ignore_lease = self.one_in(10);
        let is_valid = !self.one_in(10);

        PutRequest {
            key: self.key(),
            value: if ignore_value && is_valid { Bytes::new() } else { self.value() },
            lease: if ignore_lease && is_valid { 0 } else { self.lease() },
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    /// Returns any key, or one of a few that other puts do not overwrite.
    fn counter(&mut self) -> Bytes {
        if self.one_in(3) {
            return self.key();
        }

        let number = self.random.below(4);
        [&self.numbered(number)[..], b"#"].concat().into()
    }

    fn put_number(&mut self) -> PutRequest {
        // The first half of the list has the valid numbers, which should be more frequent.
        let count = if self.one_in(2) { NUMBERS.len() } else { NUMBERS.len() / 2 };
        let value = NUMBERS[self.random.index(count)].into();
        PutRequest { key: self.counter(), value, lease: self.lease(), ..PutRequest::default() }
    }

    fn increment(&mut self) -> Increment {
        let by = match self.random.below(16) {
            0 => i64::MAX,
            1 => i64::MIN,
            _ => self.below(7) - 3,
        };
        let ttl = match self.random.below(24) {
            0 => LEASE_TTL_MAX + self.below(2),
            1..12 => 1 + self.below(9),
            _ => 0,
        };

        // The first choice for the lease's id is often taken.
        let random = if ttl == 0 { 0 } else { self.random.between(1, 4) };
        Increment { request: IncrementRequest { key: self.counter(), by, ttl }, random }
    }

    fn increment_in_txn(&mut self) -> TxnIncrement {
        let IncrementRequest { key, by, ttl } = self.increment().request;
        TxnIncrement { key, by, ttl: if ttl == 0 { 0 } else { self.ttl_in_txn() } }
    }

    fn expiring_put(&mut self) -> ExpiringPut {
        let PutRequest { key, value, .. } =
            if self.one_in(4) { self.put_number() } else { self.put() };
        ExpiringPut { key, value, ttl: self.ttl_in_txn(), prev_kv: self.one_in(2) }
    }

    /// Returns one of few times to live, so that keys share a lease, or rarely an invalid one.
    fn ttl_in_txn(&mut self) -> i64 {
        match self.random.below(60) {
            0 => -self.below(2),
            1 => LEASE_TTL_MAX + self.below(2),
            _ => 1 + self.below(2),
        }
    }

    /// Returns a condition whose bounds lie near the values of the counters.
    fn compare_counter(&mut self) -> Compare {
        let mut bound = || self.one_in(2).then(|| self.below(9) - 4);
        let bounds = CounterBounds { min: bound(), max: bound() };

        let range_end = if self.one_in(60) { self.key() } else { Bytes::new() };
        let target_union = Some(TargetUnion::Counter(bounds));
        Compare {
            result: self.variant(4),
            target: self.variant(5),
            key: self.counter(),
            target_union,
            range_end,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        // Large deletes are rare, so that a large store stays full.
        let (key, range_end) = self.span(20 + u64::from(self.settings.keys) / 20);
        DeleteRangeRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    fn compact(&mut self) -> CompactionRequest {
        let revision = self.revision();
        self.known.compacted = self.known.compacted.max(revision.min(self.known.revision));
        CompactionRequest { revision, physical: self.one_in(2) }
    }

    fn lease_command(&mut self) -> Operation {
        let id = 1 + self.below(3);
        if self.one_in(4) {
            return Operation::LeaseRevoke(LeaseRevokeRequest { id });
        }

        let ttl = if self.one_in(4) { LEASE_TTL_MAX + self.below(2) } else { 1 + self.below(9) };
        Operation::LeaseGrant(LeaseGrantRequest { id, ttl })
    }

    fn compare(&mut self) -> Compare {
        if self.has_extensions && !self.one_in(3) {
            return self.compare_counter();
        }

        let pair = self.known_pair();
        let is_known = !pair.key.is_empty() && self.one_in(2);
        let (key, range_end) = if is_known { (pair.key, Bytes::new()) } else { self.span(12) };

        let mut near = |number| if is_known || self.one_in(2) { number } else { self.below(3) };
        let operands = [
            TargetUnion::Version(near(pair.version)),
            TargetUnion::CreateRevision(near(pair.create_revision)),
            TargetUnion::ModRevision(near(pair.mod_revision)),
            TargetUnion::Value(if is_known { pair.value } else { self.value() }),
            TargetUnion::Lease(self.lease()),
        ];

        let target = self.variant(5);
        let matching = usize::try_from(target).expect("small");
        let position = if self.one_in(20) { self.random.index(6) } else { matching };
        let target_union = operands.get(position).cloned();

        Compare { result: self.variant(4), target, key, target_union, range_end }
    }

    fn txn(&mut self, depth: u32, writes: bool) -> TxnRequest {
        let compare = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let success = self.branch(depth, writes);
        let failure = self.branch(depth, writes);
        TxnRequest { compare, success, failure }
    }

    fn branch(&mut self, depth: u32, writes: bool) -> Vec<RequestOp> {
        let count = self.random.below(4);
        let operation = |_| match self.random.below(200) {
            0 => None,
            1..25 if depth > 0 => Some(Step::RequestTxn(self.txn(depth - 1, writes))),
            25..60 if writes && self.has_extensions => {
                Some(Step::RequestExpiringPut(self.expiring_put()))
            }
            135..180 if writes && self.has_extensions => {
                Some(Step::RequestIncrement(self.increment_in_txn()))
            }
            25..100 if writes => Some(Step::RequestPut(self.put())),
            100..135 if writes => Some(Step::RequestDeleteRange(self.delete())),
            _ => Some(Step::RequestRange(self.range())),
        };
        (0..count).map(operation).map(|request| RequestOp { request }).collect()
    }

    /// Returns a transaction that adds many keys, in ascending, descending or scattered order. It
    /// may end with a read that exceeds a limit, so that the store must undo the writes.
    fn fill(&mut self) -> TxnRequest {
        let Settings { keys, key_bytes, limits, .. } = *self.settings;
        let keys = u64::from(keys);
        let most = limits.txn_ops.min(FILL_BYTES_MAX / (key_bytes + 32));
        let count = (wide(most) + 1).saturating_sub(self.random.magnitude(1, wide(most) + 1) - 1);
        let count = count.min(keys);

        let (first, stride) = match self.random.below(4) {
            0 => (self.centre, keys - 1),
            1 => (self.centre, 31),
            _ => (self.known.filled, 1),
        };
        self.known.filled += if stride == 1 { count } else { 0 };

        let lease = self.lease();
        let put = |number| {
            let key = self.numbered((first + number * stride) % keys);
            Step::RequestPut(PutRequest { key, lease, ..PutRequest::default() })
        };

        let mut success: Vec<_> = (0..count).map(put).collect();
        success.extend(self.one_in(3).then(|| Step::RequestRange(self.range())));
        only(success)
    }

    /// Returns a put in transactions that are nested about as deeply as allowed.
    fn deep(&mut self) -> TxnRequest {
        let depth = DEPTH_MAX - 1 + self.random.index(3);
        let innermost = only(vec![Step::RequestPut(self.put())]);
        (1..depth).fold(innermost, |inner, _| only(vec![Step::RequestTxn(inner)]))
    }
}

/// Returns a transaction without comparisons.
fn only(operations: Vec<Step>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}
