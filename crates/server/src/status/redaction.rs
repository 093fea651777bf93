//! The removal of keys, topics and the backup's target from a status, which may come from another
//! member or a cache.

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_auth::Access;
use quorate_node::{EntryDetail, EntryKind};
use quorate_state::{Entry, Operation, Principal};
use serde_json::Value;

use crate::member::LocalMember;
use crate::rest::error::ApiError;
use crate::rest::response;

/// The fields of the backup's status that every user may see.
const BACKUP: [&str; 8] = [
    "is_encrypted",
    "is_uploader",
    "age_ms",
    "first_revision",
    "revision",
    "retention_ms",
    "checkpoint_age_ms",
    "problems",
];

/// Returns the response to `/status` or `/cluster` without the parts that the caller may not see.
pub(crate) async fn redact(member: &LocalMember, body: Bytes) -> Result<Response, ApiError> {
    member.authorize_read(Access::AnyUser).await?;
    let mut json: Value = serde_json::from_slice(&body)
        .map_err(|_| ApiError::unavailable("a member sent an invalid status; check its log"))?;
    let removed = match json.get_mut("members").and_then(Value::as_array_mut) {
        Some(rows) => rows.iter_mut().map(|row| remove(member, &mut row["status"])).sum(),
        None => remove(member, &mut json),
    };
    let body = if removed == 0 { body } else { response::line_of(&json).into() };
    member.delivery().shrink_to(body.len());
    Ok(response::of_bytes(StatusCode::OK, body))
}

/// Returns true if a member that has not caught up may hold data whose permissions it lacks.
/// Without a leader it receives no data, so its disk shows whether it has users.
pub(crate) fn may_lack_permissions(member: &LocalMember, entries: &[EntryDetail]) -> bool {
    !member.caught_up.initialized()
        && (member.expects_users
            || member.node.status().leader.is_some()
            || entries.iter().any(involves_users))
}

/// Returns true if an entry has a user as its caller, or changes the users and roles.
fn involves_users(detail: &EntryDetail) -> bool {
    detail.kind == EntryKind::Command
        && Entry::decode(&detail.body).is_ok_and(|entry| {
            matches!(entry.principal, Principal::User(_))
                || matches!(entry.operation, Operation::Auth(_))
        })
}

/// Removes the parts of one status that the caller may not see, and returns their number.
fn remove(member: &LocalMember, status: &mut Value) -> usize {
    // A member that is behind cannot decide who may see newer data.
    let is_current = status["auth_revision"].as_u64() <= member.auth_revision();
    let mut filter = |list: &str, access: fn(&Value) -> Access<'_>| {
        let Some(Value::Array(items)) = status.get_mut(list) else { return 0 };
        items.extract_if(.., |item| !(is_current && member.is_allowed(access(item)))).count()
    };
    let mut removed = filter("log", |_| Access::Admin)
        + filter("topics", |item| item["topic"].as_str().map_or(Access::Admin, Access::ReadTopic));

    if let Some(Value::Object(backup)) = status.get_mut("backup")
        && !(is_current && member.is_allowed(Access::Admin))
    {
        // The list names the public fields, so that a new one is private.
        for (_, value) in backup.iter_mut().filter(|(name, _)| !BACKUP.contains(&name.as_str())) {
            *value = Value::Null;
            removed += 1;
        }
    }
    removed
}
