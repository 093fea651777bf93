//! The takes, and the ends of deliveries.

use quorate_proto::v1::dead_letter::Reason;
use quorate_proto::v1::{
    AckRequest, AckResponse, ExtendRequest, ExtendResponse, NackRequest, NackResponse, TakeRequest,
    TakeResponse,
};
use quorate_queue::{Error, check};

use super::{Delivery, Item, Key, Model, Stage, Wait, WaitKind};

/// The number of deliveries for which an expired message keeps its position.
const FRONT_DELIVERIES_MAX: u32 = 3;

/// The deliveries of a request.
#[derive(Default)]
struct Named {
    /// The messages of the valid ones, each once.
    keys: Vec<Key>,
    unknown: Vec<u64>,
}

impl Model {
    pub(crate) fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        if request.ack_within_ms == 0 {
            let topic = self.find(&request.topic)?;
            let messages = self.front(topic, request.max, 0);
            for message in &messages {
                self.items.remove(&Key { topic, id: message.id });
            }
            return Ok(TakeResponse { messages });
        }

        check::take(request)?;
        let topic = self.find(&request.topic)?;

        let mut messages = self.front(topic, request.max, check::DELIVERY_OVERHEAD);
        for message in &mut messages {
            let key = Key { topic, id: message.id };
            message.delivery = self.start_timer(key, request.ack_within_ms);

            let item = self.item_mut(key);
            item.delivery = Some(Delivery { topic, number: message.delivery });
            item.delivery_count += 1;
            message.delivery_count = item.delivery_count;
        }
        Ok(TakeResponse { messages })
    }

    pub(crate) fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        check::ack(request)?;
        let Named { keys, unknown } = self.named(&request.topic, &request.deliveries, |_| true)?;

        self.items.retain(|key, _| !keys.contains(key));
        Ok(AckResponse { unknown })
    }

    pub(crate) fn extend(&mut self, request: &ExtendRequest) -> Result<ExtendResponse, Error> {
        check::extend(request)?;
        let Named { keys, unknown } =
            self.named(&request.topic, &request.deliveries, has_stayed)?;

        for key in keys {
            self.start_timer(key, request.ack_within_ms);
        }
        Ok(ExtendResponse { unknown })
    }

    pub(crate) fn nack(&mut self, request: &NackRequest) -> Result<NackResponse, Error> {
        check::nack(request)?;
        let Named { keys, unknown } =
            self.named(&request.topic, &request.deliveries, has_stayed)?;

        for key in keys {
            self.later_revisions += u64::from(request.delay_ms > 0);
            let stage = self.stage_after(request.delay_ms);
            let back = self.new_position();

            let item = self.item_mut(key);
            item.stage = stage;
            item.delivery = None;
            if request.is_unprocessed {
                item.delivery_count -= 1;
            } else {
                item.position = back;
            }
            self.enforce_limits(key);
        }
        Ok(NackResponse { unknown })
    }

    pub(crate) fn redeliver(&mut self, timers: &[u64]) {
        for expired in timers {
            let found = self.items.iter().find_map(|(key, item)| match item.stage {
                Stage::Running { wait, timer } => (timer == *expired).then_some((*key, wait)),
                Stage::Delayed { .. } | Stage::Waiting => None,
            });
            let Some((key, wait)) = found else { continue };

            self.ended.push(wait);
            self.item_mut(key).stage = Stage::Waiting;

            if FRONT_DELIVERIES_MAX < self.items[&key].delivery_count {
                let back = self.new_position();
                self.item_mut(key).position = back;
            }
            self.enforce_limits(key);
        }
    }

    pub(super) fn find_delivery(&self, delivery: Delivery) -> Option<Key> {
        let found = self.items.iter().find(|(_, item)| item.delivery == Some(delivery));
        found.map(|(key, _)| *key)
    }

    /// Sorts the deliveries of a request. One is valid only if its message `is_eligible`.
    fn named(
        &self,
        name: &str,
        deliveries: &[u64],
        is_eligible: fn(&Item) -> bool,
    ) -> Result<Named, Error> {
        let topic = self.find(name)?;

        let mut named = Named::default();
        for &number in deliveries {
            let found = self.find_delivery(Delivery { topic, number });
            let Some(key) = found.filter(|key| is_eligible(&self.items[key])) else {
                named.unknown.push(number);
                continue;
            };

            if !named.keys.contains(&key) {
                named.keys.push(key);
            }
        }
        Ok(named)
    }

    /// Lets a message run, and returns the number of its timer.
    fn start_timer(&mut self, key: Key, ms: u64) -> u64 {
        self.last_delivery += 1;
        let timer = self.last_delivery;

        let wait = Wait { kind: WaitKind::Acknowledgement, command: self.command, ms };
        self.item_mut(key).stage = Stage::Running { wait, timer };
        timer
    }

    /// Removes a message that has come back, if it has reached a limit of its topic.
    fn enforce_limits(&mut self, key: Key) {
        let topic = &self.topics[&key.topic];
        let delivery_count = self.items[&key].delivery_count;

        if topic.settings.max_deliveries.is_some_and(|max| max <= delivery_count) {
            self.dead_letter(key, Reason::MaxDeliveries);
        } else if key.id < topic.old_end {
            self.dead_letter(key, Reason::MaxAge);
        }
    }
}

/// Returns whether a message with a valid delivery has not moved since that delivery.
fn has_stayed(item: &Item) -> bool {
    item.delivery_count > 0
}
