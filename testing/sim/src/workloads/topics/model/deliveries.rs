//! The takes, and the ends of deliveries.

use quorate_proto::entry::AckAndTake;
use quorate_proto::v1::{
    AckAndTakeResponse, AckRequest, AckResponse, DeadReason, ExtendRequest, ExtendResponse,
    Message, NackRequest, NackResponse, TakeRequest, TakeResponse,
};
use quorate_queue::check::{ERROR_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_queue::{EXPIRED_TEXT, Error, INTERRUPTED_TEXT, OMITTED_TEXT, check};

use super::DeliveryState::{self, Newest, Returned, Superseded};
use super::{Item, Key, Model, Stage, Wait, WaitKind, number};

/// The number of deliveries for which an expired message keeps its position.
const FRONT_DELIVERIES_MAX: u32 = 3;

/// The delivery from which an expired job runs alone, unless its topic allows fewer.
const FIRST_LONE_DELIVERY: u32 = 3;

/// The number of delivery numbers that a message reserves at a time.
const RESERVED_DELIVERIES: u64 = 64;

/// The deliveries of a request.
#[derive(Default)]
struct Named {
    /// The messages of the valid ones, each once.
    keys: Vec<Key>,
    unknown: Vec<u64>,
}

impl Model {
    pub(crate) fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        self.take_beside(0, request)
    }

    pub(crate) fn ack_and_take(&mut self, both: &AckAndTake) -> Result<AckAndTakeResponse, Error> {
        let ack =
            AckRequest { topic: both.take.topic.clone(), deliveries: both.deliveries.clone() };
        check::ack(&ack)?;
        check::take(&both.take)?;

        let AckResponse { unknown } = self.ack(&ack)?;
        let taken = self.take_beside(unknown.len() * check::UNKNOWN_DELIVERY_BYTES, &both.take)?;
        Ok(AckAndTakeResponse { messages: taken.messages, unknown })
    }

    /// Takes messages for a reply that already has `bytes`.
    fn take_beside(
        &mut self,
        mut bytes: usize,
        request: &TakeRequest,
    ) -> Result<TakeResponse, Error> {
        check::take(request)?;
        let topic = self.find(&request.topic)?;

        let mut messages = Vec::new();
        for key in self.waiting(topic) {
            if number(messages.len()) == u64::from(request.max.max(1)) {
                break;
            }

            let was_too_old = self.maybe_end_age(key);
            if was_too_old {
                continue;
            }

            bytes += self.items[&key].reply_bytes();
            if REPLY_BYTES_MAX < bytes {
                break;
            }
            messages.push(self.deliver(key, request));
        }
        Ok(TakeResponse { messages })
    }

    pub(crate) fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        check::ack(request)?;
        let Named { keys, unknown } =
            self.named(&request.topic, &request.deliveries, &[Newest, Superseded])?;

        self.items.retain(|key, _| !keys.contains(key));
        Ok(AckResponse { unknown })
    }

    pub(crate) fn extend(&mut self, request: &ExtendRequest) -> Result<ExtendResponse, Error> {
        check::extend(request)?;
        let Named { keys, unknown } = self.named(&request.topic, &request.deliveries, &[Newest])?;

        for key in keys {
            self.start_timer(key, request.ack_within_ms);
            self.item_mut(key).is_shared &= !request.is_exclusive;
        }
        Ok(ExtendResponse { unknown })
    }

    pub(crate) fn nack(&mut self, request: &NackRequest) -> Result<NackResponse, Error> {
        check::nack(request)?;
        let Named { keys, unknown } = self.named(&request.topic, &request.deliveries, &[Newest])?;

        let text = &request.error[..request.error.floor_char_boundary(ERROR_BYTES_MAX)];
        let text = if self.has_space_for_error(&keys, text) { text } else { OMITTED_TEXT };
        let stage = self.stage_after(request.delay_ms);

        let text = if request.is_interrupted { INTERRUPTED_TEXT } else { text };
        for key in keys {
            let may_restart = request.is_interrupted && self.max_deliveries(key) > 1;
            let has_failed = !request.is_unprocessed && !may_restart;

            let item = self.item_mut(key);
            item.stage = stage;
            item.end_newest(Returned);
            if has_failed {
                text.clone_into(&mut item.last_error);
            } else {
                item.delivery_count -= 1;
            }
            if has_failed || request.delay_ms > 0 {
                self.move_to_back(key);
            }

            if request.is_permanent {
                self.make_dead(key, DeadReason::PermanentFailure);
            } else {
                self.enforce_limits(key, has_failed);
            }
        }
        Ok(NackResponse { unknown })
    }

    pub(crate) fn redeliver(&mut self, timers: &[u64]) {
        for expired in timers {
            let found = self.items.iter().find_map(|(key, item)| match item.stage {
                Stage::Running { wait, timer, .. } => (timer == *expired).then_some((*key, wait)),
                Stage::Delayed { .. } | Stage::Waiting | Stage::Dead(_) => None,
            });
            let Some((key, wait)) = found else { continue };
            self.ended.push(wait);

            let item = self.item_mut(key);
            item.stage = Stage::Waiting;
            EXPIRED_TEXT.clone_into(&mut item.last_error);

            if FRONT_DELIVERIES_MAX < item.delivery_count {
                self.move_to_back(key);
            }
            self.enforce_limits(key, !self.items[&key].is_shared);
        }
    }

    /// Returns the message of a delivery that has one of the `valid` states.
    pub(super) fn find_delivery(
        &self,
        topic: u64,
        number: u64,
        valid: &[DeliveryState],
    ) -> Option<Key> {
        let (key, item) =
            self.items_of(topic).find(|(_, item)| item.deliveries.contains_key(&number))?;
        valid.contains(&item.deliveries[&number]).then_some(*key)
    }

    /// Separates the deliveries that have one of the `valid` states from the others.
    fn named(
        &self,
        name: &str,
        deliveries: &[u64],
        valid: &[DeliveryState],
    ) -> Result<Named, Error> {
        let topic = self.find(name)?;

        let mut named = Named::default();
        for &number in deliveries {
            let Some(key) = self.find_delivery(topic, number, valid) else {
                named.unknown.push(number);
                continue;
            };

            if !named.keys.contains(&key) {
                named.keys.push(key);
            }
        }
        Ok(named)
    }

    /// Removes a waiting message or lets it run, and returns it.
    fn deliver(&mut self, key: Key, request: &TakeRequest) -> Message {
        let message = self.message(key);
        if request.ack_within_ms == 0 {
            self.items.remove(&key);
            return message;
        }

        self.item_mut(key).end_newest(Superseded);
        let timer = self.start_timer(key, request.ack_within_ms);
        let delivery = self.next_reserved(key).unwrap_or(timer);
        let max_deliveries = self.max_deliveries(key);

        let item = self.item_mut(key);
        item.deliveries.insert(delivery, Newest);
        item.delivery_count += 1;
        item.is_shared = request.is_shared;

        let must_run_exclusively = item.is_shared
            && item.last_error == EXPIRED_TEXT
            && max_deliveries.min(FIRST_LONE_DELIVERY) <= item.delivery_count;
        Message { delivery, delivery_count: item.delivery_count, must_run_exclusively, ..message }
    }

    /// Returns the number of the next delivery, if the message has had a superseded one.
    fn next_reserved(&mut self, key: Key) -> Option<u64> {
        let item = self.items.get_mut(&key).expect("the message exists");
        if item.deliveries.values().any(|state| *state == Superseded) {
            item.reserved.get_or_insert_default();
        }

        let reserved = item.reserved.as_mut()?;
        if reserved.is_empty() {
            // A message remembers only the deliveries of its last two reservations.
            item.deliveries.retain(|number, _| reserved.end <= number + RESERVED_DELIVERIES);

            let first = self.last_delivery + 1;
            self.last_delivery += RESERVED_DELIVERIES;
            *reserved = first..first + RESERVED_DELIVERIES;
        }
        reserved.next()
    }

    /// Lets a message run, and returns the number of its timer.
    fn start_timer(&mut self, key: Key, ms: u64) -> u64 {
        self.last_delivery += 1;
        let timer = self.last_delivery;

        let wait = Wait { kind: WaitKind::Acknowledgement, command: self.command, ms };
        let since_ms = self.items[&key].running_since_ms().unwrap_or(self.proposal.time_ms);
        self.item_mut(key).stage = Stage::Running { wait, timer, since_ms };
        timer
    }

    /// Makes a message dead if it has reached a limit of its topic. The number of its deliveries
    /// matters only if the job itself `has_failed`.
    fn enforce_limits(&mut self, key: Key, has_failed: bool) {
        if has_failed && self.max_deliveries(key) <= self.items[&key].delivery_count {
            self.make_dead(key, DeadReason::MaxDeliveries);
        } else {
            self.maybe_end_age(key);
        }
    }

    fn max_deliveries(&self, key: Key) -> u32 {
        self.topics[&key.topic].settings.max_deliveries.unwrap_or(u32::MAX)
    }
}

impl Item {
    pub(super) fn running_since_ms(&self) -> Option<u64> {
        if let Stage::Running { since_ms, .. } = self.stage { Some(since_ms) } else { None }
    }

    fn end_newest(&mut self, end: DeliveryState) {
        if let Some(state) = self.deliveries.values_mut().find(|state| **state == Newest) {
            *state = end;
        }
    }
}
