//! The servers under comparison.

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, WatchCreateRequest,
};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tonic::Streaming;
use tonic::transport::Channel;

use super::build::get;
use super::calls::{Answer, Exchange, Request};
use super::streams::{WatchStream, Watchers, next, requests};
use crate::servers::channel;

/// The name of the reference target.
pub(crate) const ETCD: &str = "etcd";

/// A server, or a cluster whose members receive requests in turn.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    channels: Vec<Channel>,
    /// One keep-alive stream for each member.
    renewals: Vec<(UnboundedSender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>)>,
    /// The member that serves the watch stream, and the stream.
    watchers: (usize, Watchers),
    turn: usize,
}

impl Target {
    pub(crate) async fn connect(name: &'static str, urls: &[String]) -> Self {
        let mut channels = Vec::new();
        let mut renewals = Vec::new();
        for url in urls {
            let channel = channel(url).await.unwrap();
            let (sender, stream) = requests(LeaseKeepAliveRequest::default());
            let response = LeaseClient::new(channel.clone()).lease_keep_alive(stream).await;
            let mut responses = response.unwrap().into_inner();
            next(&mut responses).await.unwrap();
            channels.push(channel);
            renewals.push((sender, responses));
        }
        let watchers = (0, Watchers::open(channels[0].clone()).await);
        Self { name, channels, renewals, watchers, turn: 0 }
    }

    /// Sends a request to the next member, or to the member of the watch stream.
    pub(crate) async fn send(&mut self, request: impl Into<Request>) -> Answer {
        let request = request.into();
        if let Request::Stream(exchange) = request {
            return Box::pin(self.exchange(exchange)).await;
        }
        let channel = self.next_member();
        if is_local(&request) {
            self.catch_up(self.turn).await;
        }
        request.call(channel).await
    }

    /// Starts a unary call that may block.
    pub(crate) fn spawn(&mut self, request: impl Into<Request>) -> JoinHandle<Answer> {
        tokio::spawn(request.into().call(self.next_member()))
    }

    /// Opens a separate watch stream and waits until its first watcher exists.
    pub(crate) async fn watch(&mut self, request: WatchCreateRequest) -> WatchStream {
        let channel = self.next_member();
        self.catch_up(self.turn).await;
        WatchStream::open(channel, request).await
    }

    /// Opens an `Observe` stream. In etcd, this waits until the election has a leader.
    pub(crate) async fn observe(&mut self, request: LeaderRequest) -> Streaming<LeaderResponse> {
        ElectionClient::new(self.next_member()).observe(request).await.unwrap().into_inner()
    }

    /// Replaces the watch stream with a new one at another member.
    pub(crate) async fn reopen(&mut self) {
        let member = (self.watchers.0 + 1) % self.channels.len();
        self.catch_up(member).await;
        self.watchers = (member, Watchers::open(self.channels[member].clone()).await);
    }

    async fn exchange(&mut self, exchange: Exchange) -> Answer {
        let must_repeat = self.name == ETCD;
        match exchange {
            Exchange::LeaseKeepAlive(id) => {
                self.next_member();
                self.catch_up(self.turn).await;
                let (sender, responses) = &mut self.renewals[self.turn];
                sender.send(LeaseKeepAliveRequest { id }).unwrap();
                Answer::new(next(responses).await.map(Answer::LeaseKeepAlive))
            }
            Exchange::RangeStream(request) => {
                let channel = self.next_member();
                self.catch_up(self.turn).await;
                Answer::new(merge_chunks(channel, request).await.map(Answer::Range))
            }
            Exchange::Observe(request) => {
                Answer::new(next(&mut self.observe(request).await).await.map(Answer::Leader))
            }
            Exchange::WatchCreate(request) => {
                Answer::Watch(self.watchers().await.create(request).await)
            }
            Exchange::WatchCancel(id) => Answer::Watch(self.watchers().await.cancel(id).await),
            Exchange::WatchProgress(revision) => {
                Answer::Watch(self.watchers().await.progress(revision, must_repeat).await)
            }
        }
    }

    async fn watchers(&mut self) -> &mut Watchers {
        self.catch_up(self.watchers.0).await;
        &mut self.watchers.1
    }

    fn next_member(&mut self) -> Channel {
        self.turn = (self.turn + 1) % self.channels.len();
        self.channels[self.turn].clone()
    }

    /// Brings a member's local state up to date with a linearizable read.
    async fn catch_up(&self, member: usize) {
        if self.channels.len() > 1 {
            let answer = Request::from(get("\0")).call(self.channels[member].clone()).await;
            assert!(matches!(answer, Answer::Range(_)), "{answer:?}");
        }
    }
}

/// Streams a range, and checks that only the last chunk has fields other than the pairs.
pub(crate) async fn merge_chunks(
    channel: Channel,
    request: impl tonic::IntoRequest<RangeRequest>,
) -> tonic::Result<RangeResponse> {
    let mut chunks = KvClient::new(channel).range_stream(request).await?.into_inner();
    let mut last = RangeResponse::default();
    let mut kvs = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        assert_eq!(last, RangeResponse::default());
        last = chunk.range_response.unwrap();
        kvs.append(&mut last.kvs);
    }
    Ok(RangeResponse { kvs, ..last })
}

/// Returns true if the response or its header may be stale.
fn is_local(request: &Request) -> bool {
    fn txn(request: &TxnRequest) -> bool {
        request.success.iter().chain(&request.failure).all(|RequestOp { request }| match request {
            Some(Op::RequestRange(range)) => range.serializable,
            Some(Op::RequestTxn(inner)) => txn(inner),
            Some(
                Op::RequestPut(_)
                | Op::RequestExpiringPut(_)
                | Op::RequestIncrement(_)
                | Op::RequestDeleteRange(_),
            )
            | None => false,
        })
    }
    matches!(request, Request::Range(request) if request.serializable)
        || matches!(request, Request::Txn(request) if txn(request))
        || matches!(
            request,
            Request::HashKv(_) | Request::LeaseTimeToLive(_) | Request::Downgrade(_)
        )
}
