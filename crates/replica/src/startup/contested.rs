//! An only voter's response to an unauthenticated caller that reports other data of its cluster.
//!
//! The caller may be the real cluster, which grew before this member lost its disk. Without peer
//! certificates, it may also be anyone else, and nothing that it sends distinguishes the two. The
//! member is then *contested*: it stops, and after a restart it elects itself only once such calls
//! have ended. The node also reports a cluster that still runs, but no longer calls.
//!
//! **Invariants**
//! - Such a caller never changes the log, and never prevents a start.
//! - A marker file makes each start wait again, until one has waited in full.

use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::Instant;

use crate::effects::{Fatal, Notice};
use crate::replica::Replica;
use crate::replica::retry::Retry;
use crate::startup::marker;
use crate::state_machine::RawStateMachine;

/// The marker file that delays the election of a contested member.
pub const CONTESTED: &str = "contested";

/// The number of election timeouts without a call after which a contested member serves again.
/// After a restart, the cluster may dial the member's former address until its cached name expires.
/// In Kubernetes, that takes 30 s.
pub const CONTESTED_TIMEOUTS: u32 = 45;

/// The number of election timeouts between two notices.
const NOTICE_TIMEOUTS: u32 = 10;

/// The state of the calls that contest this member's data.
#[derive(Debug)]
pub(crate) struct Contest {
    /// See [`crate::Setup::authenticates_peers`].
    authenticates_peers: bool,
    /// The statement of the latest caller, until the next poll handles it.
    pub(crate) statement: Option<String>,
    /// The end of the wait, if this incarnation began with the marker and still waits.
    ends_at: Option<Instant>,
    notice: Retry,
}

impl Contest {
    pub(crate) fn new(authenticates_peers: bool, election_timeout: Duration) -> Self {
        let notice = Retry::new(election_timeout * NOTICE_TIMEOUTS);
        Self { authenticates_peers, statement: None, ends_at: None, notice }
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns [`crate::Setup::authenticates_peers`].
    #[must_use]
    pub const fn authenticates_peers(&self) -> bool {
        self.contest.authenticates_peers
    }

    /// Handles a peer that contradicts the log, but has no quorum's confirmation.
    /// Such a peer contests nothing. However, it extends a wait, because the real cluster may only
    /// have lost its quorum.
    pub fn contradicted(&mut self, now: Instant) {
        if self.is_waiting_for_callers() {
            self.wait_for_callers(now);
        }
    }

    fn is_waiting_for_callers(&self) -> bool {
        self.contest.ends_at.is_some() && !self.raft.is_leader()
    }

    /// Begins the wait of a contested member, or begins it again.
    pub(crate) fn wait_for_callers(&mut self, now: Instant) {
        let wait = self.election_timeout * CONTESTED_TIMEOUTS;
        let ends_at = now.after(wait);
        self.contest.ends_at = Some(ends_at);

        let is_postponed = self.raft.postpone_election(ends_at);
        if is_postponed && self.contest.notice.is_due(now) {
            self.contest.notice.start(now);
            self.effects.notices.push(Notice::Contested { wait });
        }
    }

    /// Ends or extends the wait. Fails if a caller has contested a member that does not wait.
    pub(crate) fn check_contested(&mut self, now: Instant) -> Result<(), Fatal> {
        if self.contest.ends_at.is_some_and(|ends_at| ends_at <= now) {
            self.contest.ends_at = None;
            // If the marker remains, the next start only waits again.
            marker::remove(&self.snapshots.disk, CONTESTED).ok();
        }

        let Some(statement) = self.contest.statement.take() else { return Ok(()) };
        if self.is_waiting_for_callers() {
            self.wait_for_callers(now);
            return Ok(());
        }

        // Without the marker, the next start still has the short wait of every only voter.
        let fatal = Fatal::Contested { statement };
        marker::write(&self.snapshots.disk, CONTESTED, format!("{fatal}\n")).ok();
        Err(fatal)
    }
}
