//! Options that apply to all requests of a client.

use std::time::Duration;

/// The policy that selects the first endpoint for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) choice: Choice,
    pub(crate) sessions: bool,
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
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}
