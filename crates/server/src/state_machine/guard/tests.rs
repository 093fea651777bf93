//! Tests of entries that race with changes to the users, and of retries across such changes.

use std::sync::Arc;

use quorate_auth::{Command as Users, PasswordHash};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use quorate_proto::v1::CreateTopicRequest;
use quorate_queue::{Command as Queue, Topics};
use quorate_raft::{Index, Term};
use quorate_store::Command as Keys;

use super::*;
use crate::common::session::{command as bare, command_of};
use crate::state_machine::publish;
use crate::state_machine::quota::MeasuredState;

/// The revision of a put, 0 for another accepted command, or the reason for a denial.
type Outcome = Result<i64, Error>;

const DENIED: Outcome = Err(Error::PermissionDenied);
const ANONYMOUS: Outcome = Err(Error::UserEmpty);

/// The revision of the users after the setup in [`assert_outcomes`].
const REVISION: u64 = 9;

fn machine() -> MeasuredState {
    MeasuredState::new(ServerState::new(Store::new(), Topics::new(), Arc::default()), u64::MAX).0
}

/// Applies entries as one batch, after a setup in which `ann` and `bob` may use keys `a` to `m`.
/// A second member restores a snapshot before each entry, and must reach the same state.
fn assert_outcomes(steps: impl IntoIterator<Item = (Bytes, Outcome)>) -> MeasuredState {
    let permission = Some(Permission { perm_type: 2, key: "a".into(), range_end: "n".into() });
    let mut setup = vec![
        system(&Users::RoleAdd { role: "app".into() }),
        system(&Users::RoleGrantPermission { role: "app".into(), permission }),
    ];
    for (user, role) in [("root", "root"), ("ann", "app"), ("bob", "app")] {
        setup.extend([add(user), grant(user, role)]);
    }
    let (bodies, expected): (Vec<_>, Vec<_>) = setup.into_iter().chain(steps).unzip();
    let (term, reply_mode) = (Term::new(1), ReplyMode::Reply);
    let entry = |(body, index)| Command { index: Index::new(index), term, body, reply_mode };
    let entries: Vec<_> = bodies.into_iter().zip(1..).map(entry).collect();
    let (mut first, mut second, mut replies) = (machine(), machine(), Vec::new());
    first.apply(&entries, &mut replies);
    for entry in entries {
        let mut bytes = Vec::new();
        std::mem::replace(&mut second, machine()).snapshot()(&mut bytes).unwrap();
        second.restore(&mut &bytes[..]).unwrap();
        second.apply(&[Command { reply_mode: ReplyMode::NoReply, ..entry }], &mut replies);
    }
    let outcomes = replies.into_iter().map(|reply| match reply.unwrap() {
        Reply::Store(quorate_store::Reply::Put(put)) => Ok(put.unwrap().header.unwrap().revision),
        Reply::Denied(error) | Reply::Auth(Err(error)) => Err(error),
        Reply::Store(_) | Reply::Queue(_) | Reply::Published | Reply::Auth(Ok(())) => Ok(0),
        Reply::NoSpace => Err(Error::Full),
    });
    assert_eq!(outcomes.collect::<Vec<_>>(), expected);
    assert_eq!(first.digest(), second.digest());
    first
}

fn system(command: &impl Encode) -> (Bytes, Outcome) {
    (command_of(&Principal::System, None, command), Ok(0))
}

fn add(user: &str) -> (Bytes, Outcome) {
    system(&Users::UserAdd { user: user.into(), password_hash: Some(PasswordHash::default()) })
}

fn grant(user: &str, role: &str) -> (Bytes, Outcome) {
    system(&Users::UserGrantRole { user: user.into(), role: role.into() })
}

fn revoke(user: &str) -> (Bytes, Outcome) {
    system(&Users::UserRevokeRole { user: user.into(), role: "app".into() })
}

fn change_password(user: &str) -> (Bytes, Outcome) {
    system(&Users::UserChangePassword { user: user.into(), password_hash: PasswordHash::default() })
}

fn user(name: &str, revision: u64) -> Principal {
    Principal::User(Identity { user: name.into(), revision })
}

fn by(name: &str, command: &impl Encode) -> Bytes {
    command_of(&user(name, REVISION), None, command)
}

fn put(key: &'static str, lease: i64) -> Keys {
    Keys::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() })
}

fn once(name: &str, revision: u64, header: &RequestHeader) -> Bytes {
    command_of(&user(name, revision), Some(header), &put("k", 0))
}

/// Returns the headers of a request with an idempotency key, and of one in a session.
fn headers() -> [RequestHeader; 2] {
    let key = RequestHeader::of_key(ClientId::new(7));
    [key, RequestHeader { sequence: 1, since: Some(Index::new(1)), ..key }]
}

#[test]
fn after_enabling_only_the_commands_of_members_need_no_user() {
    let compact = Keys::Compact(Default::default());
    let topic = Queue::CreateTopic(CreateTopicRequest { topic: "t".into() });
    let state = assert_outcomes([
        (put("k", 0).encode(), Ok(2)),
        (command_of(&Principal::Anonymous, Some(&headers()[0]), &Users::Enable), Ok(0)),
        (put("k", 0).encode(), ANONYMOUS),
        (Keys::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 }).encode(), ANONYMOUS),
        (topic.encode(), ANONYMOUS),
        (by("ann", &topic), DENIED),
        (compact.encode(), ANONYMOUS),
        (by("ann", &compact), DENIED),
        (QuotaCommand::Activate { member: 1 }.encode(), ANONYMOUS),
        (command_of(&Principal::Anonymous, None, &Users::Disable), ANONYMOUS),
        (by("ann", &Users::Disable), DENIED),
        (Bytes::from_static(b"\x7f"), ANONYMOUS),
        system(&compact),
        (Keys::Expire(Default::default()).encode(), Ok(0)),
        (Queue::Redeliver(Default::default()).encode(), Ok(0)),
        (publish(&Default::default()), Ok(0)),
        (QuotaCommand::Raise { member: 1, quota: 1 }.encode(), Ok(0)),
        (by("ann", &put("k", 0)), Err(Error::Full)),
        add("despite the alarm"),
    ]);
    assert_eq!(state.machine().store.status().revision, 2);
}

#[test]
fn an_entry_is_checked_at_its_position_in_the_log() {
    assert_outcomes([
        system(&Users::Enable),
        (by("ann", &Keys::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 })), Ok(0)),
        (by("ann", &put("k", 1)), Ok(2)),
        (by("root", &put("n", 1)), Ok(3)),
        (by("ann", &put("k", 1)), DENIED),
        (by("ann", &Keys::LeaseRevoke(LeaseRevokeRequest { id: 1 })), DENIED),
        revoke("ann"),
        (by("ann", &put("k", 0)), DENIED),
        (by("bob", &put("k", 0)), Ok(4)),
        change_password("root"),
        (by("root", &Users::Disable), Err(Error::OldRevision)),
    ]);
}

#[test]
fn a_retry_after_a_change_of_the_user_is_applied_once() {
    for header in &headers() {
        assert_outcomes([
            system(&Users::Enable),
            (once("ann", REVISION, header), Ok(2)),
            change_password("ann"),
            (once("ann", REVISION, header), Err(Error::OldRevision)),
            (once("ann", REVISION + 1, header), Ok(2)),
            revoke("ann"),
            (once("ann", REVISION + 1, header), Ok(2)),
            system(&Users::Disable),
            (bare(Some(header), &put("k", 0)), Ok(2)),
        ]);
    }
}

#[test]
fn a_retry_after_enabling_is_applied_once_and_needs_the_permission() {
    for header in &headers() {
        assert_outcomes([
            (bare(Some(header), &put("k", 0)), Ok(2)),
            system(&Users::Enable),
            (bare(Some(header), &put("k", 0)), ANONYMOUS),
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
            system(&Users::Enable),
            (bare(Some(header), &put("k", 0)), ANONYMOUS),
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
    let view = assert_outcomes([]).machine().auth.view();
    let login = Users::Authenticate {
        user: "bob".into(),
        revision: REVISION,
        token_hash: [0; 32],
        issued_ms: 0,
    };
    for header in &headers() {
        let stored = owned(*header)(view.user("ann").unwrap());
        let acknowledging = RequestHeader { sequence: 9, acknowledged: 8, ..stored };
        assert_outcomes([
            system(&Users::Enable),
            (once("ann", REVISION, header), Ok(2)),
            (once("bob", REVISION, header), Ok(3)),
            (once("bob", REVISION, &stored), Ok(4)),
            (once("bob", REVISION, &acknowledging), Ok(5)),
            (command_of(&Principal::Anonymous, Some(&acknowledging), &login), Ok(0)),
            (once("ann", REVISION, header), Ok(2)),
            system(&Users::UserDelete { user: "ann".into() }),
            add("ann"),
            grant("ann", "app"),
            (once("ann", REVISION, header), Err(Error::OldRevision)),
            (once("ann", REVISION + 3, header), Ok(6)),
        ]);
    }
}

#[test]
fn the_digest_covers_the_users() {
    assert_ne!(assert_outcomes([add("a")]).digest(), assert_outcomes([add("b")]).digest());
}

#[test]
fn the_envelope_is_the_format_of_the_log() {
    let entry = by("ann", &put("k", 0));
    assert_eq!(entry, b"\xb2\x09\0\0\0\0\0\0\0\x03\0\0\0ann\x01\x0a\x01k"[..]);
    assert!((1..16).all(|length| caller::open(&entry.slice(..length)).is_none()));
    assert!(machine().is_short(&entry) && !machine().is_short(&by("root", &Users::Disable)));
}
