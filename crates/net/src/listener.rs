//! Listening sockets, for TCP and for Unix sockets.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, fs};

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::Address;
use crate::unix::into_stream;

/// The length of the queue of connections that wait to be accepted. The kernel lowers it to
/// `net.core.somaxconn`. If the queue is full, a new client loses at least a second.
const BACKLOG: i32 = 65_535;

/// The number of connections that this process has accepted on Unix sockets.
static UNIX_CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// A bound socket. Dropping its last clone closes it, and removes the file of a Unix socket.
#[derive(Clone, Debug)]
pub struct Listener(Arc<Bound>);

#[derive(Debug)]
struct Bound {
    socket: Socket,
    file: Option<SocketFile>,
}

/// The file of a Unix socket.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Listener {
    /// Listens at an address. If a running process has it, the error has the kind
    /// [`ErrorKind::AddrInUse`].
    pub fn bind(address: Address<'_>) -> io::Result<Self> {
        let bound = match address {
            Address::Tcp(host, port) => Bound { socket: bind_tcp(host, port)?, file: None },
            Address::Unix(path) => bind_unix(path)?,
        };
        Ok(Self(Arc::new(bound)))
    }

    /// Returns the address with its actual port, or `None` for a Unix socket.
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        self.0.socket.local_addr().ok()?.as_socket()
    }

    /// Registers the socket with the current runtime.
    pub fn incoming(self) -> io::Result<Incoming> {
        self.0.socket.set_nonblocking(true)?;
        let socket = OwnedFd::from(self.0.socket.try_clone()?);

        let socket = match self.0.file {
            None => Registered::Tcp(TcpListener::from_std(socket.into())?),
            Some(_) => Registered::Unix(UnixListener::from_std(socket.into())?),
        };
        Ok(Incoming { socket, _listener: self })
    }
}

impl From<std::net::TcpListener> for Listener {
    fn from(listener: std::net::TcpListener) -> Self {
        Self(Arc::new(Bound { socket: listener.into(), file: None }))
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        // Another process may have replaced the file.
        if let Some(SocketFile { path, inode }) = &self.file
            && fs::symlink_metadata(path).is_ok_and(|found| found.ino() == *inode)
        {
            fs::remove_file(path).ok();
        }
    }
}

/// The connections of a [`Listener`].
#[derive(Debug)]
pub struct Incoming {
    socket: Registered,
    /// A handle that keeps the file of a Unix socket.
    _listener: Listener,
}

#[derive(Debug)]
enum Registered {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Incoming {
    /// Accepts a connection. On a Unix socket, the stream has no addresses and no TCP options.
    pub async fn accept(&self) -> io::Result<(TcpStream, RemoteAddress)> {
        match &self.socket {
            Registered::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;

                // If the connection has already failed, its first read reports that.
                stream.set_nodelay(true).ok();

                // A socket for both families reports IPv4 callers with mapped addresses.
                let address = SocketAddr::new(address.ip().to_canonical(), address.port());
                Ok((stream, RemoteAddress::Tcp(address)))
            }
            Registered::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let stream = into_stream(stream)?;

                let number = UNIX_CONNECTIONS.fetch_add(1, Ordering::Relaxed) + 1;
                Ok((stream, RemoteAddress::Unix(number)))
            }
        }
    }
}

/// The other end of an accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemoteAddress {
    /// The caller's address and port.
    Tcp(SocketAddr),
    /// The connection's number in this process, because the caller has no address.
    Unix(u64),
}

impl RemoteAddress {
    /// Returns the host for limits. All callers on Unix sockets share the unspecified address.
    pub fn ip(self) -> IpAddr {
        match self {
            Self::Tcp(address) => address.ip(),
            Self::Unix(_) => Ipv4Addr::UNSPECIFIED.into(),
        }
    }
}

impl fmt::Display for RemoteAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(formatter),
            Self::Unix(number) => write!(formatter, "unix:{number}"),
        }
    }
}

/// Listens on a host and port. If the host resolves to several addresses, IPv4 is preferred,
/// because clients expect to reach "localhost" at 127.0.0.1.
fn bind_tcp(host: &str, port: u16) -> io::Result<Socket> {
    let mut addresses: Vec<_> = format!("{host}:{port}").to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);

    // As in etcd, 0.0.0.0 includes IPv6 if the host supports it.
    if let [address] = addresses[..]
        && address.ip().is_unspecified()
    {
        addresses.insert(0, (Ipv6Addr::UNSPECIFIED, port).into());
    }

    let mut failure = ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match listen(&address.into()) {
            Ok(socket) => return Ok(socket),
            // If the port is in use, another address would divide the clients between two servers.
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(error),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Listens at a path. Replaces a socket that nobody serves, or an empty file.
fn bind_unix(path: &str) -> io::Result<Bound> {
    let address = SockAddr::unix(path)?;

    if let Ok(found) = fs::symlink_metadata(path) {
        let is_empty_file = found.is_file() && found.len() == 0;
        if found.file_type().is_socket() {
            check_abandoned(&address)?;
        } else if !is_empty_file {
            return Err(io::Error::other("the path exists, and is not a socket"));
        }
        fs::remove_file(path)?;
    }

    let socket = listen(&address)?;
    let file = SocketFile { path: path.into(), inode: fs::symlink_metadata(path)?.ino() };
    Ok(Bound { socket, file: Some(file) })
}

/// Fails if a process still listens at a Unix socket.
fn check_abandoned(address: &SockAddr) -> io::Result<()> {
    // A blocking probe would hang if the listener's queue is full.
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;

    match probe.connect(address) {
        Ok(()) => Err(ErrorKind::AddrInUse.into()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::AddrInUse.into()),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Err(error) => Err(error),
    }
}

fn listen(address: &SockAddr) -> io::Result<Socket> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }

    socket.set_reuse_address(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn only_a_stale_socket_or_an_empty_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let bind = || Listener::bind(Address::Unix(path.to_str().unwrap()));

        drop(UnixListener::bind(&path).unwrap());
        let first = bind().unwrap();
        assert_eq!(bind().unwrap_err().kind(), ErrorKind::AddrInUse);
        UnixStream::connect(&path).expect("the refused attempt has left the file");

        fs::remove_file(&path).unwrap();
        fs::write(&path, "data").unwrap();
        drop(first);
        assert!(bind().unwrap_err().to_string().contains("is not a socket"));
        assert_eq!(fs::read(&path).unwrap(), b"data");

        fs::write(&path, "").unwrap();
        drop(bind().unwrap());
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn each_connection_to_a_unix_socket_has_its_own_address() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let listener = Listener::bind(Address::Unix(path.to_str().unwrap())).unwrap();
        let _callers = [(); 2].map(|()| UnixStream::connect(&path).unwrap());
        let incoming = listener.incoming().unwrap();

        let (_, first) = incoming.accept().await.unwrap();
        let (_, second) = incoming.accept().await.unwrap();
        assert_ne!(first, second);
    }
}
