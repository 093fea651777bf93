//! The cost of an entry: its work in apply, and the memory of its reply.
//!
//! A member estimates the cost by its own state, before it proposes the entry. Admission charges it
//! together with the entry's size and [growth](crate::growth), and so lets the clients take turns.
//!
//! A retry in a session is charged too. Apply decodes its saved reply only at the proposer, and
//! only if the entry has reserved the size of that reply.
//!
//! **Invariant:** [`Entry::cost`] names every operation, so that none is free by omission.

use quorate_proto::entry::LeasedTxn;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::v1::{TakeRequest, TransactRequest};
use quorate_queue::check::MESSAGES_MAX;
use quorate_store::{Cost, Reader, WorkLimit, Write, is_short_txn};

use crate::{Entry, Operation, TopicChange};

/// The steps that are added for each range of a transaction. Pending writes may fill a range after
/// it was measured, so few ranges may be pending at once, even if they are empty.
const RANGE_STEPS: u64 = 1024;

/// The counted steps that are added for each range, so that several hundred keys may arrive before
/// the transaction is applied. The waiters of a lock arrive like that.
const RANGE_COUNTED_STEPS: u64 = 4096;

/// The steps for one change of a message's state. They let one client have three of the largest
/// batches pending, so that apply need not wait for the commit of the next one.
const MESSAGE_STEPS: u64 = 6;

/// The number of copied or hashed bytes that equal one step.
const STEP_BYTES: u64 = 256;

/// The memory of a delivery's number in a reply, together with its encoding.
const NUMBER_BYTES: u64 = 24;

/// The size of the smallest encoded pair. A message with its ID and its time is larger.
pub(crate) const ENCODED_PAIR_BYTES_MIN: u64 = 8;

/// The number of comparisons and operations whose estimate takes about a millisecond.
const SHORT_ESTIMATE_OPS_MAX: usize = 512;

/// The cost of an operation whose work and reply are small, whatever the state holds.
const SMALL: Cost =
    Cost { steps: 0, counted_steps: 0, pairs: 0, bytes: 0, copied_bytes: 0, growth: 0 };

impl Entry {
    /// Returns the estimated cost of the entry. In a session, it is either a first attempt or a
    /// retry, so the cost covers both.
    #[must_use]
    pub fn cost(&self, store: &Reader, topics: &quorate_queue::Reader) -> Cost {
        let first_attempt = match &self.operation {
            Operation::Put(put) => cost_of_write(Write::Put(put), store),
            Operation::DeleteRange(deletion) => cost_of_write(Write::DeleteRange(deletion), store),
            Operation::Txn(txn) | Operation::LeasedTxn(LeasedTxn { txn, .. }) => {
                cost_of_write(Write::Txn(txn), store)
            }
            Operation::Increment(increment) => {
                cost_of_write(Write::Increment(&increment.request), store)
            }
            Operation::LeaseRevoke(revoke) => store.cost_of_revoke(revoke.id),

            Operation::Append(append) => cost_of_messages(append.messages.len()),
            Operation::Take(take) | Operation::TakeWait(take) => cost_of_take(take, topics),
            Operation::Ack(ack) => cost_of_deliveries(&ack.deliveries),
            Operation::AckAndTake(both) => {
                cost_of_deliveries(&both.deliveries) + cost_of_take(&both.take, topics)
            }
            Operation::Extend(extend) => cost_of_deliveries(&extend.deliveries),
            Operation::Transact(request) => cost_of_transact(request, store),
            Operation::DeleteTopic(delete) => cost_of_messages(topics.message_count(&delete.topic)),
            Operation::Purge(purge) if purge.all => {
                cost_of_messages(topics.message_count(&purge.topic))
            }
            Operation::Purge(purge) => cost_of_selection(&purge.ids),

            // These pay twice, because a take may be admitted before their messages wait again.
            Operation::Nack(nack) => {
                cost_of_deliveries(&nack.deliveries) + cost_of_messages(nack.deliveries.len())
            }
            Operation::Redrive(redrive) => {
                cost_of_selection(&redrive.ids) + cost_of_selection(&redrive.ids)
            }

            // Each of these changes one record. A compaction and a new maximum age also leave work
            // for later, which the member does in bounded parts.
            Operation::Compact(_)
            | Operation::LeaseGrant(_)
            | Operation::NewLease(_)
            | Operation::CreateTopic(_)
            | Operation::UpdateTopic(_)
            | Operation::Auth(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_) => SMALL,

            // Only a member proposes these, and its own work never waits for admission.
            Operation::Expire(_)
            | Operation::Redeliver(_)
            | Operation::Tick(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => Cost::default(),
        };

        first_attempt.max(self.cost_of_retry())
    }

    /// Returns the cost of decoding the largest saved reply that the entry accepts. Only its size
    /// is known, so this assumes the smallest pairs.
    fn cost_of_retry(&self) -> Cost {
        let bytes = self.saved_bytes_max.unwrap_or(0);

        let mut pairs = bytes / ENCODED_PAIR_BYTES_MIN;
        if let Some(TopicChange::Take(take)) = self.topic_change() {
            pairs = pairs.min(u64::from(take.max).clamp(1, MESSAGES_MAX as u64));
        }
        Cost { steps: pairs + bytes / STEP_BYTES, pairs, copied_bytes: bytes, ..SMALL }
    }

    /// Returns whether the entry's transaction has too many operations for a quick estimate.
    #[must_use]
    pub fn has_large_txn(&self) -> bool {
        self.txn().is_some_and(|txn| SHORT_ESTIMATE_OPS_MAX < count_ops(txn))
    }

    /// Returns the limit on the entry's work.
    pub(crate) fn work_limit(&self) -> WorkLimit {
        self.steps_reserved.map_or(WorkLimit::Bounded, WorkLimit::Reserved)
    }
}

/// Returns the cost of a change to the keys.
fn cost_of_write(write: Write<'_>, store: &Reader) -> Cost {
    let is_short = match write {
        Write::Put(_) | Write::Increment(_) => true,
        Write::DeleteRange(deletion) => deletion.range_end.is_empty(),
        Write::Txn(txn) => is_short_txn(txn),
    };

    // A short write matters only if it needs a value from a file. Its reply then holds a copy, and
    // thousands of such writes may be pending.
    if is_short && !store.may_read_files(write) {
        return SMALL;
    }

    match write {
        Write::Put(put) => store.cost_of_put(put),
        Write::DeleteRange(deletion) => store.cost_of_delete_range(deletion),
        Write::Txn(txn) => cost_of_txn(txn, store),
        // An increment loads no value that is longer than a number.
        Write::Increment(_) => SMALL,
    }
}

/// Returns the estimated cost of a transaction, with margins for the writes that precede it.
fn cost_of_txn(txn: &TxnRequest, store: &Reader) -> Cost {
    let cost = store.cost_of_txn(txn);
    let ranges = count_ranges(txn);

    let steps = cost.steps.saturating_add(RANGE_STEPS * ranges);
    let margin = cost.counted_steps / 4 + RANGE_COUNTED_STEPS * ranges;
    Cost { steps, counted_steps: cost.counted_steps.saturating_add(margin), ..cost }
}

fn cost_of_transact(request: &TransactRequest, store: &Reader) -> Cost {
    let of_keys = request.txn.as_ref().map_or(SMALL, |txn| cost_of_write(Write::Txn(txn), store));
    let deliveries: usize = request.acks.iter().map(|ack| ack.deliveries.len()).sum();
    let messages: usize = request.appends.iter().map(|append| append.messages.len()).sum();

    of_keys + cost_of_messages(deliveries + messages)
}

/// Returns the cost of taking the messages that wait now, so a large `max` alone costs nothing.
///
/// The cost omits the messages that the take finds too old. The next tick would otherwise do the
/// same work, and charging the whole backlog would slow every consumer of such a topic.
fn cost_of_take(take: &TakeRequest, topics: &quorate_queue::Reader) -> Cost {
    let (messages, bytes) = topics.take_size_max(&take.topic, take.max);
    let steps = MESSAGE_STEPS * messages + bytes / STEP_BYTES;
    Cost { steps, pairs: messages, copied_bytes: bytes, ..SMALL }
}

/// Returns the cost of changing `deliveries`. The reply lists the unknown ones, which may be all.
fn cost_of_deliveries(deliveries: &[u64]) -> Cost {
    let copied_bytes = NUMBER_BYTES * deliveries.len() as u64;
    Cost { copied_bytes, ..cost_of_messages(deliveries.len()) }
}

/// Returns the cost of changing the messages with these `ids`. Without any, a request selects its
/// messages by their state.
fn cost_of_selection(ids: &[u64]) -> Cost {
    cost_of_messages(if ids.is_empty() { MESSAGES_MAX } else { ids.len() })
}

fn cost_of_messages(count: usize) -> Cost {
    Cost { steps: MESSAGE_STEPS * count as u64, ..SMALL }
}

/// Counts the comparisons and operations in all branches of a transaction.
fn count_ops(txn: &TxnRequest) -> usize {
    let mut count = txn.compare.len() + txn.success.len() + txn.failure.len();
    for operation in txn.success.iter().chain(&txn.failure) {
        if let Some(Request::RequestTxn(nested)) = &operation.request {
            count += count_ops(nested);
        }
    }
    count
}

/// Counts the ranges in all comparisons and branches of a transaction.
fn count_ranges(txn: &TxnRequest) -> u64 {
    let compared_ranges = txn.compare.iter().filter(|compare| !compare.range_end.is_empty());
    let mut count = compared_ranges.count() as u64;

    for operation in txn.success.iter().chain(&txn.failure) {
        count += match &operation.request {
            Some(Request::RequestRange(range)) => u64::from(!range.range_end.is_empty()),
            Some(Request::RequestTxn(nested)) => count_ranges(nested),
            // A key is deleted only once, so the work of its put has already paced its deletion.
            Some(
                Request::RequestPut(_)
                | Request::RequestExpiringPut(_)
                | Request::RequestIncrement(_)
                | Request::RequestDeleteRange(_),
            )
            | None => 0,
        };
    }
    count
}
