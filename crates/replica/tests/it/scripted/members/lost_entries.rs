//! Tests of a member that starts from an old copy of its data directory.

use quorate_log::{Choices, Fault, MemDisk, OperationKind, identity};
use quorate_raft::{EntryId, Instant, Message, NodeId, Term};
use quorate_replica::{Body, Fatal, Notice, OpenError, Replica, members_before_loss};

use crate::scripted::{Journal, Member, millis, node, three};

/// Returns an old copy of a follower, and the entry that only the original has acknowledged.
fn old_copy() -> (Member, EntryId) {
    let mut original = Member::follower(three());
    original.checkpoint("a");
    let copy = original.restarted(Journal::default());
    original.commit("b");
    (copy, original.replica.raft().last())
}

impl Member {
    fn hear_acknowledged(&mut self, acknowledged: EntryId) {
        self.now = self.now.after(millis(20));
        let commit_index = acknowledged.index;
        let sent_at = self.now;
        let heartbeat = Message::Heartbeat { commit_index, acknowledged, round: 0, sent_at };
        self.deliver(2, Term::new(1), Body::Raft(heartbeat));
    }
}

/// Returns the disk of a member that has found its loss, after a power failure.
fn marked_disk() -> MemDisk {
    let (mut member, lost) = old_copy();
    for _ in 0..2 {
        member.hear_acknowledged(lost);
        member.settle();
        assert!(member.fatal.is_none() && members_before_loss(&member.disk).is_none());
    }
    member.messages.clear();
    member.hear_acknowledged(lost);
    member.deliver(3, Term::new(2), Body::Raft(Message::Vote { last: lost, by_transfer: true }));
    member.settle();
    assert!(matches!(member.fatal, Some(Fatal::EntriesLost { index }) if index == lost.index));
    assert!(member.messages.is_empty(), "it votes with proof: {:?}", member.messages);
    member.disk.crash(&mut Choices::first())
}

fn open(disk: &MemDisk, next: Option<u64>) -> Result<(NodeId, Vec<Notice>), OpenError> {
    let mut setup = three();
    setup.identity = identity(disk)?.expect("the directory has a log");
    setup.raft.id = setup.identity.node();
    let machine = Journal::default();
    let now = Instant::default();
    let opened = Replica::open_or_replace(setup, disk.clone(), machine, now, &mut |_, _| next);
    opened.map(|(replica, notices)| (replica.raft().id(), notices))
}

#[test]
fn a_log_that_lost_entries_is_quarantined_only_if_the_peers_agree() {
    let disk = marked_disk();
    assert_eq!(members_before_loss(&disk), Some(three().bootstrap));
    for _ in 0..2 {
        assert!(matches!(open(&disk, None), Err(OpenError::EntriesLost { .. })));
        assert!(disk.files().iter().all(|(name, _)| !name.contains("damaged")));
    }
    let (id, notices) = open(&disk, Some(5)).unwrap();
    assert_eq!(id, node(1).in_directory(5));
    assert!(matches!(notices.last(), Some(Notice::Quarantined { .. })), "{notices:?}");
    assert!(disk.files().iter().all(|(name, _)| !name.starts_with("lost-entries")));
    assert_eq!(open(&disk, None).unwrap().0, id);
}

#[test]
fn a_crash_during_the_rejoin_never_revives_the_old_id() {
    let marked = marked_disk();
    for (cut, seed) in (0..60).flat_map(|cut| (0..4).map(move |seed| (cut, seed))) {
        let disk = marked.fork();
        disk.cut_power_after(cut);
        drop(open(&disk, Some(5)));
        let disk = disk.crash(&mut Choices::seeded(seed));
        let (id, _) = open(&disk, Some(6)).unwrap_or_else(|error| panic!("cut {cut}: {error}"));
        assert_ne!(id, node(1), "cut {cut}, seed {seed}");
    }
}

#[test]
fn a_member_that_lost_entries_stops_even_if_it_cannot_write_the_marker() {
    let (mut member, lost) = old_copy();
    member.disk.fail_always(OperationKind::Create, Fault::Io);
    (0..3).for_each(|_| member.hear_acknowledged(lost));
    member.settle();
    assert!(matches!(member.fatal, Some(Fatal::Unmarked { .. })), "{:?}", member.fatal);
}
