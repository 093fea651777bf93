//! Handshakes, limited in time and size.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::explain::{explain, explain_io};
use super::socket::Socket;
use super::stream::Inner;
use super::{HTTP1, HTTP2};
use crate::error::refusal;
use crate::files::Contents;
use crate::tls::State;
use crate::trust::{Remote, parse_chain};
use crate::{Error, HANDSHAKE_RECORD, TLS_REQUIRED, Tls, TlsStream};

/// The limit on the encrypted bytes that wait for a caller that is not reading.
const SEND_BYTES_MAX: usize = 36 * 1024;

/// The time limit of a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that a refused client has to read the reason.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The bytes that are discarded during that time.
const LINGER_BYTES_MAX: u64 = 256 << 10;

#[doc(hidden)]
impl Tls {
    /// Performs the server's handshake. If either side refuses the other, the error has the kind
    /// [`ErrorKind::InvalidData`].
    pub async fn accept<IO>(&self, mut io: IO) -> io::Result<TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let first_byte = timeout_at(deadline, io.read_u8()).await.map_err(|_| timed_out())??;

        // The box keeps this future small while the client is silent.
        Box::pin(self.accept_after(first_byte, io, deadline)).await
    }

    /// Performs the client's handshake for HTTP/2. In TLS 1.3, the server verifies the client
    /// afterwards, so its refusal is the error of the first read.
    pub async fn connect<IO>(&self, host: &str, io: IO) -> io::Result<TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        self.connect_for(HTTP2, host, io).await
    }

    /// Performs the client's handshake for HTTP/1.1, like [`Self::connect`].
    pub async fn connect_http1<IO>(&self, host: &str, io: IO) -> io::Result<TlsStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        self.connect_for(HTTP1, host, io).await
    }

    /// Verifies the chain in a PEM file, as a handshake verifies that of a client.
    pub fn verify_client(&self, file: &Path) -> Result<(), Error> {
        let chain = Contents::read(file).certificates()?;
        let chain: Vec<_> = chain.into_iter().map(Arc::new).collect();

        let trust = self.0.state().material.trust.clone();
        let verified = trust.verify(&chain, Remote::Client, UnixTime::now());
        verified.map_err(|error| Error::file(file, explain(&error, "client")))
    }

    /// Performs the client's handshake, and offers the ALPN name `protocol`.
    async fn connect_for<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        protocol: &[u8],
        host: &str,
        io: IO,
    ) -> io::Result<TlsStream<IO>> {
        let state = self.0.state();
        let handshake = TlsConnector::from(Arc::new(state.client_for(host)))
            .with_alpn(vec![protocol.to_vec()])
            .connect(state.server_name_for(host), Socket::new(io, Vec::new()));

        match timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake)).await.map_err(|_| timed_out())? {
            Ok(stream) => self.open(stream.into(), state, Remote::Server),
            Err(error) if is_closed(&error) => Err(io::Error::new(
                error.kind(),
                "the server closed the connection in the TLS handshake; check that it uses TLS",
            )),
            Err(error) => Err(explain_io(error, Remote::Server.name())),
        }
    }

    /// Continues the server's handshake after the client's first byte.
    async fn accept_after<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        first_byte: u8,
        io: IO,
        deadline: Instant,
    ) -> io::Result<TlsStream<IO>> {
        if first_byte != HANDSHAKE_RECORD {
            linger(io, TLS_REQUIRED).await;
            return Err(refusal("the client sent clear text to a TLS port; it must use https://"));
        }

        let state = self.0.state();
        let config = state.server.clone().ok_or_else(|| {
            refusal("a TLS server needs a certificate; set a certificate file and a key file")
        })?;

        // The first byte belongs to the handshake, so the socket returns it once more.
        let socket = Socket::accepted(io, vec![first_byte]);
        let handshake = TlsAcceptor::from(config)
            .accept_with(socket, |connection| connection.set_buffer_limit(Some(SEND_BYTES_MAX)));

        // `into_fallible` returns the socket after a failure. It lingers, because a reset of the
        // connection could hide the alert from the client.
        match timeout_at(deadline, handshake.into_fallible()).await.map_err(|_| timed_out())? {
            Ok(stream) => self.open(stream.into(), state, Remote::Client),
            Err((error, socket)) => {
                // rustls has already sent its alert.
                linger(socket.io, &[]).await;
                Err(explain_io(error, Remote::Client.name()))
            }
        }
    }

    /// Registers a connection whose handshake with `state` is complete, so that reloads reach it.
    fn open<IO>(
        &self,
        mut inner: Inner<IO>,
        state: Arc<State>,
        remote: Remote,
    ) -> io::Result<TlsStream<IO>> {
        let refused = |error| refusal(explain(&error, remote.name()));
        let (socket, connection) = inner.get_mut();
        socket.finish_handshake();

        // A certificate that was not verified identifies nobody.
        let is_verified = remote == Remote::Client || !self.config().insecure_skip_verify;
        let chain = match connection.peer_certificates() {
            Some(chain) if is_verified => parse_chain(chain).map_err(refused)?,
            Some(_) | None => Vec::new(),
        };

        // The other side may have stalled the handshake until after a reload.
        if self.0.state().material.trust.is_revoked(&chain) {
            return Err(refused(rustls::CertificateError::Revoked.into()));
        }

        let session = self.0.sessions.add(state, remote, chain);
        Ok(TlsStream { inner: Box::new(inner), session, _tls: self.clone() })
    }
}

/// Sends `response`, and waits until the client closes the connection. Closing a socket with unread
/// bytes would reset the connection, and the client could lose the reason for its refusal.
async fn linger(mut io: impl AsyncRead + AsyncWrite + Unpin, response: &[u8]) {
    let drain = async {
        io.write_all(response).await?;
        io.shutdown().await?;
        copy(&mut io.take(LINGER_BYTES_MAX), &mut sink()).await
    };

    // The caller reports the original error.
    drop(timeout(LINGER_TIMEOUT, drain).await);
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

fn timed_out() -> io::Error {
    let text = format!("the TLS handshake did not complete within {HANDSHAKE_TIMEOUT:?}");
    io::Error::new(ErrorKind::TimedOut, text)
}
