//! Tests of the chains in a checkpoint.

use std::io::{self, Cursor, Read};

use bytes::Bytes;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_raft::Index;
use quorate_replica::{Checkpoint, DeltaReader, RawStateMachine, ReplyMode};
use quorate_state::{Request, ServerState};

use crate::fixture::{commands, plain, put, written};

const MESSAGE_BYTES: usize = 1000;

/// A state with the topics `a` and `b`, and its last checkpoint.
struct Member {
    state: ServerState,
    index: u64,
    head: Vec<u8>,
    chains: [Chain; 2],
}

#[derive(Default)]
struct Chain {
    revision: u64,
    deltas: Vec<Vec<u8>>,
}

impl Member {
    fn new() -> Self {
        let state = ServerState::default();
        let mut member = Self { state, index: 0, head: Vec::new(), chains: Default::default() };
        for topic in ["a", "b"] {
            member.apply(CreateTopicRequest { topic: topic.into(), ..Default::default() });
        }
        member
    }

    fn apply(&mut self, request: impl Request) {
        self.index += 1;
        let mut batch = commands(&[plain(request)], ReplyMode::Reply);
        batch[0].index = Index::new(self.index);

        let mut replies = Vec::new();
        self.state.apply(&batch, &mut replies);
        replies.remove(0).unwrap();
    }

    fn append(&mut self, topic: &str, count: usize) {
        let messages = vec![Bytes::from(vec![b'm'; MESSAGE_BYTES]); count];
        self.apply(AppendRequest { topic: topic.into(), messages, ..Default::default() });
    }

    /// Writes a checkpoint, and returns the bytes that it has added to each chain.
    fn checkpoint(&mut self) -> [usize; 2] {
        let stored = self.chains.each_ref().map(|chain| chain.revision);
        let Checkpoint { head, chains, .. } = self.state.checkpoint(&stored);
        self.head.clear();
        head(&mut self.head).unwrap();

        let mut added = [0; 2];
        for (number, history) in chains.into_iter().enumerate() {
            let chain = &mut self.chains[number];
            let Some(history) = history else { continue };
            if !history.can_continue {
                chain.deltas.clear();
                chain.revision = 0;
            }
            if chain.revision == history.revision {
                continue;
            }

            let mut delta = Vec::new();
            let mut reader = (history.encode)(Vec::new(), chain.revision).unwrap();
            added[number] = reader.read_to_end(&mut delta).unwrap();
            chain.deltas.push(delta);
            chain.revision = history.revision;
        }
        added
    }

    fn readers(&self) -> Vec<Vec<DeltaReader>> {
        let open = |delta: &Vec<u8>| Box::new(Cursor::new(delta.clone())) as DeltaReader;
        self.chains.iter().map(|chain| chain.deltas.iter().map(open).collect()).collect()
    }

    fn restore(&self, chains: Vec<Vec<DeltaReader>>) -> io::Result<ServerState> {
        let mut copy = ServerState::default();
        copy.restore_checkpoint(chains, Vec::new(), &mut &self.head[..])?;
        Ok(copy)
    }

    fn assert_restorable(&self) {
        let copy = self.restore(self.readers()).unwrap();
        assert_eq!(copy.digest(), self.state.digest());
        assert!(written(&copy) == written(&self.state));
    }
}

#[test]
fn a_backlog_is_written_once() {
    let mut member = Member::new();
    member.append("a", 200);
    member.append("b", 200);
    let [_, backlog] = member.checkpoint();
    assert!((400 * MESSAGE_BYTES..420 * MESSAGE_BYTES).contains(&backlog), "{backlog}");
    member.assert_restorable();

    member.append("a", 1);
    let [keys, messages] = member.checkpoint();
    assert_eq!((keys, messages / MESSAGE_BYTES), (0, 1));
    member.assert_restorable();

    member.apply(put("k", 0));
    for ack_within_ms in [0, 1000] {
        member.apply(TakeRequest { topic: "a".into(), max: 5, ack_within_ms, is_shared: false });
    }
    let [keys, messages] = member.checkpoint();
    assert!(0 < keys && messages == 0, "{keys} and {messages}");
    assert!(member.head.len() < MESSAGE_BYTES, "{}", member.head.len());
    member.assert_restorable();
}

#[test]
fn drained_topics_leave_no_bodies_in_the_checkpoint() {
    let mut member = Member::new();
    member.append("a", 10);
    member.checkpoint();

    member.apply(TakeRequest { topic: "a".into(), max: 10, ack_within_ms: 0, is_shared: false });
    member.checkpoint();
    assert!(member.chains[1].deltas.concat().len() < MESSAGE_BYTES);
    member.assert_restorable();
}

#[test]
fn a_missing_or_unknown_chain_is_rejected() {
    let mut member = Member::new();
    member.append("a", 1);
    member.checkpoint();

    let mut missing = member.readers();
    missing.pop();
    let error = member.restore(missing).unwrap_err().to_string();
    assert!(error.contains("the content of a message is missing"), "{error}");

    let mut unknown = member.readers();
    unknown.push(vec![Box::new(io::empty())]);
    let error = member.restore(unknown).unwrap_err().to_string();
    assert!(error.contains("unknown chain"), "{error}");
}
