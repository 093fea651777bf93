//! The metrics of TLS and of the client listeners.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use quorate_tls::Tls;

use super::page::{Page, number};
use crate::common::security::Security;

pub(super) fn add(page: &mut Page, security: &Security) {
    let expiries = security.ports.iter().flat_map(|(port, tls)| {
        tls.expiries().into_iter().map(|expiry| {
            let labels = vec![
                ("port", (*port).to_owned()),
                ("kind", expiry.kind.to_owned()),
                ("file", expiry.file.display().to_string()),
            ];
            (labels, expiry.not_after.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64())
        })
    });
    page.gauges(
        "quorate_tls_expiry_timestamp_seconds",
        "The time at which the contents of a TLS file expire, in seconds since 1970.",
        expiries,
    );
    let sum =
        |count: fn(&Tls) -> u64| number(security.ports.iter().map(|(_, tls)| count(tls)).sum());
    page.counter(
        "quorate_tls_reloads_total",
        "The number of times that changed TLS files were loaded.",
        sum(Tls::reloads),
    );
    page.counter(
        "quorate_tls_reload_failures_total",
        "The number of times that changed TLS files were rejected.",
        sum(Tls::reload_failures),
    );
    page.counter(
        "quorate_client_handshakes_total",
        "The number of completed TLS handshakes with clients.",
        number(security.handshakes.load(Relaxed)),
    );
    page.counter(
        "quorate_client_handshakes_failed_total",
        "The number of failed TLS handshakes with clients.",
        number(security.failed_handshakes.load(Relaxed)),
    );
    page.counter(
        "quorate_client_connections_displaced_total",
        "The number of slow connections that were displaced before their first request.",
        number(security.displaced_connections.load(Relaxed)),
    );
    page.gauge(
        "quorate_unprotected_listeners",
        "The number of listeners beyond loopback with clear text or unauthenticated peers.",
        number(security.exposures.len() as u64),
    );
}
