//! A gRPC request with the header `quorate-request` is applied exactly once.

use quorate_client::{PutOptions, RangeOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, PutResponse};
use quorate_servers::{Cluster, Member};
use tonic::{Code, Request, Response, Status};

#[tokio::test(start_paused = true)]
async fn the_first_reply_outlives_all_members() {
    let mut cluster = Cluster::start(3).await;
    let first = send(&cluster.members[0], put("once"), "00c0ffee-1").await.unwrap();

    // A rejection that depends on the state is stored like any other reply.
    let keep_value = PutRequest { ignore_value: true, ..put("missing") };
    let rejected = send(&cluster.members[0], keep_value.clone(), "00c0ffee-2").await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
    assert_eq!(rejected.metadata().get("quorate-session").unwrap(), "decided");
    cluster.client(0).put("missing", "v", PutOptions::new()).await.unwrap();

    let repeat = async |cluster: &Cluster| {
        for member in &cluster.members {
            let again = send(member, put("once"), "00c0ffee-1").await.unwrap();
            assert_eq!(again.header.unwrap().revision, first.header.unwrap().revision);
            assert_eq!(again.prev_kv, None);

            let again = send(member, keep_value.clone(), "00c0ffee-2").await.unwrap_err();
            assert_eq!(again.message(), rejected.message());
        }
    };
    repeat(&cluster).await;
    cluster.restart_all().await;
    repeat(&cluster).await;

    let found = cluster.client(0).get("once", RangeOptions::new()).await.unwrap();
    assert_eq!(found.kvs[0].version, 1);
}

#[tokio::test(start_paused = true)]
async fn a_retry_with_a_large_reply_is_admitted_again_at_any_member() {
    let cluster = Cluster::start(3).await;
    cluster.client(0).put("large", vec![7; 500_000], PutOptions::new()).await.unwrap();
    let first = send(&cluster.members[0], put("large"), "00c0ffee-1").await.unwrap();
    assert_eq!(first.prev_kv.as_ref().unwrap().value.len(), 500_000);

    for member in &cluster.members {
        member.client(WAIT_MAX).linearize(&member.endpoint()).await.unwrap();
        let index_before = member.status().await.unwrap().raft_index;

        let again = send(member, put("large"), "00c0ffee-1").await.unwrap();
        assert!(again.prev_kv == first.prev_kv);

        // The first entry learns the size of the reply, and the second one has reserved it.
        assert!(index_before + 2 <= member.status().await.unwrap().raft_index);
    }
}

#[tokio::test(start_paused = true)]
async fn each_invalid_header_has_its_own_error_and_no_effect() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    send(member, put("ahead"), "00c0ffee-9-8").await.unwrap();

    for (header, code, text) in [
        ("00c0ffee-3", Code::FailedPrecondition, "sequence 3 is too old: all up to 8 are"),
        ("00c0ffee-9-8", Code::FailedPrecondition, "sequence 9 was used by another request"),
        ("00c0ffee", Code::InvalidArgument, "quorate-request: the sequence is missing; use"),
        ("00c0ffee-x", Code::InvalidArgument, "quorate-request: the sequence must be a number"),
        ("me-1", Code::InvalidArgument, "quorate-request: the client must be 1 to 32"),
    ] {
        let status = send(member, put("wrong"), header).await.unwrap_err();
        assert!(status.code() == code && status.message().contains(text), "{header}: {status}");
    }

    assert_eq!(cluster.client(0).get("wrong", RangeOptions::new()).await.unwrap().count, 0);
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), prev_kv: true, ..PutRequest::default() }
}

async fn send(member: &Member, put: PutRequest, header: &str) -> Result<PutResponse, Status> {
    let mut request = Request::new(put);
    request.metadata_mut().insert("quorate-request", header.parse().unwrap());
    KvClient::new(member.channel()).put(request).await.map(Response::into_inner)
}
