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

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, io};

use quorate_log::Disk;
use quorate_raft::{EntryId, Index, Instant, Membership, MembershipChange, NodeId};

use crate::membership::changes::ChangeRejected;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::state_machine::RawStateMachine;
use crate::upgrade::delay::Run;

/// A release of quorate that has changed what members write, send or apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// The first number of the release.
    pub major: u16,
    /// The second number of the release.
    pub minor: u16,
}

impl Release {
    /// The oldest release that this build supports.
    pub const FIRST: Self = Self { major: 0, minor: 4 };

    /// The newest release that this build supports.
    pub const CURRENT: Self = Self { major: 0, minor: 4 };

    /// Returns the next minor release.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { minor: self.minor + 1, ..self }
    }
}

/// A cluster version. Its two parts rise independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The release of quorate whose formats and rules are in effect.
    pub release: Release,
    /// The [version of the state machine](RawStateMachine::version).
    pub machine: u32,
}

impl Version {
    /// The lowest version.
    pub const FIRST: Self = Self { release: Release::FIRST, machine: 0 };

    /// Returns whether both parts are at least those of `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.lowest(other) == other
    }

    /// Returns the version as one number, for its encodings.
    #[must_use]
    pub fn to_number(self) -> u64 {
        let Release { major, minor } = self.release;
        u64::from(major) << 48 | u64::from(minor) << 32 | u64::from(self.machine)
    }

    /// Reverses [`Self::to_number`].
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "each cast selects one part")]
    pub const fn from_number(number: u64) -> Self {
        let release = Release { major: (number >> 48) as u16, minor: (number >> 32) as u16 };
        Self { release, machine: number as u32 }
    }

    /// Fails unless a program that supports this version may run at version `needed`.
    pub(crate) fn check(self, needed: Self) -> Result<(), UnsupportedVersion> {
        self.covers(needed).then_some(()).ok_or(UnsupportedVersion { needed, supported: self })
    }

    pub(crate) fn lowest(self, other: Self) -> Self {
        Self { release: self.release.min(other.release), machine: self.machine.min(other.machine) }
    }

    /// Returns the lowest version that covers both.
    #[must_use]
    pub fn highest(self, other: Self) -> Self {
        Self { release: self.release.max(other.release), machine: self.machine.max(other.machine) }
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.release.major, self.release.minor)?;
        if self.machine == 0 { Ok(()) } else { write!(f, " with state machine {}", self.machine) }
    }
}

/// A cluster version that is too new for this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster version is {needed}, but this program supports only {supported}. A finalized \
     upgrade cannot be rolled back. Start this member on the same data with a program that \
     supports quorate {needed} or later"
)]
pub struct UnsupportedVersion {
    /// The cluster version.
    pub needed: Version,
    /// The highest version that this program supports.
    pub supported: Version,
}

/// A member's settings for upgrades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpgradePolicy {
    /// The time for which this member must run before the leader raises the version by itself. With
    /// `None`, only [`Replica::finalize_upgrade`] raises it. The default is 24 hours. A restart
    /// resets the time, unless [`Replica::save_upgrade_delay`] precedes it.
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

/// The highest version of a running program, and the end of its delay.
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
    /// The last greeting of each peer. A program changes only with a new connection.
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

    pub(crate) fn supported(&self) -> Version {
        self.own.version
    }

    /// Returns the highest version that these founders support. Each has greeted before its vote.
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
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the cluster version as of the last applied entry.
    #[must_use]
    pub fn cluster_version(&self) -> Version {
        self.members_applied().version
    }

    /// Returns the greeting for a peer that connects to this member.
    #[must_use]
    pub fn greeting(&self, now: Instant) -> Greeting {
        let own = self.versions.own;
        Greeting { cluster: self.cluster_version(), supported: own.version, delay: own.delay(now) }
    }

    /// Handles the greeting on a connection that this member has opened to `peer`. Call this before
    /// [`Self::connected`]. If the cluster version is unsupported, the next [`Self::poll`] fails.
    pub fn greeted(&mut self, now: Instant, peer: NodeId, greeting: Greeting) {
        let peers = &mut self.versions.peers;
        let raft = &self.raft;
        let is_known = |id: &NodeId| raft.peers().any(|known| known.value() == id.value());
        peers.retain(|id, _| id.value() != peer.value() && (raft.is_blank() || is_known(id)));
        peers.insert(peer, Support::new(greeting.supported, greeting.delay, now));

        self.versions.announce(greeting.cluster);
    }

    /// Returns the state of an upgrade. Only the leader knows which members respond.
    #[must_use]
    pub fn upgrade(&self, now: Instant) -> Upgrade {
        let members = self.members();
        let Versions { own, peers, .. } = &self.versions;
        let last_known = |id| if id == self.raft.id() { Some(own) } else { peers.get(&id) };
        let known = || members.membership.members().filter_map(last_known);
        let highest = known().map(|it| it.version).fold(members.version, Version::highest);
        if highest == members.version || self.raft.is_blank() {
            return Upgrade::None;
        }

        let mut silent = self.raft.peer_views();
        silent.retain(|peer| {
            peer.match_index == Index::ZERO
                || self.election_timeout <= now.since(peer.heard_at)
                || Some(peer.heard_at) <= peers.get(&peer.id).and_then(|support| support.lost_at)
        });

        let version_of = |id| match last_known(id) {
            Some(support) if silent.iter().all(|peer| peer.id != id) => support.version,
            Some(_) | None => members.version,
        };
        let ids = || members.membership.members();
        let target = ids().map(version_of).fold(highest, Version::lowest);

        if target == members.version || !target.covers(members.version) {
            let waiting = ids().filter(|id| !version_of(*id).covers(highest));
            let mut members: Vec<_> = waiting.map(NodeId::value).collect();
            members.sort_unstable();
            members.dedup();
            return Upgrade::Waiting { target: highest, members };
        }

        let last = known().max_by_key(|support| support.ready_at);
        let delay = last.and_then(|support| support.delay(now));
        Upgrade::Ready { target, delay }
    }

    /// Lets the next start continue this member's [`UpgradePolicy::delay`]. Call this at a clean
    /// stop, before the log is closed. It blocks on the disk, but only during an upgrade.
    ///
    /// # Errors
    /// Fails if the disk fails. The next start then begins the delay again.
    pub fn save_upgrade_delay(&self, now: Instant) -> io::Result<()> {
        let Versions { run, started_at, earlier_time, .. } = self.versions;
        if self.raft.is_blank() || self.members().version.covers(run.supported) {
            return Ok(());
        }

        let running_time = earlier_time.saturating_add(now.since(started_at));
        run.save_running_time(&self.snapshots.disk, running_time)
    }

    /// Raises the cluster version to the highest one that all members support, without a delay.
    /// Returns the entry for [`Self::change_outcome`], or `None` if no upgrade is pending.
    ///
    /// # Errors
    /// Fails like [`Self::change_membership`], and with [`ChangeRejected::NotUpgraded`].
    pub fn finalize_upgrade(&mut self, now: Instant) -> Result<Option<EntryId>, ChangeRejected> {
        let Membership { incoming: voters, learners, .. } = self.members().membership.clone();
        let unchanged = MembershipChange { voters, learners, expected: None };
        self.raft.can_change_membership(now, &unchanged)?;

        let target = match self.upgrade(now) {
            Upgrade::None => return Ok(None),
            Upgrade::Waiting { target, members } => {
                return Err(ChangeRejected::NotUpgraded { member: members[0], target });
            }
            Upgrade::Ready { target, .. } => target,
        };

        self.membership_history.new_version = Some(target);
        let entry = self.change_membership(now, &unchanged, BTreeMap::new());
        self.membership_history.new_version = None;
        entry.map(Some)
    }

    /// Fails once an unsupported version is committed, before this member acts on that commit. As
    /// a leader, it might otherwise write a membership without the later release's fields.
    ///
    /// A peer's greeting is enough, because this member may be unable to decode that peer's frames.
    pub(crate) fn check_version(&self) -> Result<(), UnsupportedVersion> {
        let committed = self.membership_history.version_at(self.raft.commit_index());
        self.versions.supported().check(committed.highest(self.versions.announced))
    }

    /// Raises the cluster version if this member is the leader, and all delays have ended.
    pub(crate) fn maybe_finalize_upgrade(&mut self, now: Instant) {
        if !self.raft.is_leader() || !self.versions.retry.is_due(now) {
            return;
        }

        self.versions.retry.start(now);
        if let Upgrade::Ready { delay: Some(Duration::ZERO), .. } = self.upgrade(now) {
            // A rejected change is retried later.
            self.finalize_upgrade(now).ok();
        }
    }
}
