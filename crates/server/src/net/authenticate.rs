//! The first check of a call, which identifies the caller and applies the call's rule.
//!
//! It needs only the headers, so it runs before the body is read. The keys in the body are checked
//! later, where the request reaches the data.

use http::{HeaderMap, Response};
use quorate_auth::{Access, Error as Denial};

use crate::common::Error;
use crate::common::methods::{Row, Rule};
use crate::limits::budget::Owner;
use crate::member::LocalMember;
use crate::member::auth::audit::Audit;
use crate::member::auth::caller::has_credentials;
use crate::member::auth::{Caller, Source};
use crate::metrics::slow::Outcome;

/// The caller of a call, and the rule that it must pass.
#[derive(Clone)]
pub(super) struct Authentication {
    pub(super) caller: Caller,
    /// The rule, which is [`Rule::Public`] if there is nothing to check or to record.
    rule: Rule,
}

impl Authentication {
    pub(super) fn new(
        member: &LocalMember,
        row @ (name, rule): Row,
        headers: &HeaderMap,
        source: Source,
    ) -> Self {
        let has_users = is_awaiting_users(member) || member.auth.is_enabled();
        let needs_caller =
            has_users || member.audit_log.is_some() || has_credentials(headers, &source);
        let owner = match source.address {
            Some(address) if !has_users => Owner::connection(address),
            Some(_) | None => Owner::Anonymous,
        };
        if !needs_caller || rule == Rule::Public {
            return Self { caller: Caller::unchecked(owner, &source), rule: Rule::Public };
        }
        let audit = member.audit_log.clone().map(|log| Audit::new(log, name, source.address));
        let headers = if rule == Rule::Login { &HeaderMap::new() } else { headers };
        Self { caller: Caller::new(row, headers, source, audit, owner), rule }
    }

    /// Returns the owner of the call's charges. A user is known only after [`Self::check`].
    pub(super) fn owner(&self) -> Owner {
        self.caller.owner()
    }

    /// Fails unless the rule allows the caller.
    pub(super) async fn check(&self, member: &LocalMember) -> Result<(), Error> {
        if self.rule == Rule::Public {
            return Ok(());
        }
        // The box keeps the future small for calls without a check.
        let result = Box::pin(self.apply_rule(member)).await;
        self.caller.maybe_identify_connection();
        result
    }

    /// Writes the call's line in the audit log, unless it has been written.
    pub(super) fn finish<B>(&self, response: Response<B>) -> Response<B> {
        self.caller.audit(|audit| audit.finish(Outcome::of(&response).name().unwrap_or_default()));
        response
    }

    async fn apply_rule(&self, member: &LocalMember) -> Result<(), Error> {
        let (caller, rule) = (&self.caller, self.rule);
        if is_awaiting_users(member) && !(rule == Rule::Diagnostic && member.auth.is_enabled()) {
            member.catch_up().await?;
        }
        if !member.auth.is_enabled() {
            return Ok(());
        }
        let access = match rule {
            Rule::Public | Rule::Login => return Ok(()),
            Rule::Watchers => return caller.scope(caller.identify(member)).await,
            Rule::Optional => Access::Public,
            Rule::Diagnostic | Rule::User | Rule::Deny => Access::AnyUser,
            Rule::Admin => Access::Admin,
        };
        caller.scope(member.authorize(access)).await?;
        if rule == Rule::Deny {
            return Err(caller.denial(Denial::PermissionDenied));
        }
        Ok(())
    }
}

/// Returns true if the log probably enables users, and the member has not applied all of it.
fn is_awaiting_users(member: &LocalMember) -> bool {
    member.expects_users && !member.caught_up.initialized()
}
