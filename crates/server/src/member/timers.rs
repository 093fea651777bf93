//! The queries to the leader's lease timers.
//!
//! A member collects its clients' queries into batches. A follower sends each batch to the leader,
//! which confirms its leadership once per batch. No renewal writes to the log.
//!
//! The clients take turns in filling a batch. In the order of arrival, a renewal could wait behind
//! thousands of another client's streams, and its lease would expire.
//!
//! **Invariant:** an expiry does not wait for the queue of renewals. A renewal therefore takes
//! effect when it arrives at the leader, and not only when its turn comes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_http::budget::Owner;
use quorate_node::Leadership;
use quorate_node::internal::RawNode;
use quorate_proto::lessor::{TimerQueries, TimerQuery, TimerState, TimerStates};
use quorate_state::tasks::{TimerRound, next_idle_check};
use quorate_store::Lessor;
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::Error;
use crate::member::machine::MeasuredState;

/// The pause before a query is retried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The number of queries at which a batch is full.
pub(crate) const BATCH_QUERIES: usize = 1024;

/// The queries of one call, and the channel for their results.
#[derive(Debug)]
struct Waiting {
    queries: Vec<TimerQuery>,
    reply: oneshot::Sender<Vec<TimerState>>,
}

/// The access to the leader's lease timers, on any member.
#[derive(Clone, Debug)]
pub(crate) struct LeaseTimers {
    /// The serving task owns the queue, so that all waiting calls fail once that task ends.
    queue: Weak<Mutex<Queue>>,
    /// The signal that a call has entered the queue.
    queued: Arc<Notify>,
    node: RawNode<MeasuredState>,
    pub(crate) lessor: Lessor,
    /// The signal that the timers may have new work.
    pub(crate) changed: Arc<Notify>,
    epoch: Instant,
}

impl LeaseTimers {
    /// Creates the handle, and adds the task that serves its queries to `tasks`.
    pub(crate) fn start(
        node: RawNode<MeasuredState>,
        lessor: Lessor,
        changed: Arc<Notify>,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        let queue = Arc::default();
        let timers = Self {
            queue: Arc::downgrade(&queue),
            queued: Arc::default(),
            node,
            lessor,
            changed,
            epoch: Instant::now(),
        };
        tasks.spawn(timers.clone().serve_clients(queue));
        timers
    }

    /// Reads the clock of the timers.
    pub(crate) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Waits at most a second, until the member does its periodic work.
    pub(crate) async fn until_idle_check(&self) {
        sleep_until(self.epoch + next_idle_check(self.now())).await;
    }

    /// Answers the encoded queries of a follower.
    pub(crate) async fn answer_peer(&self, request: Bytes) -> Option<Bytes> {
        let TimerQueries { queries } = TimerQueries::decode(request).ok()?;
        let states = self.answer(queries).await.unwrap_or_default();
        Some(TimerStates { states }.encode_to_vec().into())
    }

    /// Returns the leader's reply to each query. The call waits while there is no leader.
    ///
    /// A renewal may take effect at once, so the caller must have checked its permission.
    pub(crate) async fn query(
        &self,
        owner: Owner,
        queries: Vec<TimerQuery>,
    ) -> Result<Vec<TimerState>, Error> {
        // An expiry does not wait for the queue, so it would overtake a renewal that came in time.
        if self.leader_term().is_some() {
            self.lessor.on_received(self.now(), &queries);
        }

        let (reply, replied) = oneshot::channel();
        let _slot = Slot::take(&self.queue, owner, Waiting { queries, reply })?;
        self.queued.notify_one();

        replied.await.map_err(|_| Error::Stopped)
    }

    /// Sends the clients' queries to the leader, one batch at a time, until the node stops.
    async fn serve_clients(self, queue: Arc<Mutex<Queue>>) {
        let mut leadership = self.node.leadership();
        let mut batch: Vec<Waiting> = Vec::new();
        loop {
            // After a failed attempt, the batch is sent again without the clients that have left.
            batch.retain(|waiting| !waiting.reply.is_closed());
            if batch.is_empty() {
                while queue.lock().calls.is_empty() {
                    self.queued.notified().await;
                }

                // Other clients' requests may have arrived together with this one.
                yield_now().await;
            }

            let queries = queue.lock().fill(&mut batch);
            if batch.is_empty() {
                continue;
            }

            // A former leader may never answer, so a change of the leadership restarts the attempt.
            let current = *leadership.borrow_and_update();
            let states = tokio::select! {
                states = self.query_leader(current, queries) => states,
                changed = leadership.changed() => match changed {
                    Ok(()) => continue,
                    // The node has stopped.
                    Err(_) => return,
                },
            };

            match states {
                Some(states) => send_replies(&mut batch, states),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns the leader's reply to each query, or `None` if the attempt fails.
    async fn query_leader(
        &self,
        leadership: Leadership,
        queries: Vec<TimerQuery>,
    ) -> Option<Vec<TimerState>> {
        if leadership.is_leader {
            return self.answer(queries).await;
        }

        let count = queries.len();
        let request = TimerQueries { queries }.encode_to_vec().into();
        let reply = self.node.call(leadership.leader?, request).await.ok()?;

        // A peer that cannot confirm its leadership replies without states.
        let states = TimerStates::decode(reply).ok()?.states;
        if states.len() == count { Some(states) } else { None }
    }

    /// Answers queries if this member can confirm that it is the leader.
    async fn answer(&self, queries: Vec<TimerQuery>) -> Option<Vec<TimerState>> {
        let round = TimerRound::begin(&self.lessor, self.leader_term()?, self.now(), queries);
        self.node.linearize().await.ok()?;

        // The term is read again, because a follower can complete a read too.
        let states = round.finish(&self.lessor, self.leader_term(), || self.now())?;

        // Such a renewal waits until the leader has reset the lease's checkpoint.
        if states.iter().any(|state| state.is_expiring) {
            self.changed.notify_one();
        }
        Some(states)
    }

    /// Returns the current term, if this member is its leader.
    fn leader_term(&self) -> Option<u64> {
        self.node.leadership().borrow().leader_term()
    }
}

/// The calls that wait for a batch. Each one is charged to its client, which bounds their number.
#[derive(Debug, Default)]
struct Queue {
    calls: BTreeMap<Ticket, Waiting>,
    /// The number of the last ticket.
    counter: u64,
    /// The owner that had the last turn.
    last_owner: Owner,
}

/// The position of a call in the queue. The order of the fields is the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    owner: Owner,
    number: u64,
}

impl Queue {
    fn push(&mut self, owner: Owner, waiting: Waiting) -> Ticket {
        self.counter += 1;
        let ticket = Ticket { owner, number: self.counter };
        self.calls.insert(ticket, waiting);
        ticket
    }

    /// Moves calls to `batch` until it is full. Returns the queries of all its calls.
    fn fill(&mut self, batch: &mut Vec<Waiting>) -> Vec<TimerQuery> {
        let mut queries: Vec<_> = batch.iter().flat_map(|call| &call.queries).copied().collect();
        while queries.len() < BATCH_QUERIES {
            let Some(waiting) = self.pop() else { break };
            queries.extend(&waiting.queries);
            batch.push(waiting);
        }
        queries
    }

    /// Removes the oldest call of the next owner. The first owner follows the last one.
    fn pop(&mut self) -> Option<Waiting> {
        let end_of_turn = Ticket { owner: self.last_owner, number: u64::MAX };
        let of_later_owner = self.calls.range(end_of_turn..).next();
        let (&ticket, _) = of_later_owner.or_else(|| self.calls.first_key_value())?;

        self.last_owner = ticket.owner;
        self.calls.remove(&ticket)
    }
}

/// A guard that removes its call from the queue. Without it, abandoned calls would pile up while no
/// leader answers.
struct Slot<'a> {
    queue: &'a Weak<Mutex<Queue>>,
    ticket: Ticket,
}

impl<'a> Slot<'a> {
    /// Adds a call to the queue. Fails if the member has stopped.
    fn take(queue: &'a Weak<Mutex<Queue>>, owner: Owner, waiting: Waiting) -> Result<Self, Error> {
        let running = queue.upgrade().ok_or(Error::Stopped)?;
        let ticket = running.lock().push(owner, waiting);
        Ok(Self { queue, ticket })
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.queue.upgrade() {
            queue.lock().calls.remove(&self.ticket);
        }
    }
}

/// Empties `batch`, and sends each client its part of `states`, which has the order of the queries.
fn send_replies(batch: &mut Vec<Waiting>, states: Vec<TimerState>) {
    let mut states = states.into_iter();
    for Waiting { queries, reply } in batch.drain(..) {
        let own_states = states.by_ref().take(queries.len()).collect();
        reply.send(own_states).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREEDY: Owner = Owner::User(5);

    /// Returns a call that renews the lease `id` this many times.
    fn renewals(id: i64, count: usize) -> Waiting {
        let (reply, _) = oneshot::channel();
        Waiting { queries: vec![TimerQuery { id, renews: true }; count], reply }
    }

    fn next_batch(queue: &mut Queue) -> Vec<i64> {
        queue.fill(&mut Vec::new()).iter().map(|query| query.id).collect()
    }

    #[test]
    fn a_renewal_is_in_the_next_batch_despite_the_backlog_of_another_client() {
        for count in [1, 100, BATCH_QUERIES] {
            for other in [Owner::User(1), Owner::User(9)] {
                let mut queue = Queue::default();
                for _ in 0..5 * BATCH_QUERIES / count {
                    queue.push(GREEDY, renewals(1, count));
                }
                next_batch(&mut queue);

                queue.push(other, renewals(2, 1));
                assert!(next_batch(&mut queue).contains(&2), "{other:?} behind calls of {count}");
            }
        }
    }

    #[test]
    fn a_sole_client_fills_whole_batches_in_order() {
        let ids: Vec<i64> = (0..).take(BATCH_QUERIES + 1).collect();
        let mut queue = Queue::default();
        for &id in &ids {
            queue.push(GREEDY, renewals(id, 1));
        }

        assert_eq!(next_batch(&mut queue), ids[..BATCH_QUERIES]);
        assert_eq!(next_batch(&mut queue), ids[BATCH_QUERIES..]);
    }

    #[test]
    fn an_abandoned_call_leaves_the_queue() {
        let queue = Arc::default();
        let handle = Arc::downgrade(&queue);
        let abandoned = Slot::take(&handle, GREEDY, renewals(1, 1)).unwrap();
        let _waiting = Slot::take(&handle, GREEDY, renewals(2, 1)).unwrap();

        drop(abandoned);
        assert_eq!(next_batch(&mut queue.lock()), [2]);
    }
}
