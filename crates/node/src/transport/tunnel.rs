//! Connections to a peer that this member cannot dial, such as behind a one-way firewall.
//!
//! Each member *offers* its peer one tunnel on each connection that it has dialled. A tunnel is a
//! stream of bytes. It stays idle unless the peer's own attempts to connect fail. The peer then
//! runs an ordinary connection through it, so all calls and checks stay the same.
//!
//! **Invariants**
//! - A member offers a tunnel only at a URL that the membership lists for the peer, or at which
//!   its search has found the peer. It accepts only that peer's calls from the tunnel.
//! - A tunnel in clear text never replaces a connection that needs TLS.
//! - A caller in a tunnel shows no certificate, because this member checked the peer's when it
//!   dialled the outer connection. A member that requires certificates dials only with TLS, so its
//!   tunnels admit nobody else.

use std::io;

use bytes::BytesMut;
use futures_util::{Stream, StreamExt, stream};
use hyper_util::rt::TokioIo;
use quorate_raft::NodeId;
use quorate_wire::peer::Payload;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tonic::codegen::BoxStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::accept::Socket;
use super::calls::{verify, with_checksum};
use super::gate::Admitted;
use super::outbound::causes;
use super::services::tunnel_client::TunnelClient;
use super::services::tunnel_server::Tunnel;
use super::{Peers, SharedPeers, identity};

/// The maximum size of a payload, and of the buffer in each direction.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

/// A tunnel that a peer has offered, and that this member has not used yet.
#[derive(Debug)]
pub(super) struct Offer {
    pipe: DuplexStream,
    /// True if the connection that carries the tunnel uses TLS.
    pub(super) is_tls: bool,
}

impl Offer {
    /// Opens a connection through the tunnel. It cannot reconnect.
    pub(super) async fn connect(self, endpoint: Endpoint) -> Result<Channel, Status> {
        // The connector yields the pipe only once, so a later attempt to reconnect fails.
        let mut pipe = Some(TokioIo::new(self.pipe));
        let closed = || io::Error::from(io::ErrorKind::NotConnected);
        let connector = service_fn(move |_| std::future::ready(pipe.take().ok_or_else(closed)));

        let connected = endpoint.connect_with_connector(connector).await;
        connected.map_err(|error| Status::unavailable(causes(&error)))
    }
}

/// The service that stores the offers of peers.
pub(super) struct TunnelService {
    pub(super) states: SharedPeers,
}

#[tonic::async_trait]
impl Tunnel for TunnelService {
    type OfferStream = BoxStream<Payload>;

    async fn offer(
        &self,
        mut request: Request<Streaming<Payload>>,
    ) -> Result<Response<Self::OfferStream>, Status> {
        let admitted: Admitted = request.extensions_mut().remove().expect("it passed the gate");
        let class = identity::connection_class(request.metadata());
        let Some(state) = self.states.get(admitted.route.from) else {
            return Err(Status::unavailable("the caller has no other stream"));
        };

        let (pipe, far_end) = duplex(PAYLOAD_BYTES_MAX);
        let offer = Offer { pipe, is_tls: admitted.is_tls() };
        *state.offers.lock().of_mut(class) = Some(offer);

        let (reader, writer) = split(far_end);
        tokio::spawn(receive(request.into_inner(), writer));
        Ok(Response::new(payloads(reader).map(Ok).boxed()))
    }
}

/// Offers `peer` one tunnel on `channel`, and serves it until it ends. `introduce` adds metadata.
pub(super) async fn offer(
    peers: &Peers,
    peer: NodeId,
    channel: Channel,
    introduce: impl FnOnce(Request<()>) -> Request<()>,
) -> Result<(), Status> {
    let (pipe, far_end) = duplex(PAYLOAD_BYTES_MAX);
    let (reader, mut writer) = split(far_end);

    let request = introduce(Request::new(())).map(|()| payloads(reader));
    let mut incoming = TunnelClient::new(channel).offer(request).await?.into_inner();

    // Wait for the peer's first bytes before passing the connection to the server. The server pings
    // its callers, and would close an idle tunnel that does not answer.
    let Some(first) = incoming.message().await? else { return Ok(()) };
    let Some(server) = peers.tunnelled.get() else { return Ok(()) };
    server.send(Socket::of_tunnel(pipe, peer)).await.ok();

    writer.write_all(&verify(first)?).await?;
    receive(incoming, writer).await;
    Ok(())
}

/// Returns the bytes that the local end writes into a tunnel, until that end is closed.
fn payloads(reader: ReadHalf<DuplexStream>) -> impl Stream<Item = Payload> + Send {
    let reader = PayloadReader { reader, buffer: BytesMut::new() };
    stream::unfold(reader, |mut reader| async move {
        let payload = reader.read().await?;
        Some((payload, reader))
    })
}

/// A reader that cuts the bytes from the local end of a tunnel into payloads.
struct PayloadReader {
    reader: ReadHalf<DuplexStream>,
    buffer: BytesMut,
}

impl PayloadReader {
    /// Returns the next payload, or `None` if the local end is closed.
    async fn read(&mut self) -> Option<Payload> {
        // Reserve space only if little is left, so that many small payloads share one allocation.
        if self.buffer.capacity() < PAYLOAD_BYTES_MAX / 4 {
            self.buffer.reserve(PAYLOAD_BYTES_MAX);
        }

        match self.reader.read_buf(&mut self.buffer).await {
            Ok(0) | Err(_) => None,
            Ok(_) => Some(with_checksum(self.buffer.split().freeze())),
        }
    }
}

/// Passes the bytes of a tunnel to its local end. Any failure closes that end.
async fn receive(mut incoming: Streaming<Payload>, mut writer: WriteHalf<DuplexStream>) {
    while let Ok(Some(payload)) = incoming.message().await {
        let Ok(bytes) = verify(payload) else { break };
        let Ok(()) = writer.write_all(&bytes).await else { break };
    }

    writer.shutdown().await.ok();
}
