//! The decisions of a member's background tasks.
//!
//! A [`Task`] performs no I/O and has no clock of its own. It returns one [`Step`] at a time. Its
//! *runner* performs the step, and reports the result as an [`Event`]. The server has one runner
//! for all tasks, and the simulator has another.

mod compaction;
mod expiry;
mod quota;
mod reclaim;
mod redelivery;
mod ticker;

use std::fmt;
use std::time::Duration;

use quorate_store::Lessor;

pub use self::compaction::{AutoCompaction, Compaction};
pub use self::expiry::{LeaseExpiry, TimerRound};
pub use self::quota::QuotaCheck;
pub use self::redelivery::Redelivery;
pub use self::ticker::Ticker;
use crate::space::{Tombstones, Usage};
use crate::{Alarms, Operation};

/// Returns the next whole second after `now`. An idle member does all its periodic work at these
/// times, so that it wakes up only once for it.
#[must_use]
pub const fn next_idle_check(now: Duration) -> Duration {
    Duration::from_secs(now.as_secs() + 1)
}

/// A background task of one member.
pub trait Task {
    /// Handles the result of the previous step, and returns the next one. The first event is
    /// [`Event::Woken`].
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step;
}

/// The local member, as a task sees it during one call.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The monotonic clock. A task reads it after the state, so that no timer starts too early.
    pub clock: &'a dyn Fn() -> Duration,
    /// The cluster's time since 1970, from [`Clock::estimate`](crate::time::Clock::estimate).
    pub time: Option<Duration>,
    /// That time, but only if the members agree on it: [`Clock::now`](crate::time::Clock::now).
    pub agreed_time: Option<Duration>,
    /// The member's term, if it considers itself the leader.
    pub leader_term: Option<u64>,
    /// The keys.
    pub store: &'a quorate_store::Reader,
    /// The topics.
    pub topics: &'a quorate_queue::Reader,
    /// The lease timers.
    pub lessor: &'a Lessor,
    /// The cluster's alarms.
    pub alarms: &'a Alarms,
    /// The member's quota and usage of the resource that the task manages.
    pub usage: Usage,
    /// The need for checkpoints that free compacted tombstones.
    pub tombstones: Tombstones,
    /// True if this member is a learner, whose quota must not affect the cluster.
    pub is_learner: bool,
    /// True if a further checkpoint would free much space, which only the previous one still uses.
    pub has_replaced_files: bool,
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("leader_term", &self.leader_term).finish_non_exhaustive()
    }
}

/// The work that a task requests. A change of the leadership may interrupt it with
/// [`Event::Failed`].
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Waits until the deadline, if there is one. The runner may wake the task earlier, and must do
    /// so when the leadership changes.
    Sleep(Option<Duration>),
    /// Completes a linearizable read.
    Linearize,
    /// Proposes an operation as the member itself, and waits until it is applied.
    Propose(Operation),
    /// Calls [`Lessor::step_down`] with this term. The call is slow, so it may finish later.
    FreeTimers(u64),
    /// Proposes a compaction at this revision before the retention has passed, like
    /// [`Step::Propose`].
    CompactEarly(i64),
    /// Starts a snapshot, without waiting for it.
    TakeCheckpoint,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The sleep has ended, or a step without a result of its own has finished.
    Woken,
    /// The local state includes everything that was committed before the step.
    Linearized,
    /// The operation was applied.
    Applied,
    /// The step failed or was interrupted. A proposal may still be applied.
    Failed,
}

/// A member for the tests of the tasks.
#[cfg(test)]
mod fixture {
    use quorate_raft::{Index, Term};
    use quorate_replica::{Command, RawStateMachine, ReplyMode};

    use super::*;
    use crate::{Entry, ServerState};

    pub(super) struct Member {
        pub(super) state: ServerState,
        pub(super) now: Duration,
        pub(super) time: Option<Duration>,
        pub(super) leader_term: Option<u64>,
        pub(super) usage: Usage,
        pub(super) tombstones: Tombstones,
        pub(super) is_learner: bool,
        pub(super) has_replaced_files: bool,
    }

    impl Member {
        /// Returns the leader of term 1, with an empty state and no quota.
        pub(super) fn leader() -> Self {
            Self {
                state: ServerState::default(),
                now: Duration::ZERO,
                time: None,
                leader_term: Some(1),
                usage: Usage { quota: u64::MAX, ..Usage::default() },
                tombstones: Tombstones::Few,
                is_learner: false,
                has_replaced_files: false,
            }
        }

        pub(super) fn lessor(&self) -> Lessor {
            self.state.store().lessor(Duration::ZERO)
        }

        pub(super) fn step(&self, task: &mut impl Task, event: Event) -> Step {
            let context = Context {
                clock: &|| self.now,
                time: self.time,
                agreed_time: self.time,
                leader_term: self.leader_term,
                store: &self.state.store().reader(),
                topics: &self.state.topics().reader(),
                lessor: &self.lessor(),
                alarms: self.state.alarms(),
                usage: self.usage,
                tombstones: self.tombstones,
                is_learner: self.is_learner,
                has_replaced_files: self.has_replaced_files,
            };
            task.step(event, &context)
        }

        pub(super) fn apply(&mut self, operation: Operation) {
            let time = self.time.unwrap_or_default();
            let mut entry = Entry { time: Some(time.as_secs()), ..operation.into() };
            entry.set_topics_time(|| time);

            let command = Command {
                index: Index::new(1),
                term: Term::new(self.leader_term.unwrap_or(1)),
                incarnation: 1,
                body: entry.encode(),
                reply_mode: ReplyMode::NoReply,
            };
            self.state.apply(&[command], &mut Vec::new());
        }
    }

    pub(super) fn sleep_until(milliseconds: u64) -> Step {
        Step::Sleep(Some(Duration::from_millis(milliseconds)))
    }
}
