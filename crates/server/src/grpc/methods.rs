//! The table of gRPC methods, from which the router, the gateway and the metrics work.
//!
//! One row declares a method: its name, its rule, its size limit, its class and its adapter. A
//! method without a row is not served. The schema states whether a method streams.
//!
//! Three limits must stay small. Keep-alives never wait for memory, decoding inflates the URLs of a
//! member, and any client can make a login wait.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::row::{Adapter, Row};
use super::{keep_alive, metadata, watch};
use crate::api::maintenance::inspect;
use crate::api::{
    cluster, counters, elections, kv, leases, maintenance, queue, transactions, users,
};
use crate::common::endpoints::Class::{Operator, Plain, Waiting};
use crate::common::endpoints::Method;
use crate::common::endpoints::Rule::{Admin, Diagnostic, Login, Optional, User, Watchers};
use crate::common::endpoints::Size::{Data, Kib};
use crate::limits::lists::{Lists, is_flat_put, is_flat_txn};

/// The name and the methods of each service.
const SERVICES: &[(&str, &[Row])] = &[
    ("etcdserverpb.KV", KV),
    ("etcdserverpb.Watch", WATCH),
    ("etcdserverpb.Lease", LEASE),
    ("etcdserverpb.Cluster", CLUSTER),
    ("etcdserverpb.Maintenance", MAINTENANCE),
    ("etcdserverpb.Auth", AUTH),
    ("v3lockpb.Lock", LOCK),
    ("v3electionpb.Election", ELECTION),
    ("quorate.v1.Upgrade", UPGRADE),
    ("quorate.v1.Inspect", INSPECT),
    ("quorate.v1.Queue", QUEUE),
    ("quorate.v1.Counter", COUNTER),
    ("quorate.v1.Transaction", TRANSACTION),
];

const KV: &[Row] = &[
    Row::new("Range", User, Data, Plain, |raw| raw.with_metadata(metadata::range))
        .gateway(&["kv/range"]),
    Row::new("RangeStream", User, Data, Plain, |raw| raw.streaming(metadata::range_stream))
        .gateway(&["kv/rangestream"]),
    Row::new("Put", User, Data, Plain, |raw| raw.write(kv::put))
        .gateway(&["kv/put"])
        .flat_if(is_flat_put),
    Row::new("DeleteRange", User, Data, Plain, |raw| raw.write(kv::delete_range))
        .gateway(&["kv/deleterange"]),
    Row::new("Txn", User, Data, Plain, |raw| {
        let lists = Lists::Txn(raw.call.member.settings.limits);
        raw.counting(lists).with_metadata(metadata::txn)
    })
    .gateway(&["kv/txn"])
    .flat_if(is_flat_txn)
    .costly(),
    Row::new("Compact", Admin, Data, Plain, |raw| raw.write(kv::compact))
        .gateway(&["kv/compaction"]),
];

const WATCH: &[Row] =
    &[Row::stream("Watch", Watchers, Data, Plain, watch::open).gateway(&["watch"])];

const LEASE: &[Row] = &[
    Row::new("LeaseGrant", User, Kib(1), Plain, |raw| raw.with_metadata(metadata::grant))
        .gateway(&["lease/grant"]),
    Row::new("LeaseRevoke", User, Kib(1), Plain, |raw| raw.write(leases::revoke))
        .gateway(&["lease/revoke", "kv/lease/revoke"]),
    Row::stream("LeaseKeepAlive", User, Kib(1), Plain, keep_alive::open)
        .gateway(&["lease/keepalive"]),
    Row::new("LeaseTimeToLive", User, Kib(1), Plain, |raw| raw.unary(leases::time_to_live))
        .gateway(&["lease/timetolive", "kv/lease/timetolive"]),
    Row::new("LeaseLeases", User, Kib(1), Plain, |raw| raw.unary(leases::list))
        .gateway(&["lease/leases", "kv/lease/leases"]),
];

const CLUSTER: &[Row] = &[
    Row::new("MemberList", Diagnostic, Kib(16), Operator, |raw| raw.unary(cluster::list))
        .gateway(&["cluster/member/list"]),
    Row::new("MemberAdd", Admin, Kib(16), Plain, |raw| raw.with_metadata(metadata::member_add))
        .gateway(&["cluster/member/add"]),
    Row::new("MemberRemove", Admin, Kib(16), Plain, |raw| raw.unary(cluster::remove))
        .gateway(&["cluster/member/remove"]),
    Row::new("MemberUpdate", Admin, Kib(16), Plain, |raw| raw.unary(cluster::update))
        .gateway(&["cluster/member/update"]),
    Row::new("MemberPromote", Admin, Kib(16), Plain, |raw| raw.unary(cluster::promote))
        .gateway(&["cluster/member/promote"]),
];

const MAINTENANCE: &[Row] = &[
    Row::new("Status", Diagnostic, Kib(4096), Operator, |raw| raw.with_metadata(metadata::status))
        .gateway(&["maintenance/status"]),
    Row::new("Alarm", User, Kib(4096), Operator, |raw| raw.unary(maintenance::alarm))
        .gateway(&["maintenance/alarm"]),
    Row::new("Defragment", Admin, Kib(4096), Operator, |raw| raw.unary(maintenance::defragment))
        .gateway(&["maintenance/defragment"]),
    Row::new("Hash", Admin, Kib(4096), Operator, |raw| raw.unary(maintenance::hash))
        .gateway(&["maintenance/hash"]),
    Row::new("HashKV", Admin, Kib(4096), Operator, |raw| raw.unary(maintenance::hash_kv))
        .gateway(&["maintenance/hashkv"]),
    Row::new("Snapshot", Admin, Kib(4096), Operator, |raw| raw.streaming(metadata::snapshot))
        .gateway(&["maintenance/snapshot"]),
    Row::new("MoveLeader", Admin, Kib(4096), Operator, |raw| {
        raw.with_metadata(metadata::move_leader)
    })
    .gateway(&["maintenance/transfer-leadership"]),
    Row::new("Downgrade", Admin, Kib(4096), Operator, |raw| raw.unary(maintenance::downgrade))
        .gateway(&["maintenance/downgrade"]),
];

const AUTH: &[Row] = &[
    Row::new("Authenticate", Login, Kib(8), Operator, |raw| raw.unary(users::authenticate))
        .gateway(&["auth/authenticate"]),
    Row::new("AuthStatus", Optional, Kib(64), Plain, |raw| raw.unary(users::status))
        .gateway(&["auth/status"]),
    Row::new("UserGet", User, Kib(64), Plain, |raw| raw.unary(users::get_user))
        .gateway(&["auth/user/get"]),
    Row::new("RoleGet", User, Kib(64), Plain, |raw| raw.unary(users::get_role))
        .gateway(&["auth/role/get"]),
    Row::new("AuthEnable", Admin, Kib(64), Plain, |raw| raw.unary(users::enable))
        .gateway(&["auth/enable"]),
    Row::new("AuthDisable", Admin, Kib(64), Plain, |raw| raw.unary(users::disable))
        .gateway(&["auth/disable"]),
    Row::new("UserAdd", Admin, Kib(64), Plain, |raw| raw.unary(users::add_user))
        .gateway(&["auth/user/add"]),
    Row::new("UserList", Admin, Kib(64), Plain, |raw| raw.unary(users::list_users))
        .gateway(&["auth/user/list"]),
    Row::new("UserDelete", Admin, Kib(64), Plain, |raw| raw.unary(users::delete_user))
        .gateway(&["auth/user/delete"]),
    Row::new("UserChangePassword", Admin, Kib(64), Plain, |raw| raw.unary(users::change_password))
        .gateway(&["auth/user/changepw"]),
    Row::new("UserGrantRole", Admin, Kib(64), Plain, |raw| raw.unary(users::grant_role))
        .gateway(&["auth/user/grant"]),
    Row::new("UserRevokeRole", Admin, Kib(64), Plain, |raw| raw.unary(users::revoke_role))
        .gateway(&["auth/user/revoke"]),
    Row::new("RoleAdd", Admin, Kib(64), Plain, |raw| raw.unary(users::add_role))
        .gateway(&["auth/role/add"]),
    Row::new("RoleList", Admin, Kib(64), Plain, |raw| raw.unary(users::list_roles))
        .gateway(&["auth/role/list"]),
    Row::new("RoleDelete", Admin, Kib(64), Plain, |raw| raw.unary(users::delete_role))
        .gateway(&["auth/role/delete"]),
    Row::new("RoleGrantPermission", Admin, Kib(64), Plain, |raw| {
        raw.unary(users::grant_permission)
    })
    .gateway(&["auth/role/grant"]),
    Row::new("RoleRevokePermission", Admin, Kib(64), Plain, |raw| {
        raw.unary(users::revoke_permission)
    })
    .gateway(&["auth/role/revoke"]),
];

const LOCK: &[Row] = &[
    Row::new("Lock", User, Data, Waiting, |raw| raw.without_code().with_metadata(metadata::lock))
        .gateway(&["lock/lock"]),
    Row::new("Unlock", User, Data, Plain, |raw| raw.without_code().unary(elections::unlock))
        .gateway(&["lock/unlock"]),
];

const ELECTION: &[Row] = &[
    Row::new("Campaign", User, Data, Waiting, |raw| {
        raw.without_code().with_metadata(metadata::campaign)
    })
    .gateway(&["election/campaign"]),
    Row::new("Proclaim", User, Data, Plain, |raw| raw.without_code().unary(elections::proclaim))
        .gateway(&["election/proclaim"]),
    Row::new("Leader", User, Data, Plain, |raw| raw.without_code().unary(elections::leader))
        .gateway(&["election/leader"]),
    Row::new("Observe", User, Data, Waiting, |raw| raw.without_code().streaming(metadata::observe))
        .gateway(&["election/observe"]),
    Row::new("Resign", User, Data, Plain, |raw| raw.without_code().unary(elections::resign))
        .gateway(&["election/resign"]),
];

const UPGRADE: &[Row] =
    &[Row::new("Finalize", Admin, Kib(1), Plain, |raw| raw.unary(cluster::finalize_upgrade))];

const INSPECT: &[Row] = &[
    Row::new("List", User, Data, Plain, |raw| raw.unary(inspect::list)).gateway(&["inspect/list"]),
    Row::new("Usage", User, Data, Plain, |raw| raw.unary(inspect::usage))
        .gateway(&["inspect/usage"]),
    Row::new("Top", User, Kib(1), Plain, |raw| raw.unary(inspect::top)).gateway(&["inspect/top"]),
    Row::new("Locks", User, Data, Plain, |raw| raw.unary(inspect::locks))
        .gateway(&["inspect/locks"]),
    Row::new("Times", User, Kib(128), Plain, |raw| raw.unary(inspect::times))
        .gateway(&["inspect/times"]),
];

const QUEUE: &[Row] = &[
    Row::new("CreateTopic", User, Data, Plain, |raw| raw.write(queue::create_topic)),
    Row::new("UpdateTopic", User, Data, Plain, |raw| raw.write(queue::update_topic)),
    Row::new("ListTopics", User, Data, Plain, |raw| raw.unary(queue::list_topics)),
    Row::new("DeleteTopic", User, Data, Plain, |raw| raw.write(queue::delete_topic)),
    Row::new("Append", User, Data, Plain, |raw| raw.counting(Lists::Append).write(queue::append)),
    Row::new("Take", User, Data, Plain, |raw| raw.write(queue::take)),
    Row::new("TakeWait", User, Data, Waiting, |raw| raw.write(queue::take_wait)),
    Row::new("Ack", User, Data, Plain, |raw| raw.counting(Lists::Ack).write(queue::ack)),
    Row::new("AckAndTake", User, Data, Plain, |raw| {
        raw.counting(Lists::Ack).write(queue::ack_and_take)
    }),
    Row::new("Extend", User, Data, Plain, |raw| raw.counting(Lists::Ack).write(queue::extend)),
    Row::new("Nack", User, Data, Plain, |raw| raw.counting(Lists::Ack).write(queue::nack)),
    Row::new("Redrive", User, Data, Plain, |raw| {
        raw.counting(Lists::Redrive).write(queue::redrive)
    }),
    Row::new("Purge", User, Data, Plain, |raw| raw.counting(Lists::Purge).write(queue::purge)),
    Row::new("Transact", User, Data, Plain, |raw| {
        let lists = Lists::Transact(raw.call.member.settings.limits);
        raw.counting(lists).write(transactions::run_plain)
    })
    .costly(),
    Row::new("Peek", User, Data, Plain, |raw| raw.unary(queue::peek)),
    Row::new("Len", User, Data, Plain, |raw| raw.unary(queue::length)),
];

const COUNTER: &[Row] =
    &[Row::new("Increment", User, Data, Plain, |raw| raw.write(counters::increment))];

const TRANSACTION: &[Row] = &[Row::new("Run", User, Data, Plain, |raw| {
    let lists = Lists::Transact(raw.call.member.settings.limits);
    raw.counting(lists).write(transactions::run_extended)
})
.costly()];

/// The rows of all services, as two lists in the order of [`Method::index`].
struct Table {
    methods: Vec<Method>,
    adapters: Vec<Adapter>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut table = Table { methods: Vec::new(), adapters: Vec::new() };
    for &(service, rows) in SERVICES {
        for row in rows {
            let index = table.methods.len();
            table.methods.push(row.method(service, index));
            table.adapters.push(row.adapter);
        }
    }
    table
});

/// Returns all methods.
pub(crate) fn all() -> &'static [Method] {
    &TABLE.methods
}

/// Returns the method with this request path.
pub(crate) fn find(path: &str) -> Option<&'static Method> {
    static BY_PATH: LazyLock<HashMap<&str, &Method>> =
        LazyLock::new(|| all().iter().map(|method| (&*method.path, method)).collect());

    BY_PATH.get(path).copied()
}

/// Returns the code that serves a method.
pub(crate) fn adapter(method: &Method) -> Adapter {
    TABLE.adapters[method.index]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::endpoints::Endpoint;

    #[test]
    fn every_client_method_of_the_schema_has_exactly_one_row() {
        for schema in quorate_proto::METHODS {
            let rows = all().iter().filter(|method| method.schema == *schema).count();
            assert_eq!(rows, usize::from(!schema.service.contains(".peer.")), "{schema:?}");
        }
    }

    #[test]
    fn each_adapter_reads_as_many_requests_as_the_schema_declares() {
        for method in all() {
            let reads_stream = matches!(adapter(method), Adapter::Stream(_));
            assert_eq!(reads_stream, method.has_request_stream(), "{}", method.path);
        }
    }

    #[test]
    fn only_an_exact_path_has_a_row() {
        let put = find("/etcdserverpb.KV/Put").unwrap();
        assert_eq!(put.endpoint(), Endpoint::new("/etcdserverpb.KV/Put", User));

        for path in ["/etcdserverpb.KV/Other", "/etcdserverpb.KV/Put/", "etcdserverpb.KV/Put", ""] {
            assert!(find(path).is_none(), "{path}");
        }
    }
}
