//! Takes, and the deliveries that need an acknowledgement.
//!
//! A take with `ack_within_ms` puts each message *in flight* under a new delivery number, and with
//! a timer of the same number. An extension replaces that timer with a new one.
//!
//! A delivery stays *valid* after its timer has expired, until another consumer takes its message.
//!
//! **Invariant:** the number of a delivery or a timer is never reused, not even in another topic. A
//! late or repeated command therefore cannot affect another delivery, or an extended one.

use std::collections::BTreeSet;

use quorate_proto::v1::dead_letter::Reason;
use quorate_proto::v1::{
    AckRequest, AckResponse, ExtendRequest, ExtendResponse, NackRequest, NackResponse, TakeRequest,
    TakeResponse,
};

use crate::check::{self, IN_FLIGHT_MAX, ReplyBudget};
use crate::messages::{Key, Progress, Stage};
use crate::state::State;
use crate::{Error, ReplyMode};

/// The number of deliveries after which an expired message goes behind the waiting ones. The first
/// expiries are usually the fault of a worker. Later ones would let one job starve all others.
const FRONT_DELIVERIES_MAX: u32 = 3;

/// The deliveries of a request.
struct Found {
    /// The messages of the valid ones, each once, in the order of the request.
    keys: Vec<Key>,
    unknown: Vec<u64>,
}

impl State {
    /// Removes and returns the first messages of a topic.
    pub(crate) fn take(
        &mut self,
        request: &TakeRequest,
        reply_mode: ReplyMode,
    ) -> Result<TakeResponse, Error> {
        let topic = self.find(&request.topic)?;
        let mut budget = ReplyBudget::new(request.max);

        let mut messages = Vec::new();
        while let Some(key) = self.reserve_front(topic, &mut budget) {
            let message = self.remove(key);
            if reply_mode == ReplyMode::Reply {
                messages.push(self.to_proto(&message));
            }
        }
        Ok(TakeResponse { messages })
    }

    /// Puts the first messages of a topic in flight, and returns them.
    pub(crate) fn deliver(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        check::take(request)?;
        let topic = self.find(&request.topic)?;
        if self.timers.len() >= IN_FLIGHT_MAX && !self.topic(topic).waiting.is_empty() {
            return Err(Error::TooManyInFlight);
        }

        let ack_within_ms = request.ack_within_ms;
        let mut budget = ReplyBudget::for_deliveries(request.max);
        let mut messages = Vec::new();
        while self.timers.len() < IN_FLIGHT_MAX
            && let Some(key) = self.reserve_front(topic, &mut budget)
        {
            let delivery = self.counters.new_delivery();
            let message = self.message(key);
            let position = message.progress.position;
            let delivery_count = message.progress.delivery_count.saturating_add(1);

            let mut delivered = self.to_proto(message);
            delivered.delivery = delivery;
            delivered.delivery_count = delivery_count;
            messages.push(delivered);

            let stage = Stage::InFlight { timer: delivery, ack_within_ms };
            self.counters.hash.deliver(delivery, delivery_count, ack_within_ms);
            self.set_progress(key, Progress { stage, position, delivery_count, delivery });
        }

        Ok(TakeResponse { messages })
    }

    /// Removes the messages of the valid deliveries, also from a dead-letter topic.
    pub(crate) fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        check::ack(request)?;
        let topic = self.find(&request.topic)?;

        let Found { keys, unknown } =
            Found::among(&request.deliveries, |delivery| self.find_delivery(topic, delivery));
        keys.into_iter().for_each(|key| self.acknowledge(key));
        Ok(AckResponse { unknown })
    }

    /// Removes a message that has a valid delivery.
    pub(crate) fn acknowledge(&mut self, key: Key) {
        let message = self.remove(key);
        self.counters.hash.ack(message.progress.delivery);
    }

    /// Gives the valid deliveries new timers. An expired one is in flight again afterwards.
    pub(crate) fn extend(&mut self, request: &ExtendRequest) -> Result<ExtendResponse, Error> {
        check::extend(request)?;
        let Found { keys, unknown } = self.find_in_topic(&request.topic, &request.deliveries)?;

        let is_expired = |key: &&Key| self.message(**key).progress.stage == Stage::Waiting;
        if self.timers.len() + keys.iter().filter(is_expired).count() > IN_FLIGHT_MAX {
            return Err(Error::TooManyInFlight);
        }

        for key in keys {
            let timer = self.counters.new_delivery();
            let stage = Stage::InFlight { timer, ack_within_ms: request.ack_within_ms };
            self.advance(key, Progress { stage, ..self.message(key).progress });
        }
        Ok(ExtendResponse { unknown })
    }

    /// Ends the valid deliveries, and returns their messages to the topic.
    pub(crate) fn nack(&mut self, request: &NackRequest) -> Result<NackResponse, Error> {
        check::nack(request)?;
        let Found { keys, unknown } = self.find_in_topic(&request.topic, &request.deliveries)?;

        for key in keys {
            let mut progress =
                Progress { stage: Stage::Waiting, delivery: 0, ..self.message(key).progress };

            if request.is_unprocessed {
                progress.delivery_count = progress.delivery_count.saturating_sub(1);
            } else if request.delay_ms > 0 {
                let revision = self.counters.new_revision();
                progress.stage = Stage::Unstarted { revision, delay_ms: request.delay_ms };
                progress.position = 0;
            } else {
                // At the front, the same consumer would take the failed job again at once.
                progress.position = self.data_mut(key.topic).new_position();
            }
            self.give_back(key, progress);
        }
        Ok(NackResponse { unknown })
    }

    /// Returns the messages of the expired timers to their topics.
    pub(crate) fn redeliver(&mut self, timers: &[u64]) {
        for timer in timers {
            let Some(&key) = self.timers.get(timer) else { continue };
            let mut progress = Progress { stage: Stage::Waiting, ..self.message(key).progress };
            self.counters.hash.redeliver(*timer);

            if FRONT_DELIVERIES_MAX < progress.delivery_count {
                progress.position = self.data_mut(key.topic).new_position();
            }
            self.give_back(key, progress);
        }
    }

    /// Returns the message of a valid delivery that `topic` has made. The message may have moved to
    /// a dead-letter topic since.
    pub(crate) fn find_delivery(&self, topic: u64, delivery: u64) -> Option<Key> {
        let key = *self.deliveries.get(&delivery)?;
        let message = self.message(key);

        let delivered_by = match &message.content.origin {
            Some(origin) if message.progress.delivery_count == 0 => origin.key.topic,
            Some(_) | None => key.topic,
        };
        (delivered_by == topic).then_some(key)
    }

    /// Finds the valid deliveries whose messages have never left the topic since.
    fn find_in_topic(&self, name: &str, deliveries: &[u64]) -> Result<Found, Error> {
        let topic = self.find(name)?;
        let has_stayed = |key: &Key| self.message(*key).progress.delivery_count > 0;
        let find = |delivery| self.find_delivery(topic, delivery).filter(has_stayed);
        Ok(Found::among(deliveries, find))
    }

    /// Gives an unacknowledged message its next stage, unless it has reached a limit of its topic.
    fn give_back(&mut self, key: Key, progress: Progress) {
        let data = &self.topic(key.topic).data;
        let is_exhausted = (1..=progress.delivery_count).contains(&data.settings.max_deliveries);
        let is_too_old = key.id < data.ages.expired_end;

        self.advance(key, progress);
        if is_exhausted {
            self.dead_letter(key, Reason::MaxDeliveries);
        } else if is_too_old {
            self.dead_letter(key, Reason::MaxAge);
        }
    }

    /// Returns the next message of a topic, if it fits into the reply. Hashes its consumption.
    fn reserve_front(&mut self, topic: u64, budget: &mut ReplyBudget) -> Option<Key> {
        let message = self.topic(topic).waiting_messages().next()?;
        if !budget.try_reserve(message.content.reply_bytes()) {
            return None;
        }

        let key = Key { topic, id: message.id };
        let mut hash = self.counters.hash;
        hash.take(topic, message.id, &message.content.body);
        self.counters.hash = hash;
        Some(key)
    }
}

impl Found {
    fn among(deliveries: &[u64], find: impl Fn(u64) -> Option<Key>) -> Self {
        let mut found = Self { keys: Vec::new(), unknown: Vec::new() };

        // The request may list a delivery twice.
        let mut seen = BTreeSet::new();
        for &delivery in deliveries {
            let Some(key) = find(delivery) else {
                found.unknown.push(delivery);
                continue;
            };

            let is_new = seen.insert(delivery);
            if is_new {
                found.keys.push(key);
            }
        }
        found
    }
}
