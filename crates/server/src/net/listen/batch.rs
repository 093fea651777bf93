//! The batching of an HTTP/2 connection's writes.
//!
//! `h2` flushes after each DATA frame of 256 bytes or more. Each response would thus need its own
//! system call and TLS record. This stream ignores those flushes, and the connection's task
//! flushes once at the end of its turn.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Stream;

/// The size limit of a batch. Between turns, only a blocked connection keeps a batch.
const BATCH_BYTES_MAX: usize = 32 * 1024;

/// A handle to a stream whose writes are batched.
#[derive(Clone)]
pub(super) struct Batched(Arc<Mutex<State>>);

struct State {
    stream: Box<dyn Stream>,
    batch: Vec<u8>,
    /// True once [`Batched::poll_send`] has taken over the flushes.
    defers: bool,
}

impl Batched {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self(Arc::new(Mutex::new(State { stream, batch: Vec::new(), defers: false })))
    }

    /// Writes the batch. After the first call, only this method and a shutdown flush the stream.
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        state.defers = true;
        state.poll_flush(context)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.batch))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(self.batch.drain(..count)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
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
        Pin::new(&mut self.state().stream).poll_read(context, buffer)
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
        let mut state = self.state();
        if state.batch.len() == BATCH_BYTES_MAX {
            ready!(state.poll_drain(context))?;
        }
        let (before, batch) = (state.batch.len(), &mut state.batch);
        batch.reserve_exact(BATCH_BYTES_MAX - before);
        for part in parts {
            batch.extend_from_slice(&part[..part.len().min(BATCH_BYTES_MAX - batch.len())]);
        }
        Poll::Ready(Ok(batch.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        if state.defers { Poll::Ready(Ok(())) } else { state.poll_flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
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
        let bytes = Vec::from_iter((0..=u8::MAX).cycle().take(2 * BATCH_BYTES_MAX));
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
