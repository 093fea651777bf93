//! How requests of sessions are sent again, and what their clients make of refusals.

use quorate_raft::Term;
use quorate_replica::sessions::SessionError;

use crate::clients::{Arrived, Clients};
use crate::marks::Mark;
use crate::queue::Time;
use crate::violation::demand;
use crate::workload::{Outcome, Request, Workload};
use crate::world::{Event, World};

/// The maximum time between an answer and a redundant retry.
const LATE_MAX: Time = 20_000_000;

/// The state of a redundant retry, which is sent after the request was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Late {
    /// No retry is planned.
    Never,
    /// A retry is scheduled. If it is pinned, the client does not acknowledge the reply before it.
    Due { is_pinned: bool },
    /// The retry was sent.
    Sent { is_pinned: bool },
}

impl<W: Workload> Clients<W> {
    /// Allows the client to acknowledge an operation's reply.
    pub(crate) fn release(&mut self, operation: usize) {
        let client = &mut self.clients[self.history[operation].client];
        if let Some(ticket) = &self.open[operation].ticket {
            client.caller.release(ticket);
        }
    }

    /// Returns the term in which an operation was first proposed.
    pub(crate) fn first_term_of(&self, operation: usize) -> Term {
        self.open[operation].first_term.unwrap_or_default()
    }

    /// Returns whether an operation belongs to a session and may be retried.
    pub(crate) fn may_repeat(&self, operation: usize) -> bool {
        self.open[operation].ticket.is_some_and(|ticket| !ticket.is_reuse)
    }

    /// Handles the answer to a session's request. Returns the time of a redundant retry, if one is
    /// planned.
    fn on_told(&mut self, now: Time, operation: usize) -> Option<Time> {
        let ticket = self.open[operation].ticket?;
        let client = &mut self.clients[self.history[operation].client];
        client.caller.on_answered(&ticket);
        let late = match client.random.below(100) {
            0 if !ticket.is_reuse => Late::Due { is_pinned: true },
            // A deliberate client error: acknowledge the reply, then request it again.
            1..4 if !ticket.is_reuse => Late::Due { is_pinned: false },
            _ => Late::Never,
        };
        let at = now + client.random.magnitude(1000, LATE_MAX);
        if late != (Late::Due { is_pinned: true }) {
            client.caller.release(&ticket);
        }
        let open = &mut self.open[operation];
        open.late = late;
        open.again_at = at;
        (late != Late::Never).then_some(at)
    }
}

impl<W: Workload> World<W> {
    /// Sends the first attempt of an operation.
    pub(crate) fn ask_first(&mut self, operation: usize) {
        self.send_attempt(operation);
        if !self.clients.may_repeat(operation) {
            return;
        }
        if self.clients.random_of(operation).below(20) == 0 {
            self.marks.hit(Mark::SentTwice);
            self.clients.move_on(operation);
            self.send_attempt(operation);
        }
        self.ask_again_at(operation, self.now + self.schedule.settings.retry);
    }

    fn send_attempt(&mut self, operation: usize) {
        let (attempt, member) = self.clients.send(operation);
        let at = self.now + self.network.latency();
        self.queue.push(at, Event::Ask { attempt, member });
    }

    /// Schedules the retry of an operation, replacing any earlier schedule.
    fn ask_again_at(&mut self, operation: usize, at: Time) {
        self.clients.open[operation].again_at = at;
        self.queue.push(at, Event::AskAgain { operation });
    }

    /// Schedules a retry after the client has learned that an attempt will not be answered.
    pub(crate) fn ask_again_soon(&mut self, operation: usize, at: Time) {
        if self.clients.may_repeat(operation) && self.clients.is_open(operation) {
            self.ask_again_at(operation, at);
        }
    }

    /// Retries an operation, if a retry is due.
    pub(crate) fn ask_again(&mut self, operation: usize) {
        let open = &mut self.clients.open[operation];
        if self.now < open.again_at {
            return;
        }
        match open.late {
            Late::Never if open.is_open => {
                self.clients.move_on(operation);
                self.send_attempt(operation);
                self.ask_again_at(operation, self.now + self.schedule.settings.retry);
            }
            Late::Due { is_pinned } if !self.is_closing => {
                open.late = Late::Sent { is_pinned };
                self.send_attempt(operation);
                self.ask_again_at(operation, self.now + self.schedule.settings.patience);
            }
            Late::Sent { is_pinned: true } => self.clients.release(operation),
            Late::Never | Late::Due { .. } | Late::Sent { .. } => {}
        }
    }

    /// Delivers the answer to an attempt.
    pub(crate) fn on_answer(&mut self, attempt: usize) {
        let operation = self.clients.operation_of(attempt);
        match self.clients.answer(self.now, attempt) {
            Arrived::Told => {
                if let Some(at) = self.clients.on_told(self.now, operation) {
                    self.queue.push(at, Event::AskAgain { operation });
                }
            }
            Arrived::TooLate => {
                self.marks.hit(Mark::AnswerTooLate);
                if let Late::Sent { .. } = self.clients.open[operation].late {
                    self.marks.hit(Mark::RetryLong);
                }
            }
            Arrived::Refused(error) => self.on_refusal(operation, error),
        }
    }

    /// Handles an attempt that the session table rejected. Other attempts of the operation may
    /// still have been applied.
    fn on_refusal(&mut self, operation: usize, error: SessionError) {
        let Some(ticket) = self.clients.open[operation].ticket else { return };
        self.check_refusal(operation, error);
        let is_open = self.clients.is_open(operation);
        let is_only = self.clients.open[operation].sent == 1;
        match error {
            SessionError::Expired { .. } => self.marks.hit(Mark::ExpiredRefused),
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
            return self.clients.refuse(operation);
        }
        match error {
            SessionError::Expired { at } if is_only => {
                self.marks.hit(Mark::ExpiredRenewed);
                let open = &mut self.clients.open[operation];
                open.sent = 0;
                open.ticket.as_mut().expect("the operation has a ticket").renew(at);
                self.send_attempt(operation);
            }
            // Acknowledgements may free space before the next attempt.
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

    /// Checks the guarantees that a session error makes to the client. The session rules themselves
    /// are checked when the command is applied.
    fn check_refusal(&self, operation: usize, error: SessionError) {
        let Clients { clients, history, open, .. } = &self.clients;
        let (here, open) = (&history[operation], &open[operation]);
        let Some(ticket) = &open.ticket else { return };
        let place = self.canon.borrow().place_of(operation);
        let is_right = match error {
            // If this was the only attempt, the operation must not have been applied.
            SessionError::Expired { .. } => open.sent > 1 || place.is_none(),
            SessionError::WentBack { .. } => clients[here.client].caller.has_acknowledged(ticket),
            // The other request with this sequence number was applied first.
            SessionError::Reused { .. } => {
                ticket.is_reuse || matches!(here.outcome, Outcome::Returned { .. })
            }
            SessionError::Full => true,
            SessionError::ReplyTooLarge { .. } => place.is_some(),
            SessionError::Malformed => false,
        };
        demand!(
            is_right,
            AtMostOnce,
            "operation {operation}, {:?}, was rejected with {error:?}; it was sent {} times, and \
             took effect at {place:?}",
            here.request,
            open.sent
        );
        demand!(
            matches!(here.request, Request::Command(_)),
            AtMostOnce,
            "operation {operation} is not a command, but was rejected by a session: {error:?}"
        );
    }
}
