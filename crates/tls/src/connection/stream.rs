//! An established TLS connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, future, io};

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::HTTP2;
use super::explain::explain_io;
use super::socket::Socket;
use crate::error::refusal;
use crate::session::Session;
use crate::{Certificate, Tls};

pub(super) type Inner<IO> = tokio_rustls::TlsStream<Socket<IO>>;

/// An encrypted connection for HTTP.
///
/// If the other side's certificate is revoked, all reads and writes fail, including pending ones.
/// If its CA is removed, they fail five seconds later.
pub struct TlsStream<IO> {
    pub(super) inner: Box<Inner<IO>>,
    pub(super) session: Arc<Session>,
    /// A handle that keeps the reloading thread alive.
    pub(super) _tls: Tls,
}

impl<IO> TlsStream<IO> {
    /// Returns the other side's certificate, if it was verified.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        self.session.chain.first().cloned()
    }

    /// Returns whether both sides chose HTTP/2 in the handshake.
    pub fn is_http2(&self) -> bool {
        let (_, connection) = self.inner.get_ref();
        connection.alpn_protocol() == Some(HTTP2)
    }

    /// Returns a future that completes if the connection depends on a CA that is being replaced.
    /// The owner should then complete the running requests, and move to a new connection.
    pub fn outdated(&self) -> impl Future<Output = ()> + Send + 'static + use<IO> {
        let mut receiver = self.session.is_outdated.subscribe();
        async move {
            let has_ended = receiver.wait_for(|is_outdated| *is_outdated).await.is_err();
            if has_ended {
                // A connection that has ended never becomes outdated.
                future::pending::<()>().await;
            }
        }
    }
}

impl<IO: Unpin> TlsStream<IO> {
    fn write_with<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut Inner<IO>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Self { inner, session, .. } = self;
        while_open(session, &session.writer, context, |context| write(Pin::new(inner), context))
    }
}

/// Polls an operation, unless the session is closed.
fn while_open<T>(
    session: &Session,
    waker: &AtomicWaker,
    context: &mut Context<'_>,
    operation: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    if session.close_reason.get().is_none() {
        if let Poll::Ready(result) = operation(context) {
            return Poll::Ready(result.map_err(|error| explain_io(error, session.remote.name())));
        }
        waker.register(context.waker());
    }

    // The second look catches a close that came before the waker was registered.
    match session.close_reason.get() {
        Some(reason) => Poll::Ready(Err(refusal(reason))),
        None => Poll::Pending,
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        target: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { inner, session, .. } = self.get_mut();
        let read = |context: &mut Context<'_>| Pin::new(inner).poll_read(context, target);

        while_open(session, &session.reader, context, read).map(|result| match result {
            // Many programs close without a TLS alert. HTTP detects truncated messages by itself.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            result => result,
        })
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<IO> {
    super::write_methods!();
}

impl<IO> fmt::Debug for TlsStream<IO> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("TlsStream").field(&self.certificate()).finish()
    }
}
