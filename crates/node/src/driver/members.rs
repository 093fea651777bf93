//! The driver's membership duties: it starts changes, promotes learners, updates the connections,
//! and stops a removed member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Event as CoreEvent, Instant, MemberKind, Membership, NodeId};
use quorate_replica::{ChangeOutcome, HistoryId, Members, Survivor, Upgrade};
use tokio::task::JoinHandle;

use super::inbox::Event;
use super::replies::respond;
use super::{Driver, logging};
use crate::error::Halted;
use crate::ids::member_number;
use crate::log_texts::{ID_MISMATCH, REMOVED};
use crate::membership::change::{Change, ChangeError, ChangeErrorKind, ChangeReply, ChangeWaiter};
use crate::membership::{MemberMetadata, PeerUrls, peer_urls, urls};
use crate::settings::Peer;
use crate::transport::{self, MembersView, Removed, removal};

/// The number of election timeouts after which a removed leader stops even without a successor.
const SHUTDOWN_TIMEOUTS_MAX: u32 = 5;

/// The driver's membership state.
#[derive(Debug)]
pub(super) struct MembershipState {
    /// The changes that this member has started as the leader, and whose callers wait.
    changes: Vec<PendingChange>,
    /// The member metadata known at startup, by member number. It is the fallback for members that
    /// have no metadata in the log.
    initial: BTreeMap<NodeId, Bytes>,
    /// True if the membership lists this member at other URLs than its settings.
    has_moved: bool,
    /// The learners that wait for promotion.
    to_promote: Vec<NodeId>,
    /// The time of the next promotion attempt.
    promote_at: Instant,
    /// The most recent member whose removal is final.
    last_removed: Option<NodeId>,
    /// The task that checks with the peers whether this member was removed, or runs from an old
    /// copy of its data directory.
    check: Option<JoinHandle<()>>,
    /// The pending shutdown, if this member was removed.
    shutdown: Option<PendingShutdown>,
    election_timeout: Duration,
}

/// A caller that waits for the outcome of a change.
#[derive(Debug)]
struct PendingChange {
    /// The first entry of the change.
    entry: EntryId,
    waiter: ChangeWaiter,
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
        let initial =
            initial.into_iter().map(|(id, context)| (member_number(id), context)).collect();

        Self {
            changes: Vec::new(),
            initial,
            has_moved: false,
            to_promote: Vec::new(),
            promote_at: Instant::default(),
            last_removed: None,
            check: None,
            shutdown: None,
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

        for id in members.membership.members() {
            if let Some(context) = self.initial.get(&member_number(id)) {
                members.contexts.entry(id).or_insert_with(|| context.clone());
            }
        }
        members
    }
}

impl Driver {
    pub(super) fn members_view(&self) -> MembersView {
        // If this member is the only voter, report it as the leader even before its election.
        // Without a leader, the transport would admit an unknown caller, because that caller might
        // be the leader.
        let raft = self.replica.raft();
        let only_voter = self.is_only_voter_with_data().then(|| raft.id());

        MembersView {
            current: self.current_members(),
            applied: self.membership.complete(self.replica.members_applied()),
            leader: raft.active_leader(self.clock.now()).or(only_voter),
        }
    }

    fn is_only_voter_with_data(&self) -> bool {
        self.replica.is_only_voter() && !self.replica.raft().is_blank()
    }

    /// Returns the members in effect, completed with the metadata known at startup.
    fn current_members(&self) -> Members {
        self.membership.complete(self.replica.members())
    }

    /// Returns whether this member is meant to vote, but its vote does not count yet.
    pub(super) fn awaits_vote(&self) -> bool {
        let own_number = self.replica.raft().id().value();
        self.replica.awaits_vote()
            || self.membership.to_promote.iter().any(|id| id.value() == own_number)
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
        // Skip the change if its caller has stopped waiting, for example while this process was
        // paused.
        if waiter.is_closed() {
            return;
        }

        let members = self.current_members();
        if !self.replica.raft().is_leader() {
            let leader = self.replica.raft().leader();

            // In a test cluster, pass the change directly to the leader. The caller could not
            // follow a redirect, because there are no sockets.
            #[cfg(feature = "testing")]
            if let Some(port) = &self.transport.port {
                port.forward(leader, change, waiter);
                return;
            }

            let leader = leader.and_then(|id| find_peer(&members, id));
            respond(waiter, ChangeReply::Redirect(leader.map(|peer| (peer.id, peer.urls))));
            return;
        }

        match self.begin_change(now, change, &members) {
            Ok(Some(entry)) => self.membership.changes.push(PendingChange { entry, waiter }),
            Ok(None) => respond(waiter, ChangeReply::Done),
            Err(error) => {
                if let Change::Promote { .. } = change {
                    self.count_rejected_promotion(&error);
                }
                respond(waiter, ChangeReply::Failed(error));
            }
        }
    }

    fn count_rejected_promotion(&self, error: &ChangeError) {
        // Do not count `NotLeader` as a rejection, because the caller retries until a leader is
        // ready.
        if error.kind == ChangeErrorKind::NotLeader {
            return;
        }

        if error.kind == ChangeErrorKind::NotReady {
            self.shared.metrics.promotions_early.increment();
        } else {
            self.shared.metrics.promotions_rejected.increment();
        }
    }

    /// Proposes a change of `members`. Returns its first entry, or `None` if there is nothing to
    /// do. Fails if the change is invalid, or if the replica rejects it.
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

        // If a member's metadata is known only from the startup configuration, write it to the log
        // so that future members know it.
        let mut contexts = plan.contexts;
        for id in plan.target.voters.iter().chain(&plan.target.learners) {
            let is_in_log = self.replica.members().contexts.contains_key(id);
            if !is_in_log && let Some(context) = members.contexts.get(id) {
                contexts.entry(*id).or_insert_with(|| context.clone());
            }
        }

        let entry = self.replica.change_membership(now, &plan.target, contexts)?;

        logging::change(change, &self.shared.peers);
        if let Change::Promote { .. } = change {
            self.shared.metrics.promotions.increment();
        }
        Ok(Some(entry))
    }

    /// Publishes the greeting for new connections, the cluster version and the state of an upgrade.
    pub(super) fn publish_versions(&self, now: Instant) {
        self.transport.local().publish_greeting(self.replica.greeting(now));

        let upgrade = self.replica.upgrade(now);
        self.maybe_log_upgrade_ready(&upgrade);
        self.shared.status.publish_versions(self.replica.cluster_version(), upgrade);
    }

    /// Logs an upgrade that has become ready since the last publication.
    fn maybe_log_upgrade_ready(&self, upgrade: &Upgrade) {
        let Upgrade::Ready { target, delay } = upgrade else { return };

        // Log only on the leader, because no other member knows which members respond.
        if !self.replica.raft().is_leader() {
            return;
        }
        let was_ready = matches!(self.shared.status.upgrade(), Upgrade::Ready { .. });
        if was_ready {
            return;
        }

        let delay = match delay {
            Some(delay) => format!("{}s", delay.as_secs()),
            None => "never".to_owned(),
        };
        tracing::info!(%target, delay, "all members are ready to finalize the upgrade");
    }

    /// Answers the callers whose change has finished.
    pub(super) fn answer_changes(&mut self) {
        let replica = &self.replica;
        let finished = self.membership.changes.extract_if(.., |change| {
            replica.change_outcome(change.entry) != ChangeOutcome::Pending
        });

        for change in finished {
            let reply = match replica.change_outcome(change.entry) {
                ChangeOutcome::Done => ChangeReply::Done,
                ChangeOutcome::Lost => ChangeReply::Failed(ChangeError::not_leader()),
                ChangeOutcome::Unknown | ChangeOutcome::Pending => {
                    let text = "the outcome of the change is unknown; check the member list";
                    ChangeReply::Failed(ChangeError::new(ChangeErrorKind::Unknown, text))
                }
            };
            respond(change.waiter, reply);
        }
    }

    /// Promotes one waiting learner that has caught up, if any. Tries once per heartbeat.
    pub(super) fn promote_learners(&mut self, now: Instant) {
        if self.membership.to_promote.is_empty() || now < self.membership.promote_at {
            return;
        }

        let raft = self.replica.raft();
        if !raft.is_leader() || raft.is_change_pending() {
            return;
        }

        self.membership.promote_at = now.after(self.heartbeat_interval);
        let members = self.current_members();
        for id in self.membership.to_promote.clone() {
            match self.begin_change(now, &Change::Promote { id }, &members) {
                // Only one change can be pending, so the other learners wait.
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "cannot promote the learner yet"),
            }
        }
    }

    /// Updates the connections and the waiting learners if the membership has changed.
    pub(super) fn sync_membership(&mut self, now: Instant, events: &[CoreEvent]) {
        let is_removed = events.iter().any(|event| matches!(event, CoreEvent::Removed { .. }));
        if is_removed {
            let own_id = self.replica.raft().id();
            let membership = &self.replica.members().membership;
            let reason = Halted::of_member(own_id, membership).unwrap_or(Halted::Removed);
            self.on_removed(now, reason);
        }

        self.reject_removed();

        // Also compare the peers, because they can change without an event, for example with a new
        // leader.
        if events.iter().any(is_membership_change) || self.have_peers_changed() {
            self.connect();
        }
    }

    fn have_peers_changed(&self) -> bool {
        !self.peers_and_leader().eq(self.peers.iter().copied())
    }

    /// Returns the peers and the leader. An outdated or lost log may not list the leader, but this
    /// member needs a connection to the leader to catch up.
    fn peers_and_leader(&self) -> impl Iterator<Item = NodeId> {
        let raft = self.replica.raft();
        let unlisted_leader = raft.leader().filter(|leader| {
            *leader != raft.id() && !self.replica.peers().any(|peer| peer == *leader)
        });

        self.replica.peers().chain(unlisted_leader)
    }

    /// Makes the transport reject the members whose removal is final, which normally means applied.
    ///
    /// If this is the only member, its entries are committed as soon as they are written, so it
    /// rejects removed members immediately. A removed member that could still connect could
    /// overwrite the entry of its removal before that entry is applied.
    pub(super) fn reject_removed(&mut self) {
        let current = self.replica.members();
        let own_id = self.replica.raft().id();
        let is_sole_member = current.membership == Membership::of_voters([own_id]);
        let members = if is_sole_member { current } else { self.replica.members_applied() };

        let last_removed = members.removed.last().copied();
        if last_removed == self.membership.last_removed {
            return;
        }
        self.membership.last_removed = last_removed;

        self.transport.reject(Removed {
            ids: members.removed.iter().copied().collect(),
            members: members.membership.members().map(NodeId::value).collect(),
        });
        self.admit_members();
    }

    /// Makes the transport admit the known members, including those whose removal is not final.
    fn admit_members(&self) {
        let MembersView { current, applied, .. } = self.members_view();

        // Add the URLs from the oldest source to the newest, so that newer URLs replace older ones.
        let mut known = PeerUrls::new();
        if self.replica.raft().member_kind() == MemberKind::NonMember {
            known.extend(self.membership.initial.iter().map(|(id, context)| (*id, urls(context))));
        }
        known.extend(peer_urls(&applied));
        known.extend(peer_urls(&current));

        self.transport.admit(known);
    }

    /// Connects to the current members, and updates the learners that wait for promotion.
    pub(super) fn connect(&mut self) {
        self.admit_members();
        self.peers = self.peers_and_leader().collect();

        let members = self.current_members();
        let targets = self.connection_targets(&members);
        self.transport.connect_to(&targets);
        self.compare_own_urls(&members);

        let learners = members.membership.learners.iter().copied();
        self.membership.to_promote =
            learners.filter(|id| is_auto_promoted(&members, *id)).collect();
        // Try to promote these learners in the next round.
        self.membership.promote_at = Instant::default();
    }

    /// Logs the beginning and the end of a difference between this member's URLs in its settings
    /// and in `members`.
    fn compare_own_urls(&mut self, members: &Members) {
        // Skip a member that has closed its listeners. Its configured URLs are only a default, so a
        // difference is harmless.
        if self.shared.peers.has_closed_listeners.load(Ordering::Relaxed) {
            return;
        }

        let local = self.transport.local();
        let configured = &local.dialer.own_urls[..];
        let Some(listed) = peer_urls(members).remove(&member_number(local.member)) else { return };

        let has_moved = BTreeSet::from_iter(configured) != BTreeSet::from_iter(&listed);
        if has_moved == self.membership.has_moved {
            return;
        }
        self.membership.has_moved = has_moved;

        if has_moved {
            tracing::warn!(
                configured = configured.join(","),
                listed = listed.join(","),
                "this member's peer URLs differ from those in its member list; if it has moved, \
                 update the member in that list, or else correct its settings"
            );
        } else {
            tracing::info!("the member list now has this member's peer URLs");
        }
    }

    /// Returns the members to connect to, each with its URLs if they are known.
    fn connection_targets(&self, members: &Members) -> BTreeMap<NodeId, Option<Vec<String>>> {
        let mut targets = BTreeMap::new();
        for id in &self.peers {
            let known_urls = members.contexts.get(id).map(urls);
            targets.insert(*id, known_urls.filter(|urls| !urls.is_empty()));
        }

        // If the log does not list this member, its membership may be outdated. Then also connect
        // to the members known at startup.
        if self.replica.raft().member_kind() == MemberKind::NonMember {
            for (id, context) in &self.membership.initial {
                targets.entry(*id).or_insert_with(|| Some(urls(context)));
            }
        }

        // Never connect to this member itself. Compare only the member numbers, because the log may
        // list it with another data directory id.
        let own_id = self.replica.raft().id();
        targets.retain(|id, _| id.value() != own_id.value());
        targets
    }

    /// Handles a call from a cluster that lists this member under another member id or cluster id
    /// than its settings produce. An empty member must join that cluster, and a sole founder must
    /// stop serving.
    pub(super) fn on_expected(
        &mut self,
        now: Instant,
        peer: NodeId,
        history: HistoryId,
        urls: Vec<String>,
    ) {
        // If this member has no peers, pass the call to the replica. If the replica has already
        // founded a cluster of its own, its next poll fails, which stops the member.
        if self.peers.is_empty() {
            self.replica.contacted(now, peer, history);
        }

        let is_joinable = !history.is_restored() && !urls.is_empty();
        let is_empty = self.replica.history() == HistoryId::EMPTY;
        let must_rejoin = is_joinable && is_empty && !self.is_stopping;
        if !must_rejoin {
            return;
        }

        self.reason = Halted::MustRejoin { urls };
        self.stop();
    }

    /// Handles a peer's claim that this member was removed. If its log has no data yet, this member
    /// stops. Otherwise it first asks the other voters to confirm the removal.
    pub(super) fn on_rejected(&mut self) {
        if !self.is_stopping && self.replica.raft().is_blank() {
            // Schedule the stop instead of stopping at once. If this member was added again under a
            // new id, its peers can call it during the delay, which makes it rejoin.
            self.on_removed(self.clock.now(), Halted::NotAFounder);
        }
        if !self.can_check() {
            return;
        }

        let members = self.current_members();
        if self.replica.is_only_voter() {
            // Ask the learners, because this log lists no other voter. If the log is outdated, they
            // may have become voters.
            let learners = members.membership.learners.iter();
            let learners = learners.filter_map(|id| find_peer(&members, *id)).collect();
            self.check_only_voter(learners);
            return;
        }

        let local = self.transport.local().clone();
        let inbox = self.shared.inbox.clone();
        self.membership.check = Some(tokio::spawn(removal::check(local, members, inbox)));
    }

    /// Checks whether this member, the only voter in its log, runs from an old copy of its data
    /// directory. Requests the current members from `peers`, one of which has contradicted the log.
    /// A member with such a copy elects itself, so no leader would ever tell it that the cluster
    /// has gained voters.
    pub(super) fn check_only_voter(&mut self, peers: Vec<Peer>) {
        if !self.is_only_voter_with_data() || !self.can_check() {
            return;
        }

        // Skip the check while this member leads and has not applied its latest membership entry,
        // because a peer may still list the earlier membership. Before its election, the member has
        // applied nothing at all, so the comparison of the indexes alone would always skip the
        // check.
        let raft = self.replica.raft();
        let membership_index = raft.membership_index();
        let is_changing = raft.is_leader() && self.replica.applied().index < membership_index;
        if is_changing {
            return;
        }

        let local = self.transport.local().clone();
        let inbox = self.shared.inbox.clone();
        self.membership.check = Some(tokio::spawn(async move {
            // Report the first list that arrives. The index lets the replica ignore that list if
            // the membership has changed in the meantime.
            for peer in peers {
                let listed = transport::members::list_at(&local, peer.id, &peer.urls).await;
                if let Ok(current) = listed {
                    inbox.push(Event::Listed(membership_index, Box::new(current)));
                    return;
                }
            }
        }));
    }

    /// Returns whether a check with the peers may start. At most one runs at a time.
    fn can_check(&self) -> bool {
        let is_leaving = self.is_stopping || self.membership.shutdown.is_some();
        let is_checking = self.membership.check.as_ref().is_some_and(|task| !task.is_finished());
        !is_leaving && !is_checking
    }

    /// Schedules the shutdown after the log or a quorum has confirmed that this member was removed
    /// or replaced.
    pub(super) fn on_removed(&mut self, now: Instant, halted: Halted) {
        if self.membership.shutdown.is_some() {
            return;
        }

        if halted == Halted::Replaced {
            tracing::warn!(
                error = ID_MISMATCH,
                "this data directory was replaced by a newer one; shutting down"
            );
        } else {
            tracing::warn!("{REMOVED}; shutting down");
        }

        let election_timeout = self.membership.election_timeout;
        self.membership.shutdown = Some(PendingShutdown {
            halted,
            at: now.after(election_timeout),
            latest: now.after(election_timeout * SHUTDOWN_TIMEOUTS_MAX),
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

/// Returns the id, including the data directory, of the voter with the number `member`. Returns
/// `member` unchanged if there is no such voter.
pub(super) fn voter(membership: &Membership, member: NodeId) -> NodeId {
    let mut voters = membership.incoming.iter().copied();
    voters.find(|id| id.value() == member.value()).unwrap_or(member)
}

/// Returns the member `id` with its URLs, or `None` if `members` has no metadata for it.
fn find_peer(members: &Members, id: NodeId) -> Option<Peer> {
    let context = members.contexts.get(&id)?;
    Some(Peer { id, urls: urls(context) })
}

/// Returns whether the learner `id` becomes a voter as soon as it has caught up.
fn is_auto_promoted(members: &Members, id: NodeId) -> bool {
    MemberMetadata::of(members, id).is_some_and(|metadata| metadata.auto_promote)
}

fn is_membership_change(event: &CoreEvent) -> bool {
    matches!(event, CoreEvent::MembershipChanged { .. } | CoreEvent::MembershipCommitted { .. })
}
