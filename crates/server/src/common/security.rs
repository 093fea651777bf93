//! The state of a member's transport security, for the log, the status and the metrics.
//!
//! A warning never makes a member unhealthy, so it is not among the errors in etcd's status.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use quorate_tls::{Certificate, EXPIRY_WARNING, Tls};
use tokio::time::Instant;

/// The interval between checks of the certificates.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// The interval between repetitions of a warning about a certificate.
const REPEAT_INTERVAL: Duration = Duration::from_hours(24);

/// The number of failed handshakes that are logged in each [`FAILURE_WINDOW`].
const FAILURES_LOGGED_MAX: u64 = 10;
const FAILURE_WINDOW: Duration = Duration::from_mins(1);

/// The number of clients with expiring certificates that a member remembers.
const EXPIRING_CLIENTS_MAX: usize = 20;

/// The time after its expiry for which a client's certificate is reported. The client may have
/// been retired, or may use only other members with its new certificate.
const EXPIRED_TIME_MAX: Duration = Duration::from_hours(24);

/// The transport security of one member.
#[derive(Debug)]
pub(crate) struct Security {
    /// The ports that have TLS settings.
    pub(crate) ports: Vec<TlsPort>,
    /// One warning for each unprotected listener.
    pub(crate) exposures: Vec<String>,
    /// True if clients that use TLS need a certificate.
    pub(crate) requires_client_certificate: bool,
    window: Mutex<FailureWindow>,
    /// The end of each expiring certificate that a client has used last, by its common name.
    expiring_clients: Mutex<BTreeMap<String, SystemTime>>,
}

/// The TLS settings for clients or for peers.
#[derive(Debug)]
pub(crate) struct TlsPort {
    /// The label in the metrics: `client` or `peer`.
    pub(crate) name: &'static str,
    pub(crate) tls: Tls,
}

/// The failed handshakes in the current [`FAILURE_WINDOW`].
#[derive(Debug)]
struct FailureWindow {
    start: Instant,
    failures: u64,
}

impl FailureWindow {
    fn begin() -> Self {
        Self { start: Instant::now(), failures: 0 }
    }
}

/// A warning in the log.
struct LoggedWarning {
    text: String,
    logged_at: Instant,
}

impl Security {
    /// Creates the state, and logs the warning of each unprotected listener.
    pub(crate) fn new(
        client: Option<&Tls>,
        peer: Option<&Tls>,
        exposures: Vec<String>,
    ) -> Arc<Self> {
        for warning in &exposures {
            tracing::warn!("{warning}");
        }

        let mut ports = Vec::new();
        if let Some(tls) = client {
            ports.push(TlsPort { name: "client", tls: tls.clone() });
        }
        if let Some(tls) = peer {
            ports.push(TlsPort { name: "peer", tls: tls.clone() });
        }

        Arc::new(Self {
            ports,
            exposures,
            requires_client_certificate: client.is_some_and(Tls::requires_client_certificate),
            window: Mutex::new(FailureWindow::begin()),
            expiring_clients: Mutex::default(),
        })
    }

    /// Returns all current warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        [self.exposures.clone(), self.expiry_warnings()].concat()
    }

    /// Returns the sorted warnings about certificates that have expired, or soon will.
    pub(crate) fn expiry_warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let expiries = self.ports.iter().flat_map(|port| port.tls.expiries());
        let mut warnings: Vec<_> = expiries.filter_map(|expiry| expiry.warning(now)).collect();

        // Both ports may use the same file.
        warnings.sort();
        warnings.dedup();
        warnings
    }

    /// Notes whether the certificate with which a client has connected expires soon.
    pub(crate) fn on_client(&self, certificate: &Certificate) {
        let name = certificate.common_name().unwrap_or_default();
        let not_after = certificate.not_after();
        let mut expiring = self.expiring_clients.lock();

        if SystemTime::now() + EXPIRY_WARNING < not_after {
            expiring.remove(name);
        } else if expiring.len() < EXPIRING_CLIENTS_MAX || expiring.contains_key(name) {
            expiring.insert(name.to_owned(), not_after);
        }
    }

    /// Returns the warnings about the certificates of the clients that have connected.
    pub(crate) fn client_warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let mut expiring = self.expiring_clients.lock();
        expiring.retain(|_, not_after| now < *not_after + EXPIRED_TIME_MAX);

        let warning = |(name, not_after): (&String, &SystemTime)| {
            let verb = if *not_after < now { "expired" } else { "expires" };
            let time = humantime::format_rfc3339_seconds(*not_after);
            format!("the certificate of the client {name:?} {verb} at {time}; renew it")
        };
        expiring.iter().map(warning).collect()
    }

    /// Logs each warning about a certificate when it appears or changes, and then daily.
    pub(crate) async fn log_expiries(self: Arc<Self>) {
        if self.ports.is_empty() {
            return;
        }

        let mut logged: Vec<LoggedWarning> = Vec::new();
        loop {
            // A warning that is forgotten here is logged again below, if it still applies.
            logged.retain(|warning| warning.logged_at.elapsed() < REPEAT_INTERVAL);

            for text in self.expiry_warnings() {
                if logged.iter().all(|warning| warning.text != text) {
                    tracing::warn!("{text}");
                    logged.push(LoggedWarning { text, logged_at: Instant::now() });
                }
            }

            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Logs a client's failed handshake, unless the log has too many recent ones.
    pub(crate) fn on_failed_handshake(&self, client: RemoteAddress, error: &io::Error, total: u64) {
        // A client with several endpoints often exits while it still connects to the others.
        if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
            return;
        }

        let mut window = self.window.lock();
        if window.start.elapsed() >= FAILURE_WINDOW {
            *window = FailureWindow::begin();
        }

        window.failures += 1;
        if window.failures <= FAILURES_LOGGED_MAX {
            tracing::warn!(%client, %error, total, "a client's TLS handshake failed");
        }
    }
}
