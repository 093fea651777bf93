//! The first check of a call, which identifies the caller and applies the call's rule.
//!
//! It needs only the headers, so it runs before the body is read. The keys in the body are checked
//! later, where the request reaches the data.

use http::Response;
use quorate_auth::{Access, Error as Denial};

use crate::common::Error;
use crate::common::endpoints::Rule;
use crate::member::Call;
use crate::requests::slow::Outcome;

/// Fails unless the call's rule allows its caller. Afterwards, the call's owner is the user.
pub(super) async fn check(call: &Call) -> Result<(), Error> {
    if call.caller.rule() == Rule::Public {
        return Ok(());
    }

    // The box keeps the future small for calls without a check.
    let result = Box::pin(apply_rule(call)).await;
    call.caller.publish_owner();
    result
}

/// Writes the call's line in the audit log, unless it has been written.
pub(super) fn audit<B>(call: &Call, response: &Response<B>) {
    call.caller.audit(|audit| audit.finish(Outcome::of(response).name()));
}

/// Fails unless the call's rule allows its caller. A member that may not know the users yet
/// catches up first, because it would otherwise serve the call as if users were disabled.
async fn apply_rule(call: &Call) -> Result<(), Error> {
    let rule = call.caller.rule();
    let auth = &call.member.access.auth;

    // Catching up needs a quorum. An operator must be able to inspect a member without one, so the
    // users that the member already knows suffice for that.
    let accepts_old_users = rule == Rule::Diagnostic && auth.is_enabled();
    if call.member.is_awaiting_users() && !accepts_old_users {
        call.catch_up().await?;
    }

    // Catching up may have enabled the users, so this is read again.
    if !auth.is_enabled() {
        call.caller.on_users_disabled();
        return Ok(());
    }

    let access = match rule {
        Rule::Public | Rule::Login => return Ok(()),
        // As in etcd, each watcher is checked later, and rejected separately.
        Rule::Watchers => return call.identify().await,
        Rule::Optional => Access::Public,
        Rule::Diagnostic | Rule::User | Rule::Deny => Access::AnyUser,
        Rule::Admin => Access::Admin,
    };
    call.authorize(access).await?;

    // The denial follows the check, so a caller with invalid credentials receives that error.
    if rule == Rule::Deny {
        return Err(call.caller.denial(Denial::PermissionDenied));
    }
    Ok(())
}
