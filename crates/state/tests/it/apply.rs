//! Tests of the steps of apply: decoding, sessions, alarms and the report of changes.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_auth::{Command as Users, PasswordHash};
use quorate_proto::entry::{
    BumpRevision, ClearAlarm, LeasedTxn, NewLease, PauseWrites, RaiseAlarm, TrimSessions,
};
use quorate_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange, RequestTxn};
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::v1::{
    AppendRequest, CreateTopicRequest, DeleteTopicRequest, TakeRequest, TransactRequest,
};
use quorate_queue::check::{MESSAGE_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::{
    Changes, Entry, Error, Operation, Principal, Request, Response, ServerState, TakeWait,
};
use quorate_store::{Grantee, check};

use crate::fixture::{
    apply, commands, entry, keyed, plain, put, restored, user, with_messages, written,
};
use crate::format::entries;

const RAISE: RaiseAlarm = RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false };

fn txn(request: quorate_proto::etcdserverpb::request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() }
}

fn take(max: u32, ack_within_ms: u64) -> TakeRequest {
    TakeRequest { topic: "t".into(), max, ack_within_ms, is_shared: false }
}

fn session() -> RequestHeader {
    RequestHeader { sequence: 1, ..RequestHeader::of_key(ClientId::new(9)) }
}

#[test]
fn a_malformed_entry_changes_nothing() {
    let write = || put("k", 0);
    let acknowledging_itself = RequestHeader { acknowledged: 1, ..session() };
    let whole = entry(user("ann", 1), Some(session()), write());
    let mut bodies = vec![
        entry(Principal::Anonymous, Some(acknowledging_itself), write()),
        [b"\x12\x03\x0a\x01\xff", &plain(write())[..]].concat().into(),
    ];
    bodies.extend((0..whole.len()).map(|length| whole.slice(..length)));
    let mut state = ServerState::default();
    assert_eq!(apply(&mut state, &bodies), vec![Err(Error::Malformed); bodies.len()]);
    assert_eq!(state.digest(), ServerState::default().digest());
}

#[test]
fn an_entry_with_unknown_parts_stops_the_member_before_it_has_an_effect() {
    let unknown_field = b"\xf8\x7f\x01";
    let bodies: [Vec<u8>; 4] = [
        b"\xfa\x7f\x00".into(),
        [&plain(put("k", 0))[..], unknown_field].concat(),
        [&b"\x22\x06\x0a\x01k"[..], unknown_field].concat(),
        b"\xf2\x01\x0a\x08\x63\x12\x00\x1a\x00\x30\x00\x38\x00".into(),
    ];
    for body in bodies {
        let mut state = ServerState::default();
        let applied = std::panic::AssertUnwindSafe(|| apply(&mut state, &[body.into()]));
        let text = std::panic::catch_unwind(applied).unwrap_err().downcast::<String>().unwrap();
        assert!(text.contains("must be later than quorate 0."), "{text}");
        assert_eq!(state.digest(), ServerState::default().digest());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    /// Neither the batching nor the reply mode changes the effect of invalid entries.
    #[test]
    fn damaged_and_arbitrary_entries_are_applied_alike(
        flips in prop::collection::vec(any::<Option<(prop::sample::Index, u8)>>(), 64),
        noise in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 8),
    ) {
        let damage = |((entry, _), flip): ((Entry, _), Option<(prop::sample::Index, u8)>)| {
            let mut bytes = entry.encode().to_vec();
            if let Some((offset, bit)) = flip {
                *offset.get_mut(&mut bytes) ^= 1 << (bit % 8);
            }
            bytes
        };
        let damaged = entries().into_iter().zip(flips).map(damage);
        let mut bodies: Vec<_> = damaged.chain(noise).map(Bytes::from).collect();
        bodies.retain(|body| Entry::decode(body) != Err(Error::Unknown));
        let mut one = ServerState::default();
        let mut other = ServerState::default();
        prop_assert_eq!(apply(&mut one, &bodies).len(), bodies.len());
        let mut replies = Vec::new();
        for command in commands(&bodies, ReplyMode::NoReply) {
            other.is_short(&command.body);
            other.apply(&[command], &mut replies);
        }
        prop_assert_eq!((replies, other.digest()), (vec![], one.digest()));
        prop_assert_eq!(written(&one), written(&other));
    }
}

#[test]
fn the_deepest_valid_transaction_can_be_decoded_and_repeated() {
    let nested = std::iter::successors(Some(txn(RequestPut(put("k", 0)))), |inner| {
        Some(txn(RequestTxn(inner.clone())))
    });
    let valid = nested.take_while(|txn| check::txn(txn, check::Limits::default()).is_ok());
    let txn = valid.last().unwrap();
    let with_topics = TransactRequest { txn: Some(txn.clone()), ..TransactRequest::default() };
    let leased = LeasedTxn { ttl: 5, txn: txn.clone(), random: 1 };
    for body in [keyed(1, txn), keyed(1, leased), keyed(1, with_topics)] {
        let replies = apply(&mut ServerState::default(), &[body.clone(), body]);
        assert!(replies[0].is_ok() && replies[0] == replies[1]);
    }
}

#[test]
fn keys_and_values_are_not_copied() {
    let bytes = plain(PutRequest { value: vec![7; 100].into(), ..put("k", 0) });
    let Operation::Put(put) = Entry::decode(&bytes).unwrap().operation else { panic!("a put") };
    assert!(bytes.as_ptr_range().contains(&put.value.as_ptr()));
}

#[test]
fn a_short_entry_accesses_only_single_keys() {
    let delete =
        |end: &'static str| DeleteRangeRequest { range_end: end.into(), ..Default::default() };
    let short = txn(RequestPut(put("k", 0)));
    let long = txn(RequestTxn(TxnRequest::default()));
    let leased = |txn| LeasedTxn { ttl: 1, txn, random: 1 }.into_operation();
    for (operation, expected) in [
        (put("k", 0).into_operation(), true),
        (delete("").into_operation(), true),
        (LeaseGrantRequest::default().into_operation(), true),
        (NewLease::default().into_operation(), true),
        (short.clone().into_operation(), true),
        (leased(short), true),
        (long.clone().into_operation(), false),
        (leased(long), false),
        (delete("z").into_operation(), false),
        (LeaseRevokeRequest::default().into_operation(), false),
        (CompactionRequest::default().into_operation(), false),
        (Users::Disable.into_operation(), false),
    ] {
        let plain = Entry::from(operation);
        let full = Entry { principal: user("ann", 9), session: Some(session()), ..plain.clone() };
        for entry in [plain, full] {
            assert_eq!(ServerState::default().is_short(&entry.encode()), expected, "{entry:?}");
        }
    }
}

#[test]
fn attempts_of_a_request_may_differ_only_in_the_random_bits() {
    let reused = Err(Error::Session(SessionError::Reused { sequence: 1 }));
    let new = |ttl, random| keyed(1, NewLease { ttl, random });
    let leased = |ttl, random| keyed(1, LeasedTxn { ttl, txn: TxnRequest::default(), random });
    let write = |key| keyed(1, put(key, 0));
    for bodies in [
        [new(5, 0), new(5, u64::MAX), new(6, 0), leased(5, 0)],
        [leased(5, 0), leased(5, u64::MAX), leased(6, 0), new(5, 0)],
        [write("a long key"), write("a long key"), write("a long kez"), new(5, 0)],
    ] {
        let replies = apply(&mut ServerState::default(), &bodies);
        assert!(replies[0].is_ok());
        assert_eq!(replies[1..], [replies[0].clone(), reused.clone(), reused.clone()]);
    }
}

#[test]
fn only_an_empty_reply_to_a_waiting_consumer_is_not_saved() {
    let mut state = with_messages(Vec::new());
    let waiting = keyed(1, TakeWait(take(1, 0)));
    let taking = keyed(2, take(1, 0));
    apply(&mut state, &[waiting.clone(), taking.clone()]);
    let append =
        plain(AppendRequest { topic: "t".into(), messages: vec!["m".into(); 3], delay_ms: 0 });
    let replies = apply(&mut state, &[append, waiting.clone(), waiting, taking]);
    assert_eq!(TakeWait::response(replies[1].clone().unwrap()).unwrap().messages.len(), 1);
    assert_eq!(replies[2..], [replies[1].clone(), Ok(Response::Take(Default::default()))]);
}

#[test]
fn the_largest_take_reply_fits_in_a_session() {
    let small = vec![Bytes::from_static(b"m"); 10_000];
    let large = vec![Bytes::from(vec![7; MESSAGE_BYTES_MAX]); 2];
    let exact = vec![Bytes::from(vec![7; REPLY_BYTES_MAX / 2 - 21]); 2];
    for messages in [small, large, exact] {
        let body = keyed(1, take(u32::MAX, 0));
        let replies = apply(&mut with_messages(messages), &[body.clone(), body]);
        assert!(replies[0].is_ok() && replies[0] == replies[1]);
    }
}

#[test]
fn a_response_of_another_kind_is_an_error() {
    assert_eq!(PutRequest::response(Response::Txn(Default::default())), Err(Error::Malformed));
    assert_eq!(Users::response(Response::Put(Default::default())), Err(Error::Malformed));
}

#[test]
fn only_an_alarm_rejects_and_retries_keep_their_replies() {
    let are_rejected = |state: &mut ServerState, bodies: &[Bytes]| -> Vec<_> {
        apply(state, bodies).into_iter().map(|reply| reply == Err(Error::NoSpace)).collect()
    };
    let mut state = ServerState::default();
    let write = || plain(put("k", 0));
    let once = |key| keyed(key, put("k", 0));
    let batch = [once(1), plain(RAISE), once(1), once(2), write()];
    assert_eq!(are_rejected(&mut state, &batch), [false, false, false, true, true]);
    let batch = [write(), plain(ClearAlarm { member: 1 }), once(2), write()];
    assert_eq!(are_rejected(&mut restored(&state), &batch), [true, false, true, false]);
}

#[test]
fn a_trim_takes_effect_at_its_position_in_a_batch() {
    let mut state = ServerState::default();
    let in_session = entry(Principal::Anonymous, Some(session()), put("k", 0));
    let trim = plain(TrimSessions { bytes_max: 0 });
    apply(&mut state, &[in_session, keyed(1, put("k", 0)), trim, keyed(2, put("k", 0))]);
    assert_eq!((state.sessions().sessions(), state.sessions().keys()), (0, 1));
    assert_eq!(restored(&state).digest(), state.digest());
}

#[test]
fn changes_are_reported_once_and_a_login_is_no_change() {
    let none = Changes::default();
    let mut state = ServerState::default();
    let password_hash = PasswordHash::from_bcrypt(&b"$2".repeat(30));
    let login =
        Users::Authenticate { user: "root".into(), revision: 9, token_hash: [0; 32], issued_ms: 0 };
    for (body, expected) in [
        (plain(put("k", 0)), none),
        (
            plain(Operation::PauseWrites(PauseWrites { growth_max: 7 })),
            Changes { pause: Some(7), ..none },
        ),
        (plain(RAISE), Changes { alarms: true, ..none }),
        (plain(Users::Bootstrap { password_hash }), Changes { auth: true, ..none }),
        (plain(login), none),
    ] {
        assert!(apply(&mut state, &[body])[0].is_ok());
        assert_eq!((state.take_changes(), state.take_changes()), (expected, none));
    }
    assert_eq!(
        restored(&state).take_changes(),
        Changes { auth: true, alarms: true, backups: true, grant: true, ..none }
    );
}

#[test]
fn the_usage_survives_a_restore_and_returns_to_zero() {
    let mut state = ServerState::default();
    let topic = || "t".to_owned();
    let messages = vec![Bytes::from(vec![0; 100_000]); 2];
    for body in [
        plain(LeaseGrantRequest { id: 7, ttl: 9 }),
        plain(put("k", 7)),
        plain(put("k", 0)),
        plain(put("k", 7)),
        plain(CreateTopicRequest { topic: topic(), settings: None }),
        plain(AppendRequest { topic: topic(), messages, delay_ms: 0 }),
    ] {
        let before = state.usage();
        apply(&mut state, &[body]);
        assert!(before < state.usage());
    }
    let full = state.usage();
    apply(&mut state, &[plain(take(1, 1))]);
    assert_eq!((state.usage(), restored(&state).usage()), (full, full));
    let removals = [
        plain(LeaseRevokeRequest { id: 7 }),
        plain(CompactionRequest { revision: 5, physical: false }),
        plain(DeleteTopicRequest { topic: topic() }),
    ];
    apply(&mut state, &removals);
    assert_eq!(state.usage(), 0);
}

#[test]
fn entries_free_compacted_versions_within_a_batch() {
    let mut bodies = vec![plain(put("k", 0)); 1000];
    bodies.push(plain(CompactionRequest { revision: 1001, physical: false }));
    bodies.extend(vec![plain(ClearAlarm { member: 1 }); 1000]);
    let mut state = ServerState::default();
    state.apply(&commands(&bodies, ReplyMode::NoReply), &mut Vec::new());
    assert_eq!(state.store().status().versions, 1);
}

/// A member without the client builds only as much of a reply as a session might save.
#[test]
fn members_agree_on_a_session_whatever_the_size_of_its_reply() {
    let txn = |ops: Vec<_>| TxnRequest {
        success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(),
        ..TxnRequest::default()
    };
    let numbered = |key: u32| PutRequest { key: key.to_string().into(), ..put("", 0) };
    let puts = Vec::from_iter((0..30_000).map(numbered).map(plain));
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let reads = |count| txn(vec![RequestRange(all.clone()); count]);

    // The second reply exceeds the pairs that `other` builds, but not the bound on the work.
    let bodies = [keyed(1, reads(1)), keyed(2, reads(9))];
    let mut proposer = ServerState::default();
    proposer.apply(&commands(&puts, ReplyMode::NoReply), &mut Vec::new());
    let mut other = restored(&proposer);

    let replies = apply(&mut proposer, &bodies);
    other.apply(&commands(&bodies, ReplyMode::NoReply), &mut Vec::new());
    assert_eq!(proposer.digest(), other.digest());
    let retries = apply(&mut other, &bodies);
    assert!(retries[0] == replies[0] && replies[1].is_ok() && retries[1].is_err());
}

#[test]
fn a_retry_receives_its_reply_from_a_member_over_its_quota() {
    let over_quota = |key| {
        let session = Some(RequestHeader::of_key(ClientId::new(key)));
        Entry { session, is_over_quota: true, ..Entry::new(put("k", 0)) }.encode()
    };
    let bodies = [keyed(1, put("k", 0)), over_quota(1), over_quota(2), keyed(2, put("k", 0))];
    let replies = apply(&mut ServerState::default(), &bodies);
    assert!(replies[0].is_ok());
    assert_eq!(replies[1..], [replies[0].clone(), Err(Error::NoSpace), Err(Error::NoSpace)]);
}

#[test]
fn times_follow_the_cluster_version_and_are_no_part_of_a_request() {
    let at = |time, key| {
        let session = Some(RequestHeader::of_key(ClientId::new(key)));
        Entry { session, time, ..Entry::new(put("k", 0)) }.encode()
    };
    let mut state = ServerState::default();
    let first = apply(&mut state, &[at(Some(100), 1)]);
    let replies = apply(&mut state, &[at(Some(200), 1), at(None, 1), at(Some(300), 2)]);
    assert_eq!(replies[..2], [first[0].clone(), first[0].clone()]);
    assert!(state.is_short(&at(Some(1), 1)) && Entry::time_of(&at(Some(300), 1)) == Some(300));
    let copy = restored(&state);
    assert_eq!([2, 3].map(|revision| copy.times().time_of(revision)), [Some(100), Some(300)]);
    assert_eq!(copy.digest(), state.digest());
}

#[test]
fn the_lineage_outlives_a_snapshot() {
    let mut state = ServerState::default();
    let bodies = [plain(put("k", 0)), Bytes::new()];
    apply(&mut state, &bodies);
    assert_eq!(state.lineage().last_command().value(), 2);
    assert_eq!(restored(&state).lineage(), state.lineage());
}

#[test]
fn a_restored_state_is_bumped_once_even_after_a_snapshot() {
    let mut state = ServerState::default();
    state.await_bump();
    assert_ne!(state.digest(), ServerState::default().digest());

    let mut state = restored(&state);
    let bump = |floor, is_forced| plain(BumpRevision { floor, is_forced });
    apply(&mut state, &[bump(300, true), bump(500, false), bump(900, false)]);

    let state = restored(&state);
    assert!(!state.awaits_bump());
    assert_eq!(state.store().status().revision, 500);
    assert_eq!(state.topics().last_delivery(), 500);
}

#[test]
fn a_restore_and_a_forced_cluster_raise_all_future_numbers() {
    for is_forced in [false, true] {
        let mut state = with_messages(vec!["old".into()]);
        if !is_forced {
            state.await_bump();
        }
        let append = AppendRequest { topic: "t".into(), messages: vec!["new".into()], delay_ms: 0 };
        apply(&mut state, &[plain(BumpRevision { floor: 500, is_forced }), plain(append)]);

        let mut state = restored(&state);
        assert_eq!(state.store().status().revision, 500);
        assert_eq!(state.store().status().compacted, 500);

        let reply = apply(&mut state, &[plain(take(2, 1000))]).remove(0);
        let Ok(Response::Take(taken)) = reply else { panic!("{reply:?}") };
        let numbers = taken.messages.iter().map(|message| (message.id, message.delivery));
        assert_eq!(Vec::from_iter(numbers), [(1, 501), (501, 502)]);
    }
}

#[test]
fn the_estimate_of_a_take_covers_any_of_its_messages() {
    let state = with_messages(vec!["a".into(), vec![7; 100].into(), "b".into()]);
    let estimates = [0, 2, 9].map(|max| state.topics().reader().take_size_max("t", max));

    // The total of the bodies is no bound, because a message may also have an error text.
    assert_eq!(estimates, [(1, 100), (2, 200), (3, 300)]);
}

#[test]
fn a_lease_counts_against_the_user_who_requested_it() {
    let add = Users::UserAdd { user: "ann".into(), password_hash: None };
    let grant = |principal, id| entry(principal, None, LeaseGrantRequest { id, ttl: 9 });
    let mut state = ServerState::default();
    let bodies = [plain(add), grant(user("ann", 9), 1), grant(user("ann", 9), 2)];
    assert!(apply(&mut state, &bodies).iter().all(Result::is_ok));
    let ann = Grantee::of(1, user("ann", 9).number(|| state.auth().view()));
    let reader = restored(&state).store().reader();
    assert_eq!([ann, Grantee::of(1, None)].map(|it| reader.empty_lease_bytes(it)), [896, 0]);
}
