//! Streaming a backup to a client.
//!
//! A blocking thread writes the backup, and a task forwards the chunks as the client reads them.
//! Memory use therefore stays low even for a slow client. However, compaction cannot free data that
//! the backup needs, so a download that stalls for [`STALL_MAX`] is aborted.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use quorate_proto::etcdserverpb::{Member as MemberRecord, ResponseHeader, SnapshotResponse};
use quorate_raft::{EntryId, Index, Term};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tonic::Status;

use super::error;
use crate::backup::{self, BackupInfo, Content};
use crate::member::Member;

/// The size of a chunk.
const CHUNK_BYTES: usize = 64 * 1024;

/// The capacity, in chunks, of the channels into and out of the forwarding task.
const CHUNKS_MAX: usize = 2;

/// The longest time that a client may stop reading.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Starts a backup of the applied state. Holds `permit` until the backup is written.
///
/// # Errors
/// Fails if the member has stopped.
pub(crate) async fn stream(
    member: &Arc<Member>,
    members: Vec<MemberRecord>,
    permit: OwnedSemaphorePermit,
) -> Result<ChunkStream, Status> {
    // Read the applied index first, so that the data covers at least that index.
    let node = member.node.status();
    let segments = Some(member.node.segments().await.map_err(error::of_node)?);
    // Read between two commands, so that the store and the topics reflect the same log index.
    let content = member.node.stale_read(|sessions| sessions.machine().content()).await;
    let content = Content { segments, ..content.map_err(error::of_node)? };
    let info = BackupInfo {
        cluster: member.cluster,
        member: member.id,
        members,
        point: EntryId::new(Term::new(node.term), Index::new(node.applied_index)),
    };
    let (chunks, written) = mpsc::channel(CHUNKS_MAX);
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let header = member.header(content.store.view().revision());
    let writer = ChunkWriter { chunks, bytes: BytesMut::new() };
    let left = content.bytes_estimate();
    tokio::task::spawn_blocking(move || {
        // Writing fails only if the receiver is gone, so the error cannot be reported.
        if let Ok(mut writer) = backup::write(&content, info, writer) {
            writer.send_chunk(true).ok();
        }
        drop(permit);
    });
    tokio::spawn(forward(written, sender));
    Ok(ChunkStream { receiver, header, left, is_ended: false })
}

/// Forwards chunks until the backup is complete, or the client stalls or disconnects.
async fn forward(mut written: mpsc::Receiver<Chunk>, sender: mpsc::Sender<Chunk>) {
    while let Some(chunk) = written.recv().await {
        match timeout(STALL_MAX, sender.send(chunk)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                tracing::warn!("snapshot download aborted: the client stopped reading");
                return;
            }
        }
    }
}

/// A chunk of the backup file.
struct Chunk {
    bytes: Bytes,
    is_last: bool,
}

/// A writer that splits its input into chunks.
struct ChunkWriter {
    chunks: mpsc::Sender<Chunk>,
    bytes: BytesMut,
}

impl ChunkWriter {
    /// Sends the buffered bytes as one chunk.
    fn send_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let chunk = Chunk { bytes: self.bytes.split().freeze(), is_last };
        let sent = self.chunks.blocking_send(chunk);
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() == CHUNK_BYTES {
            self.send_chunk(false)?;
        }
        let free = CHUNK_BYTES - self.bytes.len();
        self.bytes.reserve(free);
        let count = bytes.len().min(free);
        self.bytes.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The response stream. Only the last response reports zero remaining bytes. If the channel closes
/// before the last chunk, the stream returns an error.
#[derive(Debug)]
pub(crate) struct ChunkStream {
    receiver: mpsc::Receiver<Chunk>,
    header: ResponseHeader,
    /// The estimated number of remaining bytes.
    left: u64,
    is_ended: bool,
}

impl Stream for ChunkStream {
    type Item = Result<SnapshotResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_ended {
            return Poll::Ready(None);
        }
        let Some(Chunk { bytes, is_last }) = ready!(self.receiver.poll_recv(context)) else {
            self.is_ended = true;
            return Poll::Ready(Some(Err(error::snapshot_aborted())));
        };
        self.is_ended = is_last;
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        // The estimate must not reach zero before the last chunk.
        self.left = self.left.saturating_sub(length).max(1);
        Poll::Ready(Some(Ok(SnapshotResponse {
            header: Some(self.header),
            remaining_bytes: if is_last { 0 } else { self.left },
            blob: bytes,
            version: VERSION.to_owned(),
        })))
    }
}

/// The name and version of the program that writes the backup.
const VERSION: &str = concat!("quorate ", env!("CARGO_PKG_VERSION"));
