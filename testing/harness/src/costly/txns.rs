//! Costly ranges, and the transactions that repeat them.
//!
//! The transactions are valid with the default of `--max-txn-ops`. The longest lists of all their
//! levels have at most 128 elements in total.

use std::cell::Cell;

use fastrand::Rng;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request::{
    self, RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use quorate_proto::etcdserverpb::{
    Compare, CounterBounds, DeleteRangeRequest, ExpiringPut, PutRequest, RangeRequest, RequestOp,
    TxnIncrement, TxnRequest,
};
use quorate_proto::v1::{AppendRequest, TransactRequest};

use super::Generator;
use super::data::{
    LARGE_VALUES, LONG_KEYS, SCATTERED_LEASE, SMALL_KEYS, STORED_VALUES, TENANT, TOMBSTONES, TOPIC,
    VERSIONED_KEY, large_key, large_value_start, long_key, prefix_end, put, small_key, stored_key,
};
use super::methods::Shape;

/// The length of the lists that hold nested transactions.
const BRANCH_LEN: usize = 32;
/// The length of the innermost lists of a wide transaction.
const WIDE_LEAF_LEN: usize = 64;
/// The number of innermost lists. The outermost list keeps one position free for a put.
const LEAVES_MAX: usize = (BRANCH_LEN - 1) * BRANCH_LEN;
/// The number of levels that a deep transaction adds around the three of a wide one.
const DEEP_LEVELS: usize = 28;
/// The length of the innermost lists of a deep transaction, whose levels use the rest.
const DEEP_LEAF_LEN: usize = WIDE_LEAF_LEN - DEEP_LEVELS;
/// The bytes around an element of a list: two keys and two lengths, and its share of the levels.
const ELEMENT_OVERHEAD: usize = 7;
/// The number of keys that a short range covers.
const SHORT_RANGE_KEYS: usize = 50;
/// A version that no small key reaches.
const VERSION_UNUSED: i64 = 1 << 20;
/// The size of the value with which the large values are compared.
const OPERAND_BYTES: usize = 1000;

/// A read, and the reason for its cost.
pub(super) struct Read {
    pub(super) name: &'static str,
    pub(super) request: RangeRequest,
}

/// Returns reads that examine much and return little, so that a transaction can repeat them.
pub(super) fn reads(generator: Generator<'_>) -> Vec<Read> {
    let revision = generator.data.old_revision();
    let first_of = |prefix| RangeRequest { limit: 1, keys_only: true, ..range(prefix) };
    let sorted = |prefix, target: SortTarget| RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..first_of(prefix)
    };
    let key = |key: String| RangeRequest { key: key.into(), keys_only: true, ..Default::default() };
    let short = RangeRequest {
        key: small_key(0).into(),
        range_end: small_key(SHORT_RANGE_KEYS).into(),
        ..sorted(SMALL_KEYS, SortTarget::Mod)
    };

    let reads = [
        ("sorted values", sorted(LARGE_VALUES, SortTarget::Value)),
        ("sorted old values", RangeRequest { revision, ..sorted(LARGE_VALUES, SortTarget::Value) }),
        ("sorted stored values", sorted(STORED_VALUES, SortTarget::Value)),
        ("sorted keys", sorted(SMALL_KEYS, SortTarget::Mod)),
        ("sorted long keys", sorted(LONG_KEYS, SortTarget::Key)),
        ("sorted short range", short),
        ("filtered keys", RangeRequest { min_mod_revision: i64::MAX, ..first_of(TENANT) }),
        ("old count", RangeRequest { revision, count_only: true, ..range(TENANT) }),
        ("tombstones", first_of(TOMBSTONES)),
        ("old version", RangeRequest { revision, ..key(VERSIONED_KEY.to_owned()) }),
        ("long key", key(long_key(0))),
    ];
    reads.into_iter().map(|(name, request)| Read { name, request }).collect()
}

/// Returns a read of all pairs with a prefix.
pub(super) fn range(prefix: &'static str) -> RangeRequest {
    RangeRequest { key: prefix.into(), range_end: prefix_end(prefix), ..RangeRequest::default() }
}

/// Returns the costly transactions.
pub(super) fn shapes(generator: Generator<'_>) -> Vec<Shape> {
    let mut shapes = Vec::new();

    // One member executes a transaction that only reads. A put makes all members apply it.
    let mut add_both = |name: &str, mut txn: TxnRequest| {
        shapes.push(Shape::new(name, &txn));
        txn.success.push(operation(RequestPut(put(format!("{TENANT}written"), 0))));
        shapes.push(Shape::new(&format!("{name}, and a put"), &txn));
    };
    for Read { name, request } in reads(generator) {
        add_both(name, wide(repeat(generator, RequestRange(request))));
    }
    for (name, comparison) in comparisons() {
        add_both(name, compare_often(generator, comparison));
    }

    shapes.extend(writes(generator));
    shapes
}

/// Returns the requests for `Transact` whose cost is in their operations on keys.
pub(super) fn transact_shapes(generator: Generator<'_>) -> Vec<Shape> {
    // A send makes all members apply a transaction, although it changes no key.
    let with_send = |name: &str, txn| {
        let send = AppendRequest { topic: TOPIC.into(), messages: vec!["1".into()], delay_ms: 0 };
        let request = TransactRequest { txn: Some(txn), acks: Vec::new(), appends: vec![send] };
        Shape::new(&format!("{name}, and a send"), &request)
    };

    let mut shapes = Vec::new();
    for (name, comparison) in comparisons() {
        let txn = compare_often(generator, comparison);
        let read = TransactRequest { txn: Some(txn.clone()), ..TransactRequest::default() };
        shapes.push(Shape::new(name, &read));
        shapes.push(with_send(name, txn));
    }

    let get = RangeRequest { key: stored_key(0).into(), ..RangeRequest::default() };
    for (name, read) in [("stored values", range(STORED_VALUES)), ("stored value", get)] {
        shapes.push(with_send(name, wide(repeat(generator, RequestRange(read)))));
    }
    shapes
}

/// Returns the requests for `Run` whose cost is in the operations that etcd lacks.
pub(super) fn extended_shapes(generator: Generator<'_>) -> Vec<Shape> {
    // Each time to live needs a lease of its own.
    let next_ttl = Cell::new(3600);
    let expiring = |key: String| {
        let ttl = next_ttl.replace(next_ttl.get() + 1);
        Request::RequestExpiringPut(ExpiringPut { key: key.into(), ttl, ..Default::default() })
    };
    let increment = |key: String| {
        Request::RequestIncrement(TxnIncrement { key: (key + "#").into(), by: 1, ttl: 0 })
    };

    let target_union = Some(TargetUnion::Counter(CounterBounds::of(0..)));
    let key = format!("{TENANT}counter").into();
    let comparison = Compare { key, target_union, ..Compare::default() };

    let shape =
        |name, txn| Shape::new(name, &TransactRequest { txn: Some(txn), ..Default::default() });
    vec![
        shape("many leases", wide(distinct(generator, expiring))),
        shape("many increments", wide(distinct(generator, increment))),
        shape("many counters", compare_often(generator, comparison)),
    ]
}

/// Returns conditions that hold for every key, so that none of them ends the evaluation early.
fn comparisons() -> [(&'static str, Compare); 5] {
    let differs = |prefix: &'static str, target: CompareTarget, operand| Compare {
        result: CompareResult::NotEqual.into(),
        target: target.into(),
        key: prefix.into(),
        range_end: prefix_end(prefix),
        target_union: Some(operand),
    };
    let version =
        |prefix| differs(prefix, CompareTarget::Version, TargetUnion::Version(VERSION_UNUSED));

    // A comparison ends at the first byte that differs.
    let operand = TargetUnion::Value(large_value_start(OPERAND_BYTES).into());

    // Even an empty operand needs the whole value from its file.
    let stored = differs(STORED_VALUES, CompareTarget::Value, TargetUnion::Value("".into()));
    let one_stored = Compare { key: stored_key(0).into(), range_end: "".into(), ..stored.clone() };
    [
        ("compared keys", version(SMALL_KEYS)),
        ("compared tombstones", version(TOMBSTONES)),
        ("compared values", differs(LARGE_VALUES, CompareTarget::Value, operand)),
        ("compared stored values", stored),
        ("compared stored value", one_stored),
    ]
}

/// Returns the transactions whose cost is in their writes, or in the checks of those.
fn writes(generator: Generator<'_>) -> Vec<Shape> {
    let deletion = RequestDeleteRange(DeleteRangeRequest {
        key: TOMBSTONES.into(),
        range_end: prefix_end(TOMBSTONES),
        prev_kv: true,
    });

    // Each put checks whether its caller may write all keys of the lease.
    let leased_puts = distinct(generator, |key| RequestPut(put(key, SCATTERED_LEASE)));

    // The validation compares each put with the deletions of all levels.
    let puts = distinct(generator, |key| RequestPut(put(key, 0)));
    let deletions = distinct(generator, |key| {
        RequestDeleteRange(DeleteRangeRequest { key: (key + "!").into(), ..Default::default() })
    });
    let mixed = puts.iter().zip(&deletions).flat_map(|(put, deletion)| [put, deletion]);
    let mixed = mixed.take(puts.len()).cloned().collect();

    // A tiny request makes each member handle megabytes.
    let rewrite = |number| {
        operation(RequestPut(PutRequest { ignore_value: true, ..put(large_key(number), 0) }))
    };
    let rewrites = (0..generator.data.scale.large_values).map(rewrite).collect();

    vec![
        Shape::new("deleted tombstones", &wide(repeat(generator, deletion))),
        Shape::new("leased puts", &wide(leased_puts)),
        Shape::new("wide puts", &wide(puts.clone())),
        Shape::new("deep puts", &deep(puts)),
        Shape::new("deep puts and deletions", &deep(mixed)),
        Shape::new("rewritten values", &branch(rewrites)),
    ]
}

/// Returns the number of elements with `element_bytes` that fit into a request.
fn capacity(generator: Generator<'_>, element_bytes: usize) -> usize {
    (generator.bytes / (element_bytes + ELEMENT_OVERHEAD)).clamp(1, LEAVES_MAX * WIDE_LEAF_LEN)
}

/// Fills a request with one operation.
fn repeat(generator: Generator<'_>, request: Request) -> Vec<RequestOp> {
    let count = capacity(generator, request.encoded_len());
    vec![operation(request); count]
}

/// Fills a request with operations on distinct keys, in a random order.
fn distinct(generator: Generator<'_>, request: impl Fn(String) -> Request) -> Vec<RequestOp> {
    let key = |number: usize| format!("{TENANT}w{number:04x}");

    let count = capacity(generator, request(key(0)).encoded_len());
    let mut operations: Vec<_> = (0..count).map(|number| operation(request(key(number)))).collect();
    Rng::with_seed(generator.data.seed).shuffle(&mut operations);
    operations
}

/// Fills a request with one comparison.
fn compare_often(generator: Generator<'_>, comparison: Compare) -> TxnRequest {
    let count = capacity(generator, comparison.encoded_len());
    let comparisons = vec![comparison; count];

    let leaf = |compare: &[Compare]| TxnRequest { compare: compare.to_vec(), ..Default::default() };
    tree(comparisons.chunks(WIDE_LEAF_LEN).map(leaf).collect())
}

fn wide(operations: Vec<RequestOp>) -> TxnRequest {
    tree(operations.chunks(WIDE_LEAF_LEN).map(|leaf| branch(leaf.to_vec())).collect())
}

/// Nests as many of the operations as possible below 31 levels.
fn deep(operations: Vec<RequestOp>) -> TxnRequest {
    let leaves = operations.chunks(DEEP_LEAF_LEN).take(LEAVES_MAX);
    let mut txn = tree(leaves.map(|leaf| branch(leaf.to_vec())).collect());

    for _ in 0..DEEP_LEVELS {
        txn = branch(vec![operation(RequestTxn(txn))]);
    }
    txn
}

/// Joins up to [`LEAVES_MAX`] transactions. A single one stays flat, as those of real clients are.
fn tree(mut txns: Vec<TxnRequest>) -> TxnRequest {
    while txns.len() > 1 {
        let nested: Vec<_> = txns.into_iter().map(|txn| operation(RequestTxn(txn))).collect();
        txns = nested.chunks(BRANCH_LEN).map(|chunk| branch(chunk.to_vec())).collect();
    }
    txns.remove(0)
}

fn branch(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
