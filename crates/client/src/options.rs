//! The options of a client.

use std::time::Duration;

use quorate_tls::Tls;

use crate::login::Credentials;

/// The policy that selects the first endpoint for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Choice {
    /// Use the endpoint that answered last. Initially this is the first in the list.
    #[default]
    Sticky,
    /// Use the endpoints in turn, to spread the load.
    RoundRobin,
}

/// Options that apply to all requests of a client.
///
/// ```
/// use std::time::Duration;
/// use quorate_client::{Choice, Options};
///
/// let options = Options::new()
///     .request_timeout(Duration::from_secs(1))
///     .choice(Choice::RoundRobin);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) choice: Choice,
    pub(crate) sessions: bool,
    pub(crate) tls: Option<Tls>,
    pub(crate) credentials: Option<Credentials>,
}

impl Options {
    /// Returns the defaults: a 2 s connect timeout, a 5 s request timeout, sticky endpoints, and
    /// sessions enabled.
    pub fn new() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            choice: Choice::Sticky,
            sessions: true,
            tls: None,
            credentials: None,
        }
    }

    /// Sets the time to wait for a connection before trying the next endpoint.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the total timeout of a request, including connecting, waiting and retrying.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets the policy that selects the first endpoint for a request.
    #[must_use]
    pub fn choice(mut self, choice: Choice) -> Self {
        self.choice = choice;
        self
    }

    /// Enables or disables sessions, which make it safe to retry a write. Without sessions, a write
    /// whose response is lost has an unknown outcome.
    #[must_use]
    pub fn sessions(mut self, wanted: bool) -> Self {
        self.sessions = wanted;
        self
    }

    /// Sets the trusted CAs and the client's certificate. Endpoints without a scheme then use TLS.
    /// Without this option, `https://` endpoints are verified with the CAs of the system.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Logs in with a password, and again whenever a member rejects the token. The client also
    /// works while users are disabled. This option replaces [`Self::token`].
    ///
    /// With etcd 3.4 or 3.5, restart the client after authentication is enabled. Until then, a
    /// client with a certificate acts as the user that its certificate names.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials =
            Some(Credentials::Password { name: name.into(), password: password.into() });
        self
    }

    /// Sends a fixed token, which the client cannot renew. This option replaces [`Self::user`].
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Some(Credentials::Token(token.into()));
        self
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}
