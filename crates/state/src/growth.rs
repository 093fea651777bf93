//! The operations that add data, and estimates of an entry's growth and work.
//!
//! An alarm rejects exactly the operations whose growth is not 0. That set is part of the state
//! machine, and must not change. The amounts only pace or refuse a member's own proposals.

use quorate_proto::entry::LeasedTxn;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_store::{Cost, Reader, is_short_txn};

use crate::tasks::Usage;
use crate::{Entry, Operation};

/// The default limit on the size of a request, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;

/// The overhead of a version or a message.
const ITEM_BYTES: usize = 200;

/// The memory of a lease or a topic.
const CONTAINER_BYTES: usize = 1024;

/// The steps that are added for each range of a transaction. Pending writes may fill a range after
/// it was measured, so few ranges may be pending at once, even if they are empty.
const RANGE_STEPS: u64 = 1024;

/// The steps that a transaction may need in any store, and for each key of the store. The first
/// are several seconds of work, during which no member applies anything else.
const TXN_STEPS_MAX: u64 = 1 << 28;
const KEY_STEPS_MAX: u64 = 64;

impl Entry {
    /// Returns the estimated memory that the entry adds, or 0 if it is accepted during an alarm.
    #[must_use]
    pub fn growth(&self) -> usize {
        match &self.operation {
            Operation::Put(put) => of_put(put),
            Operation::Txn(txn) => of_txn(txn),
            Operation::LeaseGrant(_) | Operation::NewLease(_) | Operation::CreateTopic(_) => {
                CONTAINER_BYTES
            }
            Operation::LeasedTxn(leased) => CONTAINER_BYTES + of_txn(&leased.txn),
            Operation::Append(append) => {
                append.messages.iter().map(|body| ITEM_BYTES + body.len()).sum()
            }
            // Operators must be able to log in and revoke rights during an alarm.
            Operation::Auth(_)
            | Operation::DeleteRange(_)
            | Operation::Compact(_)
            | Operation::LeaseRevoke(_)
            | Operation::Expire(_)
            | Operation::DeleteTopic(_)
            | Operation::Take(_)
            | Operation::TakeWait(_)
            | Operation::Ack(_)
            | Operation::Redeliver(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::ClockJump(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => 0,
        }
    }

    /// Returns the estimated cost of the entry. It is 0 if the entry accesses only a few keys.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the size of a request limits the others")]
    pub fn cost(&self, store: &Reader) -> Cost {
        match &self.operation {
            Operation::Txn(txn) | Operation::LeasedTxn(LeasedTxn { txn, .. })
                if !is_short_txn(txn) =>
            {
                let cost = store.cost_of_txn(txn);
                Cost { steps: cost.steps.saturating_add(RANGE_STEPS * ranges(txn)), ..cost }
            }
            Operation::DeleteRange(delete) if !delete.range_end.is_empty() => {
                store.cost_of_delete_range(delete)
            }
            Operation::LeaseRevoke(revoke) => store.cost_of_revoke(revoke.id),
            _ => Cost::default(),
        }
    }

    /// Returns whether the entry may copy several values, and so add far more than one request.
    #[must_use]
    pub fn copies_values(&self) -> bool {
        matches!(&self.operation, Operation::Txn(txn) if 1 < kept_values(txn))
    }
}

/// Returns whether an entry would stall the cluster for longer than any client waits.
#[must_use]
pub fn is_too_slow(cost: Cost, store: &Reader) -> bool {
    let excess = cost.steps.saturating_sub(TXN_STEPS_MAX);
    0 < excess && store.status().keys.unsigned_abs() < excess / KEY_STEPS_MAX
}

/// Returns whether a transaction may copy `bytes` of values. Each of the `members` may admit one
/// at the same time, and together they may exceed the quota by a quarter.
#[must_use]
pub fn can_copy(usage: Usage, bytes: u64, members: u64) -> bool {
    let available = usage.limit.saturating_add(usage.limit / 4).saturating_sub(usage.used());
    bytes <= REQUEST_BYTES_MAX as u64 || bytes.saturating_mul(members) <= available
}

/// Returns whether a grantee may have another lease, if its leases without keys use `empty_bytes`.
/// They may use as much as a compaction would leave free. A lease with keys is ordinary data.
#[must_use]
pub fn can_grant(usage: Usage, empty_bytes: u64) -> bool {
    empty_bytes <= usage.limit.saturating_add(usage.history).saturating_sub(usage.used())
}

fn of_put(put: &PutRequest) -> usize {
    // With `ignore_value`, a small request copies a value of unknown size.
    let value = if put.ignore_value { REQUEST_BYTES_MAX } else { put.value.len() };
    // The version, the leaf, a fence and a lease can each hold the key.
    ITEM_BYTES + 4 * put.key.len() + value
}

/// Returns the growth of the larger branch. As in etcd, the comparisons do not matter.
fn of_txn(txn: &TxnRequest) -> usize {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestPut(put)) => of_put(put),
        Some(Request::RequestTxn(txn)) => of_txn(txn),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    };
    let of_branch =
        |branch: &[RequestOp]| branch.iter().map(of_operation).fold(0, usize::saturating_add);
    of_branch(&txn.success).max(of_branch(&txn.failure))
}

/// Counts the ranges in all comparisons and branches of a transaction.
fn ranges(txn: &TxnRequest) -> u64 {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => u64::from(!range.range_end.is_empty()),
        Some(Request::RequestTxn(txn)) => ranges(txn),
        // A key is deleted only once, so the work of its put has already paced its deletion.
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => 0,
    };
    let compared = txn.compare.iter().map(|compare| u64::from(!compare.range_end.is_empty()));
    txn.success.iter().chain(&txn.failure).map(of_operation).chain(compared).sum()
}

/// Counts the puts with `ignore_value` in all branches of a transaction.
fn kept_values(txn: &TxnRequest) -> usize {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestPut(put)) => usize::from(put.ignore_value),
        Some(Request::RequestTxn(txn)) => kept_values(txn),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(of_operation).sum()
}
