//! Tests of a member that starts from an old copy of its data directory.

use quorate_log::{Choices, Disk, DiskFile, Fault, MemDisk, OperationKind};
use quorate_raft::{EntryId, Instant, Membership, Message, Term};
use quorate_replica::{Body, Fatal, OpenError, Release, Replica, Setup, StoppedMember, Version};

use crate::scripted::{Journal, Member, millis, node, three_voters};

/// Returns an old copy of a follower, and the entry that only the original has acknowledged.
fn old_copy() -> (Member, EntryId) {
    let mut original = Member::follower(three_voters());
    original.checkpoint("a");
    let copy = original.restarted(Journal::default());
    original.commit("b");
    (copy, original.replica.raft().last())
}

impl Member {
    /// Delivers a heartbeat which states that this member has acknowledged the given entry.
    fn hear_acknowledged(&mut self, acknowledged: EntryId) {
        self.now = self.now.after(millis(20));
        let commit_index = acknowledged.index;
        let sent_at = self.now;
        let heartbeat = Message::Heartbeat { commit_index, acknowledged, round: 0, sent_at };
        self.deliver(2, Term::new(1), Body::Raft(heartbeat));
    }
}

/// Returns the disk of a member that has marked itself as an old copy, after a power failure.
fn marked_disk() -> MemDisk {
    let (mut member, lost) = old_copy();

    // Two heartbeats are not yet proof of the loss.
    for _ in 0..2 {
        member.hear_acknowledged(lost);
        member.settle();
        assert!(member.fatal.is_none());
        assert!(member.disk.open("superseded").is_err());
    }

    // The third heartbeat proves it. The member stops, and does not even answer a waiting vote
    // request.
    member.messages.clear();
    member.hear_acknowledged(lost);
    member.deliver(3, Term::new(2), Body::Raft(Message::Vote { last: lost, by_transfer: true }));
    member.settle();
    assert!(matches!(member.fatal, Some(Fatal::EntriesLost { index }) if index == lost.index));
    assert!(member.messages.is_empty(), "it has responded: {:?}", member.messages);
    member.disk.crash(&mut Choices::first())
}

fn forcing() -> Setup {
    Setup { force_new_cluster: true, ..three_voters() }
}

/// Starts a member whose peers would allow it to replace its log.
fn open(setup: Setup, disk: &MemDisk) -> Result<Replica<MemDisk, Journal>, OpenError> {
    let machine = Journal::default();
    let now = Instant::default();
    let opened = Replica::open_or_replace(setup, disk.clone(), machine, now, &mut |_, _| Some(5));
    opened.map(|(replica, _)| replica)
}

fn is_refused(setup: Setup, disk: &MemDisk) -> bool {
    matches!(open(setup, disk), Err(OpenError::Superseded { .. }))
}

#[track_caller]
fn assert_start_is_refused_without_changes(disk: &MemDisk) {
    let before = disk.files();

    assert!(is_refused(three_voters(), disk));
    assert!(before == disk.files(), "the files have changed");
}

#[test]
fn a_marked_copy_refuses_to_start_and_changes_no_file() {
    assert_start_is_refused_without_changes(&marked_disk());
}

/// Without the marker, this member would quarantine its log and rejoin.
#[test]
fn a_marked_copy_refuses_to_start_even_with_a_damaged_log() {
    let disk = marked_disk();
    let offset_in_header = 20;
    disk.open("log-0000000000000001.seg").unwrap().write_at(b"damage", offset_in_header).unwrap();

    assert_start_is_refused_without_changes(&disk);
}

#[test]
fn the_last_copy_can_be_salvaged() {
    let supported = Version { release: Release::CURRENT, machine: 0 };
    let (copy, _) = old_copy();

    let member = StoppedMember::open(marked_disk(), supported).unwrap();

    assert_eq!(member.last_index(), copy.replica.raft().last().index);
    assert!(member.may_lack_end());
    assert_eq!(member.damage, ["the directory is an old copy, or is otherwise superseded"]);
}

#[test]
fn the_last_copy_can_be_forced_and_no_crash_returns_it_to_its_old_cluster() {
    let marked = marked_disk();

    // Cut the power after each number of disk operations, until the forced start completes.
    for cut in 0.. {
        let interrupted = marked.fork();
        interrupted.cut_power_after(cut);
        let is_complete = open(forcing(), &interrupted).is_ok();

        for seed in 0..4 {
            let disk = interrupted.crash(&mut Choices::seeded(seed));
            // Either the copy is still refused and can be forced again, or it is the only voter.
            if is_refused(three_voters(), &disk) {
                assert!(!is_complete, "cut {cut}, seed {seed}");
                open(forcing(), &disk).unwrap();
            }
            assert!(open(three_voters(), &disk).unwrap().is_only_voter(), "cut {cut}, seed {seed}");
        }

        if is_complete {
            break;
        }
    }
}

#[test]
fn a_leftover_force_flag_does_not_start_an_old_copy() {
    let disk = marked_disk();
    // This file shows that `force_new_cluster` was already used, and has been set ever since.
    disk.create("forced").unwrap();

    // The flag takes effect again only after one start without it.
    for setup in [forcing(), forcing(), three_voters()] {
        assert!(is_refused(setup, &disk));
    }
    assert!(open(forcing(), &disk).unwrap().is_only_voter());
}

#[test]
fn a_member_that_lost_entries_stops_even_if_it_cannot_write_the_marker() {
    let (mut member, lost) = old_copy();
    member.disk.fail_always(OperationKind::Create, Fault::Io);

    // Three heartbeats prove the loss.
    for _ in 0..3 {
        member.hear_acknowledged(lost);
    }
    member.settle();

    assert!(matches!(member.fatal, Some(Fatal::Unmarked { .. })), "{:?}", member.fatal);
}

/// Starts an only voter on `disk`, and lets a peer claim that its cluster has three voters. If the
/// claim is true, the directory is an old copy. Returns whether the claim has changed any file.
fn contradict_only_voter(setup: Setup, disk: &MemDisk) -> bool {
    let replica = open(setup, disk).expect("the member starts");
    let before = disk.files();
    let since = replica.raft().membership_index();
    replica.check_only_voter(since, replica.members()).expect("its own members are accepted");

    let grown = Membership::of_voters([1, 2, 3].map(node)).into();
    replica.check_only_voter(since, &grown).expect_err("the member must stop");
    before != disk.files()
}

#[test]
fn an_authenticated_peer_can_mark_an_only_voter_as_an_old_copy() {
    let setup = Setup { authenticates_peers: true, ..crate::setup([1]) };
    let disk = MemDisk::new();

    let has_changed_files = contradict_only_voter(setup.clone(), &disk);

    assert!(has_changed_files);
    let crashed = disk.crash(&mut Choices::first());
    assert!(is_refused(setup, &crashed));
}

#[test]
fn an_unauthenticated_peer_cannot_prevent_the_restart_of_an_only_voter() {
    let setup = Setup { authenticates_peers: false, ..crate::setup([1]) };
    let disk = MemDisk::new();

    let has_changed_files = contradict_only_voter(setup.clone(), &disk);

    assert!(!has_changed_files);
    let crashed = disk.crash(&mut Choices::first());
    assert!(!is_refused(setup, &crashed));
}
