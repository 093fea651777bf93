//! The bound on each read of an HTTP/1 connection.
//!
//! hyper doubles its buffer whenever a read fills it, and keeps that buffer while the connection is
//! idle. After one large upload, a connection would hold more than twice the memory of its slot.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, Take};

/// The size limit of one read, which never fills a buffer of 16 KiB.
const READ_BYTES_MAX: u64 = 16 * 1024 - 1;

/// A stream whose reads have at most [`READ_BYTES_MAX`] bytes.
pub(super) struct ShortReads<S>(Take<S>);

impl<S: AsyncRead + Unpin> ShortReads<S> {
    pub(super) fn new(stream: S) -> Self {
        Self(stream.take(READ_BYTES_MAX))
    }

    fn stream(&mut self) -> Pin<&mut S> {
        Pin::new(self.0.get_mut())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ShortReads<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.set_limit(READ_BYTES_MAX);
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ShortReads<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.get_ref().is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_read_is_short_and_the_stream_continues_after_it() {
        let mut stream = ShortReads::new(tokio::io::repeat(7));
        let mut buffer = vec![0; 64 * 1024];

        for _ in 0..3 {
            assert_eq!(stream.read(&mut buffer).await.unwrap() as u64, READ_BYTES_MAX);
        }
    }
}
