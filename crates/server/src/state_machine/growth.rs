//! The commands that add data, and an estimate of the memory that they add.
//!
//! An alarm rejects exactly the commands whose growth is not 0. That set is part of the state
//! machine, and must not change. The amounts only pace a member's own proposals.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_store::{CommandLimits, Reader};

use crate::ServerConfig;

/// The overhead of a version or a message.
const ITEM_BYTES: usize = 200;

/// The memory of a lease or a topic.
const CONTAINER_BYTES: usize = 1024;

/// The pairs for which a sorted read allocates memory, even if its limit is lower.
const SORTED_PAIRS: i64 = 1024;

/// Returns whether an encoded command adds data.
pub(super) fn is_growing(body: &Bytes) -> bool {
    if quorate_queue::is_command(body) {
        quorate_queue::Command::decode(body).is_ok_and(|command| 0 < of_queue(&command))
    } else {
        quorate_store::Command::decode(body).is_ok_and(|command| 0 < of_store(&command))
    }
}

pub(super) fn of_store(command: &quorate_store::Command) -> usize {
    use quorate_store::Command;
    match command {
        Command::Put(put) => of_put(put),
        Command::Txn(txn) => of_txn(txn),
        Command::LeaseGrant(_) => CONTAINER_BYTES,
        Command::NewLease(new) => CONTAINER_BYTES + new.txn.as_ref().map_or(0, of_txn),
        Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke(_)
        | Command::Expire(_) => 0,
    }
}

pub(super) fn of_queue(command: &quorate_queue::Command) -> usize {
    use quorate_queue::Command;
    match command {
        Command::CreateTopic(_) => CONTAINER_BYTES,
        Command::Append(append) => append.messages.iter().map(|body| ITEM_BYTES + body.len()).sum(),
        Command::DeleteTopic(_)
        | Command::Take(_)
        | Command::TakeWait(_)
        | Command::Ack(_)
        | Command::Redeliver(_) => 0,
    }
}

fn of_put(put: &PutRequest) -> usize {
    // With `ignore_value`, a small request copies a value of unknown size.
    let value = if put.ignore_value { ServerConfig::REQUEST_BYTES_MAX } else { put.value.len() };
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
pub(super) fn reply_pairs(txn: &TxnRequest, store: &Reader) -> usize {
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
    pairs.fold(0, usize::saturating_add).min(CommandLimits::STANDARD.keys_max)
}
