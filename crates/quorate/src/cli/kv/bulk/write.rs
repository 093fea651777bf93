//! Writes many keys in batches.
//!
//! **Invariant:** a key is written only if it is still in the state that the caller has seen. Each
//! key has its own condition, so one conflict does not prevent the other writes.

use bytes::Bytes;
use quorate_client::message::response_op::Response;
use quorate_client::message::{KeyValue, ResponseOp};
use quorate_client::{
    Client, Code, Condition, DeleteOptions, Error, Operation, PutOptions, RangeOptions, Txn,
};

use super::{keys, progress};
use crate::cli::failure::Failure;
use crate::cli::output::{Style, cell};
use crate::output::note;

/// The size of a batch. With its nested transactions, it fits the default limits of etcd.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The maximum number of keys that a command lists on stderr.
pub(super) const LISTED_MAX: usize = 20;

/// A change to one key.
pub(super) struct Write {
    pub(super) key: Bytes,
    /// The new value, or `None` for a deletion.
    pub(super) value: Option<Bytes>,
    pub(super) lease: i64,
    /// The revision of the key's last change, or 0 if it must be missing. `None` accepts any state.
    pub(super) expected: Option<i64>,
}

impl Write {
    fn bytes(&self) -> usize {
        // The condition and both branches name the key.
        3 * self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    fn operation(&self) -> Operation {
        let key = || self.key.clone();
        let write = match self.value.clone() {
            Some(value) => Operation::put(key(), value, PutOptions::new().lease(self.lease)),
            None => Operation::delete(key(), DeleteOptions::new()),
        };
        let Some(revision) = self.expected else { return write };
        let guarded = Txn::new().when([Condition::mod_revision_is(key(), revision)]);
        Operation::txn(
            guarded.and_then([write]).or_else([Operation::get(key(), RangeOptions::new())]),
        )
    }

    /// Returns whether the key has this write's value after the operation.
    fn is_done(&self, response: &ResponseOp) -> bool {
        let Some(Response::ResponseTxn(txn)) = &response.response else { return true };
        let is_equal = |found: Option<&KeyValue>| found.map(|kv| &kv.value) == self.value.as_ref();
        let read = txn.responses.first().and_then(|read| read.response.as_ref());
        txn.succeeded
            || matches!(read, Some(Response::ResponseRange(it)) if is_equal(it.kvs.first()))
    }
}

/// Applies the writes in order. Returns the keys that were not written because of a conflict.
pub(super) async fn apply(client: &Client, writes: &[Write]) -> Result<Vec<Bytes>, Failure> {
    let (bar, mut conflicts) = (progress("wrote"), Vec::new());
    let (mut rest, mut keys_max) = (writes, BATCH_KEYS_MAX);
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |write: &&Write| {
            bytes += write.bytes();
            bytes <= BATCH_BYTES_MAX
        };
        let (batch, later) =
            rest.split_at(rest.iter().take(keys_max).take_while(fits).count().max(1));
        match client.txn(Txn::new().and_then(batch.iter().map(Write::operation))).await {
            Ok(txn) => {
                let failed = batch.iter().zip(&txn.responses).filter(|(it, op)| !it.is_done(op));
                conflicts.extend(failed.map(|(write, _)| write.key.clone()));
                rest = later;
                keys_max = BATCH_KEYS_MAX.min(keys_max + 1);
                bar.inc(batch.len().try_into().unwrap_or(0));
            }
            Err(error) if 1 < batch.len() && needs_smaller_batch(&error) => {
                keys_max = batch.len() / 2
            }
            Err(error) if has_lease_ended(&error) => {
                conflicts.push(batch[0].key.clone());
                rest = later;
            }
            Err(error) => {
                bar.finish_and_clear();
                let (done, key) = (writes.len() - rest.len(), cell(&batch[0].key, Style::Plain));
                return Err(Failure::new(format!(
                    "stopped at the key '{key}', after {done} of {}: {}. Once that is fixed, \
                     repeat the command",
                    keys(writes.len()),
                    Failure::from(error)
                )));
            }
        }
    }
    bar.finish_and_clear();
    Ok(conflicts)
}

fn is_denied(error: &Error) -> bool {
    error.code() == Some(Code::PermissionDenied)
}

fn has_lease_ended(error: &Error) -> bool {
    error.message().is_some_and(|text| text.ends_with("requested lease not found"))
}

/// Returns whether one key may be the cause, or a member has lower limits than the default.
fn needs_smaller_batch(error: &Error) -> bool {
    let is_limit = |text: &str| {
        ["too many operations", "too large", "larger than"].map(|it| text.contains(it))
    };
    is_denied(error)
        || has_lease_ended(error)
        || error.message().is_some_and(|text| is_limit(text).contains(&true))
}

/// Lists the conflicts on stderr, and fails with the exit status 3 if there are any.
pub(super) fn check(conflicts: &[Bytes], reason: &str) -> Result<(), Failure> {
    for key in conflicts.iter().take(LISTED_MAX) {
        note(&format!("skipped  {}", cell(key, Style::Plain)));
    }
    match conflicts.len() {
        0 => Ok(()),
        count => Err(Failure::new(format!("skipped {}, {reason}", keys(count))).with_code(3)),
    }
}
