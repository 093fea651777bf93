//! Tests of damaged value files, and of a disk that has no space for fetched value files.

use quorate_raft::Index;
use quorate_replica::{Body, Fatal, Notice, SnapshotChunk};

use super::{Journal, Member, PEER_INCARNATION, commands, three_voters};

/// The time in which a member notices damage, and tries all its own copies.
const REPAIR_MILLIS: u64 = 100;

/// Returns a follower whose only value file is damaged. Its older checkpoint has an intact copy.
fn with_damage_and_copy() -> Member {
    let mut member = Member::follower(three_voters());
    member.checkpoint("value");
    member.checkpoint("rewrite");
    member.notices.clear();

    member.journal().damage_values();
    member
}

#[test]
fn a_damaged_value_file_is_reported_and_repaired_from_the_older_checkpoint() {
    let mut member = with_damage_and_copy();

    member.wait(REPAIR_MILLIS);

    let is_repaired = matches!(
        member.notices[..],
        [
            Notice::ValuesDamaged { .. },
            Notice::Taken { .. },
            Notice::ValuesRepaired { remaining: 0 }
        ]
    );
    assert!(is_repaired, "{:?}", member.notices);
}

#[test]
fn the_commands_before_one_that_waits_for_a_value_are_applied_once() {
    let mut member = with_damage_and_copy();
    let revision = member.journal().revision;
    let first = Index::new(member.last() + 1);

    member.append(&commands(PEER_INCARNATION, member.last(), &["a", "read"]));
    assert_eq!(member.replica.applied().index, first, "only the second command waits");

    member.wait(REPAIR_MILLIS);
    assert_eq!(member.replica.applied().index, first.next());
    assert_eq!(member.journal().revision, revision + 2);
}

#[test]
fn a_sole_member_stops_at_a_command_whose_value_it_cannot_repair() {
    let mut member = Member::leader(crate::setup([1]));
    member.write("value", &[]);
    member.snapshot();
    member.journal().damage_values();

    member.write("read", &[]);
    assert!(member.fatal.is_none(), "the member first searches for a copy");

    member.time_until(|member| member.fatal.is_some());
    let Some(Fatal::StateFailed(failure)) = &member.fatal else { panic!("{:?}", member.fatal) };
    assert_eq!(failure.index.value(), member.last());
}

/// The installed checkpoint replaces all files, so copies of the lost values would be useless.
#[test]
fn no_repair_is_fetched_while_a_checkpoint_is_installed() {
    let mut receiver = Member::follower(three_voters());
    receiver.checkpoint("value");
    receiver.journal().damage_values();
    receiver.wait(REPAIR_MILLIS);

    let mut sender = Member::follower(three_voters());
    for body in ["value", "a", "b"] {
        sender.checkpoint(body);
    }
    receiver.holds_apply_job = true;
    receiver.fetch(&mut sender);
    assert!(receiver.apply_job.is_some(), "the restore has begun");

    receiver.wait(10 * REPAIR_MILLIS);

    let is_request = |body| matches!(body, Body::SnapshotRequest { .. }).then_some(());
    assert_eq!(receiver.sent(is_request), []);
}

/// Requests the start of a damaged value file from a member, and returns its response.
fn request_damaged_value_file(accepts_damage: bool) -> SnapshotChunk {
    // The snapshot file has the number 0, and the only delta has the number 1.
    const VALUE_FILE: u32 = 2;

    let mut sender = Member::follower(three_voters());
    let last_included = sender.checkpoint("value");
    sender.journal().damage_values();

    let delta = VALUE_FILE;
    sender.receive(3, Body::SnapshotRequest { last_included, delta, offset: 0, accepts_damage });
    let (_, chunk) = sender.chunks().pop().expect("the sender responds");
    chunk
}

#[test]
fn a_damaged_value_file_is_not_sent_to_an_ordinary_receiver() {
    let accepts_damage = false;
    let chunk = request_damaged_value_file(accepts_damage);

    assert!(chunk.bytes.is_empty());
}

#[test]
fn a_damaged_value_file_is_sent_to_a_peer_that_accepts_damage() {
    let accepts_damage = true;
    let chunk = request_damaged_value_file(accepts_damage);

    assert!(!chunk.bytes.is_empty());
}

/// The receiver's disk fills up with the first value file that it lacks. If it lacks only that
/// file, the snapshot may fit once the receiver has removed its own files. If it lacks a second
/// file too, it cannot know whether the snapshot would fit, so it keeps its state.
#[test]
fn a_full_receiver_removes_its_state_only_if_the_snapshot_may_then_fit() {
    const VALUE_BYTES: usize = 10_000;
    let value = format!("value{}", "x".repeat(VALUE_BYTES));

    for (missed_values, may_fit) in [(1, true), (2, false)] {
        let mut journal = Journal::default();
        journal.discards = true;
        let mut receiver = Member::follower_with(three_voters(), journal);
        receiver.checkpoint(&value);
        receiver.notices.clear();
        receiver.disk.limit_space(Some(VALUE_BYTES as u64 / 2));

        let mut sender = Member::follower(three_voters());
        for _ in 0..=missed_values {
            sender.checkpoint(&value);
        }

        receiver.fetch(&mut sender);

        let notices = &receiver.notices;
        assert!(matches!(notices[..], [Notice::NotReceived { .. }, ..]), "{notices:?}");
        let is_removed = receiver.replica.machine().is_none();
        assert_eq!(is_removed, may_fit, "{missed_values} missed values");
    }
}
