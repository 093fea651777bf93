//! Integration tests of the replica, and their shared settings.

mod catch_up;
mod cluster;
mod digests;
mod directory;
mod faults;
mod fetch;
mod force_new_cluster;
mod membership;
mod open;
mod overload;
mod scripted;
mod snapshots;

use std::io::{self, Read};
use std::time::Duration;

use quorate_log::{Identity, Options};
use quorate_raft::{Config, Membership, NodeId};
use quorate_replica::{
    CheckPolicy, Command, Members, RawStateMachine, Setup, SnapshotPolicy, WriteSnapshot,
};

const IDENTITY: Identity = Identity { cluster: 7, member: 1, directory: 0 };

/// The minimum election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns log settings with small segments.
fn options() -> Options {
    Options { segment_bytes: 4096, ..Options::default() }
}

/// Returns the settings of member 1 in a cluster of these voters.
fn setup(voters: impl IntoIterator<Item = u64>) -> Setup {
    Setup {
        identity: IDENTITY,
        raft: Config {
            id: NodeId::new(IDENTITY.member),
            election_timeout_min: ELECTION_TIMEOUT,
            election_timeout_max: 2 * ELECTION_TIMEOUT,
            heartbeat_interval: ELECTION_TIMEOUT / 5,
            append_bytes_max: 1 << 20,
            append_entries_max: 1024,
            linger: Duration::ZERO,
            inflight_appends_max: 4,
            inflight_bytes_max: 1 << 20,
            lease: None,
            seed: 1,
        },
        log: options(),
        snapshots: SnapshotPolicy::default(),
        checks: CheckPolicy::default(),
        upgrades: quorate_replica::UpgradePolicy::default(),
        leader_priority: 0,
        founders: Members::default(),
        bootstrap: Membership::of_voters(voters.into_iter().map(NodeId::new)).into(),
        force_new_cluster: false,
        incarnation: 1,
        proposals_max: 10,
        proposal_bytes_max: 1 << 20,
        authenticates_peers: true,
        limits: quorate_replica::Limits::default(),
    }
}

/// A state machine without state.
#[derive(Debug)]
struct Stateless;

impl RawStateMachine for Stateless {
    type Reply = ();

    fn apply(&mut self, _: &[Command], _: &mut Vec<()>) {}

    fn snapshot(&self) -> WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}
