//! The follower: accepts entries, snapshots and heartbeats from the leader, or waits for a leader.
//!
//! Vote replies and acknowledgements stay pending here until their writes are durable. A change of
//! term or leader creates a new [`Follower`], which discards the stale replies.

use core::time::Duration;

use crate::core::Core;
use crate::election::{ElectionBackoff, deadline_after_connect};
use crate::roles::Transition;
use crate::{
    Append, CampaignCause, EntryId, Event, IgnoreReason, Index, Instant, Message, Misbehaviour,
    NodeId, ReadTicket, Source, Term, VoteResult, WantedSnapshot,
};

/// The number of heartbeat intervals after which a follower concludes that it has lost an
/// acknowledged entry, if all heartbeats in that time name a missing one. The delay prevents a
/// single forged heartbeat from stopping the follower: the leader's next real heartbeat arrives
/// within one interval, and clears the suspicion.
const PROOF_INTERVALS: u32 = 2;

/// The state of a follower. All its methods are in this file.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Follower {
    /// The state for the leader of the current term, once one is known.
    pub(crate) following: Option<Following>,
    /// The election deadline, or `NEVER` if this member cannot campaign.
    pub(crate) election_due: Instant,
    /// The candidate to reply to once the vote for it is durable.
    pub(crate) pending_vote: Option<NodeId>,
    /// The cause to report for the next campaign if this term has had no leader.
    pub(crate) cause: CampaignCause,
}

/// The follower's state for one leader in one term.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Following {
    pub(crate) leader: NodeId,
    /// The time of the leader's last message.
    heard_at: Instant,
    link: Link,
    /// The highest index known to match the leader's log. Neither log changes up to this index
    /// during the term.
    pub(crate) verified: Index,
    /// The highest verified index whose acknowledgement is waiting for the disk.
    pub(crate) pending_ack: Option<Index>,
    /// The last entry acknowledged.
    acked: Index,
    /// The ReadIndex request in flight.
    pending_read: Option<PendingRead>,
    /// True after a message from this leader conflicted with a committed entry. The leader's
    /// ReadIndex replies are then ignored. The flag is cleared once a later message shows that the
    /// logs match up to this member's commit index.
    pub(crate) is_disputed: bool,
    /// The time since which every heartbeat has named an acknowledged entry that the log lacks. A
    /// heartbeat or an append that matches the log clears this field.
    missing_since: Option<Instant>,
}

/// The known state of the connection to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    /// No disconnect was reported since the leader's last message.
    Up,
    /// The connection broke, so the leader may have crashed.
    Broken,
}

/// A ReadIndex request in flight.
#[derive(Clone, Copy, Debug, Hash)]
struct PendingRead {
    ticket: ReadTicket,
    at: Instant,
}

impl Follower {
    pub(crate) fn new(leader: Option<NodeId>, now: Instant, election_due: Instant) -> Self {
        let following = leader.map(|leader| Following {
            leader,
            heard_at: now,
            link: Link::Up,
            verified: Index::ZERO,
            pending_ack: None,
            acked: Index::ZERO,
            pending_read: None,
            is_disputed: false,
            missing_since: None,
        });

        Self { following, election_due, pending_vote: None, cause: CampaignCause::NoLeader }
    }

    /// Restores the verified index and the pending acknowledgement after a pre-candidate returns to
    /// the same leader in the same term.
    pub(crate) fn resume(&mut self, core: &mut Core, earlier: &Following) {
        let following = self.following.as_mut().expect("the leader is known");
        assert_eq!(following.leader, earlier.leader, "two leaders in term {}", core.term());

        following.verified = earlier.verified;
        following.pending_ack = earlier.pending_ack;
        following.acked = earlier.acked;
        following.is_disputed = earlier.is_disputed;

        // A write may have completed while this member was a pre-candidate.
        self.on_persisted(core);
    }

    /// Returns the state for the current leader, which must be known.
    pub(crate) fn following_mut(&mut self) -> &mut Following {
        self.following.as_mut().expect("the leader is known")
    }

    /// Returns the leader, if known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.following.as_ref().map(|following| following.leader)
    }

    /// Returns the leader if it was active within the minimum election timeout and is still
    /// connected. The follower then refuses votes to other members (thesis 4.2.3).
    pub(crate) fn active_leader(&self, core: &Core, now: Instant) -> Option<NodeId> {
        let following = self.following.as_ref()?;
        let is_recent = now.since(following.heard_at) < core.config.election_timeout_min;
        (is_recent && following.link == Link::Up).then_some(following.leader)
    }

    /// Returns the election deadline or the next ReadIndex retry, whichever is earlier.
    pub(crate) fn deadline(&self, core: &Core) -> Instant {
        let pending_read = self.following.as_ref().and_then(|following| following.pending_read);
        let read_due = pending_read.map(|read| read.at.after(core.config.heartbeat_interval));
        read_due.map_or(self.election_due, |due| due.min(self.election_due))
    }

    /// Figure 2, Followers: if the election timeout elapses, start an election. The election starts
    /// with pre-votes.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) -> Transition {
        self.maybe_request_read_index(core);

        if core.now < self.election_due {
            return Transition::Stay;
        }
        if !core.can_campaign() {
            self.election_due = Instant::NEVER;
            return Transition::Stay;
        }

        if self.pending_vote.is_some() {
            // Postpone the election while this member's vote is being written. The candidate may
            // need that vote, and a new term would end its election before the vote is sent.
            self.election_due = core.random_candidacy_deadline();
            return Transition::Stay;
        }

        if core.is_promised() {
            // Postpone the election until this member's lease promise expires. The leader serves
            // reads on the assumption that no other leader is elected before then.
            self.election_due = core.deadline_after_promise();
            return Transition::Stay;
        }

        let cause = self.following.as_ref().map_or(self.cause, |following| match following.link {
            Link::Up => CampaignCause::LeaderSilent { leader: following.leader },
            Link::Broken => CampaignCause::LeaderDisconnected { leader: following.leader },
        });
        Transition::PreCampaign(cause)
    }

    /// Resets the election timer after a message from the current leader.
    pub(crate) fn on_leader_heard(&mut self, core: &mut Core) {
        core.backoff = ElectionBackoff::Normal;
        self.election_due =
            if core.can_campaign() { core.random_election_deadline() } else { Instant::NEVER };

        let following = self.following_mut();
        following.heard_at = core.now;
        following.link = Link::Up;

        self.maybe_request_read_index(core);
    }

    /// Returns whether the log has `entry`, the acknowledged entry that a heartbeat names. If
    /// the entry is missing, emits [`Event::AcknowledgedEntryMissing`].
    ///
    /// A missing entry shows that the disk has lost data, even if the heartbeat is old. The entry
    /// was durable before this member acknowledged it, and it is never deleted in that term.
    pub(crate) fn check_acknowledged(&mut self, core: &mut Core, entry: EntryId) -> bool {
        let following = self.following_mut();
        let is_same = |term| entry.term == term || entry.term == Term::ZERO;
        if entry.index < core.log_terms.base().index
            || core.log_terms.term_at(entry.index).is_some_and(is_same)
        {
            following.missing_since = None;
            return true;
        }

        let since = *following.missing_since.get_or_insert(core.now);
        let is_proven = core.config.heartbeat_interval * PROOF_INTERVALS <= core.now.since(since);
        core.emit(Event::AcknowledgedEntryMissing { entry, is_proven });
        false
    }

    /// Advances the commit index and replies to the heartbeat.
    pub(crate) fn on_heartbeat(
        &mut self,
        core: &mut Core,
        commit_index: Index,
        round: u64,
        sent_at: Instant,
    ) {
        let leader = self.leader().expect("a heartbeat comes from the current leader");
        if core.log_terms.last_index() < commit_index {
            let what = Misbehaviour::CommitPastLogEnd;
            core.emit(Event::PeerMisbehaved { peer: leader, what });
            return;
        }

        // The leader caps `commit_index` at the follower's `match_index`, so the logs match up to
        // that index, even after a restart. If `commit_index` is at least this member's own commit
        // index, the leader agrees with all its committed entries, so clear `is_disputed`.
        if core.commit_index <= commit_index {
            self.following_mut().is_disputed = false;
        }
        core.commit_to(commit_index);

        let support = core.promise_support(leader);
        core.send(leader, Message::HeartbeatReply { round, sent_at, support });
    }

    /// Handles a validated AppendEntries from the current leader (§5.3).
    ///
    /// The follower acknowledges and commits only up to the last entry of *this* message. Later
    /// entries in its log may still conflict with the leader's log.
    pub(crate) fn on_append(&mut self, core: &mut Core, append: &Append) {
        let previous = append.previous;
        let base = core.log_terms.base();

        // Figure 2, AppendEntries 2: reject unless the log has `previous` (prevLogIndex,
        // prevLogTerm). Entries before the base are committed, so they match the leader's.
        if base.index <= previous.index
            && core.log_terms.term_at(previous.index) != Some(previous.term)
        {
            self.reject_append(core, previous);
            return;
        }

        let last = append.last();
        // Figure 2, AppendEntries 3 and 4: delete a conflicting entry and all that follow it, then
        // append the new entries. Matching entries stay, so a late duplicate never truncates.
        if let Some(first) = core.log_terms.find_conflict(previous.index, &append.runs) {
            let own_last = core.log_terms.last();
            if first <= own_last.index {
                core.emit(Event::Truncated { first, last: own_last });
            }
            splice(core, append, first);
        }
        assert!(last <= core.log_terms.last_index(), "the log now has all entries of the append");

        // Figure 2, AppendEntries 5: commit up to min(leaderCommit, index of the last new entry).
        core.commit_to(append.commit_index.min(last));
        if core.commit_index <= last {
            self.following_mut().is_disputed = false;
        }

        self.acknowledge(core, last);
    }

    /// Rejects an append because the log does not contain `previous`.
    fn reject_append(&self, core: &mut Core, previous: EntryId) {
        let hint = core.log_terms.last_at_or_below(previous.index, previous.term);
        let hint = hint.expect("the leader's terms do not fall below that of a committed entry");
        assert!(hint != previous, "the hint differs from the rejected entry");

        core.emit(Event::AppendRejected { previous, hint });
        let leader = self.leader().expect("an append comes from the current leader");
        core.send(leader, Message::AppendRejected { rejected: previous.index, hint });
    }

    /// Acknowledges the verified entries up to `last`, now or once they are durable.
    pub(crate) fn acknowledge(&mut self, core: &mut Core, last: Index) {
        let following = self.following_mut();
        following.verified = following.verified.max(last);

        // Clear `missing_since`, as a heartbeat that matches the log does. A busy leader sends
        // appends instead of heartbeats. If appends did not clear it, two forged heartbeats could
        // convince this member that it has lost an acknowledged entry.
        following.missing_since = None;

        if last <= core.writes.durable_index() && core.is_term_durable() {
            following.acked = following.acked.max(last);
            core.send(following.leader, Message::AppendAccepted { match_index: last });
        } else {
            following.pending_ack =
                Some(following.pending_ack.map_or(last, |pending_ack| pending_ack.max(last)));
        }
    }

    /// Sends the pending vote reply and acknowledgement once their writes are durable.
    ///
    /// Figure 2, State: update stable storage before responding.
    pub(crate) fn on_persisted(&mut self, core: &mut Core) {
        if let Some(candidate) = self.pending_vote
            && core.is_hard_state_durable()
        {
            assert_eq!(core.hard_state.voted_for, Some(candidate), "the pending vote is recorded");
            self.pending_vote = None;
            core.send(candidate, Message::VoteReply { granted: VoteResult::Granted });
        }

        let Some(following) = &mut self.following else { return };
        let Some(pending_ack) = following.pending_ack else { return };
        if !core.is_term_durable() {
            return;
        }

        let match_index = pending_ack.min(core.writes.durable_index());
        if match_index == pending_ack {
            following.pending_ack = None;
        } else if match_index <= following.acked {
            return;
        }

        following.acked = following.acked.max(match_index);
        core.send(following.leader, Message::AppendAccepted { match_index });
    }

    /// Handles the leader's offer of a snapshot that ends at the entry `last`. If this member
    /// already has that entry, returns its index for the acknowledgement. Otherwise asks the caller
    /// to fetch a snapshot, and returns `None`.
    pub(crate) fn on_install_snapshot(&self, core: &mut Core, last: EntryId) -> Option<Index> {
        let own = core.log_terms.term_at(last.index);
        if last.index <= core.commit_index || own == Some(last.term) {
            core.commit_to(last.index);
            return Some(last.index);
        }

        // Request the snapshot only once the current term is durable. The snapshot may end in that
        // term, and no entry may become durable before its term.
        if core.is_term_durable() {
            let from = self.leader().expect("a snapshot offer comes from the current leader");
            core.emit(Event::SnapshotWanted { from, last });
            core.outbox.wanted = Some(WantedSnapshot { from, last });
        }

        None
    }

    /// Handles a broken connection. If `peer` is the leader, it may have crashed, so this member
    /// campaigns soon and stops refusing other candidates.
    pub(crate) fn on_disconnected(&mut self, core: &mut Core, peer: NodeId) {
        let Some(following) = &mut self.following else { return };
        if following.leader != peer || following.link == Link::Broken {
            return;
        }

        following.link = Link::Broken;
        core.backoff = ElectionBackoff::FAST;

        if core.can_campaign() {
            let due = core.random_deadline(Duration::ZERO, core.config.heartbeat_interval);
            self.election_due = self.election_due.min(due);
        }
    }

    /// Brings the election forward if no leader is known and fast elections are in effect.
    pub(crate) fn on_connected(&mut self, core: &mut Core) {
        if self.following.is_none() && core.can_campaign() && !core.is_only_voter() {
            self.election_due = self.election_due.min(deadline_after_connect(core));
        }
    }

    /// Requests a read index from the leader if reads are waiting and no recent request is in
    /// flight.
    pub(crate) fn maybe_request_read_index(&mut self, core: &mut Core) {
        let Some(following) = &mut self.following else { return };
        let Some(ticket) = core.reads.waiting() else { return };

        let interval = core.config.heartbeat_interval;
        if following.pending_read.is_some_and(|read| core.now.since(read.at) < interval) {
            return;
        }

        following.pending_read = Some(PendingRead { ticket, at: core.now });
        core.send(following.leader, Message::ReadIndex { ticket });
    }

    /// Confirms the reads up to `ticket`.
    pub(crate) fn on_read_index_reply(
        &mut self,
        core: &mut Core,
        ticket: ReadTicket,
        index: Index,
    ) {
        let Some(following) = &mut self.following else { return };
        let leader = following.leader;

        // Ignore duplicates, replies to requests from before a restart, and replies from a leader
        // that contradicted a committed entry.
        if !core.reads.is_waiting(ticket) || following.is_disputed {
            let reason = IgnoreReason::Stale;
            core.emit(Event::MessageIgnored { from: leader, reason });
            return;
        }

        core.reads.confirm(ticket, index, &mut core.outbox);
        if following.pending_read.is_some_and(|read| read.ticket <= ticket) {
            following.pending_read = None;
        }

        self.maybe_request_read_index(core);
    }
}

/// Deletes the log's entries from `first` on, and appends those of `append` from that index on.
fn splice(core: &mut Core, append: &Append, first: Index) {
    assert!(core.commit_index < first, "committed entries are never replaced");
    assert!(append.previous.index < first, "new entries follow the matching prefix");

    core.writes.stage_entries(&core.log_terms, first, Source::Received);
    core.log_terms.truncate(first.previous());
    let mut is_membership_changed = first <= core.memberships.current_index();
    core.memberships.truncate(first.previous());

    let mut at = append.previous.index.next();
    for run in &append.runs {
        let end = at.plus(run.count);
        if first < end {
            core.log_terms.append(run.term, end.since(at.max(first)));
        }
        at = end;
    }

    for (index, membership) in &append.memberships {
        if first <= *index {
            core.memberships.append(*index, membership.clone());
            is_membership_changed = true;
        }
    }
    if is_membership_changed {
        core.emit(Event::MembershipChanged { index: core.memberships.current_index() });
    }

    assert_eq!(core.log_terms.last_index(), append.last(), "the log ends with the new entries");
}
