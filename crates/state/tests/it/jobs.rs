//! Tests of the entries for jobs: their transactions, space and short batches.

use bytes::Bytes;
use quorate_proto::entry::RaiseAlarm;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, RequestOp, TxnRequest, request_op};
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, ExtendRequest, NackRequest, PurgeRequest,
    RedriveRequest, TakeRequest, Tick, TopicSettings, TransactRequest, UpdateTopicRequest,
};
use quorate_queue::Error::{DeliveryLost, Exists, NoAgreedTime, TopicsFull};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::space::Usage;
use quorate_state::{Entry, Error, Request, ServerState};
use quorate_store::Error::{LeaseNotFound, Underestimated};

use crate::fixture::{apply, commands, keyed, plain, put, with_messages};

/// Returns a state whose topic `t` has one message, which is in flight as delivery 1.
fn running() -> ServerState {
    let mut state = with_messages(vec!["job".into()]);
    apply(&mut state, &[plain(take(1))]);
    state
}

fn take(max: u32) -> TakeRequest {
    TakeRequest { topic: "t".into(), max, ack_within_ms: 1000, is_shared: false }
}

fn ack(deliveries: Vec<u64>) -> AckRequest {
    AckRequest { topic: "t".into(), deliveries }
}

fn append(count: usize) -> AppendRequest {
    AppendRequest { topic: "t".into(), messages: vec!["m".into(); count], delay_ms: 0 }
}

fn txn(request: request_op::Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() }
}

/// Returns a transaction that also acknowledges a delivery, and appends two messages.
fn finish(txn: TxnRequest, delivery: u64) -> TransactRequest {
    TransactRequest { txn: Some(txn), acks: vec![ack(vec![delivery])], appends: vec![append(2)] }
}

fn delete_all() -> request_op::Request {
    RequestDeleteRange(DeleteRangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        prev_kv: false,
    })
}

#[test]
fn a_transaction_that_fails_in_any_part_changes_nothing() {
    let write = |lease| txn(RequestPut(put("k", lease)));
    let target_union = Some(TargetUnion::Version(7));
    let compare = vec![Compare { key: "k".into(), target_union, ..Compare::default() }];

    let without_space = Entry { topics_usage_max: Some(0), ..Entry::new(finish(write(0), 1)) };
    let mut deletions = txn(delete_all());
    deletions.success.push(RequestOp { request: Some(delete_all()) });
    let without_steps = Entry { steps_reserved: Some(1), ..Entry::new(finish(deletions, 1)) };

    let mut state = running();
    let hashes = |state: &ServerState| [state.store().state_hash(), state.topics().state_hash()];
    let before = hashes(&state);
    for (body, expected) in [
        (plain(finish(write(0), 2)), Error::Queue(DeliveryLost)),
        (plain(finish(write(9), 1)), Error::Store(LeaseNotFound)),
        (without_space.encode(), Error::Queue(TopicsFull)),
        (without_steps.encode(), Error::Store(Underestimated)),
    ] {
        assert_eq!(apply(&mut state, &[body]), [Err(expected)]);
    }

    let mut replies = apply(&mut state, &[plain(finish(TxnRequest { compare, ..write(0) }, 1))]);
    let response = TransactRequest::response(replies.remove(0).unwrap()).unwrap();
    assert!(!response.txn.unwrap().succeeded && response.appends.is_empty());
    assert_eq!(hashes(&state), before);
}

#[test]
fn a_transaction_is_applied_once_and_alike_on_all_members() {
    let body = keyed(1, finish(txn(RequestPut(put("k", 0))), 1));
    let bodies = [body.clone(), body, plain(TransactRequest::default())];

    let mut proposer = running();
    let replies = apply(&mut proposer, &bodies);
    assert!(replies.iter().all(Result::is_ok) && replies[0] == replies[1]);

    let topic = proposer.topics().reader().topic("t").unwrap();
    assert_eq!((topic.length, topic.in_flight), (2, 0));
    assert_eq!(proposer.store().status().revision, 2);

    let mut follower = running();
    follower.apply(&commands(&bodies, ReplyMode::NoReply), &mut Vec::new());
    assert_eq!(follower.digest(), proposer.digest());
}

#[test]
fn the_space_and_the_time_for_topics_are_no_part_of_a_request() {
    let session = Some(RequestHeader::of_key(ClientId::new(1)));
    let attempts = [Some(1 << 20), Some(0), None].map(|number| {
        Entry {
            session,
            topics_usage_max: number,
            topics_time_ms: number,
            time: Some(7),
            ..Entry::new(append(1))
        }
        .encode()
    });

    let replies = apply(&mut running(), &attempts);
    assert!(replies[0].is_ok() && replies.iter().all(|reply| *reply == replies[0]));
    assert!(attempts.iter().all(|attempt| Entry::time_of(attempt) == Some(7)));
}

#[test]
fn only_a_new_delay_or_age_needs_an_agreed_time() {
    let topic = || "t".to_owned();
    let delayed = AppendRequest { delay_ms: 5, ..append(1) };
    let write = || txn(RequestPut(put("k", 0)));
    let redrive = || plain(RedriveRequest { topic: topic(), ..RedriveRequest::default() });
    let refused = Err(Error::Queue(NoAgreedTime));

    // No entry of this test has the cluster's time.
    let mut state = running();
    let transact = TransactRequest { appends: vec![delayed.clone()], ..finish(write(), 1) };
    let replies = apply(&mut state, &[plain(delayed), plain(transact)]);
    assert_eq!(replies, vec![refused.clone(); 2]);

    let settings = Some(TopicSettings { max_age_ms: Some(1000), ..TopicSettings::default() });
    let limit = plain(UpdateTopicRequest { topic: topic(), settings });
    assert!(apply(&mut state, &[plain(append(1)), redrive(), limit]).iter().all(Result::is_ok));

    let replies = apply(&mut state, &[plain(append(1)), plain(finish(write(), 1)), redrive()]);
    assert_eq!(replies, vec![refused; 3]);
    let shown = state.topics().reader().topic("t").unwrap();
    assert_eq!((shown.length, shown.in_flight, shown.delayed), (1, 1, 0));
    assert_eq!(state.store().status().revision, 1);

    let retry =
        NackRequest { topic: topic(), deliveries: vec![1], delay_ms: 5, ..Default::default() };
    let others = [plain(retry), plain(take(1)), plain(Tick::default())];
    assert!(apply(&mut state, &others).iter().all(Result::is_ok));
}

#[test]
fn a_send_without_an_agreed_time_can_be_retried_and_is_applied_once() {
    let key = RequestHeader::of_key(ClientId::new(1));
    for header in [key, RequestHeader { sequence: 1, ..key }] {
        let attempts = [None, Some(7), None].map(|time| {
            let delayed = Entry::new(AppendRequest { delay_ms: 5, ..append(1) });
            Entry { session: Some(header), time, ..delayed }.encode()
        });

        let mut state = running();
        let replies = apply(&mut state, &attempts);
        assert_eq!(replies[0], Err(Error::Queue(NoAgreedTime)));
        assert!(replies[1].is_ok() && replies[2] == replies[1], "{replies:?}");
        assert_eq!(state.topics().reader().topic("t").unwrap().delayed, 1);
    }
}

#[test]
fn topics_get_half_of_the_space_that_live_data_leaves_in_the_quota() {
    let empty = Usage::default().used();
    let usage = Usage { quota: empty + 1000, data: 900, history: 300, ..Usage::default() };

    assert_eq!(usage.topics_usage_max(400), 400);
    assert_eq!(Usage { quota: empty + 600, ..usage }.topics_usage_max(400), 200);
    assert_eq!(Usage { quota: 1, ..usage }.topics_usage_max(400), 0);
}

#[test]
fn an_alarm_stops_only_producers() {
    let topic = || "t".to_owned();
    let mut state = running();
    apply(
        &mut state,
        &[plain(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false })],
    );

    let storing = TransactRequest { appends: vec![], ..finish(txn(RequestPut(put("k", 0))), 1) };
    let rejected = [plain(append(1)), plain(finish(TxnRequest::default(), 1)), plain(storing)];
    assert_eq!(apply(&mut state, &rejected), vec![Err(Error::NoSpace); 3]);

    let accepted = [
        plain(UpdateTopicRequest { topic: topic(), settings: None }),
        plain(ExtendRequest {
            topic: topic(),
            deliveries: vec![1],
            ack_within_ms: 1,
            is_exclusive: false,
        }),
        plain(NackRequest { topic: topic(), deliveries: vec![9], ..NackRequest::default() }),
        plain(RedriveRequest { topic: topic(), ..RedriveRequest::default() }),
        plain(PurgeRequest { topic: topic(), ids: vec![9], ..PurgeRequest::default() }),
        plain(Tick::default()),
        plain(TransactRequest { appends: vec![], ..finish(txn(delete_all()), 1) }),
    ];
    assert!(apply(&mut state, &accepted).iter().all(Result::is_ok));
}

#[test]
fn an_alarm_does_not_hide_an_existing_topic() {
    let create = |topic: &str| plain(CreateTopicRequest { topic: topic.into(), settings: None });
    let bodies = [
        plain(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false }),
        create("t"),
        create("new"),
    ];

    let replies = apply(&mut running(), &bodies);
    assert_eq!(replies[1..], [Err(Error::Queue(Exists)), Err(Error::NoSpace)]);
}

#[test]
fn a_short_entry_accesses_only_a_few_small_messages() {
    let small = with_messages(vec!["m".into(); 100]);
    for (body, expected) in [
        (plain(append(8)), true),
        (plain(append(9)), false),
        (plain(take(8)), true),
        (plain(take(9)), false),
        (plain(ack(vec![1; 8])), true),
        (plain(ack(vec![1; 9])), false),
        (plain(finish(txn(RequestPut(put("k", 0))), 1)), true),
        (plain(finish(txn(delete_all()), 1)), false),
        (plain(NackRequest::default()), false),
        (plain(Tick::default()), false),
    ] {
        assert_eq!(small.is_short(&body), expected, "{:?}", Entry::decode(&body));
    }

    let large = with_messages(vec![Bytes::from(vec![7; 100_000])]);
    assert!(!large.is_short(&plain(take(1))));
}
