//! The [`Raft`] type: construction, proposals, reads and outputs.

use core::time::Duration;

use crate::api::config::check_restored;
use crate::core::{Core, Outbox};
use crate::election::ElectionBackoff;
use crate::election::rng::Rng;
use crate::election::term_jump::TermQuery;
use crate::membership::MembershipHistory;
use crate::reads::LocalReads;
use crate::reads::lease::Promise;
use crate::replication::pending_writes::PendingWrites;
use crate::roles::Role;
use crate::roles::follower::Follower;
use crate::{
    ChangeError, Config, Envelope, Index, Instant, MembershipChange, NodeId, ProposeError,
    Proposed, ReadTicket, Ready, RestoreError, Restored, Sizes, Source, TransferError, invariants,
};

/// A member of a cluster: the Raft algorithm as a state machine over inputs.
///
/// After each call to [`Raft::step`], [`Raft::propose`] or [`Raft::read`], process [`Raft::ready`]
/// until [`Raft::has_ready`] is false. Then call [`Raft::pull`] for each peer whose connection can
/// accept an append.
///
/// `Hash` covers the whole state, except for the random generator and two counters. The exhaustive
/// check uses it to recognize equal states (`testing/explore/README.md`).
///
/// More methods are in:
/// - `step.rs`: input handling, term rules and message validation
/// - `roles/mod.rs`: role transitions
/// - `election/`: voting, implausible terms and founding
/// - `replication/snapshot.rs`: snapshots and compaction
/// - `api/status.rs`: read-only accessors
#[derive(Clone, Debug, Hash)]
pub struct Raft {
    pub(crate) core: Core,
    pub(crate) role: Role,
}

impl Raft {
    /// Creates a follower from its restored state. A voter starts its first pre-vote within a
    /// heartbeat interval. The only voter or founder of a cluster first waits for peers
    /// ([`Config::reconnect_time_max`]).
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration or the restored state is invalid.
    pub fn new(config: Config, restored: Restored, now: Instant) -> Result<Self, RestoreError> {
        config.check()?;
        let log_terms = check_restored(&restored)?;

        let mut rng = Rng::new(config.seed);
        let mut core = Core {
            now,
            clock_rewound_at: None,
            promise: Promise::at_start(config.lease.as_ref(), restored.hard_state, now),
            hard_state: restored.hard_state,
            writes: PendingWrites::new(restored.hard_state, log_terms.last_index()),
            log_terms,
            memberships: MembershipHistory::new(restored.memberships),
            founders: restored.founders,
            commit_index: restored.commit_index,
            backoff: ElectionBackoff::FAST,
            timer_set_at: now,
            term_query: TermQuery::default(),
            reads: LocalReads::new(rng.next()),
            outbox: Outbox::default(),
            rng,
            config,
        };

        let election_due = if !core.can_campaign() {
            Instant::NEVER
        } else if core.is_only_voter() {
            core.only_voter_deadline()
        } else {
            core.random_deadline(Duration::ZERO, core.config.heartbeat_interval)
        };

        let role = Role::Follower(Follower::new(None, now, election_due));
        let raft = Self { core, role };
        invariants::check_state(&raft);
        Ok(raft)
    }

    /// Returns the pending work for the caller. The call is cheap if no work is pending.
    pub fn ready(&mut self) -> Ready {
        let write = self.core.writes.take_write(&self.core.log_terms);
        let outbox = &mut self.core.outbox;
        Ready {
            write,
            messages: core::mem::take(&mut outbox.messages),
            reads: core::mem::take(&mut outbox.reads),
            wanted: outbox.wanted.take(),
            events: core::mem::take(&mut outbox.events),
        }
    }

    /// Returns whether [`Raft::ready`] has pending work.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let outbox = &self.core.outbox;
        self.core.writes.has_write()
            || !outbox.messages.is_empty()
            || !outbox.reads.is_empty()
            || outbox.wanted.is_some()
            || !outbox.events.is_empty()
    }

    /// Appends `count` entries to the leader's log (Figure 2, Leaders: command received from a
    /// client). The caller keeps the payloads, and [`Raft::ready`] returns the write.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::NotLeader`] if this member is not the leader, and
    /// [`ProposeError::Transferring`] during a leadership transfer.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub fn propose(&mut self, now: Instant, count: u64) -> Result<Proposed, ProposeError> {
        assert!(0 < count, "a proposal has entries");

        self.core.advance(now);
        self.can_propose()?;
        Ok(Proposed { first: self.core.append_own(count, Source::Proposal) })
    }

    /// Reports that a client of `peer` waits for the last entry, for example because `peer` has
    /// forwarded that entry. The leader then sends `peer` the new commit index immediately, instead
    /// of delaying it by [`Config::linger`].
    pub fn on_forwarded(&mut self, peer: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            let last = self.core.log_terms.last_index();
            leader.on_awaited(&mut self.core, peer, last);
        }
    }

    /// Returns the index of the last entry that this follower has received but not yet synced, or
    /// `None` if there is no such entry. If the disk is slow, the caller should report this index
    /// to the leader's [`Raft::on_received`].
    #[must_use]
    pub fn unsynced_index(&self) -> Option<Index> {
        let Role::Follower(follower) = &self.role else { return None };
        let pending_ack = follower.following.as_ref()?.pending_ack;
        pending_ack.filter(|_| self.core.is_term_durable())
    }

    /// Reports that `peer` has received this term's appends up to `index`, but has not synced them.
    ///
    /// The leader then keeps sending entries and commit indexes, so that the peer can apply them
    /// before its own sync. The entries still count towards [`Config::inflight_bytes_max`]. Safety
    /// does not depend on this report: it commits nothing, and the peer verifies each commit index.
    pub fn on_received(&mut self, now: Instant, peer: NodeId, index: Index) {
        self.core.advance(now);
        if let Role::Leader(leader) = &mut self.role {
            leader.on_received(&mut self.core, peer, index);
        }
    }

    /// Checks that [`Raft::propose`] would succeed now.
    ///
    /// # Errors
    /// Returns the error that [`Raft::propose`] would return.
    pub fn can_propose(&self) -> Result<(), ProposeError> {
        match &self.role {
            Role::Leader(leader) => match leader.transferring() {
                Some(to) => Err(ProposeError::Transferring { to }),
                // Reject the proposal if the leader was removed and is about to step down, or if
                // some founder has not stored the founding entry yet.
                None if leader.is_removed(&self.core) || self.core.is_blank() => {
                    Err(ProposeError::NotLeader { leader: None })
                }
                None => Ok(()),
            },
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ProposeError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Returns one ticket for all reads that are waiting now. [`Ready::reads`] returns the ticket
    /// once the reads are confirmed. Any member accepts reads; without a leader, they wait.
    ///
    /// Read `now` from the clock *after* the reads have arrived. Otherwise a paused leader could
    /// use an expired lease.
    pub fn read(&mut self, now: Instant) -> ReadTicket {
        self.core.advance(now);
        let ticket = self.core.reads.issue();

        match &mut self.role {
            Role::Follower(follower) => follower.maybe_request_read_index(&mut self.core),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => leader.on_local_read(&mut self.core, ticket),
        }

        ticket
    }

    /// Starts a membership change on the leader. The new membership is in effect immediately. If
    /// the voters change, a second entry completes the change automatically; see
    /// [`Raft::is_change_pending`].
    ///
    /// Only a learner that has caught up can become a voter. A leader that loses its vote keeps
    /// leading until the change is committed, and then transfers leadership.
    ///
    /// # Errors
    ///
    /// Returns the reason if the change is rejected. The membership is then unchanged.
    pub fn change_membership(
        &mut self,
        now: Instant,
        target: &MembershipChange,
    ) -> Result<Proposed, ChangeError> {
        self.core.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.change_membership(&mut self.core, target),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ChangeError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Checks that [`Raft::change_membership`] would succeed at `now`.
    ///
    /// # Errors
    /// Returns the error that [`Raft::change_membership`] would return.
    pub fn can_change_membership(
        &mut self,
        now: Instant,
        target: &MembershipChange,
    ) -> Result<(), ChangeError> {
        self.core.advance(now);
        match &self.role {
            Role::Leader(leader) => leader.check_change(&self.core, target).map(drop),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ChangeError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Starts a leadership transfer to `to`, or to the most up-to-date voter (thesis 3.10), and
    /// returns the successor. A transfer to this member itself has no effect.
    ///
    /// The successor campaigns once it has the whole log. Proposals are rejected during the
    /// transfer, for at most an election timeout.
    ///
    /// # Errors
    ///
    /// Returns an error if this member is not the leader, the successor is not eligible, or another
    /// transfer is in progress.
    pub fn transfer(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.core.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.begin_transfer(&mut self.core, to),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(TransferError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Returns the next append for a peer. Returns `None` if this member is not the leader, there
    /// is nothing to send, or the peer's window is full.
    pub fn pull(&mut self, now: Instant, to: NodeId, log: &impl Sizes) -> Option<Envelope> {
        self.core.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.pull(&self.core, to, log),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the time at which the next [`crate::Input::Timeout`] is due. Any mutating call may
    /// change this time. An early or slightly late timeout is harmless.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.role {
            Role::Follower(follower) => follower.deadline(&self.core),
            Role::PreCandidate(pre_candidate) => pre_candidate.deadline(),
            Role::Candidate(candidate) => candidate.deadline(),
            Role::Leader(leader) => leader.deadline(&self.core),
        }
    }
}
