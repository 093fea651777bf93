//! Stateless request validation, which runs before a request is proposed or read.
//!
//! These functions return the same errors as etcd, in the same order. They must not affect how a
//! command is applied, because their limits are per-member settings.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::v1::IncrementRequest;

use crate::Error;
use crate::lease::{LEASE_TTL_MAX, check_ttl};
pub use crate::limits::TXN_DEPTH_MAX;
use crate::ops::range::sorting;

/// The request limits of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of operations in a transaction, which is the length of its longest list:
    /// `compare`, `success` or `failure`. As in etcd, the limit of a nested transaction is the
    /// limit of its parent minus the parent's own operations.
    pub txn_ops_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { txn_ops_max: 128 }
    }
}

/// Checks a range request.
///
/// # Errors
/// Fails if the key is empty or a sort option is invalid.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    require_key(&request.key)?;
    sorting(request).map(|_| ())
}

/// Checks a put.
///
/// # Errors
/// Fails if the key is empty, or if the request both provides and ignores a value or lease.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    require_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Checks an increment.
///
/// # Errors
/// Fails if the key is empty, or if the time to live is too large.
pub fn increment(request: &IncrementRequest) -> Result<(), Error> {
    require_key(&request.key)?;

    // Apply would notice this only while the key is missing.
    if LEASE_TTL_MAX < request.ttl {
        return Err(Error::LeaseTtlTooLarge);
    }
    Ok(())
}

/// Checks a delete request.
///
/// # Errors
/// Fails if the key is empty.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    require_key(&request.key)
}

/// Checks a transaction.
///
/// # Errors
/// Fails if the transaction is nested too deeply, has too many operations, or contains an invalid
/// or empty operation. Also fails if it sets a key twice, or sets and deletes the same key.
pub fn txn(request: &TxnRequest, limits: Limits) -> Result<(), Error> {
    if depth(request) > TXN_DEPTH_MAX {
        return Err(Error::TooDeep);
    }

    check_ops(request, limits.txn_ops_max)?;
    Writes::of(&request.success)?;
    Writes::of(&request.failure)?;
    Ok(())
}

/// Checks a compaction request.
///
/// # Errors
/// Never fails: all compaction errors depend on the state.
pub fn compact(_request: &CompactionRequest) -> Result<(), Error> {
    Ok(())
}

fn require_key(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn require_ttl(ttl: i64) -> Result<(), Error> {
    if ttl < 1 { Err(Error::TtlTooSmall) } else { check_ttl(ttl) }
}

/// Returns the nesting depth, which is 1 without nested transactions.
fn depth(request: &TxnRequest) -> usize {
    let inner = |op: &RequestOp| match &op.request {
        Some(Request::RequestTxn(request)) => depth(request),
        Some(
            Request::RequestRange(_)
            | Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestIncrement(_)
            | Request::RequestDeleteRange(_),
        )
        | None => 0,
    };
    1 + request.success.iter().chain(&request.failure).map(inner).max().unwrap_or(0)
}

/// Checks each operation and the limit `ops_max`.
fn check_ops(request: &TxnRequest, ops_max: usize) -> Result<(), Error> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    let rest = ops_max.checked_sub(count).ok_or(Error::TooManyOps)?;

    for compare in &request.compare {
        require_key(&compare.key)?;
        if compare.counter().is_some() && !compare.range_end.is_empty() {
            return Err(Error::CounterRange);
        }
    }

    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestExpiringPut(request)) => {
                require_key(&request.key)?;
                require_ttl(request.ttl)?;
            }
            Some(Request::RequestIncrement(request)) => {
                require_key(&request.key)?;
                if request.ttl != 0 {
                    require_ttl(request.ttl)?;
                }
            }
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => check_ops(request, rest)?,
            None => return Err(Error::KeyNotFound),
        }
    }

    Ok(())
}

/// The keys that a list of operations may set or delete, in any branch.
///
/// Each union and each search for a conflict iterates over the smaller of its two sets. Deep
/// nesting therefore does not multiply the work, and each key is moved a logarithmic number of
/// times.
#[derive(Default)]
struct Writes<'r> {
    sets: BTreeSet<&'r [u8]>,
    removes: Spans<'r>,
}

impl<'r> Writes<'r> {
    /// Collects the list's own deletes, then its nested transactions, then its own puts. Each put
    /// is checked only against the writes collected before it. A nested transaction may therefore
    /// delete a key that an earlier nested transaction sets.
    fn of(ops: &'r [RequestOp]) -> Result<Self, Error> {
        let mut writes = Self::default();

        for op in ops {
            if let Some(Request::RequestDeleteRange(request)) = &op.request {
                writes.removes.add(&request.key, &request.range_end);
            }
        }

        for op in ops {
            if let Some(Request::RequestTxn(request)) = &op.request {
                writes.add_nested(request)?;
            }
        }

        for op in ops {
            if let Some(key) = op.request.as_ref().and_then(Request::set_key) {
                writes.add_put(key)?;
            }
        }

        Ok(writes)
    }

    /// Adds a nested transaction. Only one branch runs, so both branches may set the same key.
    fn add_nested(&mut self, request: &'r TxnRequest) -> Result<(), Error> {
        let success = Self::of(&request.success)?;
        let failure = Self::of(&request.failure)?;

        let nested_sets = union(success.sets, failure.sets);
        if self.removes.contain_any(&nested_sets) {
            return Err(Error::DuplicateKey);
        }

        // Detect a key that is set twice by counting: the union is then smaller than the sum of its
        // parts.
        let count = self.sets.len() + nested_sets.len();
        self.sets = union(std::mem::take(&mut self.sets), nested_sets);
        if self.sets.len() < count {
            return Err(Error::DuplicateKey);
        }

        self.removes.join(success.removes);
        self.removes.join(failure.removes);
        Ok(())
    }

    /// Adds the key of a put. Fails if an earlier write sets or deletes the same key.
    fn add_put(&mut self, key: &'r [u8]) -> Result<(), Error> {
        if self.removes.contain(key) || !self.sets.insert(key) {
            return Err(Error::DuplicateKey);
        }
        Ok(())
    }
}

/// Moves the items of the smaller set into the larger one.
fn union<T: Ord>(left: BTreeSet<T>, right: BTreeSet<T>) -> BTreeSet<T> {
    let (mut larger, smaller) =
        if right.len() < left.len() { (left, right) } else { (right, left) };
    larger.extend(smaller);
    larger
}

/// A set of keys, stored as disjoint spans and indexed by start key.
#[derive(Default)]
struct Spans<'r>(BTreeMap<&'r [u8], Before<'r>>);

/// The end key of a span, either inclusive or exclusive.
type Before<'r> = (&'r [u8], Includes);

/// A flag for an inclusive end key. An inclusive end sorts after an exclusive one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Includes {
    No,
    Yes,
}

impl<'r> Spans<'r> {
    /// Adds the range of a delete request. As in etcd, a range whose end is not after its start is
    /// treated as empty. This includes open-ended ranges, whose end is `\0`.
    fn add(&mut self, key: &'r [u8], range_end: &'r [u8]) {
        if range_end.is_empty() {
            self.insert(key, (key, Includes::Yes));
        } else if key < range_end {
            self.insert(key, (range_end, Includes::No));
        }
    }

    fn join(&mut self, mut other: Self) {
        if self.0.len() < other.0.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }

    /// Adds a span and merges it with overlapping or adjacent spans.
    fn insert(&mut self, mut start: &'r [u8], mut end: Before<'r>) {
        while let Some((&other_start, &other_end)) = self.0.range(..=end.0).next_back() {
            if other_end.0 < start {
                break;
            }
            self.0.remove(other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.0.insert(start, end);
    }

    fn contain(&self, key: &[u8]) -> bool {
        let below = self.0.range(..=key).next_back();
        below.is_some_and(|(_, &end)| is_before(key, end))
    }

    fn contain_any(&self, keys: &BTreeSet<&'r [u8]>) -> bool {
        if keys.len() <= self.0.len() {
            return keys.iter().any(|key| self.contain(key));
        }

        self.0.iter().any(|(&start, &end)| {
            let first = keys.range::<&[u8], _>(start..).next();
            first.is_some_and(|key| is_before(key, end))
        })
    }
}

/// Returns whether a span with this end reaches `key`.
fn is_before(key: &[u8], end: Before<'_>) -> bool {
    key < end.0 || end == (key, Includes::Yes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_proto::etcdserverpb::Compare;
    use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

    use super::*;

    fn put_op(key: &'static str) -> RequestOp {
        op(Request::RequestPut(PutRequest { key: key.into(), ..Default::default() }))
    }

    fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
        let key = key.into();
        let range_end = range_end.into();
        op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
    }

    fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        op(Request::RequestTxn(TxnRequest { compare: vec![], success, failure }))
    }

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    /// Checks a transaction with these operations, under the default limit of 128 operations.
    fn check(success: Vec<RequestOp>) -> Result<(), Error> {
        txn(&TxnRequest { success, ..Default::default() }, Limits::default())
    }

    /// Returns puts of `count` different keys.
    fn puts(count: usize) -> Vec<RequestOp> {
        const NAMES: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let pair = |number: usize| [number / 50, number % 50].map(|at| &NAMES[at..=at]).concat();
        let put = |number| PutRequest { key: pair(number).into(), ..Default::default() };
        (0..count).map(|number| op(Request::RequestPut(put(number)))).collect()
    }

    #[test]
    fn a_read_or_a_write_needs_a_key() {
        assert_eq!(range(&RangeRequest::default()), Err(Error::EmptyKey));
        assert_eq!(put(&PutRequest::default()), Err(Error::EmptyKey));
        assert_eq!(delete_range(&DeleteRangeRequest::default()), Err(Error::EmptyKey));
    }

    #[test]
    fn each_operation_and_comparison_of_a_transaction_needs_a_key() {
        let empty_put = vec![put_op("")];
        let empty_comparison =
            TxnRequest { compare: vec![Compare::default()], ..Default::default() };

        assert_eq!(check(empty_put), Err(Error::EmptyKey));
        assert_eq!(txn(&empty_comparison, Limits::default()), Err(Error::EmptyKey));
    }

    #[test]
    fn a_compaction_needs_no_field() {
        assert_eq!(compact(&CompactionRequest::default()), Ok(()));
    }

    #[test]
    fn an_unknown_sort_order_or_target_is_rejected() {
        let sort_order = SortOrder::Descend.into();
        let sort_target = SortTarget::Value.into();
        let plain = RangeRequest { key: "a".into(), ..Default::default() };

        // These are the highest numbers that the protocol defines.
        let highest = RangeRequest { sort_order, sort_target, ..plain.clone() };
        let unknown_order = RangeRequest { sort_order: sort_order + 1, ..plain.clone() };
        let unknown_target = RangeRequest { sort_target: sort_target + 1, ..plain };

        assert_eq!(range(&highest), Ok(()));
        assert_eq!(range(&unknown_order), Err(Error::InvalidSortOption));
        assert_eq!(range(&unknown_target), Err(Error::InvalidSortOption));
    }

    #[test]
    fn a_put_cannot_both_ignore_and_provide_a_field() {
        let plain = PutRequest { key: "a".into(), ..Default::default() };
        let with_value = PutRequest { ignore_value: true, value: "1".into(), ..plain.clone() };
        let with_lease = PutRequest { ignore_lease: true, lease: 1, ..plain.clone() };
        let with_neither = PutRequest { ignore_lease: true, ignore_value: true, ..plain };

        assert_eq!(put(&with_value), Err(Error::ValueProvided));
        assert_eq!(put(&with_lease), Err(Error::LeaseProvided));
        assert_eq!(put(&with_neither), Ok(()));
    }

    #[test]
    fn an_empty_operation_is_rejected() {
        assert_eq!(check(vec![RequestOp { request: None }]), Err(Error::KeyNotFound));
    }

    /// The default limit on the operations of a transaction, as in etcd.
    const OPS_MAX: usize = 128;

    #[test]
    fn the_number_of_operations_is_limited() {
        assert_eq!(check(puts(OPS_MAX)), Ok(()));
        assert_eq!(check(puts(OPS_MAX + 1)), Err(Error::TooManyOps));
    }

    #[test]
    fn a_nested_transaction_may_use_the_rest_of_the_limit() {
        let nested = |count| vec![txn_op(puts(count), vec![])];

        // The nested transaction is one operation itself.
        assert_eq!(check(nested(OPS_MAX - 1)), Ok(()));
        assert_eq!(check(nested(OPS_MAX)), Err(Error::TooManyOps));
    }

    #[test]
    fn nested_transactions_do_not_share_the_rest_of_the_limit() {
        // The two nested transactions count as two operations of the outer one, so each may have
        // `rest` operations. The second one always has that many.
        let rest = OPS_MAX - 2;
        let second = txn_op(vec![], puts(2 * rest).split_off(rest));
        let with_first_of = |count| vec![txn_op(puts(count), vec![]), second.clone()];

        assert_eq!(check(with_first_of(rest)), Ok(()));
        assert_eq!(check(with_first_of(rest + 1)), Err(Error::TooManyOps));
    }

    #[test]
    fn the_configured_limit_also_applies_to_comparisons() {
        let compare = vec![Compare { key: "a".into(), ..Default::default() }; OPS_MAX + 1];
        let request = TxnRequest { compare, ..Default::default() };

        assert_eq!(txn(&request, Limits::default()), Err(Error::TooManyOps));
        assert_eq!(txn(&request, Limits { txn_ops_max: OPS_MAX + 1 }), Ok(()));
    }

    #[test]
    fn transactions_have_a_bounded_depth() {
        let nested = |depth| (1..depth).fold(vec![put_op("k")], |ops, _| vec![txn_op(ops, vec![])]);

        assert_eq!(check(nested(TXN_DEPTH_MAX)), Ok(()));
        assert_eq!(check(nested(TXN_DEPTH_MAX + 1)), Err(Error::TooDeep));
    }

    #[test]
    fn too_many_operations_are_reported_before_an_empty_key() {
        let mut ops = puts(OPS_MAX + 1);
        ops.insert(0, put_op(""));

        assert_eq!(check(ops), Err(Error::TooManyOps));
    }

    #[test]
    fn an_empty_key_is_reported_before_a_duplicate() {
        let ops = vec![put_op("k"), put_op("k"), put_op("")];

        assert_eq!(check(ops), Err(Error::EmptyKey));
    }

    #[test]
    fn a_transaction_may_not_set_a_key_twice_or_both_set_and_delete_it() {
        let duplicates = [
            vec![put_op("k"), put_op("k")],
            vec![put_op("k"), delete_op("k", "")],
            vec![put_op("b"), delete_op("a", "c")],
            // The conflict may also be with either branch of a nested transaction.
            vec![put_op("k"), txn_op(vec![put_op("k")], vec![])],
            vec![delete_op("k", ""), txn_op(vec![put_op("k")], vec![])],
            vec![txn_op(vec![delete_op("k", "")], vec![]), put_op("k")],
            vec![txn_op(vec![delete_op("k", "")], vec![]), txn_op(vec![put_op("k")], vec![])],
            vec![txn_op(vec![put_op("q")], vec![put_op("k")]), txn_op(vec![put_op("k")], vec![])],
        ];

        for ops in duplicates {
            assert_eq!(check(ops.clone()), Err(Error::DuplicateKey), "{ops:?}");
        }
    }

    #[test]
    fn exclusive_or_harmless_overlaps_are_allowed() {
        let allowed = [
            // Deletions may overlap, and a range excludes its end.
            vec![delete_op("a", "c"), delete_op("b", "d"), put_op("d")],
            vec![put_op("c"), delete_op("a", "c")],
            // Only one branch of a transaction runs.
            vec![txn_op(vec![put_op("k")], vec![put_op("k")])],
            vec![txn_op(vec![put_op("k")], vec![delete_op("k", "")])],
            vec![txn_op(vec![delete_op("k", "")], vec![put_op("k")])],
            // As in etcd, these conflicts are not detected.
            vec![txn_op(vec![put_op("k")], vec![]), txn_op(vec![delete_op("k", "")], vec![])],
            vec![put_op("b"), delete_op("a", "\0")],
            vec![put_op("b"), delete_op("b", "a")],
        ];

        for ops in allowed {
            assert_eq!(check(ops.clone()), Ok(()), "{ops:?}");
        }
    }

    /// A key with a shared counter, which each comparison increments.
    #[derive(PartialEq, Eq)]
    struct Counted<'c>(u32, &'c std::cell::Cell<u32>);

    impl Ord for Counted<'_> {
        fn cmp(&self, other: &Self) -> std::cmp::Ordering {
            self.1.update(|count| count + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted<'_> {
        fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    #[expect(clippy::mutable_key_type, reason = "the counter does not affect the order")]
    fn a_union_moves_only_the_keys_of_the_smaller_set() {
        let comparisons = std::cell::Cell::new(0);
        let one = |key| BTreeSet::from([Counted(key, &comparisons)]);
        let nested: BTreeSet<_> = (2..5_000).map(|key| Counted(key, &comparisons)).collect();

        comparisons.set(0);
        let inner = union(nested, one(1));
        let outer = union(one(0), inner);

        // Moving the large set, from either side, would need thousands of comparisons.
        assert_eq!(outer.len(), 5_000);
        assert!(comparisons.get() < 100, "{comparisons:?}");
    }

    /// A naive model of [`Writes`], which lists the puts and the deletions of some operations.
    #[derive(Default)]
    struct NaiveWrites<'r> {
        keys: Vec<&'r [u8]>,
        deletions: Vec<&'r DeleteRangeRequest>,
    }

    impl<'r> NaiveWrites<'r> {
        /// Checks every key at every level. Returns `None` for a conflict.
        fn of(ops: &'r [RequestOp]) -> Option<Self> {
            let mut all = Self::default();
            for op in ops {
                let Some(Request::RequestDeleteRange(request)) = &op.request else { continue };
                all.deletions.push(request);
            }

            for op in ops {
                let Some(Request::RequestTxn(request)) = &op.request else { continue };
                let success = Self::of(&request.success)?;
                let failure = Self::of(&request.failure)?;
                let only_failure = failure.keys.iter().filter(|key| !success.keys.contains(key));
                success.keys.iter().chain(only_failure).try_for_each(|key| all.set(key))?;
                all.deletions.extend(success.deletions.into_iter().chain(failure.deletions));
            }

            for op in ops {
                let Some(Request::RequestPut(request)) = &op.request else { continue };
                all.set(&request.key)?;
            }
            Some(all)
        }

        fn set(&mut self, key: &'r [u8]) -> Option<()> {
            let is_deleted = self.deletions.iter().any(|request| match &request.range_end[..] {
                [] => request.key == key,
                end => &request.key[..] <= key && key < end,
            });
            let is_duplicate = is_deleted || self.keys.contains(&key);
            self.keys.push(key);
            (!is_duplicate).then_some(())
        }
    }

    /// Generates puts and deletions of a few keys, in transactions up to three levels deep.
    fn nested_writes() -> impl Strategy<Value = Vec<RequestOp>> {
        const KEYS: &[&str] = &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        let key = || prop::sample::select(KEYS);
        let write = prop_oneof![
            4 => key().prop_map(put_op),
            1 => key().prop_map(|key| delete_op(key, "")),
            1 => (key(), key()).prop_map(|(key, range_end)| delete_op(key, range_end)),
        ];

        let any = write.prop_recursive(3, 12, 3, |inner| {
            let branch = || prop::collection::vec(inner.clone(), 0..3);
            (branch(), branch()).prop_map(|(success, failure)| txn_op(success, failure))
        });
        prop::collection::vec(any, 1..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn the_check_finds_the_same_conflicts_as_a_naive_one(ops in nested_writes()) {
            let is_accepted = Writes::of(&ops).is_ok();
            let is_accepted_by_model = NaiveWrites::of(&ops).is_some();

            prop_assert_eq!(is_accepted, is_accepted_by_model);
        }
    }

    /// Returns whether a deletion with these fields removes `key`.
    fn deletes((start, range_end): (&str, &str), key: &str) -> bool {
        if range_end.is_empty() { key == start } else { start <= key && key < range_end }
    }

    /// Asserts that the set of `ranges`, added in this order, contains exactly their keys.
    fn assert_union(ranges: &[(&str, &str)]) {
        let mut set = Spans::default();
        for (start, range_end) in ranges {
            set.add(start.as_bytes(), range_end.as_bytes());
        }

        for key in ["a", "b", "bb", "c", "d", "e", "f", "g", "h", "hh", "z"] {
            let expected = ranges.iter().any(|range| deletes(*range, key));
            assert_eq!(set.contain(key.as_bytes()), expected, "{key} in {ranges:?}");
        }
    }

    #[test]
    fn the_union_of_spans_does_not_depend_on_their_order() {
        // The `key` and `range_end` of deletions that touch, overlap or contain each other.
        let ranges =
            [("b", "d"), ("d", "f"), ("c", ""), ("d", ""), ("h", ""), ("a", "b"), ("g", "z")];

        // Each bit of `subset` selects one range. Each stride visits all ranges in another order.
        for subset in 0_u32..1 << ranges.len() {
            for stride in [1, 3, 5] {
                let order = (0..ranges.len()).map(|step| step * stride % ranges.len());
                let selected = order.filter(|index| subset >> index & 1 == 1);
                let selected: Vec<_> = selected.map(|index| ranges[index]).collect();

                assert_union(&selected);
            }
        }
    }
}
