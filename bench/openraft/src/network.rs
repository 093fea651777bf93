//! Length-prefixed postcard frames over TCP. A connection carries either appends, which are
//! pipelined, or other calls. It has no timeouts and no authentication, which a real one needs.

use std::io;
use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{SinkExt, Stream, StreamExt, future::BoxFuture, future::ready};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::linearizable_read::Linearizer;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2, ReadPolicy, Snapshot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::{C, Raft, setting};

/// The appends that may wait for their replies. A small limit makes the batches larger.
static IN_FLIGHT_MAX: LazyLock<u64> = LazyLock::new(|| setting("OPENRAFT_IN_FLIGHT", 1));

#[derive(Serialize, Deserialize)]
enum Call {
    /// All later frames of this connection are appends.
    Appends,
    Vote(VoteRequest<C>),
    Snapshot(VoteOf<C>, SnapshotMetaOf<C>, Bytes),
    ReadIndex,
}

type Connection = Framed<TcpStream, LengthDelimitedCodec>;

fn framed(socket: TcpStream) -> io::Result<Connection> {
    socket.set_nodelay(true)?;
    let codec = LengthDelimitedCodec::builder().max_frame_length(1 << 30).new_codec();
    Ok(Framed::with_capacity(socket, codec, 256 << 10))
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_stdvec(value).expect("postcard encodes these types").into()
}

fn decode<T: DeserializeOwned>(frame: Option<io::Result<impl AsRef<[u8]>>>) -> io::Result<T> {
    let frame = frame.ok_or(io::ErrorKind::UnexpectedEof)??;
    postcard::from_bytes(frame.as_ref()).map_err(io::Error::other)
}

fn unreachable(error: io::Error) -> Unreachable<C> {
    Unreachable::new(&error)
}

pub async fn serve(listener: TcpListener, raft: Raft) {
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(answer(socket, raft.clone()));
    }
}

async fn answer(socket: TcpStream, raft: Raft) -> bench_load::Result<()> {
    let (mut writer, mut reader) = framed(socket)?.split();
    loop {
        let reply = match decode(reader.next().await)? {
            Call::Appends => break,
            Call::Vote(request) => encode(&raft.vote(request).await?),
            Call::Snapshot(vote, meta, snapshot) => {
                encode(&raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?)
            }
            Call::ReadIndex => {
                let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
                encode(linearizer.read_log_id().log_id())
            }
        };
        writer.send(reply).await?;
    }
    let requests = reader.scan((), |(), frame| ready(decode(Some(frame)).ok()));
    let replies = raft.stream_append(requests).map(|result| {
        let result: StreamAppendResult<C> = result.map_err(io::Error::other)?.map_err(Into::into);
        Ok(encode(&result))
    });
    Ok(replies.forward(writer).await?)
}

pub struct Network;

impl RaftNetworkFactory<C> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Peer {
        Peer::new(&node.addr)
    }
}

/// A connection is taken out while it is in use, so a dropped or failed call closes it.
pub struct Peer {
    address: String,
    calls: Option<Connection>,
    appends: Option<Connection>,
}

impl Peer {
    fn new(address: &str) -> Self {
        Self { address: address.into(), calls: None, appends: None }
    }

    async fn call<T: DeserializeOwned>(&mut self, call: Call) -> io::Result<T> {
        let mut connection = match self.calls.take() {
            Some(connection) => connection,
            None => framed(TcpStream::connect(&self.address).await?)?,
        };
        connection.send(encode(&call)).await?;
        let reply = decode(connection.next().await)?;
        self.calls = Some(connection);
        Ok(reply)
    }

    async fn take_appends(&mut self) -> io::Result<Connection> {
        if let Some(connection) = self.appends.take() {
            return Ok(connection);
        }
        let mut connection = framed(TcpStream::connect(&self.address).await?)?;
        connection.send(encode(&Call::Appends)).await?;
        Ok(connection)
    }
}

impl RaftNetworkV2<C> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        unreachable!("only the default of `stream_append` calls it")
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let connection = self.take_appends().await.map_err(unreachable)?;
            let state = (self, connection, input.fuse(), 0);
            let replies = stream::try_unfold(
                state,
                |(peer, mut connection, mut input, mut in_flight)| async move {
                    loop {
                        tokio::select! {
                            Some(request) = input.next(), if in_flight < *IN_FLIGHT_MAX => {
                                connection.send(encode(&request)).await.map_err(unreachable)?;
                                in_flight += 1;
                            }
                            frame = connection.next(), if in_flight > 0 => {
                                let reply: StreamAppendResult<C> =
                                    decode(frame).map_err(unreachable)?;
                                let state = (peer, connection, input, in_flight - 1);
                                return Ok(Some((reply.map_err(Into::into), state)));
                            }
                            else => {
                                peer.appends = Some(connection);
                                return Ok(None);
                            }
                        }
                    }
                },
            );
            Ok(replies.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        _: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        Ok(self.call(Call::Vote(request)).await.map_err(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        Snapshot { meta, snapshot }: SnapshotOf<C, Bytes>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        Ok(self.call(Call::Snapshot(vote, meta, snapshot)).await.map_err(unreachable)?)
    }
}

/// Reads at a follower, as openraft's guide describes them: all reads that arrived before a call to
/// the leader share that call.
#[derive(Clone)]
pub struct FollowerReads(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl FollowerReads {
    pub fn start(raft: Raft, addresses: Vec<String>) -> Self {
        let (sender, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
        tokio::spawn(async move {
            let mut peers: Vec<_> = addresses.iter().map(|address| Peer::new(address)).collect();
            let mut reads = Vec::new();
            while waiting.recv_many(&mut reads, usize::MAX).await > 0 {
                let leader = raft.current_leader().await.ok_or("there is no leader")?;
                let log_id: LogIdOf<C> = peers[leader as usize - 1].call(Call::ReadIndex).await?;
                Linearizer::new(leader, log_id, Some(log_id), None).await_ready(&raft).await?;
                reads.drain(..).for_each(|read| _ = read.send(()));
            }
            bench_load::Result::Ok(())
        });
        Self(sender)
    }

    pub async fn linearize(&self) -> bench_load::Result<()> {
        let (sender, done) = oneshot::channel();
        self.0.send(sender)?;
        Ok(done.await?)
    }
}
