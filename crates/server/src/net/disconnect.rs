//! The detection of HTTP/1 clients that disappear during a long call, such as an idle watch.
//!
//! HTTP/1 has no PING. Also, hyper stops reading the socket if any byte follows the current
//! request, and then misses a disconnect. The call would keep its connection forever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::listen::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};

/// The pause between checks, since a socket with unread bytes is always ready.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Waits until the client has closed the connection, or its host has failed.
pub(super) async fn wait(stream: &TcpStream) {
    let probes = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_TIMEOUT);
    if let Err(error) = SockRef::from(stream).set_tcp_keepalive(&probes) {
        tracing::debug!(%error, "failed to enable TCP keep-alive");
    }
    let mut is_open = true;
    while is_open {
        is_open = stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed());
        // The last pause lets hyper handle an ordinary disconnect.
        sleep(CHECK_PAUSE).await;
    }
}

/// A reader that shares its socket with [`wait`].
pub(super) struct SharedReader<'s>(pub(super) &'s TcpStream);

impl AsyncRead for SharedReader<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(context))?;
            match self.0.try_read_buf(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }
}
