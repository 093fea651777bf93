//! The members of the cluster: their changes, their versions and their histories.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_log::Disk;
use quorate_raft::{EntryId, Index, Instant, Membership, MembershipChange, NodeId};

use crate::error::Fatal;
use crate::history::HistoryId;
use crate::membership::Members;
use crate::membership::changes::{ChangeOutcome, ChangeRejected};
use crate::replacement::{Replacement, has_other_directory};
use crate::replica::{Replica, context};
use crate::state_machine::RawStateMachine;
use crate::upgrade::{Greeting, Upgrade};
use crate::version::{UnsupportedVersion, Version};

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the members currently in effect, which may be uncommitted.
    #[must_use]
    pub fn members(&self) -> &Members {
        self.consensus.members()
    }

    /// Returns the members as of the last applied entry. This membership is never rolled back.
    #[must_use]
    pub fn members_applied(&self) -> &Members {
        self.machine.members()
    }

    /// Returns whether the cluster lists this member as a voter, but the vote of its present data
    /// directory does not count yet.
    ///
    /// The vote counts once a committed membership lists that directory as a voter. A joint
    /// membership must list it among both the old and the new voters. Until then, the failure of
    /// another voter may cost the cluster its majority.
    #[must_use]
    pub fn awaits_vote(&self) -> bool {
        let own_id = self.raft().id();
        let current = &self.members().membership;
        let Membership { incoming, outgoing, .. } = &self.members_applied().membership;

        let is_listed = current.incoming.iter().any(|voter| voter.value() == own_id.value());
        let is_committed_voter =
            incoming.contains(&own_id) && (outgoing.is_empty() || outgoing.contains(&own_id));
        is_listed && !(is_committed_voter && current.incoming.contains(&own_id))
    }

    /// Returns the peers that last connected with a data directory that a newer one has replaced.
    /// Such a peer has no vote, and may not know that.
    #[must_use]
    pub fn replaced_peers(&self) -> Vec<NodeId> {
        self.peer_directories.replaced(self.members())
    }

    /// Returns whether the cluster has known this member with another data directory.
    #[must_use]
    pub fn has_other_directory(&self) -> bool {
        has_other_directory(self.members(), self.raft().id())
    }

    /// Returns whether this member is a quorum by itself.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        self.consensus.is_only_voter()
    }

    /// Starts a membership change on the leader. `contexts` holds the metadata of new members and
    /// of members whose metadata changes.
    ///
    /// A new voter must first pass a consistency check. The first call starts that check and
    /// returns [`ChangeRejected::Comparing`], so repeat the call.
    ///
    /// The new membership takes effect immediately, and the change completes automatically. Use
    /// [`Self::change_outcome`] to track it. See [`quorate_raft::Raft::change_membership`].
    ///
    /// # Errors
    /// See [`ChangeRejected`].
    pub fn change_membership(
        &mut self,
        now: Instant,
        target: &MembershipChange,
        contexts: BTreeMap<NodeId, Bytes>,
    ) -> Result<EntryId, ChangeRejected> {
        self.propose_membership(now, target, contexts, None)
    }

    /// Returns the outcome of the change that this member started with `entry`.
    #[must_use]
    pub fn change_outcome(&self, entry: EntryId) -> ChangeOutcome {
        ChangeOutcome::of(entry, self.raft())
    }

    /// Returns the history of this member's data directory.
    #[must_use]
    pub fn history(&self) -> HistoryId {
        self.consensus.history()
    }

    /// Returns [`crate::Setup::authenticates_peers`].
    #[must_use]
    pub const fn authenticates_peers(&self) -> bool {
        self.consensus.setup.authenticates_peers
    }

    /// Handles a call from `peer`, and returns whether the two may exchange messages. The peer must
    /// have passed this member's checks of certificates, if any, but need not be a member.
    ///
    /// If the peer has data from a founded or restored cluster, this member does not found a second
    /// cluster. If it has already founded one alone, the next [`Self::poll`] fails.
    pub fn contacted(&mut self, now: Instant, peer: NodeId, history: HistoryId) -> bool {
        self.consensus.contacted(now, peer, history, &mut self.outbox)
    }

    /// Handles a rejection by `peer`, which has the data of another cluster.
    pub fn rejected_by_other_cluster(&mut self, peer: NodeId) {
        self.consensus.record_cluster_of(peer, true);
    }

    /// Handles a call from `peer`, an etcd member that has this cluster's id and the given `urls`.
    /// If this member founds or has founded its cluster alone, [`Self::poll`] fails.
    pub fn contacted_by_etcd(&mut self, peer: NodeId, urls: String) {
        self.consensus.contacted_by_etcd(peer, urls);
    }

    /// Checks this member's log against `current`, the members that a quorum of the same history
    /// has confirmed. `since` is the index of the membership that this member had applied when it
    /// asked for that confirmation.
    ///
    /// # Errors
    /// Fails if the log has listed this member as the only voter from `since` onwards, but
    /// `current` has another voter. The log is then an old copy, and the member must stop.
    pub fn check_only_voter(&self, since: Index, current: &Members) -> Result<(), Fatal> {
        self.consensus.check_only_voter(since, current)
    }

    /// Returns the cluster version as of the last applied entry.
    #[must_use]
    pub fn cluster_version(&self) -> Version {
        self.members_applied().version
    }

    /// Returns the greeting for a peer that connects to this member.
    #[must_use]
    pub fn greeting(&self, now: Instant) -> Greeting {
        self.versions.greeting(now, self.cluster_version())
    }

    /// Handles the greeting on a connection that this member has opened to `peer`. Call this before
    /// [`Self::connected`]. If the cluster version is unsupported, the next [`Self::poll`] fails.
    pub fn greeted(&mut self, now: Instant, peer: NodeId, greeting: Greeting) {
        let context = context(now, &self.consensus, &self.machine);
        self.versions.on_greeting(&context, peer, greeting);
    }

    /// Returns the state of an upgrade. Only the leader knows which members respond.
    #[must_use]
    pub fn upgrade(&self, now: Instant) -> Upgrade {
        let context = context(now, &self.consensus, &self.machine);
        self.versions.upgrade(&context)
    }

    /// Lets the next start continue the [`crate::UpgradePolicy::delay`]. Call this at a clean
    /// stop, before the log is closed. It blocks on the disk, but only during an upgrade.
    ///
    /// # Errors
    /// Fails if the disk fails. The next start then begins the delay again.
    pub fn save_upgrade_delay(&self, now: Instant) -> io::Result<()> {
        let context = context(now, &self.consensus, &self.machine);
        self.versions.save_delay(&context, &self.consensus.setup.disk)
    }

    /// Raises the cluster version to the highest one that all members support, without a delay.
    /// Returns the entry for [`Self::change_outcome`], or `None` if no upgrade is pending.
    ///
    /// # Errors
    /// Fails like [`Self::change_membership`], and with [`ChangeRejected::NotUpgraded`].
    pub fn finalize_upgrade(&mut self, now: Instant) -> Result<Option<EntryId>, ChangeRejected> {
        let Membership { incoming: voters, learners, .. } = self.members().membership.clone();
        let unchanged = MembershipChange { voters, learners, expected: None };
        self.consensus.raft.can_change_membership(now, &unchanged)?;

        match self.upgrade(now) {
            Upgrade::None => Ok(None),
            Upgrade::Waiting { target, members } => {
                Err(ChangeRejected::NotUpgraded { member: members[0], target })
            }
            Upgrade::Ready { target, .. } => {
                self.propose_membership(now, &unchanged, BTreeMap::new(), Some(target)).map(Some)
            }
        }
    }

    /// Fails if the committed cluster version is too new for this program. The member must stop
    /// before it acts on that commit. As a leader, it might otherwise write a membership that lacks
    /// the fields of the later release.
    pub(super) fn check_version(&self) -> Result<(), UnsupportedVersion> {
        self.versions.check(self.consensus.memberships.version_at(self.raft().commit_index()))
    }

    /// Raises the cluster version if this member is the leader, and all delays have ended.
    pub(super) fn maybe_finalize_upgrade(&mut self, now: Instant) {
        let context = context(now, &self.consensus, &self.machine);
        let is_due = self.versions.poll(&context);
        if is_due {
            // A rejected change is retried later.
            self.finalize_upgrade(now).ok();
        }
    }

    /// Starts or completes the replacement of a lost data directory, if this member is the leader.
    pub(super) fn maybe_replace(&mut self, now: Instant) {
        let context = context(now, &self.consensus, &self.machine);
        for Replacement { change, notice } in self.peer_directories.poll(&context) {
            // Propose only the first change that is accepted. A change is rejected if the new
            // directory has not caught up or too few voters are reachable, and a later poll tries
            // it again.
            let proposed = self.change_membership(now, &change, BTreeMap::new());
            if proposed.is_ok() {
                self.outbox.notices.extend(notice);
                return;
            }
        }
    }

    /// Appends a membership entry, which raises the cluster `version` if one is given.
    fn propose_membership(
        &mut self,
        now: Instant,
        target: &MembershipChange,
        contexts: BTreeMap<NodeId, Bytes>,
        version: Option<Version>,
    ) -> Result<EntryId, ChangeRejected> {
        self.consensus.memberships.check(target, &contexts)?;

        // Check the disk space only on the leader. A follower must return the core's error below,
        // which sends the caller to the leader.
        if self.raft().is_leader() {
            let context = context(now, &self.consensus, &self.machine);
            let has_space = self.proposer.admission.request_space(&context);
            if !has_space {
                return Err(ChangeRejected::DiskFull);
            }
        }

        // Let the core check the change before the states of new voters are compared. That
        // comparison appends entries, which would be wasted on a rejected change.
        self.consensus.raft.can_change_membership(now, target)?;
        let context = context(now, &self.consensus, &self.machine);
        self.checks.check_new_voters(&context, &target.voters)?;

        let proposed = self.consensus.raft.change_membership(now, target)?;
        self.consensus.memberships.prepare(contexts, version);
        self.process_ready();
        Ok(proposed.first)
    }
}
