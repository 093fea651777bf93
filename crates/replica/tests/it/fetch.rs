//! Tests of how a follower chooses the sender of a snapshot.

use std::time::Duration;

use bytes::Bytes;
use quorate_log::MemDisk;
use quorate_raft::{EntryId, Index, Instant, Message, NodeId, Term};
use quorate_replica::{Body, CheckpointJob, HistoryId, PeerMessage, Replica, SnapshotChunk};

use crate::{ELECTION_TIMEOUT, Stateless, setup};

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn entry(index: u64) -> EntryId {
    EntryId::new(Term::new(1), Index::new(index))
}

/// Member 1 of a three-member cluster.
struct Follower {
    replica: Replica<MemDisk, Stateless>,
    now: Instant,
}

impl Follower {
    fn new() -> Self {
        let now = Instant::default();
        let opened = Replica::open(setup([1, 2, 3]), MemDisk::new(), Stateless, now);
        let (replica, _) = opened.expect("an empty disk opens");
        let mut follower = Self { replica, now };
        // The vote request moves the follower to term 1, which must be durable before a fetch can
        // start.
        let vote = Message::Vote { last: EntryId::ZERO, by_transfer: false };
        follower.receive(2, 1, Body::Raft(vote));
        follower
    }

    /// Delivers a message. Returns the recipients of snapshot requests, and whether a transfer
    /// started.
    fn receive(&mut self, from: u64, term: u64, body: Body) -> (Vec<NodeId>, bool) {
        let from = node(from);
        let to = node(1);
        let term = Term::new(term);
        self.replica
            .receive(self.now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
        self.settle()
    }

    fn wait(&mut self, duration: Duration) -> (Vec<NodeId>, bool) {
        self.now = self.now.after(duration);
        self.settle()
    }

    fn settle(&mut self) -> (Vec<NodeId>, bool) {
        let mut recipients = Vec::new();
        let mut begun = false;
        loop {
            let effects = self.replica.poll_blocking(self.now).expect("the log can be read");
            let requests = effects.messages.iter();
            let requests = requests.filter(|m| matches!(m.body, Body::SnapshotRequest { .. }));
            recipients.extend(requests.map(|message| message.to));
            let mut jobs = effects.checkpoint_jobs.iter();
            begun |= jobs.any(|job| matches!(job, CheckpointJob::Begin { .. }));
            let Some(job) = effects.job else { return (recipients, begun) };
            self.replica.synced(self.now, job.run().expect("this disk works"));
        }
    }
}

fn needs(index: u64) -> Body {
    Body::Raft(Message::InstallSnapshot { last: entry(index) })
}

fn part_of(index: u64) -> Body {
    let bytes = Bytes::from_static(&[0; 100]);
    let last_included = entry(index);
    Body::SnapshotChunk(SnapshotChunk {
        delta: 0,
        last_included,
        file_bytes: 4000,
        offset: 0,
        bytes,
    })
}

/// The leader of term 1 requires a snapshot up to index 50, and then disappears. Its successor
/// requires only index 40, so the follower must accept a snapshot at index 45.
#[test]
fn a_new_leader_overrides_the_required_snapshot_index() {
    let mut follower = Follower::new();
    assert_eq!(follower.receive(2, 1, needs(50)), (vec![node(2)], false));
    // A term must be durable before a snapshot of that term can be installed.
    follower.receive(3, 2, needs(40));
    assert_eq!(follower.receive(3, 2, needs(40)), (vec![], false), "a fetch is running");
    assert_eq!(follower.wait(ELECTION_TIMEOUT), (vec![node(3)], false), "no answer came");
    assert_eq!(follower.receive(3, 2, part_of(45)), (vec![], true));
}

/// If the offered snapshot is too old, the follower waits for a timeout and then tries another
/// peer. An immediate retry would repeat the request as fast as the network allows.
#[test]
fn an_outdated_snapshot_causes_no_immediate_retry() {
    let mut follower = Follower::new();
    assert_eq!(follower.receive(2, 1, needs(50)).0, [node(2)]);
    assert_eq!(follower.receive(2, 1, part_of(30)), (vec![], false));
    assert_eq!(follower.wait(ELECTION_TIMEOUT).0, [node(3)], "the next one, after a while");
}
