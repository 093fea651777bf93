//! The availability of this member, and the transfers of its leadership.

use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Index, Instant, NodeId, TransferError};

use crate::availability::priority::{Preferred, PriorityStatus};
use crate::availability::{Availability, Impairment, PendingWork};
use crate::message::{Body, RejectReason};
use crate::notice::Notice;
use crate::proposals::slow_disk::SlowWrite;
use crate::replica::{Replica, context};
use crate::state_machine::RawStateMachine;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns whether this member can serve clients, as of the last [`Self::poll`].
    #[must_use]
    pub fn availability(&self) -> Availability {
        self.monitor.availability()
    }

    /// Makes this member send its clients away until it stops, for a reason that only the driver
    /// knows.
    pub fn impair(&mut self, impairment: Impairment) {
        self.monitor.impair(impairment);
    }

    /// Returns this member's priority, and the end of a suspension.
    #[must_use]
    pub fn priority_status(&self) -> PriorityStatus {
        self.priorities.status()
    }

    /// Starts a leadership transfer to `to`, or by default to the voter that can take over soonest.
    /// Returns the target. Proposals wait during the transfer and do not fail.
    ///
    /// # Errors
    /// Fails if this member is not the leader or there is no eligible target. A leader that can
    /// serve rejects a target that cannot.
    pub fn transfer(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let context = context(now, &self.consensus, &self.machine);
        let target = self.monitor.transfer_target(&context, &self.priorities, to)?;

        let result = self.consensus.raft.transfer(now, target);
        self.process_ready();
        result
    }

    /// Works like [`Self::transfer`], and suspends the priorities of all members for `suspension`.
    /// That replaces any earlier suspension, so zero ends one. If `to` is this leader, only the
    /// suspension changes.
    ///
    /// # Errors
    /// Fails like [`Self::transfer`], and then suspends nothing.
    pub fn move_leadership(
        &mut self,
        now: Instant,
        to: Option<NodeId>,
        suspension: Duration,
    ) -> Result<NodeId, TransferError> {
        let to = self.transfer(now, to)?;

        let context = context(now, &self.consensus, &self.machine);
        self.priorities.suspend(&context, suspension, &mut self.outbox);
        Ok(to)
    }

    /// Updates the availability. If this member is draining, it transfers its leadership to a
    /// faster member, or lets the others campaign first.
    pub(super) fn poll_availability(&mut self, now: Instant) {
        self.machine.poll_fullness();

        let work = PendingWork {
            oldest_write: self.consensus.pending_writes().next(),
            newest_write: self.consensus.pending_writes().next_back(),
            proposer: &self.proposer,
            reads: &self.reads,
            needs_snapshot: self.checkpoints.is_replacing_state(),
            awaits_vote: self.awaits_vote(),
        };
        let context_before = context(now, &self.consensus, &self.machine);
        self.monitor.update(&context_before, &work);
        self.monitor.maybe_delay_campaign(&context_before, &mut self.outbox);

        let successor = self.monitor.faster_successor(&context_before, &self.priorities);
        let has_begun = self.try_transfer(now, successor);
        if has_begun {
            self.monitor.on_transfer(now);
        }

        let context_after = context(now, &self.consensus, &self.machine);
        self.monitor.poll_reports(&context_after, &mut self.outbox);
    }

    /// Transfers the leadership to a voter with a higher priority, if one is ready to lead.
    pub(super) fn poll_priorities(&mut self, now: Instant) {
        let context = context(now, &self.consensus, &self.machine);
        let preferred = self.priorities.poll(&context, &self.monitor, &mut self.outbox);
        let Some(Preferred { member, priority }) = preferred else { return };

        let has_begun = self.try_transfer(now, Some(member));
        if has_begun {
            self.priorities.on_transfer(member);
            self.outbox.notify(Notice::Preferred { member, priority });
        }
    }

    /// Reports a lack of disk space to all peers, if a report is due.
    pub(super) fn maybe_report_disk_full(&mut self, now: Instant) {
        let context_before = context(now, &self.consensus, &self.machine);
        let admission = &mut self.proposer.admission;
        let Some(report) = admission.poll_space(&context_before) else { return };

        // Look for a successor with disk space. It need not have stored any particular entry.
        if report.wants_transfer {
            let successor =
                self.monitor.successor_with_disk(&context_before, admission, Index::ZERO);
            self.try_transfer(now, successor);
        }

        let context_after = context(now, &self.consensus, &self.machine);
        let reason = RejectReason::DiskFull { is_full: report.is_full };
        self.outbox.broadcast(&context_after, &Body::ProposalsRejected { reason });
    }

    /// Transfers the leadership if this leader's disk is much slower than those of a quorum.
    pub(super) fn maybe_transfer_from_slow_disk(&mut self, now: Instant) {
        let context = context(now, &self.consensus, &self.machine);
        let admission = &mut self.proposer.admission;
        let Some(SlowWrite { index, own_latency, quorum_latency }) =
            self.slow_disk.poll(&context, admission)
        else {
            return;
        };

        let successor = self.monitor.successor_with_disk(&context, admission, index);
        let has_begun = self.try_transfer(now, successor);
        if has_begun {
            self.slow_disk.on_transfer(now);
            self.outbox.notify(Notice::SlowDisk { own: own_latency, others: quorum_latency });
        }
    }

    /// Starts a transfer if there is a `successor`, and returns whether it has begun.
    fn try_transfer(&mut self, now: Instant, successor: Option<NodeId>) -> bool {
        let Some(successor) = successor else { return false };
        self.transfer(now, Some(successor)).is_ok()
    }
}
