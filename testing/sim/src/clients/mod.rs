//! Simulated clients and the history of their operations.
//!
//! Each client starts operations at random times and sends them to one member. It switches members
//! after a rejection or a timeout. Most commands belong to a session and are retried until they are
//! answered. All other requests are sent once. An operation without an answer may or may not have
//! been applied.

mod abandon;
pub(crate) mod requests;
pub(crate) mod sessions;
mod shared;

use std::fmt;

use quorate_raft::{Index, Term};
use quorate_replica::Release;
use quorate_replica::sessions::{RequestHeader, SessionError};

use crate::schedule::{Random, Settings};
use crate::workload::{Operation, Outcome, Reply, Request, Response, Turn, Workload};
use crate::world::Time;

pub(crate) use abandon::Abandoned;
pub(crate) use requests::RedundantRetry;
pub(crate) use sessions::{
    BYTES_ENOUGH, ClientSessions, SESSIONS_ENOUGH, TOKEN_BYTES_END, Ticket, Token, limits,
    shared_commands_max,
};
pub(crate) use shared::Shared;

/// All clients and their history. The methods for retries are in `requests.rs`.
pub(crate) struct Clients<W: Workload> {
    workload: W,
    pub(crate) clients: Vec<Client>,
    pub(crate) history: Vec<Operation<W>>,
    /// The progress of each operation.
    pub(crate) open: Vec<OperationState<W>>,
    attempts: Vec<Attempt<W>>,
    /// The members that clients may contact.
    members: Vec<usize>,
    outstanding_max: usize,
    interval: Time,
    /// The number of commands that were answered.
    pub(crate) commands_answered: u64,
    /// The size of the largest entry that was proposed.
    pub(crate) command_bytes_max: u64,
    /// The committed version of the state machine.
    pub(crate) version: u32,
    /// The release of the committed cluster version.
    pub(crate) release: Release,
}

pub(crate) struct Client {
    pub(crate) random: Random,
    member: usize,
    outstanding: usize,
    pub(crate) sessions: ClientSessions,
}

/// The progress of an operation.
pub(crate) struct OperationState<W: Workload> {
    /// True while the client is waiting.
    pub(crate) is_open: bool,
    /// The operation's identity in its session. An operation without a ticket is sent once.
    pub(crate) ticket: Option<Ticket>,
    /// The number of attempts that have been or may still be applied.
    pub(crate) sent: u32,
    /// The time of the next retry.
    pub(crate) retry_at: Time,
    /// The state of a redundant retry after the answer.
    pub(crate) late: RedundantRetry,
    /// The term in which the operation was first proposed.
    pub(crate) first_term: Option<Term>,
    /// The reply that a member sent, even if the client has not received it.
    replied: Option<Reply<W>>,
}

/// One transmission of an operation to a member.
struct Attempt<W: Workload> {
    operation: usize,
    /// The session header of the command.
    head: Option<RequestHeader>,
    /// The member's answer and its applied index at that time.
    answer: Option<(Answer<W>, Index)>,
}

/// A member's answer to an attempt.
pub(crate) enum Answer<W: Workload> {
    Response(Response<Reply<W>, W::Answer>),
    /// The session table rejected the command.
    Rejection(SessionError),
}

/// The effect of an answer on its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerStatus {
    /// The client was waiting for the answer.
    InTime,
    /// The client already had an answer, or had timed out.
    TooLate,
    /// The session table rejected the command.
    Rejected(SessionError),
}

impl<W: Workload> Clients<W> {
    pub(crate) fn new(workload: W, settings: &Settings, seed: u64) -> Self {
        let client = |number: usize| {
            let stream = 100 + u64::try_from(number).expect("clients are few");
            let mut random = Random::new(seed, stream);
            let member = random.index(settings.members);
            Client { member, random, outstanding: 0, sessions: ClientSessions::new(number) }
        };

        Self {
            workload,
            clients: (0..settings.clients).map(client).collect(),
            history: Vec::new(),
            open: Vec::new(),
            attempts: Vec::new(),
            members: (0..settings.members).collect(),
            outstanding_max: settings.outstanding,
            interval: 1_000_000 / settings.operations,
            commands_answered: 0,
            version: 0,
            release: Release::FIRST,
            command_bytes_max: 0,
        }
    }

    pub(crate) fn workload(&self) -> &W {
        &self.workload
    }

    pub(crate) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Restricts all clients to `members`.
    pub(crate) fn restrict_to(&mut self, members: &[usize]) {
        self.members = members.to_vec();
        for client in &mut self.clients {
            if !self.members.contains(&client.member) {
                client.member = self.members[client.random.index(self.members.len())];
            }
        }
    }

    /// Returns a random delay until a client's next operation.
    pub(crate) fn pause(&mut self, client: usize) -> Time {
        let interval = self.interval;
        self.clients[client].random.exponential(interval).max(1)
    }

    /// Starts an operation, unless the client has too many outstanding.
    pub(crate) fn begin(&mut self, now: Time, client: usize, settings: &Settings) -> Option<usize> {
        if self.clients[client].outstanding >= self.outstanding_max {
            return None;
        }

        let request = self.next_request(client, settings);
        let here = &mut self.clients[client];
        let ticket = match request {
            Request::Command(_) => here.sessions.begin(&mut here.random, settings),
            Request::Query(_) | Request::LocalQuery(_) => None,
        };

        Some(self.record(now, client, request, ticket))
    }

    /// Starts an operation of the first client, without a session.
    pub(crate) fn begin_plain(&mut self, now: Time, settings: &Settings) -> usize {
        let request = self.next_request(0, settings);
        self.record(now, 0, request, None)
    }

    fn next_request(
        &mut self,
        client: usize,
        settings: &Settings,
    ) -> Request<W::Command, W::Query> {
        let operation = u64::try_from(self.history.len()).expect("operations are few");
        let random = &mut self.clients[client].random;
        let version = self.version;
        let release = self.release;
        self.workload.next(Turn { random, client, operation, version, release, settings })
    }

    /// Returns the number of attempts that were sent.
    pub(crate) fn attempts(&self) -> usize {
        self.attempts.len()
    }

    /// Adds an operation to the history, and returns its number.
    pub(crate) fn record(
        &mut self,
        now: Time,
        client: usize,
        request: Request<W::Command, W::Query>,
        ticket: Option<Ticket>,
    ) -> usize {
        let outcome = Outcome::Unknown { reply: None };
        self.history.push(Operation { client, invoked: now, request, outcome, index: None });
        self.open.push(OperationState {
            is_open: true,
            ticket,
            sent: 0,
            retry_at: Time::MAX,
            late: RedundantRetry::Never,
            first_term: None,
            replied: None,
        });

        self.clients[client].outstanding += 1;
        self.history.len() - 1
    }

    /// Records a new attempt. Returns its number and the member to send it to.
    pub(crate) fn send(&mut self, operation: usize) -> (usize, usize) {
        let client = &mut self.clients[self.history[operation].client];
        let open = &mut self.open[operation];
        let ticket = open.ticket.as_ref();
        let head = ticket.map(|ticket| client.sessions.head(&mut client.random, ticket));

        open.sent += 1;
        self.attempts.push(Attempt { operation, head, answer: None });
        (self.attempts.len() - 1, client.member)
    }

    /// Switches an operation's client to a random member, possibly the same one.
    pub(crate) fn switch_member(&mut self, operation: usize) {
        let client = &mut self.clients[self.history[operation].client];
        client.member = self.members[client.random.index(self.members.len())];
    }

    /// Returns the random generator of an operation's client.
    pub(crate) fn random_of(&mut self, operation: usize) -> &mut Random {
        &mut self.clients[self.history[operation].client].random
    }

    pub(crate) fn operation_of(&self, attempt: usize) -> usize {
        self.attempts[attempt].operation
    }

    /// Returns the session header of an attempt.
    pub(crate) fn head_of(&self, attempt: usize) -> Option<&RequestHeader> {
        self.attempts[attempt].head.as_ref()
    }

    pub(crate) fn request_of(&self, operation: usize) -> &Request<W::Command, W::Query> {
        &self.history[operation].request
    }

    /// Returns whether the client is still waiting for an operation.
    pub(crate) fn is_open(&self, operation: usize) -> bool {
        self.open[operation].is_open
    }

    /// Records that a member answered an attempt from the state at `index`.
    pub(crate) fn on_answer_sent(&mut self, attempt: usize, answer: Answer<W>, index: Index) {
        let operation = self.attempts[attempt].operation;
        match &answer {
            Answer::Response(Response::Answer(_)) => {
                self.history[operation].index = Some(index.value());
            }
            Answer::Response(Response::Reply(reply)) => {
                self.open[operation].replied.get_or_insert_with(|| reply.clone());
            }
            Answer::Rejection(_) => {}
        }

        self.attempts[attempt].answer = Some((answer, index));
    }

    /// Delivers the answer to an attempt.
    pub(crate) fn answer(&mut self, now: Time, attempt: usize) -> AnswerStatus {
        let Attempt { operation, answer, .. } = &mut self.attempts[attempt];
        let operation = *operation;
        let (answer, index) = answer.take().expect("the answer was sent");
        self.clients[self.history[operation].client].sessions.learn(index);

        let response = match answer {
            Answer::Response(response) => response,
            Answer::Rejection(error) => return AnswerStatus::Rejected(error),
        };

        if !self.close(operation) {
            return AnswerStatus::TooLate;
        }

        if let Response::Reply(_) = response {
            self.commands_answered += 1;
        }
        self.history[operation].outcome = Outcome::Returned { at: now, response };
        self.workload.on_response(&self.history[operation]);
        AnswerStatus::InTime
    }

    /// Records that an operation was certainly not applied, and switches its client to a random
    /// member.
    pub(crate) fn reject(&mut self, operation: usize) {
        if self.close(operation) {
            self.history[operation].outcome = Outcome::Rejected;
            self.switch_member(operation);
        }
    }

    /// Stops waiting for an operation. Returns false if the client was not waiting.
    pub(crate) fn give_up(&mut self, operation: usize) -> bool {
        let waited = self.close(operation);
        if waited {
            self.release(operation);
            self.switch_member(operation);
        }
        waited
    }

    fn close(&mut self, operation: usize) -> bool {
        let was_open = std::mem::replace(&mut self.open[operation].is_open, false);
        if was_open {
            self.clients[self.history[operation].client].outstanding -= 1;
        }
        was_open
    }

    pub(crate) fn history(&self) -> &[Operation<W>] {
        &self.history
    }

    /// Returns the number of operations that clients are waiting for.
    pub(crate) fn outstanding(&self) -> usize {
        self.clients.iter().map(|client| client.outstanding).sum()
    }

    /// Returns the number of operations that were started.
    pub(crate) fn operations(&self) -> usize {
        self.open.len()
    }

    /// Removes and returns the history. If a member replied to a command but its client timed out,
    /// the history still includes that reply.
    pub(crate) fn take_history(&mut self) -> Vec<Operation<W>> {
        let mut history = std::mem::take(&mut self.history);
        for (operation, open) in history.iter_mut().zip(&mut self.open) {
            if let Outcome::Unknown { reply } = &mut operation.outcome {
                *reply = open.replied.take();
            }
        }
        history
    }

    /// Formats an attempt for the trace.
    pub(crate) fn fmt_attempt(&self, attempt: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt { operation, head, .. } = &self.attempts[attempt];
        write!(f, "operation {operation} requests {:?}", self.history[*operation].request)?;

        let Some(head) = head else { return Ok(()) };
        let RequestHeader { client, sequence, acknowledged, since } = head;
        write!(
            f,
            " (attempt {attempt}: {sequence} of session {:x}, acknowledged {acknowledged}, since \
             {since:?})",
            client.value() >> 96
        )
    }

    /// Formats an answer for the trace.
    pub(crate) fn fmt_answer(&self, attempt: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt { operation, answer, .. } = &self.attempts[attempt];
        let late = if self.is_open(*operation) { "" } else { " too late" };
        write!(f, "operation {operation} answered{late}")?;
        match answer {
            Some((Answer::Response(response), _)) => write!(f, " {response:?}"),
            Some((Answer::Rejection(error), _)) => write!(f, " (attempt {attempt}) {error:?}"),
            None => Ok(()),
        }
    }
}
