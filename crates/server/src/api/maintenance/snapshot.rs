//! Streaming a backup to a client.
//!
//! A blocking thread writes the backup, and a task forwards the chunks as the client reads them.
//! Memory use therefore stays low even for a slow client. However, compaction cannot free data that
//! the backup needs, so a download that stalls for [`STALL_MAX`] is aborted. So is a download
//! that is too slow while the writes of a full cluster wait for it (`member/quota.rs`).

use std::io::{self, Write};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use quorate_auth::Access;
use quorate_proto::etcdserverpb::{Member as MemberRecord, SnapshotResponse};
use quorate_raft::{EntryId, Index, Term};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::api::Responses;
use crate::backup::etcd::Export;
use crate::backup::{self, BackupInfo, Content};
use crate::common::Error;
use crate::limits::budget::Charge;
use crate::member::LocalMember;
use crate::member::auth::Caller;
use crate::member::quota::overdue;

/// The size of a chunk.
const CHUNK_BYTES: usize = 64 * 1024;

/// The capacity, in chunks, of the channels into and out of the forwarding task.
const CHUNKS_MAX: usize = 2;

/// The longest time that a client may stop reading.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The longest time that a client may stop reading while another scan waits for its permit.
const CONTENDED_STALL_MAX: Duration = Duration::from_secs(5);

/// The longest silence in a stream with heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The file format of a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Etcd {
        /// True for quorate's clients, which receive headers. An export pauses to measure and
        /// sort, so they also receive empty chunks, which prevent a timeout.
        is_requested: bool,
        storage_version: &'static str,
    },
    Native,
}

/// Streams a backup of the local state. As in etcd, this needs no quorum. After a restart, however,
/// the member must first catch up, or the backup could lack committed data.
pub(crate) async fn stream(
    member: Arc<LocalMember>,
    format: Format,
) -> Result<Responses<SnapshotResponse>, Error> {
    let permit = member.scans.permit().await;
    member.catch_up().await?;
    let members = member.members().await?;
    member.authorize_read(Access::Admin).await?;
    if member.node.status().leader.is_none() {
        tracing::warn!("sending a backup without a leader; it may lack the latest writes");
    }
    let (chunks, caller) = (start(&member, members, format, permit).await?, Caller::current());
    Ok(Box::pin(chunks.map(move |chunk| {
        caller.check(&member, Access::Admin)?;
        chunk
    })))
}

/// Starts a backup of the applied state. Holds `permit` until the backup is written.
async fn start(
    member: &Arc<LocalMember>,
    members: Vec<MemberRecord>,
    format: Format,
    permit: Charge,
) -> Result<Responses<SnapshotResponse>, Error> {
    // Read the applied index first, so that the data covers at least that index.
    let node = member.node.status();
    let (deltas, version) = match format {
        Format::Etcd { storage_version, .. } => (None, storage_version),
        Format::Native => (Some(member.node.deltas().await?), backup::WRITTEN_BY),
    };
    // Read between two commands, so that the store and the topics reflect the same log index.
    let content = member.node.stale_read(|machine| Content::of(&machine.state)).await;
    let content = Content { deltas, ..content? };
    let info = BackupInfo {
        cluster: member.cluster,
        member: member.id,
        members,
        last_included: EntryId::new(Term::new(node.term), Index::new(node.applied_index)),
    };
    let (chunks, written) = mpsc::channel(CHUNKS_MAX);
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let has_header = !matches!(format, Format::Etcd { is_requested: false, .. });
    let header = has_header.then(|| member.header(content.store.view().revision()));
    let compacted = content.store.view().status().compacted;
    let permit = Arc::new(permit);
    let contended = member.scans.clone().contended(permit.clone());
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(&content, info, format, chunks)
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::warn!(%error, "snapshot download aborted: the backup cannot be written");
        }
        drop(permit);
    });
    let member = member.clone();
    tokio::spawn(async move {
        let left = OnceLock::<AtomicU64>::new();
        let on_chunk = |bytes| left.get_or_init(AtomicU64::default).store(bytes, Ordering::Relaxed);
        tokio::select! {
            () = forward(written, sender, format, on_chunk, contended) => {}
            () = member.quota.until_loading(true) => {
                tracing::warn!("snapshot download aborted: this member installs a peer's snapshot");
            }
            () = overdue(&member, compacted, || Some(left.get()?.load(Ordering::Relaxed))) => {
                tracing::warn!(
                    "snapshot download aborted: the history that it retains exceeds the quota"
                );
            }
        }
    });
    Ok(Box::pin(stream::try_unfold(Some(receiver), move |receiver| async move {
        let Some(mut receiver) = receiver else { return Ok(None) };
        let Chunk { bytes: blob, remaining_bytes, is_last } =
            receiver.recv().await.ok_or(Error::SnapshotAborted)?;
        let response = SnapshotResponse { header, remaining_bytes, blob, version: version.into() };
        Ok(Some((response, (!is_last).then_some(receiver))))
    })))
}

fn write(
    content: &Content,
    info: BackupInfo,
    format: Format,
    chunks: mpsc::Sender<Chunk>,
) -> io::Result<()> {
    let writer = |left, left_min| ChunkWriter { chunks, bytes: BytesMut::new(), left, left_min };
    match format {
        // As in etcd, the SHA-256 is a separate chunk, and the remaining bytes exclude it.
        Format::Etcd { storage_version, .. } => {
            let export = Export::new(content, info, storage_version)?;
            let mut writer = writer(export.database_bytes(), 0);
            export.write_to(&mut writer)?;
            writer.send_chunk(true)
        }
        Format::Native => {
            backup::write(content, info, writer(content.bytes_estimate(), 1))?.send_chunk(true)
        }
    }
}

/// Forwards chunks until the backup is complete, or the client stalls or disconnects. Calls
/// `on_chunk` with the bytes that remain after each chunk.
async fn forward(
    mut written: mpsc::Receiver<Chunk>,
    sender: mpsc::Sender<Chunk>,
    format: Format,
    on_chunk: impl Fn(u64),
    contended: impl Future<Output = ()>,
) {
    let mut contended = pin!(contended);
    let has_heartbeats = matches!(format, Format::Etcd { is_requested: true, .. });
    // The size is unknown before the first chunk, and 0 would announce the end.
    let mut remaining_bytes = 1;
    loop {
        let chunk = match timeout(HEARTBEAT_INTERVAL, written.recv()).await {
            Ok(Some(chunk)) => {
                on_chunk(chunk.remaining_bytes);
                chunk
            }
            Ok(None) => return,
            Err(_) if has_heartbeats => {
                Chunk { bytes: Bytes::new(), remaining_bytes, is_last: false }
            }
            Err(_) => continue,
        };
        remaining_bytes = chunk.remaining_bytes;
        let stall = async {
            sleep(CONTENDED_STALL_MAX).await;
            timeout(STALL_MAX.saturating_sub(CONTENDED_STALL_MAX), &mut contended).await
        };
        tokio::select! {
            sent = sender.send(chunk) => if sent.is_err() { return },
            _ = stall => {
                tracing::warn!("snapshot download aborted: the client stopped reading");
                return;
            }
        }
    }
}

/// A chunk of the backup file.
struct Chunk {
    bytes: Bytes,
    remaining_bytes: u64,
    is_last: bool,
}

/// A writer that splits its input into chunks.
struct ChunkWriter {
    chunks: mpsc::Sender<Chunk>,
    bytes: BytesMut,
    /// The number of unsent bytes, which may be an estimate.
    left: u64,
    /// The lower bound of `left`. An estimate must not reach zero before the last chunk.
    left_min: u64,
}

impl ChunkWriter {
    /// Sends the buffered bytes as one chunk.
    fn send_chunk(&mut self, is_last: bool) -> io::Result<()> {
        self.left = self.left.saturating_sub(self.bytes.len() as u64).max(self.left_min);
        let remaining_bytes = if is_last { 0 } else { self.left };
        let chunk = Chunk { bytes: self.bytes.split().freeze(), remaining_bytes, is_last };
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
        if self.bytes.is_empty() { Ok(()) } else { self.send_chunk(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_export_is_not_silent_while_it_is_measured() {
        let ((_chunks, written), (sender, mut receiver)) = (mpsc::channel(1), mpsc::channel(1));
        let format = Format::Etcd { is_requested: true, storage_version: "" };
        tokio::spawn(forward(written, sender, format, drop, std::future::pending()));
        let chunk = timeout(STALL_MAX, receiver.recv()).await.unwrap().unwrap();
        assert_eq!((chunk.bytes.len(), chunk.remaining_bytes, chunk.is_last), (0, 1, false));
    }
}
