//! The check of a visitor who presses a button of `quorate dev`. It is that of any call for
//! administrators, although the request arrives at a port that outlives the members.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use http::HeaderMap;
use quorate_auth::Error as Denial;
use quorate_net::RemoteAddress;
use tokio::time::timeout;

use super::Server;
use crate::common::Error;
use crate::common::endpoints::{Endpoint, Rule};
use crate::member::Call;
use crate::member::auth::Source;
use crate::router::authenticate;

const ENDPOINT: Endpoint = Endpoint::new("dev controls", Rule::Admin);

/// The time for which a member tries to learn the latest logouts and changes of roles.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for the check itself. A denial waits for a quorum, which may be stopped.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a visitor may not use the controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlsRefusal {
    /// The request has no valid credentials.
    NoLogin,
    /// The user lacks the role root.
    NoAdministrator,
    /// The member cannot decide at the moment.
    Unchecked,
}

impl Server {
    /// Returns true if users are enabled, or were before this member's start.
    #[must_use]
    pub fn has_users(&self) -> bool {
        self.member.is_awaiting_users() || self.member.access.auth.is_enabled()
    }

    /// Returns the index of the last entry that this member has applied.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.member.node.status().applied_index
    }

    /// Checks the credentials in the headers of a request to the controls.
    ///
    /// # Errors
    /// Fails if users are enabled, unless the credentials are those of an administrator.
    pub async fn check_controls(&self, headers: &HeaderMap) -> Result<(), ControlsRefusal> {
        if !self.has_users() {
            return Ok(());
        }

        // The controls listen only on the loopback interface, and without TLS.
        let address = RemoteAddress::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let source = Source { address, certificate: None, anonymous: None };
        let call = Call::of_other_port(&self.member, ENDPOINT, headers, source);

        // Without a quorum, the local users decide, so that root can start the others again.
        if self.member.node.status().leader.is_some() {
            timeout(BARRIER_TIMEOUT, call.linearize()).await.ok();
        }

        match timeout(CHECK_TIMEOUT, authenticate::check(&call)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Error::Auth(Denial::PermissionDenied))) => Err(ControlsRefusal::NoAdministrator),
            Ok(Err(Error::Auth(_))) => Err(ControlsRefusal::NoLogin),
            Ok(Err(_)) | Err(_) => Err(ControlsRefusal::Unchecked),
        }
    }
}
