//! Writes many keys in batches.
//!
//! **Invariant:** a key is written only if it is still in the state that the caller has seen. Each
//! key has its own condition, so one conflict does not prevent the other writes. If a value leaves
//! no room for its condition in a request, the key is checked just before its put instead.

use bytes::Bytes;
use indicatif::ProgressBar;
use quorate_client::message::response_op::Response;
use quorate_client::message::{KeyValue, ResponseOp};
use quorate_client::{
    Client, Code, Condition, DeleteOptions, Error, ErrorKind, Operand, Operation, PutOptions,
    RangeOptions, Relation, Txn,
};

use super::change::Change;
use super::{keys, progress};
use crate::cli::failure::Failure;
use crate::cli::output::{Style, cell};
use crate::cli::size_limit::exceeds_limit;
use crate::output::note;

/// The number of keys in a batch. With its nested transactions, it fits the default limits of etcd.
const BATCH_KEYS_MAX: usize = 100;

/// The size of a batch, which is below etcd's default limit on a request.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The maximum number of keys that a command lists on stderr.
pub(super) const LISTED_MAX: usize = 20;

/// The exit status if keys were skipped, but nothing failed.
const EXIT_CONFLICT: u8 = 3;

/// A change with its condition.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) change: Change,
    /// The revision of the key's last change, or 0 if it must be missing. `None` accepts any state,
    /// but leaves the key alone if the write would change nothing, so that no watcher wakes.
    pub(super) expected: Option<i64>,
}

impl Write {
    pub(super) fn key(&self) -> &Bytes {
        self.change.key()
    }

    /// Returns the bytes of the keys and the value in [`Self::operation`].
    fn bytes(&self) -> usize {
        // The key appears three times. Without an expected revision, a condition has the value too.
        let value_bytes = self.change.bytes() - self.key().len();
        let copies = if self.expected.is_some() { 1 } else { 2 };
        3 * self.key().len() + copies * value_bytes
    }

    /// Returns the operation that writes the key if its condition holds, and otherwise reads it.
    fn operation(&self) -> Operation {
        let write = self.change.operation();
        let Some(revision) = self.expected else {
            return Operation::txn(Txn::new().when(self.is_in_effect()).or_else([write]));
        };

        let is_unchanged = Condition::mod_revision_is(self.key().clone(), revision);
        let read = Operation::get(self.key().clone(), RangeOptions::new());
        Operation::txn(Txn::new().when([is_unchanged]).and_then([write]).or_else([read]))
    }

    /// Returns the conditions under which this write would change nothing.
    fn is_in_effect(&self) -> Vec<Condition> {
        match self.change.clone() {
            Change::Put { key, value, lease } => vec![
                Condition::value_is(key.clone(), value),
                Condition::new(key, Relation::Equal, Operand::Lease(lease)),
            ],
            Change::Delete(key) => vec![Condition::is_missing(key)],
        }
    }

    /// Returns whether the key has this write's value after the operation.
    fn is_done(&self, response: &ResponseOp) -> bool {
        // Only a write with a condition has a nested transaction.
        let Some(Response::ResponseTxn(txn)) = &response.response else { return true };
        if txn.succeeded || self.expected.is_none() {
            return true;
        }

        // An interrupted earlier run may have written the same value, which is no conflict.
        let read = txn.responses.first().and_then(|read| read.response.as_ref());
        let Some(Response::ResponseRange(range)) = read else { return false };
        self.is_needless(range.kvs.first())
    }

    /// Returns whether the key, as it was `found`, already has the result of this write.
    pub(super) fn is_needless(&self, found: Option<&KeyValue>) -> bool {
        match &self.change {
            // A key with the right value would still vanish with another lease.
            Change::Put { value, lease, .. } => {
                found.is_some_and(|found| found.value == value && found.lease == *lease)
            }
            Change::Delete(_) => found.is_none(),
        }
    }
}

/// The keys that were not written.
#[derive(Default)]
pub(super) struct Skipped {
    /// The keys that were not in the expected state, or whose lease has ended.
    conflicts: Sample,
    /// The keys that the cluster refused, such as for a missing permission.
    refusals: Sample,
    /// The cause of the first refusal.
    cause: Option<Failure>,
}

/// A number of keys, and the first of them.
#[derive(Default)]
struct Sample {
    count: usize,
    first: Vec<Bytes>,
}

impl Sample {
    fn add(&mut self, key: &Bytes) {
        self.count += 1;
        if self.first.len() < LISTED_MAX {
            self.first.push(key.clone());
        }
    }

    fn list(&self, label: &str) {
        for key in &self.first {
            note(&format!("{label}  {}", cell(key, Style::Plain)));
        }
    }
}

impl Skipped {
    pub(super) fn count(&self) -> usize {
        self.conflicts.count + self.refusals.count
    }

    /// Lists the keys on stderr, and fails if there are any. `reason` explains a conflict.
    pub(super) fn check(self, reason: &str) -> Result<(), Failure> {
        if self.conflicts.count == 0 {
            return self.check_refusals();
        }

        self.conflicts.list("skipped");
        let conflicts = format!("skipped {}, {reason}", keys(self.conflicts.count));
        if self.refusals.count == 0 {
            return Err(Failure::new(conflicts).with_code(EXIT_CONFLICT));
        }

        // A refusal is an error, so it determines the exit status. Conflicts are only mentioned.
        let refused = self.check_refusals();
        note(&format!("Also {conflicts}."));
        refused
    }

    /// Lists the keys that the cluster has refused on stderr, and fails if there are any.
    pub(super) fn check_refusals(&self) -> Result<(), Failure> {
        let Some((key, cause)) = self.refusals.first.first().zip(self.cause.as_ref()) else {
            return Ok(());
        };

        self.refusals.list("refused");
        Err(Failure::new(format!(
            "the cluster refused {}, first '{}': {cause}. Once that is fixed, repeat the command",
            keys(self.refusals.count),
            cell(key, Style::Plain)
        )))
    }
}

/// The progress of a command whose writes arrive in parts.
pub(super) struct Writer<'a> {
    client: &'a Client,
    bar: ProgressBar,
    skipped: Skipped,
    /// The number of keys in the next batch, at most.
    keys_max: usize,
    done: usize,
    /// The number of writes, if it is known in advance.
    total: Option<usize>,
}

impl<'a> Writer<'a> {
    /// Begins a command with `total` writes.
    pub(super) fn new(client: &'a Client, total: impl Into<Option<usize>>) -> Self {
        let total = total.into();
        let skipped = Skipped::default();
        Self { client, bar: progress("wrote"), skipped, keys_max: BATCH_KEYS_MAX, done: 0, total }
    }

    /// Applies the next part in order. The error of one key does not stop the others.
    pub(super) async fn apply(&mut self, mut remaining: &[Write]) -> Result<(), Failure> {
        while let Some(first) = remaining.first() {
            let (batch, later) = remaining.split_at(batch_length(remaining, self.keys_max));
            match send(self.client, batch).await {
                Ok(conflicts) => {
                    conflicts.iter().for_each(|key| self.skipped.conflicts.add(key));
                    // A member's limit may have caused a reduction, so the batches regrow slowly.
                    self.keys_max = BATCH_KEYS_MAX.min(self.keys_max + 1);
                }
                Err(error) if !may_concern_one_key(&error) => {
                    self.bar.finish_and_clear();
                    return Err(stopped_at(first.key(), self.done, self.total, error));
                }
                // Halve the batch until it succeeds, or has only the key that causes the error.
                Err(_) if batch.len() > 1 => {
                    self.keys_max = batch.len() / 2;
                    continue;
                }
                // From here on, the batch has a single key.
                Err(error) if has_lease_ended(&error) => self.skipped.conflicts.add(first.key()),
                Err(error) => {
                    self.skipped.refusals.add(first.key());
                    self.skipped.cause.get_or_insert_with(|| error.into());
                }
            }

            remaining = later;
            self.done += batch.len();
            self.bar.inc(batch.len().try_into().unwrap_or(0));
        }

        Ok(())
    }

    /// Returns the number of keys that have the result of their write.
    pub(super) fn written(&self) -> usize {
        self.done - self.skipped.count()
    }

    pub(super) fn finish(self) -> Skipped {
        self.bar.finish_and_clear();
        self.skipped
    }
}

/// Returns the failure for an error that ends the command after `done` of `total` keys.
fn stopped_at(key: &[u8], done: usize, total: Option<usize>, error: Error) -> Failure {
    let progress = total.map_or_else(|| keys(done), |total| format!("{done} of {}", keys(total)));
    Failure::new(format!(
        "stopped at the key '{}', after {progress}: {}. Once that is fixed, repeat the command",
        cell(key, Style::Plain),
        Failure::from(error)
    ))
}

/// Returns the number of leading writes that fit into one request, and at least 1.
fn batch_length(writes: &[Write], keys_max: usize) -> usize {
    let mut length = 0;
    let mut bytes = 0;
    for write in writes.iter().take(keys_max) {
        bytes += write.bytes();
        if bytes > BATCH_BYTES_MAX {
            break;
        }
        length += 1;
    }

    length.max(1)
}

/// Sends one batch, and returns the keys that have a conflict.
async fn send(client: &Client, batch: &[Write]) -> Result<Vec<Bytes>, Error> {
    let txn = Txn::new().and_then(batch.iter().map(Write::operation));
    let mut result = client.txn(txn).await;

    // A user who may only write these keys cannot compare them, but can still replace them.
    let accepts_any_state = batch.iter().all(|write| write.expected.is_none());
    if accepts_any_state && result.as_ref().is_err_and(is_denied) {
        let writes = batch.iter().map(|write| write.change.operation());
        result = client.txn(Txn::new().and_then(writes)).await;
    }

    // A value at the size limit leaves no space for the transaction around it.
    if let [write] = batch
        && result.as_ref().is_err_and(exceeds_limit)
    {
        return send_bare(client, write).await;
    }

    let responses = result?.responses;
    let mut conflicts = Vec::new();
    for (write, response) in batch.iter().zip(&responses) {
        if !write.is_done(response) {
            conflicts.push(write.key().clone());
        }
    }

    Ok(conflicts)
}

/// Sends one write without a transaction, so that the request is as small as the original one.
/// Returns the key if it has a conflict. The check and the write are not atomic.
async fn send_bare(client: &Client, write: &Write) -> Result<Vec<Bytes>, Error> {
    let found = match client.get(write.key().clone(), RangeOptions::new()).await {
        Ok(mut response) => response.kvs.pop(),
        Err(error) if write.expected.is_none() && is_denied(&error) => None,
        Err(error) => return Err(error),
    };
    if write.is_needless(found.as_ref()) {
        return Ok(Vec::new());
    }

    // As in `expected`, revision 0 stands for a missing key.
    let revision = found.map_or(0, |found| found.mod_revision);
    if write.expected.is_some_and(|expected| revision != expected) {
        return Ok(vec![write.key().clone()]);
    }

    match write.change.clone() {
        Change::Put { key, value, lease } => {
            client.put(key, value, PutOptions::new().lease(lease)).await?;
        }
        Change::Delete(key) => {
            client.delete(key, DeleteOptions::new()).await?;
        }
    }

    Ok(Vec::new())
}

/// Returns whether one key may be the cause, or a member has lower limits than the default.
fn may_concern_one_key(error: &Error) -> bool {
    is_denied(error) || has_lease_ended(error) || exceeds_limit(error)
}

fn is_denied(error: &Error) -> bool {
    error.code() == Some(Code::PermissionDenied)
}

fn has_lease_ended(error: &Error) -> bool {
    error.kind() == Some(ErrorKind::LeaseNotFound)
}
