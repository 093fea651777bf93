//! The request that creates one revision of the target.

use std::ops::Range;

use bytes::Bytes;
use quorate_client::{Condition, DeleteOptions, Operand, Operation, RangeOptions, Relation, Txn};

use super::Stop;
use super::side::Side;
use crate::cli::kv::bulk::change::Change;
use crate::cli::kv::bulk::pager::key_after;

/// The default limit of etcd and quorate on the operations or conditions of a transaction.
pub(super) const OPERATIONS_MAX: usize = 128;

/// The largest range that is deleted under conditions. quorate limits the work of a transaction.
const TXN_RANGE_KEYS_MAX: usize = 100_000;

/// Returns a transaction with the conditions for applying `changes` after the target's `revision`.
///
/// The keys must be unchanged since then, which rejects duplicates and protects foreign writes.
/// The `previous` changes must have created that revision, which orders concurrent requests.
pub(super) fn guard(changes: &[Change], previous: &[Change], revision: i64) -> Txn {
    // A deletion leaves no revision to compare, so a put is the better proof of the order.
    let order = match previous.iter().find(|change| change.is_put()) {
        Some(put) => Some(Condition::mod_revision_is(put.key().clone(), revision)),
        None => previous.first().map(|delete| Condition::is_missing(delete.key().clone())),
    };
    let unchanged = changes.iter().map(|change| {
        Condition::new(change.key().clone(), Relation::Less, Operand::ModRevision(revision + 1))
    });

    let conditions = order.into_iter().chain(unchanged);
    Txn::new().when(conditions.take(OPERATIONS_MAX))
}

/// A request for more changes than a transaction can list.
pub(super) enum Bulk {
    /// The revocation of a lease that has exactly the deleted keys.
    Revoke(i64),
    /// The deletion of one range that is too large for a transaction.
    Delete { start: Bytes, end: Bytes },
    /// A transaction in which ranges replace the deletions of adjacent keys.
    Txn(Vec<Operation>),
}

impl Bulk {
    /// Finds the revocation or the range deletions that cause `changes` at the target's `revision`.
    pub(super) async fn plan(
        target: &Side,
        revision: i64,
        changes: &[Change],
    ) -> Result<Self, Stop> {
        let put_keys: Vec<_> =
            changes.iter().filter(|change| change.is_put()).map(Change::key).collect();
        let mut operations = Vec::new();

        // A run is either one put, or deletions in key order. Each step below consumes the leading
        // changes of a run that one operation can express.
        for mut run in changes.chunk_by(are_ordered_deletions) {
            while let Some(first) = run.first() {
                // Past the default limit, no further reads are spent on the search for ranges.
                let length = if operations.len() < OPERATIONS_MAX {
                    range_length(target, revision, run, &put_keys).await?
                } else {
                    1
                };
                let start = first.key().clone();
                let end = key_after(run[length - 1].key());

                let is_one_range = length == changes.len();
                if is_one_range && length > TXN_RANGE_KEYS_MAX {
                    return Ok(Self::Delete { start, end });
                }

                // If the whole write deletes scattered keys, their lease may have ended.
                let is_scattered = run.len() == changes.len() && !is_one_range;
                let lease = if is_scattered { lease_of_exactly(target, run).await? } else { None };
                if let Some(id) = lease {
                    return Ok(Self::Revoke(id));
                }

                if length == 1 {
                    operations.push(first.operation());
                } else {
                    operations.push(Operation::delete(start, DeleteOptions::new().until(end)));
                }
                run = &run[length..];
            }
        }

        Ok(Self::Txn(operations))
    }
}

/// Returns whether two consecutive changes may come from the deletion of one range.
fn are_ordered_deletions(first: &Change, second: &Change) -> bool {
    let are_deletions = !first.is_put() && !second.is_put();
    are_deletions && first.key() < second.key()
}

/// Returns the number of leading `deletions` that have no other key between them, at least 1.
///
/// The other keys are those of the target at `revision`, and the `put_keys` of the same write.
async fn range_length(
    target: &Side,
    revision: i64,
    deletions: &[Change],
    put_keys: &[&Bytes],
) -> Result<usize, Stop> {
    // The answer lies in `low..=high`. The binary search starts with the usual case, in which all
    // deletions form one range.
    let mut low = 1;
    let mut high = deletions.len();
    let mut length = high;

    while low < high {
        let range = deletions[0].key().clone()..key_after(deletions[length - 1].key());
        let count = count_keys(target, revision, &range).await?;

        let has_only_deleted_keys = usize::try_from(count) == Ok(length);
        if has_only_deleted_keys && !put_keys.iter().any(|&key| range.contains(key)) {
            low = length;
        } else {
            high = length - 1;
        }
        length = (low + high).div_ceil(2);
    }

    Ok(low)
}

/// Returns the number of keys that the target has in this range at `revision`.
async fn count_keys(target: &Side, revision: i64, range: &Range<Bytes>) -> Result<i64, Stop> {
    let options = RangeOptions::new().until(range.end.clone()).revision(revision).count_only();
    let read = target.call(async |client| client.get(range.start.clone(), options.clone()).await);

    Ok(read.await?.count)
}

/// Returns the lease that has the keys of `deletions` and no others.
async fn lease_of_exactly(target: &Side, deletions: &[Change]) -> Result<Option<i64>, Stop> {
    let first_key = deletions[0].key();
    let read = target.call(async |client| client.get(first_key.clone(), RangeOptions::new()).await);
    let id = read.await?.kvs.first().map_or(0, |kv| kv.lease);
    if id == 0 {
        return Ok(None);
    }

    let read = target.call(async |client| client.lease_time_to_live(id, true).await);
    let mut lease_keys = read.await?.keys;
    lease_keys.sort();

    let has_same_keys = lease_keys.iter().eq(deletions.iter().map(Change::key));
    Ok(if has_same_keys { Some(id) } else { None })
}
