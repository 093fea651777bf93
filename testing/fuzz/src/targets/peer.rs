//! Frames from hostile peers, decoded and passed to one member of three.
//!
//! The first byte selects the member, and each following part is a step. A hostile peer can corrupt
//! the data, but it must not cause a panic, or lower the term or the commit index.

use std::collections::VecDeque;
use std::time::Duration;

use prost::Message;
use quorate_log::MemDisk;
use quorate_raft::NodeId;
use quorate_replica::{Body, Members, PeerMessage, RawStateMachine, Setup};
use quorate_wire::peer;
use quorate_wire::{Checked, Incoming, Route, from_bytes, to_bytes};

use super::{join, split, tagged};
use crate::member::{self, Member};
use crate::{repair, state};

const STEPS_MAX: usize = 128;

const RECEIVE: u8 = b'm';
const WAIT: u8 = b'w';
const PROPOSE: u8 = b'p';
const READ: u8 = b'r';
const SNAPSHOT: u8 = b's';
const TRANSFER: u8 = b't';
const CONNECT: u8 = b'c';
const DISCONNECT: u8 = b'd';

pub(super) fn run(input: &[u8]) -> bool {
    let Some((&id @ 1..=3, steps)) = input.split_first() else { return false };
    let mut member = open(id);
    let mut is_valid = true;
    for step in split(steps).into_iter().take(STEPS_MAX) {
        let before = member.replica.status();
        is_valid &= apply(&mut member, step).is_some();
        if member.settle().is_err() {
            return false;
        }
        let after = member.replica.status();
        assert!(before.term <= after.term, "the term never decreases");
        assert!(before.commit_index <= after.commit_index, "the commit index never decreases");
        assert!(member.replica.applied().index <= after.commit_index, "applied means committed");
    }
    is_valid
}

fn open(id: u8) -> Member<impl RawStateMachine> {
    let setup = member::setup(id.into(), 3);
    let setup = Setup { founders: setup.bootstrap, bootstrap: Members::default(), ..setup };
    member::open(setup, MemDisk::unrecorded()).expect("an empty disk is valid")
}

fn apply(member: &mut Member<impl RawStateMachine>, step: &[u8]) -> Option<()> {
    let now = member.now;
    let node = |id: u8| NodeId::new(id.into());
    match *step {
        [RECEIVE, from, ref frame @ ..] => {
            let route = Route { from: node(from), to: member.replica.raft().id() };
            let mut message = decode(route, frame)?;
            let copy = from_bytes(route, &to_bytes(&message)).expect("our own frame is valid");
            assert_eq!(to_bytes(&copy), to_bytes(&message), "encoding preserves the message");
            if let Body::SnapshotChunk(chunk) = &mut message.body {
                let mut file = chunk.bytes.to_vec();
                repair::file(&mut file);
                chunk.bytes = file.into();
            }
            member.replica.receive(now, message);
        }
        [WAIT, millis] => member.wait(Duration::from_millis(millis.into())),
        [PROPOSE] => member.propose(&state::key_commands()),
        [SNAPSHOT] => member.replica.take_snapshot(),
        [READ] => _ = member.replica.read(now),
        [TRANSFER] => _ = member.replica.transfer(now, None),
        [CONNECT, peer] => member.replica.connected(now, node(peer)),
        [DISCONNECT, peer] => member.replica.disconnected(now, node(peer)),
        _ => return None,
    }
    Some(())
}

/// Decodes a frame after repairing its checksum.
fn decode(route: Route, bytes: &[u8]) -> Option<PeerMessage> {
    macro_rules! repaired {
        ($frame:ty) => {{
            let mut frame = <$frame as Message>::decode(&bytes[1..]).ok()?;
            frame.checksum = Some(frame.checksum_on(route));
            frame.decode(route).ok()
        }};
    }
    from_bytes(route, bytes).ok().or_else(|| match bytes.first()? {
        1 => repaired!(peer::AppendEntriesRequest),
        2 => repaired!(peer::AppendEntriesResponse),
        3 => repaired!(peer::RequestVoteRequest),
        4 => repaired!(peer::RequestVoteResponse),
        5 => repaired!(peer::ForwardRequest),
        6 => repaired!(peer::ForwardResponse),
        _ => None,
    })
}

/// Records the steps of each member of a working cluster.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let elect = (1, &[WAIT, 255][..]);
    let mut lagging = vec![elect, (1, &[DISCONNECT, 3])];
    lagging.extend([(1, &[PROPOSE][..]), (1, &[SNAPSHOT])].repeat(3));
    lagging.push((1, &[CONNECT, 3]));
    lagging.extend([(1, &[WAIT, 30][..]); 3]);
    let forwarding = [elect, (2, &[PROPOSE]), (2, &[READ]), (1, &[TRANSFER])];
    let seeds = [record(&[elect]), record(&forwarding), record(&lagging)].concat();
    let has_snapshot = |seed: &Vec<u8>| seed.array_windows().any(|bytes| bytes == b"quorsn");
    assert!(seeds.iter().any(has_snapshot), "the lagging member fetches a snapshot");
    seeds
}

fn record(script: &[(u8, &[u8])]) -> Vec<Vec<u8>> {
    let mut members = [1, 2, 3].map(|id| (open(id), Vec::new()));
    let byte = |id: NodeId| u8::try_from(id.value()).expect("the ids are small");
    let mut isolated = None;
    for &(id, step) in script {
        if let [action @ (CONNECT | DISCONNECT), peer] = *step {
            isolated = (action == DISCONNECT).then_some(peer);
        }
        let mut queue = VecDeque::from([(id, step.to_vec())]);
        while let Some((id, step)) = queue.pop_front() {
            let (member, steps) = &mut members[usize::from(id) - 1];
            apply(member, &step).expect("the step is valid");
            steps.push(step);
            for message in member.settle().expect("the member is healthy") {
                queue
                    .push_back((byte(message.to), tagged(RECEIVE, tagged(id, to_bytes(&message)))));
            }
            queue.retain(|(to, _)| Some(*to) != isolated);
        }
    }
    (1..).zip(members).map(|(id, (_, steps))| tagged(id, join(steps))).collect()
}
