//! Handshakes, and the streams that they establish.

pub(crate) mod explain;
pub(crate) mod handshake;
pub(crate) mod server_name;
mod socket;
pub(crate) mod stream;

/// The ALPN name of HTTP/2.
pub(crate) const HTTP2: &[u8] = b"h2";
/// The ALPN name of HTTP/1.1.
pub(crate) const HTTP1: &[u8] = b"http/1.1";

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
