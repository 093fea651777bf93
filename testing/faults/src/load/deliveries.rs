//! Messages that stay unacknowledged during a whole upgrade.
//!
//! One topic has messages in flight, returned ones and waiting ones. The old binary creates these
//! states, and nothing touches them until the end. The deliveries of a second topic expire
//! constantly, so that both binaries apply redeliveries under both cluster versions.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use quorate_proto::v1::{AckRequest, Message, TakeRequest};

use super::Load;
use super::topics::Session;

const HELD: &str = "held";
const EXPIRING: &str = "expiring";

/// The number of messages in each of the three states, and in the second topic.
const GROUP: u32 = 3;

/// A time for the acknowledgement that outlasts the run.
const LONG_MS: u64 = 24 * 60 * 60 * 1000;

/// The time after which a delivery of the second topic expires.
const SHORT_MS: u64 = 300;

impl Load {
    /// Creates the messages, and then takes those of the second topic until a check fails.
    pub(super) async fn use_deliveries(self: Rc<Self>) {
        let result = self.run_deliveries().await;
        self.services.record(result.context("the check of the deliveries failed"));
    }

    /// Fails unless each held message still has its state. It can be called only once.
    pub(crate) async fn check_held_messages(&self) -> Result<()> {
        let session = Session::new();
        let request = TakeRequest {
            topic: HELD.into(),
            max: 3 * GROUP,
            ack_within_ms: LONG_MS,
            is_shared: false,
        };
        check_taken(&self.take(&session, request).await?)?;

        let request = AckRequest { topic: HELD.into(), deliveries: self.held_deliveries.take() };
        let unknown = self.acknowledge(&session, request).await?;
        ensure!(unknown.is_empty(), "the deliveries {unknown:?} are no longer in flight");
        Ok(())
    }

    async fn run_deliveries(&self) -> Result<()> {
        let session = Session::new();
        self.hold_messages(&session).await?;
        self.create_topic(&session, EXPIRING).await?;
        self.append(&session, EXPIRING, 1..GROUP + 1).await?;

        let mut counts: BTreeMap<u64, u32> = (1..=u64::from(GROUP)).map(|id| (id, 0)).collect();
        let request = TakeRequest {
            topic: EXPIRING.into(),
            max: GROUP,
            ack_within_ms: SHORT_MS,
            is_shared: false,
        };
        loop {
            for message in self.take(&session, request.clone()).await? {
                let count = counts.get_mut(&message.id).context("a message has an unknown id")?;
                *count += 1;
                ensure!(is_delivery(&message, *count), "delivery {count} was due: {message:?}");
            }

            // A lost message stops this counter, for which the run waits after each step.
            let fewest = counts.values().min().copied().unwrap_or(0);
            self.services.counts.borrow_mut().delivery_rounds = fewest.into();
        }
    }

    /// Leaves the first group of messages in flight, the second returned, and the third waiting.
    async fn hold_messages(&self, session: &Session) -> Result<()> {
        self.create_topic(session, HELD).await?;
        self.append(session, HELD, 1..3 * GROUP + 1).await?;

        let group = |ack_within_ms| TakeRequest {
            topic: HELD.into(),
            max: GROUP,
            ack_within_ms,
            is_shared: false,
        };
        let in_flight = self.take(session, group(LONG_MS)).await?;
        self.held_deliveries.replace(in_flight.iter().map(|message| message.delivery).collect());

        self.take(session, group(1)).await?;
        while self.topic(HELD).await?.in_flight != u64::from(GROUP) {}
        Ok(())
    }
}

/// Checks the last take, which must return the returned messages and then the waiting ones.
fn check_taken(messages: &[Message]) -> Result<()> {
    let group = u64::from(GROUP);
    let ids = messages.iter().map(|message| message.id);
    ensure!(ids.eq(group + 1..=3 * group), "a take returned the wrong messages: {messages:?}");

    for message in messages {
        let count = if message.id <= 2 * group { 2 } else { 1 };
        ensure!(is_delivery(message, count), "delivery {count} was due: {message:?}");
    }
    Ok(())
}

/// Returns true if a message has its original body, and this number of deliveries.
fn is_delivery(message: &Message, count: u32) -> bool {
    let body = message.id.to_string();
    message.body == body && message.delivery_count == count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_changed_message_is_refused() {
        let message = |id: u64, delivery_count| Message {
            id,
            body: id.to_string().into(),
            delivery_count,
            ..Message::default()
        };
        let returned = [4, 5, 6].map(|id| message(id, 2));
        let waiting = [7, 8, 9].map(|id| message(id, 1));
        let correct = [returned, waiting].concat();
        check_taken(&correct).unwrap();
        check_taken(&correct[1..]).unwrap_err();

        let damaged = Message { body: "5".into(), ..message(4, 2) };
        for first in [message(1, 2), message(4, 1), damaged] {
            let mut wrong = correct.clone();
            wrong[0] = first;
            check_taken(&wrong).unwrap_err();
        }
    }
}
