//! The options that all client commands have in common.
//!
//! An option may precede or follow the command name, and the later one wins. Every field is
//! therefore optional, and [`ClientOptions::connect`] applies the defaults.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::{Client, Options};
use quorate_config::{duration, url_password};

use super::credentials::Credentials;
use super::environment::{VARIABLE_PREFIXES, variable};
use super::failure::Failure;
use super::output::{Format, Printer, Style};
use super::session::Session;

/// The default client address of a member.
const ENDPOINTS_DEFAULT: &str = "127.0.0.1:2379";

/// The options that all client commands have in common.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Client options")]
pub(crate) struct ClientOptions {
    /// Members to connect to, comma-separated and tried in order
    /// [env: QUORATE_ENDPOINTS] [default: 127.0.0.1:2379]
    #[arg(long, value_name = "HOST:PORT,…")]
    endpoints: Option<String>,

    /// Output format [default: simple; table for lists on a terminal]
    #[arg(short = 'w', long = "write-out", value_name = "FORMAT", value_enum)]
    format: Option<Format>,

    /// Print JSON, like --write-out json
    #[arg(long)]
    json: bool,

    /// Print keys and values as hexadecimal bytes; in JSON, write ids in hexadecimal
    #[arg(long)]
    hex: bool,

    /// Timeout for connecting to one member, such as 500ms [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    dial_timeout: Option<Duration>,

    /// Timeout for the command's requests, such as 1m30s [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    command_timeout: Option<Duration>,

    #[command(flatten)]
    credentials: Box<Credentials>,

    #[arg(skip)]
    is_etcdctl: bool,
}

/// The arguments of a command, followed by the client options.
#[derive(Args, Debug)]
pub(crate) struct WithOptions<T: Args> {
    #[command(flatten)]
    pub(super) command: T,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

/// A subcommand, and the options that may precede or follow its name.
#[derive(Args, Debug)]
#[command(mut_args = |option| option.global(true))]
pub(crate) struct WithSubcommand<T: Subcommand> {
    #[command(subcommand)]
    pub(super) command: T,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

impl ClientOptions {
    /// Fills unset options from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            format: self.format().or(other.format()),
            endpoints: self.endpoints.or(other.endpoints),
            json: false,
            hex: self.hex || other.hex,
            dial_timeout: self.dial_timeout.or(other.dial_timeout),
            command_timeout: self.command_timeout.or(other.command_timeout),
            credentials: Box::new(self.credentials.or(*other.credentials)),
            is_etcdctl: self.is_etcdctl || other.is_etcdctl,
        }
    }

    /// Records the name under which the program was started.
    pub(crate) fn with_program(self, program: &OsStr) -> Self {
        Self { is_etcdctl: is_etcdctl(program), ..self }
    }

    /// Warns of a likely mistake, like [`Session::warn`].
    pub(crate) fn warn(&self, text: &str) {
        if !self.is_etcdctl {
            crate::output::warn(text);
        }
    }

    pub(super) fn has_endpoints(&self) -> bool {
        self.endpoints.is_some()
    }

    pub(crate) fn has_certs(&self) -> bool {
        self.credentials.certs.is_some()
    }

    /// Returns the folder of `--certs`.
    pub(super) fn certs(&self) -> Option<std::path::PathBuf> {
        self.credentials.certs.clone()
    }

    /// Applies a command's own flag `--json`.
    pub(super) fn with_json(self, is_json: bool) -> Self {
        Self { json: self.json || is_json, ..self }
    }

    /// Returns the requested format. `--json` overrides `--write-out`.
    fn format(&self) -> Option<Format> {
        if self.json { Some(Format::Json) } else { self.format }
    }

    pub(super) fn printer(&self) -> Printer {
        let style = if self.hex { Style::Hex } else { Style::Plain };
        Printer { format: self.format(), style }
    }

    /// Fills unset options from the environment and the defaults, and creates the client. This
    /// reads the certificates, and may prompt for a password.
    pub(super) fn connect(self) -> Result<Session, Failure> {
        let endpoints = self.endpoints(endpoints_variable()?);
        let printer = self.printer();

        let mut timeouts = Options::new();
        if let Some(timeout) = self.dial_timeout {
            timeouts = timeouts.connect_timeout(timeout);
        }
        if let Some(timeout) = self.command_timeout {
            timeouts = timeouts.request_timeout(timeout);
        }

        let options = self.credentials.apply(timeouts)?;
        let client = Client::connect(endpoints, options)?;
        Ok(Session { client, printer, is_etcdctl: self.is_etcdctl })
    }

    /// Returns the endpoints of the flag, or else those of `variable`, or else the default one.
    pub(super) fn endpoints(&self, variable: Option<String>) -> Vec<String> {
        let list = self.endpoints.clone().or(variable).unwrap_or(ENDPOINTS_DEFAULT.to_owned());
        list.split(',').map(|text| text.trim().to_owned()).collect()
    }
}

/// Returns whether the program was started under the name `etcdctl`.
pub(crate) fn is_etcdctl(program: &OsStr) -> bool {
    Path::new(program).ends_with("etcdctl")
}

/// Returns the list of endpoints in the environment. Fails if any of its variables is not UTF-8,
/// or has a URL with a password.
fn endpoints_variable() -> Result<Option<String>, Failure> {
    let mut first = None;
    for prefix in VARIABLE_PREFIXES {
        let name = format!("{prefix}ENDPOINTS");
        let value = variable(&name)?;
        url_password::check(&name, value.as_deref().unwrap_or_default()).map_err(Failure::new)?;
        first = first.or(value);
    }

    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_after_the_command_win() {
        let after = ClientOptions { endpoints: Some("b:1".into()), ..Default::default() };
        let before = ClientOptions {
            endpoints: Some("a:1".into()),
            format: Some(Format::Json),
            ..Default::default()
        };

        let options = after.or(before);
        assert_eq!(options.endpoints(Some("c:1".into())), ["b:1"]);
        assert_eq!(options.format, Some(Format::Json));
    }

    #[test]
    fn the_environment_comes_before_the_default() {
        let none = ClientOptions::default;
        assert_eq!(none().endpoints(None), ["127.0.0.1:2379"]);

        let variable = Some("a:1, b:1".to_owned());
        assert_eq!(none().endpoints(variable), ["a:1", "b:1"]);
    }
}
