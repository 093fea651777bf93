//! The options that all client commands have in common.
//!
//! An option may precede or follow the command name, and the later one wins. Every field is
//! therefore optional, and [`ClientOptions::resolve`] applies the defaults.

use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate::duration;
use quorate_client::Options;

use super::failure::Failure;
use super::output::{Format, Style};
use super::security::credentials::Credentials;

/// The prefixes of the environment variables, in descending order of precedence.
pub(super) const VARIABLE_PREFIXES: [&str; 2] = ["QUORATE_", "ETCDCTL_"];
/// The default client address of a member.
pub(super) const ENDPOINTS_DEFAULT: &str = "127.0.0.1:2379";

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
    format: Option<FormatName>,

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
}

/// The values of `--write-out`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatName {
    /// Lines, as etcdctl prints them
    Simple,
    /// One line of JSON, as etcdctl prints it: keys and values in base64
    Json,
    /// A table with a heading
    Table,
}

impl ClientOptions {
    /// Fills unset options from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            endpoints: self.endpoints.or(other.endpoints),
            format: self.format.or(other.format),
            hex: self.hex || other.hex,
            dial_timeout: self.dial_timeout.or(other.dial_timeout),
            command_timeout: self.command_timeout.or(other.command_timeout),
            credentials: Box::new(self.credentials.or(*other.credentials)),
        }
    }

    pub(crate) fn has_certs(&self) -> bool {
        self.credentials.certs.is_some()
    }

    pub(super) fn with_json(self) -> Self {
        Self { format: Some(FormatName::Json), ..self }
    }

    pub(super) fn with_endpoints(self, endpoints: &str) -> Self {
        Self { endpoints: Some(endpoints.to_owned()), ..self }
    }

    /// Fills unset options from the environment and the defaults.
    pub(super) fn resolve(self) -> Result<Settings, Failure> {
        let [own, etcdctl] = VARIABLE_PREFIXES.map(|it| variable(&format!("{it}ENDPOINTS")));
        Ok(self.resolve_with(own?.or(etcdctl?)))
    }

    fn resolve_with(self, variable: Option<String>) -> Settings {
        let endpoints = self.endpoints.or(variable).unwrap_or(ENDPOINTS_DEFAULT.to_owned());
        let format = self.format.map(|name| match name {
            FormatName::Simple => Format::Simple,
            FormatName::Json => Format::Json,
            FormatName::Table => Format::Table,
        });
        let mut client = Options::new();
        if let Some(timeout) = self.dial_timeout {
            client = client.connect_timeout(timeout);
        }
        if let Some(timeout) = self.command_timeout {
            client = client.request_timeout(timeout);
        }
        Settings {
            endpoints: endpoints.split(',').map(|text| text.trim().to_owned()).collect(),
            client,
            credentials: *self.credentials,
            format,
            style: if self.hex { Style::Hex } else { Style::Plain },
        }
    }
}

/// The resolved client options.
pub(super) struct Settings {
    /// The unparsed endpoints. The client parses them.
    pub(super) endpoints: Vec<String>,
    /// The client's options, without TLS and credentials.
    pub(super) client: Options,
    pub(super) credentials: Credentials,
    /// `None` selects the default format of the report.
    pub(super) format: Option<Format>,
    pub(super) style: Style,
}

/// Returns the value of an environment variable, unless it is unset or empty.
pub(super) fn variable(name: &str) -> Result<Option<String>, Failure> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    let text = value.map(|value| value.into_string()).transpose();
    text.map_err(|_| Failure::new(format!("{name} is not UTF-8; correct or remove it")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_after_the_command_win() {
        let after = ClientOptions { endpoints: Some("b:1".into()), ..Default::default() };
        let before = ClientOptions {
            endpoints: Some("a:1".into()),
            format: Some(FormatName::Json),
            ..Default::default()
        };
        let settings = after.or(before).resolve_with(Some("c:1".into()));
        assert_eq!(settings.endpoints, ["b:1"]);
        assert_eq!(settings.format, Some(Format::Json));
    }

    #[test]
    fn the_environment_comes_before_the_default() {
        let none = ClientOptions::default;
        assert_eq!(none().resolve_with(None).endpoints, ["127.0.0.1:2379"]);
        let variable = Some("a:1, b:1".to_owned());
        assert_eq!(none().resolve_with(variable).endpoints, ["a:1", "b:1"]);
    }
}
