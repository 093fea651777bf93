//! The state of a member's transport security, for the log, the status and the metrics.
//!
//! A warning never makes a member unhealthy, so it is not among the errors in etcd's status.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use quorate_tls::{RemoteAddress, Tls};
use tokio::time::Instant;

/// The interval between checks of the certificates, and between repetitions of their warnings.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
const REPEAT_INTERVAL: Duration = Duration::from_hours(24);

/// The log has at most `FAILURES_LOGGED_MAX` failed handshakes in each `FAILURE_WINDOW`.
const FAILURES_LOGGED_MAX: u64 = 10;
const FAILURE_WINDOW: Duration = Duration::from_mins(1);

/// The transport security of one member.
#[derive(Debug)]
pub(crate) struct Security {
    /// The ports that have TLS settings, as `client` or `peer`.
    pub(crate) ports: Vec<(&'static str, Tls)>,
    /// One warning for each unprotected listener.
    pub(crate) exposures: Vec<String>,
    /// The start of the current window, and the number of failed handshakes in it.
    window: Mutex<(Instant, u64)>,
}

impl Security {
    /// Logs a warning for each unprotected listener.
    pub(crate) fn new(
        client: Option<&Tls>,
        peer: Option<&Tls>,
        exposures: Vec<String>,
    ) -> Arc<Self> {
        let ports = [("client", client), ("peer", peer)].into_iter();
        let ports = ports.filter_map(|(port, tls)| Some((port, tls?.clone())));
        for warning in &exposures {
            tracing::warn!("{warning}");
        }
        Arc::new(Self {
            ports: ports.collect(),
            exposures,
            window: Mutex::new((Instant::now(), 0)),
        })
    }

    /// Returns all current warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        [self.exposures.clone(), self.expiry_warnings()].concat()
    }

    pub(crate) fn expiry_warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let expiries = self.ports.iter().flat_map(|(_, tls)| tls.expiries());
        let mut warnings: Vec<_> = expiries.filter_map(|expiry| expiry.warning(now)).collect();
        // Both ports may use the same file.
        warnings.sort();
        warnings.dedup();
        warnings
    }

    /// Logs each warning about a certificate when it appears or changes, and then daily.
    pub(crate) async fn log_expiries(self: Arc<Self>) {
        let mut logged: Vec<(String, Instant)> = Vec::new();
        while !self.ports.is_empty() {
            logged.retain(|(_, time)| time.elapsed() < REPEAT_INTERVAL);
            for warning in self.expiry_warnings() {
                if logged.iter().all(|(known, _)| *known != warning) {
                    tracing::warn!("{warning}");
                    logged.push((warning, Instant::now()));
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
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        if FAILURE_WINDOW <= window.0.elapsed() {
            *window = (Instant::now(), 0);
        }
        window.1 += 1;
        if window.1 <= FAILURES_LOGGED_MAX {
            tracing::warn!(%client, %error, total, "a client's TLS handshake failed");
        }
    }
}
