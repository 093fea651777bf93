//! The driver's membership duties: it starts changes, promotes learners, updates the connections,
//! and stops a removed member.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{
    EntryId, Event as CoreEvent, Instant, Membership as CoreMembership, NodeId, Standing,
};
use quorate_replica::{ChangeOutcome, Members};
use tokio::task::JoinHandle;

use super::{Owner, tell};
use crate::change::{Change, ChangeError, ChangeErrorKind, ChangeWaiter, Changed};
use crate::context::Context;
use crate::error::Halted;
use crate::inbox::MembersView;
use crate::machine::Machine;
use crate::removal::Inquiry;
use crate::transport::{Removed, seat};

/// The number of election timeouts after which a removed leader stops even without a successor.
const RETIREMENT_MAX: u32 = 5;

/// The driver's membership state.
#[derive(Debug)]
pub(super) struct Membership {
    /// The callers that wait for a change, each with the first entry of that change.
    waiters: Vec<(EntryId, ChangeWaiter)>,
    /// The member metadata known at startup, by member number. It is the fallback for members that
    /// have no metadata in the log.
    first: BTreeMap<NodeId, Bytes>,
    /// The learners that wait for promotion.
    candidates: Vec<NodeId>,
    /// The time of the next promotion attempt.
    promote_at: Instant,
    /// The most recent member whose removal is final.
    last_removed: Option<NodeId>,
    /// The task that checks with the peers whether this member was removed.
    inquiry: Option<JoinHandle<()>>,
    /// The pending shutdown, if this member was removed.
    retirement: Option<Retirement>,
    patience: Duration,
}

/// The shutdown of a removed member. It is delayed so that the other members learn of the removal
/// first.
#[derive(Debug)]
struct Retirement {
    halted: Halted,
    /// The time to stop, unless this member is still the leader.
    at: Instant,
    /// The time to stop in any case.
    latest: Instant,
}

impl Membership {
    pub(super) fn new(first: BTreeMap<NodeId, Bytes>, patience: Duration) -> Self {
        Self {
            waiters: Vec::new(),
            first: first.into_iter().map(|(id, context)| (seat(id), context)).collect(),
            candidates: Vec::new(),
            promote_at: Instant::default(),
            last_removed: None,
            inquiry: None,
            retirement: None,
            patience,
        }
    }

    /// Returns the time of the next shutdown check.
    pub(super) fn deadline(&self) -> Instant {
        self.retirement.as_ref().map_or(Instant::NEVER, |retirement| retirement.at)
    }

    /// Returns `members`, completed with the metadata known at startup. Before the cluster is
    /// founded, returns the initial members.
    fn complete(&self, members: &Members) -> Members {
        let mut members = members.clone();
        if members.membership.incoming.is_empty() {
            members.membership = CoreMembership::of_voters(self.first.keys().copied());
        }
        for id in members.membership.members().collect::<Vec<_>>() {
            if let Some(known) = self.first.get(&seat(id)) {
                members.contexts.entry(id).or_insert_with(|| known.clone());
            }
        }
        members
    }
}

/// Returns the full id of the voter with this number, or else `member`.
pub(super) fn voter(membership: &CoreMembership, member: NodeId) -> NodeId {
    let mut voters = membership.incoming.iter().copied();
    voters.find(|id| id.value() == member.value()).unwrap_or(member)
}

fn urls(context: &Bytes) -> Vec<String> {
    Context::decode(context).unwrap_or_default().urls
}

impl<M: Machine> Owner<M> {
    pub(super) fn members_view(&self) -> MembersView {
        MembersView {
            current: self.membership.complete(self.replica.members()),
            applied: self.membership.complete(self.replica.members_applied()),
        }
    }

    /// Starts a change, or redirects the caller to the leader.
    pub(super) fn on_change(&mut self, now: Instant, change: &Change, waiter: ChangeWaiter) {
        let members = self.membership.complete(self.replica.members());
        if !self.replica.raft().is_leader() {
            let leader = self.replica.raft().leader();
            let leader = leader.and_then(|id| Some((id, urls(members.contexts.get(&id)?))));
            waiter.send(Changed::Elsewhere(leader)).ok();
            return;
        }
        match self.begin_change(now, change, &members) {
            Ok(entry) => self.membership.waiters.push((entry, waiter)),
            Err(error) => {
                waiter.send(Changed::Not(error)).ok();
            }
        }
    }

    fn begin_change(
        &mut self,
        now: Instant,
        change: &Change,
        members: &Members,
    ) -> Result<EntryId, ChangeError> {
        let plan = change.plan(members)?;
        let mut contexts = plan.contexts;
        for id in plan.target.voters.iter().chain(&plan.target.learners) {
            // Write metadata from the configuration to the log, so that future members know it.
            if let Some(known) = members.contexts.get(id)
                && !self.replica.members().contexts.contains_key(id)
            {
                contexts.entry(*id).or_insert_with(|| known.clone());
            }
        }
        let entry = self.replica.change_membership(now, &plan.target, contexts)?;
        tell::change(change, &self.parts.peers);
        Ok(entry)
    }

    /// Answers the callers whose change has finished.
    pub(super) fn answer_changes(&mut self) {
        let replica = &self.replica;
        let decided = |(entry, _): &mut (EntryId, ChangeWaiter)| {
            replica.change_outcome(*entry) != ChangeOutcome::Pending
        };
        for (entry, waiter) in self.membership.waiters.extract_if(.., decided) {
            let changed = match replica.change_outcome(entry) {
                ChangeOutcome::Done => Changed::Done,
                ChangeOutcome::Lost => Changed::Not(ChangeError::not_leader()),
                ChangeOutcome::Unknown | ChangeOutcome::Pending => {
                    let text = "the outcome of the change is unknown; check the member list";
                    Changed::Not(ChangeError::new(ChangeErrorKind::Unknown, text))
                }
            };
            waiter.send(changed).ok();
        }
    }

    /// Promotes one waiting learner that has caught up, if any.
    pub(super) fn promote_learners(&mut self, now: Instant) {
        if self.membership.candidates.is_empty()
            || now < self.membership.promote_at
            || !self.replica.raft().is_leader()
            || self.replica.raft().is_change_pending()
        {
            return;
        }
        self.membership.promote_at = now.after(self.late);
        let members = self.membership.complete(self.replica.members());
        for id in self.membership.candidates.clone() {
            match self.begin_change(now, &Change::Promote { id }, &members) {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "a learner is not promoted yet"),
            }
        }
    }

    /// Updates the connections and the waiting learners if the membership has changed.
    pub(super) fn follow_members(&mut self, now: Instant, events: &[CoreEvent]) {
        let is_changed = events.iter().any(|event| {
            matches!(
                event,
                CoreEvent::MembershipChanged { .. } | CoreEvent::MembershipCommitted { .. }
            )
        });
        if events.iter().any(|event| matches!(event, CoreEvent::Removed { .. })) {
            let (own, members) = (self.replica.raft().id(), self.replica.members());
            let reason = Halted::of_member(own, &members.membership).unwrap_or(Halted::Removed);
            self.on_removed(now, reason);
        }
        self.refuse_removed();
        if is_changed || !self.partners().eq(self.peers.iter().copied()) {
            self.connect();
        }
    }

    /// Returns the peers and the leader. An outdated or lost log may not list the leader, but this
    /// member needs it to catch up.
    fn partners(&self) -> impl Iterator<Item = NodeId> {
        let raft = self.replica.raft();
        let is_unknown = |leader: &NodeId| {
            *leader != raft.id() && !self.replica.peers().any(|peer| peer == *leader)
        };
        self.replica.peers().chain(raft.leader().filter(is_unknown))
    }

    /// Makes the transport reject the members whose removal is final. A sole member's log is
    /// committed as written, so its removals apply immediately. Otherwise, former members could
    /// overwrite the removal before it is applied.
    pub(super) fn refuse_removed(&mut self) {
        let (current, own) = (self.replica.members(), self.replica.raft().id());
        let is_alone = current.membership == CoreMembership::of_voters([own]);
        let members = if is_alone { current } else { self.replica.members_applied() };
        let last_removed = members.removed.last().copied();
        if last_removed != self.membership.last_removed {
            self.membership.last_removed = last_removed;
            let (ids, present) = (&members.removed, &members.membership);
            self.transport.refuse(Removed {
                ids: ids.iter().copied().collect(),
                members: present.members().map(NodeId::value).collect(),
            });
        }
    }

    /// Connects to the current members.
    pub(super) fn connect(&mut self) {
        self.peers = self.partners().collect();
        let own = self.replica.raft().id();
        let members = self.membership.complete(self.replica.members());
        let contexts = &members.contexts;
        let known = |id: &NodeId| contexts.get(id).map(urls).filter(|urls| !urls.is_empty());
        let mut peers: BTreeMap<_, _> = self.peers.iter().map(|id| (*id, known(id))).collect();
        let standing = self.replica.raft().standing();
        if standing == Standing::Stranger {
            // The membership in the log may be outdated, so also try the members known at startup.
            for (id, context) in &self.membership.first {
                peers.entry(*id).or_insert_with(|| Some(urls(context)));
            }
        }
        peers.retain(|id, _| id.value() != own.value());
        self.transport.connect_to(&peers);
        let is_candidate = |id: &NodeId| {
            let context = contexts.get(id).and_then(|context| Context::decode(context));
            context.is_some_and(|context| context.is_to_vote)
        };
        let learners = members.membership.learners.iter().copied();
        self.membership.candidates = learners.filter(is_candidate).collect();
        self.membership.promote_at = Instant::default();
    }

    /// Handles a peer's claim that this member was removed. A member with a blank log stops. A
    /// member with data first checks with the other voters.
    pub(super) fn on_refused(&mut self) {
        if !self.stopping && self.replica.raft().is_blank() {
            self.reason = Halted::NotAFounder;
            self.stop();
        }
        let is_asking = self.membership.inquiry.as_ref().is_some_and(|task| !task.is_finished());
        if self.stopping || self.membership.retirement.is_some() || is_asking {
            return;
        }
        let members = self.membership.complete(self.replica.members());
        let (whoami, patience) = (self.transport.whoami().clone(), self.transport.patience());
        let inquiry = Inquiry::new(whoami, &members, patience);
        self.membership.inquiry = Some(tokio::spawn(inquiry.run(self.parts.inbox.clone())));
    }

    /// Schedules the shutdown after the log or a quorum has confirmed that this member was removed
    /// or replaced.
    pub(super) fn on_removed(&mut self, now: Instant, halted: Halted) {
        let patience = self.membership.patience;
        self.membership.retirement.get_or_insert_with(|| {
            if halted == Halted::Replaced {
                tracing::warn!(
                    "this data directory was replaced by a newer one; shutting down"
                );
            } else {
                tracing::warn!("removed from the cluster; shutting down");
            }
            let latest = now.after(patience * RETIREMENT_MAX);
            Retirement { halted, at: now.after(patience), latest }
        });
    }

    /// Returns the stop reason if a removed member should stop now. A leader first waits a limited
    /// time for a successor.
    pub(super) fn is_to_go(&mut self, now: Instant) -> Option<Halted> {
        let retirement = self.membership.retirement.as_mut()?;
        if now < retirement.at {
            return None;
        }
        if self.replica.raft().is_leader() && now < retirement.latest {
            retirement.at = now.after(self.late);
            return None;
        }
        Some(retirement.halted.clone())
    }
}
