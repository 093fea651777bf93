//! The first check of a call, which needs only its headers.

use std::sync::Arc;

use http::{HeaderMap, Response};
use quorate_auth::{Access, Error};
use tonic::Status;

use crate::common::methods::{Row, Rule};
use crate::limits::budget::Budget;
use crate::member::LocalMember;
use crate::member::auth::audit::Audit;
use crate::member::auth::caller::has_credentials;
use crate::member::auth::{Caller, Source};
use crate::metrics::slow::Outcome;

/// The caller of a call, and the rule that it must pass.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) caller: Caller,
    row: Row,
}

impl Gate {
    /// Returns `None` if the call needs neither a first check nor a caller.
    pub(crate) fn new(
        member: &LocalMember,
        row: impl FnOnce() -> Row,
        headers: &HeaderMap,
        source: Source,
    ) -> Option<Self> {
        let has_users = is_awaiting_users(member) || member.auth.is_enabled();
        if !has_users && member.audit_log.is_none() && !has_credentials(headers, &source) {
            return None;
        }
        let row = Some(row()).filter(|(_, rule)| *rule != Rule::Public)?;
        let audit = member.audit_log.clone().map(|log| Audit::new(log, row.0, source.address));
        let headers = if row.1 == Rule::Login { &HeaderMap::new() } else { headers };
        Some(Self { caller: Caller::new(row, headers, source, audit), row })
    }

    /// Applies the rule.
    pub(crate) async fn admit(&self, member: &LocalMember) -> Result<(), Status> {
        let result = self.check(member).await;
        self.caller.maybe_identify_connection();
        result
    }

    /// Returns the memory budget for the bodies of an admitted call.
    pub(crate) fn budget<'m>(gate: Option<&Self>, member: &'m LocalMember) -> &'m Arc<Budget> {
        let is_anonymous =
            gate.is_some_and(|gate| member.auth.is_enabled() && !gate.caller.is_user());
        if is_anonymous { &member.anonymous_budget } else { &member.budget }
    }

    async fn check(&self, member: &LocalMember) -> Result<(), Status> {
        let (caller, (call, rule)) = (&self.caller, self.row);
        if is_awaiting_users(member) && !(rule == Rule::Diagnostic && member.auth.is_enabled()) {
            member.catch_up().await?;
        }
        if !member.auth.is_enabled() {
            return Ok(());
        }
        let access = match rule {
            Rule::Public | Rule::Login => return Ok(()),
            Rule::Watchers => return Ok(caller.scope(caller.identify(member)).await?),
            Rule::Optional => Access::Public,
            Rule::Diagnostic | Rule::User | Rule::Deny => Access::AnyUser,
            Rule::Admin => Access::Admin,
        };
        match caller.scope(member.authorize(access)).await {
            Ok(_) if rule == Rule::Deny => Err(caller.denial(Error::PermissionDenied).into()),
            Ok(_) => Ok(()),
            Err(error) if call.starts_with("/v3lockpb.") || call.starts_with("/v3electionpb.") => {
                Err(crate::grpc::lock::without_code(error.into()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the call's line in the audit log, unless it has been written.
    pub(crate) fn finish<B>(&self, response: Response<B>) -> Response<B> {
        self.caller.audit(|audit| audit.finish(Outcome::of(&response).name().unwrap_or_default()));
        response
    }
}

/// Returns true if the log probably enables users, and the member has not applied all of it.
fn is_awaiting_users(member: &LocalMember) -> bool {
    member.expects_users && !member.caught_up.initialized()
}
