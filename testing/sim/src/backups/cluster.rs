//! A cluster as one committed log, with the clocks of its members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_auth::Auth;
use quorate_log::{Block, BlockBuilder, EntryKind};
use quorate_proto::entry::{ArchiveRecord, BackupSettings};
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use quorate_proto::v1::{AppendRequest, CreateTopicRequest};
use quorate_queue::Topics;
use quorate_raft::{Index, Term};
use quorate_replica::{Command, RawStateMachine, ReplyMode, Version};
use quorate_state::time::{Clock, Reading, Voters};
use quorate_state::{Attributes, Entry, Operation, Request, ServerState};
use quorate_store::{MemorySpool, Store, ValueLimits};

use super::World;
use crate::world::{SECOND, Time};

/// The hash of the URL and the key, which all members share.
pub(super) const TARGET: u64 = 7;

/// The time between two comparisons of a member's clock, as in the server.
const COMPARISON_INTERVAL: Time = 5 * SECOND;

/// An entry, and the facts about it that the checks need.
#[derive(Clone)]
pub(super) struct Committed {
    term: u64,
    incarnation: u64,
    /// The command, or `None` for the entry of an election.
    body: Option<Bytes>,
    /// The true time of its commit, since 1970.
    pub(super) time: Duration,
    /// The state after it.
    pub(super) revision: i64,
    pub(super) digest: u64,
    /// True for a request of a client.
    pub(super) is_write: bool,
}

#[derive(Clone)]
pub(super) struct Host {
    incarnation: u64,
    clock: Clock,
    compares_at: Time,
    /// The seconds by which its wall clock is wrong.
    pub(super) skew: i64,
    pub(super) retention: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) host: usize,
    pub(super) term: u64,
}

pub(super) struct Cluster {
    /// The entries from index 1 on.
    pub(super) log: Vec<Committed>,
    pub(super) state: ServerState,
    /// The last entry that the members no longer have.
    pub(super) compacted: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) leader: Option<Leader>,
    pub(super) elects_at: Time,
    pub(super) is_idle: bool,
    /// True if the only member has had a wrong clock, so that recorded times may be wrong.
    pub(super) has_wrong_times: bool,
    pub(super) continues_restore: bool,
    /// True if the members run with `--backup-new-archive`.
    pub(super) accepts_new_archive: bool,
}

impl Cluster {
    pub(super) fn found(world: &World, size: usize, retention: Duration) -> Self {
        let hosts = (0..size).map(|_| Host::boot(world, None, 0));

        let mut cluster = Self::with(Vec::new(), hosts.collect());
        cluster.leader = Some(Leader { host: 0, term: 1 });
        (0..size).for_each(|host| cluster.set_retention(world, host, Some(retention)));
        cluster.leader = None;
        cluster
    }

    /// Changes a member's flag, and announces it. Without a leader, nothing changes.
    pub(super) fn set_retention(&mut self, world: &World, host: usize, flag: Option<Duration>) {
        let settings = BackupSettings {
            member: host as u64,
            target: Some(TARGET),
            retention: flag.map(|retention| retention.as_secs()),
            members: self.members(),
        };
        if self.propose(world, host, settings.into_operation()) {
            self.hosts[host].retention = flag;
        }
    }

    /// Returns the cluster that starts from copies of the directories, as they were at `index`.
    pub(super) fn copy(&self, world: &World, index: usize) -> Self {
        let hosts = self.hosts.iter().map(|host| Host::boot(world, host.retention, 0));
        Self {
            has_wrong_times: self.has_wrong_times,
            continues_restore: self.continues_restore,
            ..Self::with(self.log[..index].to_vec(), hosts.collect())
        }
    }

    fn with(log: Vec<Committed>, hosts: Vec<Host>) -> Self {
        Self {
            state: replay(&log),
            log,
            compacted: 0,
            hosts,
            leader: None,
            elects_at: 0,
            is_idle: false,
            has_wrong_times: false,
            continues_restore: false,
            accepts_new_archive: false,
        }
    }

    pub(super) fn record(&self) -> Option<ArchiveRecord> {
        self.state.backups().archive(TARGET)
    }

    pub(super) fn members(&self) -> Vec<u64> {
        (0..self.hosts.len() as u64).collect()
    }

    /// Returns the entry at an index from 1 on.
    pub(super) fn entry(&self, index: u64) -> Option<&Committed> {
        self.log.get(usize::try_from(index.checked_sub(1)?).ok()?)
    }

    /// Returns the entry at an index as a block.
    pub(super) fn block(&self, index: u64) -> Block {
        let Committed { term, incarnation, body, .. } = self.entry(index).expect("it is applied");
        let kind = if body.is_some() { EntryKind::Command } else { EntryKind::NoOp };

        let mut block = BlockBuilder::new();
        block.push(kind, *incarnation, index, body.as_deref().unwrap_or_default());
        block.finish(Index::new(index), Term::new(*term))
    }

    pub(super) fn maybe_elect(&mut self, world: &World) -> Option<Leader> {
        if self.leader.is_some() || world.now.get() < self.elects_at {
            return None;
        }

        let term = self.log.last().map_or(0, |entry| entry.term) + 1;
        let leader = Leader { host: world.index(self.hosts.len()), term };
        self.leader = Some(leader);
        self.append(world, leader, leader.host, None);
        Some(leader)
    }

    /// Restarts a member. It then has a new incarnation, and does not know the time.
    pub(super) fn restart(&mut self, world: &World, host: usize) {
        let Host { retention, skew, .. } = self.hosts[host];
        self.hosts[host] = Host::boot(world, retention, skew);
    }

    pub(super) fn maybe_write(&mut self, world: &World) {
        if self.is_idle || !world.one_in(3) {
            return;
        }

        let key = Bytes::from(format!("k{}", world.below(12)));
        let value = Bytes::from(world.next().to_string());
        let topic = "jobs".to_owned();
        let operation = match world.below(10) {
            0 => DeleteRangeRequest { key, ..Default::default() }.into_operation(),
            1 => CreateTopicRequest { topic, settings: None }.into_operation(),
            2 => AppendRequest { topic, messages: vec![value], delay_ms: 0 }.into_operation(),
            3 if world.one_in(2) => {
                let revision = self.state.store().status().revision - world.below(20).cast_signed();
                CompactionRequest { revision, physical: false }.into_operation()
            }
            _ => PutRequest { key, value, ..Default::default() }.into_operation(),
        };

        if self.propose(world, world.index(self.hosts.len()), operation) {
            self.log.last_mut().expect("it was appended").is_write = true;
        }
    }

    /// Commits an operation of a member. Returns false if there is no leader.
    pub(super) fn propose(&mut self, world: &World, host: usize, operation: Operation) -> bool {
        let Some(leader) = self.leader else { return false };
        self.append(world, leader, host, Some(operation));
        true
    }

    fn append(&mut self, world: &World, leader: Leader, host: usize, it: Option<Operation>) {
        let host = &self.hosts[host];
        let time = host.clock.now(world.monotonic()).map(|time| time.as_secs());
        let mut entry = Committed {
            term: leader.term,
            incarnation: host.incarnation,
            body: it.map(|operation| Entry { time, ..operation.into() }.encode()),
            time: world.true_time(),
            revision: 0,
            digest: 0,
            is_write: false,
        };

        apply(&mut self.state, self.log.len() as u64 + 1, &entry);
        entry.revision = self.state.store().status().revision;
        entry.digest = self.state.digest();
        self.log.push(entry);
    }

    /// Lets each member compare its clock, if that is due. Some peers do not answer.
    pub(super) fn compare_clocks(&mut self, world: &World) {
        let size = self.hosts.len();
        for host in 0..size {
            if world.now.get() < self.hosts[host].compares_at {
                continue;
            }

            let others = (0..size).filter(|peer| *peer != host && !world.one_in(4));
            let peers = Vec::from_iter(others.map(|peer| self.hosts[peer].read(world)));
            let own = self.hosts[host].read(world);
            let had_time = self.hosts[host].clock.now(own.at).is_some();
            self.hosts[host].clock.compare(
                own,
                &peers,
                Voters { count: size, includes_self: true },
            );

            let pause = if had_time { COMPARISON_INTERVAL } else { SECOND };
            self.hosts[host].compares_at = world.now.get() + pause;
        }
    }
}

impl Host {
    fn boot(world: &World, retention: Option<Duration>, skew: i64) -> Self {
        Self { incarnation: world.next(), clock: Clock::default(), compares_at: 0, skew, retention }
    }

    pub(super) fn wall(&self, world: &World) -> Duration {
        let difference = Duration::from_secs(self.skew.unsigned_abs());
        if self.skew < 0 { world.true_time() - difference } else { world.true_time() + difference }
    }

    fn read(&self, world: &World) -> Reading {
        let at = world.monotonic();
        Reading { at, wall: self.wall(world), shared: self.clock.confirmed(at) }
    }
}

/// Returns a state in which all values are large, and a few of them fill a file.
pub(super) fn empty_state() -> ServerState {
    let limits = ValueLimits {
        inline_bytes_max: 8,
        block_bytes: 50,
        file_bytes: 150,
        unflushed_bytes_max: 300,
        cache_bytes: 1000,
    };

    let store = Store::with_value_limits(limits).with_spool(Arc::new(MemorySpool));
    ServerState::new(store, Topics::new(), Auth::new(), Attributes::default())
}

/// Returns the state after a log.
pub(super) fn replay(log: &[Committed]) -> ServerState {
    let mut state = empty_state();
    state.set_version(Version::CURRENT);
    (1..).zip(log).for_each(|(index, entry)| apply(&mut state, index, entry));
    state
}

fn apply(state: &mut ServerState, index: u64, entry: &Committed) {
    let Some(body) = entry.body.clone() else { return };
    let command = Command {
        index: Index::new(index),
        term: Term::new(entry.term),
        incarnation: entry.incarnation,
        body,
        reply_mode: ReplyMode::NoReply,
    };
    state.apply(&[command], &mut Vec::new());
}
