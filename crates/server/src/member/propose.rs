//! The path of a write: check the caller, admit the request, and wait until its entry is applied.

use quorate_replica::sessions::RequestHeader;

use super::auth::Caller;
use super::request::Request;
use super::{LocalMember, quota};
use crate::common::{Error, session};
use crate::limits::reservations::Reservation;
use crate::metrics::slow;
use crate::state_machine::caller::Principal;
use crate::state_machine::{Encode, Reply};

impl LocalMember {
    /// Proposes a request and waits until it is applied. In a session, the request is applied at
    /// most once across retries. The current caller is checked now, and again in apply.
    pub(crate) async fn propose<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
    ) -> Result<R::Response, Error> {
        let command = request.into_command();
        // The server prefixes each command with a one-byte type tag, which the size limit excludes.
        if command.encoded_len() - 1 > self.request_bytes_max {
            return Err(Error::TooLarge);
        }
        command.record_keys();
        let mut has_retried = false;
        loop {
            let identity = self.authorize(command.access()).await?;
            let was_anonymous = identity.is_none();
            let principal = identity.map_or(Principal::Anonymous, Principal::User);
            let reply = self.propose_as(&principal, session, &command).await?;
            let Reply::Denied(error) = reply else {
                return R::response(reply).map_err(|error| error.saved_in(session));
            };
            // If users were enabled after the check, the caller's credentials now matter.
            if !was_anonymous || std::mem::replace(&mut has_retried, true) {
                return Err(Caller::current().denial(error));
            }
        }
    }

    /// Proposes a request of this member itself, which needs no permission. If access control is
    /// enabled meanwhile, a request for the store may still be denied.
    pub(crate) async fn propose_as_system<R: Request>(
        &self,
        request: R,
    ) -> Result<R::Response, Error> {
        let reply = self.propose_as(&Principal::System, None, &request.into_command()).await?;
        if let Reply::Denied(error) = reply { Err(error.into()) } else { R::response(reply) }
    }

    async fn propose_as<C: Encode>(
        &self,
        principal: &Principal,
        session: Option<RequestHeader>,
        command: &C,
    ) -> Result<Reply, Error> {
        let proposed = async {
            let reserved = quota::admit(self, command, session.is_some()).await?;
            let command = if C::NEEDS_ENVELOPE || self.auth.is_enabled() {
                session::command_of(principal, session.as_ref(), command)
            } else {
                session::command(session.as_ref(), command)
            };
            let reply = self.node.propose_timed(command, slow::record_stages).await;
            reserved.into_iter().for_each(Reservation::release);
            Ok::<_, Error>(reply??)
        };
        let reply = self.in_time(proposed).await??;
        if matches!(reply, Reply::NoSpace) {
            return Err(Error::QuotaExceeded.saved_in(session));
        }
        Ok(reply)
    }
}
