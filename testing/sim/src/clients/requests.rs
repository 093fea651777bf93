//! The path of a client request: sending, proposing or reading, answering, and retrying.

use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{ReadTicket, Term};
use quorate_replica::Proposal;
use quorate_replica::sessions::SessionError;

use crate::checkers::ensure;
use crate::clients::{Answer, AnswerStatus, Clients, Shared};
use crate::runner::Mark;
use crate::schedule::{Settings, wide};
use crate::workload::{Outcome, Request, Response, Workload};
use crate::world::{Event, Reader, Time, World, encode_command, numbered};

/// The size of a log entry without its command.
const ENTRY_BYTES: u64 = 21;

/// The maximum time between an answer and a redundant retry.
const LATE_MAX: Time = 20_000_000;

/// The state of a redundant retry, which is sent after the request was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedundantRetry {
    /// No retry is planned.
    Never,
    /// A retry is scheduled. If `is_pinned` is set, the client does not acknowledge the reply until
    /// after the retry.
    Due { is_pinned: bool },
    /// The retry was sent.
    Sent { is_pinned: bool },
}

impl<W: Workload> Clients<W> {
    /// Allows the client to acknowledge an operation's reply.
    pub(crate) fn release(&mut self, operation: usize) {
        let client = &mut self.clients[self.history[operation].client];
        if let Some(ticket) = &self.open[operation].ticket {
            client.sessions.release(ticket);
        }
    }

    /// Returns the term in which an operation was first proposed.
    pub(crate) fn first_term_of(&self, operation: usize) -> Term {
        self.open[operation].first_term.unwrap_or_default()
    }

    /// Returns whether an operation belongs to a session and may be retried.
    pub(crate) fn may_retry(&self, operation: usize) -> bool {
        self.open[operation].ticket.is_some_and(|ticket| !ticket.is_reuse)
    }

    /// Handles the answer to a session's request. Returns the time of a redundant retry, if one is
    /// planned.
    fn on_answered(&mut self, now: Time, operation: usize) -> Option<Time> {
        let ticket = self.open[operation].ticket?;
        let client = &mut self.clients[self.history[operation].client];
        client.sessions.on_answered(&ticket);

        let late = match client.random.below(100) {
            0 if !ticket.is_reuse => RedundantRetry::Due { is_pinned: true },
            // A deliberate client error: acknowledge the reply, then request it again.
            1..4 if !ticket.is_reuse => RedundantRetry::Due { is_pinned: false },
            _ => RedundantRetry::Never,
        };
        let at = now + client.random.magnitude(1000, LATE_MAX);
        if late != (RedundantRetry::Due { is_pinned: true }) {
            client.sessions.release(&ticket);
        }

        let open = &mut self.open[operation];
        open.late = late;
        open.retry_at = at;
        (late != RedundantRetry::Never).then_some(at)
    }
}

impl<W: Workload> World<W> {
    /// Starts a client's operation and schedules its next one.
    pub(crate) fn begin_operation(&mut self, client: usize) {
        if self.is_closing || self.coordination.is_some() {
            return;
        }

        let begun = self.clients.begin(self.now, client, &self.schedule.settings);
        if let Some(operation) = begun {
            self.send_first(operation);
            let end = self.now + self.schedule.settings.request_timeout;
            self.queue.push(end, Event::GiveUp { operation });
        }

        let next = self.now + self.clients.pause(client);
        self.queue.push(next, Event::Begin { client });
    }

    /// Handles an attempt that reaches a member.
    pub(crate) fn on_request(&mut self, attempt: usize, member: usize) {
        self.check_freshness(member);
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else {
            return self.reject(attempt);
        };

        match self.clients.request_of(self.clients.operation_of(attempt)) {
            Request::Command(change) => {
                let body = change.clone().into();
                self.propose(attempt, member, &body);
                self.process_effects(member);
            }
            Request::LocalQuery(_) if here.catching_up.is_some() => {
                here.local_readers.push(attempt);
            }
            Request::LocalQuery(_) => self.read(member, attempt),
            Request::Query(_) => {
                let is_reading = !here.readers.is_empty() || here.catching_up.is_some();
                let waits = is_reading && self.schedule.settings.one_read;
                let ticket = (!waits).then(|| replica.read(local));
                let committed = self.safety.commit();
                here.readers.push(Reader { attempt, ticket, committed, arrived: local });
                if let Some(ticket) = ticket {
                    self.process_effects(member);
                    self.mark_lease_read(member, ticket);
                }
            }
        }
    }

    /// Checks that a member which lacks a committed entry does not consider its state fresher than
    /// that entry. Reads with bounded staleness rely on this.
    fn check_freshness(&self, member: usize) {
        let here = &self.members[member];
        let now = self.local(member);
        let Some(replica) = here.replica.as_ref().filter(|_| !here.clock.was_rewound()) else {
            return;
        };

        let applied = replica.applied().index;
        let Some(reader) = here.readers.iter().find(|it| applied < it.committed) else { return };

        let staleness = now.since(reader.arrived).checked_sub(Duration::from_nanos(1));
        ensure!(
            staleness.is_none_or(|staleness| !replica.is_fresh(now, staleness)),
            Linearizability,
            "member {} considers its state at {applied} fresh within {staleness:?}, but {} was \
             committed earlier",
            member + 1,
            reader.committed
        );
    }

    /// Proposes the command of an attempt at a member.
    fn propose(&mut self, attempt: usize, member: usize, body: &Bytes) {
        let local = self.local(member);
        let is_shared = self.uses_shared_session(attempt);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else { return };

        if replica.raft().transferring().is_some() {
            self.marks.hit(Mark::TransferHeld);
        }

        let operation = self.clients.operation_of(attempt);
        let number = u64::try_from(operation).expect("operations are few");
        let bytes = encode_command(self.clients.head_of(attempt), number, body);
        let size = wide(bytes.len()) + ENTRY_BYTES;
        let proposal = if is_shared {
            Proposal::InSharedSession(numbered(number, body))
        } else {
            bytes.into()
        };

        match replica.enqueue(local, [proposal]) {
            Ok(sequence) => {
                here.shared.extend(is_shared.then_some((sequence, Shared::Proposed)));

                let Settings { proposals, limits, .. } = self.schedule.settings;
                let count = wide(here.proposed.len());
                let bytes = || here.proposed.values().map(|(_, bytes)| bytes).sum::<u64>();
                let is_small = count * self.clients.command_bytes_max < limits.proposal_bytes;
                ensure!(
                    count < proposals && (is_small || bytes() < limits.proposal_bytes),
                    Memory,
                    "member {} accepts a proposal, although {count} with {} bytes are pending",
                    member + 1,
                    bytes()
                );

                self.clients.command_bytes_max = self.clients.command_bytes_max.max(size);
                let before = here.proposed.insert(sequence, (attempt, size));
                ensure!(
                    before.is_none(),
                    AtMostOnce,
                    "member {} assigned the sequence {sequence} to two proposals",
                    member + 1
                );

                let term = replica.raft().term();
                self.clients.open[operation].first_term.get_or_insert(term);
                self.count_command(size);
            }
            Err(rejected) => {
                self.marks.hit(match rejected {
                    quorate_replica::EnqueueError::Overloaded => Mark::Overloaded,
                    quorate_replica::EnqueueError::DiskFull => Mark::RejectedFull,
                    _ => unreachable!("the simulator knows each rejection"),
                });
                self.reject(attempt);
            }
        }
    }

    fn reject(&mut self, attempt: usize) {
        let at = self.now + self.network.latency();
        self.queue.push(at, Event::Reject { attempt });
    }

    /// Handles a member's rejection when it reaches the client.
    pub(crate) fn on_rejected(&mut self, attempt: usize) {
        let operation = self.clients.operation_of(attempt);
        if self.clients.may_retry(operation) {
            self.clients.open[operation].sent -= 1;
            let wait = self.schedule.settings.retry / 2;
            let at = self.now + self.clients.random_of(operation).exponential(wait).max(1);
            self.maybe_schedule_retry(operation, at);
        } else {
            self.clients.reject(operation);
        }
    }

    /// Records the marks for leases. If a leader with peers serves a read immediately, it has used
    /// its lease.
    fn mark_lease_read(&mut self, member: usize, ticket: ReadTicket) {
        let has_others = self.members.len() > 1;
        let here = &mut self.members[member];
        if self.schedule.settings.lease == 0 || !has_others || !here.is_leader() {
            return;
        }

        let term = self.safety.seen[member].term;
        let waits = here.readers.iter().any(|reader| reader.ticket == Some(ticket));
        if !waits {
            here.leased = Some(term);
            self.marks.hit(Mark::ReadByLease);
        } else if here.leased.take_if(|leased| *leased == term).is_some() {
            self.marks.hit(Mark::LeaseRanOut);
        }
    }

    /// Serves all reads up to `ticket`.
    pub(crate) fn serve_reads(&mut self, member: usize, ticket: ReadTicket) {
        if let Some(coordination) = &mut self.coordination {
            coordination.on_reads_confirmed(member, ticket);
        }
        if let Some(steady) = &mut self.steady {
            steady.on_reads_released(member, ticket);
        }

        let here = &mut self.members[member];
        let mut attempts: Vec<usize> = Vec::new();
        if here.catching_up.is_some_and(|waits| waits <= ticket) {
            here.catching_up = None;
            attempts.append(&mut here.local_readers);
        }

        let is_leader = here.is_leader();
        let applied = self.safety.seen[member].applied;
        let before = attempts.len();
        for reader in here.readers.extract_if(.., |it| it.ticket.is_some_and(|it| it <= ticket)) {
            ensure!(
                reader.committed <= applied,
                Linearizability,
                "member {} answers a read with its data as of entry {applied}, although entry {} \
                 was committed before the read began",
                member + 1,
                reader.committed
            );
            attempts.push(reader.attempt);
        }

        if before < attempts.len() {
            let mark = if is_leader { Mark::ReadAtLeader } else { Mark::ReadAtFollower };
            self.marks.hit(mark);
        }

        for attempt in attempts {
            self.read(member, attempt);
        }
        self.start_waiting_reads(member);
    }

    /// Requests one ticket for the reads that have waited for an earlier one.
    fn start_waiting_reads(&mut self, member: usize) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let is_due = here.readers.first().is_some_and(|reader| reader.ticket.is_none());
        let Some(replica) = here.replica.as_mut().filter(|_| is_due) else { return };

        let ticket = Some(replica.read(local));
        here.readers.iter_mut().for_each(|reader| reader.ticket = ticket);
        self.queue.push(self.now, Event::Continue { member, incarnation: here.incarnation });
    }

    /// Answers a query from a member's current state.
    fn read(&mut self, member: usize, attempt: usize) {
        let Some(machine) = self.members[member].machine() else { return };
        let (Request::Query(query) | Request::LocalQuery(query)) =
            self.clients.request_of(self.clients.operation_of(attempt))
        else {
            return;
        };

        let workload = self.clients.workload();
        let answer = if self.members[member].was_damaged {
            workload.try_query(machine.inner(), query)
        } else {
            Some(workload.query(machine.inner(), query))
        };

        let Some(answer) = answer else { return self.reject(attempt) };
        self.answer(member, attempt, Answer::Response(Response::Answer(answer)));
    }

    /// Sends the first attempt of an operation.
    pub(crate) fn send_first(&mut self, operation: usize) {
        self.send_attempt(operation);
        if !self.clients.may_retry(operation) {
            return;
        }

        if self.clients.random_of(operation).below(20) == 0 {
            self.marks.hit(Mark::SentTwice);
            self.clients.switch_member(operation);
            self.send_attempt(operation);
        }

        self.schedule_retry(operation, self.now + self.schedule.settings.retry);
    }

    pub(super) fn send_attempt(&mut self, operation: usize) {
        let (attempt, member) = self.clients.send(operation);
        let at = self.now + self.network.latency();
        self.queue.push(at, Event::Request { attempt, member });
    }

    /// Schedules the retry of an operation, replacing any retry that is already scheduled.
    fn schedule_retry(&mut self, operation: usize, at: Time) {
        self.clients.open[operation].retry_at = at;
        self.queue.push(at, Event::Retry { operation });
    }

    /// Schedules a retry after the client has learned that an attempt will not be answered.
    pub(crate) fn maybe_schedule_retry(&mut self, operation: usize, at: Time) {
        if self.clients.may_retry(operation) && self.clients.is_open(operation) {
            self.schedule_retry(operation, at);
        }
    }

    /// Retries an operation, if a retry is due.
    pub(crate) fn on_retry_timer(&mut self, operation: usize) {
        let open = &mut self.clients.open[operation];
        if self.now < open.retry_at {
            return;
        }

        match open.late {
            RedundantRetry::Never if open.is_open => {
                self.clients.switch_member(operation);
                self.send_attempt(operation);
                self.schedule_retry(operation, self.now + self.schedule.settings.retry);
            }
            RedundantRetry::Due { is_pinned } if !self.is_closing => {
                open.late = RedundantRetry::Sent { is_pinned };
                self.send_attempt(operation);
                self.schedule_retry(operation, self.now + self.schedule.settings.request_timeout);
            }
            RedundantRetry::Sent { is_pinned: true } => self.clients.release(operation),
            RedundantRetry::Never | RedundantRetry::Due { .. } | RedundantRetry::Sent { .. } => {}
        }
    }

    /// Delivers the answer to an attempt.
    pub(crate) fn on_answer(&mut self, attempt: usize) {
        let operation = self.clients.operation_of(attempt);
        match self.clients.answer(self.now, attempt) {
            AnswerStatus::InTime => {
                if let Some(at) = self.clients.on_answered(self.now, operation) {
                    self.queue.push(at, Event::Retry { operation });
                }
            }
            AnswerStatus::TooLate => {
                self.marks.hit(Mark::AnswerTooLate);
                if let RedundantRetry::Sent { .. } = self.clients.open[operation].late {
                    self.marks.hit(Mark::RetryLong);
                }
            }
            AnswerStatus::Rejected(error) => self.on_session_error(operation, error),
        }
    }

    /// Handles an attempt that the session table rejected. Other attempts of the operation may
    /// still have been applied.
    fn on_session_error(&mut self, operation: usize, error: SessionError) {
        let Some(ticket) = self.clients.open[operation].ticket else { return };
        self.check_session_error(operation, error);

        let is_open = self.clients.is_open(operation);
        let is_only = self.clients.open[operation].sent == 1;

        match error {
            SessionError::Expired { .. } => self.marks.hit(Mark::ExpiredRejected),
            SessionError::WentBack { .. } => self.marks.hit(Mark::WentBack),
            SessionError::Reused { .. } => self.marks.hit(Mark::NumberReused),
            SessionError::Full => self.marks.hit(Mark::SessionFull),
            SessionError::ReplyTooLarge { .. } => self.marks.hit(Mark::ReplyTooLarge),
            SessionError::Malformed => {}
        }

        if !is_open {
            return;
        }
        if ticket.is_reuse {
            // This was the only attempt, so the operation was certainly not applied.
            return self.clients.reject(operation);
        }

        match error {
            SessionError::Expired { at } if is_only => {
                self.marks.hit(Mark::ExpiredRenewed);
                let open = &mut self.clients.open[operation];
                open.sent = 0;
                open.ticket.as_mut().expect("the operation has a ticket").renew(at);
                self.send_attempt(operation);
            }
            // Keep retrying, because acknowledgements may free space in the session before the next
            // attempt.
            SessionError::Full => self.clients.open[operation].sent -= 1,
            SessionError::Expired { .. }
            | SessionError::ReplyTooLarge { .. }
            | SessionError::WentBack { .. }
            | SessionError::Reused { .. }
            | SessionError::Malformed => {
                self.clients.give_up(operation);
            }
        }
    }

    /// Checks that a session error is consistent with the operation's attempts and effect. The
    /// session rules themselves are checked when the command is applied.
    fn check_session_error(&self, operation: usize, error: SessionError) {
        let Clients { clients, history, open, .. } = &self.clients;
        let here = &history[operation];
        let open = &open[operation];
        let Some(ticket) = &open.ticket else { return };

        let index = self.applied_log.borrow().index_of(operation);
        let is_right = match error {
            // If this was the only attempt, the operation must not have been applied.
            SessionError::Expired { .. } => open.sent > 1 || index.is_none(),
            SessionError::WentBack { .. } => clients[here.client].sessions.has_acknowledged(ticket),
            // Two requests share a sequence number. This one must be either the deliberate reuse or
            // a late retry of the answered original.
            SessionError::Reused { .. } => {
                ticket.is_reuse || matches!(here.outcome, Outcome::Returned { .. })
            }
            SessionError::Full => true,
            SessionError::ReplyTooLarge { .. } => index.is_some(),
            SessionError::Malformed => false,
        };

        ensure!(
            is_right,
            AtMostOnce,
            "operation {operation}, {:?}, was rejected with {error:?}; it was sent {} times, and \
             took effect at {index:?}",
            here.request,
            open.sent
        );
        ensure!(
            matches!(here.request, Request::Command(_)),
            AtMostOnce,
            "operation {operation} is not a command, but was rejected by a session: {error:?}"
        );
    }
}
