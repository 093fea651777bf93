//! The decisions of a worker, as one value without a clock or I/O. It receives the [`Event`]s of a
//! run, and returns the next [`Step`].
//!
//! A job occupies a *slot* from its take until the cluster has confirmed its outcome. A *suspect*
//! is a job that may have killed its previous workers.
//!
//! **Invariants**
//! - A take asks only for slots that are free, or that the same write frees.
//! - At most one take and one acknowledgement are pending. The next acknowledgement has all jobs
//!   that have succeeded meanwhile.
//! - A suspect, or a job of a late answer, begins only once the cluster has confirmed its delivery.
//! - While a suspect waits, no take begins. While it runs, the worker has no other job that has
//!   begun and is unconfirmed.
//! - After a stop, no take and no job begins. The run ends once all slots are free.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::deliveries::DELIVERIES_MAX;
use super::job::Outcome;
use crate::message::Message;

/// The longest wait of one take. A stop lets the take finish, because a cancelled one may already
/// have received a message. An idle worker therefore stops within this time.
const TAKE_WAIT: Duration = Duration::from_secs(1);

/// That wait in a worker that stops at an empty topic. It delays the end after the last job.
const TAKE_WAIT_UNTIL_EMPTY: Duration = Duration::from_millis(50);

/// The slots and the phase of one run.
#[derive(Debug, Default)]
pub(super) struct Slots {
    concurrency: usize,
    stops_when_empty: bool,
    phase: Phase,
    intake: Intake,
    occupied: usize,
    /// The jobs that may begin at once.
    ready: Vec<Message>,
    /// The jobs that wait to run alone.
    suspects: VecDeque<Message>,
    /// The deliveries that wait for their release.
    abandoned: Vec<u64>,
    /// The deliveries that wait for the next acknowledgement.
    succeeded: Vec<u64>,
    is_acknowledging: bool,
    /// True if the last take has filled all its slots, so that more messages probably wait.
    has_backlog: bool,
}

/// The phase of a run, which only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Running,
    /// The running jobs finish, and all others are released.
    Draining,
    /// The running jobs are cancelled too.
    Interrupted,
}

/// The activity that must end before the next take.
#[derive(Debug, Default)]
enum Intake {
    #[default]
    Idle,
    /// A take is pending. If it is the last one, an empty answer stops the worker.
    Taking {
        max: usize,
        is_last: bool,
    },
    /// The answer was late, so the deliveries of these jobs may have expired.
    Late(Vec<Message>),
    ConfirmingLate(Vec<Message>),
    ConfirmingSuspect(Message),
    RunningAlone,
}

/// An action that the worker must begin.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Runs the handlers of these jobs, and reports each outcome that is no success.
    Run(Vec<Message>),
    Send(Request),
    End,
}

/// A request to the cluster. Each ends with one event.
#[derive(Debug, PartialEq)]
pub(super) enum Request {
    Take {
        max: usize,
        wait: Duration,
    },
    /// An acknowledgement, and possibly a take in the same write.
    Ack {
        deliveries: Vec<u64>,
        take_max: Option<usize>,
    },
    /// An extension of jobs that have not begun. An exclusive one declares that an expiry is the
    /// job's own fault.
    Confirm {
        deliveries: Vec<u64>,
        is_exclusive: bool,
    },
    Release {
        deliveries: Vec<u64>,
    },
}

/// A signal, or the end of a request or of a job.
#[derive(Debug)]
pub(super) enum Event {
    Stop,
    Interrupt,
    Taken(Taken),
    /// A take has failed, and no retry can help.
    TakeFailed,
    /// The acknowledgement of `count` jobs has ended, and so has its take, if it had one.
    Acknowledged {
        count: usize,
        taken: Option<Taken>,
    },
    /// The cluster has confirmed all deliveries of the request, except for these.
    Confirmed {
        lost: Vec<u64>,
    },
    /// The cluster has refused the confirmation, or the worker has stopped waiting for it.
    Unconfirmed,
    Released {
        count: usize,
    },
    /// A handler has ended. Only a success still needs a request.
    Ended {
        delivery: u64,
        outcome: Outcome,
    },
}

/// The answer to a take. It is empty if the worker has given the take up.
#[derive(Debug, Default)]
pub(super) struct Taken {
    pub(super) messages: Vec<Message>,
    /// True if the answer has needed at least the time between two extensions.
    pub(super) is_late: bool,
}

impl Slots {
    pub(super) fn new(concurrency: usize, stops_when_empty: bool) -> Self {
        Self { concurrency, stops_when_empty, ..Self::default() }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the next action that is possible now, and records that it has begun.
    pub(super) fn next_step(&mut self) -> Option<Step> {
        if self.phase != Phase::Running {
            self.abandon_waiting_jobs();
            if self.occupied == 0 && !matches!(self.intake, Intake::Taking { .. }) {
                return Some(Step::End);
            }
        }

        if !self.ready.is_empty() {
            return Some(Step::Run(mem::take(&mut self.ready)));
        }

        let request = self
            .maybe_release()
            .or_else(|| self.maybe_acknowledge())
            .or_else(|| self.maybe_take())
            .or_else(|| self.maybe_confirm());
        request.map(Step::Send)
    }

    pub(super) fn on_event(&mut self, event: Event) {
        match event {
            Event::Stop => self.stop(),
            Event::Interrupt => self.phase = Phase::Interrupted,
            Event::Taken(taken) => self.on_taken(taken),
            Event::TakeFailed => {
                self.on_taken(Taken::default());
                self.stop();
            }
            Event::Acknowledged { count, taken } => self.on_acknowledged(count, taken),
            Event::Confirmed { lost } => self.on_confirmed(&lost),
            Event::Unconfirmed => self.on_unconfirmed(),
            Event::Released { count } => self.occupied -= count,
            Event::Ended { delivery, outcome } => self.on_ended(delivery, &outcome),
        }
    }

    fn stop(&mut self) {
        self.phase = self.phase.max(Phase::Draining);
    }

    fn abandon_waiting_jobs(&mut self) {
        if let Intake::Late(jobs) = &mut self.intake {
            self.ready.append(jobs);
            self.intake = Intake::Idle;
        }

        let waiting = self.ready.drain(..).chain(self.suspects.drain(..));
        self.abandoned.extend(waiting.map(|job| job.delivery));
    }

    fn maybe_release(&mut self) -> Option<Request> {
        if self.abandoned.is_empty() {
            return None;
        }
        Some(Request::Release { deliveries: mem::take(&mut self.abandoned) })
    }

    fn maybe_acknowledge(&mut self) -> Option<Request> {
        if self.succeeded.is_empty() || self.is_acknowledging {
            return None;
        }

        self.is_acknowledging = true;
        let count = self.succeeded.len().min(DELIVERIES_MAX);
        let deliveries = Vec::from_iter(self.succeeded.drain(..count));
        if !self.can_take() || !self.has_backlog {
            return Some(Request::Ack { deliveries, take_max: None });
        }

        let max = self.free() + count;
        self.intake = Intake::Taking { max, is_last: false };
        Some(Request::Ack { deliveries, take_max: Some(max) })
    }

    fn maybe_take(&mut self) -> Option<Request> {
        // If a separate take overlapped each acknowledgement, the two would never be combined.
        let awaits_ack = self.has_backlog && self.is_acknowledging;
        let max = self.free();
        if !self.can_take() || max == 0 || awaits_ack {
            return None;
        }

        // A running job may still append a message.
        let is_last = self.stops_when_empty && self.occupied == 0;
        let wait = if is_last {
            Duration::ZERO
        } else if self.stops_when_empty {
            TAKE_WAIT_UNTIL_EMPTY
        } else {
            TAKE_WAIT
        };

        self.intake = Intake::Taking { max, is_last };
        Some(Request::Take { max, wait })
    }

    fn maybe_confirm(&mut self) -> Option<Request> {
        if let Intake::Late(jobs) = &mut self.intake {
            let deliveries = jobs.iter().map(|job| job.delivery).collect();
            self.intake = Intake::ConfirmingLate(mem::take(jobs));
            return Some(Request::Confirm { deliveries, is_exclusive: false });
        }

        // The harmless jobs finish before one that may kill the process begins.
        if self.occupied > self.suspects.len() {
            return None;
        }

        let suspect = self.suspects.pop_front()?;
        let deliveries = vec![suspect.delivery];
        self.intake = Intake::ConfirmingSuspect(suspect);
        Some(Request::Confirm { deliveries, is_exclusive: true })
    }

    fn can_take(&self) -> bool {
        let is_idle = matches!(self.intake, Intake::Idle);
        self.phase == Phase::Running && is_idle && self.suspects.is_empty()
    }

    fn free(&self) -> usize {
        self.concurrency.saturating_sub(self.occupied)
    }

    fn on_taken(&mut self, taken: Taken) {
        let Taken { messages, is_late } = taken;
        let Intake::Taking { max, is_last } = mem::take(&mut self.intake) else {
            panic!("an answer has no pending take");
        };

        self.has_backlog = messages.len() == max;
        self.occupied += messages.len();

        if messages.is_empty() {
            if is_last {
                self.stop();
            }
        } else if is_late {
            self.intake = Intake::Late(messages);
        } else {
            self.admit(messages);
        }
    }

    /// Queues jobs whose deliveries are valid.
    fn admit(&mut self, mut jobs: Vec<Message>) {
        self.suspects.extend(jobs.extract_if(.., |job| job.must_run_exclusively));
        self.ready.append(&mut jobs);
    }

    fn on_acknowledged(&mut self, count: usize, taken: Option<Taken>) {
        self.is_acknowledging = false;
        self.occupied -= count;

        if let Some(taken) = taken {
            self.on_taken(taken);
        }
    }

    fn on_confirmed(&mut self, lost: &[u64]) {
        let is_exclusive = matches!(self.intake, Intake::ConfirmingSuspect(_));
        let mut jobs = self.end_confirmation();

        let dropped = jobs.extract_if(.., |job| lost.contains(&job.delivery)).count();
        self.occupied -= dropped;

        if is_exclusive && dropped == 0 {
            self.intake = Intake::RunningAlone;
            self.ready.append(&mut jobs);
        } else {
            self.admit(jobs);
        }
    }

    fn on_unconfirmed(&mut self) {
        let jobs = self.end_confirmation();
        self.abandoned.extend(jobs.iter().map(|job| job.delivery));
    }

    /// Returns the jobs of the pending confirmation.
    fn end_confirmation(&mut self) -> Vec<Message> {
        match mem::take(&mut self.intake) {
            Intake::ConfirmingLate(jobs) => jobs,
            Intake::ConfirmingSuspect(suspect) => vec![suspect],
            Intake::Idle | Intake::Taking { .. } | Intake::Late(_) | Intake::RunningAlone => {
                panic!("an answer has no pending confirmation")
            }
        }
    }

    /// Records the end of a job. After a success, it keeps its slot until it is acknowledged.
    fn on_ended(&mut self, delivery: u64, outcome: &Outcome) {
        if matches!(self.intake, Intake::RunningAlone) {
            self.intake = Intake::Idle;
        }

        if *outcome == Outcome::Succeeded {
            self.succeeded.push(delivery);
        } else {
            self.occupied -= 1;
        }
    }
}

#[cfg(test)]
mod tests;
