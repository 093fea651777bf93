//! The driver's membership duties: it starts changes, promotes learners, updates the connections,
//! and stops a removed member.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Event as CoreEvent, Instant, MemberKind, Membership, NodeId};
use quorate_replica::{ChangeOutcome, HistoryId, Members, Survivor, Upgrade, Version};
use tokio::task::JoinHandle;

use super::inbox::{Event, MembersView};
use super::{Driver, Machine, logging};
use crate::error::Halted;
use crate::log_texts::{ID_MISMATCH, REMOVED};
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply, ChangeWaiter};
use crate::membership::join::save_rejoin_urls;
use crate::membership::{MemberMetadata, PeerUrls, peer_urls, removal, urls};
use crate::metrics::NodeMetrics;
use crate::transport::{self, Removed, member_number};

/// The number of election timeouts after which a removed leader stops even without a successor.
const SHUTDOWN_TIMEOUTS_MAX: u32 = 5;

/// The driver's membership state.
#[derive(Debug)]
pub(super) struct MembershipState {
    /// The callers that wait for a change, each with the first entry of that change.
    waiters: Vec<(EntryId, ChangeWaiter)>,
    /// The member metadata known at startup, by member number. It is the fallback for members that
    /// have no metadata in the log.
    initial: BTreeMap<NodeId, Bytes>,
    /// The learners that wait for promotion.
    to_promote: Vec<NodeId>,
    /// The time of the next promotion attempt.
    promote_at: Instant,
    /// The most recent member whose removal is final.
    last_removed: Option<NodeId>,
    /// The task that checks with the peers whether this member was removed, or is an old copy.
    check: Option<JoinHandle<()>>,
    /// The pending shutdown, if this member was removed.
    shutdown: Option<PendingShutdown>,
    /// The cluster version that was last published, and the time of the next publication.
    published: (Version, Instant),
    election_timeout: Duration,
}

/// The shutdown of a removed member. It is delayed so that the other members learn of the removal
/// first.
#[derive(Debug)]
struct PendingShutdown {
    halted: Halted,
    /// The time to stop, unless this member is still the leader.
    at: Instant,
    /// The time to stop in any case.
    latest: Instant,
}

impl MembershipState {
    pub(super) fn new(initial: BTreeMap<NodeId, Bytes>, election_timeout: Duration) -> Self {
        Self {
            waiters: Vec::new(),
            initial: initial
                .into_iter()
                .map(|(id, context)| (member_number(id), context))
                .collect(),
            to_promote: Vec::new(),
            promote_at: Instant::default(),
            last_removed: None,
            check: None,
            shutdown: None,
            published: Default::default(),
            election_timeout,
        }
    }

    /// Returns the time of the next shutdown check.
    pub(super) fn deadline(&self) -> Instant {
        self.shutdown.as_ref().map_or(Instant::NEVER, |shutdown| shutdown.at)
    }

    /// Returns `members`, completed with the metadata known at startup. Before the cluster is
    /// founded, returns the initial members.
    fn complete(&self, members: &Members) -> Members {
        let mut members = members.clone();
        if members.membership.incoming.is_empty() {
            members.membership = Membership::of_voters(self.initial.keys().copied());
        }
        for id in members.membership.members().collect::<Vec<_>>() {
            if let Some(known) = self.initial.get(&member_number(id)) {
                members.contexts.entry(id).or_insert_with(|| known.clone());
            }
        }
        members
    }
}

/// Returns the id, including the data directory, of the voter with the number `member`. Returns
/// `member` unchanged if there is no such voter.
pub(super) fn voter(membership: &Membership, member: NodeId) -> NodeId {
    let mut voters = membership.incoming.iter().copied();
    voters.find(|id| id.value() == member.value()).unwrap_or(member)
}

impl<M: Machine> Driver<M> {
    pub(super) fn members_view(&self) -> MembersView {
        MembersView {
            current: self.membership.complete(self.replica.members()),
            applied: self.membership.complete(self.replica.members_applied()),
            leader: self.replica.raft().active_leader(self.clock.now()),
        }
    }

    /// Returns whether this member is meant to vote, but its vote does not count yet.
    pub(super) fn awaits_vote(&self) -> bool {
        let own = self.replica.raft().id().value();
        self.replica.awaits_vote() || self.membership.to_promote.iter().any(|id| id.value() == own)
    }

    /// Returns the answer to the survey of a member that is about to force a new cluster.
    pub(super) fn as_survivor(&self) -> Survivor {
        Survivor {
            founded: self.transport.local().founded,
            member: self.replica.raft().id(),
            last: self.replica.status().last,
            members: self.replica.members().clone(),
            is_forcing: false,
            leader: self.replica.raft().active_leader(self.clock.now()),
        }
    }

    /// Starts a change, or redirects the caller to the leader.
    pub(super) fn on_change(&mut self, now: Instant, change: &Change, waiter: ChangeWaiter) {
        // The caller may have timed out while this process was paused.
        if waiter.is_closed() {
            return;
        }

        let members = self.membership.complete(self.replica.members());
        if !self.replica.raft().is_leader() {
            let leader = self.replica.raft().leader();
            #[cfg(feature = "testing")]
            if let Some(port) = &self.transport.port {
                return port.forward(leader, change, waiter);
            }
            let leader = leader.and_then(|id| Some((id, urls(members.contexts.get(&id)?))));
            waiter.send(ChangeReply::Redirect(leader)).ok();
            return;
        }
        match self.begin_change(now, change, &members) {
            Ok(Some(entry)) => self.membership.waiters.push((entry, waiter)),
            Ok(None) => drop(waiter.send(ChangeReply::Done)),
            Err(error) => {
                // The caller retries by itself until the leader is ready.
                if matches!(change, Change::Promote { .. })
                    && error.kind != ChangeErrorKind::NotLeader
                {
                    let NodeMetrics { promotions_early, promotions_rejected, .. } =
                        &*self.shared.metrics;
                    let is_early = error.kind == ChangeErrorKind::NotReady;
                    if is_early { promotions_early } else { promotions_rejected }.increment();
                }
                waiter.send(ChangeReply::Failed(error)).ok();
            }
        }
    }

    /// Returns the first entry of the change, or `None` if there is nothing to do.
    fn begin_change(
        &mut self,
        now: Instant,
        change: &Change,
        members: &Members,
    ) -> Result<Option<EntryId>, ChangeError> {
        if *change == Change::FinalizeUpgrade {
            return Ok(self.replica.finalize_upgrade(now)?);
        }
        let plan = change.plan(members)?;
        let mut contexts = plan.contexts;
        for id in plan.target.voters.iter().chain(&plan.target.learners) {
            // If a member's metadata is known only from the startup configuration, write it to the
            // log so that future members know it.
            if let Some(known) = members.contexts.get(id)
                && !self.replica.members().contexts.contains_key(id)
            {
                contexts.entry(*id).or_insert_with(|| known.clone());
            }
        }
        let entry = self.replica.change_membership(now, &plan.target, contexts)?;
        logging::change(change, &self.shared.peers);
        if let Change::Promote { .. } = change {
            self.shared.metrics.promotions.increment();
        }
        Ok(Some(entry))
    }

    /// Publishes the versions after a change of the cluster version, and once per heartbeat.
    pub(super) fn publish_versions(&mut self, now: Instant) {
        let (version, (published, due)) =
            (self.replica.cluster_version(), self.membership.published);
        if version != published || due <= now {
            self.membership.published = (version, now.after(self.heartbeat_interval));
            self.transport.local().publish_greeting(self.replica.greeting(now));
            let upgrade = self.replica.upgrade(now);
            if let Upgrade::Ready { target, delay } = upgrade
                && self.replica.raft().is_leader()
                && !matches!(self.shared.status.upgrade(), Upgrade::Ready { .. })
            {
                let delay = delay.map_or("never".to_owned(), |it| format!("{}s", it.as_secs()));
                tracing::info!(%target, delay, "all members are ready to finalize the upgrade");
            }
            self.shared.status.publish_versions(version, upgrade);
        }
    }

    /// Answers the callers whose change has finished.
    pub(super) fn answer_changes(&mut self) {
        let replica = &self.replica;
        let is_finished = |(entry, _): &mut (EntryId, ChangeWaiter)| {
            replica.change_outcome(*entry) != ChangeOutcome::Pending
        };
        for (entry, waiter) in self.membership.waiters.extract_if(.., is_finished) {
            let changed = match replica.change_outcome(entry) {
                ChangeOutcome::Done => ChangeReply::Done,
                ChangeOutcome::Lost => ChangeReply::Failed(ChangeError::not_leader()),
                ChangeOutcome::Unknown | ChangeOutcome::Pending => {
                    let text = "the outcome of the change is unknown; check the member list";
                    ChangeReply::Failed(ChangeError::new(ChangeErrorKind::Unknown, text))
                }
            };
            waiter.send(changed).ok();
        }
    }

    /// Promotes one waiting learner that has caught up, if any.
    pub(super) fn promote_learners(&mut self, now: Instant) {
        if self.membership.to_promote.is_empty()
            || now < self.membership.promote_at
            || !self.replica.raft().is_leader()
            || self.replica.raft().is_change_pending()
        {
            return;
        }
        self.membership.promote_at = now.after(self.heartbeat_interval);
        let members = self.membership.complete(self.replica.members());
        for id in self.membership.to_promote.clone() {
            match self.begin_change(now, &Change::Promote { id }, &members) {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "cannot promote the learner yet"),
            }
        }
    }

    /// Updates the connections and the waiting learners if the membership has changed.
    pub(super) fn sync_membership(&mut self, now: Instant, events: &[CoreEvent]) {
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
        self.reject_removed();
        if is_changed || !self.peers_and_leader().eq(self.peers.iter().copied()) {
            self.connect();
        }
    }

    /// Returns the peers and the leader. An outdated or lost log may not list the leader, but this
    /// member needs a connection to the leader to catch up.
    fn peers_and_leader(&self) -> impl Iterator<Item = NodeId> {
        let raft = self.replica.raft();
        let is_unknown = |leader: &NodeId| {
            *leader != raft.id() && !self.replica.peers().any(|peer| peer == *leader)
        };
        self.replica.peers().chain(raft.leader().filter(is_unknown))
    }

    /// Makes the transport reject the members whose removal is final, which normally means applied.
    ///
    /// If this is the only member, its entries are committed as soon as they are written, so
    /// removed members are rejected immediately. If they could still connect, they could overwrite
    /// the removal entry before it is applied.
    pub(super) fn reject_removed(&mut self) {
        let (current, own) = (self.replica.members(), self.replica.raft().id());
        let is_sole_member = current.membership == Membership::of_voters([own]);
        let members = if is_sole_member { current } else { self.replica.members_applied() };
        let last_removed = members.removed.last().copied();
        if last_removed != self.membership.last_removed {
            self.membership.last_removed = last_removed;
            let (ids, present) = (&members.removed, &members.membership);
            self.transport.reject(Removed {
                ids: ids.iter().copied().collect(),
                members: present.members().map(NodeId::value).collect(),
            });
            self.admit_members();
        }
    }

    /// Makes the transport admit the known members, including those whose removal is not final.
    fn admit_members(&self) {
        let MembersView { current, applied, .. } = self.members_view();
        let mut known = PeerUrls::new();
        if self.replica.raft().member_kind() == MemberKind::NonMember {
            known.extend(self.membership.initial.iter().map(|(id, context)| (*id, urls(context))));
        }
        known.extend(peer_urls(&applied));
        known.extend(peer_urls(&current));
        self.transport.admit(known);
    }

    /// Connects to the current members.
    pub(super) fn connect(&mut self) {
        self.admit_members();
        self.peers = self.peers_and_leader().collect();
        let own = self.replica.raft().id();
        let members = self.membership.complete(self.replica.members());
        let contexts = &members.contexts;
        let known = |id: &NodeId| contexts.get(id).map(urls).filter(|urls| !urls.is_empty());
        let mut peers: BTreeMap<_, _> = self.peers.iter().map(|id| (*id, known(id))).collect();
        let kind = self.replica.raft().member_kind();
        if kind == MemberKind::NonMember {
            // The membership in the log may be outdated, so also try the members known at startup.
            for (id, context) in &self.membership.initial {
                peers.entry(*id).or_insert_with(|| Some(urls(context)));
            }
        }
        peers.retain(|id, _| id.value() != own.value());
        self.transport.connect_to(&peers);
        let awaits_promotion = |id: &NodeId| {
            MemberMetadata::of(&members, *id).is_some_and(|metadata| metadata.auto_promote)
        };
        let learners = members.membership.learners.iter().copied();
        self.membership.to_promote = learners.filter(awaits_promotion).collect();
        self.membership.promote_at = Instant::default();
    }

    /// Handles a call from a cluster that lists this member under other ids than the settings
    /// yield. An empty member must join that cluster, and a sole founder must stop serving.
    pub(super) fn on_expected(
        &mut self,
        now: Instant,
        peer: NodeId,
        history: HistoryId,
        urls: &[String],
    ) {
        if self.peers.is_empty() {
            self.replica.contacted(now, peer, history);
        }
        let can_join = !history.is_restored() && !urls.is_empty() && !self.stopping;
        if can_join && self.replica.history() == HistoryId::EMPTY {
            self.reason = match save_rejoin_urls(&self.data_dir, urls) {
                Ok(()) => Halted::MustRejoin,
                Err(error) => Halted::Failed(format!(
                    "cannot prepare to rejoin the cluster ({error}); check the disk"
                )),
            };
            self.stop();
        }
    }

    /// Handles a peer's claim that this member was removed. If its log has no data yet, this member
    /// stops. Otherwise it first asks the other voters to confirm the removal.
    pub(super) fn on_rejected(&mut self) {
        if !self.stopping && self.replica.raft().is_blank() {
            // If the member was added again, its peers call during the delay.
            self.on_removed(self.clock.now(), Halted::NotAFounder);
        }
        if !self.can_check() {
            return;
        }
        let members = self.membership.complete(self.replica.members());
        if self.replica.is_only_voter() {
            // No other voter can confirm a removal, but the learners may have become voters.
            let learners = members.membership.learners.iter();
            let urls_of = |id: &NodeId| Some((*id, urls(members.contexts.get(id)?)));
            return self.check_only_voter(learners.filter_map(urls_of).collect());
        }
        let (local, inbox) = (self.transport.local().clone(), self.shared.inbox.clone());
        self.membership.check = Some(tokio::spawn(removal::check(local, members, inbox)));
    }

    /// Asks `peers` for the current members, because one of them contradicts this member's log. An
    /// old copy of the only voter follows no leader, so no heartbeat reveals it.
    pub(super) fn check_only_voter(&mut self, peers: Vec<(NodeId, Vec<String>)>) {
        let since = self.replica.raft().membership_index();
        // During this leader's own change, a list may still show the earlier membership. Before its
        // election, the check must not wait, because nothing is applied yet.
        let is_changing = self.replica.raft().is_leader() && self.replica.applied().index < since;
        let is_blank = self.replica.raft().is_blank();
        if !self.can_check() || !self.replica.is_only_voter() || is_changing || is_blank {
            return;
        }
        let (local, inbox) = (self.transport.local().clone(), self.shared.inbox.clone());
        self.membership.check = Some(tokio::spawn(async move {
            for (peer, urls) in peers {
                if let Ok(current) = transport::members::list_at(&local, peer, &urls).await {
                    return inbox.push(Event::Listed(since, Box::new(current)));
                }
            }
        }));
    }

    fn can_check(&self) -> bool {
        let is_checking = self.membership.check.as_ref().is_some_and(|task| !task.is_finished());
        !self.stopping && self.membership.shutdown.is_none() && !is_checking
    }

    /// Schedules the shutdown after the log or a quorum has confirmed that this member was removed
    /// or replaced.
    pub(super) fn on_removed(&mut self, now: Instant, halted: Halted) {
        let election_timeout = self.membership.election_timeout;
        self.membership.shutdown.get_or_insert_with(|| {
            if halted == Halted::Replaced {
                tracing::warn!(
                    error = ID_MISMATCH,
                    "this data directory was replaced by a newer one; shutting down"
                );
            } else {
                tracing::warn!("{REMOVED}; shutting down");
            }
            let latest = now.after(election_timeout * SHUTDOWN_TIMEOUTS_MAX);
            PendingShutdown { halted, at: now.after(election_timeout), latest }
        });
    }

    /// Returns the stop reason if a removed member should stop now. A leader first waits a limited
    /// time for a successor.
    pub(super) fn shutdown_due(&mut self, now: Instant) -> Option<Halted> {
        let shutdown = self.membership.shutdown.as_mut()?;
        if now < shutdown.at {
            return None;
        }
        if self.replica.raft().is_leader() && now < shutdown.latest {
            shutdown.at = now.after(self.heartbeat_interval);
            return None;
        }
        Some(shutdown.halted.clone())
    }
}
