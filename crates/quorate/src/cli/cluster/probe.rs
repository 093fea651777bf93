//! `probe`: a health check for images that have no HTTP client.

use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Endpoint, Error, Options, Tls, TlsConfig};
use quorate_config::duration;

use crate::cli::failure::Failure;
use crate::cli::options::variable;

const EXAMPLES: &str = "\
Examples:
  quorate probe
  quorate probe http://127.0.0.1:2381 --live

The default URL comes from the member's own variables: QUORATE_LISTEN_METRICS_URLS, then \
QUORATE_LISTEN_CLIENT_HTTP_URLS, then QUORATE_LISTEN_CLIENT_URLS, or their ETCD_… forms. The probe \
sends no credentials and verifies no certificate. Under mutual TLS, it needs an http:// metrics URL.

The exit code is 0 if the member passes the check, and 1 otherwise.";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Probe {
    /// The member's metrics URL or client URL [default: see below, or http://127.0.0.1:2379]
    url: Option<String>,

    /// Check /livez, which needs no quorum, instead of /readyz
    #[arg(long)]
    live: bool,

    /// Time after which the check fails
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = duration::parse)]
    timeout: Duration,
}

impl Probe {
    pub(in crate::cli) async fn run(self) -> Result<(), Failure> {
        let url = match self.url {
            Some(url) => url,
            None => listen_url()?,
        };
        let endpoint: Endpoint = url.parse().map_err(Error::from)?;

        let mut options =
            Options::new().connect_timeout(self.timeout).request_timeout(self.timeout);
        if endpoint.is_tls() {
            // The probe sends no credentials, and therefore verifies no certificate.
            let config = TlsConfig { insecure_skip_verify: true, ..TlsConfig::default() };
            options = options.tls(Tls::load(config).map_err(Failure::new)?);
        }
        let client = Client::connect([url], options)?;

        let path = if self.live { "/livez" } else { "/readyz" };
        match client.fetch(&endpoint, path).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_access_denied() => Err(Failure::new(format!(
                "{error}; set QUORATE_LISTEN_METRICS_URLS to an http:// URL, also for the member"
            ))),
            Err(error) => Err(Failure::new(error)),
        }
    }
}

/// Returns a URL at which a member with the same variables serves its health checks.
fn listen_url() -> Result<String, Failure> {
    for listener in ["METRICS", "CLIENT_HTTP", "CLIENT"] {
        for prefix in ["QUORATE", "ETCD"] {
            let list = variable(&format!("{prefix}_LISTEN_{listener}_URLS"))?.unwrap_or_default();
            let urls = list.split(',').map(str::trim).filter(|url| !url.is_empty());

            // A URL without TLS is preferred, because the probe has no client certificate.
            if let Some(url) = urls.min_by_key(|url| quorate_net::is_tls_url(url)) {
                return Ok(with_loopback(url));
            }
        }
    }

    Ok("http://127.0.0.1:2379".to_owned())
}

/// Replaces the unspecified address in a listener's URL by the loopback address.
fn with_loopback(url: &str) -> String {
    // A listener on the unspecified IPv6 address also accepts IPv4.
    let loopback = "//127.0.0.1:";
    url.replace("//0.0.0.0:", loopback).replace("//[::]:", loopback)
}
