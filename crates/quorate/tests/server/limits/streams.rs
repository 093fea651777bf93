//! Many concurrent calls on one connection, at a member with little memory.

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use quorate_servers::Cluster;

async fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(1).with_memory_limit(512 << 20).with_flags(flags);
    cluster.start_all().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn one_connection_carries_more_than_a_thousand_watch_streams_and_a_put() {
    let cluster = start(&[]).await;
    let channel = cluster.members[0].channel();
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };

    let watch = async |_| {
        let requests = stream::iter([create.clone()]).chain(stream::pending());
        let mut responses = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
        assert!(responses.message().await?.is_some_and(|it| it.created && !it.canceled));
        Ok::<_, tonic::Status>(responses)
    };
    let watches = try_join_all((0..1100).map(watch)).await.unwrap();

    KvClient::new(channel).put(PutRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    for mut responses in watches {
        assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_on_streams_is_announced_only_if_it_is_set() {
    for (flags, expected) in [(&[][..], usize::MAX), (&["--max-concurrent-streams=7"], 7)] {
        let cluster = start(flags).await;
        let socket = cluster.members[0].connect().await;
        let (client, mut connection) = h2::client::handshake(socket).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        tokio::spawn(connection);

        // The settings precede the answer. Unlike in etcd, frequent pings end no connection.
        for _ in 0..10 {
            pings.ping(h2::Ping::opaque()).await.unwrap();
        }
        assert_eq!(client.current_max_send_streams(), expected);
    }
}
