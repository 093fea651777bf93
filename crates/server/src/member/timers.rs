//! The queries to the leader's lease timers.
//!
//! A member collects its clients' queries into batches. A follower sends each batch to the leader,
//! which confirms its leadership once per batch. No renewal writes to the log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_node::{Leadership, RawNode};
use quorate_proto::lessor::{TimerQueries, TimerQuery, TimerState, TimerStates};
use quorate_state::tasks::{TimerRound, next_idle_check};
use quorate_store::Lessor;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::Error;
use crate::member::machine::MeasuredState;

/// The pause before a query is retried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The number of queries at which a batch is full.
pub(crate) const BATCH_QUERIES: usize = 1024;

/// The queries of one client, and the channel for their results.
#[derive(Debug)]
struct Waiting {
    queries: Vec<TimerQuery>,
    reply: oneshot::Sender<Vec<TimerState>>,
}

/// The access to the leader's lease timers, on any member.
#[derive(Clone, Debug)]
pub(crate) struct LeaseTimers {
    queue: mpsc::Sender<Waiting>,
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
        let (queue, queued) = mpsc::channel(BATCH_QUERIES);
        let timers = Self { queue, node, lessor, changed, epoch: Instant::now() };
        tasks.spawn(timers.clone().serve_clients(queued));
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
    pub(crate) async fn query(&self, queries: Vec<TimerQuery>) -> Result<Vec<TimerState>, Error> {
        let (reply, replied) = oneshot::channel();
        self.queue.send(Waiting { queries, reply }).await.map_err(|_| Error::Stopped)?;
        replied.await.map_err(|_| Error::Stopped)
    }

    /// Sends the clients' queries to the leader, one batch at a time, until the node stops.
    async fn serve_clients(self, mut queued: mpsc::Receiver<Waiting>) {
        let mut leadership = self.node.leadership();
        let mut batch: Vec<Waiting> = Vec::new();
        loop {
            // After a failed attempt, the batch is sent again without the clients that have left.
            batch.retain(|waiting| !waiting.reply.is_closed());
            if batch.is_empty() {
                let Some(first) = queued.recv().await else { return };
                batch.push(first);

                // Other clients' requests may have arrived together with this one.
                yield_now().await;
            }
            let queries = fill_batch(&mut batch, &mut queued);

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

/// Adds queued clients to `batch` until it is full. Returns the queries of all its clients.
fn fill_batch(batch: &mut Vec<Waiting>, queued: &mut mpsc::Receiver<Waiting>) -> Vec<TimerQuery> {
    let mut queries: Vec<_> = batch.iter().flat_map(|waiting| &waiting.queries).copied().collect();
    while queries.len() < BATCH_QUERIES {
        let Ok(waiting) = queued.try_recv() else { break };
        queries.extend(&waiting.queries);
        batch.push(waiting);
    }
    queries
}

/// Empties `batch`, and sends each client its part of `states`, which has the order of the queries.
fn send_replies(batch: &mut Vec<Waiting>, states: Vec<TimerState>) {
    let mut states = states.into_iter();
    for Waiting { queries, reply } in batch.drain(..) {
        let own_states = states.by_ref().take(queries.len()).collect();
        reply.send(own_states).ok();
    }
}
