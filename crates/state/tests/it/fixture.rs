//! Helpers that build and apply entries.

use bytes::Bytes;
use quorate_auth::Identity;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest};
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{Command, RawStateMachine, ReplyMode};
use quorate_state::{Entry, Principal, Reply, Request, ServerState};
use quorate_store::Cost;

/// Encodes an anonymous entry without a session.
pub(crate) fn plain(request: impl Request) -> Bytes {
    Entry::new(request).encode()
}

pub(crate) fn entry(
    principal: Principal,
    session: Option<RequestHeader>,
    request: impl Request,
) -> Bytes {
    Entry { principal, session, ..Entry::new(request) }.encode()
}

/// Encodes an anonymous entry with an idempotency key.
pub(crate) fn keyed(key: u128, request: impl Request) -> Bytes {
    entry(Principal::Anonymous, Some(RequestHeader::of_key(ClientId::new(key))), request)
}

pub(crate) fn user(name: &str, revision: u64) -> Principal {
    Principal::User(Identity { user: name.into(), revision })
}

pub(crate) fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), lease, ..PutRequest::default() }
}

/// Returns the commands of a log that consists of `bodies`.
pub(crate) fn commands(bodies: &[Bytes], reply_mode: ReplyMode) -> Vec<Command> {
    let term = Term::new(1);
    let command = |(body, index)| Command {
        index: Index::new(index),
        term,
        incarnation: 1,
        body,
        reply_mode,
    };
    bodies.iter().cloned().zip(1..).map(command).collect()
}

/// Applies one batch, and finishes the deferred work.
pub(crate) fn apply(state: &mut ServerState, bodies: &[Bytes]) -> Vec<Reply> {
    let mut replies = Vec::new();
    state.apply(&commands(bodies, ReplyMode::Reply), &mut replies);
    while state.maintain() {}
    replies
}

/// Returns a state whose topic `t` has these messages.
pub(crate) fn with_messages(messages: Vec<Bytes>) -> ServerState {
    let mut state = ServerState::default();
    let create = CreateTopicRequest { topic: "t".into(), settings: None };
    let append = AppendRequest { topic: "t".into(), messages, delay_ms: 0 };
    apply(&mut state, &[plain(create), plain(append)]);
    state
}

pub(crate) fn cost(state: &ServerState, entry: &Entry) -> Cost {
    entry.cost(&state.store().reader(), &state.topics().reader())
}

pub(crate) fn written(state: &ServerState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.snapshot()(&mut bytes).unwrap();
    bytes
}

pub(crate) fn restored(state: &ServerState) -> ServerState {
    let mut copy = ServerState::default();
    copy.restore(&mut &written(state)[..]).unwrap();
    copy
}
