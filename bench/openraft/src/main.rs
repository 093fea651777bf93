//! openraft with the log `raft-log` by the same author, and pipelined frames over TCP.
//!
//! To try other settings, set OPENRAFT_BATCH, OPENRAFT_SEND_EARLY, OPENRAFT_IN_FLIGHT or
//! OPENRAFT_WAIT_US.

mod log;
mod machine;
mod network;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bench_load::{Arguments, Key, Result};
use bytes::Bytes;
use machine::Machine;
use openraft::{BasicNode, Config, Membership, ReadPolicy, SnapshotPolicy};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Put(Key, Bytes);

impl fmt::Display for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("put")
    }
}

openraft::declare_raft_types!(pub C: D = Put, R = u64);
type Raft = openraft::Raft<C, Machine>;

/// Returns a setting, which the environment may change.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a setting is a number"))
}

#[derive(Clone)]
struct Member {
    raft: Raft,
    machine: Machine,
    follower_reads: network::FollowerReads,
}

impl bench_load::Member for Member {
    async fn write(&self, key: Key, value: Vec<u8>) -> Result<()> {
        Ok(self.raft.client_write(Put(key, value.into())).await.map(drop)?)
    }

    async fn read(&self, key: Key) -> Result<usize> {
        if self.raft.is_leader() {
            self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
        } else {
            self.follower_reads.linearize().await?;
        }
        Ok(self.machine.read().values.get(&key).map_or(0, Bytes::len))
    }

    async fn applied(&self) -> Result<u64> {
        Ok(self.machine.read().commands)
    }

    async fn digest(&self) -> Result<u64> {
        Ok(bench_load::digest(&self.machine.read().values))
    }

    async fn leader(&self) -> u64 {
        // A new leader refuses writes until a quorum has answered it.
        if self.raft.is_leader()
            && self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_err()
        {
            return 0;
        }
        self.raft.current_leader().await.unwrap_or(0)
    }

    async fn take_snapshot(&self) -> Result<()> {
        Ok(self.raft.trigger().snapshot().await?)
    }

    fn snapshots(&self) -> u64 {
        self.machine.snapshots()
    }
}

async fn start(arguments: Arguments) -> Result<Member> {
    let Arguments { id, directory, snapshot_commands, addresses } = arguments;
    let config = Config {
        // The interval is also the deadline of a request, and of a read.
        heartbeat_interval: 300,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        install_snapshot_timeout: 20_000,
        max_payload_entries: setting("OPENRAFT_BATCH", 4096),
        broadcast_submitted_on_append: Some(setting("OPENRAFT_SEND_EARLY", 1) == 1),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_commands),
        max_in_snapshot_log_to_keep: snapshot_commands,
        ..Config::default()
    };
    let log = log::Log::open(&format!("{directory}/log"))?;
    let machine = Machine::open(&directory)?;
    let config = Arc::new(config.validate()?);
    let raft = Raft::new(id, config, network::Network, log, machine.clone()).await?;
    let listener = tokio::net::TcpListener::bind(&addresses[id as usize - 1]).await?;
    tokio::spawn(network::serve(listener, raft.clone()));

    if id == 1 && !raft.is_initialized().await? {
        let members: BTreeMap<_, _> = (1..).zip(addresses.iter().map(BasicNode::new)).collect();
        raft.initialize(Membership::from(members)).await?;
    }
    let follower_reads = network::FollowerReads::start(raft.clone(), addresses);
    Ok(Member { raft, machine, follower_reads })
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let member = runtime.block_on(start(bench_load::arguments()?))?;
    bench_load::serve(&runtime, &member)
}
