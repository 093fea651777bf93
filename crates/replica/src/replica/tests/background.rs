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
    replica.snapshots.prune();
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

    replica.snapshots.set_writing(Some(Index::ZERO));
    assert!(keeps_unlisted_delta(&mut replica), "a checkpoint is being written");

    replica.snapshots.set_writing(None);
    deliver(&mut replica, now, &large(10), 0);
    assert!(keeps_unlisted_delta(&mut replica), "a checkpoint is being fetched");
}

#[test]
fn a_checkpoint_does_not_reuse_a_deleted_delta() {
    let disk = MemDisk::new();
    let plain = large(20);
    let deleted = delta(&disk, 10);
    disk.remove(deleted.file.name()).unwrap();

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
        last_included: plain.last_included(),
        meta: Meta::decode(plain.meta()).unwrap(),
        chains: Chains(vec![deleted]),
        verifies: false,
        values: Vec::new(),
    };

    let mut write = CheckpointWrite::new(checkpoint, destination);
    while write.step().unwrap() == crate::checkpoint::write::Progress::Unfinished {}
    assert!(write.finish().unwrap().damage.is_some());
}

#[test]
fn only_local_deltas_up_to_the_snapshot_are_reused() {
    let peer = MemDisk::new();
    let plain = large(10);
    let deltas = vec![delta(&peer, 10).info];
    let meta = Meta { deltas, ..Meta::decode(plain.meta()).unwrap() }.encode();
    let file = write(&peer, IDENTITY, plain.last_included(), &meta, Box::new(|_| Ok(()))).unwrap();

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
        assert_eq!(begin().unwrap().received(), 0, "another sender lists other deltas");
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

    let mut builder = BlockBuilder::new();
    (0..11).for_each(|_| builder.push(EntryKind::NoOp, 0, 0, &[]));
    let later = members(&[1, 2, 3]);
    builder.push(EntryKind::Membership, 0, 0, &later.encode());
    let blocks = vec![builder.finish(Index::new(1), last_included.term)];
    let commit_index = Index::new(12);
    let body = Body::Append(Append { previous: EntryId::ZERO, blocks, commit_index });
    let from = NodeId::new(2);
    let to = NodeId::new(1);

    replica.receive(
        now,
        PeerMessage { from, to, term: last_included.term, history: HistoryId::EMPTY, body },
    );
    settle(&mut replica, now);
    assert_eq!(replica.consensus.raft.commit_index(), commit_index);

    replica.apply_done(now, restore.run()).unwrap();
    assert_eq!(replica.applied(), last_included, "no entry of the snapshot is applied again");
    assert_eq!(replica.members(), &later, "the log keeps its later membership");
}

#[test]
fn entries_that_were_read_in_an_earlier_term_are_not_sent() {
    let own = NodeId::new(1);
    let learner = NodeId::new(2);
    let mut setup =
        setup(Membership { learners: [learner].into(), ..Membership::of_voters([own]) }.into());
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

    let body = Body::Raft(Message::HigherTerm);
    replica.receive(
        now,
        PeerMessage { from: learner, to: own, term: Term::new(5), history: HistoryId::EMPTY, body },
    );
    settle(&mut replica, now);
    assert!(replica.append_read(read).unwrap().is_none());

    let read = elect_and_read(&mut replica, now.after(Duration::from_secs(1)));
    assert!(replica.append_read(read).unwrap().is_some(), "replication resumes");
}
