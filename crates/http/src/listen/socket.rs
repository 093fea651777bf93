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
pub(super) struct Socket {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    stream: TcpStream,
    /// True if bytes were read since the last call of [`Socket::take_has_received`].
    has_received: AtomicBool,
    /// True if the last write had to wait for the client.
    is_blocked: AtomicBool,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        let shared = Shared {
            stream,
            has_received: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Returns true if bytes were read since the last call.
    pub(super) fn take_has_received(&self) -> bool {
        self.shared.has_received.swap(false, Ordering::Relaxed)
    }

    /// Returns true if the last write had to wait for the client.
    pub(super) fn is_blocked(&self) -> bool {
        self.shared.is_blocked.load(Ordering::Relaxed)
    }

    /// Waits until `count` unread bytes have arrived, and leaves them in the kernel. Fails if the
    /// client disconnects first.
    pub(super) async fn wait_for_bytes(&self, count: usize) -> io::Result<()> {
        let stream = &self.shared.stream;
        loop {
            let ready = stream.ready(Interest::READABLE).await?;

            // `WouldBlock` clears the readiness, so that the next round waits for more bytes.
            let checked = stream.try_io(Interest::READABLE, || {
                if ioctl_fionread(stream)? < count as u64 {
                    return Err(ErrorKind::WouldBlock.into());
                }
                Ok(())
            });

            let may_get_more = !ready.is_read_closed();
            if would_block(&checked) && may_get_more {
                continue;
            }
            return checked;
        }
    }

    /// Returns the next `N` bytes without consuming them.
    pub(super) async fn peek<const N: usize>(&self) -> io::Result<[u8; N]> {
        self.wait_for_bytes(N).await?;

        let mut bytes = [0; N];
        self.shared.stream.peek(&mut bytes).await?;
        Ok(bytes)
    }

    /// Waits until the client has closed the connection, or its host has failed.
    ///
    /// HTTP/1 has no PING. Also, hyper stops reading if any byte follows the current request, and
    /// then misses a disconnect. A long call, such as an idle watch, would then never end.
    pub(super) async fn disconnected(&self) {
        let stream = &self.shared.stream;

        let probes =
            TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_TIMEOUT);
        if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&probes) {
            tracing::debug!(%error, "failed to enable TCP keep-alive");
        }

        let mut is_open = true;
        while is_open {
            let ready = stream.ready(Interest::READABLE).await;
            is_open = ready.is_ok_and(|ready| !ready.is_read_closed());

            // The last pause lets hyper handle an ordinary disconnect.
            sleep(CHECK_PAUSE).await;
        }
    }

    /// Calls `send` once the socket is writable, and records whether it has to wait for the client.
    fn poll_send(
        &self,
        context: &mut Context<'_>,
        send: impl Fn(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let stream = &self.shared.stream;
        loop {
            // A blocked write clears the readiness, so the next round registers the waker here.
            ready!(stream.poll_write_ready(context))?;

            let sent = send(stream);
            let is_blocked = would_block(&sent);
            self.shared.is_blocked.store(is_blocked, Ordering::Relaxed);
            if !is_blocked {
                return Poll::Ready(sent);
            }
        }
    }
}

/// Returns true if an operation must be repeated once the socket is ready again.
fn would_block<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

impl AsyncRead for Socket {
    /// Reads the available bytes, and records for the keep-alive check that the client is active.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = &self.shared.stream;
        loop {
            ready!(stream.poll_read_ready(context))?;

            let mut is_short = false;
            let read = stream.try_io(Interest::READABLE, || {
                let count = stream.try_read_buf(buffer)?;
                self.shared.has_received.store(true, Ordering::Relaxed);

                // A short read has emptied the socket. `WouldBlock` clears its readiness, which
                // saves one system call for each request.
                is_short = count > 0 && buffer.remaining() > 0;
                if is_short { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });

            // A short read has succeeded, although it reported `WouldBlock`.
            if is_short {
                return Poll::Ready(Ok(()));
            }

            // After `WouldBlock`, the next iteration registers the waker.
            if !would_block(&read) {
                return Poll::Ready(read);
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
        Poll::Ready(SockRef::from(&self.shared.stream).shutdown(Shutdown::Write))
    }
}
