//! The cluster version, which lets members of different releases run together.
//!
//! The version is part of the membership entry. Everything that a member writes, sends or applies
//! follows the applied version, not the program. A new program therefore behaves like the old one
//! until the leader raises the version, and a rollback is only a restart.
//!
//! **Invariants**
//! - A new cluster begins with the highest version that all founders support. A restored cluster
//!   begins with the version of its backup.
//! - The leader raises the version only if every member responds and supports it. It never falls.
//! - A member never applies an entry or a snapshot of a version that it does not support. It stops,
//!   and leaves its data usable for a later release.

pub(crate) mod delay;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Index, Instant, Membership, NodeId, PeerView};

use crate::context::Context;
use crate::retry::Retry;
use crate::upgrade::delay::Run;
use crate::version::{Release, UnsupportedVersion, Version};

/// A member's settings for upgrades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpgradePolicy {
    /// The time for which this member must run before the leader raises the version by itself. With
    /// `None`, only [`crate::Replica::finalize_upgrade`] raises it. The default is 24 hours. A
    /// restart resets the time, unless [`crate::Replica::save_upgrade_delay`] precedes it.
    pub delay: Option<Duration>,
    /// The newest release that this member supports. Only tests change it.
    pub release: Release,
}

impl Default for UpgradePolicy {
    fn default() -> Self {
        let delay = Some(Duration::from_hours(24));
        Self { delay, release: Release::CURRENT }
    }
}

/// The versions that a member announces to each peer that connects to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// The cluster version that the member has applied.
    pub cluster: Version,
    /// The highest version that the member supports.
    pub supported: Version,
    /// The remainder of its [`UpgradePolicy::delay`].
    pub delay: Option<Duration>,
}

/// The state of an upgrade, as one member knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Upgrade {
    /// No member supports a higher version.
    #[default]
    None,
    /// Only some members support a higher version.
    Waiting {
        /// The higher version.
        target: Version,
        /// The numbers of the members that do not support it, or do not respond.
        members: Vec<u64>,
    },
    /// All members support a higher version. A rollback is still possible.
    Ready {
        /// The higher version.
        target: Version,
        /// The time until the leader raises the version, or `None` if it waits for the operator.
        delay: Option<Duration>,
    },
}

/// The highest version that a member's program supports, and the end of that member's upgrade
/// delay.
#[derive(Clone, Copy, Debug)]
struct Support {
    version: Version,
    ready_at: Instant,
    /// The last loss of a connection. Until the peer responds again, it may run another program.
    lost_at: Option<Instant>,
}

impl Support {
    fn new(version: Version, delay: Option<Duration>, now: Instant) -> Self {
        let ready_at = delay.map_or(Instant::NEVER, |delay| now.after(delay));
        Self { version, ready_at, lost_at: None }
    }

    fn delay(self, now: Instant) -> Option<Duration> {
        (self.ready_at != Instant::NEVER).then(|| self.ready_at.since(now))
    }
}

/// The versions that the members support.
#[derive(Debug)]
pub(crate) struct Versions {
    own: Support,
    run: Run,
    started_at: Instant,
    /// The time for which this program has run before its last clean stop.
    earlier_time: Duration,
    /// The support that each peer announced in its last greeting. A peer can change its program
    /// only by restarting, and then greets again.
    peers: BTreeMap<NodeId, Support>,
    /// The highest cluster version that a peer has announced.
    announced: Version,
    retry: Retry,
}

impl Versions {
    pub(crate) fn new(
        run: Run,
        earlier_time: Duration,
        policy: UpgradePolicy,
        election_timeout: Duration,
        now: Instant,
    ) -> Self {
        let remaining = policy.delay.map(|delay| delay.saturating_sub(earlier_time));
        Self {
            own: Support::new(run.supported, remaining, now),
            run,
            started_at: now,
            earlier_time,
            peers: BTreeMap::new(),
            announced: Version::FIRST,
            retry: Retry::new(election_timeout),
        }
    }

    /// Returns the highest version that all `founders` support. Their versions are known, because
    /// each founder sends its greeting before it votes.
    pub(crate) fn of_founders(&self, founders: &Membership) -> Version {
        let peers = founders.members().filter_map(|id| self.peers.get(&id));
        peers.map(|peer| peer.version).fold(self.own.version, Version::lowest)
    }

    pub(crate) fn on_disconnected(&mut self, now: Instant, peer: NodeId) {
        if let Some(support) = self.peers.get_mut(&peer) {
            support.lost_at = Some(now);
        }
    }

    /// Records a cluster version that a peer has applied.
    pub(crate) fn announce(&mut self, version: Version) {
        self.announced = self.announced.highest(version);
    }

    /// Fails unless this program supports the `committed` version, and each announced one.
    ///
    /// A version that a peer has only announced also stops this member. The member may be unable to
    /// decode that peer's messages, and would then never receive the committed version.
    pub(crate) fn check(&self, committed: Version) -> Result<(), UnsupportedVersion> {
        self.own.version.check(committed.highest(self.announced))
    }

    /// Returns the greeting of a member that has applied the version `cluster`.
    pub(crate) fn greeting(&self, now: Instant, cluster: Version) -> Greeting {
        Greeting { cluster, supported: self.own.version, delay: self.own.delay(now) }
    }

    pub(crate) fn on_greeting(&mut self, context: &Context<'_>, peer: NodeId, greeting: Greeting) {
        // Drop the greetings of this peer's earlier directories, and of removed members. The table
        // would otherwise grow for ever.
        let raft = context.raft;
        let is_known = |id: &NodeId| raft.peers().any(|known| known.value() == id.value());
        self.peers.retain(|id, _| id.value() != peer.value() && (raft.is_blank() || is_known(id)));

        self.peers.insert(peer, Support::new(greeting.supported, greeting.delay, context.now));
        self.announce(greeting.cluster);
    }

    /// Returns the state of an upgrade. Only the leader knows which members respond.
    pub(crate) fn upgrade(&self, context: &Context<'_>) -> Upgrade {
        // A blank log has no version to raise, because the founding chooses the first one.
        let current = context.members.version;
        let highest =
            self.known(context).map(|known| known.version).fold(current, Version::highest);
        if highest == current || context.raft.is_blank() {
            return Upgrade::None;
        }

        // The target is the highest version that all members support. A version has two parts that
        // rise independently, so check that the target lowers neither of them.
        let proven = self.proven_versions(context);
        let target = proven.values().copied().fold(highest, Version::lowest);
        let is_higher = target != current && target.covers(current);
        if !is_higher {
            // List each member number once. During the replacement of a disk, two ids have the same
            // number.
            let waiting = proven.iter().filter(|(_, version)| !version.covers(highest));
            let numbers: BTreeSet<_> = waiting.map(|(id, _)| id.value()).collect();
            return Upgrade::Waiting { target: highest, members: numbers.into_iter().collect() };
        }

        // Wait for the member whose delay ends last, because the upgrade rules out a rollback for
        // all members.
        let last = self.known(context).max_by_key(|support| support.ready_at);
        let delay = last.and_then(|support| support.delay(context.now));
        Upgrade::Ready { target, delay }
    }

    /// Returns whether this member should raise the version now, because all delays have ended.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> bool {
        if !context.raft.is_leader() || !self.retry.is_due(context.now) {
            return false;
        }

        self.retry.start(context.now);
        matches!(self.upgrade(context), Upgrade::Ready { delay: Some(Duration::ZERO), .. })
    }

    /// Saves the running time for the next start, if an upgrade is pending.
    pub(crate) fn save_delay(&self, context: &Context<'_>, disk: &impl Disk) -> io::Result<()> {
        if context.raft.is_blank() || context.members.version.covers(self.run.supported) {
            return Ok(());
        }

        let running_time = self.earlier_time.saturating_add(context.now.since(self.started_at));
        self.run.save_running_time(disk, running_time)
    }

    /// Returns the version that each member is known to support now.
    fn proven_versions(&self, context: &Context<'_>) -> BTreeMap<NodeId, Version> {
        // Assume only the current version for a silent member. It may have been rolled back since
        // its last greeting.
        let silent = self.silent_peers(context);
        let version_of = |id| match self.last_known(context, id) {
            Some(support) if !silent.contains(&id) => support.version,
            Some(_) | None => context.members.version,
        };
        context.members.membership.members().map(|id| (id, version_of(id))).collect()
    }

    /// Returns the last known support of each member, except for the peers that have not greeted
    /// yet.
    fn known(&self, context: &Context<'_>) -> impl Iterator<Item = &Support> {
        context.members.membership.members().filter_map(|id| self.last_known(context, id))
    }

    fn last_known(&self, context: &Context<'_>, id: NodeId) -> Option<&Support> {
        if id == context.raft.id() { Some(&self.own) } else { self.peers.get(&id) }
    }

    /// Returns the peers that have not responded recently, or not since they lost a connection.
    fn silent_peers(&self, context: &Context<'_>) -> Vec<NodeId> {
        let is_silent = |peer: &PeerView| {
            let lost_at = self.peers.get(&peer.id).and_then(|support| support.lost_at);
            peer.match_index == Index::ZERO
                || context.election_timeout <= context.now.since(peer.heard_at)
                || lost_at.is_some_and(|lost_at| peer.heard_at <= lost_at)
        };
        context.raft.peer_views().into_iter().filter(is_silent).map(|peer| peer.id).collect()
    }
}
