//! The first check of a call, which identifies the caller and applies the call's rule.
//!
//! It needs only the headers, so it runs before the body is read. The keys in the body are checked
//! later, where the request reaches the data.

use std::time::Duration;

use http::Response;
use quorate_auth::{Access, Error as Denial};
use quorate_proto::ErrorKind;
use tokio::time::sleep_until;

use crate::common::Error;
use crate::common::endpoints::Rule;
use crate::member::{Call, LocalMember};
use crate::requests::slow::Outcome;
use crate::rest::error::ApiError;

/// The time after a start in which a report waits for the first leader. The dashboard waits longer.
const FIRST_LEADER_WAIT: Duration = Duration::from_secs(2);

/// Fails unless the call's rule allows its caller. Afterwards, the call's owner is the user.
pub(crate) async fn check(call: &Call) -> Result<(), Error> {
    if call.caller.rule() == Rule::Public {
        return Ok(());
    }

    // The box keeps the future small for calls without a check.
    let result = Box::pin(apply_rule(call)).await;
    call.caller.publish_owner();
    result
}

/// Checks a call to an HTTP route. If a report must wait for users that only a leader can bring,
/// it fails at once, because its caller would take a long wait for a dead member.
pub(super) async fn check_http(call: &Call) -> Result<(), ApiError> {
    let member = &call.member;
    if call.caller.rule() != Rule::Diagnostic || !member.is_awaiting_users() {
        return check(call).await.map_err(ApiError::with_grpc_text);
    }

    tokio::select! {
        biased;
        checked = check(call) => checked.map_err(ApiError::with_grpc_text),
        // The box keeps the future of every other call small.
        error = Box::pin(until_users_are_out_of_reach(member)) => Err(error),
    }
}

/// Waits until the member lacks both its users and a leader, and returns the error for a caller.
async fn until_users_are_out_of_reach(member: &LocalMember) -> ApiError {
    sleep_until(member.telemetry.started_at + FIRST_LEADER_WAIT).await;

    let mut leadership = member.node.leadership();
    leadership.wait_for(|current| current.leader.is_none()).await.ok();

    // With the users of an earlier time, the check ends by itself.
    if member.access.auth.is_enabled() {
        return std::future::pending().await;
    }

    let fix = match &member.settings.dev_urls {
        Some(dev) => format!("to start the other members, run: {}", dev.start_command),
        None => {
            "start the other members, or see docs/recovering/repair.md#lost-majority".to_owned()
        }
    };
    let text = format!("this member runs, but has no leader, so it cannot check logins yet; {fix}");
    ApiError::unavailable(text).with_kind(ErrorKind::NoLeader)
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
