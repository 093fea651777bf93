//! Tests of the sender and the receiver of a checkpoint with deltas.

use std::collections::BTreeSet;

use quorate_log::{BlockBuilder, EntryKind, Fault, OperationKind};
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_replica::{
    Body, Fatal, Members, Notice, Release, Setup, SnapshotChunk, SnapshotPolicy, UpgradePolicy,
    Version,
};

use super::{Journal, Member, PEER_INCARNATION, commands, internal, millis, three};

/// The snapshot, the delta number and the offset of a part.
type Part = (EntryId, u32, u64);

const PART_BYTES: usize = 50;

/// The time for which a receiver first waits for a response.
const TIMEOUT_MILLIS: u64 = 100;

pub(super) fn small_parts() -> Setup {
    let snapshots =
        SnapshotPolicy { part_bytes: PART_BYTES, trailing_bytes: 0, ..Default::default() };
    Setup { snapshots, ..three() }
}

/// Returns a follower that has written one checkpoint for each of `count` commands.
fn with_checkpoints(count: usize) -> Member {
    let mut member = Member::follower(small_parts());
    for _ in 0..count {
        member.checkpoint(&"x".repeat(200));
    }
    member.notices.clear();
    member
}

fn request((last_included, delta, offset): Part) -> Body {
    Body::SnapshotRequest { last_included, delta, offset, accepts_damage: false }
}

impl Member {
    pub(super) fn chunks(&mut self) -> Vec<(u64, SnapshotChunk)> {
        self.sent(|body| if let Body::SnapshotChunk(chunk) = body { Some(chunk) } else { None })
    }

    fn part_requests(&mut self) -> Vec<(u64, Part)> {
        self.sent(|body| {
            let Body::SnapshotRequest { last_included, delta, offset, .. } = body else {
                return None;
            };
            Some((last_included, delta, offset))
        })
    }

    /// Returns the response to a request.
    fn serve(&mut self, part: Part) -> Option<SnapshotChunk> {
        self.receive(3, request(part));
        self.chunks().pop().map(|(_, chunk)| chunk)
    }

    /// Delivers the leader's message that a snapshot up to `last` is needed.
    fn require(&mut self, last: EntryId) {
        self.receive(2, Body::Raft(Message::InstallSnapshot { last }));
    }

    /// Responds to requests with the parts of `sender`, for as long as `pass` returns them. Returns
    /// the numbers of the requested files.
    fn fetch_with(
        &mut self,
        sender: &mut Self,
        pass: impl Fn(SnapshotChunk) -> Option<SnapshotChunk>,
    ) -> Vec<u32> {
        let mut files = BTreeSet::new();
        for _ in 0..200 {
            for (to, part) in self.part_requests() {
                files.insert(part.1);
                if let Some(chunk) = sender.serve(part).and_then(&pass) {
                    self.receive(to, Body::SnapshotChunk(chunk));
                }
            }
        }
        files.into_iter().collect()
    }

    pub(super) fn fetch(&mut self, sender: &mut Self) -> Vec<u32> {
        self.require(sender.replica.last_included());
        self.fetch_with(sender, Some)
    }

    pub(super) fn assert_installed(&self, sender: &Self) {
        let last_included = sender.replica.last_included();
        let notice = self.notices.last();
        assert!(
            matches!(notice, Some(Notice::Installed { last_included: at }) if *at == last_included),
            "{:?}",
            self.notices
        );
        assert_eq!((self.replica.applied(), self.backlog()), (last_included, vec![]));
        assert_eq!(self.journal(), sender.journal());
        assert_eq!(self.restarted(Journal::default()).journal(), sender.journal());
    }
}

#[test]
fn a_sender_serves_its_two_snapshots_and_otherwise_offers_the_newest() {
    let mut sender = with_checkpoints(0);
    assert!(sender.serve((EntryId::ZERO, 0, 0)).is_none());
    let [removed, older, newest] = ["a", "b", "c"].map(|body| sender.checkpoint(body));
    for (part, expected) in [
        ((older, 2, 7), Some((older, 2, 7))),
        ((older, 3, 7), None),
        ((newest, 3, 7), Some((newest, 3, 7))),
        ((removed, 1, 7), Some((newest, 0, 0))),
    ] {
        let chunk = sender.serve(part);
        assert!(chunk.iter().all(|chunk| chunk.bytes.len() == PART_BYTES));
        assert_eq!(chunk.map(|chunk| (chunk.last_included, chunk.delta, chunk.offset)), expected);
    }
    let end = sender.serve((newest, 0, 0)).unwrap().file_bytes;
    assert_eq!(sender.serve((newest, 0, end - 1)).unwrap().bytes.len(), 1);
    assert!(sender.serve((newest, 0, end)).is_none());
    sender.disk.fail(OperationKind::Read, 0, Fault::Io);
    assert_eq!(sender.serve((newest, 0, 0)).unwrap().file_bytes, 0);
    assert_eq!(sender.damage_notices(), 1);
}

/// No entry is committed after the damage, and only the sender is running.
#[test]
fn a_sender_repairs_a_damaged_file_and_the_receiver_names_the_sender() {
    for (prefix, position, has_later_entry) in
        [("delta-", 0, false), ("delta-", 0, true), ("delta-", 2, false), ("snapshot-", 1, false)]
    {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(3);
        if has_later_entry {
            sender.commit("later");
        }
        let last_included = sender.replica.last_included();
        let name = &sender.files(prefix)[position];
        assert!(sender.disk.rot(name, 130, 1));
        receiver.fetch(&mut sender);
        let notices = &receiver.notices[..];
        assert!(matches!(notices, [Notice::SenderDamaged { sender }] if sender.value() == 2));
        assert_eq!(sender.damage_notices(), 1);
        assert_eq!(sender.restarted(Journal::default()).journal(), sender.journal());

        receiver.wait(100);
        receiver.require(last_included);
        assert_eq!(receiver.part_requests()[0].0, 3, "another peer is tried first");
        receiver.wait(100);
        receiver.fetch_with(&mut sender, Some);
        receiver.assert_installed(&sender);
    }
}

#[test]
fn a_damaged_snapshot_is_not_sent_while_its_repair_fails() {
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    assert!(sender.disk.rot(&sender.files("delta-")[0], 160, 1));
    sender.disk.fail(OperationKind::Create, 0, Fault::Full);
    assert_eq!(sender.serve((last_included, 1, 100)).unwrap().file_bytes, 0);
    let is_served =
        |sender: &mut Member| sender.serve((last_included, 0, 0)).unwrap().file_bytes != 0;
    assert_eq!(sender.time_until(is_served), Some(1000));
    sender.replica.deltas().verify().unwrap();
}

#[test]
fn a_sender_queues_at_most_eight_distinct_parts_for_each_peer() {
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    for peer in [2, 3] {
        for offset in 0..24 {
            sender.deliver(peer, Term::new(1), request((last_included, 0, offset / 2)));
        }
    }
    sender.settle();
    let sent = sender.chunks().into_iter().map(|(to, chunk)| (to, chunk.offset));
    assert!(sent.eq([2, 3].into_iter().flat_map(|to| (0..8).map(move |offset| (to, offset)))));
}

#[test]
fn a_receiver_fetches_only_the_deltas_that_it_lacks() {
    for (own, files) in [(0, &[0, 1, 2, 3][..]), (2, &[0, 3])] {
        let mut receiver = with_checkpoints(own);
        let mut sender = with_checkpoints(3);
        assert_eq!(receiver.fetch(&mut sender), files);
        receiver.assert_installed(&sender);
    }
}

#[test]
fn a_receiver_stops_before_it_restores_a_snapshot_of_a_later_version() {
    let version = Version { release: Release::CURRENT.next(), machine: 0 };
    let upgrades = UpgradePolicy { delay: None, release: version.release };
    let mut sender = Member::follower(Setup { upgrades, ..small_parts() });
    let members = Members { version, ..sender.replica.members().clone() };
    sender.append(&internal(EntryKind::Membership, &members.encode()));
    sender.checkpoint("b");
    let mut receiver = with_checkpoints(0);
    let applied = receiver.replica.applied();
    receiver.fetch(&mut sender);
    let fatal = &receiver.fatal;
    assert!(matches!(fatal, Some(Fatal::Version(it)) if it.needed == version), "{fatal:?}");
    assert_eq!((receiver.replica.applied(), receiver.journal()), (applied, &Journal::default()));

    receiver.setup.upgrades = upgrades;
    assert_eq!(receiver.restarted(Journal::default()).journal(), sender.journal());
}

#[test]
fn a_fetched_delta_replaces_the_local_ones_that_it_contains() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(2);
    sender.checkpoint("forget");
    assert_eq!(receiver.fetch(&mut sender), [0, 1]);
    assert_eq!(receiver.replica.deltas().bytes(), sender.replica.deltas().bytes());
    receiver.assert_installed(&sender);
}

#[test]
fn a_damaged_local_delta_is_fetched_again() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(3);
    let name = &receiver.files("delta-")[1];
    assert!(receiver.disk.rot(name, receiver.disk.content(name).unwrap().len() as u64 / 2, 1));
    assert_eq!(receiver.fetch(&mut sender), [0, 2, 3]);
    receiver.assert_installed(&sender);
}

#[test]
fn complete_deltas_survive_a_restart_of_the_receiver() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(4);
    receiver.require(sender.replica.last_included());
    receiver.fetch_with(&mut sender, |chunk| (chunk.delta < 4).then_some(chunk));
    let mut receiver = receiver.restarted(Journal::default());
    assert_eq!(receiver.fetch(&mut sender), [0, 4]);
    receiver.assert_installed(&sender);
}

/// The new cluster writes another history for the same revisions.
#[test]
fn a_forced_cluster_discards_the_deltas_after_its_log() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(4);
    let own = receiver.files("delta-");
    receiver.require(sender.replica.last_included());
    receiver.fetch_with(&mut sender, |chunk| (chunk.delta < 4).then_some(chunk));
    let fetched = &sender.files("delta-")[2];
    assert!(receiver.files("delta-").contains(fetched));
    receiver.setup.force_new_cluster = true;
    let kept = receiver.restarted(Journal::default()).files("delta-");
    assert!(kept.starts_with(&own) && !kept.contains(fetched), "{kept:?}");
}

#[test]
fn a_failed_restore_is_retried_later_without_local_deltas() {
    let mut receiver = Member::follower_with(small_parts(), Journal::failing_once());
    let mut sender = with_checkpoints(2);
    assert_eq!(receiver.fetch(&mut sender), [0, 1, 2]);
    assert!(matches!(receiver.notices[..], [Notice::NotRestored { .. }]));
    receiver.wait(99);
    assert_eq!(receiver.fetch(&mut sender), []);
    receiver.wait(1);
    assert_eq!(receiver.fetch(&mut sender), [0, 1, 2]);
    receiver.assert_installed(&sender);
}

#[test]
fn a_discarded_state_is_not_used_until_a_restore_succeeds() {
    let mut journal = Journal::failing_once();
    journal.discards = true;
    let mut receiver = Member::follower_with(small_parts(), journal);
    let mut sender = with_checkpoints(2);
    receiver.fetch(&mut sender);
    assert!(matches!(receiver.notices[..], [Notice::NotRestored { .. }]));
    let applied = receiver.replica.applied();
    receiver.commit("later");
    receiver.replica.take_snapshot();
    receiver.settle();
    assert!(receiver.replica.machine().is_none());
    assert_eq!(receiver.replica.applied(), applied);
    assert!(matches!(receiver.notices[..], [Notice::NotRestored { .. }]));
    receiver.wait(100);
    receiver.fetch(&mut sender);
    receiver.assert_installed(&sender);
}

#[test]
fn only_a_damaged_file_makes_the_receiver_change_the_sender() {
    for (is_damaged, next) in [(true, 3), (false, 2)] {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(1);
        let last_included = sender.replica.last_included();
        receiver.require(last_included);
        if !is_damaged {
            receiver.disk.fail(OperationKind::Rename, 0, Fault::Io);
        }
        receiver.fetch_with(&mut sender, |mut chunk| {
            if is_damaged && chunk.delta == 1 {
                chunk.bytes = vec![0; chunk.bytes.len()].into();
            }
            Some(chunk)
        });
        assert!(matches!(receiver.notices[..], [Notice::NotReceived { .. }]));
        receiver.wait(100);
        receiver.require(last_included);
        assert_eq!(receiver.part_requests()[0].0, next);
    }
}

#[test]
fn silent_senders_are_tried_in_turn_with_the_leader_as_every_second() {
    let mut receiver = Member::follower(crate::setup(1..=4));
    receiver.follow(3, 2);
    let last = EntryId::new(Term::new(1), Index::new(9));
    receiver.receive(3, Body::Raft(Message::InstallSnapshot { last }));
    assert_eq!(receiver.part_requests(), [(3, (EntryId::ZERO, 0, 0))]);
    for (delay, peer) in [(100, 4), (200, 3), (400, 4)] {
        receiver.wait(delay - 1);
        assert!(receiver.replica.deadline() <= receiver.now.after(millis(1)));
        assert_eq!(receiver.part_requests(), []);
        receiver.wait(1);
        assert_eq!(receiver.part_requests()[0].0, peer);
    }
}

/// Each other peer would have to write its whole state too.
#[test]
fn a_receiver_stays_with_a_sender_for_as_long_as_it_prepares_a_snapshot() {
    let any_snapshot = (EntryId::ZERO, 0, 0);
    let mut receiver = with_checkpoints(0);
    receiver.require(EntryId::new(Term::new(1), Index::new(9)));
    receiver.messages.clear();

    for _ in 0..5 {
        receiver.receive(2, Body::SnapshotChunk(SnapshotChunk::PREPARING));
        receiver.wait(TIMEOUT_MILLIS);
        assert_eq!(receiver.part_requests(), [(2, any_snapshot)]);
    }

    receiver.wait(TIMEOUT_MILLIS);
    assert_eq!(receiver.part_requests(), [(3, any_snapshot)], "the sender has become silent");
}

#[test]
fn a_transfer_starts_over_if_its_sender_prepares_another_snapshot_after_a_timeout() {
    for has_timed_out in [false, true] {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(1);
        let begun = sender.replica.last_included();
        receiver.require(begun);
        receiver.fetch_with(&mut sender, |chunk| (chunk.delta == 0).then_some(chunk));
        if has_timed_out {
            receiver.wait(TIMEOUT_MILLIS);
        }
        receiver.messages.clear();

        // The first timeout has doubled the next one.
        receiver.receive(2, Body::SnapshotChunk(SnapshotChunk::PREPARING));
        receiver.wait(2 * TIMEOUT_MILLIS);

        // Before a timeout, the response may be a late one to the first request.
        let expected = if has_timed_out { (EntryId::ZERO, 0, 0) } else { (begun, 1, 0) };
        assert_eq!(receiver.part_requests(), [(2, expected)]);
    }
}

#[test]
fn parts_from_another_peer_and_early_deltas_are_ignored() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    receiver.require(last_included);
    receiver.messages.clear();
    for (from, delta, requests) in [(3, 0, 0), (2, 1, 0), (2, 0, 1)] {
        receiver
            .receive(from, Body::SnapshotChunk(sender.serve((last_included, delta, 0)).unwrap()));
        assert_eq!(receiver.part_requests().len(), requests);
    }
}

#[test]
fn a_transfer_starts_over_if_the_leader_requires_a_later_snapshot() {
    for (passed, notices) in [(0, 1), (100, 2)] {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(1);
        let first = sender.replica.last_included();
        receiver.require(first);
        receiver.fetch_with(&mut sender, |chunk| {
            (chunk.delta == 0 || chunk.offset < passed).then_some(chunk)
        });
        receiver.require(sender.checkpoint("b"));
        receiver.receive(2, Body::SnapshotChunk(sender.serve((first, 1, passed)).unwrap()));
        receiver.wait(100);
        receiver.fetch_with(&mut sender, Some);
        receiver.assert_installed(&sender);
        assert_eq!(receiver.notices.len(), notices, "only lost bytes are reported");
    }
}

#[test]
fn a_transfer_ends_when_the_log_has_caught_up() {
    let mut receiver = with_checkpoints(0);
    receiver.require(EntryId::new(Term::new(1), Index::new(3)));
    receiver.commit("a");
    assert_eq!(receiver.backlog(), [("snapshots being fetched", 1)]);
    receiver.commit("b");
    assert_eq!(receiver.backlog(), []);
}

#[test]
fn a_checkpoint_that_the_log_has_overtaken_does_not_block_the_next_transfer() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(0);
    sender.commit("long");
    sender.checkpoint("a");
    receiver.holds_apply_job = true;
    receiver.commit("long");
    assert_eq!(receiver.fetch(&mut sender), [0, 1]);
    receiver.commit("a");
    receiver.release_apply_job();
    assert!(receiver.notices.is_empty(), "{:?}", receiver.notices);
    assert_eq!(receiver.journal(), sender.journal());

    sender.checkpoint("b");
    receiver.fetch(&mut sender);
    receiver.assert_installed(&sender);
}

#[test]
fn a_member_without_its_state_fetches_it_unprompted() {
    let mut member = with_checkpoints(0);
    let mut sender = with_checkpoints(2);
    member.fetch(&mut sender);
    let mut member = member.restarted(Journal::failing_once());
    assert!(matches!(member.notices.last(), Some(Notice::StateMissing { .. })));
    assert_eq!(member.fetch_with(&mut sender, Some), [0]);
    member.assert_installed(&sender);
}

#[test]
fn proposals_inside_a_snapshot_are_reported_as_unanswered() {
    for proposed in [3, 1] {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(0);
        receiver.propose(&vec!["a"; proposed]).unwrap();
        // Sequence numbers of the receiver's incarnation are foreign to the sender.
        sender = sender.restarted(Journal::default());
        sender.follow(2, 1);
        sender.append(&commands(receiver.setup.incarnation, 1, &["a"; 2]));
        sender.append(&commands(PEER_INCARNATION, 1, &["b"]));
        sender.snapshot();
        receiver.fetch(&mut sender);
        if proposed == 1 {
            assert!(matches!(receiver.fatal, Some(Fatal::UnexpectedProposal { .. })));
        } else {
            receiver.append(&commands(receiver.setup.incarnation, 3, &["a"]));
            assert_eq!((receiver.unanswered, &receiver.replies[..]), (Some(2), &[(3, 4)][..]));
        }
    }
}

/// The receiver would otherwise resend a proposal that the snapshot already includes.
#[test]
fn a_snapshot_has_the_last_proposal_of_each_member_that_shares_a_block() {
    let mut receiver = with_checkpoints(0);
    let own = receiver.setup.incarnation;
    receiver.propose(&["a"; 3]).unwrap();

    let mut builder = BlockBuilder::new();
    for (incarnation, sequence) in [(own, 1), (own, 2), (PEER_INCARNATION, 1)] {
        builder.push(EntryKind::Command, incarnation, sequence, b"a");
    }
    let mut sender = Member::follower(Setup { incarnation: own + 1, ..small_parts() });
    sender.append(&builder.finish(Index::new(1), Term::ZERO));
    sender.snapshot();

    receiver.fetch(&mut sender);

    assert_eq!(receiver.unanswered, Some(2));
}
