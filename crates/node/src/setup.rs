//! The settings of the replica: the node's, and the bounds of what may be under way.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use quorate_log::{Identity, Options};
use quorate_raft::{Config, Membership};
use quorate_replica::{CheckPolicy, Members, Setup};

use crate::config::NodeConfig;
use crate::membership::MemberMetadata;

/// The maximum payload bytes and entries in one append. A single entry may exceed the byte limit.
const APPEND_BYTES_MAX: u64 = 1024 * 1024;
const APPEND_ENTRIES_MAX: u64 = 16 * 1024;

/// The maximum number and total size of appends in flight to one peer.
const INFLIGHT_APPENDS_MAX: usize = 16;
const INFLIGHT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The log space reserved for a full disk. A follower may receive all appends in flight before it
/// detects a full disk, and must still be able to persist a vote.
const RESERVE_BYTES: u64 = INFLIGHT_BYTES_MAX + 2 * APPEND_BYTES_MAX;

/// The maximum number and total size of pending local proposals.
const PROPOSALS_MAX: u64 = 16 * 1024;
const PROPOSAL_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Returns the replica's settings for one incarnation. `directory` is the id of the data directory.
pub(crate) fn setup(config: &NodeConfig, directory: u64) -> Setup {
    let identity = Identity { cluster: config.cluster, member: config.member.value(), directory };
    let (founders, bootstrap) = match &config.joined {
        Some(joined) => (Members::default(), joined.members.clone()),
        None if config.founds => (configured_members(config), Members::default()),
        // The membership comes from the log or from the leader.
        None => (Members::default(), Members::default()),
    };
    Setup {
        identity,
        raft: Config {
            id: identity.node(),
            election_timeout_min: config.timing.election_timeout,
            election_timeout_max: config.timing.election_timeout_max,
            heartbeat_interval: config.timing.heartbeat_interval,
            append_bytes_max: APPEND_BYTES_MAX,
            append_entries_max: APPEND_ENTRIES_MAX,
            inflight_appends_max: INFLIGHT_APPENDS_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            lease: config.lease,
            seed: random(),
        },
        log: Options {
            ahead_bytes: 2 * RESERVE_BYTES,
            reserve_bytes: RESERVE_BYTES,
            ..Options::default()
        },
        snapshots: config.snapshots,
        checks: CheckPolicy::default(),
        founders,
        bootstrap,
        force_new_cluster: config.force_new_cluster,
        origin: random(),
        proposals_max: PROPOSALS_MAX,
        proposal_bytes_max: PROPOSAL_BYTES_MAX,
    }
}

/// Returns the configured members, identified by number only.
fn configured_members(config: &NodeConfig) -> Members {
    let everyone = config.peers.iter().map(|peer| (peer.id, &peer.urls));
    let everyone = everyone.chain([(config.member, &config.urls)]);
    let contexts: BTreeMap<_, _> = everyone
        .map(|(id, urls)| (id, MemberMetadata { urls: urls.clone(), auto_promote: false }.encode()))
        .collect();
    let membership = Membership::of_voters(contexts.keys().copied());
    Members { contexts, ..membership.into() }
}

/// Returns an id for a new data directory.
pub(crate) fn new_directory() -> u64 {
    random().max(1)
}

/// Returns a random number that is unique to this incarnation. It hashes the time and the process
/// id with keys from the operating system.
fn random() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.unwrap_or_default().as_nanos();
    RandomState::new().hash_one((now, std::process::id()))
}
