//! Connections on Unix sockets.

use std::io;
use std::os::fd::OwnedFd;

use tokio::net::{TcpStream, UnixStream};

/// Moves a Unix socket into a `TcpStream`, whose reads and writes are the same system calls. All
/// connections thus have one type, which can peek, unlike `UnixStream`.
pub(crate) fn into_stream(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}
