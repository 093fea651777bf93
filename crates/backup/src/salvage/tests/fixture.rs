//! One small store as a stopped member's directory, as a backup and as an archive.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_archive::{
    Error, Executor, Gap, Limits, Member, Notice, Progress, Settings, Target, Values, View, lead,
};
use quorate_log::{Block, Disk, DiskFile, Identity, MemDisk, Options};
use quorate_proto::entry::{ArchiveRecord, BackupProgress};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_queue::Topics;
use quorate_raft::{Config, Index, Instant, Membership, NodeId};
use quorate_replica::{Replica, Setup, SnapshotPolicy};
use quorate_state::{Entry, Operation, Principal, ServerState, forced_bump_at};
use quorate_store::{Store, ValueLimits};
use tokio::time;

use super::workload::{History, LEASE, TOPIC, Workload};
use crate::continuous::Key;
use crate::{BackupInfo, Content};

/// The name of an object that makes the listing of its folder fail.
pub(super) const UNLISTABLE: &str = "unlistable";

/// The name of an object that makes each upload into its folder fail.
const UNWRITABLE: &str = "unwritable";

/// The data of a state that a user can see.
#[derive(Debug, PartialEq)]
pub(super) struct Data {
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
    pub(super) leases: Vec<i64>,
    /// The ID of the message with each body.
    pub(super) messages: BTreeMap<Bytes, u64>,
    pub(super) users: u64,
    /// The hashes of the store, of its history and of the topics.
    pub(super) hashes: [u64; 3],
}

impl Data {
    pub(super) fn of(store: &Store, topics: &Topics, users: &quorate_auth::View) -> Self {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let pairs = store.reader().range(&all).expect("each value is readable").kvs;
        let messages = topics.reader().list(TOPIC, None, 0, 1000).unwrap_or_default();
        let history = store.reader().view().content_hash(0).expect("the history is readable");

        Self {
            revision: store.status().revision,
            keys: pairs.into_iter().map(|pair| (pair.key.clone(), pair)).collect(),
            leases: store.reader().leases(),
            messages: messages
                .messages
                .into_iter()
                .map(|message| (message.body, message.id))
                .collect(),
            users: users.state_hash(),
            hashes: [store.state_hash(), history.into(), topics.state_hash()],
        }
    }

    pub(super) fn of_state(state: &ServerState) -> Self {
        Self::of(state.store(), state.topics(), &state.auth().view())
    }
}

pub(super) struct Fixture {
    /// The last state.
    pub(super) data: Data,
    pub(super) history: History,
    pub(super) directory: MemDisk,
    /// The last entry of the directory's newest checkpoint.
    pub(super) checkpoint: Index,
    pub(super) backup: Vec<u8>,
    pub(super) archive: MemDisk,
}

impl Fixture {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    pub(super) async fn new() -> Self {
        let directory = MemDisk::unrecorded();
        let archive = Bucket(MemDisk::unrecorded());
        let mut workload = Workload::new(1);

        let leader = Leader::start(&directory, setup(1));
        workload.begin(&leader);
        leader.upload_during(&archive, workload.write_slowly(&leader)).await;
        leader.take_checkpoint();
        leader.stop();

        // The second term has only a log in the archive.
        let leader = Leader::start(&directory, setup(2));
        let rest = async {
            workload.write_slowly(&leader).await;
            leader.take_checkpoint();
            workload.write_slowly(&leader).await;
        };
        leader.upload_during(&archive, rest).await;

        Self::after(leader, workload.history, directory, archive)
    }

    /// Returns a member that has put `value` between two others. It has only a log.
    pub(super) fn with_value(value: &[u8]) -> Self {
        let directory = MemDisk::unrecorded();
        let mut workload = Workload::new(1);

        let leader = Leader::start(&directory, setup(1));
        workload.write_between_others(&leader, value);
        Self::after(leader, workload.history, directory, Bucket(MemDisk::unrecorded()))
    }

    /// Takes a backup of the member, and stops it.
    fn after(leader: Leader, history: History, directory: MemDisk, archive: Bucket) -> Self {
        let data = Data::of_state(&leader.state());
        let last_included = leader.replica.borrow().last_included();
        let info = BackupInfo { cluster: 1, member: 1, members: Vec::new(), last_included };
        let backup = crate::write(&Content::of(&leader.state()), info, Vec::new()).unwrap();
        leader.stop();

        let checkpoint = last_included.index;
        Self { data, history, directory, checkpoint, backup, archive: archive.0 }
    }
}

/// Restarts the member of a directory for a while, with a backup to a second target.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn upload(directory: &MemDisk, bucket: &Bucket, run: u64) {
    let leader = Leader { target: 2, ..Leader::start(directory, setup(run)) };
    leader.upload_during(bucket, time::sleep(Duration::from_mins(2))).await;
    leader.stop();
}

/// Restarts the member of a [`Fixture`] until its archive has a second checkpoint. A log object
/// follows, which changes no key.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn add_checkpoint(directory: &MemDisk, bucket: &Bucket) {
    // The attempt to repair a file must not compact entries that the archive lacks.
    let snapshots = SnapshotPolicy::default();
    let leader = Leader::start(directory, Setup { snapshots, ..setup(3) });
    let work = async {
        while bucket.checkpoints().len() < 2 {
            time::sleep(Duration::from_mins(1)).await;
        }
        leader.commit(Operation::LeaseGrant(LeaseGrantRequest { id: LEASE + 1, ttl: 60 }));
    };
    leader.upload_during(bucket, work).await;
    leader.stop();
}

/// Restarts the member of a [`Fixture`], and later a copy of it, which writes for longer. Neither
/// sees the uploads of the other, and `bucket` then gets those of both. Returns their histories.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn diverge(directory: &MemDisk, bucket: &Bucket) -> [History; 2] {
    let original = Leader::start(directory, setup(3));
    let mut workload = Workload::new(3);
    original.upload_during(bucket, workload.write_slowly(&original)).await;

    let copy = Leader::start(&directory.fork(), setup(4));
    let own_bucket = Bucket(bucket.0.fork());
    original.upload_during(bucket, workload.write_slowly(&original)).await;

    let mut own_workload = Workload::new(4);
    let work = async {
        own_workload.write_slowly(&copy).await;
        own_workload.write_slowly(&copy).await;
    };
    copy.upload_during(&own_bucket, work).await;

    for (name, _) in own_bucket.0.files() {
        bucket.0.set_content(&name, own_bucket.0.content(&name).unwrap());
    }
    [workload.history, own_workload.history]
}

/// Restarts the member of a [`Fixture`], and lets its segment refuse all objects after the first
/// ones. Returns the revision that the member then reaches.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn write_to_unwritable_segment(directory: &MemDisk, bucket: &Bucket) -> i64 {
    let leader = Leader::start(directory, setup(3));
    let mut workload = Workload::new(2);

    let work = async {
        workload.write_slowly(&leader).await;
        for (name, _) in bucket.0.files() {
            let segment = name.strip_suffix(".manifest").filter(|_| name.contains("-log-"));
            if let Some(segment) = segment {
                bucket.0.set_content(&format!("{segment}|{UNWRITABLE}"), Vec::new());
            }
        }

        workload.write_slowly(&leader).await;
        time::sleep(Duration::from_mins(1)).await;
    };
    leader.upload_during(bucket, work).await;

    let revision = leader.state().store().status().revision;
    leader.stop();
    revision
}

/// Restarts the member of a [`Fixture`], lets three leases expire in one entry, and then raises the
/// revision. Returns the data after the expiry.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn expire_together_and_bump(directory: &MemDisk, bucket: &Bucket) -> Data {
    let leader = Leader::start(directory, setup(3));
    let mut workload = Workload::new(2);

    workload.expire_leases(&leader, 3);
    let data = Data::of_state(&leader.state());
    leader.commit(Operation::BumpRevision(forced_bump_at(Duration::ZERO)));

    leader.upload_during(bucket, time::sleep(Duration::from_secs(5))).await;
    leader.stop();
    data
}

/// A single member, which completes all its work within each call.
pub(super) struct Leader {
    replica: RefCell<Replica<MemDisk, ServerState>>,
    now: Instant,
    started: time::Instant,
    /// The hash of the backup's target.
    target: u64,
    random: RefCell<fastrand::Rng>,
}

impl Leader {
    fn start(disk: &MemDisk, setup: Setup) -> Self {
        let random = fastrand::Rng::with_seed(setup.incarnation).into();
        let state = ServerState::default();
        let limits = ValueLimits { block_bytes: 4096, file_bytes: 70_000, ..ValueLimits::STANDARD };
        state.store().reader().set_value_limits(limits);

        let now = Instant::new(Duration::ZERO);
        let (replica, _) = Replica::open(setup, disk.clone(), state, now).unwrap();

        let mut leader =
            Self { replica: replica.into(), now, started: time::Instant::now(), target: 1, random };

        // The replica needs some time to win its election, to verify its files, and to repair them.
        for _ in 0..100 {
            leader.now = leader.replica.get_mut().deadline().max(leader.now);
            leader.replica.get_mut().timeout(leader.now);
            leader.settle();
        }
        leader
    }

    fn stop(self) {
        self.replica.into_inner().into_log().close().unwrap();
    }

    pub(super) fn state(&self) -> Ref<'_, ServerState> {
        Ref::map(self.replica.borrow(), |replica| replica.machine().unwrap())
    }

    pub(super) fn term(&self) -> u64 {
        self.replica.borrow().applied().term.value()
    }

    pub(super) fn applied(&self) -> Index {
        self.replica.borrow().applied().index
    }

    /// Commits and applies an operation. Returns the body of its entry.
    pub(super) fn commit(&self, operation: Operation) -> Bytes {
        let body = Entry { principal: Principal::System, ..operation.into() }.encode();
        let before = self.applied();
        self.replica.borrow_mut().enqueue(self.now, [body.clone()]).unwrap();

        self.settle();
        assert!(before < self.applied(), "the member does not lead");
        body
    }

    pub(super) fn take_checkpoint(&self) {
        self.replica.borrow_mut().take_snapshot();
        self.settle();
    }

    fn settle(&self) {
        let mut replica = self.replica.borrow_mut();
        loop {
            let effects = replica.poll_blocking(self.now).unwrap();
            if !effects.more && effects.job.is_none() && effects.checkpoint_jobs.is_empty() {
                return;
            }

            if let Some(job) = effects.job {
                replica.synced(self.now, job.run().unwrap());
            }
            for job in effects.checkpoint_jobs {
                replica.checkpoint_done(self.now, job.run());
            }
        }
    }

    async fn upload_during(&self, archive: &Bucket, work: impl Future<Output = ()>) {
        let limits = Limits { part_bytes: 20_000, ..Limits::STANDARD };
        let check_interval = Duration::from_mins(1);
        let settings = Settings {
            term: self.term(),
            target: self.target,
            retention: None,
            continues_restore: false,
            accepts_new_archive: true,
            check_interval,
            limits,
        };
        let key = Key::load(None).unwrap();

        tokio::select! {
            biased;
            never = lead(self, archive, &key, settings) => match never {},
            () = work.then(|()| time::sleep(Duration::from_secs(5))) => {}
        }
    }
}

fn setup(run: u64) -> Setup {
    let id = NodeId::new(1);
    let raft = Config {
        id,
        election_timeout_min: Duration::from_secs(1),
        election_timeout_max: Duration::from_secs(2),
        heartbeat_interval: Duration::from_millis(100),
        append_bytes_max: 1 << 20,
        append_entries_max: 1024,
        linger: Duration::ZERO,
        inflight_appends_max: 16,
        inflight_bytes_max: 8 << 20,
        lease: None,
        seed: 7,
    };

    Setup {
        identity: Identity { cluster: 1, member: id.value(), directory: 0 },
        raft,
        log: Options {
            segment_bytes: 24 << 10,
            ahead_bytes: 8192,
            reserve_bytes: 2048,
            cache_bytes: 0,
        },
        snapshots: SnapshotPolicy { trailing_bytes: 0, ..SnapshotPolicy::default() },
        checks: Default::default(),
        upgrades: Default::default(),
        leader_priority: 0,
        founders: Default::default(),
        bootstrap: Membership::of_voters([id]).into(),
        force_new_cluster: false,
        // Each term needs its own id in the archive, which a small number would not yield.
        incarnation: fastrand::Rng::with_seed(run).u64(..),
        proposals_max: 1024,
        proposal_bytes_max: 64 << 20,
        authenticates_peers: true,
        limits: Default::default(),
    }
}

impl Member for Leader {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall(&self) -> Duration {
        self.started.elapsed()
    }

    fn random(&self) -> u64 {
        self.random.borrow_mut().u64(..)
    }

    async fn sleep(&self, duration: Duration) {
        time::sleep(duration).await;
    }

    async fn await_next_upload(&self, duration: Duration) {
        time::sleep(duration).await;
    }

    async fn linearize(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn view(&self) -> Result<View, Error> {
        Ok(View::of(&self.state()))
    }

    async fn capture(&self, covered: i64) -> Result<(View, impl Read), Error> {
        let mut bytes = Vec::new();
        self.state().snapshot_after(covered)(&mut bytes).unwrap();
        Ok((View::of(&self.state()), io::Cursor::new(bytes)))
    }

    async fn capture_values(&self, gap: Gap) -> Result<Option<(View, Values<impl Read>)>, Error> {
        let values = gap.first_values(&self.state().store().snapshot());
        Ok(values.map(|values| (View::of(&self.state()), values)))
    }

    async fn large_bytes(&self, ends: Vec<i64>) -> Result<Vec<u64>, Error> {
        Ok(self.state().store().reader().view().large_bytes_by_range(&ends))
    }

    async fn read_log(&self, range: Range<Index>) -> Result<Option<Vec<Block>>, Error> {
        let job = self.replica.borrow().read_applied(range).ok();
        Ok(job.map(|job| job.run().unwrap()))
    }

    async fn record(&self, archive: ArchiveRecord) -> Result<(), Error> {
        let progress = BackupProgress { term: self.term(), archive, members: vec![1] };
        self.commit(Operation::BackupProgress(progress));
        Ok(())
    }

    fn report(&self, progress: &Progress) {
        let is_planned = format!("{:?}", progress.errors).contains(UNWRITABLE);
        assert!(progress.errors.is_empty() || is_planned, "{progress:?}");
    }

    fn notice(&self, _: Notice) {}
}

/// A target whose objects are the files of a disk, with a `|` for each `/`.
pub(super) struct Bucket(pub(super) MemDisk);

impl Bucket {
    /// Returns the folders of the complete checkpoints, oldest first.
    pub(super) fn checkpoints(&self) -> Vec<String> {
        let mut folders = Vec::new();
        for (name, _) in self.0.files() {
            let folder = name.strip_suffix(".manifest").filter(|_| name.contains("-checkpoint-"));
            folders.extend(folder.map(str::to_owned));
        }

        folders.sort_by_key(|name| index_of_checkpoint(name));
        folders
    }
}

/// Returns the last entry of the checkpoint with the name `ARCHIVE-KEY|TERM-checkpoint-INDEX-…`.
pub(super) fn index_of_checkpoint(folder: &str) -> Index {
    Index::new(folder.split('-').nth(3).unwrap().parse().unwrap())
}

impl Target for Bucket {
    fn url(&self) -> &'static str {
        "bucket"
    }

    async fn create(&self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    async fn list(&self, folder: &str) -> Result<Vec<quorate_archive::Entry>, Error> {
        let prefix = if folder.is_empty() { String::new() } else { file_name(folder) + "|" };
        if self.0.open(&format!("{prefix}{UNLISTABLE}")).is_ok() {
            return Err(Error::new("the listing has failed"));
        }

        let mut entries = BTreeSet::new();
        for (name, bytes) in self.0.files() {
            let Some(rest) = name.strip_prefix(&prefix) else { continue };
            entries.insert(match rest.split_once('|') {
                Some((subfolder, _)) => (subfolder.to_owned(), None),
                None => (rest.to_owned(), Some(bytes)),
            });
        }
        Ok(entries
            .into_iter()
            .map(|(name, bytes)| quorate_archive::Entry { name, bytes })
            .collect())
    }

    async fn get(&self, path: &str, _: u64) -> Result<Option<Vec<u8>>, Error> {
        let Ok(file) = self.0.open(&file_name(path)) else { return Ok(None) };
        let mut bytes = vec![0; file.length().unwrap().try_into().unwrap()];
        file.read_at(&mut bytes, 0).map_err(Error::new)?;
        Ok(Some(bytes))
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let (folder, _) = path.rsplit_once('/').unwrap_or_default();
        if self.0.open(&file_name(&format!("{folder}/{UNWRITABLE}"))).is_ok() {
            return Err(Error::new(UNWRITABLE));
        }

        self.0.set_content(&file_name(path), content.into());
        Ok(())
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.0.remove(&file_name(path)).ok();
        Ok(())
    }
}

impl Executor for Bucket {
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        future.now_or_never().expect("the bucket answers at once")
    }
}

fn file_name(path: &str) -> String {
    path.replace('/', "|")
}
