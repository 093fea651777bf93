//! The opening of connections to peers, in clear text or with TLS.
//!
//! **Invariants.** A failed TLS connection is never retried in clear text. A member that accepts
//! only TLS sends no clear text either, even if an old log entry lists an `http://` URL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use quorate_raft::{Config, NodeId};
use quorate_tls::{Connection, Connector, Tls};
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use super::Timeouts;
use super::accept::Handshakes;
use super::certificates::check_name;
use super::outbound::causes;
use crate::config::{Names, NodeConfig, Timing, is_https};

/// The settings for outbound connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialer {
    pub(super) tls: Option<Tls>,
    requires_tls: bool,
    /// The peer URLs of this member.
    pub(super) own_urls: Arc<[String]>,
    /// The longest pause between two attempts to connect. A sole founder that lost its disk waits
    /// only briefly for its peers.
    pub(super) backoff_max: Duration,
    pub(super) timeouts: Timeouts,
    names: Names,
    /// The thread for handshakes. It is `None` until the transport has started.
    pub(super) handshakes: Option<Handshakes>,
}

impl Dialer {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let requires_tls = config.tls.is_some() && config.listeners.is_empty();
        let (tls, names) = (config.tls.clone(), config.names.clone());
        let own_urls = config.urls.as_slice().into();
        let backoff_max = Config::reconnect_time_max(config.timing.election_timeout) / 4;
        let timeouts = Timeouts { silence_max: config.timing.election_timeout_max };
        Self { tls, requires_tls, own_urls, backoff_max, timeouts, names, handshakes: None }
    }

    /// Returns the dialer of a member that is about to join with the `own` URLs.
    pub(crate) fn for_join(tls: Option<&Tls>, own: &[String], timing: Timing) -> Self {
        let requires_tls = tls.is_some() && own.iter().all(|url| is_https(url));
        let timeouts = Timeouts { silence_max: timing.election_timeout_max };
        Self { tls: tls.cloned(), requires_tls, own_urls: own.into(), timeouts, ..Self::default() }
    }

    pub(crate) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the URLs of one member that may be tried. If one has TLS, the others are omitted.
    pub(crate) fn select(&self, urls: &[String]) -> Vec<String> {
        let needs_tls = self.has_tls() && urls.iter().any(|url| is_https(url));
        urls.iter().filter(|url| !needs_tls || is_https(url)).cloned().collect()
    }

    /// Checks that this member can use the scheme of `url`.
    pub(crate) fn check(&self, url: &str) -> Result<(), String> {
        if is_https(url) && !self.has_tls() {
            return Err(format!(
                "{url} needs TLS, but this member has no peer certificate; see 'Peers' in \
                 docs/operating/tls.md"
            ));
        }
        if url.starts_with("http://") && self.requires_tls {
            return Err(format!(
                "{url} is not encrypted, but this member listens for peers only with TLS; use \
                 https://, or see 'Peers' in docs/operating/tls.md"
            ));
        }
        Ok(())
    }

    /// Prepares one connection. If the peer's id is known, its certificate must not name another
    /// member.
    pub(super) fn dial(&self, peer: Option<NodeId>, tcp: HttpConnector) -> Dial {
        Dial { dialer: self.clone(), peer, connector: Connector::with_tcp(tcp, self.tls.clone()) }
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
    pub(super) async fn connect(&self, endpoint: Endpoint) -> Result<Channel, Status> {
        let dial = self.clone();
        let connector = service_fn(move |uri: Uri| dial.clone().open(uri));
        let connected = endpoint.connect_with_connector(connector).await;
        connected.map_err(|error| self.explain(Status::unavailable(causes(&error))))
    }

    /// Replaces the error of a call with the TLS failure that caused it, if any.
    pub(super) fn explain(&self, status: Status) -> Status {
        self.connector.take_failure().map_or(status, Status::unavailable)
    }

    async fn open(self, uri: Uri) -> io::Result<TokioIo<Connection>> {
        let Self { dialer, peer, connector } = self;
        let url = uri.to_string();
        dialer.check(url.trim_end_matches('/')).map_err(io::Error::other)?;
        let connection = match dialer.handshakes.as_ref().filter(|_| is_https(&url)) {
            Some(thread) => thread.run(async move { connector.connect(uri).await }).await??,
            None => connector.connect(uri).await?,
        };
        if let Some((certificate, peer)) = connection.certificate().zip(peer) {
            check_name(&certificate, peer, &dialer.names).map_err(io::Error::other)?;
        }
        Ok(TokioIo::new(connection))
    }
}
