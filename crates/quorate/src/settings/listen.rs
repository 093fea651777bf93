//! Parsing of URL lists, and binding of their ports.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

use anyhow::{Context, Result};
use quorate_server::check_url;
use socket2::{Domain, Socket, Type};

/// The length of the queue of connections that wait to be accepted. The kernel lowers it to
/// `net.core.somaxconn`. If the queue is full, a new client loses at least a second.
const BACKLOG: i32 = 65_535;

/// A port that cannot be bound.
#[derive(Debug)]
pub struct BindError {
    flag: &'static str,
    /// The URL of the listener.
    pub url: String,
    /// The error of the operating system.
    pub cause: io::Error,
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { flag, url, cause } = self;
        if cause.kind() != ErrorKind::AddrInUse {
            return write!(f, "{flag} {url}: cannot listen there: {cause}; check host and port");
        }
        write!(
            f,
            "{flag} {url}: the port is already in use; stop the process that uses it (another \
             member?), or choose another port"
        )
    }
}

impl std::error::Error for BindError {}

/// Splits a comma-separated list of URLs and removes trailing slashes and duplicates.
fn urls(list: &str) -> Vec<String> {
    let urls = list.split(',').map(|url| url.trim().trim_end_matches('/'));
    let mut seen = BTreeSet::new();
    urls.filter(|url| !url.is_empty() && seen.insert(*url)).map(str::to_owned).collect()
}

/// Splits and validates the URLs of a flag.
pub(super) fn checked_urls(flag: &'static str, list: Option<&str>) -> Result<Vec<String>> {
    let urls = urls(list.unwrap_or_default());
    urls.iter().try_for_each(|url| check_url(url)).context(flag)?;
    Ok(urls)
}

pub(super) fn is_https(url: &str) -> bool {
    url.starts_with("https://")
}

/// Returns a URL without its scheme.
pub fn address_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns true if two URLs have the same scheme, and resolve to a common address.
pub(super) fn is_same_address(first: &str, second: &str) -> bool {
    let addresses = |url| BTreeSet::from_iter(resolve(url).unwrap_or_default());
    let is_same_port = first.rsplit(':').next() == second.rsplit(':').next();
    is_same_port
        && is_https(first) == is_https(second)
        && !addresses(first).is_disjoint(&addresses(second))
}

fn resolve(url: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(address_of(url).to_socket_addrs()?.collect())
}

/// Binds the port of a valid URL.
pub(super) fn bind(flag: &'static str, url: &str) -> Result<TcpListener, BindError> {
    listen(url).map_err(|cause| BindError { flag, url: url.to_owned(), cause })
}

/// Listens on the host and port of a URL. If the host resolves to several addresses, IPv4 is
/// preferred, because clients expect to reach "localhost" at 127.0.0.1.
fn listen(url: &str) -> io::Result<TcpListener> {
    let mut addresses = resolve(url)?;
    addresses.sort_by_key(SocketAddr::is_ipv6);
    // As in etcd, 0.0.0.0 includes IPv6 if the host supports it.
    if let [address] = addresses[..]
        && address.ip().is_unspecified()
    {
        addresses.insert(0, (Ipv6Addr::UNSPECIFIED, address.port()).into());
    }
    let mut failure = ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match listen_at(address) {
            // If the port is in use, another address would divide the clients between two servers.
            Err(error) if error.kind() != ErrorKind::AddrInUse => failure = error,
            result => return result,
        }
    }
    Err(failure)
}

fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", taken.local_addr().unwrap().port());
        let error = bind("--listen-peer-urls", &url).unwrap_err().to_string();
        assert!(error.contains(&url) && error.contains("the port is already in use"), "{error}");
    }
}
