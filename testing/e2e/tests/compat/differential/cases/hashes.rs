//! `HashKV`, including its value.

use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, HashKvRequest, HashRequest,
};

use crate::differential::build::{compact, delete, delete_range, put};
use crate::differential::session::Session;
use crate::servers::channel;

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
    // etcd selects other versions at a revision without live keys.
    s.accepted(delete_range("h", "i")).await;
    s.accepted(delete_range("\0", "\0")).await;
    s.accepted(put("h3", "1")).await;
    let now = s.revision();
    for compacted in now - 6..now {
        s.accepted(compact(compacted)).await;
        for revision in (now - 7..=now + 1).chain([0, 1, -1, i64::MIN, i64::MAX]) {
            s.hash(revision).await;
        }
    }
    // A compaction does not change the hash of its own revision.
    s.hash(now).await;
    s.accepted(CompactionRequest { revision: now, physical: true }).await;
    s.accepted(HashKvRequest { revision: now }).await;
    for servers in [&s.etcd, &s.single] {
        let mut client = MaintenanceClient::new(channel(&servers.urls[0]).await.unwrap());
        let answer = client.hash(HashRequest {}).await.unwrap().into_inner();
        assert_eq!(answer.header.unwrap().revision, now);
        let answer = client.defragment(DefragmentRequest {}).await.unwrap().into_inner();
        assert_eq!(answer.header, None);
    }
}
