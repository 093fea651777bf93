//! A client's socket, which the listener observes while TLS and hyper use it.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};

/// The pause between checks for a disconnect, since a socket with unread bytes is always ready.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// A handle to a socket, which closes when its last handle is dropped.
#[derive(Clone, Debug)]
pub(super) struct Socket(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    stream: TcpStream,
    has_received: AtomicBool,
    is_blocked: AtomicBool,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        let (has_received, is_blocked) = Default::default();
        Self(Arc::new(Shared { stream, has_received, is_blocked }))
    }

    /// Returns true if bytes were read since the last call.
    pub(super) fn take_has_received(&self) -> bool {
        self.0.has_received.swap(false, Ordering::Relaxed)
    }

    /// Returns true if the last write had to wait for the client.
    pub(super) fn is_blocked(&self) -> bool {
        self.0.is_blocked.load(Ordering::Relaxed)
    }

    /// Waits until `count` unread bytes have arrived, and leaves them in the kernel. Fails if the
    /// client disconnects first.
    pub(super) async fn wait_for_bytes(&self, count: usize) -> io::Result<()> {
        let check = || match ioctl_fionread(&self.0.stream)? < count as u64 {
            true => Err(ErrorKind::WouldBlock.into()),
            false => Ok(()),
        };
        loop {
            let ready = self.0.stream.ready(Interest::READABLE).await?;
            match self.0.stream.try_io(Interest::READABLE, check) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && !ready.is_read_closed() => {}
                checked => return checked,
            }
        }
    }

    /// Returns the next `N` bytes without consuming them.
    pub(super) async fn peek<const N: usize>(&self) -> io::Result<[u8; N]> {
        self.wait_for_bytes(N).await?;
        let mut bytes = [0; N];
        self.0.stream.peek(&mut bytes).await?;
        Ok(bytes)
    }

    /// Waits until the client has closed the connection, or its host has failed.
    ///
    /// HTTP/1 has no PING. Also, hyper stops reading if any byte follows the current request, and
    /// then misses a disconnect. A long call, such as an idle watch, would then never end.
    pub(super) async fn disconnected(&self) {
        let probes =
            TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_TIMEOUT);
        if let Err(error) = SockRef::from(&self.0.stream).set_tcp_keepalive(&probes) {
            tracing::debug!(%error, "failed to enable TCP keep-alive");
        }
        let mut is_open = true;
        while is_open {
            let ready = self.0.stream.ready(Interest::READABLE).await;
            is_open = ready.is_ok_and(|ready| !ready.is_read_closed());
            // The last pause lets hyper handle an ordinary disconnect.
            sleep(CHECK_PAUSE).await;
        }
    }

    fn poll_send(
        &self,
        context: &mut Context<'_>,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.stream.poll_write_ready(context))?;
            let sent = send(&self.0.stream);
            let is_blocked = sent.as_ref().is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
            self.0.is_blocked.store(is_blocked, Ordering::Relaxed);
            if !is_blocked {
                return Poll::Ready(sent);
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.stream.poll_read_ready(context))?;
            // A short read has emptied the socket. `WouldBlock` clears its readiness, which saves
            // one system call for each request.
            let mut is_short = false;
            let read = self.0.stream.try_io(Interest::READABLE, || {
                let count = self.0.stream.try_read_buf(buffer)?;
                self.0.has_received.store(true, Ordering::Relaxed);
                is_short = 0 < count && 0 < buffer.remaining();
                if is_short { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match read {
                Err(_) if is_short => return Poll::Ready(Ok(())),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, |stream| stream.try_write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, |stream| stream.try_write_vectored(parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(SockRef::from(&self.0.stream).shutdown(Shutdown::Write))
    }
}
