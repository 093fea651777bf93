//! Responses that their clients leave unread.

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use h2::{Reason, RecvStream};
use hyper::Request;
use prost::Message;
use quorate_client::{CompactOptions, PutOptions};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, Member};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request::{RequestRange, RequestTxn};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use tokio::net::TcpStream;

use crate::memory::checked_peak;

static VALUE: [u8; 1_400_000] = [7; _];

/// Starts a member with 8 MiB for responses, and 4 MiB for compacted values.
fn start(quota: &str) -> Cluster {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    let member = &mut cluster.members[0];
    member.flags.push(format!("--quota-backend-bytes={quota}"));
    member.start();
    member.wait_until_ready();
    cluster
}

/// Connects a client that receives only the first 20 kB of each response, until it reads.
async fn connect(member: &Member) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(("127.0.0.1", member.client_port)).await.unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(20_000).initial_connection_window_size(1 << 30);
    let (client, connection) = builder.handshake(socket).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn call(client: &SendRequest<Bytes>, method: &str, message: impl Message) -> RecvStream {
    let request = Request::post(format!("http://127.0.0.1/etcdserverpb.{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    body.send_data([&[0][..], &length, &message.encode_to_vec()].concat().into(), true).unwrap();
    response.await.unwrap().into_body()
}

/// Reads a message, which must be the only one that the server has sent.
async fn read<M: Message + Default>(body: &mut RecvStream) -> Result<M, h2::Error> {
    let mut bytes = Vec::new();
    loop {
        let data = body.data().await.unwrap()?;
        body.flow_control().release_capacity(data.len())?;
        bytes.extend_from_slice(&data);
        if let Some(([_, length @ ..], rest)) = bytes.split_first_chunk::<5>()
            && rest.len() == u32::from_be_bytes(*length) as usize
        {
            return Ok(M::decode(rest).unwrap());
        }
    }
}

#[tokio::test]
async fn paused_watchers_share_a_large_event_and_resume() {
    let cluster = start("-1");
    let member = &cluster.members[0];
    let client = connect(member).await;
    let mut streams = Vec::new();
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for _ in 0..50 {
        let mut stream = call(&client, "Watch/Watch", request.clone()).await;
        assert!(read::<WatchResponse>(&mut stream).await.unwrap().created);
        streams.push(stream);
    }
    let before = checked_peak(member);
    member.client(WAIT_MAX).put("k", &VALUE[..], PutOptions::new()).await.unwrap();
    for stream in &mut streams[2..] {
        stream.data().await.unwrap().unwrap();
    }
    for stream in &mut streams[..2] {
        let events = read::<WatchResponse>(stream).await.unwrap().events;
        assert!(events[0].kv.as_ref().unwrap().value == VALUE[..]);
    }
    let growth = checked_peak(member).saturating_sub(before);
    assert!(growth < 35, "the member grew by {growth} MB");
}

#[tokio::test]
async fn unread_responses_cannot_retain_compacted_values_without_a_limit() {
    let cluster = start("8000000");
    let member = &cluster.members[0];
    let client = connect(member).await;
    let writer = member.client(WAIT_MAX);
    let get = RangeRequest { key: "k".into(), ..Default::default() };
    let mut unread = Vec::new();
    for _ in 0..12 {
        let put = writer.put("k", &VALUE[..], PutOptions::new()).await.unwrap();
        let revision = put.header.unwrap().revision;
        writer.compact(revision, CompactOptions::new().physical()).await.unwrap();
        unread.push(call(&client, "KV/Range", get.clone()).await);
    }
    // The client opens no window, so the oldest stream ends only with its reset.
    let reset = async {
        loop {
            if let Err(error) = unread[0].data().await.unwrap() {
                return error.reason();
            }
        }
    };
    assert_eq!(tokio::time::timeout(WAIT_MAX, reset).await, Ok(Some(Reason::INTERNAL_ERROR)));
    drop(unread);
    let mut body = call(&client, "KV/Range", get).await;
    assert_eq!(read::<RangeResponse>(&mut body).await.unwrap().count, 1, "the connection stays");
}

#[tokio::test]
async fn lists_above_the_budget_take_turns_unless_they_can_never_fit() {
    let cluster = start("-1");
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let put = async |key| client.put(format!("k{key}"), "", PutOptions::new()).await.unwrap();
    join_all((0..300).map(put)).await;
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let op = |request| RequestOp { request: Some(request) };
    let reads = vec![op(RequestRange(range)); 100];
    let txn = TxnRequest { success: reads, ..Default::default() };
    let kv = KvClient::new(member.channel());
    let read = async |txn: TxnRequest| kv.clone().txn(txn).await;
    for response in join_all((0..3).map(|_| read(txn.clone()))).await {
        assert_eq!(response.unwrap().into_inner().responses.len(), 100);
    }
    let nested = op(RequestTxn(txn));
    let status = read(TxnRequest { success: vec![nested; 20], ..Default::default() }).await;
    assert!(status.unwrap_err().message().contains("exceeds this member's memory"));
}
