//! Outgoing connections for tonic and hyper.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{future, io};

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_tls::{Certificate, TLS_REQUIRED, Tls, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tower::Service;

use crate::Address;
use crate::unix::into_stream;

/// A connector that uses TLS for `https://` URLs, and clear text for all others.
#[derive(Clone, Debug)]
pub struct Connector {
    tcp: HttpConnector,
    /// The Unix socket that replaces the host and port of each URL.
    path: Option<Arc<str>>,
    tls: Option<Tls>,
    protocol: Protocol,
    failure: Failure,
}

/// The version of HTTP that a handshake offers.
#[derive(Clone, Copy, Debug)]
enum Protocol {
    Http1,
    Http2,
}

impl Connector {
    /// Creates a connector for HTTP/2. Without `tls`, it refuses `https://` URLs.
    pub fn new(tls: Option<Tls>) -> Self {
        Self::with_tcp(HttpConnector::new(), tls)
    }

    /// Creates a connector with the socket options of `tcp`.
    pub fn with_tcp(mut tcp: HttpConnector, tls: Option<Tls>) -> Self {
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        Self { tcp, path: None, tls, protocol: Protocol::Http2, failure: Failure::default() }
    }

    /// Connects to `address` if it is a Unix socket. Requests then use [`crate::Url::http_url`].
    #[must_use]
    pub fn at(self, address: Address<'_>) -> Self {
        match address {
            Address::Tcp(..) => self,
            Address::Unix(path) => Self { path: Some(path.into()), ..self },
        }
    }

    /// Makes handshakes offer HTTP/1.1 instead of HTTP/2.
    #[must_use]
    pub fn http1(self) -> Self {
        Self { protocol: Protocol::Http1, ..self }
    }

    /// Returns and clears the last refusal on a connection of this connector or its clones.
    /// A refusal can arrive after the handshake, and HTTP/2 may then only report a closed
    /// connection.
    pub fn take_failure(&self) -> Option<String> {
        self.failure.take()
    }

    /// Opens a connection.
    pub async fn connect(&self, uri: Uri) -> io::Result<Connection> {
        let stream = self.open(uri).await.inspect_err(|error| self.failure.record(error))?;
        Ok(Connection { stream, failure: self.failure.clone(), has_read: false })
    }

    async fn open(&self, uri: Uri) -> io::Result<Stream> {
        let socket = self.open_socket(uri.clone()).await?;
        if uri.scheme_str() != Some("https") {
            return Ok(Stream::Clear(socket));
        }

        let tls = self.tls.as_ref().ok_or_else(|| {
            refusal("the URL has https://, but TLS is not configured; set the TLS files")
        })?;
        let host = uri.host().unwrap_or_default();
        let stream = match self.protocol {
            Protocol::Http1 => tls.connect_http1(host, socket).await?,
            Protocol::Http2 => tls.connect(host, socket).await?,
        };
        Ok(Stream::Tls(stream))
    }

    async fn open_socket(&self, uri: Uri) -> io::Result<TcpStream> {
        if let Some(path) = &self.path {
            return into_stream(UnixStream::connect(&**path).await?);
        }

        let mut tcp = self.tcp.clone();
        future::poll_fn(|context| tcp.poll_ready(context)).await.map_err(io::Error::other)?;

        let error = match tcp.call(uri).await {
            Ok(stream) => return Ok(stream.into_inner()),
            Err(error) => error,
        };

        // The error of hyper hides the kind and the text of its cause.
        match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) => Err(io::Error::new(cause.kind(), cause.to_string())),
            None => Err(io::Error::other(error)),
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(uri).await.map(TokioIo::new) })
    }
}

/// Returns the error of a refused connection, with the kind that [`Tls`] gives to its refusals.
fn refusal(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The last refusal since a server last answered on a new connection.
#[derive(Clone, Debug, Default)]
struct Failure(Arc<Mutex<Option<String>>>);

impl Failure {
    fn take(&self) -> Option<String> {
        self.0.lock().take()
    }

    /// Remembers an error if it is a refusal, and not a failure of the network.
    fn record(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            *self.0.lock() = Some(error.to_string());
        }
    }
}

/// An outgoing connection, with or without TLS.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    failure: Failure,
    has_read: bool,
}

#[derive(Debug)]
enum Stream {
    Clear(TcpStream),
    Tls(TlsStream<TcpStream>),
}

impl Connection {
    /// Returns the server's certificate, if it was verified.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        match &self.stream {
            Stream::Clear(_) => None,
            Stream::Tls(stream) => stream.certificate(),
        }
    }

    /// Checks the server's first bytes, which begin at `start`, for its refusal of clear text.
    fn check_first_read(&self, target: &mut ReadBuf<'_>, start: usize) -> io::Result<()> {
        if &target.filled()[start..] == TLS_REQUIRED {
            target.set_filled(start);
            return Err(refusal("the server requires TLS; use https://"));
        }

        // The server has accepted this connection, so an earlier refusal is obsolete.
        self.failure.take();
        Ok(())
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        let writer: &mut (dyn AsyncWrite + Unpin) = match &mut self.stream {
            Stream::Clear(stream) => stream,
            Stream::Tls(stream) => stream,
        };
        Pin::new(writer)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        target: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = target.filled().len();
        let mut result = ready!(match &mut this.stream {
            Stream::Clear(stream) => Pin::new(stream).poll_read(context, target),
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, target),
        });

        if !this.has_read {
            this.has_read = true;
            result = result.and_then(|()| this.check_first_read(target, start));
        }

        if let Err(error) = &result {
            this.failure.record(error);
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tls::TlsConfig;
    use quorate_tls::pki::LIFETIME;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn clear_text_at_a_tls_port_is_explained() {
        let folder = tempfile::tempdir().unwrap();
        let config = TlsConfig::self_signed(&folder, &["127.0.0.1"], LIFETIME).unwrap();
        let tls = Tls::load(config).unwrap();

        let connector = Connector::new(None);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());

        let mut clear = connector.connect(url.parse().unwrap()).await.unwrap();
        clear.write_all(b"PRI * HTTP/2.0").await.unwrap();
        let read = async move { clear.read(&mut [0; 512]).await.unwrap_err() };
        let (accepted, _) = tokio::join!(tls.accept(listener.accept().await.unwrap().0), read);
        assert!(accepted.unwrap_err().to_string().contains("clear text"));
        assert!(connector.take_failure().unwrap().contains("https://"));
    }
}
