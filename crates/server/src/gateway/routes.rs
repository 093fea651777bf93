//! The gateway's paths, and the gRPC method of each.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::Status;

const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// Each path without its prefix, with its service and method.
const TABLE: &[(&str, &str, &str)] = &[
    ("kv/range", "etcdserverpb.KV", "Range"),
    ("kv/rangestream", "etcdserverpb.KV", "RangeStream"),
    ("kv/put", "etcdserverpb.KV", "Put"),
    ("kv/deleterange", "etcdserverpb.KV", "DeleteRange"),
    ("kv/txn", "etcdserverpb.KV", "Txn"),
    ("kv/compaction", "etcdserverpb.KV", "Compact"),
    ("watch", "etcdserverpb.Watch", "Watch"),
    ("lease/grant", "etcdserverpb.Lease", "LeaseGrant"),
    ("lease/keepalive", "etcdserverpb.Lease", "LeaseKeepAlive"),
    ("lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("kv/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("kv/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("kv/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster", "MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster", "MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster", "MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster", "MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster", "MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance", "Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance", "Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance", "Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance", "Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance", "HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance", "Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance", "MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance", "Downgrade"),
    ("auth/enable", "etcdserverpb.Auth", "AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth", "AuthDisable"),
    ("auth/status", "etcdserverpb.Auth", "AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth", "Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth", "UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth", "UserGet"),
    ("auth/user/list", "etcdserverpb.Auth", "UserList"),
    ("auth/user/delete", "etcdserverpb.Auth", "UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth", "UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth", "UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth", "UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth", "RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth", "RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth", "RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth", "RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth", "RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth", "RoleRevokePermission"),
    ("lock/lock", "v3lockpb.Lock", "Lock"),
    ("lock/unlock", "v3lockpb.Lock", "Unlock"),
    ("election/campaign", "v3electionpb.Election", "Campaign"),
    ("election/proclaim", "v3electionpb.Election", "Proclaim"),
    ("election/leader", "v3electionpb.Election", "Leader"),
    ("election/observe", "v3electionpb.Election", "Observe"),
    ("election/resign", "v3electionpb.Election", "Resign"),
];

static ROUTES: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build checked them");
    let routes = TABLE.iter().map(|&(path, service, name)| {
        let uri = format!("/{service}/{name}").parse().expect("identifiers form a valid path");
        let service = pool.get_service_by_name(service).expect("the table names a service");
        let method = service.methods().find(|method| method.name() == name);
        (path, Route { uri, method: method.expect("the table names a method") })
    });
    routes.collect()
});

pub(super) struct Route {
    /// The path of the gRPC call.
    pub(super) uri: Uri,
    pub(super) method: MethodDescriptor,
}

pub(crate) fn is_gateway_path(path: &str) -> bool {
    without_prefix(path).is_some()
}

pub(super) fn find(path: &str) -> Result<&'static Route, Status> {
    let path = without_prefix(path).unwrap_or_default();
    ROUTES.get(path).ok_or_else(|| Status::not_found("Not Found"))
}

fn without_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::Kind;

    use super::*;

    #[test]
    fn every_method_of_etcd_has_a_route() {
        let methods = quorate_proto::METHODS.iter().map(|method| (method.service, method.name));
        let of_etcd = methods.filter(|(service, _)| !service.starts_with("quorate."));
        let routed = TABLE.iter().map(|&(_, service, name)| (service, name));
        assert_eq!(BTreeSet::from_iter(of_etcd), BTreeSet::from_iter(routed));
    }

    #[test]
    fn the_conversions_support_every_field() {
        let scalars =
            [Kind::Bool, Kind::Int64, Kind::Uint64, Kind::Uint32, Kind::String, Kind::Bytes];
        let mut messages: Vec<_> = (ROUTES.values())
            .flat_map(|route| [(route.method.input(), false), (route.method.output(), true)])
            .collect();
        let mut seen = BTreeSet::new();
        while let Some((message, is_response)) = messages.pop() {
            for field in message.fields() {
                let (name, kind) = (field.full_name(), field.kind());
                assert!(!(field.is_map() || is_response && field.is_packed()), "{name}");
                if let Kind::Message(inner) = kind {
                    let is_new = seen.insert((name.to_owned(), is_response));
                    messages.extend(is_new.then_some((inner, is_response)));
                } else {
                    assert!(scalars.contains(&kind) || kind.as_enum().is_some(), "{name}");
                }
            }
        }
    }
}
