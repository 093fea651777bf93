//! Lease grants and keep-alives.

use futures_util::stream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use super::Outcome;

/// A time to live that outlasts every benchmark.
const TTL_SECONDS: i64 = 24 * 3600;

/// Grants a lease and returns its id.
pub(crate) async fn grant(client: &mut LeaseClient<Channel>) -> Outcome<i64> {
    Ok(client.lease_grant(LeaseGrantRequest { id: 0, ttl: TTL_SECONDS }).await?.into_inner().id)
}

/// A stream that renews one lease.
pub(crate) struct KeepAlive {
    id: i64,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl KeepAlive {
    /// Opens the stream and renews the lease once.
    pub(crate) async fn open(client: &mut LeaseClient<Channel>, id: i64) -> Outcome<Self> {
        let (requests, mut queued) = mpsc::channel(1);
        // etcd sends its response headers only after the first request.
        requests.send(LeaseKeepAliveRequest { id }).await?;
        let queued = stream::poll_fn(move |context| queued.poll_recv(context));
        let responses = client.lease_keep_alive(queued).await?.into_inner();
        let mut stream = Self { id, requests, responses };
        stream.receive().await?;
        Ok(stream)
    }

    pub(crate) async fn renew(&mut self) -> Outcome<()> {
        self.requests.send(LeaseKeepAliveRequest { id: self.id }).await?;
        self.receive().await
    }

    async fn receive(&mut self) -> Outcome<()> {
        let response = self.responses.message().await?.ok_or("the keep-alive stream ended")?;
        if 0 < response.ttl { Ok(()) } else { Err("the lease no longer exists".into()) }
    }
}
