//! A member with the server's state machine, a disk in memory and a simulated clock.

use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Identity, MemDisk, Options};
use quorate_raft::{Config, Instant, Membership, NodeId, invariants};
use quorate_replica::{
    CheckPolicy, Fatal, Members, PeerMessage, RawStateMachine, Replica, Setup, SnapshotPolicy,
};

use crate::state::Tolerant;

/// Sizes so small that a short input has several segments.
pub(crate) const LOG: Options =
    Options { segment_bytes: 1024, cache_bytes: 256, ahead_bytes: 4096, reserve_bytes: 512 };
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);

/// The number of polls after which a member must be idle.
const POLLS_MAX: usize = 1000;

pub(crate) struct Member<M: RawStateMachine> {
    pub(crate) replica: Replica<MemDisk, M>,
    pub(crate) now: Instant,
}

pub(crate) fn identity(member: u64) -> Identity {
    Identity { cluster: 1, member, directory: 0 }
}

/// Returns the settings of a member. The voters have the ids from 1 to `voters`.
pub(crate) fn setup(member: u64, voters: u64) -> Setup {
    Setup {
        identity: identity(member),
        raft: Config {
            id: NodeId::new(member),
            election_timeout_min: 5 * HEARTBEAT_INTERVAL,
            election_timeout_max: 10 * HEARTBEAT_INTERVAL,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            append_bytes_max: 1024,
            append_entries_max: 16,
            linger: Duration::ZERO,
            inflight_appends_max: 4,
            inflight_bytes_max: 4096,
            lease: None,
            seed: member,
        },
        log: LOG,
        snapshots: SnapshotPolicy { log_bytes: 256, trailing_bytes: 0, ..Default::default() },
        checks: CheckPolicy { entries: 16, bytes: u64::MAX },
        upgrades: quorate_replica::UpgradePolicy::default(),
        leader_priority: 0,
        founders: Members::default(),
        bootstrap: Membership::of_voters((1..=voters).map(NodeId::new)).into(),
        force_new_cluster: false,
        incarnation: member,
        proposals_max: 64,
        proposal_bytes_max: 1 << 16,
        authenticates_peers: true,
        limits: quorate_replica::Limits::default(),
    }
}

/// Starts a member. Returns `None` if it refuses its data.
pub(crate) fn open(setup: Setup, disk: MemDisk) -> Option<Member<Tolerant>> {
    let now = Instant::default();
    let (replica, _) = Replica::open(setup, disk, Tolerant::default(), now).ok()?;
    Some(Member { replica, now })
}

impl<M: RawStateMachine> Member<M> {
    pub(crate) fn wait(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
        self.replica.timeout(self.now);
    }

    /// Proposes commands. A member may reject them.
    pub(crate) fn propose(&mut self, commands: &[Bytes]) {
        self.replica.enqueue(self.now, commands.to_vec()).ok();
    }

    /// Runs all pending work, and returns the messages to send or the reason to stop.
    pub(crate) fn settle(&mut self) -> Result<Vec<PeerMessage>, Fatal> {
        let replica = &mut self.replica;
        let now = self.now;
        let mut messages = Vec::new();
        for _ in 0..POLLS_MAX {
            let effects = replica.poll_blocking(now)?;
            messages.extend(effects.messages);
            for peer in Vec::from_iter(replica.peers()) {
                while let Some(message) = replica.pull_blocking(now, peer)? {
                    messages.push(message);
                }
            }
            if !effects.more && effects.job.is_none() && effects.checkpoint_jobs.is_empty() {
                invariants::check_state(replica.raft());
                return Ok(messages);
            }
            if let Some(job) = effects.job {
                replica.synced(now, job.run().expect("the disk has no faults"));
            }
            for job in effects.checkpoint_jobs {
                replica.checkpoint_done(now, job.run());
            }
        }
        panic!("the member never becomes idle");
    }
}
