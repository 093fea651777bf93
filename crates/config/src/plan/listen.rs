//! Parsing of URL lists, and binding of their ports.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result};
use quorate_server::{ClientListener, Scope, check_url};
use quorate_tls::{Address, Listener, Url, is_tls_url};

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
        let (kind, parts) = match url.starts_with("unix") {
            true => ("socket", "the path"),
            false => ("port", "host and port"),
        };
        if cause.kind() != ErrorKind::AddrInUse {
            return write!(f, "{flag} {url}: cannot listen there: {cause}; check {parts}");
        }
        write!(
            f,
            "{flag} {url}: the {kind} is already in use; stop the process that uses it (another \
             member?), or choose another {kind}"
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
    urls.iter().try_for_each(|url| check_url(url).map(drop)).context(flag)?;
    Ok(urls)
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
        && is_tls_url(first) == is_tls_url(second)
        && !addresses(first).is_disjoint(&addresses(second))
}

fn resolve(url: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(address_of(url).to_socket_addrs()?.collect())
}

/// Returns the first IP address in `urls` that other hosts can reach.
pub(super) fn routable_address(urls: &[String]) -> Option<IpAddr> {
    let mut addresses = urls.iter().filter_map(|url| match Url::parse(url).ok()? {
        url @ Url { address: Address::Tcp(..), .. } => url.host().parse::<IpAddr>().ok(),
        Url { address: Address::Unix(_), .. } => None,
    });
    addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
}

/// Binds the socket of a URL.
pub(super) fn bind(flag: &'static str, url: &str) -> Result<Listener, BindError> {
    let bound = Url::parse(url).map_err(io::Error::other).and_then(|it| Listener::bind(it.address));
    bound.map_err(|cause| BindError { flag, url: url.to_owned(), cause })
}

/// Binds the client URLs of one flag. URLs that differ only in their scheme share a socket.
pub(super) fn bind_clients(
    flag: &'static str,
    urls: &[String],
    scope: Scope,
) -> Result<Vec<ClientListener>, BindError> {
    let mut listeners = Vec::new();
    let mut rest: Vec<_> = urls.iter().collect();
    while let Some(&first) = rest.first() {
        let address = |url| Url::parse(url).map(|url| url.address);
        let shared: Vec<_> = rest.extract_if(.., |url| address(*url) == address(first)).collect();
        listeners.push(ClientListener {
            socket: bind(flag, first)?,
            scope,
            accepts_tls: shared.iter().any(|url| is_tls_url(url)),
            accepts_clear_text: shared.iter().any(|url| !is_tls_url(url)),
        });
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", taken.local_addr().unwrap().port());
        let error = bind("--listen-peer-urls", &url).unwrap_err().to_string();
        assert!(error.contains(&url) && error.contains("the port is already in use"), "{error}");
    }
}
