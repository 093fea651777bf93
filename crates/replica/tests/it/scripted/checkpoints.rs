//! Tests of the schedule, the deltas and the pruning of checkpoints.

use std::ops::ControlFlow;

use quorate_log::{Disk, Fault, OperationKind};
use quorate_raft::EntryId;
use quorate_replica::{Body, CheckpointJob, Notice, Replica, Setup, SnapshotPolicy};

use super::{FULL, Journal, Member, internal, millis, three};

/// The bytes that a command occupies in a delta, in addition to its body.
const OVERHEAD: u64 = 16;

pub(super) fn with(change: impl FnOnce(&mut SnapshotPolicy)) -> Setup {
    let mut setup = three();
    change(&mut setup.snapshots);
    setup
}

/// The size of a small delta's header, metadata, chunk header and footer.
const ENVELOPE: u64 = 128 + 8 + 16 + 64;

/// Returns settings under which each command of [`large`] makes a snapshot due.
fn frequent() -> Setup {
    with(|policy| policy.log_bytes = 10_000)
}

fn large() -> String {
    "x".repeat(10_000)
}

impl Member {
    fn delta_count(&self) -> usize {
        self.replica.deltas().readers().len()
    }

    /// Calls `write` several times, and returns the numbers of the calls that caused a snapshot.
    pub(super) fn snapshots_during(&mut self, count: u64, write: impl Fn(&mut Self)) -> Vec<u64> {
        let causes_snapshot = |_: &u64| {
            let before = self.replica.last_included();
            write(self);
            before != self.replica.last_included()
        };
        (1..=count).filter(causes_snapshot).collect()
    }

    pub(super) fn assert_restorable(&self) {
        let restarted = self.restarted(Journal::default());
        assert!(restarted.notices.is_empty(), "{:?}", restarted.notices);
        assert_eq!(restarted.journal(), self.journal());
    }

    pub(super) fn has_replaced_delta(&mut self) -> bool {
        self.notices.drain(..).any(|notice| matches!(notice, Notice::DeltaReplaced { .. }))
    }

    /// Removes all notices, and returns the number of those about damaged files.
    pub(super) fn damage_notices(&mut self) -> usize {
        let is_damage = |notice: &Notice| matches!(notice, Notice::SnapshotDamaged { .. });
        self.notices.drain(..).filter(is_damage).count()
    }

    /// Flips a bit in the middle of the oldest delta.
    fn damage_delta(&self) {
        let name = &self.files("delta-")[0];
        assert!(self.disk.rot(name, self.file_bytes(name) / 2, 1));
    }

    fn file_bytes(&self, name: &str) -> u64 {
        self.disk.content(name).expect("the file exists").len() as u64
    }
}

#[test]
fn a_checkpoint_writes_only_the_changes() {
    let mut member = Member::follower(three());
    for (body, count, total) in [("one", 1, 3 + OVERHEAD), ("three", 2, 8 + 2 * OVERHEAD)] {
        let expected = member.checkpoint(body);
        let deltas = member.replica.deltas();
        assert_eq!((member.delta_count() as u64, deltas.revision()), (count, count));
        assert_eq!(deltas.bytes(), total);
        let head = member.file_bytes(&member.files("snapshot-").pop().unwrap());
        let Some(Notice::Taken { last_included, bytes, written }) = member.notices.pop() else {
            panic!()
        };
        let files = member.files("delta-");
        let sizes = Vec::from_iter(files.iter().map(|name| member.file_bytes(name) - ENVELOPE));
        let all = sizes.iter().sum::<u64>();
        let new = sizes[sizes.len() - 1];
        assert_eq!((last_included, bytes, written), (expected, head + all, head + new));
        member.assert_restorable();
    }
    member.snapshot();
    assert!(member.notices.is_empty(), "no entry was applied since the last snapshot");

    member.append(&internal(quorate_log::EntryKind::NoOp, &[]));
    member.snapshot();
    let head = member.file_bytes(&member.files("snapshot-").pop().unwrap());
    assert!(matches!(member.notices[..], [Notice::Taken { written, .. }] if written == head));
    assert_eq!(member.delta_count(), 2, "the history has not changed");
}

#[test]
fn deltas_are_compressed() {
    let mut member = Member::follower(three());
    member.checkpoint(&large());
    assert_eq!(member.replica.deltas().bytes(), 10_000 + OVERHEAD);
    assert!(member.file_bytes(&member.files("delta-")[0]) < 1_000);
    member.assert_restorable();
}

#[test]
fn a_base_replaces_only_the_deltas_before_the_compacted_revision() {
    let mut member = Member::follower(with(|policy| policy.deltas_max = 4));
    for body in [&large(), &large(), "compact", "kept"] {
        member.checkpoint(body);
    }
    let kept = member.files("delta-").pop().unwrap();
    member.checkpoint("new");
    assert_eq!(member.delta_count(), 3, "the base, the later delta, and the changes");
    member.assert_restorable();
    member.checkpoint("next");
    let files = member.files("delta-");
    assert!(files.len() == 4 && files.contains(&kept), "{files:?}");
    member.assert_restorable();
}

#[test]
fn a_base_never_has_the_name_of_a_peers_whole_history() {
    let mut member = Member::follower(with(|policy| policy.deltas_max = 4));
    let mut peer = Member::follower(three());

    for body in [&large(), &large(), "compact", "kept", "new"] {
        member.checkpoint(body);
        peer.commit(body);
    }
    assert_eq!(peer.snapshot(), member.replica.last_included());
    assert_eq!(member.delta_count(), 3, "the base, the later delta, and the changes");
    member.assert_restorable();

    // A download would put both into one directory.
    let whole = peer.files("delta-").pop().unwrap();
    assert!(!member.files("delta-").contains(&whole), "{whole}");
}

#[test]
fn small_deltas_are_merged_in_steps_and_large_ones_stay() {
    let mut member = Member::follower(with(|policy| {
        policy.deltas_max = 3;
        policy.part_bytes = 10;
    }));
    for body in [&"x".repeat(100), "a", "b"] {
        member.checkpoint(body);
    }
    let oldest = member.files("delta-").remove(0);
    member.holds_snapshot_jobs = true;
    member.checkpoint("c");
    let mut job = member.checkpoint_jobs.pop().unwrap();
    let mut merge_steps = 0;
    let done = loop {
        assert!(job.is_long());
        merge_steps += u32::from(matches!(&job, CheckpointJob::Write(write) if write.is_merging()));
        match job.step() {
            ControlFlow::Continue(rest) => job = rest,
            ControlFlow::Break(done) => break done,
        }
    };
    member.replica.checkpoint_done(member.now, done);
    member.release_snapshot_jobs();
    assert_eq!((merge_steps, member.delta_count()), (6, 2), "51 bytes are copied, 10 at a time");
    assert_eq!(member.files("delta-").len(), 4, "the older snapshot lists the merged deltas");
    member.checkpoint("d");
    assert_eq!((member.files("delta-").len(), member.files("snapshot-").len()), (3, 2));
    assert_eq!(member.files("delta-")[0], oldest);
    member.assert_restorable();
}

#[test]
fn the_history_is_rewritten_if_it_is_mostly_obsolete_or_cannot_be_continued() {
    // After `clear`, the limit is twice the 21 bytes that remain, plus a quarter of `log_bytes`.
    for (stored, body, count) in [(1042, "clear", 2), (1043, "clear", 1), (100, "forget", 1)] {
        let mut member = Member::follower(with(|policy| policy.log_bytes = 4000));
        member.checkpoint(&"x".repeat(stored - 16));
        member.checkpoint(body);
        assert_eq!(member.delta_count(), count, "{body} after {stored} bytes");
        member.assert_restorable();
    }
}

#[test]
fn deltas_are_verified_once_per_interval_and_replaced_if_damaged() {
    let mut member = Member::follower(frequent());
    member.commit(&large());
    member.damage_delta();
    member.replica.deltas().verify().unwrap_err();
    member.checkpoint("a");
    assert!(!member.has_replaced_delta(), "the last verification is recent");
    member.commit(&large());
    assert!(member.has_replaced_delta());
    member.replica.deltas().verify().unwrap();
    member.assert_restorable();
}

/// A pass has one step for each of the three files, newest delta first.
#[test]
fn an_idle_member_verifies_and_repairs_its_checkpoint_on_a_timer() {
    type Fault = fn(&Member);
    let faults: [(Fault, u64); 4] = [
        (|member| member.disk.remove(&member.files("delta-")[1]).unwrap(), 1000),
        (Member::damage_delta, 1100),
        (|member| assert!(member.disk.rot(&member.files("snapshot-")[1], 130, 1)), 1200),
        (|member| member.disk.remove(&member.files("snapshot-")[1]).unwrap(), 1200),
    ];
    for (damage, expected) in faults {
        let mut member = Member::follower(with(|policy| policy.verify_interval = millis(1000)));
        member.checkpoint(&large());
        let last_included = member.checkpoint("a");
        assert_eq!(member.times(1200, |member| 0 < member.damage_notices()), []);
        damage(&member);
        assert_eq!(member.times(3000, |member| 0 < member.damage_notices()), [expected]);
        assert_eq!((member.replica.last_included(), member.delta_count()), (last_included, 1));
        member.assert_restorable();
    }
}

#[test]
fn a_sole_member_wakes_up_to_verify_a_large_delta_in_steps() {
    let mut member = Member::leader(crate::setup([1]));
    let hashes = (0_u32..1 << 16).map(|number| quorate_codec::fnv1a(number.to_le_bytes()));
    let bytes = hashes.flat_map(|hash| (hash ^ hash >> 29).wrapping_mul(hash).to_le_bytes());
    let incompressible = String::from_iter(bytes.map(|byte| char::from(byte & 0x7f))).repeat(2);
    for _ in 0..18 {
        member.write(&incompressible, &[]);
    }
    member.snapshot();
    member.damage_delta();
    for (time, notices) in [(3_600_000, 0), (100, 1)] {
        let before = member.now;
        member.expire();
        assert_eq!((member.now.since(before), member.damage_notices()), (millis(time), notices));
    }
    member.replica.deltas().verify().unwrap();
}

#[test]
fn a_failed_checkpoint_causes_a_rewrite_unless_the_disk_was_full() {
    for (fault, count) in [(Fault::Io, 1), (Fault::Full, 2)] {
        let mut member = Member::follower(three());
        let first = member.checkpoint("a");
        // The new delta is written, but the snapshot file is not.
        member.disk.fail(OperationKind::Create, 1, fault);
        assert_eq!(member.checkpoint("b"), first);
        assert!(matches!(member.notices.last(), Some(Notice::NotTaken { .. })));
        assert_eq!(member.files("delta-").len(), 1, "the unlisted delta is removed");
        member.checkpoint("c");
        assert_eq!(member.delta_count(), count);
        member.checkpoint("d");
        assert_eq!(member.delta_count(), count + 1);
    }
}

#[test]
fn a_missing_delta_makes_a_member_start_from_the_older_checkpoint() {
    let mut member = Member::follower(three());
    let older = member.checkpoint("a");
    member.checkpoint("b");
    member.disk.remove(&member.files("delta-")[1]).unwrap();
    let restarted = member.restarted(Journal::default());
    assert!(matches!(restarted.notices[..], [Notice::SnapshotUnusable { .. }]));
    assert_eq!(restarted.replica.applied(), older);
}

#[test]
fn a_restart_removes_the_snapshots_that_a_failed_prune_left() {
    let mut member = Member::follower(three());
    member.disk.fail_always(OperationKind::Remove, Fault::Io);
    for count in 1..=4 {
        member.checkpoint("a");
        let mut names = member.files("snapshot-");
        assert_eq!(names.len(), count);
        assert_eq!(matches!(member.notices.pop(), Some(Notice::NotPruned { .. })), 2 < count);
        let kept = member.restarted(Journal::default()).files("snapshot-");
        assert_eq!(kept, names.split_off(count.saturating_sub(2)));
    }
}

#[test]
fn the_interval_is_at_least_half_of_the_snapshot_file() {
    let commit = |member: &mut Member| member.commit(&"x".repeat(3000));
    assert_eq!(Member::follower(three()).snapshots_during(8, commit), []);
    let mut member = Member::follower(frequent());
    assert_eq!(member.snapshots_during(8, commit), [4, 8]);
    member.checkpoint("pad");
    assert_eq!(member.snapshots_during(14, commit), [7, 14]);
}

#[test]
fn the_log_keeps_the_trailing_bytes_and_the_entries_after_the_older_snapshot() {
    for (setup, base) in [(three(), 0), (with(|policy| policy.trailing_bytes = 0), 4)] {
        let mut member = Member::follower(setup);
        for _ in 0..4 {
            // Each command fills a segment of the log.
            member.checkpoint(&large());
        }
        assert_eq!(member.replica.log().base().index.value(), base);
        assert_eq!(member.replica.raft().base(), member.replica.log().base());
    }
}

/// The limit is six times the larger of 10,000 bytes and half of the newest checkpoint.
#[test]
fn snapshots_wait_for_a_lagging_peer_until_the_log_reaches_its_limit() {
    let mut member = Member::leader(frequent());
    assert_eq!(member.snapshots_during(3, |member| member.write(&large(), &[3, 2])), [1, 2, 3]);
    let mut member = Member::leader(frequent());
    assert_eq!(member.snapshots_during(21, |member| member.write(&large(), &[2])), [1, 6, 20]);
}

#[test]
fn snapshots_do_not_wait_for_a_peer_that_is_silent_stuck_or_full() {
    let delay = |prepare: fn(&mut Member)| {
        let mut member = Member::leader(frequent());
        assert_eq!(member.snapshots_during(2, |member| member.write(&large(), &[2])), [1]);
        let first = member.replica.last_included();
        prepare(&mut member);
        member.time_until(|member| member.replica.last_included() != first)
    };
    assert_eq!(delay(|member| member.responsive = vec![2]), Some(100));
    assert_eq!(delay(|_| {}), Some(3000));
    assert_eq!(delay(|member| member.receive(3, FULL)), Some(1));
}

#[test]
fn a_snapshot_waits_while_a_peer_fetches_the_one_that_it_would_remove() {
    let delay = |choose: fn([EntryId; 2]) -> EntryId| {
        let mut member = Member::follower(frequent());
        let points = [member.checkpoint("a"), member.checkpoint("b")];
        member.receive(
            3,
            Body::SnapshotRequest {
                last_included: choose(points),
                delta: 0,
                offset: 0,
                accepts_damage: false,
            },
        );
        member.commit(&large());
        member.time_until(|member| member.replica.last_included() != points[1])
    };
    assert_eq!(delay(|[older, _]| older), Some(3000));
    assert_eq!(delay(|[_, newest]| newest), Some(1));
}

impl Member {
    /// Commits a command whose job needs this time.
    fn commit_slowly(&mut self, milliseconds: u64) {
        self.holds_apply_job = true;
        self.commit("long");
        self.wait(milliseconds);
        self.release_apply_job();
    }
}

#[test]
fn the_work_of_small_commands_makes_a_snapshot_due() {
    let mut member = Member::follower(with(|policy| policy.apply_time = millis(100)));
    let write = |member: &mut Member| {
        member.wait(200);
        member.commit_slowly(40);
    };
    assert_eq!(member.snapshots_during(7, write), [3, 6]);
}

#[test]
fn an_old_entry_makes_a_snapshot_due_and_an_idle_member_takes_none() {
    let mut member = Member::follower(with(|policy| policy.entry_age = millis(500)));
    let wait = |member: &mut Member| member.wait(100);
    assert_eq!(member.snapshots_during(20, wait), [5]);
    member.commit("a");
    assert_eq!(member.snapshots_during(20, wait), [5]);
}

#[test]
fn an_entry_after_a_failed_snapshot_soon_makes_another_one_due() {
    let mut member = Member::follower(with(|policy| policy.entry_age = millis(10_000)));
    member.disk.fail(OperationKind::Create, 0, Fault::Full);
    member.replica.take_snapshot();
    member.settle();

    let wait = |member: &mut Member| member.wait(100);
    assert_eq!(member.snapshots_during(8, wait), [0; 0]);
    member.commit("a");
    assert_eq!(member.snapshots_during(8, wait), [5]);
}

#[test]
fn an_entry_during_a_failing_snapshot_soon_makes_another_one_due() {
    let mut member = Member::follower(with(|policy| policy.entry_age = millis(10_000)));
    member.holds_snapshot_jobs = true;
    member.replica.take_snapshot();
    member.settle();
    member.commit("a");

    member.disk.fail(OperationKind::Create, 0, Fault::Full);
    member.release_snapshot_jobs();
    assert_eq!(member.snapshots_during(8, |member| member.wait(100)), [5]);
}

#[test]
fn a_start_without_enough_file_descriptors_fails_and_reports_no_damage() {
    let member = with_replaced_delta();

    for descriptors in 0..30 {
        let disk = member.disk.fork();
        disk.fail(OperationKind::Open, descriptors, Fault::Descriptors);

        match Replica::open(with_small_log(), disk, Journal::default(), member.now) {
            Ok((replica, notices)) => {
                assert!(notices.is_empty(), "{notices:?}");
                assert!(replica.has_replaced_files(member.now), "the older checkpoint is open");
            }
            Err(error) => assert!(error.to_string().contains("limit of open files"), "{error}"),
        }
    }
}

#[test]
fn a_lack_of_file_descriptors_is_no_damage_for_a_running_member() {
    let mut member = Member::follower(with(|policy| policy.verify_interval = millis(1000)));
    member.checkpoint(&large());

    member.disk.fail(OperationKind::Open, 0, Fault::Descriptors);
    assert_eq!(member.times(3000, |member| 0 < member.damage_notices()), []);

    member.commit("a");
    member.disk.fail(OperationKind::Open, 0, Fault::Descriptors);
    member.snapshot();
    assert!(!member.has_replaced_delta());
    member.assert_restorable();
}

/// Returns settings under which even a small delta justifies a further checkpoint.
fn with_small_log() -> Setup {
    with(|policy| policy.log_bytes = 1000)
}

/// Returns a member whose older checkpoint has a delta that the newest one has replaced.
fn with_replaced_delta() -> Member {
    let mut member = Member::follower(with_small_log());
    member.checkpoint("a");
    member.checkpoint("b");
    assert!(!member.replica.has_replaced_files(member.now));

    member.checkpoint("forget");
    member
}

#[test]
fn replaced_files_are_reported_until_a_further_checkpoint_removes_them() {
    let mut member = with_replaced_delta();
    assert!(member.replica.has_replaced_files(member.now));

    member.checkpoint("c");
    assert!(!member.replica.has_replaced_files(member.now));
}

#[test]
fn a_sole_member_wakes_for_the_age_of_its_entries() {
    let mut setup = crate::setup([1]);
    setup.snapshots.entry_age = millis(500);
    let mut member = Member::open(setup, quorate_log::MemDisk::new(), Journal::default());
    member.settle();
    for _ in 0..10 {
        if member.replica.last_included() == EntryId::ZERO {
            member.expire();
        }
    }
    assert_eq!(member.replica.last_included(), member.replica.applied());
    assert!(member.now.since_epoch() < millis(1000), "{:?}", member.now);
}

#[test]
fn a_clean_stop_takes_a_snapshot_only_after_many_bytes_or_much_work() {
    for (body, milliseconds, is_long) in [("a", 100, false), ("a", 200, true), (&large(), 0, true)]
    {
        let mut member = Member::follower(with(|policy| policy.log_bytes = 200_000));
        member.commit(body);
        member.commit_slowly(milliseconds);
        member.holds_snapshot_jobs = true;
        member.replica.prepare_stop();
        member.settle();
        assert_eq!(member.replica.is_taking_snapshot(), is_long);
        member.release_snapshot_jobs();
        assert!(!member.replica.is_taking_snapshot());
        assert_eq!(member.replica.last_included() == member.replica.applied(), is_long);
    }
}

#[test]
fn commands_wait_for_a_checkpoint_that_retains_too_much() {
    let mut member = Member::follower(three());
    member.holds_snapshot_jobs = true;
    member.checkpoint("a");
    member.commit("retain");
    member.commit("b");
    assert_eq!(member.journal().revision, 2);
    member.release_snapshot_jobs();
    assert_eq!(member.journal().revision, 3);
}
