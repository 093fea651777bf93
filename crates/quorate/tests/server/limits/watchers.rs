//! Clients share a member's memory for watchers.

use futures_util::stream;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use quorate_servers::{Cluster, Member};
use tokio::sync::mpsc;
use tonic::Streaming;

/// A watch stream on its own connection.
struct Stream(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>);

impl Stream {
    async fn open(member: &Member) -> Self {
        let (sender, mut requests) = mpsc::channel(1);
        let requests = stream::poll_fn(move |context| requests.poll_recv(context));
        Self(sender, WatchClient::new(member.channel()).watch(requests).await.unwrap().into_inner())
    }

    async fn call(&mut self, request: RequestUnion) -> WatchResponse {
        self.0.send(WatchRequest { request_union: Some(request) }).await.unwrap();
        self.1.message().await.unwrap().unwrap()
    }

    /// Creates a watcher with a key of 200 KB. Returns the reason if it is rejected.
    async fn create(&mut self, start_revision: i64) -> String {
        let key = vec![b'k'; 200_000].into();
        let create = WatchCreateRequest { key, start_revision, ..Default::default() };
        self.call(RequestUnion::CreateRequest(create)).await.cancel_reason
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_with_too_many_watchers_leaves_memory_for_others() {
    let mut cluster = Cluster::new(1).with_memory_limit(512 << 20);
    cluster.start_all().await;
    let member = &cluster.members[0];

    let mut greedy = Stream::open(member).await;
    let mut created = 0;
    while greedy.create(0).await.is_empty() {
        created += 1;
        assert!(created < 400, "the watchers have no limit");
    }

    // Neither a cancelled nor an invalid watcher keeps its charge.
    greedy.call(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 })).await;
    assert!(greedy.create(-1).await.contains("compacted"));
    assert_eq!(greedy.create(0).await, "");
    assert!(greedy.create(0).await.contains("its share of the member's memory"));
    assert_eq!(Stream::open(member).await.create(0).await, "");
}
