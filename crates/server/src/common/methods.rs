//! The rule of each gRPC method and HTTP route (`docs/operating/users.md`).
//!
//! The router applies a rule before it reads the request's body. The keys in the body are checked
//! later, where the request reaches the data. A call without a rule is denied.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Method;

use self::Rule::{Admin, Diagnostic, Login, Optional, Public, User, Watchers};

/// The callers that may begin a call while users are enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Every caller. The call is not audited.
    Public,
    /// Every caller. Credentials in the headers are ignored, because they may have expired.
    Login,
    /// Every caller, unless the credentials are invalid.
    Optional,
    /// Every caller. As in etcd, each watcher is checked and rejected separately.
    Watchers,
    /// Every user, even at a restarted member that has no quorum.
    Diagnostic,
    /// Every user.
    User,
    /// The users with the role `root`.
    Admin,
    /// No caller.
    Deny,
}

/// The name of a call, and its rule.
pub(crate) type Row = (&'static str, Rule);

/// The row of a call that the table lacks. Its path could contain a secret, so it has no name.
const UNKNOWN: Row = ("unknown", Rule::Deny);

/// The gRPC methods and the HTTP routes. The gateway uses the rows of the gRPC methods.
const TABLE: &[Row] = &[
    ("/etcdserverpb.KV/Range", User),
    ("/etcdserverpb.KV/RangeStream", User),
    ("/etcdserverpb.KV/Put", User),
    ("/etcdserverpb.KV/DeleteRange", User),
    ("/etcdserverpb.KV/Txn", User),
    ("/etcdserverpb.KV/Compact", Admin),
    ("/etcdserverpb.Watch/Watch", Watchers),
    ("/etcdserverpb.Lease/LeaseGrant", User),
    ("/etcdserverpb.Lease/LeaseRevoke", User),
    ("/etcdserverpb.Lease/LeaseKeepAlive", User),
    ("/etcdserverpb.Lease/LeaseTimeToLive", User),
    ("/etcdserverpb.Lease/LeaseLeases", User),
    ("/etcdserverpb.Cluster/MemberList", Diagnostic),
    ("/etcdserverpb.Cluster/MemberAdd", Admin),
    ("/etcdserverpb.Cluster/MemberRemove", Admin),
    ("/etcdserverpb.Cluster/MemberUpdate", Admin),
    ("/etcdserverpb.Cluster/MemberPromote", Admin),
    ("/etcdserverpb.Maintenance/Status", Diagnostic),
    ("/etcdserverpb.Maintenance/Alarm", User),
    ("/etcdserverpb.Maintenance/Defragment", Admin),
    ("/etcdserverpb.Maintenance/Hash", Admin),
    ("/etcdserverpb.Maintenance/HashKV", Admin),
    ("/etcdserverpb.Maintenance/Snapshot", Admin),
    ("/etcdserverpb.Maintenance/MoveLeader", Admin),
    ("/etcdserverpb.Maintenance/Downgrade", Admin),
    ("/etcdserverpb.Auth/Authenticate", Login),
    ("/etcdserverpb.Auth/AuthStatus", Optional),
    ("/etcdserverpb.Auth/UserGet", User),
    ("/etcdserverpb.Auth/RoleGet", User),
    ("/etcdserverpb.Auth/AuthEnable", Admin),
    ("/etcdserverpb.Auth/AuthDisable", Admin),
    ("/etcdserverpb.Auth/UserAdd", Admin),
    ("/etcdserverpb.Auth/UserList", Admin),
    ("/etcdserverpb.Auth/UserDelete", Admin),
    ("/etcdserverpb.Auth/UserChangePassword", Admin),
    ("/etcdserverpb.Auth/UserGrantRole", Admin),
    ("/etcdserverpb.Auth/UserRevokeRole", Admin),
    ("/etcdserverpb.Auth/RoleAdd", Admin),
    ("/etcdserverpb.Auth/RoleList", Admin),
    ("/etcdserverpb.Auth/RoleDelete", Admin),
    ("/etcdserverpb.Auth/RoleGrantPermission", Admin),
    ("/etcdserverpb.Auth/RoleRevokePermission", Admin),
    ("/v3lockpb.Lock/Lock", User),
    ("/v3lockpb.Lock/Unlock", User),
    ("/v3electionpb.Election/Campaign", User),
    ("/v3electionpb.Election/Proclaim", User),
    ("/v3electionpb.Election/Leader", User),
    ("/v3electionpb.Election/Observe", User),
    ("/v3electionpb.Election/Resign", User),
    ("/quorate.v1.Queue/CreateTopic", User),
    ("/quorate.v1.Queue/ListTopics", User),
    ("/quorate.v1.Queue/DeleteTopic", User),
    ("/quorate.v1.Queue/Append", User),
    ("/quorate.v1.Queue/Take", User),
    ("/quorate.v1.Queue/TakeWait", User),
    ("/quorate.v1.Queue/Ack", User),
    ("/quorate.v1.Queue/Peek", User),
    ("/quorate.v1.Queue/Len", User),
    ("/grpc.health.v1.Health/Check", Public),
    ("/grpc.health.v1.Health/Watch", Public),
    ("GET /kv/{*key}", User),
    ("PUT /kv/{*key}", User),
    ("DELETE /kv/{*key}", User),
    ("GET /kv", User),
    ("PUT /kv", User),
    ("DELETE /kv", User),
    ("GET /watch", User),
    ("GET /topic", User),
    ("PUT /topic", User),
    ("GET /topic/{*topic}", User),
    ("PUT /message", User),
    ("GET /message/{*topic}", User),
    ("POST /ack", User),
    ("GET /lease", User),
    ("POST /lease", User),
    ("GET /lease/{id}", User),
    ("DELETE /lease/{id}", User),
    ("POST /lease/{id}/keep-alive", User),
    ("GET /lock/{*name}", User),
    ("POST /lock/{*name}", User),
    ("DELETE /lock/{*name}", User),
    ("POST /executeCommand", User),
    ("POST /logout", User),
    ("POST /login", Login),
    ("GET /login", Diagnostic),
    ("GET /status", Diagnostic),
    ("GET /cluster", Diagnostic),
    ("GET /version", Public),
    ("GET /health", Public),
    ("GET /metrics", Public),
    ("GET /livez", Public),
    ("GET /livez/{check}", Public),
    ("GET /readyz", Public),
    ("GET /readyz/{check}", Public),
    ("GET /openapi.json", Public),
    ("GET /", Public),
    ("GET /dashboard/{file}", Public),
];

/// Returns the row for the path of a gRPC method.
pub(crate) fn of_grpc(path: &str) -> Row {
    static ROWS: LazyLock<HashMap<&str, Row>> =
        LazyLock::new(|| TABLE.iter().map(|row| (row.0, *row)).collect());
    ROWS.get(path).copied().unwrap_or(UNKNOWN)
}

/// Returns the row for an HTTP request.
pub(crate) fn of_http(method: &Method, path: &str) -> Row {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let route = |name: &'static str| name.strip_prefix(method)?.strip_prefix(' ');
    let found = TABLE.iter().find(|row| route(row.0).is_some_and(|route| is_match(route, path)));
    found.copied().unwrap_or(UNKNOWN)
}

/// Returns true if a route matches a path. `{name}` is one segment, and `{*name}` is the rest.
fn is_match(route: &str, path: &str) -> bool {
    let Some((prefix, variable)) = route.split_once('{') else { return route == path };
    let (name, suffix) = variable.split_once('}').expect("the table closes each brace");
    let value = path.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    value.is_some_and(|value| !value.is_empty() && (name.starts_with('*') || !value.contains('/')))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_method_and_route_of_the_schemas_has_exactly_one_rule() {
        let methods = quorate_proto::METHODS.iter().filter(|it| !it.service.contains(".peer."));
        let mut calls = Vec::from_iter(methods.map(|it| format!("/{}/{}", it.service, it.name)));
        calls.extend(["Check", "Watch"].map(|name| format!("/grpc.health.v1.Health/{name}")));
        calls.extend(["GET /", "GET /dashboard/{file}"].map(str::to_owned));
        let document: serde_json::Value =
            serde_json::from_str(include_str!("../rest/openapi.json")).unwrap();
        for (path, item) in document["paths"].as_object().unwrap() {
            let methods = item.as_object().unwrap().keys().filter(|key| *key != "parameters");
            calls.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        let rules = BTreeSet::from_iter(TABLE.iter().map(|row| row.0.replace("{*", "{")));
        assert_eq!(rules.len(), TABLE.len());
        let calls = BTreeSet::from_iter(calls);
        assert_eq!(calls.symmetric_difference(&rules).next(), None);
    }

    #[test]
    fn a_call_without_a_rule_is_denied() {
        assert_eq!(of_grpc("/etcdserverpb.KV/Other"), UNKNOWN);
        assert_eq!(of_http(&Method::POST, "/health"), UNKNOWN);
        for path in ["/livez/../kv/a", "/dashboard/", "/health/", "//", "/etcdserverpb.KV/Put"] {
            assert_eq!(of_http(&Method::GET, path), UNKNOWN, "{path}");
        }
        assert_eq!(of_http(&Method::HEAD, "/kv/a/b"), ("GET /kv/{*key}", User));
    }
}
