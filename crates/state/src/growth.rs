//! The operations that add data, and an estimate of the memory that they add.
//!
//! An alarm rejects exactly the operations whose growth is not 0. That set is part of the state
//! machine, and must not change. The amounts only pace a member's own proposals.

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_store::Reader;

use crate::{Entry, Operation};

/// The default limit on the size of a request, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;

/// The overhead of a version or a message.
const ITEM_BYTES: usize = 200;

/// The memory of a lease or a topic.
const CONTAINER_BYTES: usize = 1024;

/// The pairs for which a sorted read allocates memory, even if its limit is lower.
const SORTED_PAIRS: i64 = 1024;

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
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => 0,
        }
    }

    /// Returns an estimate of the most pairs that the entry's range reads can return.
    #[must_use]
    pub fn reply_pairs(&self, store: &Reader) -> usize {
        if let Operation::Txn(txn) = &self.operation { reply_pairs(txn, store) } else { 0 }
    }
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

/// Estimates the pairs that a transaction reads from ranges. Deletes return each key only once.
fn reply_pairs(txn: &TxnRequest, store: &Reader) -> usize {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) if !range.range_end.is_empty() && !range.count_only => {
            let limit = if 0 < range.limit { range.limit.max(SORTED_PAIRS) } else { i64::MAX };
            let status = store.status();
            let keys = if 0 < range.revision { status.versions } else { status.keys };
            usize::try_from(limit.min(keys)).unwrap_or(usize::MAX)
        }
        Some(Request::RequestTxn(txn)) => reply_pairs(txn, store),
        Some(
            Request::RequestRange(_) | Request::RequestPut(_) | Request::RequestDeleteRange(_),
        )
        | None => 0,
    };
    let pairs = txn.success.iter().chain(&txn.failure).map(of_operation);
    pairs.fold(0, usize::saturating_add).min(1 << 20)
}
