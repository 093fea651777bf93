//! The table of gRPC methods, from which the router, the gateway and the metrics work.
//!
//! A new method needs a row here, a function in `api/`, and its adapter in `grpc/`. A method
//! without a row is not served. The schema states whether a method streams.

use std::collections::HashMap;
use std::sync::LazyLock;

use self::Class::{Operator, Plain, Waiting};
use self::Rule::{Admin, Diagnostic, Login, Optional, User, Watchers};
use self::Size::{Data, Kib};

/// A method's name, access rule, size limit, class and gateway paths.
type Columns = (&'static str, Rule, Size, Class, &'static [&'static str]);

/// The methods of each service.
///
/// Three limits must stay small. Keep-alives never wait for memory, decoding inflates the URLs of a
/// member, and any client can make a login wait.
#[rustfmt::skip]
const TABLE: &[(&str, &[Columns])] = &[
    ("etcdserverpb.KV", &[
        ("Range",       User,  Data, Plain, &["kv/range"]),
        ("RangeStream", User,  Data, Plain, &["kv/rangestream"]),
        ("Put",         User,  Data, Plain, &["kv/put"]),
        ("DeleteRange", User,  Data, Plain, &["kv/deleterange"]),
        ("Txn",         User,  Data, Plain, &["kv/txn"]),
        ("Compact",     Admin, Data, Plain, &["kv/compaction"]),
    ]),
    ("etcdserverpb.Watch", &[
        ("Watch", Watchers, Data, Plain, &["watch"]),
    ]),
    ("etcdserverpb.Lease", &[
        ("LeaseGrant",      User, Kib(1), Plain, &["lease/grant"]),
        ("LeaseRevoke",     User, Kib(1), Plain, &["lease/revoke", "kv/lease/revoke"]),
        ("LeaseKeepAlive",  User, Kib(1), Plain, &["lease/keepalive"]),
        ("LeaseTimeToLive", User, Kib(1), Plain, &["lease/timetolive", "kv/lease/timetolive"]),
        ("LeaseLeases",     User, Kib(1), Plain, &["lease/leases", "kv/lease/leases"]),
    ]),
    ("etcdserverpb.Cluster", &[
        ("MemberList",    Diagnostic, Kib(16), Operator, &["cluster/member/list"]),
        ("MemberAdd",     Admin,      Kib(16), Plain,    &["cluster/member/add"]),
        ("MemberRemove",  Admin,      Kib(16), Plain,    &["cluster/member/remove"]),
        ("MemberUpdate",  Admin,      Kib(16), Plain,    &["cluster/member/update"]),
        ("MemberPromote", Admin,      Kib(16), Plain,    &["cluster/member/promote"]),
    ]),
    ("etcdserverpb.Maintenance", &[
        ("Status",     Diagnostic, Kib(4096), Operator, &["maintenance/status"]),
        ("Alarm",      User,       Kib(4096), Operator, &["maintenance/alarm"]),
        ("Defragment", Admin,      Kib(4096), Operator, &["maintenance/defragment"]),
        ("Hash",       Admin,      Kib(4096), Operator, &["maintenance/hash"]),
        ("HashKV",     Admin,      Kib(4096), Operator, &["maintenance/hashkv"]),
        ("Snapshot",   Admin,      Kib(4096), Operator, &["maintenance/snapshot"]),
        ("MoveLeader", Admin,      Kib(4096), Operator, &["maintenance/transfer-leadership"]),
        ("Downgrade",  Admin,      Kib(4096), Operator, &["maintenance/downgrade"]),
    ]),
    ("etcdserverpb.Auth", &[
        ("Authenticate",         Login,    Kib(8),  Operator, &["auth/authenticate"]),
        ("AuthStatus",           Optional, Kib(64), Plain,    &["auth/status"]),
        ("UserGet",              User,     Kib(64), Plain,    &["auth/user/get"]),
        ("RoleGet",              User,     Kib(64), Plain,    &["auth/role/get"]),
        ("AuthEnable",           Admin,    Kib(64), Plain,    &["auth/enable"]),
        ("AuthDisable",          Admin,    Kib(64), Plain,    &["auth/disable"]),
        ("UserAdd",              Admin,    Kib(64), Plain,    &["auth/user/add"]),
        ("UserList",             Admin,    Kib(64), Plain,    &["auth/user/list"]),
        ("UserDelete",           Admin,    Kib(64), Plain,    &["auth/user/delete"]),
        ("UserChangePassword",   Admin,    Kib(64), Plain,    &["auth/user/changepw"]),
        ("UserGrantRole",        Admin,    Kib(64), Plain,    &["auth/user/grant"]),
        ("UserRevokeRole",       Admin,    Kib(64), Plain,    &["auth/user/revoke"]),
        ("RoleAdd",              Admin,    Kib(64), Plain,    &["auth/role/add"]),
        ("RoleList",             Admin,    Kib(64), Plain,    &["auth/role/list"]),
        ("RoleDelete",           Admin,    Kib(64), Plain,    &["auth/role/delete"]),
        ("RoleGrantPermission",  Admin,    Kib(64), Plain,    &["auth/role/grant"]),
        ("RoleRevokePermission", Admin,    Kib(64), Plain,    &["auth/role/revoke"]),
    ]),
    ("v3lockpb.Lock", &[
        ("Lock",   User, Data, Waiting, &["lock/lock"]),
        ("Unlock", User, Data, Plain,   &["lock/unlock"]),
    ]),
    ("v3electionpb.Election", &[
        ("Campaign", User, Data, Waiting, &["election/campaign"]),
        ("Proclaim", User, Data, Plain,   &["election/proclaim"]),
        ("Leader",   User, Data, Plain,   &["election/leader"]),
        ("Observe",  User, Data, Waiting, &["election/observe"]),
        ("Resign",   User, Data, Plain,   &["election/resign"]),
    ]),
    ("quorate.v1.Upgrade", &[
        ("Finalize", Admin, Kib(1), Plain, &[]),
    ]),
    ("quorate.v1.Inspect", &[
        ("List",  User, Data,     Plain, &["inspect/list"]),
        ("Usage", User, Data,     Plain, &["inspect/usage"]),
        ("Top",   User, Kib(1),   Plain, &["inspect/top"]),
        ("Locks", User, Data,     Plain, &["inspect/locks"]),
        ("Times", User, Kib(128), Plain, &["inspect/times"]),
    ]),
    ("quorate.v1.Queue", &[
        ("CreateTopic", User, Data, Plain,   &[]),
        ("UpdateTopic", User, Data, Plain,   &[]),
        ("ListTopics",  User, Data, Plain,   &[]),
        ("DeleteTopic", User, Data, Plain,   &[]),
        ("Append",      User, Data, Plain,   &[]),
        ("Take",        User, Data, Plain,   &[]),
        ("TakeWait",    User, Data, Waiting, &[]),
        ("Ack",         User, Data, Plain,   &[]),
        ("Extend",      User, Data, Plain,   &[]),
        ("Nack",        User, Data, Plain,   &[]),
        ("Redrive",     User, Data, Plain,   &[]),
        ("Purge",       User, Data, Plain,   &[]),
        ("Transact",    User, Data, Plain,   &[]),
        ("Peek",        User, Data, Plain,   &[]),
        ("Len",         User, Data, Plain,   &[]),
    ]),
];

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

/// The name of a method or an HTTP route, and its rule (`docs/reference/permissions.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) rule: Rule,
}

impl Row {
    pub(crate) const fn new(name: &'static str, rule: Rule) -> Self {
        Self { name, rule }
    }
}

/// The row of a call that the tables lack. Its path could contain a secret, so it has no name.
pub(crate) const UNKNOWN: Row = Row::new("unknown", Rule::Deny);

/// The size limit of a request message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Size {
    /// The configured limit for requests with keys and values.
    Data,
    /// A fixed number of kibibytes.
    Kib(usize),
}

/// The treatment of a call by a member that is busy or draining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A call that depends only on the cluster.
    Plain,
    /// A call that waits for another client. It must leave memory for that client's call.
    Waiting,
    /// A call that an operator needs to inspect or back up a member, even while it is draining.
    Operator,
}

/// A gRPC method for clients.
#[derive(Debug)]
pub(crate) struct Method {
    /// The position in [`Self::all`].
    pub(crate) index: usize,
    /// The request path, `/service/method`.
    pub(crate) path: String,
    /// The names and the kind of streaming, which are also the labels of the metrics.
    pub(crate) schema: quorate_proto::Method,
    pub(crate) rule: Rule,
    pub(crate) size: Size,
    pub(crate) class: Class,
    /// The paths in the JSON gateway, without their prefix.
    pub(crate) gateway_paths: &'static [&'static str],
}

impl Method {
    /// Returns all methods.
    pub(crate) fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Method>> = LazyLock::new(|| {
            let mut methods = Vec::new();
            for &(service, rows) in TABLE {
                for &columns in rows {
                    let index = methods.len();
                    methods.push(Method::new(index, service, columns));
                }
            }
            methods
        });

        &ALL
    }

    /// Returns the method with this request path.
    pub(crate) fn find(path: &str) -> Option<&'static Self> {
        static BY_PATH: LazyLock<HashMap<&str, &Method>> =
            LazyLock::new(|| Method::all().iter().map(|method| (&*method.path, method)).collect());

        BY_PATH.get(path).copied()
    }

    fn new(index: usize, service: &str, columns: Columns) -> Self {
        let (name, rule, size, class, gateway_paths) = columns;

        let schema = *quorate_proto::METHODS
            .iter()
            .find(|schema| schema.service == service && schema.name == name)
            .expect("each row names a method of the schema");

        Self { index, path: format!("/{service}/{name}"), schema, rule, size, class, gateway_paths }
    }

    /// Returns the name and the rule with which the callers of this method are checked.
    pub(crate) fn row(&'static self) -> Row {
        Row::new(&self.path, self.rule)
    }

    /// Returns true if the call has one request and one response.
    pub(crate) fn is_unary(&self) -> bool {
        self.schema.kind == "unary"
    }

    /// Returns true if the requests are a stream, which may be idle indefinitely.
    pub(crate) fn has_request_stream(&self) -> bool {
        matches!(self.schema.kind, "bidi_stream" | "client_stream")
    }

    /// Returns true if a long duration of the call means that the cluster is slow.
    pub(crate) fn is_prompt(&self) -> bool {
        self.is_unary() && self.class != Waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_method_of_the_schema_has_exactly_one_row() {
        for schema in quorate_proto::METHODS {
            let rows = Method::all().iter().filter(|method| method.schema == *schema).count();
            assert_eq!(rows, usize::from(!schema.service.contains(".peer.")), "{schema:?}");
        }
    }

    #[test]
    fn only_an_exact_path_has_a_row() {
        assert_eq!(
            Method::find("/etcdserverpb.KV/Put").unwrap().row(),
            Row::new("/etcdserverpb.KV/Put", User)
        );

        for path in ["/etcdserverpb.KV/Other", "/etcdserverpb.KV/Put/", "etcdserverpb.KV/Put", ""] {
            assert!(Method::find(path).is_none(), "{path}");
        }
    }
}
