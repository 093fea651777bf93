//! The removal of keys, topics and the backup's target from a status, which may come from another
//! member or a cache.

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_auth::Access;
use quorate_node::{EntryDetail, EntryKind};
use quorate_state::{Entry, Operation, Principal};
use serde_json::Value;

use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;

/// The fields of the backup's status that every user may see.
const PUBLIC_BACKUP_FIELDS: [&str; 8] = [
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
pub(crate) async fn redact(call: &Call, body: Bytes) -> Result<Response, ApiError> {
    call.authorize_read(Access::AnyUser).await?;

    let mut json: Value = serde_json::from_slice(&body)
        .map_err(|_| ApiError::unavailable("a member sent an invalid status; check its log"))?;

    // The body of `/cluster` has one status for each member, and that of `/status` is one itself.
    let removed = match json.get_mut("members").and_then(Value::as_array_mut) {
        Some(rows) => rows.iter_mut().map(|row| remove_private(call, &mut row["status"])).sum(),
        None => remove_private(call, &mut json),
    };

    // An unchanged body keeps its bytes, which it may share with the cache.
    let body = if removed == 0 { body } else { response::line_of(&json).into() };
    call.delivery().shrink_to(body.len());
    Ok(response::of_bytes(StatusCode::OK, body))
}

/// Returns true if a member that has not caught up may hold data whose permissions it lacks.
pub(crate) fn may_lack_permissions(member: &LocalMember, entries: &[EntryDetail]) -> bool {
    if member.lifecycle.has_caught_up() {
        return false;
    }
    if member.access.expects_users || member.node.status().leader.is_some() {
        return true;
    }

    // Without a leader the member receives no data, so its disk shows whether it has users.
    entries.iter().any(involves_users)
}

/// Returns true if an entry has a user as its caller, or changes the users and roles.
fn involves_users(detail: &EntryDetail) -> bool {
    if detail.kind != EntryKind::Command {
        return false;
    }

    let Ok(entry) = Entry::decode(&detail.body) else { return false };
    matches!(entry.principal, Principal::User(_)) || matches!(entry.operation, Operation::Auth(_))
}

/// Removes the parts of one status that the caller may not see, and returns their number.
fn remove_private(call: &Call, status: &mut Value) -> usize {
    // A member that is behind cannot decide who may see newer data. A missing revision is `None`,
    // which compares as the oldest.
    let is_current = status["auth_revision"].as_u64() <= call.member.access.auth_revision();
    let may_see = |access: Access<'_>| is_current && call.is_allowed(access);

    let mut removed = 0;

    // The log entries name keys and users, so only an administrator may see them.
    if let Some(Value::Array(entries)) = status.get_mut("log") {
        removed += entries.extract_if(.., |_| !may_see(Access::Admin)).count();
    }

    if let Some(Value::Array(topics)) = status.get_mut("topics") {
        removed += topics.extract_if(.., |topic| !may_see(topic_access(topic))).count();
    }

    if let Some(Value::Object(backup)) = status.get_mut("backup")
        && !may_see(Access::Admin)
    {
        // The list names the public fields, so that a new one is private.
        for (name, value) in backup {
            if !PUBLIC_BACKUP_FIELDS.contains(&name.as_str()) {
                *value = Value::Null;
                removed += 1;
            }
        }
    }

    removed
}

/// Returns the access that an element of `topics` requires. Without a name, only an administrator
/// may see it.
fn topic_access(topic: &Value) -> Access<'_> {
    match topic["topic"].as_str() {
        Some(name) => Access::ReadTopic(name),
        None => Access::Admin,
    }
}
