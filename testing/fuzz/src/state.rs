//! Valid commands for the server's state machine, and the checks that every state must pass.

use std::io::{self, Read};
use std::task::Waker;

use bytes::Bytes;
use quorate_auth::{Command as Auth, Identity, PasswordHash, ROOT};
use quorate_proto::authpb::Permission;
use quorate_proto::entry::{ClearAlarm, Increment, LeasedTxn, Publish, RaiseAlarm, TrimSessions};
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, ExtendRequest, IncrementRequest, NackRequest,
    PurgeRequest, Redelivery, RedriveRequest, TakeRequest, Tick, TopicSettings, TransactRequest,
};
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{
    Checkpoint, Command, DeltaReader, RawStateMachine, ReplyMode, ValueFile, WriteSnapshot,
};
use quorate_state::{Entry, Error, Principal, Reply, ServerState};
use quorate_store::{Reader, WatchStep};

const LEASE: i64 = 7;

/// Replaces an entry of a later release, which stops a member on purpose, by a malformed one.
pub(crate) fn known(body: Bytes) -> Bytes {
    if Entry::decode(&body) == Err(Error::Unknown) { Bytes::new() } else { body }
}

/// The server's state machine, which receives only [`known`] entries.
#[derive(Default)]
pub(crate) struct Tolerant(pub(crate) ServerState);

impl RawStateMachine for Tolerant {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        let known = |command: &Command| Command { body: known(command.body.clone()), ..*command };
        self.0.apply(&Vec::from_iter(commands.iter().map(known)), replies);
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }

    fn discard(&mut self) -> bool {
        self.0.discard()
    }

    fn digest(&self) -> u64 {
        self.0.digest()
    }

    fn is_short(&self, command: &Bytes) -> bool {
        self.0.is_short(command)
    }

    fn maintain(&mut self) -> bool {
        self.0.maintain()
    }

    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        self.0.checkpoint(stored)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        self.0.restore_checkpoint(chains, values, head)
    }
}

/// Returns commands that leave keys with history, a lease and a compaction.
pub(crate) fn key_commands() -> Vec<Bytes> {
    vec![
        Entry::new(LeaseGrantRequest { id: LEASE, ttl: 60 }).encode(),
        Entry::new(put("a", 0)).encode(),
        Entry::new(put("a", LEASE)).encode(),
        Entry::new(put("d", 0)).encode(),
        Entry::new(CompactionRequest { revision: 3, physical: true }).encode(),
        Entry::new(txn()).encode(),
    ]
}

/// Returns commands that leave large values, of which a backup keeps some in separate blocks.
pub(crate) fn value_commands() -> Vec<Bytes> {
    let large = |key, bytes| PutRequest { value: vec![b'v'; bytes].into(), ..put(key, 0) };
    let puts = [large("a", 600), large("b", 700), large("a", 17_000), large("d", 600)];
    [key_commands(), puts.map(|put| Entry::new(put).encode()).into()].concat()
}

/// Returns commands for all parts of the state.
pub(crate) fn commands() -> Vec<Bytes> {
    let topic = || "t".to_owned();
    let client = ClientId::new(1);
    let session = Some(RequestHeader { client, sequence: 1, acknowledged: 0, since: None });
    let request = IncrementRequest { key: "n".into(), by: -5, ttl: 60 };
    let increment = Entry::new(Increment { request, random: 2 });
    let others = [
        Entry::new(CreateTopicRequest { topic: topic(), settings: None }),
        Entry::new(AppendRequest { topic: topic(), messages: vec!["m".into(); 3], delay_ms: 0 }),
        Entry {
            session,
            ..Entry::new(TakeRequest {
                topic: topic(),
                max: 2,
                ack_within_ms: 1000,
                is_shared: false,
            })
        },
        Entry::new(AckRequest { topic: topic(), deliveries: vec![1] }),
        Entry { session: Some(RequestHeader::of_key(client)), ..Entry::new(put("e", 0)) },
        Entry::new(LeaseRevokeRequest { id: LEASE + 1 }),
        Entry::new(LeasedTxn { ttl: 60, txn: txn(), random: 1 }),
        Entry { lease_start_ms: Some(7000), ..increment.clone() },
        increment,
        Entry::new(Publish::default()),
        Entry::new(TrimSessions { bytes_max: 1 << 20 }),
        Entry::new(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false }),
        Entry::new(ClearAlarm { member: 1 }),
    ];
    [key_commands(), others.iter().map(Entry::encode).collect(), user_commands()].concat()
}

/// Returns commands that leave delayed, running and dead messages.
pub(crate) fn job_commands() -> Vec<Bytes> {
    let topic = || "t".to_owned();
    let settings = Some(TopicSettings {
        max_deliveries: Some(2),
        discard_dead: None,
        max_bytes: Some(99),
        max_age_ms: Some(1000),
    });
    let append =
        |delay_ms| AppendRequest { topic: topic(), messages: vec!["m".into(); 4], delay_ms };
    let acks = vec![AckRequest { topic: topic(), deliveries: vec![1] }];
    let take = |max| TakeRequest { topic: topic(), max, ack_within_ms: 1000, is_shared: true };
    let fail = NackRequest {
        topic: topic(),
        deliveries: vec![2, 3],
        error: "e".into(),
        is_permanent: true,
        ..NackRequest::default()
    };
    let at = |ms, entry| Entry { time: Some(7), topics_time_ms: Some(ms), ..entry };

    let entries = [
        Entry::new(LeaseGrantRequest { id: LEASE, ttl: 60 }),
        Entry::new(CreateTopicRequest { topic: topic(), settings }),
        Entry { topics_usage_max: Some(1 << 20), ..at(7, Entry::new(append(0))) },
        Entry::new(take(4)),
        at(7, Entry::new(TransactRequest { txn: Some(txn()), acks, appends: vec![append(5)] })),
        Entry::new(ExtendRequest {
            topic: topic(),
            deliveries: vec![2],
            ack_within_ms: 9,
            is_exclusive: true,
        }),
        Entry::new(fail),
        Entry::new(Redelivery { deliveries: vec![4] }),
        Entry::new(take(1)),
        at(1500, Entry::new(RedriveRequest { topic: topic(), max: 1, ids: vec![3], after_id: 0 })),
        at(2000, Entry::new(Tick {})),
        at(2000, Entry::new(append(5))),
        Entry::new(PurgeRequest { topic: topic(), ids: vec![5, 9], ..PurgeRequest::default() }),
    ];
    entries.iter().map(Entry::encode).collect()
}

/// Returns commands that enable users, and commands of a user with one role.
pub(crate) fn user_commands() -> Vec<Bytes> {
    let user = || "u".to_owned();
    let role = || "r".to_owned();
    let password_hash = PasswordHash::from_bcrypt(b"hash");
    let permission = Some(Permission { perm_type: 2, key: "a".into(), range_end: "c".into() });
    let from = |user: &str, entry: Entry| Entry {
        principal: Principal::User(Identity { user: user.into(), revision: 99 }),
        ..entry
    };
    let from_root = |command: Auth| from(ROOT, Entry::new(command));
    let session = Some(RequestHeader::of_key(ClientId::new(2)));
    let login =
        Auth::Authenticate { user: user(), revision: 99, token_hash: [1; 32], issued_ms: 1 };
    let entries = [
        Entry::new(Auth::Bootstrap { password_hash: password_hash.clone() }),
        from_root(Auth::UserAdd { user: user(), password_hash: Some(password_hash) }),
        from_root(Auth::RoleAdd { role: role() }),
        from_root(Auth::RoleGrantPermission { role: role(), permission }),
        from_root(Auth::UserGrantRole { user: user(), role: role() }),
        Entry::new(login),
        from("u", Entry { session, ..Entry::new(put("b", 0)) }),
        from("u", Entry::new(txn())),
    ];
    entries.iter().map(Entry::encode).collect()
}

/// Returns the state after `bodies`.
pub(crate) fn after(bodies: &[Bytes]) -> ServerState {
    let mut state = ServerState::default();
    state.apply(&entries(bodies, ReplyMode::NoReply), &mut Vec::new());
    state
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
    let entry = |(index, body)| Command {
        index: Index::new(index),
        term,
        incarnation: 1,
        body,
        reply_mode,
    };
    (1..).zip(bodies.iter().cloned()).map(entry).collect()
}

pub(crate) fn snapshot(machine: &impl RawStateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("a state can be written");
    bytes
}

/// Checks that a snapshot restores the same state, and returns that copy.
pub(crate) fn check_snapshot(machine: &ServerState) -> ServerState {
    let bytes = snapshot(machine);
    let mut copy = ServerState::default();
    copy.restore(&mut &bytes[..]).expect("a member can restore its own snapshot");
    assert_eq!(copy.digest(), machine.digest(), "a snapshot preserves the digest");
    assert_eq!(snapshot(&copy), bytes, "a snapshot preserves the state");
    check_keys(&copy.store().reader());
    copy
}

/// Checks that the keys agree with their counters, and that their history can be read.
pub(crate) fn check_keys(reader: &Reader) {
    // A forged command can store the empty key.
    let request = RangeRequest { key: Bytes::new(), ..all_keys() };
    let pairs = reader.range(&request).expect("keys are readable").kvs;
    let status = reader.status();
    assert_eq!(pairs.len() as u64, status.keys.cast_unsigned(), "the number of keys is correct");
    assert!(pairs.is_sorted_by(|first, second| first.key < second.key), "keys are ordered");
    assert!(pairs.iter().all(|pair| pair.mod_revision <= status.revision), "no key is ahead");
    let RangeRequest { key, range_end, .. } = all_keys();
    let start_revision = status.compacted.max(1);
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
            WatchStep::Send(_) | WatchStep::Again => {}
            WatchStep::Idle => return is_created,
        }
    }
}
