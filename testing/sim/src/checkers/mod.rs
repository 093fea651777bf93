//! The checkers, and the violations with which they fail a run.

pub(crate) mod applied_log;
pub mod history;
pub(crate) mod liveness;
pub(crate) mod membership;
mod per_step;
mod progress;
pub(crate) mod promises;
pub(crate) mod real_time;
pub(crate) mod reference;
pub(crate) mod safety;
pub(crate) mod sessions;
pub(crate) mod steady;
mod timers;

use std::cell::RefCell;
use std::fmt;

use crate::runner::named;

pub(crate) use applied_log::{Applied, AppliedLog, ApplyReport};
pub(crate) use membership::replies::{Accepted, ChangeRequest};
pub(crate) use membership::{Key, MembershipChecker, has_number, is_quorum, slots};
pub(crate) use promises::{Party, Promises};
pub(crate) use reference::Reference;
pub(crate) use safety::recovery::{Moment, Rehearsals};
pub(crate) use safety::{Durable, SafetyChecker};
pub(crate) use sessions::{Model, Verdict};
pub(crate) use steady::{SnapshotRecord, Steady};
pub(crate) use timers::Timers;

named! {
    /// A property that is checked in every run.
    pub enum Checker {
        /// at most one leader is elected in a term, and by a quorum of the voters (§5.2)
        ElectionSafety = "election safety",
        /// a leader never removes or replaces an entry of its own log (§5.3)
        LeaderAppendOnly = "leader append-only",
        /// entries of the same index and term have the same entries before them (§5.3)
        LogMatching = "log matching",
        /// a leader has all committed entries (§5.4)
        LeaderCompleteness = "leader completeness",
        /// all members apply the same command at each index and reach the same state (§5.4.3)
        StateMachineSafety = "state machine safety",
        /// committed entries are synced on a majority, and synced data survives a crash
        Durability = "durability",
        /// term, commit index, applied index and revision never decrease
        Monotonicity = "monotonicity",
        /// a member votes at most once per term, even across restarts (§5.2)
        OneVote = "one vote",
        /// every message agrees with its sender's disk and earlier promises
        Promise = "promise",
        /// a member's disk matches its state in memory
        DiskEqualsMemory = "disk equals memory",
        /// clients receive the answers of a single state machine, in real-time order
        Linearizability = "linearizability",
        /// a command is applied at most once, and only its proposer receives the reply
        AtMostOnce = "at most once",
        /// a proposal whose client has left is neither sent nor sent again
        Abandonment = "abandonment",
        /// a voter serves only once the vote of its present data directory counts
        Readiness = "readiness",
        /// the history passes the workload's own checks
        Workload = "workload",
        /// a watcher receives each event once, in order and without a gap
        Watch = "watch",
        /// a lease never expires early, and has the right keys
        Lease = "lease",
        /// a lock has one holder, whose token alone writes, and no waiter misses a release
        Lock = "lock",
        /// a connected, running quorum elects a leader, serves requests and converges
        Liveness = "liveness",
        /// members agree on each membership, changes occur one at a time, and consecutive quorums
        /// overlap (§6)
        Membership = "membership",
        /// all members follow one cluster version, which rises once all support it and never falls
        Version = "version",
        /// no entry crosses from one history into another, and an empty sole founder yields to its
        /// cluster
        History = "history",
        /// a restore gives exactly the state of its point, and a time selects the right revision
        Restore = "restore",
        /// each point that a backup promises can be restored, or its loss is reported in time
        Backup = "backup",
        /// a member limits its pending entries, and frees memory and files that it no longer needs
        Memory = "memory",
        /// a cluster stores what a majority can hold, and its admission keeps each member in bounds
        Space = "space",
        /// a healthy cluster keeps its leader, answers quickly and sends nothing twice
        SteadyState = "steady state",
        /// the leadership moves only to higher priorities, and reaches the highest one
        Priority = "priority",
        /// the assertions in the code under test and the invariants of the core hold
        Assertion = "assertion",
    }
}

impl fmt::Display for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The panic payload with which a checker fails a run.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The checker that has failed.
    pub checker: Checker,
    /// A description of the violation. The playground shows it to students, so the details that
    /// only a developer can read belong at its end, in square brackets.
    pub message: String,
}

/// Fails the run.
pub(crate) fn violated(checker: Checker, message: String) -> ! {
    std::panic::panic_any(Violation { checker, message })
}

thread_local! {
    /// The violations that were reported while [`collect`] runs on this thread.
    static COLLECTED: RefCell<Option<Vec<Violation>>> = const { RefCell::new(None) };
}

/// Runs `work`, and returns its violations. Most checkers then let the run continue, so that it
/// can show the consequences of a violation.
pub fn collect(work: impl FnOnce()) -> Vec<Violation> {
    /// A guard that ends the collection, even after a panic.
    struct End;

    impl Drop for End {
        fn drop(&mut self) {
            COLLECTED.set(None);
        }
    }

    let _end = End;
    COLLECTED.set(Some(Vec::new()));
    work();
    COLLECTED.take().unwrap_or_default()
}

/// Fails the run, unless [`collect`] receives the violation.
#[cold]
pub(crate) fn report(checker: Checker, message: String) {
    COLLECTED.with_borrow_mut(|collected| match collected {
        Some(collected) => collected.push(Violation { checker, message }),
        None => violated(checker, message),
    });
}

/// Fails the run unless a condition holds.
macro_rules! ensure {
    ($condition:expr, $checker:ident, $($message:tt)+) => {
        if !$condition {
            $crate::checkers::report($crate::checkers::Checker::$checker, format!($($message)+))
        }
    };
}
pub(crate) use ensure;
