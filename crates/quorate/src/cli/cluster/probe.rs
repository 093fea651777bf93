//! `probe` and `endpoint`: health checks for images that have no HTTP client.

use std::ffi::OsString;
use std::time::Duration;
use std::{env, iter};

use clap::{Args, Subcommand};
use quorate_client::{Client, Endpoint, Error, Options, Tls, TlsConfig};
use quorate_config::{CommandLine, Configuration, Environment, Invocation, duration};
use quorate_net::is_tls_url;

use super::status::Status;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::{Format, Outcome};
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate probe
  quorate probe http://127.0.0.1:2381 --live

The default URL is the member's --listen-metrics-urls, --listen-client-http-urls or \
--listen-client-urls. The probe reads its own variables as a member would. If one running member \
has the same variables, as in a container, it also reads that member's flags and file. The probe \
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
    pub(in crate::cli) async fn run(self, before: &ClientOptions) -> Result<(), Failure> {
        if self.url.is_none() && before.has_endpoints() {
            before.warn("probe ignores --endpoints; for another member, run 'quorate probe URL'");
        }

        let url = match self.url {
            Some(url) => url,
            None => listen_url()?,
        };
        let endpoint: Endpoint = url.parse().map_err(Error::from)?;

        let mut options =
            Options::new().connect_timeout(self.timeout).request_timeout(self.timeout);
        if endpoint.is_tls() {
            // The probe sends no credentials, and therefore verifies no certificate.
            let mut config = TlsConfig::default();
            config.insecure_skip_verify = true;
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

/// The commands of etcdctl with which the health checks of containers test an endpoint.
#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Check that each endpoint serves a linearizable read
    #[command(after_help = "Example:\n  quorate endpoint health --endpoints n1:2379,n2:2379")]
    Health,
    /// Show the status of each endpoint, in etcdctl's format
    Status(Status),
}

impl EndpointCommand {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        match self {
            Self::Health => check_endpoints(session).await,
            Self::Status(status) => status.run(session, Format::Simple).await,
        }
    }
}

/// Prints a line for each healthy endpoint, and fails at the first other one.
async fn check_endpoints(session: &Session) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut healthy = Vec::new();

    for endpoint in session.client.endpoints() {
        let checked = session.client.fetch(endpoint, "/health").await;
        checked.map_err(|error| Failure::new(format!("{endpoint} is unhealthy: {error}")))?;

        lines.push(format!("{endpoint} is healthy"));
        healthy.push(endpoint.to_string());
    }

    session.print(&Outcome::new(None, lines).field("healthy", healthy))
}

/// Returns a URL at which the local member serves its health checks.
fn listen_url() -> Result<String, Failure> {
    let environment: Environment = env::vars_os().collect();
    let configuration = match running_member(&environment) {
        Some(line) => Configuration::read(line, &environment),
        None => Configuration::of_flags(Vec::new(), &environment),
    };
    let configuration = configuration.map_err(Failure::new)?;

    let settings = &configuration.flags.settings;
    let metrics = first_url(settings.listen_metrics_urls.as_deref());
    let data = first_url(settings.listen_client_http_urls.as_deref())
        .or(first_url(settings.listen_client_urls.as_deref()));

    // On the host's network, the default metrics URL of an image may belong to another member.
    let prefers_data =
        configuration.is_default("listen-metrics-urls") && data.is_some_and(|url| !is_tls_url(url));
    let url = if prefers_data { data } else { metrics.or(data) };

    Ok(with_loopback(url.unwrap_or("http://127.0.0.1:2379")))
}

/// Returns one URL of a list. One without TLS is preferred, because the probe has no certificate.
fn first_url(list: Option<&str>) -> Option<&str> {
    let urls = list?.split(',').map(str::trim).filter(|url| !url.is_empty());
    urls.min_by_key(|url| is_tls_url(url))
}

/// Returns the command line of the only member whose variables have the settings of `environment`.
/// The health check of a container has the variables of its member, but not the flags.
fn running_member(environment: &Environment) -> Option<CommandLine> {
    let mut lines = Vec::new();

    for process in quorate_os::processes() {
        if (process.name == "quorate" || process.name == "etcd")
            && let Ok(launch) = quorate_os::launch_of(process.pid.as_raw_pid())
            && settings_in(launch.environment) == settings_in(environment.clone())
            && let Ok(Invocation::Member(line)) =
                Invocation::of(iter::once(process.name).chain(launch.arguments).collect())
        {
            lines.push(line);
        }
    }

    if lines.len() == 1 { lines.pop() } else { None }
}

/// Returns the variables that can configure a member.
fn settings_in(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
    let is_setting = |name: &str| name.starts_with("QUORATE_") || name.starts_with("ETCD_");
    variables.into_iter().filter(|(name, _)| is_setting(&name.to_string_lossy())).collect()
}

/// Replaces the unspecified address in a listener's URL by the loopback address.
fn with_loopback(url: &str) -> String {
    // A listener on the unspecified IPv6 address also accepts IPv4.
    let loopback = "//127.0.0.1:";
    url.replace("//0.0.0.0:", loopback).replace("//[::]:", loopback)
}
