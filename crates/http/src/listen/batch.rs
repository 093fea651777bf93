//! The batching of an HTTP/2 connection's writes.
//!
//! `h2` flushes after each DATA frame of 256 bytes or more. Each response would thus need its own
//! system call and TLS record. This stream ignores those flushes, and the connection's task
//! flushes once at the end of its turn.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Stream;

/// The size limit of a batch. Between turns, only a blocked connection keeps a batch.
const BATCH_BYTES_MAX: usize = 32 * 1024;

/// A handle to a stream whose writes are batched.
#[derive(Clone)]
pub(super) struct Batched {
    state: Arc<Mutex<State>>,
}

impl Batched {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        let state = State { stream, batch: Vec::new(), defers_flushes: false };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Writes the batch. After the first call, only this method and a shutdown flush the stream.
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        state.defers_flushes = true;
        state.poll_flush(context)
    }
}

struct State {
    stream: Box<dyn Stream>,
    /// The bytes that were accepted, but not yet written to `stream`.
    batch: Vec<u8>,
    /// True once [`Batched::poll_send`] has taken over the flushes.
    defers_flushes: bool,
}

impl State {
    /// Writes the whole batch to the stream, and keeps its buffer for further writes.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.batch))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.batch.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the whole batch, and flushes the stream.
    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;

        // Free the buffer, so that an idle connection needs no memory for it.
        self.batch = Vec::new();
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl AsyncRead for Batched {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        Pin::new(&mut state.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Batched {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.lock();
        if state.batch.len() == BATCH_BYTES_MAX {
            ready!(state.poll_drain(context))?;
        }

        // One allocation of the full size serves all writes of this turn.
        let batch = &mut state.batch;
        let length_before = batch.len();
        batch.reserve_exact(BATCH_BYTES_MAX - length_before);

        for part in parts {
            let length = part.len().min(BATCH_BYTES_MAX - batch.len());
            batch.extend_from_slice(&part[..length]);
        }
        Poll::Ready(Ok(batch.len() - length_before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.defers_flushes {
            return Poll::Ready(Ok(()));
        }
        state.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        ready!(state.poll_flush(context))?;
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn writes_wait_for_the_end_of_the_turn_and_are_bounded() {
        let (near, mut far) = duplex(100);
        let mut batched = Batched::new(Box::new(near));
        poll_fn(|context| batched.poll_send(context)).await.unwrap();

        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(2 * BATCH_BYTES_MAX).collect();
        let taken = batched.write(&bytes).await.unwrap();
        batched.flush().await.unwrap();
        assert!(far.read_u8().now_or_never().is_none(), "the flush is deferred");
        assert!(batched.write(&bytes[taken..]).now_or_never().is_none(), "the batch is full");

        let mut received = Vec::new();
        let send = async {
            batched.write_all(&bytes[taken..]).await?;
            batched.shutdown().await
        };
        tokio::try_join!(send, far.read_to_end(&mut received)).unwrap();
        assert!(received == bytes);
    }
}
