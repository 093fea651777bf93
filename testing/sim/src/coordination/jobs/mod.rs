//! The checks of the topics. They follow the log with the [`Model`] of the topics.
//!
//! - Each message is in exactly one state of one topic, until a consumer or its age removes it.
//! - No delay, time for an acknowledgement or maximum age ends early.
//! - A transaction changes the topics only together with its keys, and only with valid deliveries.
//!
//! A member times an acknowledgement on its own clock. Successive leaders time a delay or an age
//! together, so its measure is [`Moment::fastest`].

mod requests;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::v1::{Message, MessageState, TransactRequest};
use quorate_queue::{Error, Reader};
use quorate_state::{Error as StateError, Operation, Reply, Response};

pub(super) use self::requests::call_random;
use super::{Call, Moment};
use crate::checkers::ensure;
use crate::runner::{Mark, Marks};
use crate::workloads::topics::{self, Model, Wait, WaitKind, all_messages};
use crate::world::Time;

const MILLISECOND: Time = 1000;

/// The topics after the last command that any member has applied.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    pub(super) model: Model,
    /// The present value of [`Moment::fastest`].
    pub(super) now: Time,
    /// The moment at which each command was sent, by its number in the model.
    sent: Vec<Moment>,
}

impl Jobs {
    /// Returns the running deliveries, oldest first.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = u64> {
        let running = self.model.deliveries().into_iter().filter(|held| held.is_running);
        running.map(|held| held.delivery)
    }

    /// Returns whether the topics allow a transaction to run its operations on keys.
    pub(super) fn can_transact(&mut self, call: &Call, request: &TransactRequest) -> bool {
        self.model.proposal = call.for_topics;
        self.model.can_transact(request)
    }

    /// Applies an operation on topics, and checks its timing and its reply. `has_succeeded` is the
    /// result of the comparisons of a transaction.
    pub(super) fn apply(
        &mut self,
        call: &Call,
        has_succeeded: bool,
        reply: Option<&Reply>,
        marks: &mut Marks,
    ) {
        if let Operation::Take(take) = &call.operation
            && let Some(Ok(Response::Take(taken))) = reply
        {
            taken.messages.iter().for_each(|message| self.check_visible(&take.topic, message));
        }

        self.model.proposal = call.for_topics;
        self.model.command = self.sent.len();
        self.sent.push(call.sent.clone());
        let expected = topics::apply(&mut self.model, &call.operation, has_succeeded);

        for wait in std::mem::take(&mut self.model.ended) {
            self.check_ended(wait, call, marks);
        }
        if let Some(mark) = mark_of(&expected) {
            marks.hit(mark);
        }

        // The model of the store checks the part of a transaction that concerns keys.
        let Some(mut reply) = reply.cloned() else { return };
        if let Ok(Response::Transact(response)) = &mut reply {
            response.txn = None;
        }

        let expected = expected.map_err(StateError::Queue);
        ensure!(
            reply == expected,
            Workload,
            "{:?} was answered {reply:?}; the model answers {expected:?}",
            call.operation
        );
    }

    /// Checks the topics of a member that has applied the same commands.
    pub(super) fn check_state(&self, member: usize, reader: &Reader) {
        let member = member + 1;
        let messages = all_messages(reader);
        let expected = self.model.messages();

        // Each message has a body of its own.
        let mut surplus = BTreeMap::<&Bytes, i64>::new();
        for (topic, message) in &messages {
            *surplus.entry(&message.body).or_default() += 1;
            if message.state() != MessageState::Delayed {
                self.check_visible(topic, message);
            }
        }
        for (_, message) in &expected {
            *surplus.entry(&message.body).or_default() -= 1;
        }

        for (body, count) in surplus {
            ensure!(0 <= count, Workload, "member {member} has lost the message {body:?}");
            ensure!(count <= 0, Workload, "member {member} has a needless copy of {body:?}");
        }

        for (real, expected) in messages.iter().zip(&expected) {
            ensure!(
                real == expected,
                Workload,
                "member {member} has the message {real:?}; the model has {expected:?}"
            );
        }

        let topics = reader.topics();
        let expected = self.model.topics();
        ensure!(
            topics == expected,
            Workload,
            "member {member} has the topics {topics:?}; the model has {expected:?}"
        );
    }

    /// Describes a message that still waits for a leader's timer, if there is one.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.model.topics().into_iter().find_map(|topic| {
            let max_age_ms = topic.settings.and_then(|settings| settings.max_age_ms);
            let aging = if max_age_ms.is_some() { topic.length } else { 0 };

            let count = topic.in_flight + topic.delayed + aging;
            let name = topic.name;
            (count > 0).then(|| format!("{count} messages of {name} still wait for a timer"))
        })
    }

    /// Checks that a message which consumers can take has no delay left.
    fn check_visible(&self, topic: &str, message: &Message) {
        let Some(Wait { command, ms, .. }) = self.model.delay_of(topic, message.id) else { return };

        let elapsed = self.now - self.sent[command].fastest;
        ensure!(
            ms * MILLISECOND <= elapsed,
            Workload,
            "message {} of {topic} has a delay of {ms} ms, but was available after {elapsed} us",
            message.id
        );
    }

    /// Checks the real duration of a wait that `call` has ended.
    fn check_ended(&self, Wait { kind, command, ms }: Wait, call: &Call, marks: &mut Marks) {
        let began = &self.sent[command];
        let elapsed = match (kind, call.proposal) {
            (WaitKind::Acknowledgement, Some(proposal)) => call.sent.since(began, proposal.member),
            _ if matches!(call.operation, Operation::Tick(_)) => {
                call.sent.fastest.saturating_sub(began.fastest)
            }
            // An earlier tick has found the message too old, while it was in flight.
            _ => self.now - began.fastest,
        };

        ensure!(
            ms * MILLISECOND <= elapsed,
            Workload,
            "{:?} ended a wait ({kind:?}) of {ms} ms after only {elapsed} us",
            call.operation
        );

        marks.hit(match kind {
            WaitKind::Acknowledgement => Mark::TimerRedelivered,
            WaitKind::Delay => Mark::DelayEnded,
            WaitKind::Age => Mark::AgeExceeded,
        });
    }
}

/// Returns the coverage mark for the reply to an operation on jobs.
fn mark_of(reply: &Result<Response, Error>) -> Option<Mark> {
    match reply {
        Ok(Response::Extend(extended)) => extended.unknown.is_empty().then_some(Mark::Extended),
        Ok(Response::Nack(nacked)) => nacked.unknown.is_empty().then_some(Mark::GivenBack),
        Ok(Response::Redrive(redriven)) => (redriven.moved > 0).then_some(Mark::Redriven),
        Ok(Response::Transact(done)) => (!done.appends.is_empty()).then_some(Mark::Transacted),
        Err(Error::DeliveryLost) => Some(Mark::TransactionTooLate),
        Err(Error::TopicFull) => Some(Mark::TopicFull),
        Err(Error::TopicsFull) => Some(Mark::TopicsFull),
        Ok(_) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{
        AckRequest, AppendRequest, CreateTopicRequest, ExtendRequest, Redelivery, TakeRequest,
        Tick, TopicSettings, TransactResponse,
    };
    use quorate_queue::Topics;

    use super::super::Proposal;
    use super::*;
    use crate::checkers::collect;

    fn call(ms: Time, operation: Operation) -> Call {
        let at = ms * MILLISECOND;
        let proposal = Proposal { may_be_early: false, member: 0, delay: 0, applied: 0 };
        let sent = Moment { at, fastest: at, clocks: vec![at] };
        Call { proposal: Some(proposal), ..Call::new(operation, sent) }
    }

    /// Applies operations, each at its time in milliseconds, to the new topic `t`.
    fn after(max_age_ms: Option<u64>, operations: Vec<(Time, Operation)>) -> Jobs {
        let mut jobs = Jobs::default();

        let settings = Some(TopicSettings { max_age_ms, ..TopicSettings::default() });
        let create = Operation::CreateTopic(CreateTopicRequest { topic: "t".into(), settings });
        for (ms, operation) in [(0, create)].into_iter().chain(operations) {
            jobs.now = ms * MILLISECOND;
            jobs.apply(&call(ms, operation), true, None, &mut Marks::default());
        }
        jobs
    }

    fn message(delay_ms: u64) -> AppendRequest {
        AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms }
    }

    fn tick(previous: u64, clock: u64) -> Operation {
        Operation::Tick(Tick { previous, clock, revision: 9, term: 1 })
    }

    /// Returns the text of the first violation, which is empty if there is none.
    fn violation(work: impl FnOnce()) -> String {
        collect(work).into_iter().next().map(|violation| violation.message).unwrap_or_default()
    }

    #[test]
    fn an_early_redelivery_after_an_extension_is_refused() {
        let redeliver_at = |ms| {
            let take = TakeRequest { topic: "t".into(), max: 1, ack_within_ms: 10 };
            let extend =
                ExtendRequest { topic: "t".into(), deliveries: vec![1], ack_within_ms: 90 };
            let operations = vec![
                (0, Operation::Append(message(0))),
                (5, Operation::Take(take)),
                (10, Operation::Extend(extend)),
                (ms, Operation::Redeliver(Redelivery { deliveries: vec![2] })),
            ];
            violation(|| drop(after(None, operations)))
        };

        assert_eq!(redeliver_at(100), "");
        assert!(redeliver_at(99).contains("(Acknowledgement)"));
    }

    #[test]
    fn a_fast_replicated_clock_is_refused() {
        for (max_age_ms, delay_ms, kind) in [(None, 1000, "(Delay)"), (Some(1000), 0, "(Age)")] {
            let tick_at = |ms| {
                let append = Operation::Append(message(delay_ms));
                let operations = vec![(0, append), (0, tick(0, 1)), (ms, tick(1, 1002))];
                violation(|| drop(after(max_age_ms, operations)))
            };

            assert_eq!(tick_at(1000), "");
            assert!(tick_at(999).contains(kind));
        }
    }

    #[test]
    fn lost_doubled_and_early_messages_are_refused() {
        let check = |delays: &[u64]| {
            let mut topics = Topics::new();
            topics.create(&CreateTopicRequest { topic: "t".into(), settings: None }).unwrap();
            for delay_ms in delays {
                topics.append(&message(*delay_ms), quorate_queue::Proposal::default()).unwrap();
            }

            let jobs = after(None, vec![(0, Operation::Append(message(5)))]);
            violation(|| jobs.check_state(0, &topics.reader()))
        };

        assert_eq!(check(&[5]), "");
        assert!(check(&[]).contains("has lost"));
        assert!(check(&[5, 5]).contains("needless copy"));
        assert!(check(&[0]).contains("was available"));
    }

    #[test]
    fn a_transaction_without_a_valid_delivery_is_refused() {
        let acks = vec![AckRequest { topic: "t".into(), deliveries: vec![1] }];
        let call = call(0, Operation::Transact(TransactRequest { acks, ..Default::default() }));
        let reply = Ok(Response::Transact(TransactResponse::default()));

        let mut jobs = after(None, Vec::new());
        let text = violation(|| jobs.apply(&call, true, Some(&reply), &mut Marks::default()));
        assert!(text.contains("DeliveryLost"), "{text}");
    }
}
