//! URLs, sockets, handshakes and streams.

pub(crate) mod connector;
#[cfg(not(feature = "tls"))]
pub(crate) mod disabled;
#[cfg(feature = "tls")]
pub(crate) mod explain;
#[cfg(feature = "tls")]
pub(crate) mod handshake;
pub(crate) mod limiter;
pub(crate) mod listener;
#[cfg(feature = "tls")]
pub(crate) mod p521;
#[cfg(feature = "tls")]
pub(crate) mod server_name;
#[cfg(feature = "tls")]
mod socket;
#[cfg(feature = "tls")]
pub(crate) mod stream;
pub(crate) mod url;

use std::io;
use std::os::fd::OwnedFd;

use tokio::net::{TcpStream, UnixStream};

/// The first byte of every TLS handshake.
pub const HANDSHAKE_RECORD: u8 = 22;

/// The ALPN name of HTTP/2.
pub(crate) const HTTP2: &[u8] = b"h2";
/// The ALPN name of HTTP/1.1.
pub(crate) const HTTP1: &[u8] = b"http/1.1";

/// The response to clear text at a TLS port.
const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n\
    this port requires TLS; use https://\n";

/// Moves a Unix socket into a `TcpStream`, whose reads and writes are the same system calls. All
/// connections thus have one type, which can peek, unlike `UnixStream`.
fn into_stream(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}

/// Implements `AsyncWrite` with the type's method `write_with`, which calls a closure with the
/// inner writer.
macro_rules! write_methods {
    () => {
        fn poll_write(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.get_mut().write_with(context, |io, context| io.poll_write(context, bytes))
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            parts: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.get_mut().write_with(context, |io, context| io.poll_write_vectored(context, parts))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.get_mut().write_with(context, |io, context| io.poll_flush(context))
        }

        fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.get_mut().write_with(context, |io, context| io.poll_shutdown(context))
        }
    };
}
use write_methods;
