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

use self::hpack::{INVALID, Malformed, Table};
use crate::connections::Connection;

/// The length of the HTTP/2 connection preface.
const PREFACE_LEN: usize = 24;

/// The length of a frame header.
const FRAME_HEAD_LEN: usize = 9;

/// The length of the priority fields in a HEADERS frame.
const PRIORITY_LEN: usize = 5;

/// The longest payload that `h2` accepts.
const PAYLOAD_MAX: usize = 16 * 1024;

/// The maximum size of a header block. `h2` also closes the connection for a larger one.
const BLOCK_MAX: usize = 64 * 1024;

/// The size of each read while a header block is incomplete.
const READ_MAX: usize = 4 * 1024;

/// The size of a turn.
const TURN_BYTES: usize = 64 * 1024;

/// The minimum part of a turn that a frame uses.
const FRAME_BYTES_MIN: usize = 512;

/// The maximum number of frames in a turn.
pub(super) const TURN_FRAMES_MAX: usize = TURN_BYTES / FRAME_BYTES_MIN;

// The types of frames (RFC 9113, 6).
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;

// The flags of frames. `ACK` belongs to SETTINGS, and the others to header blocks.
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
pub(crate) struct Turn {
    bytes_left: Arc<AtomicUsize>,
}

impl Turn {
    /// Returns a turn that lasts until the first call of [`Self::begin`].
    fn unlimited() -> Self {
        Self { bytes_left: Arc::new(AtomicUsize::new(usize::MAX)) }
    }

    /// Begins the next turn.
    pub(crate) fn begin(&self) {
        self.bytes_left.store(TURN_BYTES, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.bytes_left.load(Ordering::Relaxed) == 0
    }

    /// Deducts a frame of `length` bytes from this turn.
    fn on_frame(&self, length: usize) {
        // Only the connection's task uses the counter, so the update need not be atomic.
        let cost = length.max(FRAME_BYTES_MIN);
        let bytes_left = self.bytes_left.load(Ordering::Relaxed);
        self.bytes_left.store(bytes_left.saturating_sub(cost), Ordering::Relaxed);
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
    retained: Vec<u8>,
    /// True if `retained` waits for the next turn, and not for more bytes.
    is_deferred: bool,
    turn: Turn,
    /// Filtered bytes to deliver to `h2`.
    filtered: Vec<u8>,
    /// The number of bytes of `filtered` that were already delivered.
    delivered: usize,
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
            retained: Vec::new(),
            is_deferred: false,
            turn: Turn::unlimited(),
            filtered: Vec::new(),
            delivered: 0,
            pending: None,
        }
    }

    /// Establishes `connection` once the client acknowledges the server's settings. `h2` does not
    /// report this end of the HTTP/2 handshake.
    pub(crate) fn establishing(self, connection: Arc<Connection>) -> Self {
        Self { pending: Some(connection), ..self }
    }

    /// Returns the handle that begins each turn. The time before the first has no limit.
    pub(crate) fn turn(&self) -> Turn {
        self.turn.clone()
    }

    /// Filters `bytes` within the buffer, and returns the length of the part that `h2` may read.
    /// Retains an incomplete header block, and the frames after the end of the turn.
    fn filter(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        // The bytes before `offset` are filtered. `end` moves down whenever a block shrinks.
        let mut offset = 0;
        let mut end = bytes.len();

        loop {
            let passing = self.passing.min(end - offset);
            self.passing -= passing;
            offset += passing;
            if offset == end {
                return Ok(offset);
            }

            // The rest begins with a frame, so a turn can end here.
            let rest = &mut bytes[offset..end];
            if self.turn.is_over() {
                self.retained = rest.to_vec();
                self.is_deferred = true;
                return Ok(offset);
            }
            self.maybe_establish(rest);

            match Unit::read(rest) {
                Unit::Other(length) => {
                    self.turn.on_frame(length);
                    self.passing = length;
                }
                Unit::Block(length) => {
                    self.turn.on_frame(length);
                    let filtered_length = self.replace_block(rest, length);
                    offset += filtered_length;
                    end -= length - filtered_length;
                }
                Unit::Partial => {
                    self.retain_partial(rest)?;
                    return Ok(offset);
                }
            }
        }
    }

    /// Establishes the connection if `bytes` begin with the acknowledgement of its settings.
    fn maybe_establish(&mut self, bytes: &[u8]) {
        let Some(connection) = &self.pending else { return };
        let Some(frame) = Frame::read(bytes) else { return };

        if frame.kind == SETTINGS && frame.has_flag(ACK) {
            connection.establish();
            self.pending = None;
        }
    }

    /// Filters the header block in the first `length` of `bytes`, and returns its new length. A
    /// block never grows. If it shrinks, the bytes after it move down to close the gap.
    fn replace_block(&mut self, bytes: &mut [u8], length: usize) -> usize {
        let Some(frames) = filter_block(&mut self.table, &bytes[..length]) else { return length };

        bytes[..frames.len()].copy_from_slice(&frames);
        bytes.copy_within(length.., frames.len());
        frames.len()
    }

    /// Keeps an incomplete unit until more bytes arrive. Fails if it is already too large.
    fn retain_partial(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > BLOCK_MAX {
            let error = "the request headers are too large";
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }

        self.retained.extend_from_slice(bytes);
        Ok(())
    }

    /// Moves as many filtered bytes to `buffer` as fit.
    fn deliver_filtered(&mut self, buffer: &mut ReadBuf<'_>) {
        let rest = &self.filtered[self.delivered..];
        let length = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..length]);
        self.delivered += length;

        // Free the buffer, so that an idle connection needs no memory for it.
        if self.delivered == self.filtered.len() {
            self.filtered = Vec::new();
            self.delivered = 0;
        }
    }
}

impl<S: AsyncRead + Unpin> AuthorityFilter<S> {
    /// Filters the retained bytes again, with more from the stream if they are incomplete. Stores
    /// the result in `filtered`. Fails if the stream ends within a unit.
    fn poll_filter_retained(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut storage = [0; READ_MAX];
        let mut more = ReadBuf::new(&mut storage);

        // Deferred frames may be complete, and the client may send nothing until they are answered.
        let was_deferred = mem::take(&mut self.is_deferred);
        if !was_deferred {
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut more))?;
            if more.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }

        let mut bytes = mem::take(&mut self.retained);
        bytes.extend_from_slice(more.filled());
        let length = self.filter(&mut bytes)?;
        bytes.truncate(length);

        self.filtered = bytes;
        self.delivered = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    /// Reads filtered frames. Earlier bytes come first: the filtered ones, then the retained ones,
    /// and only then new ones from the stream.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.delivered < this.filtered.len() {
                this.deliver_filtered(buffer);
                return Poll::Ready(Ok(()));
            }

            // The task only yields. The socket may never wake it for the next turn.
            if this.turn.is_over() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            if !this.retained.is_empty() {
                ready!(this.poll_filter_retained(context))?;
                continue;
            }

            // In the usual case, the bytes are filtered in the caller's buffer, without a copy.
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let arrived = &mut buffer.filled_mut()[start..];

            // The end of the stream passes unchanged.
            if arrived.is_empty() {
                return Poll::Ready(Ok(()));
            }

            let length = this.filter(arrived)?;
            buffer.set_filled(start + length);

            // If all bytes were retained, returning would signal the end of the stream.
            if length > 0 {
                return Poll::Ready(Ok(()));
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
    /// Identifies the unit with which `bytes` begin.
    fn read(bytes: &[u8]) -> Self {
        let Some(first) = Frame::read(bytes) else { return Self::Partial };

        // A frame that is too long also passes unchanged, because `h2` rejects it.
        if first.kind != HEADERS || first.payload_len() > PAYLOAD_MAX {
            return Self::Other(first.length);
        }

        let mut last = first;
        let mut length = first.length;
        loop {
            if bytes.len() < length {
                return Self::Partial;
            }
            if last.has_flag(END_HEADERS) {
                return Self::Block(length);
            }

            let Some(next) = Frame::read(&bytes[length..]) else { return Self::Partial };
            let continues_block = next.kind == CONTINUATION && next.stream == first.stream;
            if !continues_block || next.payload_len() > PAYLOAD_MAX {
                // `h2` closes the connection for this protocol error.
                return Self::Other(length);
            }

            last = next;
            length += next.length;
        }
    }
}

/// A frame header (RFC 9113, 4.1).
#[derive(Clone, Copy, Debug)]
struct Frame {
    /// The length of the frame, including the header.
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Frame {
    /// Parses the header with which `bytes` begin. Returns `None` if it is incomplete.
    fn read(bytes: &[u8]) -> Option<Self> {
        let head = *bytes.first_chunk::<FRAME_HEAD_LEN>()?;
        let [high, middle, low, kind, flags, stream @ ..] = head;

        let payload_len = (usize::from(high) << 16) | (usize::from(middle) << 8) | usize::from(low);
        Some(Self { length: FRAME_HEAD_LEN + payload_len, kind, flags, stream })
    }

    fn payload_len(self) -> usize {
        self.length - FRAME_HEAD_LEN
    }

    fn has_flag(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Writes a frame with this kind and stream. Its payload is the concatenation of `parts`.
    fn write(self, out: &mut Vec<u8>, flags: u8, parts: &[&[u8]]) {
        let payload = parts.concat();
        let length = u32::try_from(payload.len()).expect("a payload has at most 16 KiB");

        // The length has only three bytes.
        out.extend_from_slice(&length.to_be_bytes()[1..]);
        out.extend_from_slice(&[self.kind, flags]);
        out.extend_from_slice(&self.stream);
        out.extend(payload);
    }
}

/// The payload of a HEADERS frame, without its padding (RFC 9113, 6.2).
struct HeadersPayload<'a> {
    /// The priority fields, which are empty if the frame has none.
    priority: &'a [u8],
    /// The first part of the header block.
    fragment: &'a [u8],
}

impl<'a> HeadersPayload<'a> {
    /// Splits the `payload` of `frame`. Returns `None` if it is too short for the frame's flags.
    fn read(frame: Frame, mut payload: &'a [u8]) -> Option<Self> {
        if frame.has_flag(PADDED) {
            let (&padding, rest) = payload.split_first()?;
            let length = rest.len().checked_sub(usize::from(padding))?;
            payload = &rest[..length];
        }

        let priority_len = if frame.has_flag(PRIORITY) { PRIORITY_LEN } else { 0 };
        let (priority, fragment) = payload.split_at_checked(priority_len)?;
        Some(Self { priority, fragment })
    }
}

/// Filters the frames of a header block. Returns `None` if they need no change.
fn filter_block(table: &mut Table, frames: &[u8]) -> Option<Vec<u8>> {
    let first = Frame::read(frames)?;
    let continuations = &frames[first.length..];

    // If the padding is invalid, `h2` closes the connection.
    let payload = HeadersPayload::read(first, &frames[FRAME_HEAD_LEN..first.length])?;

    // A field can span frames, so a block of several frames must be joined first.
    let filtered = if continuations.is_empty() {
        table.filter(payload.fragment)
    } else {
        table.filter(&join_fragments(payload.fragment, continuations))
    };
    let block = match filtered {
        Ok(None) => return None,
        Ok(Some(block)) => block,
        // The table may now differ from the client's, so `h2` must close the connection.
        Err(Malformed) => INVALID.to_vec(),
    };

    let mut out = Vec::with_capacity(frames.len());
    write_block(&mut out, first, payload.priority, &block);
    Some(out)
}

/// Returns `first_fragment`, followed by the payloads of the frames in `continuations`.
fn join_fragments(first_fragment: &[u8], mut continuations: &[u8]) -> Vec<u8> {
    let mut block = first_fragment.to_vec();
    while let Some(frame) = Frame::read(continuations) {
        block.extend_from_slice(&continuations[FRAME_HEAD_LEN..frame.length]);
        continuations = &continuations[frame.length..];
    }
    block
}

/// Writes `block` as a frame like `headers`, and as many CONTINUATION frames as it needs.
fn write_block(out: &mut Vec<u8>, headers: Frame, priority: &[u8], block: &[u8]) {
    let end_flag = |rest: &[u8]| if rest.is_empty() { END_HEADERS } else { 0 };

    // The new frame has no padding, so it loses that flag.
    let kept_flags = headers.flags & (END_STREAM | PRIORITY);
    let (fragment, mut rest) = block.split_at(block.len().min(PAYLOAD_MAX - priority.len()));
    headers.write(out, kept_flags | end_flag(rest), &[priority, fragment]);

    let continuation = Frame { kind: CONTINUATION, ..headers };
    while !rest.is_empty() {
        let (fragment, after) = rest.split_at(rest.len().min(PAYLOAD_MAX));
        continuation.write(out, end_flag(after), &[fragment]);
        rest = after;
    }
}

#[cfg(test)]
mod tests;
