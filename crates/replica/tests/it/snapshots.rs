//! Tests of snapshot retention and log compaction.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Disk, MemDisk};
use quorate_raft::{EntryId, Index, Instant, NodeId};
use quorate_replica::{
    Body, Command, HistoryId, Notice, OpenError, PeerMessage, RawStateMachine, Replica, ReplyMode,
    Setup, SnapshotPolicy, WriteSnapshot,
};

use crate::{ELECTION_TIMEOUT, setup};

/// The minimum bytes of entries between two snapshots.
const LOG_BYTES: u64 = 10_000;

/// The size of a snapshot's body, which spans several chunks of the file.
const BODY_BYTES: usize = 100_000;

/// A state machine that adds up the lengths of all commands.
#[derive(Debug, Default)]
struct Sum(u64);

impl RawStateMachine for Sum {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<()>) {
        self.0 += commands.iter().map(|command| command.body.len() as u64).sum::<u64>();
        let waiting = commands.iter().filter(|command| command.reply_mode == ReplyMode::Reply);
        replies.extend(waiting.map(|_| ()));
    }

    fn snapshot(&self) -> WriteSnapshot {
        let mut body = vec![0; BODY_BYTES];
        body[..8].copy_from_slice(&self.0.to_le_bytes());
        Box::new(move |out| out.write_all(&body))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut body = Vec::new();
        from.read_to_end(&mut body)?;
        let (sum, _) = body.split_first_chunk().expect("a snapshot is whole");
        self.0 = u64::from_le_bytes(*sum);
        Ok(())
    }
}

/// The only member of a cluster.
struct Member {
    replica: Replica<MemDisk, Sum>,
    now: Instant,
    notices: Vec<Notice>,
}

/// The source of unique incarnation ids.
static INCARNATIONS: AtomicU64 = AtomicU64::new(1);

fn only_member() -> Setup {
    let snapshots = SnapshotPolicy {
        log_bytes: LOG_BYTES,
        trailing_bytes: 0,
        part_bytes: 1000,
        deltas_max: 4,
        ..SnapshotPolicy::default()
    };
    Setup { snapshots, incarnation: INCARNATIONS.fetch_add(1, Ordering::Relaxed), ..setup([1]) }
}

impl Member {
    /// Starts the member, and waits until it leads.
    fn open(disk: &MemDisk) -> Result<Self, OpenError> {
        let now = Instant::default();
        let (replica, notices) = Replica::open(only_member(), disk.clone(), Sum::default(), now)?;
        let mut member = Self { replica, now, notices };
        member.wait(3 * ELECTION_TIMEOUT);
        assert!(member.replica.raft().is_leader());
        Ok(member)
    }

    fn wait(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
        self.replica.timeout(self.now);
        self.settle();
    }

    /// Runs all pending work. For each part that was sent, returns the last entry of its snapshot.
    fn settle(&mut self) -> Vec<EntryId> {
        let mut parts = Vec::new();
        loop {
            let effects = self.replica.poll_blocking(self.now).expect("the log can be read");
            self.notices.extend(effects.notices);
            for message in effects.messages {
                if let Body::SnapshotChunk(chunk) = message.body {
                    parts.push(chunk.last_included);
                }
            }
            let is_idle = effects.job.is_none() && effects.checkpoint_jobs.is_empty();
            if let Some(job) = effects.job {
                self.replica.synced(self.now, job.run().expect("the disk works"));
            }
            for job in effects.checkpoint_jobs {
                self.replica.checkpoint_done(self.now, job.run());
            }
            if is_idle && !effects.more {
                return parts;
            }
        }
    }

    /// Writes `count` commands of 1,000 bytes each.
    fn write_kilobytes(&mut self, count: u64) {
        for _ in 0..count {
            let command = Bytes::from(vec![7; 1000]);
            self.replica.enqueue(self.now, [command]).expect("the proposal is accepted");
            self.settle();
        }
    }

    /// Requests a part of a snapshot, as a peer would. Returns the last entry of the snapshot in
    /// the response, which is the newest one if the requested snapshot does not exist.
    fn request_part(&mut self, last_included: EntryId) -> EntryId {
        let from = NodeId::new(2);
        let to = NodeId::new(1);
        let term = self.replica.raft().term();
        let body =
            Body::SnapshotRequest { delta: 0, last_included, offset: 0, accepts_damage: false };
        self.replica
            .receive(self.now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });

        let parts = self.settle();
        assert_eq!(parts.len(), 1, "each request has an answer");
        parts[0]
    }

    fn sum(&self) -> u64 {
        self.replica.machine().expect("no job runs").0
    }

    fn stop(self) {
        self.replica.into_log().close().expect("the disk works");
    }
}

/// Returns the names of the snapshot files, oldest first.
fn snapshots(disk: &MemDisk) -> Vec<String> {
    let mut names = disk.list().expect("a list");
    names.retain(|name| name.ends_with(".snap"));
    names.sort();
    names
}

/// Corrupts a byte in the middle of a snapshot's body.
fn damage(disk: &MemDisk, name: &str) {
    let is_damaged = disk.rot(name, BODY_BYTES as u64 / 2, 1);
    assert!(is_damaged, "{name} is too short");
}

#[test]
fn a_damaged_snapshot_costs_a_replay_and_no_data() {
    let disk = MemDisk::new();
    let mut member = Member::open(&disk).expect("a new member");
    // A snapshot is due after every 50 kilobytes of entries, which is half the size of a snapshot.
    member.write_kilobytes(230);
    let sum = member.sum();
    member.stop();
    let kept = snapshots(&disk);
    assert_eq!(kept.len(), 2, "{kept:?}");

    damage(&disk, &kept[1]);
    let member = Member::open(&disk).expect("the log reaches back to the older snapshot");
    let is_named = |notice: &Notice| notice.to_string().contains(&kept[1]);
    assert!(member.notices.iter().any(is_named), "{:?}", member.notices);
    assert_eq!(member.sum(), sum);
    member.stop();

    // The next snapshots replace the damaged one.
    let mut member = Member::open(&disk).expect("the member starts again");
    member.write_kilobytes(110);
    let sum = member.sum();
    member.stop();
    let kept = snapshots(&disk);
    assert_eq!(kept.len(), 2, "{kept:?}");

    let member = Member::open(&disk).expect("both snapshots are intact");
    assert!(!member.notices.iter().any(Notice::is_warning), "{:?}", member.notices);
    assert_eq!(member.sum(), sum);
}

/// The first snapshot does not compact the log. If that snapshot is damaged, the member recovers by
/// replaying the whole log.
#[test]
fn the_whole_log_stays_until_there_are_two_snapshots() {
    let disk = MemDisk::new();
    let mut member = Member::open(&disk).expect("a new member");
    member.write_kilobytes(40);
    let sum = member.sum();
    member.stop();

    let kept = snapshots(&disk);
    assert_eq!(kept.len(), 1, "{kept:?}");

    damage(&disk, &kept[0]);
    let member = Member::open(&disk).expect("the log is whole");
    assert_eq!(member.sum(), sum);
}

/// If both snapshots are damaged and there is no peer, startup fails. Otherwise the member would
/// accept writes and never reply.
#[test]
fn the_only_member_does_not_start_without_its_state() {
    let disk = MemDisk::new();
    let mut member = Member::open(&disk).expect("a new member");
    member.write_kilobytes(230);
    member.stop();

    let kept = snapshots(&disk);
    for name in &kept {
        damage(&disk, name);
    }
    let error = Member::open(&disk).err().expect("there is no state").to_string();

    assert!(error.contains(&kept[1]), "{error}");
    assert!(error.contains("offset"), "{error}");
    assert!(error.contains("restore a backup"), "{error}");
}

/// While a peer fetches a snapshot, that snapshot and the entries after it are kept. Otherwise a
/// transfer that lasts longer than the time between two snapshots would never end.
#[test]
fn a_snapshot_and_its_later_entries_are_kept_while_a_peer_fetches_it() {
    let mut member = Member::open(&MemDisk::new()).expect("a new member");
    member.write_kilobytes(120);
    let last_included = member.replica.last_included();
    let served = member.request_part(EntryId::ZERO);
    assert_eq!(served, last_included);

    // The peer keeps fetching during four intervals between snapshots.
    for _ in 0..200 {
        member.write_kilobytes(1);
        let served = member.request_part(last_included);
        assert_eq!(served, last_included);
    }
    assert!(last_included < member.replica.last_included(), "a newer one was taken");
    assert!(member.replica.log().base().index <= last_included.index);

    // Once the peer stops requesting parts, the snapshot is removed and the log is compacted.
    member.wait(40 * ELECTION_TIMEOUT);
    member.write_kilobytes(60);
    let served = member.request_part(last_included);
    assert_eq!(served, member.replica.last_included());
    assert!(last_included.index < member.replica.log().base().index);
}

/// A member that never stops fetching does not fill the disk.
#[test]
fn the_log_stays_bounded_while_a_peer_keeps_fetching() {
    let mut member = Member::open(&MemDisk::new()).expect("a new member");
    member.write_kilobytes(120);

    let mut log_bytes_peak = 0;
    for _ in 0..1000 {
        member.write_kilobytes(1);
        member.request_part(EntryId::ZERO);
        member.request_part(member.replica.last_included());

        let log = member.replica.log();
        let (_, log_bytes) = log.fit(log.base().index.next(), u64::MAX, u64::MAX);
        log_bytes_peak = log_bytes_peak.max(log_bytes);
    }

    // Snapshots wait for a peer until the log is six intervals long. One more is a margin.
    let interval = BODY_BYTES as u64 / 2;
    assert!(log_bytes_peak <= 7 * interval, "{log_bytes_peak}");
    assert!(Index::new(500) < member.replica.log().base().index);
}
