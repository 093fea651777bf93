//! Tests of the costs of operations on topics, and of retries.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::{
    AckRequest, AppendRequest, DeleteTopicRequest, ExtendRequest, MessageState, NackRequest,
    PurgeRequest, RedriveRequest, TakeRequest, TransactRequest,
};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::{Entry, Error, ServerState, TakeWait};
use quorate_store::Cost;

use crate::fixture::{apply, commands, cost, plain, put, with_messages};

fn take(max: u32) -> TakeRequest {
    TakeRequest { topic: "t".into(), max, ..TakeRequest::default() }
}

/// Returns each operation that changes `count` messages, if the topic `t` has that many.
fn operations_on(count: usize) -> Vec<Entry> {
    let topic = || "t".to_owned();
    let numbers = || vec![1; count];
    let ack = || AckRequest { topic: topic(), deliveries: numbers() };
    let append = || AppendRequest { topic: topic(), messages: vec!["".into(); count], delay_ms: 0 };

    let write = RequestOp { request: Some(RequestPut(put("k", 0))) };
    let long_txn = || Some(TxnRequest { success: vec![write.clone(); 2], ..TxnRequest::default() });

    vec![
        Entry::new(append()),
        Entry::new(take(u32::MAX)),
        Entry::new(TakeWait(take(u32::MAX))),
        Entry::new(ack()),
        Entry::new(ExtendRequest { deliveries: numbers(), ..ExtendRequest::default() }),
        Entry::new(NackRequest { deliveries: numbers(), ..NackRequest::default() }),
        Entry::new(RedriveRequest { ids: numbers(), ..RedriveRequest::default() }),
        Entry::new(PurgeRequest { ids: numbers(), ..PurgeRequest::default() }),
        Entry::new(PurgeRequest { topic: topic(), all: true, ..PurgeRequest::default() }),
        Entry::new(DeleteTopicRequest { topic: topic() }),
        Entry::new(TransactRequest { acks: vec![ack()], ..TransactRequest::default() }),
        Entry::new(TransactRequest { txn: long_txn(), acks: vec![ack()], appends: vec![] }),
        Entry::new(TransactRequest { txn: long_txn(), acks: vec![], appends: vec![append()] }),
    ]
}

#[test]
fn each_changed_message_adds_to_the_cost() {
    let few = with_messages(vec![Bytes::new(); 10]);
    let many = with_messages(vec![Bytes::new(); 1_010]);

    for (small, large) in operations_on(10).iter().zip(&operations_on(1_010)) {
        assert!(cost(&few, small).steps + 1_000 <= cost(&many, large).steps, "{small:?}");
    }
}

#[test]
fn a_selection_by_state_costs_as_much_as_the_longest_list_of_ids() {
    let state = ServerState::default();
    let purge = |ids| {
        let dead = Some(MessageState::Dead.into());
        Entry::new(PurgeRequest { state: dead, ids, ..PurgeRequest::default() })
    };
    let redrive = |ids| Entry::new(RedriveRequest { ids, ..RedriveRequest::default() });

    assert_eq!(cost(&state, &purge(vec![])), cost(&state, &purge(vec![1; 10_000])));
    assert_eq!(cost(&state, &redrive(vec![])), cost(&state, &redrive(vec![1; 10_000])));
}

#[test]
fn a_take_from_an_empty_topic_costs_nothing() {
    let mut state = with_messages(vec!["m".into()]);
    apply(&mut state, &[plain(take(1))]);

    assert_eq!(cost(&state, &Entry::new(TakeWait(take(10_000)))), Cost::default());
}

/// Returns a state with 500 messages and 500 keys.
fn filled() -> ServerState {
    let mut state = with_messages(vec!["message".into(); 500]);
    let numbered =
        |number: u32| plain(PutRequest { key: format!("k{number}").into(), ..put("", 0) });
    apply(&mut state, &Vec::from_iter((0..500).map(numbered)));
    state
}

#[test]
fn a_retry_receives_its_saved_reply_only_at_the_cost_of_that_reply() {
    let key = RequestHeader::of_key(ClientId::new(1));
    let numbered = RequestHeader { sequence: 1, ..key };
    let deletion = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };

    for request in [Entry::new(take(500)), Entry::new(deletion)] {
        for header in [key, numbered] {
            let attempt = |bytes| Entry {
                session: Some(header),
                saved_bytes_max: Some(bytes),
                ..request.clone()
            };

            // The limit does not apply to the first attempt, whose cost the state shows.
            let replies = apply(&mut filled(), &[attempt(0).encode(), attempt(0).encode()]);
            assert!(replies[0].is_ok());
            let Err(Error::LargeSavedReply { bytes }) = replies[1] else { panic!("{replies:?}") };

            let log = [0, bytes - 1, bytes].map(|bytes| attempt(bytes).encode());
            let mut state = filled();
            let retries = apply(&mut state, &log);
            assert_eq!(retries[1..], [replies[1].clone(), replies[0].clone()]);

            // The keys and the messages are gone, so only the saved size can raise the cost.
            let retry_cost = cost(&state, &attempt(bytes));
            assert!(500 <= retry_cost.pairs && bytes <= retry_cost.copied_bytes, "{retry_cost:?}");

            let mut follower = filled();
            follower.apply(&commands(&log, ReplyMode::NoReply), &mut Vec::new());
            assert_eq!(follower.digest(), state.digest());
        }
    }
}
