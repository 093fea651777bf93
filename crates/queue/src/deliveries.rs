//! Deliveries that need an acknowledgement.
//!
//! A take with `ack_within_ms` puts each message *in flight* under a new delivery number. An
//! acknowledgement removes the message, and a redelivery returns it to its topic.
//!
//! **Invariant:** a delivery number is never reused, not even in another topic. A late or repeated
//! command therefore cannot affect another delivery.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::v1::{AckRequest, AckResponse, Message, TakeRequest, TakeResponse};

use crate::Error;
use crate::check::{self, IN_FLIGHT_MAX, ReplyBudget};
use crate::messages::number;
use crate::state::State;

/// A message that was delivered, but not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Delivered {
    pub(crate) id: u64,
    pub(crate) body: Bytes,
    /// The number of its deliveries.
    pub(crate) count: u32,
}

/// A delivery that awaits its acknowledgement.
#[derive(Clone, Debug)]
pub(crate) struct InFlight {
    /// The creation number of the topic.
    pub(crate) created: u64,
    pub(crate) ack_within_ms: u64,
    pub(crate) message: Delivered,
}

impl State {
    /// Puts the first messages of a topic in flight, and returns them.
    pub(crate) fn deliver(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        check::take(request)?;
        let topic = self.topic(&request.topic)?;
        if self.in_flight.len() >= IN_FLIGHT_MAX && topic.length() > 0 {
            return Err(Error::TooManyInFlight);
        }

        let created = topic.created;
        let ack_within_ms = request.ack_within_ms;
        let mut budget = ReplyBudget::for_deliveries(request.max);
        let mut messages = Vec::new();
        while self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(message) = self.take_front(created, &mut budget)
        {
            self.last_delivery += 1;
            let delivery = self.last_delivery;
            let Delivered { id, body, count } = message.clone();
            self.hash.deliver(delivery, count, ack_within_ms);
            self.put_in_flight(delivery, InFlight { created, ack_within_ms, message });
            messages.push(Message { id, body, delivery, delivery_count: count });
        }

        Ok(TakeResponse { messages })
    }

    /// Records a delivery. Its number must be unused, and its topic must exist.
    pub(crate) fn put_in_flight(&mut self, delivery: u64, held: InFlight) {
        self.change_at(held.created, |topic, _| topic.in_flight += 1);
        self.in_flight_bytes += number(held.message.body.len());
        self.in_flight.insert(delivery, held);
    }

    /// Removes the requested deliveries that are in flight in the request's topic.
    pub(crate) fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        check::ack(request)?;
        let created = self.topic(&request.topic)?.created;

        let is_known = |delivery: &u64| {
            self.in_flight.get(delivery).is_some_and(|held| held.created == created)
        };
        let (known, unknown): (Vec<_>, _) = request.deliveries.iter().copied().partition(is_known);

        for delivery in known {
            // The request may list a delivery twice.
            if self.remove_in_flight(delivery).is_some() {
                self.hash.ack(delivery);
                self.change_at(created, |topic, _| topic.in_flight -= 1);
            }
        }

        Ok(AckResponse { unknown })
    }

    /// Moves the deliveries that are still in flight back to their topics. Returns the number of
    /// moved messages by topic name.
    pub(crate) fn redeliver(&mut self, deliveries: &[u64]) -> BTreeMap<Arc<str>, usize> {
        let mut moved = BTreeMap::new();
        for delivery in deliveries {
            let Some(held) = self.remove_in_flight(*delivery) else { continue };
            self.change_at(held.created, |topic, hash| {
                hash.redeliver(*delivery);
                topic.in_flight -= 1;
                topic.put_back(held.message);
                *moved.entry(topic.name.clone()).or_default() += 1;
            });
        }

        moved
    }

    fn remove_in_flight(&mut self, delivery: u64) -> Option<InFlight> {
        let held = self.in_flight.remove(&delivery)?;
        self.in_flight_bytes -= number(held.message.body.len());
        Some(held)
    }

    /// Removes the next message of a topic, if it fits into the reply.
    fn take_front(&mut self, created: u64, budget: &mut ReplyBudget) -> Option<Delivered> {
        self.change_at(created, |topic, hash| {
            let (id, body) = topic.front().filter(|(_, body)| budget.try_reserve(body))?;
            hash.take(created, id, body);
            let body = Bytes::copy_from_slice(body);
            Some(Delivered { id, body, count: topic.drop_front().saturating_add(1) })
        })
    }
}
