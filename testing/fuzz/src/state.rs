//! Valid commands for the server's state machine, and the checks that every state must pass.

use std::task::Waker;

use bytes::Bytes;
use quorate_auth::{Command as Auth, Identity, PasswordHash, ROOT};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v1::{AckRequest, AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_queue::Command as Queue;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{Command, ReplyMode, StateMachine};
use quorate_server::fuzzing;
use quorate_store::{Command as Store, Reader, WatchStep};

const LEASE: i64 = 7;

/// Returns commands that leave keys with history, a lease and a compaction.
pub(crate) fn key_commands() -> Vec<Bytes> {
    let commands = [
        Store::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 60 }),
        Store::Put(put("a", 0)),
        Store::Put(put("a", LEASE)),
        Store::Put(put("d", 0)),
        Store::Compact(CompactionRequest { revision: 3, physical: true }),
        Store::Txn(txn()),
    ];
    commands.iter().map(Store::encode).collect()
}

/// Returns commands for all parts of the state.
pub(crate) fn commands() -> Vec<Bytes> {
    let (topic, client) = (|| "t".to_owned(), ClientId::new(1));
    let session = RequestHeader { client, sequence: 1, acknowledged: 0, since: None };
    let take = Queue::Take(TakeRequest { topic: topic(), max: 2, ack_within_ms: 1000 });
    let others = vec![
        Queue::CreateTopic(CreateTopicRequest { topic: topic() }).encode(),
        Queue::Append(AppendRequest { topic: topic(), messages: vec!["m".into(); 3] }).encode(),
        session.encode(&take.encode()),
        Queue::Ack(AckRequest { topic: topic(), deliveries: vec![1] }).encode(),
        RequestHeader::of_key(client).encode(&Store::Put(put("e", 0)).encode()),
        Store::LeaseRevoke(LeaseRevokeRequest { id: LEASE + 1 }).encode(),
    ];
    [key_commands(), others, fuzzing::private_commands(), user_commands()].concat()
}

/// Returns commands that enable users, and commands of a user with one role.
pub(crate) fn user_commands() -> Vec<Bytes> {
    let (user, role) = (|| "u".to_owned(), || "r".to_owned());
    let password_hash = PasswordHash::from_bcrypt(b"hash");
    let permission = Some(Permission { perm_type: 2, key: "a".into(), range_end: "c".into() });
    let from = |user: &str, command: Bytes| {
        fuzzing::from_user(Identity { user: user.into(), revision: 99 }, &command)
    };
    vec![
        Auth::Bootstrap { password_hash: password_hash.clone() }.encode(),
        from(ROOT, Auth::UserAdd { user: user(), password_hash: Some(password_hash) }.encode()),
        from(ROOT, Auth::RoleAdd { role: role() }.encode()),
        from(ROOT, Auth::RoleGrantPermission { role: role(), permission }.encode()),
        from(ROOT, Auth::UserGrantRole { user: user(), role: role() }.encode()),
        Auth::Authenticate { user: user(), revision: 99, token_hash: [1; 32], issued_ms: 1 }
            .encode(),
        from(
            "u",
            RequestHeader::of_key(ClientId::new(2)).encode(&Store::Put(put("b", 0)).encode()),
        ),
        from("u", Store::Txn(txn()).encode()),
    ]
}

/// Returns a nested transaction with every kind of operation.
pub(crate) fn txn() -> TxnRequest {
    let operation = |request| RequestOp { request: Some(request) };
    let range = operation(Request::RequestRange(all_keys()));
    let delete = DeleteRangeRequest { key: "c".into(), range_end: "e".into(), prev_kv: true };
    let success = vec![operation(Request::RequestDeleteRange(delete)), range.clone()];
    let nested = Request::RequestTxn(TxnRequest { success, ..TxnRequest::default() });
    let target_union = Some(TargetUnion::Version(2));
    TxnRequest {
        compare: vec![Compare { key: "a".into(), target_union, ..Compare::default() }],
        success: vec![operation(Request::RequestPut(put("b", LEASE))), operation(nested)],
        failure: vec![range],
    }
}

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), lease, prev_kv: true, ..PutRequest::default() }
}

pub(crate) fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

/// Returns the commands as the first entries of a log.
pub(crate) fn entries(bodies: &[Bytes], reply_mode: ReplyMode) -> Vec<Command> {
    let term = Term::new(1);
    let entry = |(index, body)| Command { index: Index::new(index), term, body, reply_mode };
    (1..).zip(bodies.iter().cloned()).map(entry).collect()
}

pub(crate) fn snapshot(machine: &impl StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("a state can be written");
    bytes
}

/// Checks that a snapshot restores the same state, and returns that copy.
pub(crate) fn check_snapshot<M: StateMachine>(machine: &M) -> impl StateMachine + use<M> {
    let (bytes, (mut copy, reader)) = (snapshot(machine), fuzzing::state_machine());
    copy.restore(&mut &bytes[..]).expect("a member can restore its own snapshot");
    assert_eq!(copy.digest(), machine.digest(), "a snapshot preserves the digest");
    assert_eq!(snapshot(&copy), bytes, "a snapshot preserves the state");
    check_keys(&reader);
    copy
}

/// Checks that the keys agree with their counters, and that their history can be read.
pub(crate) fn check_keys(reader: &Reader) {
    // A forged command can store the empty key.
    let request = RangeRequest { key: Bytes::new(), ..all_keys() };
    let (pairs, status) = (reader.range(&request).expect("keys are readable").kvs, reader.status());
    assert_eq!(pairs.len() as u64, status.keys.cast_unsigned(), "the number of keys is correct");
    assert!(pairs.is_sorted_by(|first, second| first.key < second.key), "keys are ordered");
    assert!(pairs.iter().all(|pair| pair.mod_revision <= status.revision), "no key is ahead");
    let (RangeRequest { key, range_end, .. }, start_revision) =
        (all_keys(), status.compacted.max(1));
    let request =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    assert!(watch(reader, &request), "the history can be watched");
}

/// Runs a watcher until it is idle. Returns false if the request is rejected.
pub(crate) fn watch(reader: &Reader, request: &WatchCreateRequest) -> bool {
    let mut stream = reader.watch();
    let is_created = stream.create(request).is_ok();
    loop {
        match stream.step(Waker::noop()) {
            WatchStep::Search(search) => stream.on_searched(search.run()),
            WatchStep::Send(_) | WatchStep::Again => {}
            WatchStep::Idle => return is_created,
        }
    }
}
