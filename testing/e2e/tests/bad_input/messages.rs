//! A malformed gRPC message ends only its call, with etcd's code, also in the middle of a stream.

use std::convert::Infallible;
use std::future::poll_fn;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use quorate_harness::Cluster;
use quorate_harness::process::WAIT_MAX;
use quorate_proto::{METHODS, Method};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::requests::connect;

const SERVICES: [&str; 4] =
    ["etcdserverpb.Watch", "etcdserverpb.Lease", "v3lockpb.Lock", "v3electionpb.Election"];

// A message consists of a compression flag, a length of four bytes, and the payload.
const EMPTY: Bytes = Bytes::from_static(&[0, 0, 0, 0, 0]);
const OVERSIZED: Bytes = Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1]);
const UNDECODABLE: Bytes = Bytes::from_static(&[0, 0, 0, 0, 2, 0xff, 0xff]);
const COMPRESSED: Bytes = Bytes::from_static(&[1, 0, 0, 0, 0]);
const UNKNOWN_FLAG: Bytes = Bytes::from_static(&[2, 0, 0, 0, 0]);
const TRUNCATED: Bytes = Bytes::from_static(&[0, 0, 0, 0, 9, 1]);

#[tokio::test]
async fn malformed_messages() {
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(1)).await.unwrap();
    let channel = connect(&cluster.members[0]).await;
    // This stream is idle between two messages while the other calls fail.
    let (resume, resumed) = tokio::sync::oneshot::channel();
    let parts = stream::iter([EMPTY]).chain(stream::once(resumed).map(Result::unwrap));
    let keep_alive = METHODS.iter().find(|method| method.name == "LeaseKeepAlive").unwrap();
    let idle = tokio::spawn(call(channel.clone(), keep_alive, parts));
    for method in METHODS.iter().filter(|method| SERVICES.contains(&method.service)) {
        let is_stream = method.kind == "bidi_stream";
        for valid in 0..=usize::from(is_stream) {
            let after_valid =
                |message| stream::repeat(EMPTY).take(valid).chain(stream::iter([message]));
            let status = call(channel.clone(), method, after_valid(OVERSIZED)).await;
            let limit = if method.service == "etcdserverpb.Lease" { 1024 } else { 2 << 20 };
            let text =
                &*format!("grpc: received message larger than max ({} vs. {limit})", u32::MAX);
            let expected = (Code::ResourceExhausted, text);
            assert_eq!((status.code(), status.message()), expected, "{method:?}");
            for message in [UNDECODABLE, COMPRESSED, UNKNOWN_FLAG, TRUNCATED] {
                let status = call(channel.clone(), method, after_valid(message.clone())).await;
                assert_eq!(status.code(), Code::Internal, "{method:?}, {message:?}: {status}");
            }
        }
    }
    resume.send(EMPTY).unwrap();
    assert_eq!(idle.await.unwrap().code(), Code::Ok);
    let stopped = tokio::task::spawn_blocking(move || cluster.members[0].stop());
    assert!(stopped.await.unwrap().success());
}

#[tokio::test]
async fn invalid_enums_strings_and_missing_fields_stop_no_member() {
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(1)).await.unwrap();
    let channel = connect(&cluster.members[0]).await;
    let send = async |method: &Method, payload: &[u8]| {
        let message = [&[0, 0, 0, 0, payload.len().try_into().unwrap()], payload].concat();
        call(channel.clone(), method, stream::iter([message.into()])).await
    };
    let waiting = ["Lock", "Campaign", "TakeWait"];
    let is_prompt = |method: &&Method| method.kind == "unary" && !waiting.contains(&method.name);
    // Each message has a key or nothing, and then one field: a number, or an empty or invalid text.
    for method in METHODS.iter().filter(is_prompt) {
        for (start, field) in [(&b""[..], 1), (b"", 2), (b"", 3), (b"\x0a\x01k", 2)] {
            let number = field << 3;
            let text = field << 3 | 2;
            for end in [&[number, 99][..], &[text, 0], &[text, 1, 0xff]] {
                send(method, &[start, end].concat()).await;
            }
        }
    }
    for (name, payload, code) in [
        // The sort order and the sort target are 99, also within a transaction.
        ("Range", &b"\x0a\x01k\x28\x63"[..], Code::InvalidArgument),
        ("Range", b"\x0a\x01k\x30\x63", Code::InvalidArgument),
        ("Txn", b"\x12\x07\x0a\x05\x0a\x01k\x30\x63", Code::InvalidArgument),
        // An operation has no request, and a comparison has no value.
        ("Txn", b"\x12\x00", Code::InvalidArgument),
        ("Txn", b"\x0a\x03\x1a\x01k", Code::Ok),
        // A name must be UTF-8, unlike a key.
        ("UserAdd", b"\x0a\x01\xff", Code::Internal),
        ("Put", b"\x0a\x01\xff", Code::Ok),
    ] {
        let status =
            send(METHODS.iter().find(|method| method.name == name).unwrap(), payload).await;
        assert_eq!(status.code(), code, "{name} {payload:?}: {status}");
    }
    let stopped = tokio::task::spawn_blocking(move || cluster.members[0].stop());
    assert!(stopped.await.unwrap().success());
}

/// Sends raw bytes as the body of a call, and returns its final status.
async fn call(
    mut channel: Channel,
    method: &Method,
    parts: impl Stream<Item = Bytes> + Send + 'static,
) -> Status {
    let frames = parts.map(|part| Ok::<_, Infallible>(Frame::data(part)));
    let request = hyper::Request::post(format!("/{}/{}", method.service, method.name))
        .header("content-type", "application/grpc")
        .body(Body::new(StreamBody::new(frames)));
    poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let (head, body) = channel.call(request.unwrap()).await.unwrap().into_parts();
    let body = tokio::time::timeout(WAIT_MAX, body.collect()).await.expect(method.name).unwrap();
    Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap()
}
