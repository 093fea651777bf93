//! The operations that add data, and estimates of an entry's growth.
//!
//! An alarm rejects exactly the operations whose growth is not 0. That set is part of the state
//! machine, and must not change. The amounts only pace or refuse a member's own proposals.

use quorate_proto::entry::Increment;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::AppendRequest;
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
            Operation::Put(put) => NewVersion::of_put(put).growth(),
            Operation::Txn(txn) => txn_growth(txn),
            Operation::LeaseGrant(_) | Operation::NewLease(_) | Operation::CreateTopic(_) => {
                CONTAINER_BYTES
            }
            Operation::LeasedTxn(leased) => CONTAINER_BYTES + txn_growth(&leased.txn),
            Operation::Increment(Increment { request, .. }) => {
                NewVersion::of_counter(&request.key, request.ttl).growth()
            }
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
        let large_bytes = |version: NewVersion<'_>| {
            if inline_bytes_max < version.value_bytes { version.value_bytes } else { 0 }
        };

        let large_values = match self.write() {
            Some(Write::Put(put)) => large_bytes(NewVersion::of_put(put)),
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

/// The version that a put or an increment adds.
#[derive(Clone, Copy)]
struct NewVersion<'a> {
    key: &'a [u8],
    /// An upper bound on the length of the value.
    value_bytes: usize,
    /// True if the write may create a lease.
    has_ttl: bool,
}

impl<'a> NewVersion<'a> {
    fn of_put(put: &'a PutRequest) -> Self {
        // With `ignore_value`, a small request copies a value of unknown size.
        let value_bytes = if put.ignore_value { REQUEST_BYTES_MAX } else { put.value.len() };
        Self { key: &put.key, value_bytes, has_ttl: false }
    }

    fn of_counter(key: &'a [u8], ttl: i64) -> Self {
        Self { key, value_bytes: COUNTER_BYTES_MAX, has_ttl: ttl != 0 }
    }

    fn growth(self) -> usize {
        // The version, the leaf, a fence and a lease can each hold the key.
        let key_bytes = 4 * self.key.len();
        let lease_bytes = if self.has_ttl { CONTAINER_BYTES } else { 0 };

        VERSION_BYTES + key_bytes + self.value_bytes + lease_bytes
    }
}

fn txn_growth(txn: &TxnRequest) -> usize {
    sum_of_puts(txn, &|version| version.growth())
}

/// Sums a size over the puts and increments of the larger branch. As in etcd, the comparisons do
/// not matter.
fn sum_of_puts(txn: &TxnRequest, size: &impl Fn(NewVersion<'_>) -> usize) -> usize {
    sum_of_branch(&txn.success, size).max(sum_of_branch(&txn.failure, size))
}

fn sum_of_branch(branch: &[RequestOp], size: &impl Fn(NewVersion<'_>) -> usize) -> usize {
    let mut total: usize = 0;
    for operation in branch {
        let bytes = match &operation.request {
            Some(Request::RequestPut(put)) => size(NewVersion::of_put(put)),
            Some(Request::RequestExpiringPut(put)) => {
                size(NewVersion { key: &put.key, value_bytes: put.value.len(), has_ttl: true })
            }
            Some(Request::RequestIncrement(increment)) => {
                size(NewVersion::of_counter(&increment.key, increment.ttl))
            }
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
            Some(
                Request::RequestRange(_)
                | Request::RequestExpiringPut(_)
                | Request::RequestIncrement(_)
                | Request::RequestDeleteRange(_),
            )
            | None => 0,
        };
    }
    count
}
