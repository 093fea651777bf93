//! The layer between rustls and the network.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::server_name::Records;
use crate::error::refusal;

/// The bytes that the other side may send during a handshake. Usual handshakes need 3 to 10 KiB.
const HANDSHAKE_BYTES_MAX: usize = 32 << 10;

const READ_AHEAD_BYTES: usize = 64 << 10;

/// A connection that limits the size of the handshake, and reads ahead afterwards.
///
/// rustls reads 4 KiB at a time. If such a read was full, the next one uses a larger buffer, which
/// saves system calls. An idle connection has no buffer.
pub(super) struct Socket<IO> {
    pub(super) io: IO,
    /// The remaining bytes for the handshake, until it is complete.
    handshake_bytes: Option<usize>,
    /// The filter for the server name, during a server's handshake.
    records: Option<Records>,
    /// The bytes that were read ahead.
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that rustls has received.
    consumed: usize,
    /// True if the last read suggests that more bytes are waiting.
    is_busy: bool,
}

impl<IO> Socket<IO> {
    /// Removes the limit and the filter of the handshake.
    pub(super) fn finish_handshake(&mut self) {
        self.handshake_bytes = None;
        self.records = None;
    }
}

impl<IO: Unpin> Socket<IO> {
    /// Wraps a connection from which the bytes in `buffer` were already read.
    pub(super) fn new(io: IO, buffer: Vec<u8>) -> Self {
        let handshake_bytes = Some(HANDSHAKE_BYTES_MAX);
        Self { io, handshake_bytes, records: None, buffer, consumed: 0, is_busy: false }
    }

    /// Wraps an incoming connection, like [`Self::new`].
    pub(super) fn accepted(io: IO, mut buffer: Vec<u8>) -> Self {
        let mut records = Records::default();
        records.swap(&mut buffer);
        Self { records: Some(records), ..Self::new(io, buffer) }
    }

    fn write_with<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut IO>, &mut Context<'_>) -> T,
    ) -> T {
        write(Pin::new(&mut self.io), context)
    }
}

impl<IO: AsyncRead + Unpin> Socket<IO> {
    /// Reads into `target` without a buffer. All reads of a handshake take this way.
    fn poll_read_directly(
        &mut self,
        context: &mut Context<'_>,
        target: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.handshake_bytes == Some(0) {
            let reason = "the TLS handshake is too large; use a shorter certificate chain";
            return Poll::Ready(Err(refusal(reason)));
        }

        let start = target.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, target))?;
        let received = &mut target.filled_mut()[start..];

        // During a server's handshake, this filter hides the server name from rustls.
        if let Some(records) = &mut self.records {
            records.swap(received);
        }

        // A handshake has a limit. Afterwards, a full read suggests that more bytes are waiting.
        match &mut self.handshake_bytes {
            Some(remaining) => *remaining = remaining.saturating_sub(received.len()),
            None => self.is_busy = target.remaining() == 0,
        }
        Poll::Ready(Ok(()))
    }

    /// Reads into a new buffer. The connection stays busy if more than `wanted` bytes arrive.
    fn poll_read_ahead(
        &mut self,
        context: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<io::Result<()>> {
        // If this read is pending, the connection is idle, and the next one allocates nothing.
        self.is_busy = false;

        let mut buffer = Vec::with_capacity(READ_AHEAD_BYTES);
        ready!(pin!(self.io.read_buf(&mut buffer)).poll(context))?;

        self.is_busy = buffer.len() > wanted;
        self.buffer = buffer;
        Poll::Ready(Ok(()))
    }

    /// Moves bytes from the buffer to `target`, and frees the buffer after its last byte.
    fn copy_buffered(&mut self, target: &mut ReadBuf<'_>) {
        let end = self.buffer.len().min(self.consumed + target.remaining());
        target.put_slice(&self.buffer[self.consumed..end]);
        self.consumed = end;

        if self.consumed == self.buffer.len() {
            self.buffer = Vec::new();
            self.consumed = 0;
        }
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Socket<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        target: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffer.is_empty() {
            if !this.is_busy {
                return this.poll_read_directly(context, target);
            }
            ready!(this.poll_read_ahead(context, target.remaining()))?;
        }

        this.copy_buffered(target);
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Socket<IO> {
    super::write_methods!();
}
