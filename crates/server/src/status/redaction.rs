//! The reduction of a status to the parts that its caller may see.
//!
//! **Invariant:** only an administrator sees a field that [`STATUS`] or [`CLUSTER`] does not list.
//! The lists apply to JSON, so a new field is private until it is listed.

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_auth::Access;
use quorate_node::internal::{EntryDetail, EntryKind};
use quorate_state::{Entry, Principal, Subject};
use serde::Deserialize;
use serde_json::{Value, json};

use super::model::ClusterStatus;
use super::verdict::Verdict;
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;

/// The public fields of `/status`. The log entries name keys and users, and the backup's target and
/// errors can contain secrets.
#[rustfmt::skip]
const STATUS: Shape = Shape::Object {
    scalars: &[
        "id", "name", "cluster", "role", "is_learner", "availability", "clock_offset_ms",
        "term", "leader", "voted_for", "last_term", "leader_priority", "priorities_suspended_ms",
        "commit_index", "applied_index", "durable_index", "last_index", "snapshot_index",
        "watchers", "slow_watchers", "watch_revisions_behind", "leases", "empty_leases",
        "revision",
        "auth_revision", "version", "cluster_version", "upgrade", "etcd_version",
        "rejects_writes", "topics_fill_quota", "has_full_topic", "shortage", "full_memory",
        "history", "uptime_ms", "run_id", "election_timeout_ms", "impairment", "lost_values",
        "leader_lease_ms", "lost_data_at", "lacks_agreed_time",
    ],
    nested: &[
        ("election_timer", Shape::Object { scalars: &["elapsed_ms", "limit_ms"], nested: &[] }),
        ("peers", Shape::List(&PEER)),
        ("log", Shape::List(&Shape::Private)),
        ("topics", Shape::List(&Shape::Topic)),
        ("topic_warnings", Shape::List(&Shape::Topic)),
        ("backup", BACKUP),
        ("disconnected", TEXTS),
        ("founders_missing", TEXTS),
        ("replaced_peers", TEXTS),
        ("alarms", Shape::List(&Shape::Object { scalars: &["member", "cause"], nested: &[] })),
        ("quotas", Shape::Object { scalars: &[], nested: &[("memory", QUOTA), ("disk", QUOTA)] }),
        ("capacity", CAPACITY),
        ("syncs", Shape::Object { scalars: &["all", "slow"], nested: &[] }),
        ("exposures", TEXTS),
        ("client_certificates", Shape::List(&Shape::Private)),
        ("problems", TEXTS),
        ("warnings", TEXTS),
    ],
};

const QUOTA: Shape = Shape::Object { scalars: &["used", "reclaimable", "limit"], nested: &[] };

const CAPACITY: Shape =
    Shape::Object { scalars: &["memory", "disk", "free_bytes", "free_bytes_min"], nested: &[] };

const PEER: Shape = Shape::Object {
    scalars: &["id", "name", "state", "match_index", "next_index", "silent_ms"],
    nested: &[],
};

/// The fields of a topic, and those of a warning about it.
const TOPIC: Shape = Shape::Object { scalars: &["topic", "length", "kind", "text"], nested: &[] };

#[rustfmt::skip]
const BACKUP: Shape = Shape::Object {
    scalars: &[
        "is_encrypted", "is_uploader", "first_revision", "revision",
        "age_ms", "retention_ms", "checkpoint_age_ms",
    ],
    nested: &[("problems", TEXTS)],
};

/// The public fields of `/cluster`. Its verdict is computed again from them.
const CLUSTER: Shape =
    Shape::Object { scalars: &["cluster", "asked"], nested: &[("members", Shape::List(&MEMBER))] };

/// The public fields of a member in `/cluster`. Its `error` can quote the other side.
const MEMBER: Shape = Shape::Object {
    scalars: &["id", "name", "is_learner", "awaits_promotion"],
    nested: &[("client_urls", TEXTS), ("peer_urls", TEXTS), ("status", STATUS)],
};

const TEXTS: Shape = Shape::List(&Shape::Scalar);

/// The part of a JSON value that a user may see. A value of another shape is private.
enum Shape {
    Private,
    /// A number, a text or a boolean.
    Scalar,
    List(&'static Self),
    Object {
        scalars: &'static [&'static str],
        nested: &'static [(&'static str, Self)],
    },
    /// A [`TOPIC`], if the user may read it.
    Topic,
}

impl Shape {
    /// Removes the private parts of `value`. Returns false if the whole value is private.
    fn reduce(&self, value: &mut Value, may_read: &impl Fn(&str) -> bool) -> bool {
        match (self, value) {
            (_, Value::Null)
            | (Self::Scalar, Value::Bool(_) | Value::Number(_) | Value::String(_)) => true,
            (Self::List(shape), Value::Array(elements)) => {
                elements.retain_mut(|element| shape.reduce(element, may_read));
                true
            }
            (Self::Object { .. }, Value::Object(fields)) => {
                fields.retain(|name, field| self.of_field(name).reduce(field, may_read));
                true
            }
            (Self::Topic, topic) => {
                topic["topic"].as_str().is_some_and(may_read) && TOPIC.reduce(topic, may_read)
            }
            (Self::Private | Self::Scalar | Self::List(_) | Self::Object { .. }, _) => false,
        }
    }

    /// Returns the shape of an object's field.
    fn of_field(&self, name: &str) -> &Self {
        let Self::Object { scalars, nested } = self else { return &Self::Private };
        if scalars.contains(&name) {
            return &Self::Scalar;
        }

        let listed = nested.iter().find(|(listed, _)| *listed == name);
        listed.map_or(&Self::Private, |(_, shape)| shape)
    }
}

/// Returns the response to `/status` or `/cluster` with only the parts that the caller may see.
pub(crate) async fn redact(call: &Call, mut body: Bytes) -> Result<Response, ApiError> {
    call.authorize_read(Access::AnyUser).await?;

    let invalid = || ApiError::unavailable("a member sent an invalid status; check its log");
    let mut json: Value = serde_json::from_slice(&body).map_err(|_| invalid())?;

    // The body of `/cluster` has one status for each member, and that of `/status` is one itself.
    let rows = json["members"].as_array();
    let is_cluster = rows.is_some();
    let shape = if is_cluster { &CLUSTER } else { &STATUS };
    let auth_revision = match rows {
        Some(rows) => rows.iter().filter_map(|row| row["status"]["auth_revision"].as_u64()).max(),
        None => json["auth_revision"].as_u64(),
    };

    // A member that is behind cannot decide who may see newer data. A missing revision is `None`,
    // which compares as the oldest.
    let is_current = auth_revision <= call.member.access.auth_revision();
    let may_see = |access: Access<'_>| is_current && call.is_allowed(access);

    // An administrator's body keeps its bytes, which it may share with the cache.
    if !may_see(Access::Admin) {
        let may_read = |topic: &str| may_see(Access::ReadTopic(topic));
        if !shape.reduce(&mut json, &may_read) {
            return Err(invalid());
        }

        if is_cluster {
            let cluster = ClusterStatus::deserialize(&json).map_err(|_| invalid())?;
            json["verdict"] = json!(Verdict::of(&cluster));
        }
        body = response::line_of(&json).into();
    }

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
    matches!(entry.principal, Principal::User(_)) || matches!(entry.subject(), Subject::Users)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_private_at_any_depth_until_it_is_listed() {
        let status = json!({
            "new": "secret",
            "name": {"was_a_text": "secret"},
            "term": 2,
            "election_timer": {"limit_ms": 1, "new": "secret"},
            "peers": [{"id": "2", "new": "secret"}],
            "log": [{"entry": "secret"}],
            "topics": [{"topic": "own", "new": "secret"}, {"topic": "secret"}, {"length": 1}],
            "topic_warnings": [{"topic": "own", "text": "own"}, {"topic": "secret", "text": "a"}],
            "backup": {"revision": 3, "url": "secret", "error": "secret"},
            "problems": ["late", {"new": "secret"}],
            "controls_url": "secret",
        });
        let members = json!([{"status": status, "new": "secret"}, {"error": "secret"}]);
        let mut cluster = json!({"asked": "1", "new": "secret", "members": members});

        assert!(CLUSTER.reduce(&mut cluster, &|topic| topic == "own"));

        let status = json!({
            "term": 2,
            "election_timer": {"limit_ms": 1},
            "peers": [{"id": "2"}],
            "log": [],
            "topics": [{"topic": "own"}],
            "topic_warnings": [{"topic": "own", "text": "own"}],
            "backup": {"revision": 3},
            "problems": ["late"],
        });
        assert_eq!(cluster, json!({"asked": "1", "members": [{"status": status}, {}]}));
    }
}
