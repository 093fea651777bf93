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

/// The follower's reaction to a message, or to the passing of time.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reaction {
    /// The peers from which it has requested a part of a snapshot.
    requested_from: Vec<NodeId>,
    /// True if it has accepted a snapshot, and begins to store it.
    has_begun: bool,
}

impl Reaction {
    fn request_to(peer: u64) -> Self {
        Self { requested_from: vec![node(peer)], has_begun: false }
    }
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

    /// Delivers a message of `term` from the member `from`.
    fn receive(&mut self, from: u64, term: u64, body: Body) -> Reaction {
        let from = node(from);
        let to = node(1);
        let term = Term::new(term);
        self.replica
            .receive(self.now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
        self.settle()
    }

    fn wait(&mut self, duration: Duration) -> Reaction {
        self.now = self.now.after(duration);
        self.settle()
    }

    fn settle(&mut self) -> Reaction {
        let mut reaction = Reaction::default();
        loop {
            let effects = self.replica.poll_blocking(self.now).expect("the log can be read");
            for message in &effects.messages {
                if let Body::SnapshotRequest { .. } = message.body {
                    reaction.requested_from.push(message.to);
                }
            }
            let mut jobs = effects.checkpoint_jobs.iter();
            reaction.has_begun |= jobs.any(|job| matches!(job, CheckpointJob::Begin { .. }));

            let Some(job) = effects.job else { return reaction };
            self.replica.synced(self.now, job.run().expect("this disk works"));
        }
    }
}

/// Returns the leader's message that the follower needs a snapshot up to at least `index`.
fn install_snapshot(index: u64) -> Body {
    Body::Raft(Message::InstallSnapshot { last: entry(index) })
}

/// Returns the first part of a snapshot that ends at `index`.
fn first_part(index: u64) -> Body {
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
    let reaction = follower.receive(2, 1, install_snapshot(50));
    assert_eq!(reaction, Reaction::request_to(2));

    // The successor's first message only makes term 2 durable, so it is sent twice.
    follower.receive(3, 2, install_snapshot(40));
    let reaction = follower.receive(3, 2, install_snapshot(40));
    assert_eq!(reaction, Reaction::default(), "a fetch is running");

    let reaction = follower.wait(ELECTION_TIMEOUT);
    assert_eq!(reaction, Reaction::request_to(3), "the old leader has not responded");

    let reaction = follower.receive(3, 2, first_part(45));
    assert_eq!(reaction, Reaction { requested_from: Vec::new(), has_begun: true });
}

/// If the offered snapshot is too old, the follower waits for a timeout and then tries another
/// peer. An immediate retry would repeat the request as fast as the network allows.
#[test]
fn an_outdated_snapshot_causes_no_immediate_retry() {
    let mut follower = Follower::new();
    let reaction = follower.receive(2, 1, install_snapshot(50));
    assert_eq!(reaction.requested_from, [node(2)]);

    let reaction = follower.receive(2, 1, first_part(30));
    assert_eq!(reaction, Reaction::default());

    let reaction = follower.wait(ELECTION_TIMEOUT);
    assert_eq!(reaction.requested_from, [node(3)]);
}
