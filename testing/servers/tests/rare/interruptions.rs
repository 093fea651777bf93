//! Each step of a member's life is stopped at each of its file operations, and is then repeated.
//!
//! By default, the tests take a sample of the operations. `QUORATE_TEST_EVERY_OPERATION=1` selects
//! all of them, each with every kind of stop.

use std::path::PathBuf;
use std::{env, fs};

use quorate_backup::data_dir::{WAL, files};
use quorate_backup::{Backup, Consent, HashCheck, Restore, RestoreOptions};
use quorate_client::{
    CompactOptions, DeleteOptions, MemberAddOptions, MemberListOptions, PutOptions, RangeOptions,
    SnapshotFormat,
};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{print_line, wait_for};
use quorate_log::{Choices, MemDisk};
use quorate_node::Halted;
use quorate_node::internal::Platform;
use quorate_server::{InitialRestore, ServerConfig};
use quorate_servers::values::value;
use quorate_servers::{Cluster, Member, logs};
use tokio::time::timeout;

/// The distance between two sampled operations. It shares no factor with the number of [`STOPS`].
const SAMPLE_DISTANCE: usize = 7;

const STOPS: [Stop; 3] = [Stop::Kill, Stop::PowerLoss, Stop::TornWrites];

/// The keys of each cluster that has data. Their values are large enough for a value file.
const KEYS: u64 = 3;

const BACKUP_FILE: &str = "backup";

/// The peer URL of the first member, which is the one that is stopped.
const URL: &str = "http://127.0.0.1:1";

/// The log that `etcdutl snapshot restore` writes for that member, up to its hard state.
const ETCD_LOG: &[u8] = include_bytes!("restored.wal");

#[derive(Clone, Copy, Debug)]
enum Stop {
    /// All writes survive, but they are still not synced.
    Kill,
    /// Only synced data survives.
    PowerLoss,
    /// Some of the unsynced sectors and names survive.
    TornWrites,
}

/// The operator's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    /// A start of a cluster without data.
    Found,
    Start,
    /// A start on a directory of etcd.
    Import,
    /// A start with `--force-new-cluster`.
    Force,
    /// `quorate snapshot restore`. Only after its success does the member start.
    Restore,
    /// The removal of the running member, its addition, and the restart by its supervisor.
    RemoveAndAdd,
}

#[tokio::test(start_paused = true)]
async fn founding() {
    for size in [1, 2] {
        sweep(new_cluster(size), Command::Found).await;
    }
}

#[tokio::test(start_paused = true)]
async fn joining_from_the_log() {
    sweep(with_newcomer(filled(2).await).await, Command::Start).await;
}

#[tokio::test(start_paused = true)]
async fn joining_from_a_snapshot() {
    sweep(with_newcomer(restored(2).await).await, Command::Start).await;
}

#[tokio::test(start_paused = true)]
async fn rejoining_with_an_empty_disk() {
    for state in ["new", "existing"] {
        let mut cluster = restored(3).await;
        cluster.members[0].lose_disk().await;
        cluster.members[0].flags.push(format!("--initial-cluster-state={state}"));
        sweep(cluster, Command::Start).await;
    }
}

#[tokio::test(start_paused = true)]
async fn installing_a_snapshot_over_older_data() {
    let flags = ["--snapshot-log-bytes=2000000", "--snapshot-trailing-bytes=0"];
    let mut cluster = restored(3).await.with_flags(&flags);
    cluster.restart_all().await;
    cluster.members[0].stop().await;

    // The log is compacted by segments of 64 MiB. The snapshot should have little of that.
    let client = cluster.members[1].client(WAIT_MAX);
    for _ in 0..75 {
        client.put("filler", vec![1; 1_000_000], PutOptions::new()).await.unwrap();
        let deleted = client.delete("filler", DeleteOptions::new()).await.unwrap();
        client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    }

    sweep(cluster, Command::Start).await;
    assert!(logs::text().contains("installed"), "the member has caught up from the log");
}

#[tokio::test(start_paused = true)]
async fn restoring_into_a_new_directory() {
    sweep(lost_with_backup(1, SnapshotFormat::Native).await, Command::Restore).await;
}

#[tokio::test(start_paused = true)]
async fn restoring_over_a_blank_log() {
    let mut cluster = lost_with_backup(1, SnapshotFormat::Native).await;
    cluster.members[0].start().await;
    sweep(cluster, Command::Restore).await;
}

#[tokio::test(start_paused = true)]
async fn restoring_at_the_first_start() {
    let mut cluster = lost_with_backup(2, SnapshotFormat::Native).await;
    restore(&cluster.members[1]).unwrap();

    cluster.members[0].configure = set_initial_restore;
    sweep(cluster, Command::Start).await;
}

#[tokio::test(start_paused = true)]
async fn discarding_an_obsolete_restore() {
    let mut cluster = restored(3).await;
    halt_all(&mut cluster).await;

    let member = &mut cluster.members[0];
    member.lose_disk().await;
    member.configure = set_initial_restore;
    member.start().await;
    sweep(cluster, Command::Start).await;
}

#[tokio::test(start_paused = true)]
async fn importing_from_etcd() {
    let cluster = lost_with_backup(1, SnapshotFormat::Etcd).await;
    let member = &cluster.members[0];
    let database = files(&member.data_dir);
    let snap = database.parent().unwrap();
    let wal_dir = member.data_dir.join(WAL);

    // The import reads etcd's files by their paths. It changes only the disk in memory.
    fs::create_dir_all(snap).and(fs::create_dir_all(&wal_dir)).unwrap();
    fs::copy(backup_path(member), &database).unwrap();
    fs::write(wal_dir.join("0.wal"), ETCD_LOG).unwrap();
    member.platform.create_dir(snap).unwrap().set_content("db", Vec::new());

    sweep(cluster, Command::Import).await;
}

#[tokio::test(start_paused = true)]
async fn forcing_a_new_cluster() {
    let mut cluster = filled(2).await;
    halt_all(&mut cluster).await;
    cluster.members.truncate(1);
    cluster.members[0].configure = |config| config.node.force_new_cluster = true;
    sweep(cluster, Command::Force).await;
}

#[tokio::test(start_paused = true)]
async fn forcing_a_second_cluster_on_one_of_two_voters() {
    let mut cluster = filled(2).await;
    halt_all(&mut cluster).await;
    let [first, second] = &mut cluster.members[..] else { unreachable!() };
    first.configure = |config| config.node.force_new_cluster = true;
    serve(first).await.unwrap();

    second.lose_disk().await;
    second.flags.push("--initial-cluster-state=existing".to_owned());
    let urls = second.config().node.urls;
    first.client(WAIT_MAX).member_add(&urls, MemberAddOptions::new()).await.unwrap();
    serve(second).await.unwrap();

    halt_all(&mut cluster).await;
    cluster.members.truncate(1);
    sweep(cluster, Command::Force).await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_and_the_return() {
    let cluster = restored(3).await.with_flags(&["--wait-if-removed"]);
    sweep(cluster, Command::RemoveAndAdd).await;
}

fn new_cluster(size: usize) -> Cluster {
    let timers = ["--heartbeat-interval=20", "--election-timeout=200"];
    Cluster::new(size).with_flags(&timers).with_flags(&["--strict-reconfig-check=false"])
}

/// Starts a cluster whose log has the keys.
async fn filled(size: usize) -> Cluster {
    let mut cluster = new_cluster(size);
    cluster.start_all().await;
    for number in 0..KEYS {
        let key = format!("key/{number}");
        cluster.client(0).put(key, value(number), PutOptions::new()).await.unwrap();
    }
    cluster
}

/// Returns members with empty disks, whose keys are at [`backup_path`].
async fn lost_with_backup(size: usize, format: SnapshotFormat) -> Cluster {
    let mut cluster = filled(size).await;
    let first = &cluster.members[0];
    fs::write(backup_path(first), first.backup(format).await).unwrap();

    for member in &mut cluster.members {
        member.lose_disk().await;
    }
    cluster
}

/// Starts a cluster whose keys are only in checkpoints, so that an empty member needs a download.
async fn restored(size: usize) -> Cluster {
    let mut cluster = lost_with_backup(size, SnapshotFormat::Native).await;
    cluster.members.iter().try_for_each(restore).unwrap();
    cluster.start_all().await;

    assert!(!cluster.members[0].value_files().is_empty());
    cluster
}

/// Replaces the first member with a new one, which has not started yet.
async fn with_newcomer(mut cluster: Cluster) -> Cluster {
    remove_and_add(&mut cluster).await;
    cluster.members[0].lose_disk().await;
    cluster.members[0].flags.push("--initial-cluster-state=existing".to_owned());
    cluster
}

async fn remove_and_add(cluster: &mut Cluster) {
    let client = cluster.members[1].client(WAIT_MAX);
    let removed = &mut cluster.members[0];

    // If the removed member leads and loses its power, the outcome of the call is unknown.
    wait_for("the removal", async || {
        client.member_remove(removed.id).await.ok();
        let members = client.member_list(MemberListOptions::new()).await.ok()?.members;
        members.iter().all(|member| member.id != removed.id).then_some(())
    })
    .await;

    timeout(WAIT_MAX, removed.server().stopped()).await.unwrap();
    removed.halt().await;
    client.member_add(&[URL.to_owned()], MemberAddOptions::new()).await.unwrap();
}

fn backup_path(member: &Member) -> PathBuf {
    member.data_dir.with_file_name(BACKUP_FILE)
}

fn set_initial_restore(config: &mut ServerConfig) {
    let source = config.data_dir.with_file_name(BACKUP_FILE).display().to_string();
    let consent = Consent::CompleteOnly;
    config.start.initial_restore =
        Some(InitialRestore { source, at: None, key_file: None, consent });
}

fn restore(member: &Member) -> Result<(), String> {
    let options = RestoreOptions {
        name: member.name.clone(),
        cluster: member.config().cluster,
        data_dir: member.data_dir.clone(),
        revision_bump: None,
        platform: Platform::Memory(member.platform.clone()),
        consent: Consent::CompleteOnly,
    };
    let restore = Restore::begin(&options).map_err(|error| error.to_string())?;

    let path = backup_path(member);
    let loaded = Backup::load_with(&path, HashCheck::Verify, &restore.scratch(), |file, _| file);
    let backup = loaded.map_err(|error| error.to_string())?;
    restore.finish(backup).map(drop).map_err(|error| error.to_string())
}

async fn halt_all(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.halt().await;
    }
}

/// Interrupts the first member's command after ever more operations, until it needs no further one.
/// Each case begins with the present disks.
async fn sweep(mut cluster: Cluster, command: Command) {
    halt_all(&mut cluster).await;
    let disks = Vec::from_iter(cluster.members.iter().map(|member| member.platform.root.clone()));
    let is_complete = env::var_os("QUORATE_TEST_EVERY_OPERATION").is_some();

    for operations in (0..).step_by(if is_complete { 1 } else { SAMPLE_DISTANCE }) {
        let sampled = [STOPS[operations % STOPS.len()]];
        let mut is_interrupted = false;

        for stop in if is_complete { &STOPS[..] } else { &sampled } {
            cluster.begin_case();
            tracing::info!("the case: {command:?}, with {stop:?} after {operations} operations");
            for (member, disk) in cluster.members.iter_mut().zip(&disks) {
                member.platform.root = disk.fork();
            }

            is_interrupted |= interrupt(&mut cluster, command, operations as u64, *stop).await;
            repeat(&mut cluster.members[0], command).await;
            halt_all(&mut cluster).await;
        }

        if !is_interrupted {
            if is_complete {
                print_line(&format!("{command:?} needs about {operations} operations"));
            }
            return assert_ne!(operations, 0, "the command has not used the disk");
        }
    }
}

/// Runs the command until the disk has done `operations`. Returns false if it has needed fewer.
async fn interrupt(cluster: &mut Cluster, command: Command, operations: u64, stop: Stop) -> bool {
    let disk = cluster.members[0].platform.root.clone();
    if command == Command::RemoveAndAdd {
        cluster.start_all().await;
        disk.cut_power_after(operations);
        remove_and_add(cluster).await;
    } else {
        for peer in &mut cluster.members[1..] {
            peer.start().await;
        }
        disk.cut_power_after(operations);
    }

    let member = &mut cluster.members[0];
    let result = if command == Command::Restore { restore(member) } else { serve(member).await };
    let is_interrupted = !disk.has_power();
    assert!(is_interrupted || result.is_ok(), "{result:?}");

    // No clean shutdown may follow.
    disk.cut_power_after(0);
    member.halt().await;
    member.platform.root = survivor(&disk, stop, operations);
    is_interrupted
}

fn survivor(disk: &MemDisk, stop: Stop, seed: u64) -> MemDisk {
    match stop {
        Stop::Kill => disk.fork(),
        Stop::PowerLoss => disk.crash(&mut Choices::first()),
        Stop::TornWrites => disk.crash(&mut Choices::seeded(seed)),
    }
}

/// Starts a member, and waits until it is ready, has stopped, or has no power.
async fn serve(member: &mut Member) -> Result<(), String> {
    let started = timeout(WAIT_MAX, member.try_start()).await.expect("the start waits for ever");
    started.map_err(|error| error.to_string())?;

    let is_off = async || (!member.platform.root.has_power()).then_some(false);
    let is_ready = tokio::select! {
        is_ready = member.server().ready() => is_ready,
        is_ready = wait_for("the member is ready", is_off) => is_ready,
    };
    if is_ready { Ok(()) } else { Err(member.halt().await.unwrap().to_string()) }
}

/// Repeats the command, and checks that the member is a voter with all data.
async fn repeat(member: &mut Member, command: Command) {
    let earlier_lines = logs::text().len();
    if command == Command::Restore {
        restore(member).unwrap();
    }

    // A member that has not stored its removal learns of it again, and stops for it once more.
    let mut result = serve(member).await;
    if command == Command::RemoveAndAdd && result == Err(Halted::Removed.to_string()) {
        result = serve(member).await;
    }
    result.unwrap();

    let client = member.client(WAIT_MAX);
    let pairs = client.get("key/", RangeOptions::new().prefix()).await.unwrap().kvs;
    let keys = if command == Command::Found { 0 } else { KEYS };
    assert!(pairs.into_iter().map(|pair| pair.value).eq((0..keys).map(value)));

    let put = client.put("later", "", PutOptions::new()).await.unwrap();
    if command == Command::Force {
        assert!(1_000_000_000 < put.header.unwrap().revision, "the revision is raised");
    }

    let members = client.member_list(MemberListOptions::new()).await.unwrap().members;
    assert!(members.iter().all(|member| !member.is_learner), "{members:?}");

    // After an import, the few files that a server opens by their paths still meet etcd's database.
    let is_expected = |line: &str| command == Command::Import && line.contains("Not a directory");

    let log = logs::text().split_off(earlier_lines);
    for line in log.lines().filter(|line| !is_expected(line)) {
        assert!(!["damage", "unusable", "ERROR"].iter().any(|word| line.contains(word)), "{line}");
    }
}
