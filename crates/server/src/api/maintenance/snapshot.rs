//! Streaming a backup to a client.
//!
//! A blocking thread writes the backup, and a task forwards the chunks as the client reads them.
//! Memory use therefore stays low even for a slow client. However, compaction cannot free data that
//! the backup needs, so a download that stalls is aborted ([`slow_clients`]). So is a download
//! that is too slow while the writes of a full cluster wait for it (`member/space`).

use std::io::{self, Write};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use quorate_auth::Access;
use quorate_backup::etcd::Export;
use quorate_backup::{BackupInfo, Content};
use quorate_http::budget::Charge;
use quorate_http::slow_clients::{self, Delay, Holder};
use quorate_proto::etcdserverpb::{Member as MemberRecord, ResponseHeader, SnapshotResponse};
use quorate_raft::{EntryId, Index, Term};
use quorate_store::{LostValue, Reader};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::api::Responses;
use crate::common::Error;
use crate::member::space::readers::overdue;
use crate::member::{Call, LocalMember};

/// The size of a chunk.
const CHUNK_BYTES: usize = 64 * 1024;

/// The capacity, in chunks, of the channels into and out of the forwarding task.
const CHUNKS_MAX: usize = 2;

/// The longest silence in a stream with heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The number of lost values that an error names, and the length of each name.
const NAMES_MAX: usize = 8;
const NAME_CHARS_MAX: usize = 200;

/// The file format of a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Etcd {
        /// True for quorate's clients, which receive headers. An export pauses to measure and
        /// sort, so they also receive empty chunks, which prevent a timeout.
        is_requested: bool,
        storage_version: &'static str,
    },
    Native {
        /// True if the backup omits the unreadable values, instead of failing.
        allows_partial: bool,
    },
}

impl Format {
    /// Returns the version that each response names.
    fn version(self) -> &'static str {
        match self {
            Self::Etcd { storage_version, .. } => storage_version,
            Self::Native { .. } => quorate_backup::WRITTEN_BY,
        }
    }

    fn has_header(self) -> bool {
        match self {
            Self::Etcd { is_requested, .. } => is_requested,
            Self::Native { .. } => true,
        }
    }

    fn has_heartbeats(self) -> bool {
        matches!(self, Self::Etcd { is_requested: true, .. })
    }
}

/// Streams a backup of the local state. As in etcd, this needs no quorum. After a restart, however,
/// the member must first catch up, or the backup could lack committed data.
pub(crate) async fn stream(
    call: &Call,
    format: Format,
) -> Result<Responses<SnapshotResponse>, Error> {
    let member = &call.member;
    let permit = member.resources.scans.permit().await;
    call.catch_up().await?;
    let members = member.members().await?;
    call.authorize_read(Access::Admin).await?;

    if member.node.status().leader.is_none() {
        tracing::warn!("sending a snapshot without a leader; it may lack the latest writes");
    }
    let chunks = start(member, members, format, permit).await?;

    // The caller may lose its role during the download, so each chunk is checked again.
    let call = call.detach();
    Ok(Box::pin(chunks.map(move |chunk| {
        call.caller.check(&call.member, Access::Admin)?;
        chunk
    })))
}

/// Starts a backup of the applied state. Holds `permit` until the backup is written and forwarded.
async fn start(
    member: &Arc<LocalMember>,
    members: Vec<MemberRecord>,
    format: Format,
    permit: Charge,
) -> Result<Responses<SnapshotResponse>, Error> {
    // Read the applied index first, so that the data covers at least that index.
    let node = member.node.status();
    let info = BackupInfo {
        cluster: member.identity.cluster,
        member: member.identity.id,
        members,
        last_included: EntryId::new(Term::new(node.term), Index::new(node.applied_index)),
    };
    let content = capture(member, format).await?;

    let revision = content.store.view().revision();
    let compacted = content.store.view().status().compacted;
    let header = if format.has_header() { Some(member.header(revision)) } else { None };

    // The chunks pass from the writer's thread through the download's task to the response. Either
    // of the two may end last, so they share the permit.
    let permit = Arc::new(permit);
    let download = Download { member: member.clone(), format, compacted, permit: permit.clone() };
    let written = spawn_writer(content, info, format, permit);

    let (sender, forwarded) = mpsc::channel(CHUNKS_MAX);
    tokio::spawn(download.run(written, sender));

    Ok(responses(member.data.reader.clone(), forwarded, header, format.version()))
}

/// Captures the applied state without copying it.
async fn capture(member: &LocalMember, format: Format) -> Result<Content, Error> {
    // Only the native format can copy the deltas of a checkpoint.
    let deltas = match format {
        Format::Etcd { .. } => None,
        Format::Native { .. } => Some(member.node.deltas().await?),
    };

    // Read between two commands, so that the store and the topics reflect the same log index.
    let mut content = member.node.stale_read(|machine| Content::of(&machine.state)).await?;
    if let Format::Native { allows_partial: true } = format {
        content.store = content.store.omitting_lost_values();
    }

    Ok(Content { deltas, ..content })
}

/// Writes a backup on a blocking thread, and returns its chunks. Dropping them stops the thread.
fn spawn_writer(
    content: Content,
    info: BackupInfo,
    format: Format,
    permit: Arc<Charge>,
) -> mpsc::Receiver<Chunk> {
    let (chunks, written) = mpsc::channel(CHUNKS_MAX);

    tokio::task::spawn_blocking(move || {
        let result = write(&content, info, format, chunks);

        // A broken pipe only means that the download has already ended.
        if let Err(error) = result
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            tracing::warn!(%error, "snapshot download aborted: the snapshot cannot be written");
        }

        // The thread holds the permit, because the scan may outlast the download.
        drop(permit);
    });

    written
}

/// Writes a backup to `chunks`. Blocks while the channel is full.
fn write(
    content: &Content,
    info: BackupInfo,
    format: Format,
    chunks: mpsc::Sender<Chunk>,
) -> io::Result<()> {
    match format {
        Format::Etcd { storage_version, .. } => {
            // As in etcd, the SHA-256 is a separate chunk, and the remaining bytes exclude it.
            let export = Export::new(content, info, storage_version)?;
            let mut writer = ChunkWriter::with_size(chunks, export.database_bytes());
            export.write_to(&mut writer)?;
            writer.send_chunk(true)
        }
        Format::Native { .. } => {
            let writer = ChunkWriter::with_estimate(chunks, content.bytes_estimate());
            let mut writer = quorate_backup::write(content, info, writer)?;
            writer.send_chunk(true)
        }
    }
}

/// Converts chunks to responses. The stream fails if the channel closes before the last chunk.
fn responses(
    reader: Reader,
    chunks: mpsc::Receiver<Chunk>,
    header: Option<ResponseHeader>,
    version: &'static str,
) -> Responses<SnapshotResponse> {
    Box::pin(stream::try_unfold(Some((chunks, reader)), move |state| async move {
        let Some((mut chunks, reader)) = state else { return Ok(None) };

        let Some(Chunk { bytes: blob, remaining_bytes, is_last }) = chunks.recv().await else {
            return Err(cause_of_abort(reader).await);
        };
        let response = SnapshotResponse { header, remaining_bytes, blob, version: version.into() };

        let rest = if is_last { None } else { Some((chunks, reader)) };
        Ok(Some((response, rest)))
    }))
}

/// Returns the error for a backup that has ended early. A failed read marks its file as damaged.
async fn cause_of_abort(reader: Reader) -> Error {
    if reader.files_status().damaged_files == 0 {
        return Error::SnapshotAborted;
    }

    // The member's own list appears only after an attempt at a repair.
    let search = tokio::task::spawn_blocking(move || reader.view().find_lost_in_damaged_files());
    Error::SnapshotUnreadable(describe_lost(&search.await.unwrap_or_default()))
}

/// Names the first few lost values. The text travels in a header, which clients limit to 8 KiB.
fn describe_lost(lost: &[LostValue]) -> String {
    if lost.is_empty() {
        return "it is readable again, so a retry may succeed".to_owned();
    }

    let shorten = |value: &LostValue| format!("{:.NAME_CHARS_MAX$}", value.to_string());
    let names: Vec<_> = lost.iter().take(NAMES_MAX).map(shorten).collect();
    let listed = names.join(" ");
    match lost.len() - names.len() {
        0 => listed,
        others => format!("{listed}, and {others} more in the member's log"),
    }
}

/// The task between the writer and the client. Unlike the response's stream, it also runs while the
/// client does not read, so it can abort the download.
struct Download {
    member: Arc<LocalMember>,
    format: Format,
    /// The compacted revision of the backup, from which it retains the history.
    compacted: i64,
    permit: Arc<Charge>,
}

impl Download {
    /// Forwards the chunks, unless the member needs the memory that the backup retains.
    async fn run(self, written: mpsc::Receiver<Chunk>, sender: mpsc::Sender<Chunk>) {
        let Self { member, format, compacted, permit } = self;
        let contended = member.resources.scans.clone().contended(permit);

        // The number of remaining bytes is unknown until the first chunk is written.
        let remaining = OnceLock::<AtomicU64>::new();
        let on_chunk =
            |bytes| remaining.get_or_init(AtomicU64::default).store(bytes, Ordering::Relaxed);
        let remaining_bytes = || remaining.get().map(|bytes| bytes.load(Ordering::Relaxed));

        tokio::select! {
            () = forward(written, sender, format, on_chunk, contended) => {}
            () = member.data.until_loading(true) => {
                tracing::warn!("snapshot download aborted: this member is installing a checkpoint");
            }
            () = overdue(&member, compacted, remaining_bytes) => {
                tracing::warn!(
                    "snapshot download aborted: the history that it retains exceeds the quota \
                     or the member's memory"
                );
            }
        }
    }
}

/// Forwards chunks until the backup is complete, or the client stalls or disconnects. Calls
/// `on_chunk` with the bytes that remain after each chunk. `contended` must complete once another
/// scan waits for the permit.
async fn forward(
    mut written: mpsc::Receiver<Chunk>,
    sender: mpsc::Sender<Chunk>,
    format: Format,
    on_chunk: impl Fn(u64),
    contended: impl Future<Output = ()>,
) {
    let mut contended = pin!(contended);

    // The size is unknown before the first chunk, and 0 would announce the end.
    let mut remaining_bytes = 1;

    loop {
        let chunk = match timeout(HEARTBEAT_INTERVAL, written.recv()).await {
            Ok(Some(chunk)) => {
                remaining_bytes = chunk.remaining_bytes;
                on_chunk(remaining_bytes);
                chunk
            }
            // The writer has finished or failed.
            Ok(None) => return,
            // The writer is slow. An empty chunk shows the client that the download is alive.
            Err(_) if format.has_heartbeats() => {
                Chunk { bytes: Bytes::new(), remaining_bytes, is_last: false }
            }
            Err(_) => continue,
        };

        // Each chunk is progress, so the delay begins at zero.
        let stall = slow_clients::overdue(Holder::Download, Delay::default(), &mut contended);

        tokio::select! {
            sent = sender.send(chunk) => {
                let has_client_left = sent.is_err();
                if has_client_left {
                    return;
                }
            }
            () = stall => {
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
    /// Creates a writer whose chunks count down from exactly `size` bytes.
    fn with_size(chunks: mpsc::Sender<Chunk>, size: u64) -> Self {
        Self { chunks, bytes: BytesMut::new(), left: size, left_min: 0 }
    }

    /// Creates a writer whose chunks count down from about `estimate` bytes.
    fn with_estimate(chunks: mpsc::Sender<Chunk>, estimate: u64) -> Self {
        Self { chunks, bytes: BytesMut::new(), left: estimate, left_min: 1 }
    }

    /// Sends the buffered bytes as one chunk. Fails with a broken pipe if the download has ended.
    fn send_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let bytes = self.bytes.split().freeze();
        self.left = self.left.saturating_sub(bytes.len() as u64).max(self.left_min);
        let remaining_bytes = if is_last { 0 } else { self.left };

        let sent = self.chunks.blocking_send(Chunk { bytes, remaining_bytes, is_last });
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full buffer is sent only once more bytes follow, because it may be the last chunk.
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
        let (_chunks, written) = mpsc::channel(1);
        let (sender, mut receiver) = mpsc::channel(1);
        let format = Format::Etcd { is_requested: true, storage_version: "" };
        tokio::spawn(forward(written, sender, format, drop, std::future::pending()));

        let chunk = timeout(Duration::from_mins(1), receiver.recv()).await.unwrap().unwrap();
        assert_eq!((chunk.bytes.len(), chunk.remaining_bytes, chunk.is_last), (0, 1, false));
    }
}
