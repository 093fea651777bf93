//! The checks of the topics. They follow the log with the [`Model`] of the topics.
//!
//! - Each message is in exactly one state of its topic, until a request or a setting removes it.
//! - No delay, time for an acknowledgement or maximum age ends early.
//! - A new message with a delay or a maximum age is dated by the true time.
//! - A transaction changes the topics only together with its keys, and only with valid deliveries.
//!
//! A member times an acknowledgement on its own monotonic clock. A delay or an age must pass in
//! true time, apart from the error that the [`Timestamp`]s of its start and its end may have.

mod ledger;
mod requests;

use std::collections::BTreeMap;
use std::slice;

use bytes::Bytes;
use quorate_proto::v1::{PurgeRequest, TransactRequest};
use quorate_queue::{Error, OMITTED_TEXT, Reader};
use quorate_state::{Error as StateError, Operation, Reply, Response};

use self::ledger::Ledger;
pub(super) use self::requests::call_random;
use super::{Call, Moment, Timestamp};
use crate::checkers::ensure;
use crate::operations::{on_cluster, on_keys, on_leases};
use crate::runner::{Mark, Marks};
use crate::workloads::topics::{self, DeliveryState, Model, Wait, WaitKind, all_messages};
use crate::world::Time;

const MILLISECOND: Time = 1000;

/// The topics after the last command that any member has applied.
#[derive(Debug, Default)]
pub(super) struct Jobs {
    pub(super) model: Model,
    ledger: Ledger,
    /// The times of each command, by its number in the model.
    sent: Vec<Sent>,
    /// The number of commands before the last outage of the whole cluster.
    commands_before_outage: usize,
}

/// The times at which a command was sent.
#[derive(Debug)]
struct Sent {
    moment: Moment,
    timestamp: Timestamp,
}

impl Jobs {
    /// Records that no member runs.
    pub(super) fn on_outage(&mut self) {
        self.commands_before_outage = self.sent.len();
    }

    /// Returns the running deliveries, in the order of their numbers.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = u64> {
        let running = self.model.deliveries().into_iter().filter(|held| held.is_running);
        running.map(|held| held.delivery)
    }

    /// Returns whether the topics allow a transaction to run its operations on keys.
    pub(super) fn can_transact(&mut self, call: &Call, request: &TransactRequest) -> bool {
        self.model.proposal = proposal_of(call);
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
        if let Some(Ok(response)) = reply {
            self.ledger.record(&call.operation, response);
            self.check_date(call, response);
        }
        if let Some(mark) = self.mark_of_delivery(&call.operation) {
            marks.hit(mark);
        }

        self.model.proposal = proposal_of(call);
        self.model.command = self.sent.len();
        self.sent.push(Sent { moment: call.sent.clone(), timestamp: call.timestamp });
        let expected = topics::apply(&mut self.model, &call.operation, has_succeeded);

        for wait in std::mem::take(&mut self.model.ended) {
            self.check_ended(wait, call, marks);
        }
        if let Some(mark) = mark_of(&call.operation, &expected) {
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
        for (_, message) in &messages {
            *surplus.entry(&message.body).or_default() += 1;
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

    /// Checks the date of the messages that `call` has sent, whatever its proposer claims to know.
    fn check_date(&self, call: &Call, response: &Response) {
        let appends = match (&call.operation, response) {
            (Operation::Append(append), _) => slice::from_ref(append),
            (Operation::Transact(request), Response::Transact(done))
                if !done.appends.is_empty() =>
            {
                &request.appends
            }
            (
                Operation::CreateTopic(_)
                | Operation::UpdateTopic(_)
                | Operation::DeleteTopic(_)
                | Operation::Take(_)
                | Operation::TakeWait(_)
                | Operation::Ack(_)
                | Operation::AckAndTake(_)
                | Operation::Extend(_)
                | Operation::Nack(_)
                | Operation::Redrive(_)
                | Operation::Purge(_)
                | Operation::Transact(_)
                | Operation::Redeliver(_)
                | Operation::Tick(_)
                | on_keys!()
                | on_leases!()
                | on_cluster!(),
                _,
            ) => return,
        };

        let needs_date = appends.iter().any(|append| self.model.needs_date(append));
        let error_ms = call.timestamp.error_ms;
        ensure!(
            !needs_date || error_ms == 0,
            Workload,
            "{:?} was accepted with a date that is {error_ms} ms from the true time",
            call.operation
        );
    }

    /// Checks the real duration of a wait that `call` has ended.
    fn check_ended(&self, Wait { kind, command, ms }: Wait, call: &Call, marks: &mut Marks) {
        let began = &self.sent[command];
        let elapsed_ms = match kind {
            WaitKind::Acknowledgement => {
                let member = call.proposal.expect("only a member redelivers").member;
                call.sent.since(&began.moment, member) / MILLISECOND
            }
            WaitKind::Delay | WaitKind::Age => {
                call.timestamp.max_ms.saturating_sub(began.timestamp.min_ms)
            }
        };

        ensure!(
            ms <= elapsed_ms,
            Workload,
            "{:?} ended a wait ({kind:?}) of {ms} ms after at most {elapsed_ms} ms",
            call.operation
        );

        marks.hit(match kind {
            WaitKind::Acknowledgement => Mark::TimerRedelivered,
            WaitKind::Delay if command < self.commands_before_outage => Mark::DelayAcrossOutage,
            WaitKind::Delay => Mark::DelayEnded,
            WaitKind::Age => Mark::AgeExceeded,
        });
    }

    /// Returns the coverage mark for an operation that begins with an outdated delivery.
    fn mark_of_delivery(&self, operation: &Operation) -> Option<Mark> {
        if let Operation::Transact(request) = operation {
            let state = self.model.delivery_state(request.acks.first()?.deliveries[0])?;
            return (state == DeliveryState::Superseded).then_some(Mark::TransactionSuperseded);
        }

        let Operation::Ack(ack) = operation else { return None };
        match self.model.delivery_state(ack.deliveries[0])? {
            DeliveryState::Newest => None,
            DeliveryState::Superseded => Some(Mark::AckOfSuperseded),
            DeliveryState::Returned => Some(Mark::AckAfterReturn),
            DeliveryState::BeforeRedrive => Some(Mark::AckAfterRedrive),
        }
    }
}

/// Returns all facts of the proposer, so that the model differs if the entry lacks a needed one.
fn proposal_of(call: &Call) -> quorate_queue::Proposal {
    quorate_queue::Proposal {
        time_ms: call.timestamp.ms,
        is_time_estimated: !call.timestamp.is_agreed,
        usage_max: call.topics_usage_max,
    }
}

/// Returns the coverage mark for an operation on jobs and its reply.
fn mark_of(operation: &Operation, reply: &Result<Response, Error>) -> Option<Mark> {
    Some(match (operation, reply) {
        (_, Ok(Response::Take(taken))) if taken.messages.first()?.must_run_exclusively => {
            Mark::MustRunExclusively
        }
        (_, Ok(Response::Take(taken))) if taken.messages.first()?.last_error == OMITTED_TEXT => {
            Mark::ErrorOmitted
        }
        (_, Ok(Response::Extend(extended))) if extended.unknown.is_empty() => Mark::Extended,
        (Operation::Nack(nack), Ok(Response::Nack(done))) if done.unknown.is_empty() => {
            if nack.is_permanent { Mark::FailedPermanently } else { Mark::GivenBack }
        }
        (Operation::Redrive(redrive), Ok(Response::Redrive(done))) if done.moved > 0 => {
            if redrive.ids.is_empty() { Mark::Redriven } else { Mark::RedrivenById }
        }
        (Operation::Purge(purge), Ok(Response::Purge(done))) if done.purged > 0 => match purge {
            PurgeRequest { all: true, .. } => Mark::PurgedAll,
            PurgeRequest { state: Some(_), .. } => Mark::PurgedByState,
            PurgeRequest { state: None, .. } => Mark::PurgedById,
        },
        (_, Ok(Response::DeleteTopic(done))) if done.deleted > 0 => Mark::TopicDeleted,
        (_, Ok(Response::Transact(done))) if !done.appends.is_empty() => Mark::Transacted,
        (_, Err(Error::DeliveryLost)) => Mark::TransactionTooLate,
        (_, Err(Error::TopicFull)) => Mark::TopicFull,
        (_, Err(Error::TopicsFull)) => Mark::TopicsFull,
        (_, Err(Error::NoAgreedTime)) => Mark::NoAgreedTime,
        (_, Ok(_) | Err(_)) => return None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::{
        AckRequest, AppendRequest, AppendResponse, CreateTopicRequest, ExtendRequest, Redelivery,
        TakeRequest, Tick, TopicSettings, TransactResponse,
    };
    use quorate_queue::{Caller, Topics};

    use super::super::Proposal;
    use super::*;
    use crate::checkers::collect;

    fn call(ms: Time, operation: Operation) -> Call {
        let at = ms * MILLISECOND;
        let proposal = Proposal { may_be_early: false, member: 0, delay: 0, applied: 0 };
        let sent = Moment { at, clocks: vec![at] };
        Call { proposal: Some(proposal), ..Call::new(operation, sent, Timestamp::exact(ms)) }
    }

    /// Applies operations, each at its time in milliseconds, to the new topic `t`.
    fn after(max_age_ms: Option<u64>, operations: Vec<(Time, Operation)>) -> Jobs {
        let mut jobs = Jobs::default();

        let settings = Some(TopicSettings { max_age_ms, ..TopicSettings::default() });
        let create = Operation::CreateTopic(CreateTopicRequest { topic: "t".into(), settings });
        for (ms, operation) in [(0, create)].into_iter().chain(operations) {
            jobs.apply(&call(ms, operation), true, None, &mut Marks::default());
        }
        jobs
    }

    fn message(delay_ms: u64) -> AppendRequest {
        AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms }
    }

    /// Returns the text of the first violation, which is empty if there is none.
    fn violation(work: impl FnOnce()) -> String {
        collect(work).into_iter().next().map(|violation| violation.message).unwrap_or_default()
    }

    #[test]
    fn an_early_redelivery_after_an_extension_is_refused() {
        let redeliver_at = |ms| {
            let take =
                TakeRequest { topic: "t".into(), max: 1, ack_within_ms: 10, is_shared: false };
            let extend = ExtendRequest {
                topic: "t".into(),
                deliveries: vec![1],
                ack_within_ms: 90,
                is_exclusive: false,
            };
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
    fn a_tick_from_a_fast_clock_is_refused() {
        for (max_age_ms, delay_ms, kind) in [(None, 1000, "(Delay)"), (Some(1000), 0, "(Age)")] {
            let tick_at = |ms| {
                let mut jobs = after(max_age_ms, vec![(0, Operation::Append(message(delay_ms)))]);
                let mut tick = call(ms, Operation::Tick(Tick {}));
                tick.timestamp.ms += 500;
                violation(|| jobs.apply(&tick, true, None, &mut Marks::default()))
            };

            assert_eq!(tick_at(1000), "");
            assert!(tick_at(999).contains(kind));
        }
    }

    #[test]
    fn a_wrong_date_is_refused_if_a_delay_or_an_age_depends_on_it() {
        for (max_age_ms, delay_ms, is_refused) in
            [(None, 5, true), (Some(1000), 0, true), (None, 0, false)]
        {
            let mut send = call(0, Operation::Append(message(delay_ms)));
            send.timestamp.error_ms = 1;
            let reply = Ok(Response::Append(AppendResponse { first_id: 1 }));

            let mut jobs = after(max_age_ms, Vec::new());
            let text = violation(|| jobs.apply(&send, true, Some(&reply), &mut Marks::default()));
            assert_eq!(text.contains("from the true time"), is_refused, "{text}");
        }
    }

    #[test]
    fn lost_doubled_and_early_messages_are_refused() {
        let check = |delays: &[u64]| {
            let mut topics = Topics::new();
            let create = CreateTopicRequest { topic: "t".into(), settings: None };
            topics.create(&create, Caller::Anyone).unwrap();
            for delay_ms in delays {
                topics.append(&message(*delay_ms), quorate_queue::Proposal::default()).unwrap();
            }

            let jobs = after(None, vec![(0, Operation::Append(message(5)))]);
            violation(|| jobs.check_state(0, &topics.reader()))
        };

        assert_eq!(check(&[5]), "");
        assert!(check(&[]).contains("has lost"));
        assert!(check(&[5, 5]).contains("needless copy"));
        assert!(check(&[0]).contains("the model has"));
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
