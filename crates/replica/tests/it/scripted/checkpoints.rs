//! Tests of the schedule, the deltas and the pruning of checkpoints.

use std::ops::ControlFlow;

use quorate_log::{Disk, Fault, OperationKind};
use quorate_raft::EntryId;
use quorate_replica::{Body, CheckpointJob, Notice, Replica, Setup, SnapshotPolicy};

use super::{DISK_FULL, Journal, Member, TIMEOUT_MILLIS, internal, millis, three_voters};

/// The bytes that a command occupies in a delta, in addition to its body.
const COMMAND_OVERHEAD_BYTES: u64 = 16;

/// Returns the settings for three voters, after `change` has edited their snapshot policy.
pub(super) fn with_policy(change: impl FnOnce(&mut SnapshotPolicy)) -> Setup {
    let mut setup = three_voters();
    change(&mut setup.snapshots);
    setup
}

/// The size of a small delta's header, metadata, chunk header and footer.
const DELTA_OVERHEAD_BYTES: u64 = 128 + 8 + 16 + 64;

/// Returns settings under which each command of [`large_command`] makes a snapshot due.
fn frequent_snapshots() -> Setup {
    with_policy(|policy| policy.log_bytes = 10_000)
}

fn large_command() -> String {
    "x".repeat(10_000)
}

impl Member {
    fn delta_count(&self) -> usize {
        self.replica.deltas().readers().len()
    }

    /// Calls `write` `count` times. Returns the calls that caused a snapshot, numbered from 1.
    pub(super) fn snapshots_during(&mut self, count: u64, write: impl Fn(&mut Self)) -> Vec<u64> {
        let causes_snapshot = |_: &u64| {
            let before = self.replica.last_included();
            write(self);
            before != self.replica.last_included()
        };
        (1..=count).filter(causes_snapshot).collect()
    }

    /// Checks that a restart restores the current state, and finds no damage.
    pub(super) fn assert_restorable(&self) {
        let restarted = self.restarted(Journal::default());
        assert!(restarted.notices.is_empty(), "{:?}", restarted.notices);
        assert_eq!(restarted.journal(), self.journal());
    }

    /// Removes all notices, and returns whether one reports the replacement of a damaged delta.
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
        self.flip_bit(name, self.file_bytes(name) / 2);
    }

    /// Returns the size of the newest snapshot file, without its deltas.
    fn head_bytes(&self) -> u64 {
        let name = self.files("snapshot-").pop().expect("there is a snapshot");
        self.file_bytes(&name)
    }
}

#[test]
fn a_checkpoint_writes_only_the_changes() {
    let mut member = Member::follower(three_voters());
    let mut history_bytes = 0;

    for (count, body) in (1..).zip(["one", "three"]) {
        let last_entry = member.checkpoint(body);
        history_bytes += body.len() as u64 + COMMAND_OVERHEAD_BYTES;

        // Each checkpoint adds one delta, which contains only the new command.
        assert_eq!(member.delta_count() as u64, count);
        assert_eq!(member.replica.deltas().revision(), count);
        assert_eq!(member.replica.deltas().bytes(), history_bytes);

        // The reported size includes all deltas, but the written bytes only the newest one.
        let Some(Notice::Taken { last_included, bytes, written }) = member.notices.pop() else {
            panic!("the checkpoint is not reported")
        };
        let payload_bytes = |name: &String| member.file_bytes(name) - DELTA_OVERHEAD_BYTES;
        let delta_bytes = Vec::from_iter(member.files("delta-").iter().map(payload_bytes));
        assert_eq!(last_included, last_entry);
        assert_eq!(bytes, member.head_bytes() + delta_bytes.iter().sum::<u64>());
        assert_eq!(written, member.head_bytes() + delta_bytes.last().unwrap());
        member.assert_restorable();
    }
}

#[test]
fn no_checkpoint_is_written_if_no_entry_was_applied_since_the_last_one() {
    let mut member = Member::follower(three_voters()).after_checkpoints(&["one", "three"]);

    member.snapshot();

    assert!(member.notices.is_empty(), "{:?}", member.notices);
}

#[test]
fn a_checkpoint_without_new_commands_writes_no_delta() {
    let mut member = Member::follower(three_voters()).after_checkpoints(&["one", "three"]);

    member.append(&internal(quorate_log::EntryKind::NoOp, &[]));
    member.snapshot();

    let [Notice::Taken { written, .. }] = member.notices[..] else {
        panic!("{:?}", member.notices)
    };
    assert_eq!(written, member.head_bytes());
    assert_eq!(member.delta_count(), 2, "the history has not changed");
}

#[test]
fn deltas_are_compressed() {
    let mut member = Member::follower(three_voters());

    member.checkpoint(&large_command());

    assert_eq!(member.replica.deltas().bytes(), 10_000 + COMMAND_OVERHEAD_BYTES);
    assert!(member.file_bytes(&member.files("delta-")[0]) < 1_000);
    member.assert_restorable();
}

#[test]
fn a_base_replaces_only_the_deltas_before_the_compacted_revision() {
    let mut member = Member::follower(with_policy(|policy| policy.deltas_max = 4));
    for body in [&large_command(), &large_command(), "compact", "kept"] {
        member.checkpoint(body);
    }
    let kept = member.files("delta-").pop().unwrap();

    // A fifth delta would exceed the limit, so one base replaces the deltas up to `compact`.
    member.checkpoint("new");
    assert_eq!(member.delta_count(), 3, "the base, the later delta, and the changes");
    member.assert_restorable();

    // This checkpoint prunes the last one that listed the replaced deltas.
    member.checkpoint("next");
    let files = member.files("delta-");
    assert_eq!(files.len(), 4, "{files:?}");
    assert!(files.contains(&kept), "{files:?}");
    member.assert_restorable();
}

#[test]
fn a_base_never_has_the_name_of_a_peers_whole_history() {
    let mut member = Member::follower(with_policy(|policy| policy.deltas_max = 4));
    let mut peer = Member::follower(three_voters());

    for body in [&large_command(), &large_command(), "compact", "kept", "new"] {
        member.checkpoint(body);
        peer.commit(body);
    }
    let peer_last_included = peer.snapshot();
    assert_eq!(peer_last_included, member.replica.last_included());
    assert_eq!(member.delta_count(), 3, "the base, the later delta, and the changes");
    member.assert_restorable();

    // A download of the peer's checkpoint would put its delta beside this member's base. If both
    // had the same name, one would overwrite the other.
    let whole = peer.files("delta-").pop().unwrap();
    assert!(!member.files("delta-").contains(&whole), "{whole}");
}

#[test]
fn small_deltas_are_merged_in_steps_and_large_ones_stay() {
    let mut member = Member::follower(with_policy(|policy| {
        policy.deltas_max = 3;
        policy.part_bytes = 10;
    }));
    for body in [&"x".repeat(100), "a", "b"] {
        member.checkpoint(body);
    }
    let oldest = member.files("delta-").remove(0);

    // A fourth delta would exceed the limit. Run the job step by step, and count the merge steps.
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

    assert_eq!(merge_steps, 6, "51 bytes are copied, 10 at a time");
    assert_eq!(member.delta_count(), 2, "the large delta and the merged one");
    assert_eq!(member.files("delta-").len(), 4, "the older snapshot lists the merged deltas");

    // The next checkpoint prunes the small deltas, and still uses the file of the large one.
    member.checkpoint("d");
    assert_eq!(member.files("delta-").len(), 3);
    assert_eq!(member.files("snapshot-").len(), 2);
    assert_eq!(member.files("delta-")[0], oldest);
    member.assert_restorable();
}

/// Returns the number of deltas after two checkpoints. The first has a delta of `stored_bytes`, and
/// the second follows the command `body`. A rewrite leaves one delta, and otherwise there are two.
fn deltas_after(stored_bytes: u64, body: &str) -> usize {
    let mut member = Member::follower(with_policy(|policy| policy.log_bytes = 4000));
    let body_bytes = usize::try_from(stored_bytes - COMMAND_OVERHEAD_BYTES).expect("it is small");
    member.checkpoint(&"x".repeat(body_bytes));

    member.checkpoint(body);
    member.assert_restorable();
    member.delta_count()
}

#[test]
fn the_history_is_rewritten_if_it_is_mostly_obsolete() {
    // After `clear`, the limit is twice the 21 bytes that remain, plus a quarter of `log_bytes`.
    const STORED_BYTES_MAX: u64 = 2 * 21 + 4000 / 4;

    assert_eq!(deltas_after(STORED_BYTES_MAX, "clear"), 2);
    assert_eq!(deltas_after(STORED_BYTES_MAX + 1, "clear"), 1);
}

#[test]
fn the_history_is_rewritten_if_it_cannot_be_continued() {
    assert_eq!(deltas_after(100, "forget"), 1);
}

#[test]
fn deltas_are_verified_once_per_interval_and_replaced_if_damaged() {
    let mut member = Member::follower(frequent_snapshots());
    member.commit(&large_command());
    member.damage_delta();
    member.replica.deltas().verify().unwrap_err();

    member.checkpoint("a");
    assert!(!member.has_replaced_delta(), "the last verification is recent");

    // A large command completes the interval, so the next checkpoint verifies the deltas.
    member.commit(&large_command());
    assert!(member.has_replaced_delta());

    member.replica.deltas().verify().unwrap();
    member.assert_restorable();
}

/// A verification begins every 1,000 ms. It reads one file every 100 ms: the newer delta, then the
/// older delta, and then the snapshot file.
#[test]
fn an_idle_member_verifies_and_repairs_its_checkpoint_on_a_timer() {
    const OFFSET_AFTER_HEADER: u64 = 130;
    type Damage = fn(&Member);
    // Each case is a damage, and the time after which the member finds it.
    let cases: [(Damage, u64); 4] = [
        (|member| member.disk.remove(&member.files("delta-")[1]).unwrap(), 1000),
        (Member::damage_delta, 1100),
        (|member| member.flip_bit(&member.files("snapshot-")[1], OFFSET_AFTER_HEADER), 1200),
        (|member| member.disk.remove(&member.files("snapshot-")[1]).unwrap(), 1200),
    ];
    let reports_damage = |member: &mut Member| 0 < member.damage_notices();

    for (damage, found_after) in cases {
        let mut member =
            Member::follower(with_policy(|policy| policy.verify_interval = millis(1000)));
        member.checkpoint(&large_command());
        let last_included = member.checkpoint("a");
        let times = member.times_when(1200, reports_damage);
        assert_eq!(times, [], "the files are still intact");

        damage(&member);
        let times = member.times_when(3000, reports_damage);
        assert_eq!(times, [found_after]);

        // The repair has rewritten the same checkpoint with a single delta.
        assert_eq!(member.replica.last_included(), last_included);
        assert_eq!(member.delta_count(), 1);
        member.assert_restorable();
    }
}

/// Returns a command of 1 MiB that compresses badly.
fn incompressible_command() -> String {
    let hashes = (0_u32..1 << 16).map(|number| quorate_codec::fnv1a(number.to_le_bytes()));
    let bytes = hashes.flat_map(|hash| (hash ^ hash >> 29).wrapping_mul(hash).to_le_bytes());
    String::from_iter(bytes.map(|byte| char::from(byte & 0x7f))).repeat(2)
}

#[test]
fn a_sole_member_wakes_up_to_verify_a_large_delta_in_steps() {
    // One step verifies 8 MiB. The damage is in the middle of 18 MiB, so the second step finds it.
    let mut member = Member::leader(crate::setup([1]));
    let command = incompressible_command();
    for _ in 0..18 {
        member.write(&command, &[]);
    }
    member.snapshot();
    member.damage_delta();

    let start = member.now;
    member.expire();
    assert_eq!(member.now.since(start), SnapshotPolicy::default().verify_interval);
    assert_eq!(member.damage_notices(), 0);

    let first_step = member.now;
    member.expire();
    assert_eq!(member.now.since(first_step), millis(TIMEOUT_MILLIS));
    assert_eq!(member.damage_notices(), 1);
    member.replica.deltas().verify().expect("the delta is repaired");
}

#[test]
fn a_failed_checkpoint_causes_a_rewrite_unless_the_disk_was_full() {
    // Each case is a fault, and the number of deltas in the next checkpoint. A rewrite leaves one.
    for (fault, count) in [(Fault::Io, 1), (Fault::Full, 2)] {
        let mut member = Member::follower(three_voters());
        let first = member.checkpoint("a");

        // The new delta is written, but the snapshot file is not.
        member.disk.fail(OperationKind::Create, 1, fault);
        let last_included = member.checkpoint("b");
        assert_eq!(last_included, first);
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
    let mut member = Member::follower(three_voters());
    let older = member.checkpoint("a");
    member.checkpoint("b");
    member.disk.remove(&member.files("delta-")[1]).unwrap();

    let restarted = member.restarted(Journal::default());

    assert!(matches!(restarted.notices[..], [Notice::SnapshotUnusable { .. }]));
    assert_eq!(restarted.replica.applied(), older);
}

#[test]
fn a_restart_removes_the_snapshots_that_a_failed_prune_left() {
    const SNAPSHOTS_KEPT: usize = 2;
    let mut member = Member::follower(three_voters());
    member.disk.fail_always(OperationKind::Remove, Fault::Io);

    for count in 1..=4 {
        member.checkpoint("a");
        let names = member.files("snapshot-");
        assert_eq!(names.len(), count);

        let has_prune_failed = matches!(member.notices.pop(), Some(Notice::NotPruned { .. }));
        assert_eq!(has_prune_failed, SNAPSHOTS_KEPT < count);

        let restarted = member.restarted(Journal::default());
        let newest = &names[count.saturating_sub(SNAPSHOTS_KEPT)..];
        assert_eq!(restarted.files("snapshot-"), newest);
    }
}

#[test]
fn the_interval_is_at_least_half_of_the_snapshot_file() {
    let commit = |member: &mut Member| member.commit(&"x".repeat(3000));

    // The default interval is much longer than these commands.
    let mut member = Member::follower(three_voters());
    let snapshots = member.snapshots_during(8, commit);
    assert_eq!(snapshots, []);

    // Four commands fill an interval of 10,000 bytes.
    let mut member = Member::follower(frequent_snapshots());
    let snapshots = member.snapshots_during(8, commit);
    assert_eq!(snapshots, [4, 8]);

    // The snapshot file grows by 40,000 bytes, and seven commands fill half of that.
    member.checkpoint("pad");
    let snapshots = member.snapshots_during(14, commit);
    assert_eq!(snapshots, [7, 14]);
}

#[test]
fn the_log_keeps_the_trailing_bytes_and_the_entries_after_the_older_snapshot() {
    // The default trailing bytes cover the whole log. Without them, the log is compacted up to the
    // older of the two kept snapshots, which ends at entry 4.
    for (setup, base) in [(three_voters(), 0), (with_policy(|policy| policy.trailing_bytes = 0), 4)]
    {
        let mut member = Member::follower(setup);

        for _ in 0..4 {
            // Each command fills a segment of the log.
            member.checkpoint(&large_command());
        }

        assert_eq!(member.replica.log().base().index.value(), base);
        assert_eq!(member.replica.raft().base(), member.replica.log().base());
    }
}

/// The log may grow to `6 * max(10_000, checkpoint_bytes / 2)` bytes.
#[test]
fn snapshots_wait_for_a_lagging_peer_until_the_log_reaches_its_limit() {
    // If both peers keep up, each command causes a snapshot.
    let mut member = Member::leader(frequent_snapshots());
    let snapshots = member.snapshots_during(3, |member| member.write(&large_command(), &[3, 2]));
    assert_eq!(snapshots, [1, 2, 3]);

    // Member 3 acknowledges nothing, so only the limit forces a snapshot.
    let mut member = Member::leader(frequent_snapshots());
    let snapshots = member.snapshots_during(21, |member| member.write(&large_command(), &[2]));
    assert_eq!(snapshots, [1, 6, 20]);
}

#[test]
fn snapshots_do_not_wait_for_a_peer_that_is_silent_stuck_or_full() {
    // Returns the time until the leader takes a snapshot that it has postponed for member 3.
    let delay_after = |prepare: fn(&mut Member)| {
        let mut member = Member::leader(frequent_snapshots());
        let snapshots = member.snapshots_during(2, |member| member.write(&large_command(), &[2]));
        assert_eq!(snapshots, [1], "the second snapshot is postponed");

        let first = member.replica.last_included();
        prepare(&mut member);
        member.time_until(|member| member.replica.last_included() != first)
    };

    let if_silent = delay_after(|member| member.responsive = vec![2]);
    assert_eq!(if_silent, Some(TIMEOUT_MILLIS));

    let if_stuck = delay_after(|_| {});
    assert_eq!(if_stuck, Some(30 * TIMEOUT_MILLIS));

    let if_full = delay_after(|member| member.receive(3, DISK_FULL));
    assert_eq!(if_full, Some(1));
}

#[test]
fn a_snapshot_waits_while_a_peer_fetches_the_one_that_it_would_remove() {
    // Returns the time until a due snapshot is taken, after a peer has requested one of the two.
    let delay_if_fetching = |choose: fn([EntryId; 2]) -> EntryId| {
        let mut member = Member::follower(frequent_snapshots());
        let older = member.checkpoint("a");
        let newest = member.checkpoint("b");

        let last_included = choose([older, newest]);
        let request =
            Body::SnapshotRequest { last_included, delta: 0, offset: 0, accepts_damage: false };
        member.receive(3, request);

        member.commit(&large_command());
        member.time_until(|member| member.replica.last_included() != newest)
    };

    // The peer requests nothing more, so the member stops waiting after 30 election timeouts.
    assert_eq!(delay_if_fetching(|[older, _]| older), Some(30 * TIMEOUT_MILLIS));
    assert_eq!(delay_if_fetching(|[_, newest]| newest), Some(1));
}

impl Member {
    /// Commits a command that takes `milliseconds` to apply.
    fn commit_slowly(&mut self, milliseconds: u64) {
        self.holds_apply_job = true;
        self.commit("long");
        self.wait(milliseconds);
        self.release_apply_job();
    }
}

#[test]
fn the_work_of_small_commands_makes_a_snapshot_due() {
    let mut member = Member::follower(with_policy(|policy| policy.apply_time = millis(100)));
    let write = |member: &mut Member| {
        member.wait(200);
        member.commit_slowly(40);
    };

    // Three commands of 40 ms exceed the limit. The idle time between them is ignored.
    let snapshots = member.snapshots_during(7, write);
    assert_eq!(snapshots, [3, 6]);
}

#[test]
fn an_old_entry_makes_a_snapshot_due_and_an_idle_member_takes_none() {
    let mut member = Member::follower(with_policy(|policy| policy.entry_age = millis(500)));
    let wait = |member: &mut Member| member.wait(100);

    // The no-op entry is 500 ms old after the fifth wait. No further snapshot follows.
    let snapshots = member.snapshots_during(20, wait);
    assert_eq!(snapshots, [5]);

    member.commit("a");
    let snapshots = member.snapshots_during(20, wait);
    assert_eq!(snapshots, [5]);
}

#[test]
fn an_entry_after_a_failed_snapshot_soon_makes_another_one_due() {
    let mut member = Member::follower(with_policy(|policy| policy.entry_age = millis(10_000)));
    member.disk.fail(OperationKind::Create, 0, Fault::Full);
    member.replica.take_snapshot();
    member.settle();

    let wait = |member: &mut Member| member.wait(100);
    let snapshots = member.snapshots_during(8, wait);
    assert_eq!(snapshots, []);

    // After a failure, the age limit is a twentieth of `entry_age`, which is 500 ms.
    member.commit("a");
    let snapshots = member.snapshots_during(8, wait);
    assert_eq!(snapshots, [5]);
}

#[test]
fn an_entry_during_a_failing_snapshot_soon_makes_another_one_due() {
    let mut member = Member::follower(with_policy(|policy| policy.entry_age = millis(10_000)));
    member.holds_snapshot_jobs = true;
    member.replica.take_snapshot();
    member.settle();
    member.commit("a");

    member.disk.fail(OperationKind::Create, 0, Fault::Full);
    member.release_snapshot_jobs();

    // After a failure, the age limit is a twentieth of `entry_age`, which is 500 ms.
    let snapshots = member.snapshots_during(8, |member| member.wait(100));
    assert_eq!(snapshots, [5]);
}

#[test]
fn a_start_without_enough_file_descriptors_fails_and_reports_no_damage() {
    let member = with_replaced_delta();

    // The start runs out of descriptors after each number of files, or completes before that.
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
    let mut member = Member::follower(with_policy(|policy| policy.verify_interval = millis(1000)));
    member.checkpoint(&large_command());

    // The periodic verification cannot open a file.
    member.disk.fail(OperationKind::Open, 0, Fault::Descriptors);
    let times = member.times_when(3000, |member| 0 < member.damage_notices());
    assert_eq!(times, []);

    // A new checkpoint cannot open a file.
    member.commit("a");
    member.disk.fail(OperationKind::Open, 0, Fault::Descriptors);
    member.snapshot();
    assert!(!member.has_replaced_delta());
    member.assert_restorable();
}

/// Returns settings under which even a small delta justifies a further checkpoint.
fn with_small_log() -> Setup {
    with_policy(|policy| policy.log_bytes = 1000)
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

    // Jump from deadline to deadline until there is a snapshot.
    for _ in 0..10 {
        if member.replica.last_included() == EntryId::ZERO {
            member.expire();
        }
    }

    assert_eq!(member.replica.last_included(), member.replica.applied());
    assert!(member.now.since_epoch() < millis(1000), "{:?}", member.now);
}

/// A stop takes a snapshot after 1/32 of an interval. Here, that is 6,250 bytes or about 156 ms.
#[test]
fn a_clean_stop_takes_a_snapshot_only_after_many_bytes_or_much_work() {
    let large = large_command();
    let cases = [("a", 100, false), ("a", 200, true), (&large, 0, true)];

    for (body, apply_millis, takes_snapshot) in cases {
        let mut member = Member::follower(with_policy(|policy| policy.log_bytes = 200_000));
        member.commit(body);
        member.commit_slowly(apply_millis);

        member.holds_snapshot_jobs = true;
        member.replica.prepare_stop();
        member.settle();
        assert_eq!(member.replica.is_taking_snapshot(), takes_snapshot);

        member.release_snapshot_jobs();
        let is_all_included = member.replica.last_included() == member.replica.applied();
        assert_eq!(is_all_included, takes_snapshot);
        assert!(!member.replica.is_taking_snapshot());
    }
}

#[test]
fn commands_wait_for_a_checkpoint_that_retains_too_much() {
    let mut member = Member::follower(three_voters());
    member.holds_snapshot_jobs = true;
    member.checkpoint("a");

    // After this command, the running checkpoint retains too much memory.
    member.commit("retain");
    member.commit("b");
    assert_eq!(member.journal().revision, 2, "the last command waits");

    member.release_snapshot_jobs();
    assert_eq!(member.journal().revision, 3);
}
