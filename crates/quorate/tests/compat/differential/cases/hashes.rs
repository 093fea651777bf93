//! `HashKV`. The hash values differ between the servers, so only the errors and the other fields
//! are compared.

use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, HashKvRequest, HashRequest,
};
use tonic::Code;

use crate::differential::build::{compact, delete, put};
use crate::differential::session::Session;
use crate::servers::{Servers, channel};

/// The current and compacted revisions of a response, or its error.
type Reply = Result<(i64, i64), (Code, String)>;

/// Compares the `HashKV` responses for revisions near the compacted revision and near the current
/// one.
pub(crate) async fn revisions(s: &mut Session) {
    // etcd caches the hashes of its last ten compactions, and returns them for those revisions.
    // Ten more compactions evict the entries for revisions 0 and 1.
    for _ in 0..10 {
        s.accepted(put("h0", "")).await;
        s.accepted(CompactionRequest { revision: s.revision(), physical: true }).await;
    }
    for request in [put("h1", "1"), put("h2", "1"), put("h1", "2")] {
        s.accepted(request).await;
    }
    s.accepted(delete("h2")).await;
    s.accepted(put("h2", "3")).await;
    let now = s.revision();
    s.accepted(compact(now - 3)).await;
    // The compacted revision is left out, because its cached response names the previous one.
    let requested = [0, now, now - 1, now - 2, now - 4, 1, now + 1, i64::MAX];
    let mut hashes = Vec::new();
    for revision in requested {
        let (_, theirs) = hash_kv(&s.etcd, revision).await;
        let (hash, ours) = hash_kv(&s.single, revision).await;
        assert_eq!(ours, theirs, "the hash at {revision}, with {now} the current one");
        hashes.push(hash);
    }
    assert_eq!(hashes[0], hashes[1], "0 is the current one");
    assert!(hashes[1] != hashes[2] && hashes[2] != hashes[3], "{hashes:?}");
    for servers in [&s.etcd, &s.single] {
        let mut client = MaintenanceClient::new(channel(&servers.urls[0]).await.unwrap());
        let answer = client.hash(HashRequest {}).await.unwrap().into_inner();
        assert_eq!(answer.header.unwrap().revision, now);
        let answer = client.defragment(DefragmentRequest {}).await.unwrap().into_inner();
        assert_eq!(answer.header, None);
    }
}

async fn hash_kv(servers: &Servers, revision: i64) -> (u32, Reply) {
    let mut client = MaintenanceClient::new(channel(&servers.urls[0]).await.unwrap());
    match client.hash_kv(HashKvRequest { revision }).await {
        Ok(answer) => {
            let answer = answer.into_inner();
            (answer.hash, Ok((answer.header.unwrap().revision, answer.compact_revision)))
        }
        Err(status) => (0, Err((status.code(), status.message().to_owned()))),
    }
}
