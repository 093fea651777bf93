//! Takes, and the deliveries that need an acknowledgement.
//!
//! A take with `ack_within_ms` puts each message *in flight* under a new delivery number, and with
//! a timer. An extension replaces that timer with a new one.
//!
//! | delivery | acknowledgement | transaction, extension or return |
//! |---|---|---|
//! | the newest one, also after its timer has expired | yes | yes |
//! | one that has expired, and that a newer one has superseded | yes | no |
//! | one that was returned, or that precedes a redrive | no | no |
//!
//! **Invariant:** the number of a delivery or a timer is never reused, not even in another topic. A
//! late or repeated command therefore cannot affect another delivery, or an extended one.

use std::collections::BTreeSet;

use quorate_proto::v1::{
    self, AckAndTakeResponse, AckRequest, AckResponse, DeadReason, ExtendRequest, ExtendResponse,
    NackRequest, NackResponse, TakeRequest, TakeResponse,
};

use crate::check::{self, ERROR_BYTES_MAX, MESSAGES_MAX, ReplyBudget};
use crate::messages::Key;
use crate::progress::{Failure, Progress, Stage};
use crate::state::State;
use crate::superseded::Superseded;
use crate::{Error, Proposal, ReplyMode};

/// The number of deliveries after which an expired message goes behind the waiting ones. The first
/// expiries are usually the fault of a worker. Later ones would let one job starve all others.
const FRONT_DELIVERIES_MAX: u32 = 3;

/// The number of deliveries after which an expired job runs alone. Most crashes are not the fault
/// of a job, so a single one must not make a worker run its hundred jobs one by one.
const SHARED_DELIVERIES_MAX: u32 = 2;

/// The deliveries of a request.
struct Found {
    /// The messages of the valid ones, each once, in the order of the request.
    keys: Vec<Key>,
    unknown: Vec<u64>,
}

impl State {
    /// Returns the first messages of a topic, and removes them or puts them in flight.
    pub(crate) fn take(
        &mut self,
        request: &TakeRequest,
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Result<TakeResponse, Error> {
        check::take(request)?;
        let topic = self.find(&request.topic)?;

        let budget = ReplyBudget::new(request.max);
        let messages = self.take_within(budget, topic, request, proposal, reply_mode);
        Ok(TakeResponse { messages })
    }

    /// Acknowledges `deliveries`, and then takes from the same topic. An error changes nothing.
    pub(crate) fn ack_and_take(
        &mut self,
        deliveries: &[u64],
        request: &TakeRequest,
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Result<AckAndTakeResponse, Error> {
        check::ack_and_take(deliveries, request)?;
        let topic = self.find(&request.topic)?;

        // A finished job may wait again after an expiry. In the other order, we would deliver it.
        let unknown = self.acknowledge_deliveries(topic, deliveries);

        // Both lists must fit into the reply that a session saves.
        let mut budget = ReplyBudget::new(request.max);
        budget.reserve_unknown(unknown.len());
        let messages = self.take_within(budget, topic, request, proposal, reply_mode);
        Ok(AckAndTakeResponse { messages, unknown })
    }

    /// Takes as many messages as fit into `budget`.
    fn take_within(
        &mut self,
        mut budget: ReplyBudget,
        topic: u64,
        request: &TakeRequest,
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Vec<v1::Message> {
        let now_ms = proposal.now_ms();
        let mut too_old_max = MESSAGES_MAX;
        let mut messages = Vec::new();
        while !budget.is_exhausted()
            && let Some(key) = self.skip_too_old(topic, now_ms, &mut too_old_max)
        {
            let message = self.message(key);
            let fits = budget.try_reserve(message.reply_bytes());
            if !fits {
                break;
            }

            let mut hash = self.counters.hash;
            hash.take(topic, key.id, &message.content.body);
            self.counters.hash = hash;

            if request.ack_within_ms > 0 {
                messages.push(self.deliver(key, request, now_ms));
            } else if reply_mode == ReplyMode::Reply {
                messages.push(self.remove(key).to_proto());
            } else {
                self.remove(key);
            }
        }
        messages
    }

    /// Returns the first waiting message that is not too old, and makes those before it dead. After
    /// an outage, a take may precede the first tick. Each dead message reduces `too_old_max`.
    fn skip_too_old(&mut self, topic: u64, now_ms: u64, too_old_max: &mut usize) -> Option<Key> {
        loop {
            let waiting = &self.topic(topic).waiting;
            let key = Key { topic, id: waiting.first()?.id };
            if !self.is_too_old(key, now_ms) {
                return Some(key);
            }

            // Younger messages may follow, so the waiting consumers must try again.
            if *too_old_max == 0 {
                let count = waiting.len();
                self.notices.available.insert(topic, count);
                return None;
            }

            *too_old_max -= 1;
            self.make_dead(key, self.progress(key), DeadReason::MaxAge);
        }
    }

    /// Puts a waiting message in flight, and returns it.
    fn deliver(&mut self, key: Key, request: &TakeRequest, now_ms: u64) -> v1::Message {
        let TakeRequest { ack_within_ms, is_shared, .. } = *request;
        let timer = self.counters.new_delivery();

        let mut progress = self.progress(key);
        progress.delivery = self.supersede(&mut progress).unwrap_or(timer);
        progress.stage = Stage::InFlight { timer, ack_within_ms, since_ms: now_ms };
        progress.delivery_count = progress.delivery_count.saturating_add(1);
        progress.is_shared = is_shared;

        // Only a run without neighbours shows whether this job has killed its last consumer.
        let has_expired = progress.failure() == Some(&Failure::Expired);
        let needs_verdict = SHARED_DELIVERIES_MAX < progress.delivery_count
            || self.is_last_delivery(key, &progress);

        let delivered = v1::Message {
            delivery: progress.delivery,
            delivery_count: progress.delivery_count,
            must_run_exclusively: is_shared && has_expired && needs_verdict,
            ..self.message(key).to_proto()
        };
        self.advance(key, progress);
        delivered
    }

    /// Remembers the newest delivery of a message, unless that was returned. If the message has
    /// superseded deliveries, returns the number that its next one must have.
    fn supersede(&mut self, progress: &mut Progress) -> Option<u64> {
        let newest = progress.delivery;
        if newest == 0 && progress.superseded().is_none() {
            return None;
        }

        let superseded = progress.attempts_mut().superseded.get_or_insert(Superseded::new(newest));
        if newest != 0 {
            superseded.insert(newest);
        }
        Some(superseded.issue(|| self.counters.new_window()))
    }

    /// Removes the messages whose jobs have finished, in whatever stage they are by now.
    pub(crate) fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        check::ack(request)?;
        let topic = self.find(&request.topic)?;
        Ok(AckResponse { unknown: self.acknowledge_deliveries(topic, &request.deliveries) })
    }

    /// Removes the messages of the valid deliveries, and returns the other deliveries.
    fn acknowledge_deliveries(&mut self, topic: u64, deliveries: &[u64]) -> Vec<u64> {
        // A job that blocks its worker loses each delivery before it finishes. If only the newest
        // one counted, two workers would repeat that job for ever.
        let Found { keys, unknown } = Found::among(deliveries, |delivery| {
            self.find_newest(topic, delivery).or_else(|| self.find_superseded(topic, delivery))
        });

        keys.into_iter().for_each(|key| self.acknowledge(key));
        unknown
    }

    /// Removes a message whose job has finished.
    pub(crate) fn acknowledge(&mut self, key: Key) {
        self.counters.hash.ack(key.topic, key.id);
        self.remove(key);
    }

    /// Gives the newest deliveries new timers. An expired one is in flight again afterwards, even
    /// if its message was dead, because its consumer has proved to be alive.
    pub(crate) fn extend(
        &mut self,
        request: &ExtendRequest,
        proposal: Proposal,
    ) -> Result<ExtendResponse, Error> {
        check::extend(request)?;
        let topic = self.find(&request.topic)?;
        let Found { keys, unknown } =
            Found::among(&request.deliveries, |delivery| self.find_newest(topic, delivery));

        let ack_within_ms = request.ack_within_ms;
        for key in keys {
            let mut progress = self.progress(key);
            let since_ms = match progress.stage {
                Stage::InFlight { since_ms, .. } => since_ms,
                Stage::Delayed { .. } | Stage::Waiting | Stage::Dead(_) => proposal.now_ms(),
            };

            let timer = self.counters.new_delivery();
            progress.stage = Stage::InFlight { timer, ack_within_ms, since_ms };
            progress.is_shared &= !request.is_exclusive;
            self.advance(key, progress);
        }
        Ok(ExtendResponse { unknown })
    }

    /// Ends the newest deliveries, and returns their messages to the topic.
    pub(crate) fn nack(
        &mut self,
        request: &NackRequest,
        proposal: Proposal,
    ) -> Result<NackResponse, Error> {
        check::nack(request)?;
        let topic = self.find(&request.topic)?;
        let Found { keys, unknown } =
            Found::among(&request.deliveries, |delivery| self.find_newest(topic, delivery));

        let failure = self.failure_of(request, topic, &keys, proposal);
        for key in keys {
            let mut progress = self.progress(key);
            progress.stage = Stage::Waiting;
            progress.delivery = 0;
            progress.is_shared = false;

            if request.is_unprocessed {
                progress.delivery_count = progress.delivery_count.saturating_sub(1);
                self.requeue(key, progress, proposal);
            } else if request.is_interrupted {
                self.on_interruption(key, progress, request.delay_ms, proposal);
            } else {
                progress.attempts_mut().failure.clone_from(&failure);
                self.on_failure(key, progress, request, proposal);
            }
        }
        Ok(NackResponse { unknown })
    }

    /// Returns the failure that the messages of a return keep.
    fn failure_of(
        &self,
        request: &NackRequest,
        topic: u64,
        keys: &[Key],
        proposal: Proposal,
    ) -> Option<Failure> {
        let text = &request.error[..request.error.floor_char_boundary(ERROR_BYTES_MAX)];
        if text.is_empty() {
            return None;
        }

        let old_texts = keys.iter().map(|key| self.message(*key).progress.reported_error());
        let old_bytes: usize = old_texts.map(str::len).sum();
        let growth = (keys.len() * text.len()).saturating_sub(old_bytes);

        // A return is never refused, because consumers must be able to work on a full topic.
        if self.has_space_for_errors(topic, growth, proposal) {
            Some(Failure::Reported(text.into()))
        } else {
            Some(Failure::Omitted)
        }
    }

    /// Retries an interrupted job without counting its delivery, unless it must not start twice.
    fn on_interruption(
        &mut self,
        key: Key,
        mut progress: Progress,
        delay_ms: u64,
        proposal: Proposal,
    ) {
        if self.topic(key.topic).data.settings.max_deliveries == 1 {
            progress.attempts_mut().failure = Some(Failure::Interrupted);
            return self.make_dead(key, progress, DeadReason::MaxDeliveries);
        }

        progress.delivery_count = progress.delivery_count.saturating_sub(1);
        if delay_ms > 0 {
            progress.stage = Stage::Delayed { due_ms: proposal.now_ms() + delay_ms };
            progress.position = 0;
        }
        self.requeue(key, progress, proposal);
    }

    /// Retries a failed job, or makes it dead.
    fn on_failure(
        &mut self,
        key: Key,
        mut progress: Progress,
        request: &NackRequest,
        proposal: Proposal,
    ) {
        if request.is_permanent {
            return self.make_dead(key, progress, DeadReason::PermanentFailure);
        }
        if self.is_last_delivery(key, &progress) {
            return self.make_dead(key, progress, DeadReason::MaxDeliveries);
        }

        if request.delay_ms > 0 {
            progress.stage = Stage::Delayed { due_ms: proposal.now_ms() + request.delay_ms };
            progress.position = 0;
        } else {
            // At the front, the same consumer would take the failed job again at once.
            progress.position = self.data_mut(key.topic).new_position();
        }
        self.requeue(key, progress, proposal);
    }

    /// Returns the messages of the expired timers to their topics.
    pub(crate) fn redeliver(&mut self, timers: &[u64], proposal: Proposal) {
        for timer in timers {
            let Some(&key) = self.timers.get(timer) else { continue };
            let mut progress = self.progress(key);
            progress.stage = Stage::Waiting;
            progress.attempts_mut().failure = Some(Failure::Expired);

            // A dead message needs this position too, because its consumer may still return it.
            if FRONT_DELIVERIES_MAX < progress.delivery_count {
                progress.position = self.data_mut(key.topic).new_position();
            }

            // Any job of a shared process may have killed it, so this one gets a run of its own.
            if !progress.is_shared && self.is_last_delivery(key, &progress) {
                self.make_dead(key, progress, DeadReason::MaxDeliveries);
                continue;
            }
            self.requeue(key, progress, proposal);
        }
    }

    /// Implements [`crate::Topics::skip_deliveries`].
    pub(crate) fn skip_deliveries(&mut self, count: u64) {
        self.counters.last_delivery += count;
        self.counters.hash.skip_deliveries(count);

        // The old cluster may also have issued the numbers that a message has reserved.
        let keys: BTreeSet<Key> = self.windows.values().copied().collect();
        for key in keys {
            let mut progress = self.progress(key);
            if let Some(superseded) = &mut progress.attempts_mut().superseded {
                superseded.skip_reserved();
            }
            self.advance(key, progress);
        }
    }

    /// Returns the message in `topic` whose newest delivery has this number.
    pub(crate) fn find_newest(&self, topic: u64, delivery: u64) -> Option<Key> {
        let key = *self.deliveries.get(&delivery)?;
        (key.topic == topic).then_some(key)
    }

    /// Returns the message in `topic` that has a superseded delivery with this number.
    fn find_superseded(&self, topic: u64, delivery: u64) -> Option<Key> {
        let (_, &key) = self.windows.range(..=delivery).next_back()?;
        let superseded = self.message(key).progress.superseded()?;
        (key.topic == topic && superseded.contains(delivery)).then_some(key)
    }

    fn is_last_delivery(&self, key: Key, progress: &Progress) -> bool {
        let max_deliveries = self.topic(key.topic).data.settings.max_deliveries;
        max_deliveries > 0 && max_deliveries <= progress.delivery_count
    }

    /// Gives an unacknowledged message its next stage, unless it has become too old meanwhile.
    fn requeue(&mut self, key: Key, progress: Progress, proposal: Proposal) {
        if self.is_too_old(key, proposal.now_ms()) {
            self.make_dead(key, progress, DeadReason::MaxAge);
        } else {
            self.advance(key, progress);
        }
    }
}

impl Found {
    fn among(deliveries: &[u64], find: impl Fn(u64) -> Option<Key>) -> Self {
        let mut found = Self { keys: Vec::new(), unknown: Vec::new() };

        // The request may list a delivery twice, or two deliveries of one message.
        let mut seen = BTreeSet::new();
        for &delivery in deliveries {
            let Some(key) = find(delivery) else {
                found.unknown.push(delivery);
                continue;
            };

            let is_new = seen.insert(key);
            if is_new {
                found.keys.push(key);
            }
        }
        found
    }
}
