//! The opening of connections to peers, in clear text or with TLS.
//!
//! **Invariants**
//! - A failed TLS connection is never retried in clear text. An `https://` URL always needs TLS.
//! - A member that requires a certificate from each caller also requires one from each peer that it
//!   dials. No URL in the membership can make it send its log in clear text.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_net::{Connection, Connector, Url, is_tls_url};
use quorate_raft::{Config, NodeId};
use quorate_tls::Tls;
use tonic::Status;
use tonic::codegen::http::uri::Scheme;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use super::accept::Handshakes;
use super::certificates::check_name;
use super::outbound::causes;
use super::{SharedPort, Timeouts};
use crate::ids::member_number;
use crate::settings::{Names, Peer, Timing};

/// The settings for outbound connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialer {
    pub(super) tls: Option<Tls>,
    /// True if `http://` URLs are dialled with TLS too. A peer that has a certificate accepts TLS
    /// at such a URL.
    pub(crate) requires_certificates: bool,
    local_address: Option<IpAddr>,
    /// The peer URLs of this member.
    pub(crate) own_urls: Arc<[String]>,
    /// The other members in the settings. Their ids may differ from those in the log.
    pub(crate) configured_peers: Arc<[Peer]>,
    /// The URLs at which a [search](super::search) has found peers, by member number.
    found_urls: Arc<Mutex<BTreeMap<NodeId, String>>>,
    /// The longest pause between two attempts to connect. It must be short, because a sole founder
    /// that has lost its disk waits only briefly for a peer's call before it founds a new cluster.
    pub(super) backoff_max: Duration,
    pub(super) timeouts: Timeouts,
    pub(crate) names: Names,
    /// The port whose secret the peers require.
    pub(crate) shared_port: Option<SharedPort>,
    /// The thread for handshakes. It is `None` until the transport has started.
    pub(super) handshakes: Option<Handshakes>,
    /// The network that replaces the sockets in a test cluster.
    #[cfg(feature = "testing")]
    pub(crate) switch: Option<super::memory::Switch>,
}

impl Dialer {
    /// Returns the dialer of a member with the peer URLs `own_urls`. It has no member names yet.
    pub(crate) fn new(
        tls: Option<&Tls>,
        own_urls: &[String],
        timing: Timing,
        local_address: Option<IpAddr>,
    ) -> Self {
        // Infer from the advertised URLs whether the member accepts only TLS, because this function
        // does not know the listeners.
        let has_only_tls = !own_urls.is_empty() && own_urls.iter().all(|url| is_tls_url(url));

        Self {
            tls: tls.cloned(),
            requires_certificates: has_only_tls
                && tls.is_some_and(Tls::requires_client_certificate),
            local_address,
            own_urls: own_urls.into(),
            backoff_max: Config::reconnect_time_max(timing.election_timeout) / 4,
            timeouts: Timeouts { silence_max: timing.election_timeout_max },
            ..Self::default()
        }
    }

    /// Adds the secret of the shared port to a request, if the member uses one.
    pub(super) fn add_secret(&self, metadata: &mut MetadataMap) {
        if let Some(port) = &self.shared_port {
            port.add_secret(metadata);
        }
    }

    pub(crate) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns those of a member's `urls` that may be dialled. If this member has TLS settings and
    /// any of the URLs uses TLS, the URLs in clear text are omitted.
    pub(crate) fn select(&self, urls: &[String]) -> Vec<String> {
        let needs_tls = self.has_tls() && urls.iter().any(|url| is_tls_url(url));
        urls.iter().filter(|url| !needs_tls || is_tls_url(url)).cloned().collect()
    }

    /// Like [`Self::select`], but begins with the URL at which a search has found `peer`. That URL
    /// comes first, because another member may now be at the `listed` URLs.
    pub(super) fn urls_of(&self, peer: NodeId, listed: &[String]) -> Vec<String> {
        let mut urls = Vec::from_iter(self.found_url(peer).filter(|url| !listed.contains(url)));
        urls.extend_from_slice(listed);
        self.select(&urls)
    }

    pub(super) fn found_url(&self, peer: NodeId) -> Option<String> {
        self.found_urls.lock().get(&member_number(peer)).cloned()
    }

    pub(super) fn is_found_at(&self, peer: NodeId, url: &str) -> bool {
        self.found_url(peer).as_deref() == Some(url)
    }

    pub(super) fn set_found_url(&self, peer: NodeId, url: &str) {
        self.found_urls.lock().insert(member_number(peer), url.to_owned());
    }

    pub(super) fn forget_found_url(&self, peer: NodeId) {
        self.found_urls.lock().remove(&member_number(peer));
    }

    /// Prepares one connection. If the peer's id is known, its certificate must not name another
    /// member.
    pub(super) fn dial(&self, peer: Option<NodeId>, url: Url<'_>, mut tcp: HttpConnector) -> Dial {
        tcp.set_local_address(self.local_address);
        tcp.set_connect_timeout(Some(self.timeouts.silence_max));
        let connector = Connector::with_tcp(tcp, self.tls.clone()).at(url.address);
        Dial { dialer: self.clone(), peer, connector }
    }
}

/// One connection to a peer.
#[derive(Clone)]
pub(super) struct Dial {
    dialer: Dialer,
    peer: Option<NodeId>,
    connector: Connector,
}

impl Dial {
    /// Opens the connection. If TLS fails, the error describes that failure.
    pub(super) async fn connect(&self, endpoint: Endpoint) -> Result<Channel, Status> {
        self.try_connect(endpoint).await.map_err(|status| self.explain(status))
    }

    /// Like [`Self::connect`], but leaves a TLS failure to [`Self::take_refusal`].
    pub(super) async fn try_connect(&self, endpoint: Endpoint) -> Result<Channel, Status> {
        let dial = self.clone();
        let connector = service_fn(move |uri: Uri| dial.clone().open(uri));
        let connected = endpoint.connect_with_connector(connector).await;
        connected.map_err(|error| Status::unavailable(causes(&error)))
    }

    /// Returns and clears the TLS failure of this connection, if any.
    pub(super) fn take_refusal(&self) -> Option<String> {
        self.connector.take_failure()
    }

    /// Replaces the error of a call with the TLS failure that caused it, if any.
    pub(super) fn explain(&self, status: Status) -> Status {
        self.take_refusal().map_or(status, Status::unavailable)
    }

    /// Opens the socket, and checks the name in the peer's certificate.
    async fn open(self, uri: Uri) -> io::Result<TokioIo<Connection>> {
        let Self { dialer, peer, connector } = self;
        let uri = if dialer.requires_certificates { with_tls(uri)? } else { uri };

        // A TLS handshake would delay the driver, so it runs on the accept thread if there is one.
        let is_tls = uri.scheme_str() == Some("https");
        let connection = match &dialer.handshakes {
            Some(thread) if is_tls => {
                thread.run(async move { connector.connect(uri).await }).await??
            }
            Some(_) | None => connector.connect(uri).await?,
        };

        if let Some(certificate) = connection.certificate()
            && let Some(peer) = peer
        {
            check_name(&certificate, peer, &dialer.names).map_err(io::Error::other)?;
        }
        Ok(TokioIo::new(connection))
    }
}

/// Returns `uri` with the scheme `https`.
fn with_tls(uri: Uri) -> io::Result<Uri> {
    let mut parts = uri.into_parts();
    parts.scheme = Some(Scheme::HTTPS);
    Uri::from_parts(parts).map_err(io::Error::other)
}
