//! Parsing of client addresses, with errors that suggest a correction.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use quorate_net::{Address, Url};

const EXAMPLE: &str = "use host:port, such as 127.0.0.1:2379";

/// The address of one member's client port.
///
/// It is written as `https://host:port`, `http://host:port` or `host:port`. The last form uses TLS
/// if the client has [TLS options](crate::Options::tls) or another endpoint with `https://`.
/// A Unix socket is written as `unix://PATH` or `unix:PATH`, and with `unixs` for TLS.
///
/// ```
/// use quorate_client::Endpoint;
///
/// let endpoint: Endpoint = "http://127.0.0.1:2379/".parse()?;
/// assert_eq!(endpoint.to_string(), "127.0.0.1:2379");
/// assert!("127.0.0.1".parse::<Endpoint>().is_err(), "it has no port");
/// # Ok::<(), quorate_client::EndpointError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// The original text, for messages, without surrounding spaces or a trailing slash.
    text: String,
    /// The validated `host:port`, or the whole URL of a Unix socket.
    authority: String,
    is_tls: bool,
    is_unix: bool,
}

impl Endpoint {
    /// Returns the host and the port, without a scheme. For a Unix socket, returns its URL.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the address with its scheme.
    pub fn url(&self) -> String {
        if self.is_unix {
            return self.text.clone();
        }
        format!("{}://{}", if self.is_tls { "https" } else { "http" }, self.authority)
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns the address as the user wrote it, including any scheme.
    #[doc(hidden)]
    pub fn as_given(&self) -> &str {
        &self.text
    }

    /// Sets the protocol of an endpoint that has no scheme.
    pub(crate) fn or_tls(self, is_tls: bool) -> Self {
        if self.is_unix || self.text.contains("://") { self } else { Self { is_tls, ..self } }
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.is_unix
            || self.authority.starts_with("localhost:")
            || self.authority.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
    }

    pub(crate) fn error(&self, cause: impl Into<String>, fix: &str) -> EndpointError {
        EndpointError::new(&self.text, cause, fix)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.authority)
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(given: &str) -> Result<Self, EndpointError> {
        let text = given.trim();
        let text = text.strip_suffix('/').unwrap_or(text);
        let fail = |cause: &str, fix: &str| EndpointError::new(given, cause, fix);
        if text.is_empty() {
            return Err(fail("it is empty", EXAMPLE));
        }

        // In `unix:2379`, the first word is the name of a host.
        let is_host = text.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if !is_host && let Ok(Url { is_tls, address: Address::Unix(_) }) = Url::parse(text) {
            return Ok(Self { text: text.into(), authority: text.into(), is_tls, is_unix: true });
        }

        if let Some((_, rest)) = text.rsplit_once('@') {
            let fix = "remove everything up to and including the @";
            // The text may contain a password.
            return Err(EndpointError::new(&format!("…@{rest}"), "it contains a user name", fix));
        }

        let (authority, is_tls) = match text.split_once("://") {
            None => (text, false),
            Some(("http", rest)) => (rest, false),
            Some(("https", rest)) => (rest, true),
            Some((_, rest)) => {
                return Err(fail("its scheme is not http or https", &format!("use {rest}")));
            }
        };
        if authority.contains(['/', '?', '#']) {
            return Err(fail("it has a path", "use only the host and the port"));
        }

        check_authority(authority).map_err(|(cause, fix)| fail(cause, &fix))?;
        Ok(Self { text: text.to_owned(), authority: authority.to_owned(), is_tls, is_unix: false })
    }
}

/// Validates `host:port`. An error consists of the cause and the suggested fix.
fn check_authority(authority: &str) -> Result<(), (&'static str, String)> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !host.ends_with(':') && !port.ends_with(']') => (host, port),
        Some(_) | None => return Err(("it has no port", format!("use {authority}:2379"))),
    };

    if host.is_empty() {
        return Err(("it has no host", format!("use 127.0.0.1:{port}")));
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        let fix = format!("use [{host}]:{port}");
        return Err(("an IPv6 address needs brackets", fix));
    }
    if port.parse::<NonZeroU16>().is_err() {
        return Err(("its port is not a number from 1 to 65535", format!("use {host}:2379")));
    }

    // The transport decides which characters are valid in a host.
    tonic::transport::Endpoint::from_shared(format!("http://{authority}"))
        .map(|_| ())
        .map_err(|_| ("its host contains an invalid character", EXAMPLE.to_owned()))
}

/// An invalid endpoint, with the cause and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("endpoint {text:?}: {cause}; {fix}")]
pub struct EndpointError {
    text: String,
    cause: String,
    fix: String,
}

impl EndpointError {
    fn new(text: &str, cause: impl Into<String>, fix: &str) -> Self {
        Self { text: text.to_owned(), cause: cause.into(), fix: fix.to_owned() }
    }

    /// Returns the error for an empty list of endpoints.
    pub(crate) fn none() -> Self {
        let fix = "specify at least one, such as 127.0.0.1:2379";
        Self::new("", "the list of endpoints is empty", fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> String {
        text.parse::<Endpoint>().unwrap().url()
    }

    fn rejected(text: &str) -> String {
        text.parse::<Endpoint>().unwrap_err().to_string()
    }

    #[test]
    fn both_spellings_mean_the_same() {
        assert_eq!(parsed("127.0.0.1:2379"), "http://127.0.0.1:2379");
        assert_eq!(parsed("http://127.0.0.1:2379"), "http://127.0.0.1:2379");
        assert_eq!(parsed(" http://n1.example:2379/ "), "http://n1.example:2379");
        assert_eq!(parsed("[::1]:2379"), "http://[::1]:2379");
        assert_eq!(parsed("unix:2379"), "http://unix:2379");
        assert_eq!(parsed("unixs:///run/a@1"), "unixs:///run/a@1");
    }

    #[test]
    fn an_error_names_cause_and_fix() {
        assert_eq!(
            rejected(""),
            "endpoint \"\": it is empty; use host:port, such as 127.0.0.1:2379"
        );
        assert_eq!(rejected("n1"), "endpoint \"n1\": it has no port; use n1:2379");
        assert_eq!(rejected("[::1]"), "endpoint \"[::1]\": it has no port; use [::1]:2379");
        assert_eq!(rejected(":2379"), "endpoint \":2379\": it has no host; use 127.0.0.1:2379");
        assert_eq!(
            rejected("fe80::1:2379"),
            "endpoint \"fe80::1:2379\": an IPv6 address needs brackets; use [fe80::1]:2379"
        );
        assert!(!rejected("https://ann:secret@n1:2379/v3").contains("secret"));
        assert_eq!(
            rejected("n1:http"),
            "endpoint \"n1:http\": its port is not a number from 1 to 65535; use n1:2379"
        );

        for bad in ["n1:0", "n1:70000", "tcp://n1:1", "n1:1/v3", "a@n1:1", "n 1:1", "n1:1,n2:1"] {
            assert!(bad.parse::<Endpoint>().is_err(), "{bad} was accepted");
        }
    }
}
