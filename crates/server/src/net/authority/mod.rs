//! A filter for HTTP/2 requests whose `:authority` is not `host:port`.
//!
//! As `:authority`, etcd's clients may send `#initially=[http://10.0.0.1:2379]`, a list of
//! addresses, or an empty string. etcd ignores the value, but the `h2` crate resets the stream
//! before any service receives the request. This filter sits between the socket and `h2`, and
//! removes each `:authority` that `h2` would reject.
//!
//! Header blocks are compressed with a table that both sides maintain, so the filter must also
//! correct references into it: see [`Table`]. Unaffected frames are not copied. A malformed header
//! block closes the connection.
//!
//! The filter also divides the frames into [turns](Turn), because only it sees their boundaries.

mod hpack;

use std::io;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::hpack::{INVALID, Table};
use crate::limits::connections::Connection;

/// The length of the HTTP/2 connection preface.
const PREFACE_LEN: usize = 24;
/// The length of a frame header.
const FRAME_HEAD_LEN: usize = 9;
/// The longest payload that `h2` accepts.
const PAYLOAD_MAX: usize = 16 * 1024;
/// The maximum size of a header block. `h2` also closes the connection for a larger one.
const BLOCK_MAX: usize = 64 * 1024;
/// The size of each read while a header block is incomplete.
const READ_MAX: usize = 4 * 1024;

/// The size of a turn, and the minimum part of it that a frame uses.
const TURN_BYTES: usize = 64 * 1024;
const FRAME_BYTES_MIN: usize = 512;

/// The maximum number of frames in a turn.
pub(super) const TURN_FRAMES_MAX: usize = TURN_BYTES / FRAME_BYTES_MIN;

const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;

const ACK: u8 = 0x1;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The number of bytes that a connection may still receive before its task must yield.
///
/// `h2` queues all frames that have arrived before it reports the first, and its queues never
/// shrink. Between two turns, new streams are charged and their tasks empty the queues.
#[derive(Clone, Debug)]
pub(crate) struct Turn(Arc<AtomicUsize>);

impl Turn {
    pub(crate) fn begin(&self) {
        self.0.store(TURN_BYTES, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    fn on_frame(&self, length: usize) {
        let left = self.0.load(Ordering::Relaxed).saturating_sub(length.max(FRAME_BYTES_MIN));
        self.0.store(left, Ordering::Relaxed);
    }
}

/// An HTTP/2 connection without the `:authority` fields that `h2` rejects.
#[derive(Debug)]
pub(crate) struct AuthorityFilter<S> {
    stream: S,
    table: Table,
    /// The number of bytes to pass through unchanged before the next frame begins.
    passing: usize,
    /// The received part of an incomplete header block, or the frames for the next turn.
    partial: Vec<u8>,
    /// True if `partial` was retained because the turn was over.
    is_deferred: bool,
    turn: Turn,
    /// Filtered bytes to deliver to `h2`. The first `read` bytes were already delivered.
    filtered: Vec<u8>,
    read: usize,
    /// The connection, until the client has acknowledged the server's settings.
    pending: Option<Arc<Connection>>,
}

impl<S> AuthorityFilter<S> {
    /// Wraps a connection whose preface is still unread.
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            table: Table::default(),
            passing: PREFACE_LEN,
            partial: Vec::new(),
            is_deferred: false,
            turn: Turn(Arc::new(usize::MAX.into())),
            filtered: Vec::new(),
            read: 0,
            pending: None,
        }
    }

    /// Establishes `connection` once the client acknowledges the server's settings. hyper does not
    /// report this end of the HTTP/2 handshake.
    pub(crate) fn establishing(self, connection: Arc<Connection>) -> Self {
        Self { pending: Some(connection), ..self }
    }

    /// Returns the handle that begins each turn. The time before the first has no limit.
    pub(crate) fn turn(&self) -> Turn {
        self.turn.clone()
    }

    /// Filters `bytes` within the buffer and returns the new length. Retains an incomplete header
    /// block for the next call.
    fn filter(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let (mut at, mut end) = (0, bytes.len());
        while at < end {
            let passing = self.passing.min(end - at);
            at += passing;
            self.passing -= passing;
            if at == end {
                break;
            }
            if self.turn.is_over() {
                (self.partial, self.is_deferred) = (bytes[at..end].to_vec(), true);
                return Ok(at);
            }
            let is_ack = |frame: Frame| frame.kind == SETTINGS && frame.flags & ACK != 0;
            if let Some(connection) =
                self.pending.take_if(|_| Frame::read(&bytes[at..end]).is_some_and(is_ack))
            {
                connection.establish();
            }
            match Unit::read(&bytes[at..end]) {
                Unit::Other(length) => {
                    self.turn.on_frame(length);
                    self.passing = length;
                }
                Unit::Partial if end - at > BLOCK_MAX => {
                    let error = "the request headers are too large";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
                Unit::Partial => {
                    self.partial.extend_from_slice(&bytes[at..end]);
                    return Ok(at);
                }
                Unit::Block(length) => {
                    self.turn.on_frame(length);
                    let Some(block) = filter_block(&mut self.table, &bytes[at..at + length]) else {
                        at += length;
                        continue;
                    };
                    bytes[at..at + block.len()].copy_from_slice(&block);
                    bytes.copy_within(at + length..end, at + block.len());
                    at += block.len();
                    end -= length - block.len();
                }
            }
        }
        Ok(end)
    }
}

/// Returns true if the first bytes of an HTTP/2 connection include the start of a request.
pub(super) fn has_request(received: &[u8]) -> bool {
    let mut offset = PREFACE_LEN;
    while let Some(frame) = received.get(offset..).and_then(Frame::read) {
        if frame.kind == HEADERS {
            return true;
        }
        offset += frame.length;
    }
    false
}

/// The next unit in a client's byte stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    /// A complete header block, with the total length of its frames.
    Block(usize),
    /// An incomplete frame header or header block.
    Partial,
    /// Any other frame, with its length. Its payload may not have arrived yet.
    Other(usize),
}

impl Unit {
    fn read(bytes: &[u8]) -> Self {
        let Some(first) = Frame::read(bytes) else { return Self::Partial };
        if first.kind != HEADERS || first.payload_len() > PAYLOAD_MAX {
            return Self::Other(first.length);
        }
        let (mut frame, mut length) = (first, first.length);
        loop {
            if bytes.len() < length {
                return Self::Partial;
            }
            if frame.flags & END_HEADERS != 0 {
                return Self::Block(length);
            }
            let Some(next) = Frame::read(&bytes[length..]) else { return Self::Partial };
            let is_next = next.kind == CONTINUATION && next.stream == first.stream;
            if !is_next || next.payload_len() > PAYLOAD_MAX {
                // `h2` closes the connection for this protocol error.
                return Self::Other(length);
            }
            frame = next;
            length += next.length;
        }
    }
}

/// A frame header.
#[derive(Clone, Copy, Debug)]
struct Frame {
    /// The length of the frame, including the header.
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Frame {
    fn read(bytes: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, s1, s2, s3, s4] = bytes.first_chunk::<FRAME_HEAD_LEN>()?;
        let payload = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        Some(Self { length: FRAME_HEAD_LEN + payload, kind, flags, stream: [s1, s2, s3, s4] })
    }

    fn payload_len(self) -> usize {
        self.length - FRAME_HEAD_LEN
    }

    /// Writes a frame with this kind and stream.
    fn write(self, out: &mut Vec<u8>, flags: u8, payload: [&[u8]; 2]) {
        let length = payload[0].len() + payload[1].len();
        let length = u32::try_from(length).expect("a payload has at most 16 KiB").to_be_bytes();
        out.extend_from_slice(&length[1..]);
        out.extend_from_slice(&[self.kind, flags]);
        out.extend_from_slice(&self.stream);
        out.extend(payload.concat());
    }
}

/// Filters the frames of a header block. Returns `None` if they need no change.
fn filter_block(table: &mut Table, frames: &[u8]) -> Option<Vec<u8>> {
    let first = Frame::read(frames)?;
    let payload = &frames[FRAME_HEAD_LEN..first.length];
    // If the padding is invalid, `h2` closes the connection.
    let (priority, fragment) = fields(first.flags, payload)?;
    let filtered = if first.length == frames.len() {
        table.filter(fragment)
    } else {
        let mut block = fragment.to_vec();
        let mut rest = &frames[first.length..];
        while let Some(next) = Frame::read(rest) {
            block.extend_from_slice(&rest[FRAME_HEAD_LEN..next.length]);
            rest = &rest[next.length..];
        }
        table.filter(&block)
    };
    let block = match filtered {
        Ok(None) => return None,
        Ok(Some(block)) => block,
        Err(_) => INVALID.to_vec(),
    };
    let mut out = Vec::with_capacity(frames.len());
    let (chunk, mut rest) = block.split_at(block.len().min(PAYLOAD_MAX - priority.len()));
    let last = |rest: &[u8]| if rest.is_empty() { END_HEADERS } else { 0 };
    first.write(&mut out, first.flags & (END_STREAM | PRIORITY) | last(rest), [priority, chunk]);
    while !rest.is_empty() {
        let (chunk, after) = rest.split_at(rest.len().min(PAYLOAD_MAX));
        Frame { kind: CONTINUATION, ..first }.write(&mut out, last(after), [chunk, &[]]);
        rest = after;
    }
    Some(out)
}

/// Splits the payload of a HEADERS frame into its priority and its part of the header block.
fn fields(flags: u8, payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let payload = if flags & PADDED == 0 {
        payload
    } else {
        let (&padding, payload) = payload.split_first()?;
        &payload[..payload.len().checked_sub(usize::from(padding))?]
    };
    payload.split_at_checked(if flags & PRIORITY == 0 { 0 } else { 5 })
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.read < this.filtered.len() {
                let rest = &this.filtered[this.read..];
                let length = rest.len().min(buffer.remaining());
                buffer.put_slice(&rest[..length]);
                this.read += length;
                if this.read == this.filtered.len() {
                    (this.filtered, this.read) = (Vec::new(), 0);
                }
                return Poll::Ready(Ok(()));
            }
            if this.turn.is_over() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if this.partial.is_empty() {
                let start = buffer.filled().len();
                ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
                let arrived = &mut buffer.filled_mut()[start..];
                if arrived.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                let left = this.filter(arrived)?;
                buffer.set_filled(start + left);
                if left > 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let mut more = [0; READ_MAX];
                let mut more = ReadBuf::new(&mut more);
                if !mem::take(&mut this.is_deferred) {
                    ready!(Pin::new(&mut this.stream).poll_read(context, &mut more))?;
                    if more.filled().is_empty() {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                }
                let mut bytes = mem::take(&mut this.partial);
                bytes.extend_from_slice(more.filled());
                let left = this.filter(&mut bytes)?;
                bytes.truncate(left);
                (this.filtered, this.read) = (bytes, 0);
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
