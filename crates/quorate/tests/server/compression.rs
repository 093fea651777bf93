//! gRPC requests that are compressed.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;
use quorate_harness::clients::caller::{Caller, Reply, framed, methods};
use quorate_proto::etcdserverpb::RangeResponse;
use quorate_servers::Cluster;
use serde_json::json;
use tonic::Code;

const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// Compresses a message that has its prefix.
fn compressed(framed: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&framed[5..]).unwrap();
    let message = encoder.finish().unwrap();

    [&[1][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()
}

async fn send(caller: &Caller, encoding: &str, path: &str, body: &[u8]) -> Reply {
    let caller = caller.with("content-type", "application/grpc").with("grpc-encoding", encoding);
    caller.http(&format!("POST {path}"), body).await
}

#[tokio::test(start_paused = true)]
async fn calls_streams_and_probes_accept_gzip_for_any_of_their_messages() {
    let cluster = Cluster::start(1).await;
    let caller = Caller::new(cluster.members[0].channel());

    // The large messages are decompressed on another thread.
    for bytes in [1, 500_000] {
        let text = "x".repeat(bytes);
        let put = compressed(&framed("Put", json!({"key": "k", "value": text})));
        send(&caller, "gzip", "/etcdserverpb.KV/Put", &put).await.message().await.unwrap();

        let range = framed("Range", json!({"key": "k"}));
        let mut reply = send(&caller, "gzip", "/etcdserverpb.KV/Range", &range).await;
        let found = RangeResponse::decode(reply.message().await.unwrap()).unwrap();
        assert!(found.kvs[0].value == text);

        let create = framed("Watch", json!({"create_request": {"key": text}}));
        let creates = [compressed(&create), create.clone(), compressed(&create)].concat();
        let mut watch = send(&caller, "gzip", "/etcdserverpb.Watch/Watch", &creates).await;
        for id in 0..3 {
            let response = watch.watched().await;
            assert_eq!((response.watch_id, response.canceled), (id, false));
        }
    }

    send(&caller, "gzip", HEALTH, &compressed(&[0; 5])).await.message().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_method_limits_the_plain_size_and_refuses_other_encodings() {
    let cluster = Cluster::start(1).await;
    let caller = Caller::new(cluster.members[0].channel());

    // The message is small, and states a size of 16 MiB.
    let mut oversized = compressed(&[0; 100]);
    *oversized.last_chunk_mut().unwrap() = (16_u32 << 20).to_le_bytes();

    let paths = methods()
        .iter()
        .map(|method| format!("/{}/{}", method.parent_service().full_name(), method.name()));
    for path in paths.chain([HEALTH.to_owned()]) {
        let status = send(&caller, "gzip", &path, &oversized).await.end().await;
        assert_eq!(status.code(), Code::ResourceExhausted, "{path}: {status}");

        let status = send(&caller, "snappy", &path, &[0; 5]).await.end().await;
        assert_eq!(status.code(), Code::Unimplemented, "{path}: {status}");
        assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "identity,gzip");
    }
}
