//! The state and the configuration of a simulated member.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_log::{Identity, MemDisk, Options, SyncJob};
use quorate_raft::{Config, EntryId, Index, Instant, LeaseConfig, NodeId, ReadTicket, Term};
use quorate_replica::{
    AppendJob, ApplyJob, CheckPolicy, CheckpointDone, CheckpointJob, Limits, Members, Replica,
    Setup, SnapshotPolicy,
};

use crate::checkers::{Durable, SnapshotRecord};
use crate::clients::{Abandoned, Shared, shared_commands_max};
use crate::faults::{Greetings, founders};
use crate::schedule::{Settings, mix};
use crate::world::{Clock, Database, Machine, Tested, Time, slot_of};

/// An upper bound on the ids of data directories.
const DIRECTORY_MAX: u64 = 1 << 20;

/// The frequency of consistency checks.
pub(crate) const CHECKS: CheckPolicy = CheckPolicy { entries: 30, bytes: 16 << 10 };

/// A member's process and the state that survives its restarts.
pub(crate) struct Member<M: Tested> {
    /// The member's number and current data directory.
    pub(crate) id: NodeId,
    /// The last data directory whose vote has counted in a committed membership.
    pub(crate) voted_as: Option<NodeId>,
    /// The number of data directories used.
    directories: u64,
    /// The process, while it runs.
    pub(crate) replica: Option<Replica<MemDisk, Machine<M>>>,
    /// The number of process starts.
    pub(crate) incarnation: u32,
    /// The number of the program that the member runs, or will run at its next start.
    pub(crate) program: usize,
    pub(crate) greetings: Greetings,
    pub(crate) disk: MemDisk,
    /// The files of a state on disk. It stays empty with any other state.
    pub(crate) database: Database,
    pub(crate) health: Health,
    /// The number of faults that have damaged the disk.
    pub(crate) damages: u32,
    /// True if any disk of this member was ever damaged. A quarantine keeps the value files.
    pub(crate) was_damaged: bool,
    /// True from a fault of its log's device until the repair. Only then may such an error stop it.
    pub(crate) had_device_error: bool,
    /// True if the only damage is a lost file, or concerns value files.
    pub(crate) lacks_only_a_file: bool,
    /// True if no fault has damaged the disk, but the member has removed its own checkpoints. It is
    /// healthy again once it installs a peer's.
    pub(crate) has_only_given_way: bool,
    /// The checkpoints of which a fault has removed a delta.
    pub(crate) broken_checkpoints: Vec<EntryId>,
    pub(crate) clock: Clock,
    /// The log write in progress.
    pub(crate) job: Option<Job>,
    /// The snapshot jobs in progress, at most one of each kind.
    pub(crate) checkpoint_jobs: Vec<PendingSnapshotJob>,
    pub(crate) snapshots: SnapshotRecord,
    /// The number of parts of checkpoints that the member has received or written.
    pub(crate) parts: u64,
    /// The job that owns the state machine.
    pub(crate) apply: Option<ApplyJob<MemDisk, Machine<M>>>,
    /// The log reads for peers, oldest first.
    pub(crate) append_reads: VecDeque<AppendJob<MemDisk>>,
    /// The number of jobs started.
    pub(crate) jobs: u64,
    pub(crate) paused_until: Time,
    pub(crate) timer_at: Option<Time>,
    /// A pending crash.
    pub(crate) crash_in: Option<Crash>,
    /// The disk's slowdown factor, or 0 if the disk is stalled.
    pub(crate) disk_factor: u64,
    /// The time at which a stalled disk resumes.
    pub(crate) disk_until: Time,
    /// The extra duration of each log write.
    pub(crate) write_delay: Time,
    /// The client attempts that wait for their proposals to be applied, by the proposal's sequence
    /// number. Each has the size of its command.
    pub(crate) proposed: BTreeMap<u64, (usize, u64)>,
    /// The commands in shared sessions, by the sequence number of their first proposal.
    pub(crate) shared: BTreeMap<u64, Shared>,
    /// The proposals whose clients have left, by sequence number.
    pub(crate) abandoned: BTreeMap<u64, Abandoned>,
    /// The attempts that wait for a linearizable read, in ticket order.
    pub(crate) readers: Vec<Reader>,
    /// A linearizable read issued at startup, which completes when the member has caught up. `None`
    /// afterwards.
    pub(crate) catching_up: Option<ReadTicket>,
    /// The attempts at serializable reads that wait for `catching_up`.
    pub(crate) local_readers: Vec<usize>,
    /// The term of the last read served from a lease.
    pub(crate) leased: Option<Term>,
    /// The term and sequence number of the last proposal that this incarnation forwarded.
    pub(crate) forwarded: (Term, u64),
    /// True if this incarnation has abandoned proposals, which the leader may lack.
    pub(crate) has_abandoned: bool,
    /// The last term in which the member campaigned because of a leadership transfer.
    pub(crate) transfer_term: Term,
    /// True if the newest snapshot is damaged and the previous one is intact.
    pub(crate) needs_older_snapshot: bool,
    /// The free bytes on the disk, if a fault limits them.
    pub(crate) space: Option<u64>,
    /// The seed for a disk failure at the next start.
    pub(crate) fails_next: Option<u32>,
    /// The seed for a power failure during the next start.
    pub(crate) crashes_starting: Option<u32>,
    /// True until the first log write after a start. The disk is checked after that write, which
    /// may reveal stale data that a crash left behind.
    pub(crate) is_fresh: bool,
    /// True from a truncation or a reset of the log until the next write begins.
    pub(crate) has_lost_entries: bool,
    /// True during that write.
    pub(crate) is_rewriting: bool,
    /// True if the member has fallen far behind.
    pub(crate) is_behind: bool,
    /// The earliest time of the next start.
    pub(crate) down_until: Time,
    /// The membership that the member received when it joined. `None` for founders.
    pub(crate) joined: Option<Members>,
    /// The incarnation of each connected peer, by slot.
    pub(crate) connected: BTreeMap<usize, u32>,
}

/// The condition of a member and its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// The disk keeps all synced data.
    Healthy,
    /// The disk may have lost synced data. If so, opening the log should fail.
    Damaged,
    /// The member was removed and never starts again.
    Removed,
}

/// A log write in progress.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) job: SyncJob<MemDisk>,
    pub(crate) number: u64,
    /// The state that is durable once the write succeeds.
    pub(crate) covers: Durable,
}

/// A snapshot job in progress.
#[derive(Debug)]
pub(crate) struct PendingSnapshotJob {
    /// The remaining work, or the result if only its delivery remains.
    pub(crate) job: ControlFlow<CheckpointDone<MemDisk>, CheckpointJob<MemDisk>>,
    pub(crate) is_long: bool,
    pub(crate) number: u64,
}

/// An attempt that waits for a linearizable read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader {
    pub(crate) attempt: usize,
    /// The ticket, or `None` while the attempt waits for an earlier read.
    pub(crate) ticket: Option<ReadTicket>,
    /// The highest commit index of any member when the attempt arrived.
    pub(crate) committed: Index,
    /// The time on the member's clock at that moment.
    pub(crate) arrived: Instant,
}

/// A pending crash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    pub(crate) steps: u32,
    pub(crate) down: Time,
    pub(crate) salt: u32,
}

impl<M: Tested> Member<M> {
    /// Creates the member for a slot, without starting it.
    pub(crate) fn new(slot: usize) -> Self {
        Self {
            id: id(slot).in_directory(1),
            voted_as: None,
            directories: 1,
            replica: None,
            incarnation: 0,
            program: 0,
            greetings: Greetings::default(),
            disk: MemDisk::unrecorded(),
            database: Database::default(),
            health: Health::Healthy,
            damages: 0,
            was_damaged: false,
            had_device_error: false,
            lacks_only_a_file: false,
            has_only_given_way: false,
            broken_checkpoints: Vec::new(),
            snapshots: SnapshotRecord::default(),
            parts: 0,
            write_delay: 0,
            crashes_starting: None,
            clock: Clock::new(),
            job: None,
            checkpoint_jobs: Vec::new(),
            apply: None,
            append_reads: VecDeque::new(),
            jobs: 0,
            paused_until: 0,
            timer_at: None,
            crash_in: None,
            disk_factor: 1,
            disk_until: 0,
            proposed: BTreeMap::new(),
            shared: BTreeMap::new(),
            abandoned: BTreeMap::new(),
            readers: Vec::new(),
            catching_up: None,
            local_readers: Vec::new(),
            leased: None,
            forwarded: (Term::ZERO, 0),
            has_abandoned: false,
            transfer_term: Term::ZERO,
            needs_older_snapshot: false,
            space: None,
            fails_next: None,
            is_fresh: true,
            has_lost_entries: false,
            is_rewriting: false,
            is_behind: false,
            down_until: 0,
            joined: None,
            connected: BTreeMap::new(),
        }
    }

    /// Discards the in-memory state of the process.
    pub(crate) fn forget(&mut self) {
        self.replica = None;
        self.job = None;
        self.checkpoint_jobs.clear();
        self.snapshots = SnapshotRecord::default();
        self.apply = None;
        self.append_reads.clear();
        self.timer_at = None;
        self.crash_in = None;
        self.proposed.clear();
        self.shared.clear();
        self.abandoned.clear();
        self.readers.clear();
        self.catching_up = None;
        self.local_readers.clear();
        self.leased = None;
        self.paused_until = 0;
        self.forwarded = (Term::ZERO, 0);
        self.has_abandoned = false;
        self.connected.clear();
    }

    /// Returns the id that this member will have with its next data directory. Directory ids
    /// alternately rise and fall, because in production they are random and have no order.
    pub(crate) fn next_id(&self) -> NodeId {
        let number = self.directories + 1;
        let directory = if number.is_multiple_of(2) { DIRECTORY_MAX - number } else { number };
        self.id.in_directory(directory)
    }

    /// Records that the damaged log was quarantined and a new log created.
    pub(crate) fn on_quarantined(&mut self) {
        self.id = self.next_id();
        self.directories += 1;
        self.health = Health::Healthy;
        self.damages = 0;
        self.lacks_only_a_file = false;
        self.has_only_given_way = false;
    }

    /// Records that the member has installed a peer's snapshot.
    pub(crate) fn on_installed(&mut self) {
        self.snapshots.on_disturbed();
        if std::mem::take(&mut self.has_only_given_way) {
            self.health = Health::Healthy;
            self.lacks_only_a_file = false;
        }
    }

    /// Clears the faults of the disk, while the member is down.
    pub(crate) fn repair_device(&mut self) {
        self.disk.recover();
        self.had_device_error = false;
    }

    /// Switches to a new, empty data directory.
    pub(crate) fn replace_disk(&mut self) {
        self.on_quarantined();
        self.disk = MemDisk::unrecorded();
        self.database = Database::default();
        self.fails_next = None;
        self.needs_older_snapshot = false;
    }

    /// Returns the state machine as of the last applied entry.
    pub(crate) fn machine(&self) -> Option<&Machine<M>> {
        self.replica.as_ref()?.machine().or(self.apply.as_ref().and_then(ApplyJob::machine))
    }

    /// Returns whether any background work is in progress.
    pub(crate) fn has_jobs(&self) -> bool {
        self.job.is_some()
            || self.apply.is_some()
            || !self.checkpoint_jobs.is_empty()
            || !self.append_reads.is_empty()
    }

    pub(crate) fn is_up(&self) -> bool {
        self.replica.is_some()
    }

    /// Returns whether the member considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.raft().is_leader())
    }
}

/// Returns the id of the member in a slot, without a data directory.
pub fn id(member: usize) -> NodeId {
    NodeId::new(u64::try_from(member).expect("members are few") + 1)
}

/// Returns the lease configuration, if leases are enabled.
fn lease(settings: &Settings) -> Option<LeaseConfig> {
    (settings.lease > 0).then_some(LeaseConfig {
        duration: Duration::from_micros(settings.lease),
        clock_drift_max: settings.clock_drift,
    })
}

/// Returns whether time and work also make snapshots due in a run. The other runs check that only
/// bytes do so.
pub(crate) fn has_timed_snapshots(settings: &Settings, seed: u64) -> bool {
    0 < settings.snapshot_bytes && seed % 3 == 2
}

/// Returns the configuration for one incarnation of a member.
pub(crate) fn setup(settings: &Settings, seed: u64, id: NodeId, incarnation: u32) -> Setup {
    let random = mix(seed ^ mix(id.value() << 32 | u64::from(incarnation)));
    let ahead = (settings.segment_bytes / 4).clamp(8 << 10, 64 << 10).min(settings.segment_bytes);
    let is_timed = has_timed_snapshots(settings, seed);
    let time = |micros| if is_timed { Duration::from_micros(micros) } else { Duration::MAX };

    Setup {
        identity: Identity { cluster: 7, member: id.value(), directory: id.directory() },
        raft: Config {
            id,
            election_timeout_min: Duration::from_micros(settings.election_timeout),
            election_timeout_max: Duration::from_micros(settings.election_timeout * 2),
            heartbeat_interval: Duration::from_micros(settings.heartbeat),
            append_bytes_max: settings.append_bytes,
            append_entries_max: settings.append_entries,
            linger: Duration::from_micros(settings.heartbeat / 8 * (seed % 3)),
            inflight_appends_max: settings.inflight,
            inflight_bytes_max: settings.append_bytes.saturating_mul(4),
            lease: lease(settings),
            seed: random,
        },
        log: Options {
            segment_bytes: settings.segment_bytes,
            cache_bytes: settings.cache_bytes,
            ahead_bytes: ahead,
            reserve_bytes: ahead / 2,
        },
        snapshots: SnapshotPolicy {
            log_bytes: if settings.snapshot_bytes == 0 {
                u64::MAX
            } else {
                settings.snapshot_bytes
            },
            apply_time: time(settings.election_timeout << (random.to_le_bytes()[2] % 6)),
            entry_age: time(settings.election_timeout << (3 + random.to_le_bytes()[3] % 6)),
            trailing_bytes: settings.trailing_bytes,
            part_bytes: usize::try_from(settings.part_bytes).expect("it is at most 2^30"),
            deltas_max: 2 + usize::from(random.to_le_bytes()[0] % 5),
            verify_interval: Duration::from_secs(1 << (random.to_le_bytes()[1] % 8)),
        },
        checks: CHECKS,
        upgrades: quorate_replica::UpgradePolicy::default(),
        leader_priority: settings.priority_of(slot_of(id.value())),
        founders: founders(settings.members),
        bootstrap: Members::default(),
        force_new_cluster: false,
        incarnation: mix(random),
        proposals_max: settings.proposals,
        proposal_bytes_max: settings.limits.proposal_bytes,
        authenticates_peers: true,
        limits: Limits {
            batch_entries_max: settings.limits.batch_entries,
            batch_bytes_max: settings.limits.batch_bytes,
            apply_bytes_max: settings.limits.apply_bytes,
            incarnations_max: settings.limits.incarnations,
            session_commands_max: shared_commands_max(settings),
        },
    }
}
