//! Tests of the sender and the receiver of a checkpoint with deltas.
//!
//! Messages name the files of a checkpoint by number. The snapshot file has the number 0, and its
//! deltas have the numbers from 1.

use std::collections::BTreeSet;

use quorate_log::{BlockBuilder, EntryKind, Fault, OperationKind};
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_replica::{
    Body, Fatal, Members, Notice, Release, Setup, SnapshotChunk, SnapshotPolicy, UpgradePolicy,
    Version,
};

use super::{
    Journal, Member, PEER_INCARNATION, TIMEOUT_MILLIS, commands, internal, millis, three_voters,
};

/// The position of a part in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part {
    last_included: EntryId,
    file: u32,
    offset: u64,
}

impl Part {
    const fn new(last_included: EntryId, file: u32, offset: u64) -> Self {
        Self { last_included, file, offset }
    }

    fn of(chunk: &SnapshotChunk) -> Self {
        Self::new(chunk.last_included, chunk.delta, chunk.offset)
    }
}

const PART_BYTES: usize = 50;

/// The number of the snapshot file in requests and responses.
const SNAPSHOT_FILE: u32 = 0;

/// The request for the start of whichever snapshot is the newest.
const ANY_SNAPSHOT: Part = Part::new(EntryId::ZERO, SNAPSHOT_FILE, 0);

pub(super) fn small_parts() -> Setup {
    let snapshots =
        SnapshotPolicy { part_bytes: PART_BYTES, trailing_bytes: 0, ..Default::default() };
    Setup { snapshots, ..three_voters() }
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

fn request(Part { last_included, file, offset }: Part) -> Body {
    Body::SnapshotRequest { last_included, delta: file, offset, accepts_damage: false }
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
            Some(Part::new(last_included, delta, offset))
        })
    }

    /// Removes all sent messages, and returns the receiver of the first request for a part.
    fn requested_peer(&mut self) -> u64 {
        let (peer, _) = self.part_requests()[0];
        peer
    }

    /// Returns the response to a request.
    fn serve(&mut self, part: Part) -> Option<SnapshotChunk> {
        self.receive(3, request(part));
        self.chunks().pop().map(|(_, chunk)| chunk)
    }

    /// Delivers the leader's message that a snapshot up to `last` is needed.
    fn require_snapshot(&mut self, last: EntryId) {
        self.receive(2, Body::Raft(Message::InstallSnapshot { last }));
    }

    /// Answers this member's requests with the parts of `sender`. Each part goes through `pass`,
    /// which may change or drop it. Returns the numbers of the requested files.
    fn fetch_with(
        &mut self,
        sender: &mut Self,
        pass: impl Fn(SnapshotChunk) -> Option<SnapshotChunk>,
    ) -> Vec<u32> {
        let mut files = BTreeSet::new();
        for _ in 0..200 {
            for (to, part) in self.part_requests() {
                files.insert(part.file);
                if let Some(chunk) = sender.serve(part).and_then(&pass) {
                    self.receive(to, Body::SnapshotChunk(chunk));
                }
            }
        }
        files.into_iter().collect()
    }

    /// Fetches the newest checkpoint of `sender`. Returns the numbers of the requested files.
    pub(super) fn fetch(&mut self, sender: &mut Self) -> Vec<u32> {
        self.require_snapshot(sender.replica.last_included());
        self.fetch_with(sender, Some)
    }

    /// Checks that this member has installed the newest checkpoint of `sender`, and that it is
    /// durable.
    pub(super) fn assert_installed(&self, sender: &Self) {
        let last_included = sender.replica.last_included();
        let notice = self.notices.last();
        assert!(
            matches!(notice, Some(Notice::Installed { last_included: at }) if *at == last_included),
            "{:?}",
            self.notices
        );
        assert_eq!(self.replica.applied(), last_included);
        assert_eq!(self.backlog(), []);
        assert_eq!(self.journal(), sender.journal());
        assert_eq!(self.restarted(Journal::default()).journal(), sender.journal());
    }
}

/// Returns a member that has written three checkpoints, and their last entries. It keeps only the
/// last two checkpoints.
fn sender_of_three_checkpoints() -> (Member, [EntryId; 3]) {
    let mut sender = with_checkpoints(0);
    let checkpoints = ["a", "b", "c"].map(|body| sender.checkpoint(body));
    (sender, checkpoints)
}

#[test]
fn a_sender_without_a_snapshot_does_not_respond() {
    let mut sender = with_checkpoints(0);

    let response = sender.serve(ANY_SNAPSHOT);

    assert!(response.is_none());
}

#[test]
fn a_sender_serves_its_two_snapshots_and_otherwise_offers_the_newest() {
    let (mut sender, [removed, older, newest]) = sender_of_three_checkpoints();
    // Each case is a requested part, and the part in the response.
    let cases = [
        (Part::new(older, 2, 7), Some(Part::new(older, 2, 7))),
        // The older checkpoint has only two deltas.
        (Part::new(older, 3, 7), None),
        (Part::new(newest, 3, 7), Some(Part::new(newest, 3, 7))),
        (Part::new(removed, 1, 7), Some(Part::new(newest, SNAPSHOT_FILE, 0))),
    ];

    for (requested, expected) in cases {
        let response = sender.serve(requested);

        assert_eq!(response.as_ref().map(Part::of), expected);

        if let Some(chunk) = response {
            assert_eq!(chunk.bytes.len(), PART_BYTES);
        }
    }
}

#[test]
fn a_sender_serves_nothing_past_the_end_of_a_file() {
    let (mut sender, [.., newest]) = sender_of_three_checkpoints();
    let end = sender.serve(Part::new(newest, SNAPSHOT_FILE, 0)).unwrap().file_bytes;

    let last_byte = sender.serve(Part::new(newest, SNAPSHOT_FILE, end - 1));
    let past_end = sender.serve(Part::new(newest, SNAPSHOT_FILE, end));

    assert_eq!(last_byte.unwrap().bytes.len(), 1);
    assert!(past_end.is_none());
}

#[test]
fn a_sender_reports_an_unreadable_file_as_damaged() {
    let (mut sender, [.., newest]) = sender_of_three_checkpoints();
    sender.disk.fail(OperationKind::Read, 0, Fault::Io);

    let chunk = sender.serve(Part::new(newest, SNAPSHOT_FILE, 0)).unwrap();

    assert_eq!(chunk.file_bytes, 0, "a size of zero tells the receiver about the damage");
    assert_eq!(sender.damage_notices(), 1);
}

/// The repair needs neither a new entry nor a peer: nothing is committed after the damage.
#[test]
fn a_sender_repairs_a_damaged_file_and_the_receiver_names_the_sender() {
    // Each case selects the damaged file by its prefix and its position among the files with that
    // prefix. The flag says whether the sender has applied an entry after its last checkpoint.
    let cases =
        [("delta-", 0, false), ("delta-", 0, true), ("delta-", 2, false), ("snapshot-", 1, false)];

    for (prefix, position, has_later_entry) in cases {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(3);
        if has_later_entry {
            sender.commit("later");
        }
        let last_included = sender.replica.last_included();
        let offset_after_header = 130;
        sender.flip_bit(&sender.files(prefix)[position], offset_after_header);

        // The first transfer fails. The sender finds the damage, and repairs its checkpoint.
        receiver.fetch(&mut sender);
        let notices = &receiver.notices[..];
        assert!(matches!(notices, [Notice::SenderDamaged { sender }] if sender.value() == 2));
        assert_eq!(sender.damage_notices(), 1);
        assert_eq!(sender.restarted(Journal::default()).journal(), sender.journal());

        receiver.wait(TIMEOUT_MILLIS);
        receiver.require_snapshot(last_included);
        assert_eq!(receiver.requested_peer(), 3, "another peer is tried first");

        // That peer is silent, so the receiver returns to the repaired sender.
        receiver.wait(TIMEOUT_MILLIS);
        receiver.fetch_with(&mut sender, Some);
        receiver.assert_installed(&sender);
    }
}

#[test]
fn a_damaged_snapshot_is_not_sent_while_its_repair_fails() {
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    let offset_in_body = 160;
    sender.flip_bit(&sender.files("delta-")[0], offset_in_body);
    sender.disk.fail(OperationKind::Create, 0, Fault::Full);

    // The sender finds the damage, and its first repair fails.
    let chunk = sender.serve(Part::new(last_included, 1, 100)).unwrap();
    assert_eq!(chunk.file_bytes, 0, "a size of zero tells the receiver about the damage");

    // Even the intact snapshot file is refused until the next repair, ten election timeouts later.
    let first_part = Part::new(last_included, SNAPSHOT_FILE, 0);
    let is_served = |sender: &mut Member| sender.serve(first_part).unwrap().file_bytes != 0;
    assert_eq!(sender.time_until(is_served), Some(10 * TIMEOUT_MILLIS));
    sender.replica.deltas().verify().expect("the delta is repaired");
}

#[test]
fn a_sender_queues_at_most_eight_distinct_parts_for_each_peer() {
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();

    // Each peer requests twelve offsets, and each offset twice.
    for peer in [2, 3] {
        for offset in 0..12 {
            let part = Part::new(last_included, SNAPSHOT_FILE, offset);
            sender.deliver(peer, Term::new(1), request(part));
            sender.deliver(peer, Term::new(1), request(part));
        }
    }
    sender.settle();

    let sent = sender.chunks().into_iter().map(|(to, chunk)| (to, chunk.offset));
    let first_eight = |peer| (0..8).map(move |offset| (peer, offset));
    assert_eq!(Vec::from_iter(sent), Vec::from_iter(first_eight(2).chain(first_eight(3))));
}

#[test]
fn a_receiver_fetches_only_the_deltas_that_it_lacks() {
    // Each case is the number of checkpoints that the receiver has, and the files that it fetches.
    for (checkpoints, files) in [(0, &[0, 1, 2, 3][..]), (2, &[0, 3])] {
        let mut receiver = with_checkpoints(checkpoints);
        let mut sender = with_checkpoints(3);

        let fetched = receiver.fetch(&mut sender);

        assert_eq!(fetched, files);
        receiver.assert_installed(&sender);
    }
}

#[test]
fn a_receiver_stops_before_it_restores_a_snapshot_of_a_later_version() {
    // The sender has a newer program, and its snapshot has the newer cluster version.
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
    assert!(matches!(fatal, Some(Fatal::Version(error)) if error.needed == version), "{fatal:?}");
    assert_eq!(receiver.replica.applied(), applied);
    assert_eq!(receiver.journal(), &Journal::default());

    // The fetched checkpoint stays on the disk, so an upgraded program starts from it.
    receiver.setup.upgrades = upgrades;
    assert_eq!(receiver.restarted(Journal::default()).journal(), sender.journal());
}

#[test]
fn a_fetched_delta_replaces_the_local_ones_that_it_contains() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(2);
    // The sender rewrites its whole history as one delta.
    sender.checkpoint("forget");

    let fetched = receiver.fetch(&mut sender);

    assert_eq!(fetched, [0, 1]);
    assert_eq!(receiver.replica.deltas().bytes(), sender.replica.deltas().bytes());
    receiver.assert_installed(&sender);
}

#[test]
fn a_damaged_local_delta_is_fetched_again() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(3);
    let name = &receiver.files("delta-")[1];
    receiver.flip_bit(name, receiver.file_bytes(name) / 2);

    let fetched = receiver.fetch(&mut sender);

    assert_eq!(fetched, [0, 2, 3]);
    receiver.assert_installed(&sender);
}

#[test]
fn complete_deltas_survive_a_restart_of_the_receiver() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(4);

    // The transfer stops after delta 3, because all parts of delta 4 are lost.
    receiver.require_snapshot(sender.replica.last_included());
    receiver.fetch_with(&mut sender, |chunk| (chunk.delta < 4).then_some(chunk));

    let mut receiver = receiver.restarted(Journal::default());
    let fetched = receiver.fetch(&mut sender);

    assert_eq!(fetched, [0, 4]);
    receiver.assert_installed(&sender);
}

/// A forced cluster writes another history for the same revisions, so it must not reuse deltas that
/// were fetched from the old cluster.
#[test]
fn a_forced_cluster_discards_the_deltas_after_its_log() {
    let mut receiver = with_checkpoints(2);
    let mut sender = with_checkpoints(4);
    let own_deltas = receiver.files("delta-");

    // The transfer stops after delta 3, which is ahead of the receiver's log.
    receiver.require_snapshot(sender.replica.last_included());
    receiver.fetch_with(&mut sender, |chunk| (chunk.delta < 4).then_some(chunk));
    let fetched = &sender.files("delta-")[2];
    assert!(receiver.files("delta-").contains(fetched));

    receiver.setup.force_new_cluster = true;
    let kept = receiver.restarted(Journal::default()).files("delta-");

    assert!(kept.starts_with(&own_deltas), "{kept:?}");
    assert!(!kept.contains(fetched), "{kept:?}");
}

#[test]
fn a_failed_restore_is_retried_later_without_local_deltas() {
    let mut receiver = Member::follower_with(small_parts(), Journal::failing_once());
    let mut sender = with_checkpoints(2);

    let fetched = receiver.fetch(&mut sender);
    assert_eq!(fetched, [0, 1, 2]);
    assert!(matches!(receiver.notices[..], [Notice::NotRestored { .. }]));

    receiver.wait(TIMEOUT_MILLIS - 1);
    let fetched = receiver.fetch(&mut sender);
    assert_eq!(fetched, [], "the receiver pauses for an election timeout");

    receiver.wait(1);
    let fetched = receiver.fetch(&mut sender);
    assert_eq!(fetched, [0, 1, 2], "the deltas of the failed restore are not reused");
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

    // Without its state, the member neither applies a command nor takes a snapshot.
    let applied = receiver.replica.applied();
    receiver.commit("later");
    receiver.replica.take_snapshot();
    receiver.settle();
    assert!(receiver.replica.machine().is_none());
    assert_eq!(receiver.replica.applied(), applied);
    assert!(matches!(receiver.notices[..], [Notice::NotRestored { .. }]));

    receiver.wait(TIMEOUT_MILLIS);
    receiver.fetch(&mut sender);
    receiver.assert_installed(&sender);
}

#[test]
fn a_receiver_changes_the_sender_after_a_damaged_file() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    receiver.require_snapshot(last_included);

    // The delta from member 2 arrives as zeros.
    receiver.fetch_with(&mut sender, |mut chunk| {
        if chunk.delta == 1 {
            chunk.bytes = vec![0; chunk.bytes.len()].into();
        }
        Some(chunk)
    });
    assert!(matches!(receiver.notices[..], [Notice::NotReceived { .. }]));

    receiver.wait(TIMEOUT_MILLIS);
    receiver.require_snapshot(last_included);
    assert_eq!(receiver.requested_peer(), 3);
}

#[test]
fn a_receiver_keeps_the_sender_after_an_error_of_its_own_disk() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    receiver.require_snapshot(last_included);

    receiver.disk.fail(OperationKind::Rename, 0, Fault::Io);
    receiver.fetch_with(&mut sender, Some);
    assert!(matches!(receiver.notices[..], [Notice::NotReceived { .. }]));

    receiver.wait(TIMEOUT_MILLIS);
    receiver.require_snapshot(last_included);
    assert_eq!(receiver.requested_peer(), 2);
}

#[test]
fn a_receiver_alternates_between_the_leader_and_other_peers_while_nobody_responds() {
    let mut receiver = Member::follower(crate::setup(1..=4));
    receiver.follow(3, 2);

    let last = EntryId::new(Term::new(1), Index::new(9));
    receiver.receive(3, Body::Raft(Message::InstallSnapshot { last }));
    assert_eq!(receiver.part_requests(), [(3, ANY_SNAPSHOT)]);

    // Nobody responds. The delay doubles with each request, and member 3 is the leader.
    for (delay, peer) in [(100, 4), (200, 3), (400, 4)] {
        receiver.wait(delay - 1);
        assert!(receiver.replica.deadline() <= receiver.now.after(millis(1)));
        assert_eq!(receiver.part_requests(), []);

        receiver.wait(1);
        assert_eq!(receiver.requested_peer(), peer);
    }
}

/// If the receiver changed the sender, each further peer would have to prepare a snapshot too.
#[test]
fn a_receiver_stays_with_a_sender_for_as_long_as_it_prepares_a_snapshot() {
    let mut receiver = with_checkpoints(0);
    receiver.require_snapshot(EntryId::new(Term::new(1), Index::new(9)));
    receiver.messages.clear();

    for _ in 0..5 {
        receiver.receive(2, Body::SnapshotChunk(SnapshotChunk::PREPARING));
        receiver.wait(TIMEOUT_MILLIS);
        assert_eq!(receiver.part_requests(), [(2, ANY_SNAPSHOT)]);
    }

    receiver.wait(TIMEOUT_MILLIS);
    assert_eq!(receiver.part_requests(), [(3, ANY_SNAPSHOT)], "the sender has become silent");
}

/// Returns a receiver that has the snapshot file from member 2, and waits for the first delta. Also
/// returns the last entry of that snapshot.
fn receiver_awaiting_delta() -> (Member, EntryId) {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();

    receiver.require_snapshot(last_included);
    receiver.fetch_with(&mut sender, |chunk| (chunk.delta == SNAPSHOT_FILE).then_some(chunk));
    (receiver, last_included)
}

/// Before a timeout, the response may be a late one to the receiver's first request.
#[test]
fn a_transfer_continues_if_its_sender_reports_preparing_before_a_timeout() {
    let (mut receiver, last_included) = receiver_awaiting_delta();
    receiver.messages.clear();

    receiver.receive(2, Body::SnapshotChunk(SnapshotChunk::PREPARING));
    receiver.wait(2 * TIMEOUT_MILLIS);

    let start_of_delta = Part::new(last_included, 1, 0);
    assert_eq!(receiver.part_requests(), [(2, start_of_delta)]);
}

#[test]
fn a_transfer_starts_over_if_its_sender_prepares_another_snapshot_after_a_timeout() {
    let (mut receiver, _) = receiver_awaiting_delta();
    receiver.wait(TIMEOUT_MILLIS);
    receiver.messages.clear();

    // The first timeout has doubled the next one.
    receiver.receive(2, Body::SnapshotChunk(SnapshotChunk::PREPARING));
    receiver.wait(2 * TIMEOUT_MILLIS);

    assert_eq!(receiver.part_requests(), [(2, ANY_SNAPSHOT)]);
}

#[test]
fn parts_from_another_peer_and_early_deltas_are_ignored() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(1);
    let last_included = sender.replica.last_included();
    receiver.require_snapshot(last_included);
    receiver.messages.clear();

    // The receiver has asked member 2 for the start of the snapshot file. It ignores that part from
    // member 3, and a delta from member 2. Only the expected part causes a further request.
    for (from, file, new_requests) in [(3, SNAPSHOT_FILE, 0), (2, 1, 0), (2, SNAPSHOT_FILE, 1)] {
        let chunk = sender.serve(Part::new(last_included, file, 0)).unwrap();
        receiver.receive(from, Body::SnapshotChunk(chunk));

        assert_eq!(receiver.part_requests().len(), new_requests, "file {file} from member {from}");
    }
}

#[test]
fn a_transfer_starts_over_if_the_leader_requires_a_later_snapshot() {
    // The install causes one notice. If received bytes are lost, the restart causes another.
    for (delta_bytes, notices) in [(0, 1), (100, 2)] {
        let mut receiver = with_checkpoints(0);
        let mut sender = with_checkpoints(1);
        let first = sender.replica.last_included();

        // The receiver gets the snapshot file, and the first `delta_bytes` of the delta.
        receiver.require_snapshot(first);
        receiver.fetch_with(&mut sender, |chunk| {
            (chunk.delta == SNAPSHOT_FILE || chunk.offset < delta_bytes).then_some(chunk)
        });

        // The leader requires a later snapshot, while a part of the first one is still in flight.
        let later = sender.checkpoint("b");
        receiver.require_snapshot(later);
        let late_chunk = sender.serve(Part::new(first, 1, delta_bytes)).unwrap();
        receiver.receive(2, Body::SnapshotChunk(late_chunk));
        receiver.wait(TIMEOUT_MILLIS);
        receiver.fetch_with(&mut sender, Some);

        receiver.assert_installed(&sender);
        assert_eq!(receiver.notices.len(), notices, "a restart is reported only if bytes are lost");
    }
}

#[test]
fn a_transfer_ends_when_the_log_has_caught_up() {
    let mut receiver = with_checkpoints(0);
    receiver.require_snapshot(EntryId::new(Term::new(1), Index::new(3)));

    receiver.commit("a");
    assert_eq!(receiver.backlog(), [("snapshots being fetched", 1)]);

    // This command is entry 3, so the log now contains all that the snapshot would.
    receiver.commit("b");
    assert_eq!(receiver.backlog(), []);
}

#[test]
fn a_checkpoint_that_the_log_has_overtaken_does_not_block_the_next_transfer() {
    let mut receiver = with_checkpoints(0);
    let mut sender = with_checkpoints(0);
    sender.commit("long");
    sender.checkpoint("a");

    // The fetched checkpoint cannot be restored yet, because the state machine is busy.
    receiver.holds_apply_job = true;
    receiver.commit("long");
    let fetched = receiver.fetch(&mut sender);
    assert_eq!(fetched, [0, 1]);

    // Meanwhile, the log catches up, so the checkpoint is never installed.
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

    // No leader has required a snapshot. The local deltas are reused.
    let fetched = member.fetch_with(&mut sender, Some);
    assert_eq!(fetched, [SNAPSHOT_FILE]);
    member.assert_installed(&sender);
}

/// Returns a member whose snapshot includes the proposals 1 and 2 of `incarnation`, and one command
/// of another member.
fn sender_with_two_proposals_of(incarnation: u64) -> Member {
    // The restart gives the sender another incarnation, so it does not take the proposals for its
    // own.
    let mut sender = with_checkpoints(0).restarted(Journal::default());
    sender.follow(2, 1);

    sender.append(&commands(incarnation, 1, &["a"; 2]));
    sender.append(&commands(PEER_INCARNATION, 1, &["b"]));
    sender.snapshot();
    sender
}

#[test]
fn proposals_inside_a_snapshot_are_reported_as_unanswered() {
    let mut receiver = with_checkpoints(0);
    let own_incarnation = receiver.setup.incarnation;
    receiver.propose(&["a"; 3]).unwrap();

    receiver.fetch(&mut sender_with_two_proposals_of(own_incarnation));
    receiver.append(&commands(own_incarnation, 3, &["a"]));

    // Only proposal 3 is applied from the log. It is the journal's fourth command.
    assert_eq!(receiver.unanswered, Some(2));
    assert_eq!(receiver.replies, [(3, 4)]);
}

#[test]
fn a_snapshot_with_a_proposal_that_the_receiver_never_made_stops_it() {
    let mut receiver = with_checkpoints(0);
    let own_incarnation = receiver.setup.incarnation;
    receiver.propose(&["a"]).unwrap();

    receiver.fetch(&mut sender_with_two_proposals_of(own_incarnation));

    assert!(matches!(receiver.fatal, Some(Fatal::UnexpectedProposal { .. })));
}

/// The receiver would otherwise resend a proposal that the snapshot already includes.
#[test]
fn a_snapshot_has_the_last_proposal_of_each_member_that_shares_a_block() {
    let mut receiver = with_checkpoints(0);
    let own_incarnation = receiver.setup.incarnation;
    receiver.propose(&["a"; 3]).unwrap();

    let mut builder = BlockBuilder::new();
    for (incarnation, sequence) in
        [(own_incarnation, 1), (own_incarnation, 2), (PEER_INCARNATION, 1)]
    {
        builder.push(EntryKind::Command, incarnation, sequence, b"a");
    }
    let mut sender = Member::follower(Setup { incarnation: own_incarnation + 1, ..small_parts() });
    sender.append(&builder.finish(Index::new(1), Term::ZERO));
    sender.snapshot();

    receiver.fetch(&mut sender);

    assert_eq!(receiver.unanswered, Some(2));
}
