//! Parsing of URL lists, and binding of their ports.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use quorate_backup::initial_cluster::check_url;
use quorate_net::{Address, Listener, Url, is_tls_url};
use quorate_server::{ClientListener, Scope};

use crate::settings::local_url;
use crate::{Problem, Problems, Settings};

/// A port that cannot be bound.
#[derive(Debug)]
pub struct BindError {
    /// The setting with the URL, as the user wrote it.
    label: String,
    /// The URL of the listener.
    pub url: String,
    /// The error of the operating system.
    pub cause: io::Error,
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { label, url, cause } = self;
        let is_unix = url.starts_with("unix");

        if cause.kind() != ErrorKind::AddrInUse {
            let parts = if is_unix { "the path" } else { "host and port" };
            return write!(f, "{label} {url}: cannot listen there: {cause}; check {parts}");
        }

        let kind = if is_unix { "socket" } else { "port" };
        write!(
            f,
            "{label} {url}: the {kind} is already in use; stop the process that uses it (another \
             member?), or choose another {kind}"
        )
    }
}

impl std::error::Error for BindError {}

/// The valid URLs on which a member listens, and those that it advertises to clients.
pub(super) struct Urls {
    pub(super) client: Vec<String>,
    pub(super) peer: Vec<String>,
    pub(super) http: Vec<String>,
    pub(super) metrics: Vec<String>,
    pub(super) advertised_client: Vec<String>,
}

impl Urls {
    /// Checks each list. Returns `None` if one of them is faulty.
    pub(super) fn check(settings: &Settings, problems: &mut Problems) -> Option<Self> {
        let scheme = if settings.certs.is_some() { "https" } else { "http" };
        let default_client = local_url(scheme, Settings::CLIENT_PORT_DEFAULT);
        let default_peer = local_url(scheme, Settings::PEER_PORT_DEFAULT);

        let client = settings.listen_client_urls.as_deref().unwrap_or(&default_client);
        let client = problems.check(required_urls("listen-client-urls", client));

        let peer = match (&settings.listen_peer_urls, &settings.listen_peer_urls_default) {
            (Some(list), _) => required_urls("listen-peer-urls", list),
            (None, Some(list)) => required_urls("listen-peer-urls-default", list),
            (None, None) => Ok(vec![default_peer]),
        };
        let peer = problems.check(peer);

        let http = settings.listen_client_http_urls.as_deref().unwrap_or_default();
        let http = problems.check(checked_urls("listen-client-http-urls", http));

        let metrics = settings.listen_metrics_urls.as_deref().unwrap_or_default();
        let metrics = problems.check(checked_urls("listen-metrics-urls", metrics));

        let advertised_client = match &settings.advertise_client_urls {
            Some(list) => problems.check(checked_urls("advertise-client-urls", list)),
            None => client.clone(),
        };

        // A fault ends the function only here, so that one run reports the problems of all lists.
        Some(Self {
            client: client?,
            peer: peer?,
            http: http?,
            metrics: metrics?,
            advertised_client: advertised_client?,
        })
    }

    /// Returns the client URLs that serve more than metrics and probes.
    pub(super) fn data(&self) -> Vec<String> {
        [self.client.as_slice(), &self.http].concat()
    }
}

/// Returns whether the operator has named a peer URL, and so expects peers.
///
/// Such a member listens even while it is alone. It may be a founder that has lost its disk, and
/// only a call from its cluster keeps it from founding a second one.
pub(super) fn expects_peers(settings: &Settings) -> bool {
    settings.listen_peer_urls.is_some()
        || settings.initial_advertise_peer_urls.is_some()
        || settings.initial_cluster.is_some()
        || settings.join.is_some()
}

/// Splits and validates a comma-separated list. Removes trailing slashes and duplicates.
pub(super) fn checked_urls(setting: &str, list: &str) -> Result<Vec<String>, Problem> {
    let mut urls = Vec::new();
    let mut seen = BTreeSet::new();

    for item in list.split(',') {
        let url = item.trim().trim_end_matches('/');
        let is_new = seen.insert(url);
        if url.is_empty() || !is_new {
            continue;
        }

        if let Err(error) = check_url(url) {
            return Err(Problem::from_error(error).at_flag(setting));
        }
        urls.push(url.to_owned());
    }

    Ok(urls)
}

/// Validates a list like [`checked_urls`], and rejects an empty one.
pub(super) fn required_urls(setting: &str, list: &str) -> Result<Vec<String>, Problem> {
    let urls = checked_urls(setting, list)?;
    if urls.is_empty() {
        return Err(Problem::new(setting, format!("--{setting} is empty"), "set at least one URL"));
    }
    Ok(urls)
}

/// Returns a URL without its scheme.
pub fn address_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns whether two URLs have the same scheme, and resolve to a common address.
pub(super) fn is_same_address(first: &str, second: &str) -> bool {
    // These comparisons come first, because resolving a name can take long.
    let is_same_port = first.rsplit(':').next() == second.rsplit(':').next();
    if !is_same_port || is_tls_url(first) != is_tls_url(second) {
        return false;
    }

    !resolve(first).is_disjoint(&resolve(second))
}

/// Returns the addresses of a URL. A name that cannot be resolved has none.
fn resolve(url: &str) -> BTreeSet<SocketAddr> {
    address_of(url).to_socket_addrs().into_iter().flatten().collect()
}

/// Returns the first IP address in `urls` that other hosts can reach.
pub(super) fn routable_address(urls: &[String]) -> Option<IpAddr> {
    let mut addresses = urls.iter().filter_map(|url| ip_address(url));
    addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
}

/// Returns whether only this host can reach a URL.
pub(super) fn is_loopback(url: &str) -> bool {
    let is_localhost = address_of(url).starts_with("localhost:");
    is_localhost || url.starts_with("unix") || ip_address(url).is_some_and(|ip| ip.is_loopback())
}

/// Returns the host of a URL, if it is an IP address.
fn ip_address(url: &str) -> Option<IpAddr> {
    let url = Url::parse(url).ok()?;
    match url.address {
        Address::Tcp(..) => url.host().parse().ok(),
        Address::Unix(_) => None,
    }
}

/// Binds the socket of a URL.
pub(super) fn bind(label: &str, url: &str) -> Result<Listener, BindError> {
    let parsed = Url::parse(url).map_err(io::Error::other);
    let bound = parsed.and_then(|parsed| Listener::bind(parsed.address));
    bound.map_err(|cause| BindError { label: label.to_owned(), url: url.to_owned(), cause })
}

/// Binds the client URLs of one flag. URLs that differ only in their scheme share a socket.
pub(super) fn bind_clients(
    label: &str,
    urls: &[String],
    scope: Scope,
) -> Result<Vec<ClientListener>, BindError> {
    let address = |url| Url::parse(url).map(|url| url.address);

    let mut listeners = Vec::new();
    let mut unbound: Vec<_> = urls.iter().map(String::as_str).collect();
    while let Some(&first) = unbound.first() {
        let same_address: Vec<_> =
            unbound.extract_if(.., |url| address(*url) == address(first)).collect();

        listeners.push(ClientListener {
            socket: bind(label, first)?,
            scope,
            accepts_tls: same_address.iter().any(|url| is_tls_url(url)),
            accepts_clear_text: same_address.iter().any(|url| !is_tls_url(url)),
        });
    }

    Ok(listeners)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_peers_listens_only_if_it_has_a_peer_url() {
        const IMAGE: &str = "QUORATE_LISTEN_PEER_URLS_DEFAULT=http://0.0.0.0:2380";
        const CLUSTER: &str = "--initial-cluster default=http://localhost:2380";
        const ADVERTISED: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://n1:2380";

        for (line, url, listens_without_peers) in [
            ("quorate serve".to_owned(), "http://localhost:2380", false),
            (format!("quorate serve {CLUSTER}"), "http://localhost:2380", true),
            (format!("{IMAGE} quorate serve"), "http://0.0.0.0:2380", false),
            (format!("{IMAGE} etcd --name n1"), "http://0.0.0.0:2380", false),
            (format!("{IMAGE} {ADVERTISED} quorate serve"), "http://0.0.0.0:2380", true),
            (format!("{IMAGE} etcd --listen-peer-urls http://n1:1"), "http://n1:1", true),
        ] {
            let plan = crate::sources::tests::run(&line).unwrap().plan().unwrap();
            assert_eq!(plan.peer_urls, [url], "{line}");
            assert_eq!(plan.config.node.listens_without_peers, listens_without_peers, "{line}");
        }
    }

    #[test]
    fn a_port_in_use_is_named() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://localhost:{}", taken.local_addr().unwrap().port());
        let error = bind("--listen-peer-urls", &url).unwrap_err().to_string();
        assert!(error.contains(&url) && error.contains("the port is already in use"), "{error}");
    }
}
