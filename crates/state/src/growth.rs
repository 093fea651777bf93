//! The operations that add data, and estimates of an entry's growth.
//!
//! An alarm rejects exactly the operations whose growth is not 0. That set is part of the state
//! machine, and must not change. The amounts only pace or refuse a member's own proposals.

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::{AppendRequest, IncrementRequest};
use quorate_store::{COUNTER_BYTES_MAX, Reader, Write};

use crate::space::WriteSize;
use crate::{Entry, Operation};

/// The default limit on the size of a request, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;

/// The overhead of a version.
const VERSION_BYTES: usize = 200;

/// The overhead of a message.
const MESSAGE_BYTES: usize = 320;

/// The memory of a lease or a topic.
const CONTAINER_BYTES: usize = 1024;

impl Entry {
    /// Returns the estimated memory that the entry adds, or 0 if it is accepted during an alarm.
    #[must_use]
    pub fn growth(&self) -> usize {
        match &self.operation {
            Operation::Put(put) => put_growth(put),
            Operation::Txn(txn) => txn_growth(txn),
            Operation::LeaseGrant(_) | Operation::NewLease(_) | Operation::CreateTopic(_) => {
                CONTAINER_BYTES
            }
            Operation::LeasedTxn(leased) => CONTAINER_BYTES + txn_growth(&leased.txn),
            Operation::Increment(increment) => increment_growth(&increment.request),
            Operation::Append(append) => append_growth(append),
            Operation::Transact(request) => {
                let of_keys = request.txn.as_ref().map_or(0, txn_growth);
                of_keys.saturating_add(request.appends.iter().map(append_growth).sum())
            }

            // Consumers must be able to drain the topics during an alarm. The space for topics
            // limits the texts of their failures.
            Operation::UpdateTopic(_)
            | Operation::Extend(_)
            | Operation::Nack(_)
            | Operation::Redrive(_)
            | Operation::Purge(_)
            | Operation::Tick(_) => 0,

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
            | Operation::AckAndTake(_)
            | Operation::Redeliver(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => 0,
        }
    }

    /// Returns the bytes that the entry adds to a store whose values above `inline_bytes_max` are
    /// large.
    #[must_use]
    pub fn write_size(&self, inline_bytes_max: usize) -> WriteSize {
        let large_bytes = |put: &PutRequest| {
            let bytes = value_bytes(put);
            if inline_bytes_max < bytes { bytes } else { 0 }
        };

        let large_values = match self.write() {
            Some(Write::Put(put)) => large_bytes(put),
            Some(Write::Txn(txn)) => sum_of_puts(txn, &large_bytes),
            Some(Write::DeleteRange(_) | Write::Increment(_)) | None => 0,
        };
        WriteSize { growth: self.growth() as u64, large_values: large_values as u64 }
    }

    /// Returns whether the entry may need a value that is in a file.
    #[must_use]
    pub fn may_read_files(&self, store: &Reader) -> bool {
        self.write().is_some_and(|write| store.may_read_files(write))
    }

    /// Returns whether the entry may copy several values, and so add far more than one request.
    #[must_use]
    pub fn copies_values(&self) -> bool {
        self.client_txn().is_some_and(|txn| 1 < count_kept_values(txn))
    }
}

fn append_growth(append: &AppendRequest) -> usize {
    append.messages.iter().map(|body| MESSAGE_BYTES + body.len()).sum()
}

fn value_bytes(put: &PutRequest) -> usize {
    // With `ignore_value`, a small request copies a value of unknown size.
    if put.ignore_value { REQUEST_BYTES_MAX } else { put.value.len() }
}

fn put_growth(put: &PutRequest) -> usize {
    version_growth(&put.key, value_bytes(put))
}

fn increment_growth(increment: &IncrementRequest) -> usize {
    let lease_bytes = if increment.ttl == 0 { 0 } else { CONTAINER_BYTES };
    version_growth(&increment.key, COUNTER_BYTES_MAX) + lease_bytes
}

fn version_growth(key: &[u8], value_bytes: usize) -> usize {
    // The version, the leaf, a fence and a lease can each hold the key.
    let key_bytes = 4 * key.len();

    VERSION_BYTES + key_bytes + value_bytes
}

fn txn_growth(txn: &TxnRequest) -> usize {
    sum_of_puts(txn, &put_growth)
}

/// Sums a size over the puts of the larger branch. As in etcd, the comparisons do not matter.
fn sum_of_puts(txn: &TxnRequest, size: &impl Fn(&PutRequest) -> usize) -> usize {
    sum_of_branch(&txn.success, size).max(sum_of_branch(&txn.failure, size))
}

fn sum_of_branch(branch: &[RequestOp], size: &impl Fn(&PutRequest) -> usize) -> usize {
    let mut total: usize = 0;
    for operation in branch {
        let bytes = match &operation.request {
            Some(Request::RequestPut(put)) => size(put),
            Some(Request::RequestTxn(nested)) => sum_of_puts(nested, size),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
        };
        total = total.saturating_add(bytes);
    }
    total
}

/// Counts the puts with `ignore_value` in all branches of a transaction.
fn count_kept_values(txn: &TxnRequest) -> usize {
    let mut count = 0;
    for operation in txn.success.iter().chain(&txn.failure) {
        count += match &operation.request {
            Some(Request::RequestPut(put)) => usize::from(put.ignore_value),
            Some(Request::RequestTxn(nested)) => count_kept_values(nested),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
        };
    }
    count
}
