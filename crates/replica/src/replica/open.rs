//! Assembles a replica from a recovered data directory.

use std::collections::BTreeSet;

use quorate_log::Disk;
use quorate_raft::Instant;

use crate::availability::Monitor;
use crate::availability::priority::Priorities;
use crate::config::Setup;
use crate::context::Outbox;
use crate::effects::Effects;
use crate::error::OpenError;
use crate::notice::Notice;
use crate::proposals::Proposer;
use crate::proposals::admission::Admission;
use crate::proposals::own::OwnProposals;
use crate::proposals::slow_disk::SlowDiskDetector;
use crate::reads::Reads;
use crate::recovery::{self, Started};
use crate::replacement::PeerDirectories;
use crate::replica::Replica;
use crate::state_machine::RawStateMachine;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Opens or creates the log on `disk` and starts as a follower. Returns the replica and the
    /// notices from recovery.
    ///
    /// `machine` must be in its initial state. It is restored from the newest snapshot. Later
    /// entries are applied once they are known to be committed.
    ///
    /// # Errors
    /// Fails if the log belongs to another member, has a newer format, is damaged, or starts after
    /// every snapshot. Also fails if the settings are inconsistent, or if the directory is marked
    /// as diverged, superseded or an old copy.
    pub fn open(
        setup: Setup,
        disk: D,
        machine: M,
        now: Instant,
    ) -> Result<(Self, Vec<Notice>), OpenError> {
        Self::open_or_replace(setup, disk, machine, now, &mut |_, _| None)
    }

    /// Opens the replica like [`Self::open`], but may quarantine the log if the log or its snapshot
    /// is damaged.
    ///
    /// `may_rejoin` receives the cluster id and a description of the damage, and returns a new data
    /// directory id. The member then catches up from the leader as if it had lost its disk.
    ///
    /// `may_rejoin` must verify that a quorum of the *other* members is serving and that this node
    /// is still a member. Otherwise it must return `None`.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_or_replace(
        mut setup: Setup,
        disk: D,
        machine: M,
        now: Instant,
        may_rejoin: &mut dyn FnMut(u64, &str) -> Option<u64>,
    ) -> Result<(Self, Vec<Notice>), OpenError> {
        let Started { consensus, machine, checkpoints, checks, versions, notices } =
            recovery::start(&mut setup, disk, machine, now, may_rejoin)?;

        let election_timeout = setup.raft.election_timeout_min;
        let own = OwnProposals::new(setup.incarnation, setup.limits);
        let admission =
            Admission::new(election_timeout, setup.proposals_max, setup.proposal_bytes_max);
        let monitor = Monitor::new(election_timeout, consensus.raft.last().index);

        let replica = Self {
            consensus,
            machine,
            checkpoints,
            proposer: Proposer::new(own, admission, election_timeout),
            reads: Reads::default(),
            checks,
            versions,
            peer_directories: PeerDirectories::new(election_timeout),
            monitor,
            priorities: Priorities::new(setup.leader_priority, election_timeout),
            slow_disk: SlowDiskDetector::new(election_timeout),
            reading_for: BTreeSet::new(),
            wanted: None,
            limits: setup.limits,
            outbox: Outbox::default(),
            effects: Effects::default(),
        };
        Ok((replica, notices))
    }
}
