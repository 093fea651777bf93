//! Tests of watches and renewals against fake members.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_client::message::{Event, KeyValue, ResponseHeader};
use quorate_client::{Client, Error, Loss, Options, WatchOptions};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{self as api, WatchRequest, WatchResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use crate::retries::Scripted;
use crate::servers::kv_server::KvServer;
use crate::servers::lease_server::{Lease, LeaseServer};
use crate::servers::watch_server::{Watch, WatchServer};

type Reply<T> = Result<Response<T>, Status>;

const WAIT_MAX: Duration = Duration::from_secs(30);

/// The delay of each renewal. It is more than half of the time to live, which is one second.
const RENEWAL_DELAY: Duration = Duration::from_millis(600);

/// A member whose watch responses depend only on the start revision.
struct Fake;

fn response(header: i64, revisions: &[i64]) -> WatchResponse {
    let event = |&mod_revision| Event {
        kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
        ..Event::default()
    };
    WatchResponse {
        header: Some(ResponseHeader { revision: header, ..ResponseHeader::default() }),
        events: revisions.iter().map(event).collect(),
        ..WatchResponse::default()
    }
}

#[tonic::async_trait]
impl Watch for Fake {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Reply<Self::WatchStream> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.request_union);
        let Some(RequestUnion::CreateRequest(create)) = first else { panic!("{first:?}") };
        let only = |response| stream::iter([response]).boxed();
        let (revision, rest) = match create.start_revision {
            0 => (10, stream::empty().boxed()),
            // The headers are ahead of the events, as during a replay by etcd.
            11 => (99, only(response(99, &[11, 11, 12]))),
            // The progress of a lagging member must not move the watch backwards.
            13 => (5, stream::iter([response(29, &[29]), response(5, &[])]).boxed()),
            // This stream stays open, and answers each progress request.
            14 => (20, requests.map(|_| response(20, &[])).boxed()),
            _ => (99, only(WatchResponse { compact_revision: 50, ..response(99, &[]) })),
        };
        let created = WatchResponse { created: true, ..response(revision, &[]) };
        Ok(Response::new(only(created).chain(rest).map(Ok).boxed()))
    }
}

#[tonic::async_trait]
impl Lease for Fake {
    type LeaseKeepAliveStream = BoxStream<'static, Result<api::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        _: Request<Streaming<api::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        sleep(RENEWAL_DELAY).await;
        let renewed = api::LeaseKeepAliveResponse { header: None, id: 1, ttl: 1 };
        Ok(Response::new(stream::iter([Ok(renewed)]).boxed()))
    }

    async fn lease_grant(
        &self,
        _: Request<api::LeaseGrantRequest>,
    ) -> Reply<api::LeaseGrantResponse> {
        Err(Status::unimplemented(""))
    }

    async fn lease_revoke(
        &self,
        _: Request<api::LeaseRevokeRequest>,
    ) -> Reply<api::LeaseRevokeResponse> {
        Err(Status::unimplemented(""))
    }

    async fn lease_time_to_live(
        &self,
        _: Request<api::LeaseTimeToLiveRequest>,
    ) -> Reply<api::LeaseTimeToLiveResponse> {
        Err(Status::unimplemented(""))
    }

    async fn lease_leases(
        &self,
        _: Request<api::LeaseLeasesRequest>,
    ) -> Reply<api::LeaseLeasesResponse> {
        Err(Status::unimplemented(""))
    }
}

/// Starts a member and returns its address.
fn start(kv: Scripted) -> String {
    let incoming = TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let address = incoming.local_addr().expect("it is bound").to_string();
    let server = Server::builder()
        .add_service(KvServer::new(kv))
        .add_service(WatchServer::new(Fake))
        .add_service(LeaseServer::new(Fake));
    tokio::spawn(server.serve_with_incoming(incoming));
    address
}

#[tokio::test]
async fn a_watch_resumes_after_its_last_event_and_leaves_a_partitioned_member() {
    let options = Options::new().request_timeout(Duration::from_secs(2));
    let client = Client::connect([start(Scripted::default())], options.clone()).unwrap();
    let mut watch = client.watch("k", WatchOptions::new()).await.unwrap();
    for expected in [(11, 2), (12, 1), (29, 1)] {
        let changes = timeout(WAIT_MAX, watch.next()).await.unwrap().unwrap();
        assert_eq!((changes.revision, changes.events.len()), expected);
    }
    let compacted = |revision| Err(Error::Compacted { revision, compact_revision: 50 });
    assert_eq!(timeout(WAIT_MAX, watch.next()).await.unwrap(), compacted(30));

    let partitioned = Scripted::default();
    let endpoints = [start(partitioned.clone()), start(Scripted::default())];
    let client = Client::connect(endpoints, options).unwrap();
    let mut watch = client.watch("k", WatchOptions::new().start_revision(14)).await.unwrap();
    partitioned.hang(100);
    assert_eq!(timeout(WAIT_MAX, watch.next()).await.unwrap(), compacted(21));
    assert_eq!(watch.next().await, compacted(21));
}

#[tokio::test]
async fn a_lease_is_measured_from_the_request_and_not_from_the_response() {
    let client = Client::connect([start(Scripted::default())], Options::new()).unwrap();
    let lease = client.keep_alive(1).await.unwrap();
    assert!(lease.remaining().unwrap_or_default() <= lease.ttl() - RENEWAL_DELAY);
    assert_eq!(timeout(WAIT_MAX, lease.lost()).await, Ok(Loss::NotRenewed));
    assert_eq!(lease.renewed().await, Err(Loss::NotRenewed));
}
