//! Tests of entries that race with changes to the users, and of retries across such changes.

use bytes::Bytes;
use quorate_auth::{Command as Users, Error, PasswordHash};
use quorate_proto::authpb::Permission;
use quorate_proto::entry::{ActivateAlarm, Publish, RaiseAlarm};
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RequestOp, TxnRequest,
};
use quorate_proto::lessor::Expiry;
use quorate_proto::v1::{AckRequest, CreateTopicRequest, Redelivery, TransactRequest};
use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::{self as state, Principal, Request, Response, ServerState};
use sha2::{Digest, Sha256};

use crate::fixture::{apply, commands, entry, plain, put, restored, user};

/// The revision of a put, 0 for another accepted command, or the reason for a denial.
type Outcome = Result<i64, Error>;

const DENIED: Outcome = Err(Error::PermissionDenied);
const ANONYMOUS: Outcome = Err(Error::UserEmpty);

/// The revision of the users after the setup in [`assert_outcomes`].
const REVISION: u64 = 9;

/// Applies entries as one batch, after a setup in which `ann` and `bob` may use keys `a` to `m`.
/// A second member restores a snapshot before each entry, and must reach the same state.
fn assert_outcomes(steps: impl IntoIterator<Item = (Bytes, Outcome)>) -> ServerState {
    let permission = Some(Permission { perm_type: 2, key: "a".into(), range_end: "n".into() });
    let mut setup = vec![
        system(Users::RoleAdd { role: "app".into() }),
        system(Users::RoleGrantPermission { role: "app".into(), permission }),
    ];
    for (user, role) in [("root", "root"), ("ann", "app"), ("bob", "app")] {
        setup.extend([add(user), grant(user, role)]);
    }
    let (bodies, expected): (Vec<_>, Vec<_>) = setup.into_iter().chain(steps).unzip();
    let mut first = ServerState::default();
    let mut second = ServerState::default();
    for command in commands(&bodies, ReplyMode::NoReply) {
        second = restored(&second);
        second.apply(&[command], &mut Vec::new());
    }
    let outcomes = apply(&mut first, &bodies).into_iter().map(|reply| match reply {
        Ok(Response::Put(put)) => Ok(put.header.unwrap().revision),
        Ok(_) => Ok(0),
        Err(state::Error::Denied(error) | state::Error::Auth(error)) => Err(error),
        Err(state::Error::NoSpace) => Err(Error::Full),
        Err(error) => panic!("{error}"),
    });
    assert_eq!(outcomes.collect::<Vec<_>>(), expected);
    assert_eq!(first.digest(), second.digest());
    first
}

fn system(command: impl Request) -> (Bytes, Outcome) {
    (entry(Principal::System, None, command), Ok(0))
}

fn add(user: &str) -> (Bytes, Outcome) {
    system(Users::UserAdd { user: user.into(), password_hash: Some(PasswordHash::default()) })
}

fn grant(user: &str, role: &str) -> (Bytes, Outcome) {
    system(Users::UserGrantRole { user: user.into(), role: role.into() })
}

fn revoke(user: &str) -> (Bytes, Outcome) {
    system(Users::UserRevokeRole { user: user.into(), role: "app".into() })
}

fn change_password(user: &str) -> (Bytes, Outcome) {
    system(Users::UserChangePassword { user: user.into(), password_hash: PasswordHash::default() })
}

fn by(name: &str, command: impl Request) -> Bytes {
    entry(user(name, REVISION), None, command)
}

fn anonymous(header: &RequestHeader) -> Bytes {
    entry(Principal::Anonymous, Some(*header), put("k", 0))
}

fn once(name: &str, revision: u64, header: &RequestHeader) -> Bytes {
    entry(user(name, revision), Some(*header), put("k", 0))
}

/// Returns the header under which the table keeps the request of the user with this number.
fn owned(header: RequestHeader, number: u32) -> RequestHeader {
    let hash = Sha256::digest(header.client.value().to_be_bytes());
    let bytes = [b"\xa7\x5e\xc3", &hash[..9], &number.to_be_bytes()].concat();
    let client = ClientId::new(u128::from_be_bytes(bytes.try_into().unwrap()));
    RequestHeader { client, ..header }
}

/// Returns the headers of a request with an idempotency key, and of one in a session.
fn headers() -> [RequestHeader; 2] {
    let key = RequestHeader::of_key(ClientId::new(7));
    [key, RequestHeader { sequence: 1, since: Some(Index::new(1)), ..key }]
}

#[test]
fn after_enabling_only_the_commands_of_members_need_no_user() {
    let compact = CompactionRequest::default();
    let topic = CreateTopicRequest { topic: "t".into(), settings: None };
    let state = assert_outcomes([
        (plain(put("k", 0)), Ok(2)),
        (entry(Principal::Anonymous, Some(headers()[0]), Users::Enable), Ok(0)),
        (plain(put("k", 0)), ANONYMOUS),
        (plain(LeaseGrantRequest { id: 1, ttl: 9 }), ANONYMOUS),
        (plain(topic.clone()), ANONYMOUS),
        (by("ann", topic), DENIED),
        (plain(compact), ANONYMOUS),
        (by("ann", compact), DENIED),
        (plain(ActivateAlarm { member: 1 }), ANONYMOUS),
        (entry(Principal::Anonymous, None, Users::Disable), ANONYMOUS),
        (by("ann", Users::Disable), DENIED),
        system(CompactionRequest { revision: 1, ..compact }),
        (plain(Expiry::default()), Ok(0)),
        (plain(Redelivery::default()), Ok(0)),
        (plain(Publish::default()), Ok(0)),
        (plain(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false }), Ok(0)),
        (by("ann", put("k", 0)), Err(Error::Full)),
        add("despite the alarm"),
    ]);
    assert_eq!(state.store().status().revision, 2);
}

#[test]
fn an_entry_is_checked_at_its_position_in_the_log() {
    assert_outcomes([
        system(Users::Enable),
        (by("ann", LeaseGrantRequest { id: 1, ttl: 9 }), Ok(0)),
        (by("ann", put("k", 1)), Ok(2)),
        (by("root", put("n", 1)), Ok(3)),
        (by("ann", put("k", 1)), DENIED),
        (by("ann", LeaseRevokeRequest { id: 1 }), DENIED),
        revoke("ann"),
        (by("ann", put("k", 0)), DENIED),
        (by("bob", put("k", 0)), Ok(4)),
        change_password("root"),
        (by("root", Users::Disable), Err(Error::OldRevision)),
    ]);
}

#[test]
fn a_transaction_with_topics_needs_the_rights_for_all_its_parts() {
    let writing = |key| {
        let success = vec![RequestOp { request: Some(RequestPut(put(key, 0))) }];
        let txn = Some(TxnRequest { success, ..TxnRequest::default() });
        TransactRequest { txn, ..TransactRequest::default() }
    };
    let acks = vec![AckRequest { topic: "t".into(), deliveries: vec![1] }];

    assert_outcomes([
        system(Users::Enable),
        (by("ann", writing("k")), Ok(0)),
        (by("ann", writing("z")), DENIED),
        (by("ann", TransactRequest { acks, ..writing("k") }), DENIED),
        (plain(TransactRequest::default()), ANONYMOUS),
    ]);
}

#[test]
fn a_retry_after_a_change_of_the_user_is_applied_once() {
    for header in &headers() {
        assert_outcomes([
            system(Users::Enable),
            (once("ann", REVISION, header), Ok(2)),
            change_password("ann"),
            (once("ann", REVISION, header), Err(Error::OldRevision)),
            (once("ann", REVISION + 1, header), Ok(2)),
            revoke("ann"),
            (once("ann", REVISION + 1, header), Ok(2)),
            system(Users::Disable),
            (anonymous(header), Ok(2)),
        ]);
    }
}

#[test]
fn a_retry_after_enabling_is_applied_once_and_needs_the_permission() {
    for header in &headers() {
        assert_outcomes([
            (anonymous(header), Ok(2)),
            system(Users::Enable),
            (anonymous(header), ANONYMOUS),
            revoke("bob"),
            (once("bob", REVISION, header), DENIED),
            (once("ann", REVISION, header), Ok(2)),
        ]);
    }
}

#[test]
fn a_missing_permission_is_saved_but_a_missing_login_is_not() {
    for header in &headers() {
        assert_outcomes([
            system(Users::Enable),
            (anonymous(header), ANONYMOUS),
            (once("ann", 1, header), Err(Error::OldRevision)),
            (once("ann", REVISION, header), Ok(2)),
            revoke("bob"),
            (once("bob", REVISION, header), DENIED),
            grant("bob", "app"),
            (once("bob", REVISION, header), DENIED),
        ]);
    }
}

#[test]
fn no_caller_reaches_the_session_of_another_user() {
    let view = assert_outcomes([]).auth().view();
    let login = Users::Authenticate {
        user: "bob".into(),
        revision: REVISION,
        token_hash: [0; 32],
        issued_ms: 0,
    };
    for header in &headers() {
        let stored = owned(*header, view.user("ann").unwrap().number);
        let acknowledging = RequestHeader { sequence: 9, acknowledged: 8, ..stored };
        assert_outcomes([
            system(Users::Enable),
            (once("ann", REVISION, header), Ok(2)),
            (once("bob", REVISION, header), Ok(3)),
            (once("bob", REVISION, &stored), Ok(4)),
            (once("bob", REVISION, &acknowledging), Ok(5)),
            (entry(Principal::Anonymous, Some(acknowledging), login.clone()), Ok(0)),
            (once("ann", REVISION, header), Ok(2)),
            system(Users::UserDelete { user: "ann".into() }),
            add("ann"),
            grant("ann", "app"),
            (once("ann", REVISION, header), Err(Error::OldRevision)),
            (once("ann", REVISION + 3, header), Ok(6)),
            // Without access control, the forged header does name the first user's session.
            system(Users::Disable),
            (anonymous(&stored), Ok(2)),
        ]);
    }
}

#[test]
fn the_digest_covers_the_users() {
    assert_ne!(assert_outcomes([add("a")]).digest(), assert_outcomes([add("b")]).digest());
}
