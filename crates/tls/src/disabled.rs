//! The types of TLS in a build without the feature `tls`. They have no values, so the code that
//! uses them needs no conditions of its own.

#![expect(missing_docs, reason = "no method can be called")]

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::TlsConfig;

/// Loaded TLS settings, which need the feature `tls`.
#[derive(Clone, Debug)]
pub struct Tls(Infallible);

#[doc(hidden)]
impl Tls {
    pub fn config(&self) -> &TlsConfig {
        match self.0 {}
    }

    /// Returns whether incoming connections need a certificate.
    pub fn requires_client_certificate(&self) -> bool {
        match self.0 {}
    }

    pub async fn accept<IO>(&self, _: IO) -> io::Result<TlsStream<IO>> {
        match self.0 {}
    }

    pub async fn connect<IO>(&self, _: &str, io: IO) -> io::Result<TlsStream<IO>> {
        self.accept(io).await
    }

    pub async fn connect_http1<IO>(&self, _: &str, io: IO) -> io::Result<TlsStream<IO>> {
        self.accept(io).await
    }
}

#[derive(Debug)]
pub struct Certificate(Infallible);

impl Certificate {
    pub fn member_name(&self) -> Option<&str> {
        match self.0 {}
    }

    pub fn hosts(&self) -> Vec<String> {
        match self.0 {}
    }

    pub fn is_valid_for(&self, _: &str) -> bool {
        match self.0 {}
    }
}

#[derive(Debug)]
pub struct TlsStream<IO>(Infallible, IO);

impl<IO> TlsStream<IO> {
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        match self.0 {}
    }
}

impl<IO> AsyncRead for TlsStream<IO> {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.0 {}
    }
}

impl<IO> AsyncWrite for TlsStream<IO> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        match self.0 {}
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0 {}
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.0 {}
    }
}
