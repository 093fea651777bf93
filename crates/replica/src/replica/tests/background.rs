//! Races between background jobs that the simulator rarely produces.

use quorate_log::{BlockBuilder, EntryKind, FileId, SnapshotDownload, SnapshotWriter, deltas};

use super::*;
use crate::checkpoint::stored::{Chains, Delta};
use crate::checkpoint::write::{CheckpointWrite, Destination};
use crate::state_machine::{Checkpoint, DeltaReader, History};
use crate::{Append, Assembly, Pulled, Purpose, SnapshotPolicy};

/// Writes an empty delta for the revisions up to 7.
fn delta(disk: &MemDisk, index: u64) -> Delta<MemDisk> {
    let last_included = EntryId::new(Term::new(5), Index::new(index));
    let id = FileId { last_included, after: Some(0), chain: 0, through: 0 };
    SnapshotWriter::create(disk, IDENTITY, id, &7_u64.to_le_bytes()).unwrap().finish().unwrap();
    Delta::open(disk, IDENTITY, id).unwrap()
}

/// Requests a prune, and returns whether a delta that no snapshot file lists survives.
fn keeps_unlisted_delta(replica: &mut Replica<MemDisk, Stateless>) -> bool {
    let id = delta(&replica.consensus.setup.disk, 10).info.id();
    replica.checkpoints.prune();
    for job in replica.poll_blocking(Instant::default()).unwrap().checkpoint_jobs {
        replica.checkpoint_done(Instant::default(), job.run());
    }

    deltas(&replica.consensus.setup.disk).unwrap().contains(&id)
}

#[test]
fn the_deltas_of_unfinished_checkpoints_are_not_pruned() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    assert!(!keeps_unlisted_delta(&mut replica));

    replica.checkpoints.set_writing(Some(Index::ZERO));
    assert!(keeps_unlisted_delta(&mut replica), "a checkpoint is being written");

    replica.checkpoints.set_writing(None);
    deliver(&mut replica, now, &large(10), 0);
    assert!(keeps_unlisted_delta(&mut replica), "a checkpoint is being fetched");
}

/// A prune that is queued behind another one would not know of a checkpoint that begins between
/// the two, and would remove its deltas.
#[test]
fn a_prune_is_not_queued_while_another_one_runs() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    replica.checkpoints.prune();
    let running = replica.poll_blocking(now).unwrap().checkpoint_jobs.pop().unwrap();

    replica.checkpoints.prune();
    assert!(replica.poll_blocking(now).unwrap().checkpoint_jobs.is_empty());

    replica.checkpoint_done(now, running.run());
    replica.checkpoints.set_writing(Some(Index::ZERO));
    assert!(keeps_unlisted_delta(&mut replica));
}

#[test]
fn a_checkpoint_does_not_reuse_a_deleted_delta() {
    let disk = MemDisk::new();
    let without_deltas = large(20);
    let deleted = delta(&disk, 10);
    disk.remove(deleted.file.name()).unwrap();

    // The new checkpoint has the same revision, so it would only list the deleted delta again.
    let encode = Box::new(|_, _| Ok(Box::new(io::empty()) as DeltaReader));
    let history = History {
        revision: 7,
        bytes: 1 << 20,
        can_continue: true,
        merges_from_memory: false,
        encode,
        base: None,
    };
    let checkpoint =
        Checkpoint { head: Box::new(|_| Ok(())), chains: vec![Some(history)], values: None };
    let destination = Destination {
        disk,
        identity: IDENTITY,
        policy: SnapshotPolicy::default(),
        last_included: without_deltas.last_included(),
        meta: Meta::decode(without_deltas.meta()).unwrap(),
        chains: Chains(vec![deleted]),
        verifies: false,
        values: Vec::new(),
    };

    let mut write = CheckpointWrite::new(checkpoint, destination);
    while write.step().unwrap() == crate::checkpoint::write::Progress::Unfinished {}

    let written = write.finish().unwrap();
    assert!(written.damage.is_some(), "the missing delta is noticed");
}

#[test]
fn only_local_deltas_up_to_the_snapshot_are_reused() {
    let peer = MemDisk::new();
    let without_deltas = large(10);
    let deltas = vec![delta(&peer, 10).info];
    let meta = Meta { deltas, ..Meta::decode(without_deltas.meta()).unwrap() }.encode();
    let file = write(&peer, IDENTITY, without_deltas.last_included(), &meta, Box::new(|_| Ok(())))
        .unwrap();

    // The peer's snapshot ends at entry 10. The receiver has a delta with the same revisions, which
    // it wrote at the entry `local`. The fetch is complete at once if that delta is reused.
    for (local, reuses, is_reused) in [(9, true, true), (11, true, false), (9, false, false)] {
        let disk = MemDisk::new();
        delta(&disk, local);
        let begin =
            || SnapshotDownload::begin(&disk, file.last_included(), file.file_bytes(), u64::MAX);
        let mut download = begin().unwrap();
        download.write_at(0, &peer.content(file.name()).unwrap()).unwrap();

        let purpose = Purpose::Install { reuses, damaged: Vec::new() };
        let fetched = Assembly::begin(disk.clone(), IDENTITY, download, purpose).unwrap();
        assert_eq!(matches!(fetched, Fetched::Complete(_)), is_reused, "{local}");
        assert_eq!(
            begin().unwrap().received(),
            0,
            "the download is discarded, because another sender may list other deltas"
        );
    }
}

#[test]
fn a_restored_state_is_used_even_if_the_log_has_caught_up() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);
    let last_included = file.last_included();
    replica.checkpoint_done(now, fetched(file));
    let restore = replica.poll(now).unwrap().apply.unwrap();

    // Before the restore has finished, the log receives and commits twelve entries.
    let mut builder = BlockBuilder::new();
    for _ in 0..11 {
        builder.push(EntryKind::NoOp, 0, 0, &[]);
    }
    let later = members(&[1, 2, 3]);
    builder.push(EntryKind::Membership, 0, 0, &later.encode());
    let blocks = vec![builder.finish(Index::new(1), last_included.term)];
    let commit_index = Index::new(12);
    let body = Body::Append(Append { previous: EntryId::ZERO, blocks, commit_index });

    receive(&mut replica, now, last_included.term, body);
    settle(&mut replica, now);
    assert_eq!(replica.consensus.raft.commit_index(), commit_index);

    replica.apply_done(now, restore.run()).unwrap();
    assert_eq!(replica.applied(), last_included, "no entry of the snapshot is applied again");
    assert_eq!(replica.members(), &later, "the log keeps its later membership");
}

#[test]
fn entries_that_were_read_in_an_earlier_term_are_not_sent() {
    let own_id = NodeId::new(1);
    let learner = NodeId::new(2);
    let mut setup =
        setup(Membership { learners: [learner].into(), ..Membership::of_voters([own_id]) }.into());
    setup.log.cache_bytes = 0;
    let now = Instant::default();
    let (mut replica, _) = Replica::open(setup, MemDisk::new(), Stateless, now).unwrap();

    let elect_and_read = |replica: &mut Replica<_, _>, now| {
        replica.timeout(now);
        settle(replica, now);
        let Some(Pulled::Read(job)) = replica.pull(now, learner).unwrap() else {
            panic!("no read")
        };
        job.run()
    };

    let now = replica.deadline();
    let read = elect_and_read(&mut replica, now);

    // The member loses the leadership before it handles the finished read.
    let body = Body::Raft(Message::HigherTerm);
    receive(&mut replica, now, Term::new(5), body);
    settle(&mut replica, now);
    let message = replica.append_read(read).unwrap();
    assert!(message.is_none());

    let read = elect_and_read(&mut replica, now.after(Duration::from_secs(1)));
    let message = replica.append_read(read).unwrap();
    assert!(message.is_some(), "replication resumes");
}
