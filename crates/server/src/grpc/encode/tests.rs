use std::future::poll_fn;
use std::sync::Arc;

use http_body_util::BodyExt;
use prost::Message;
use quorate_http::budget::{Budget, Owner};
use quorate_http::delivery::Deliveries;
use quorate_proto::etcdserverpb::response_op::Response as Op;
use quorate_proto::etcdserverpb::{
    AuthUserListResponse, DeleteRangeResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
    RangeStreamResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::{AppendResponse, TransactResponse};
use quorate_proto::v3electionpb::LeaderResponse;

use super::*;

const HEADER: Option<ResponseHeader> =
    Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 });

fn delivery(budget: Budget) -> Delivery {
    Delivery::new(Arc::default(), Deliveries::new(budget), Owner::Member)
}

fn pair(key: usize, value: usize) -> KeyValue {
    let bytes = |length| (0..=250).cycle().take(length).collect::<Bytes>();
    let key = bytes(key);
    let value = bytes(value);
    KeyValue { key, create_revision: 5, mod_revision: 6, version: 7, value, lease: -8 }
}

/// Returns pairs of all kinds of sizes.
fn pairs() -> Vec<KeyValue> {
    let sizes = [0, 1, 127, 128, PIECE_BYTES / 2, PIECE_BYTES - 1, PIECE_BYTES, 70_000];
    let mixed = sizes.into_iter().flat_map(|key| sizes.map(|value| pair(key, value)));
    mixed.chain([KeyValue::default()]).chain((0..2000).map(|at| pair(9, at % 50))).collect()
}

async fn frames(response: Response<Body>) -> (Vec<Bytes>, Status) {
    let mut body = response.into_body();
    let mut frames = Vec::new();
    loop {
        match body.frame().await.unwrap().unwrap().into_data() {
            Ok(data) => frames.push(data),
            Err(end) => {
                return (frames, Status::from_header_map(end.trailers_ref().unwrap()).unwrap());
            }
        }
    }
}

fn framed(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap();
    [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat()
}

/// Checks that the pieces of a response are small and equal prost's encoding, and returns them.
async fn pieces(message: impl Message + 'static) -> Vec<Bytes> {
    let expected = framed(&message);
    let response = unary(delivery(Budget::new(1)), tonic::Response::new(message)).await.unwrap();
    let (frames, status) = frames(response).await;

    assert_eq!(status.code(), tonic::Code::Ok);
    assert!(frames.iter().all(|frame| (1..=PIECE_BYTES).contains(&frame.len())));
    assert!(frames.concat() == expected);
    frames
}

#[tokio::test]
async fn the_pieces_equal_the_whole_encoding() {
    let header = HEADER;
    let large = Some(pair(20_000, 50_000));
    let range = RangeResponse { header, kvs: pairs(), more: true, count: 9 };
    let put = PutResponse { header, prev_kv: large.clone() };
    let deletion = DeleteRangeResponse { header, deleted: 9, prev_kvs: pairs() };

    let mut ops = vec![
        Some(Op::ResponseRange(range.clone())),
        Some(Op::ResponseRange(RangeResponse::default())),
        None,
        Some(Op::ResponsePut(put.clone())),
        Some(Op::ResponseDeleteRange(deletion.clone())),
    ];
    let txn = |ops: &[Option<Op>]| {
        let responses = ops.iter().cloned().map(|response| ResponseOp { response }).collect();
        TxnResponse { header, succeeded: true, responses }
    };
    ops.insert(1, Some(Op::ResponseTxn(txn(&ops))));

    pieces(txn(&ops)).await;
    pieces(RangeStreamResponse { range_response: Some(range.clone()) }).await;
    pieces(range).await;
    pieces(put).await;
    pieces(deletion).await;
    pieces(LeaderResponse { header, kv: large }).await;

    let keys = pairs().into_iter().map(|pair| pair.key).collect();
    pieces(LeaseTimeToLiveResponse { header, id: 1, ttl: 2, granted_ttl: 3, keys }).await;
    pieces(AuthUserListResponse { header, users: vec!["user".into(); 9000] }).await;
}

#[tokio::test]
async fn a_small_response_is_one_frame_and_a_large_value_is_not_copied() {
    assert_eq!(pieces(PutResponse::default()).await.len(), 1);
    assert_eq!(pieces(PutResponse { header: HEADER, prev_kv: Some(pair(9, 9000)) }).await.len(), 1);

    let large = pair(9, 10 * PIECE_BYTES);
    let frames = pieces(PutResponse { header: HEADER, prev_kv: Some(large.clone()) }).await;
    let is_shared = |frame: &&Bytes| large.value.as_ptr_range().contains(&frame.as_ptr());
    assert_eq!(frames.iter().filter(is_shared).count(), 9);
}

#[tokio::test]
async fn small_messages_share_frames_even_without_memory() {
    let message = |size| LeaderResponse { header: HEADER, kv: Some(pair(9, size)) };
    let messages: Vec<_> = (0..600).map(|at| message(at % 100)).collect();
    let expected = messages.iter().flat_map(framed).collect::<Vec<_>>();

    for (capacity, frame_bytes) in [(1 << 20, PIECE_BYTES), (0, PREPAID_BYTES)] {
        let budget = Budget::new(capacity);
        let _exempt = budget.reserve(Owner::Member, 1 << 30).await;
        let stream = messages.clone().into_iter().map(Ok).chain([Err(Status::aborted(""))]);
        let (frames, status) = frames(streaming(delivery(budget), stream::iter(stream))).await;

        assert!(frames.concat() == expected && status.code() == tonic::Code::Aborted);
        assert_eq!(frames.len(), expected.len().div_ceil(frame_bytes));
    }
}

#[tokio::test]
async fn a_large_message_waits_for_its_memory() {
    let budget = Budget::new(0);
    let exempt = budget.reserve(Owner::Member, 1).await;
    let messages = [9, 9000].map(|size| LeaderResponse { header: HEADER, kv: Some(pair(9, size)) });
    let mut body = streaming(delivery(budget), stream::iter(messages.clone().map(Ok))).into_body();
    let mut next = async || body.frame().await.unwrap().unwrap().into_data().unwrap();

    assert_eq!(next().await, framed(&messages[0]));
    tokio::task::yield_now().await;
    assert!(next().now_or_never().is_none());

    drop(exempt);
    assert_eq!(next().await, framed(&messages[1]));
}

#[tokio::test]
async fn once_many_calls_wait_a_stream_reserves_before_it_takes_a_list() {
    let budget = Budget::new(0);
    let exempt = budget.reserve(Owner::Member, 1).await;
    let deliveries = Deliveries::new(budget);
    let delivery = || Delivery::new(Arc::default(), deliveries.clone(), Owner::Member);

    let mut encoder = Encoder::new(delivery());
    assert!(encoder.reserve_ahead());

    let others: Vec<_> = (0..100).map(|_| delivery().reserve(FLIGHT_BYTES)).collect();
    assert!(!encoder.reserve_ahead());

    drop(exempt);
    drop(others);
    poll_fn(|context| if encoder.fill(context) { Poll::Ready(()) } else { Poll::Pending }).await;
    assert!(encoder.reserve_ahead() && 0 < encoder.delivery.held());

    encoder.on_idle();
    assert_eq!(encoder.delivery.held(), 0);
}

#[tokio::test]
async fn the_pieces_of_a_transaction_with_topics_equal_its_whole_encoding() {
    let range = RangeResponse { header: HEADER, kvs: pairs(), more: false, count: 9 };
    let responses = vec![ResponseOp { response: Some(Op::ResponseRange(range)) }];
    let txn = Some(TxnResponse { header: HEADER, succeeded: true, responses });
    pieces(TransactResponse { txn, appends: vec![AppendResponse { first_id: 7 }; 2] }).await;
}
