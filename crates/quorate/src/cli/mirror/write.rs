//! The request that creates one revision of the target.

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
    let order = match previous.iter().find(|change| change.is_put()) {
        Some(put) => Some(Condition::mod_revision_is(put.key().clone(), revision)),
        None => previous.first().map(|delete| Condition::is_missing(delete.key().clone())),
    };
    let unchanged = changes.iter().map(|change| {
        Condition::new(change.key().clone(), Relation::Less, Operand::ModRevision(revision + 1))
    });
    Txn::new().when(order.into_iter().chain(unchanged).take(OPERATIONS_MAX))
}

/// A request for more changes than a transaction can list.
pub(super) enum Bulk {
    Revoke(i64),
    Delete { start: Bytes, end: Bytes },
    Txn(Vec<Operation>),
}

impl Bulk {
    /// Finds the revocation or the range deletions that cause `changes` at the target's `revision`.
    pub(super) async fn plan(
        target: &Side,
        revision: i64,
        changes: &[Change],
    ) -> Result<Self, Stop> {
        let puts: Vec<_> = changes.iter().filter(|c| c.is_put()).map(Change::key).collect();
        let mut operations = Vec::new();
        for mut run in changes.chunk_by(|a, b| !a.is_put() && !b.is_put() && a.key() < b.key()) {
            while let Some(first) = run.first() {
                let length = if operations.len() < OPERATIONS_MAX {
                    range_length(target, revision, run, &puts).await?
                } else {
                    1
                };
                let (start, end) = (first.key().clone(), key_after(run[length - 1].key()));
                if length == changes.len() && length > TXN_RANGE_KEYS_MAX {
                    return Ok(Self::Delete { start, end });
                }
                if run.len() == changes.len()
                    && length < run.len()
                    && let Some(id) = lease_of_exactly(target, run).await?
                {
                    return Ok(Self::Revoke(id));
                }
                operations.push(match length {
                    1 => first.operation(),
                    _ => Operation::delete(start, DeleteOptions::new().until(end)),
                });
                run = &run[length..];
            }
        }
        Ok(Self::Txn(operations))
    }
}

/// Returns the number of leading `deletions` that have no other key between them, at least 1.
async fn range_length(
    target: &Side,
    revision: i64,
    deletions: &[Change],
    puts: &[&Bytes],
) -> Result<usize, Stop> {
    let (mut low, mut high) = (1, deletions.len());
    // The search starts with the usual case, in which all deletions form one range.
    let mut length = high;
    while low < high {
        let keys = deletions[0].key().clone()..key_after(deletions[length - 1].key());
        let options = RangeOptions::new().until(keys.end.clone()).revision(revision).count_only();
        let read =
            target.call(async |client| client.get(keys.start.clone(), options.clone()).await);
        let count = usize::try_from(read.await?.count);
        if count == Ok(length) && !puts.iter().any(|&key| keys.contains(key)) {
            low = length;
        } else {
            high = length - 1;
        }
        length = (low + high).div_ceil(2);
    }
    Ok(low)
}

/// Returns the lease that has the keys of `deletions` and no others.
async fn lease_of_exactly(target: &Side, deletions: &[Change]) -> Result<Option<i64>, Stop> {
    let key = deletions[0].key();
    let first = target.call(async |client| client.get(key.clone(), RangeOptions::new()).await);
    let Some(id) = first.await?.kvs.first().map(|kv| kv.lease).filter(|&id| id != 0) else {
        return Ok(None);
    };
    let mut keys =
        target.call(async |client| client.lease_time_to_live(id, true).await).await?.keys;
    keys.sort();
    Ok(keys.iter().eq(deletions.iter().map(Change::key)).then_some(id))
}
