//! The gRPC adapters. Each one decodes a request, calls [`crate::api`], and encodes the response.

mod raw_request;
mod encode;
mod metadata;
mod requests;
mod watch;

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::Request;
use tonic::body::Body;
use tonic::{Code, Status};

use self::raw_request::Call;
use self::requests::Requests;
use crate::api::maintenance::inspect;
use crate::api::{cluster, elections, keep_alive, kv, leases, maintenance, queue, users};
use crate::common::{Error, ResponseFuture};
use crate::limits::account::Account;
use crate::limits::lists::Lists;
use crate::member::LocalMember;

/// A function that serves the calls of one method.
type Adapter = fn(Call) -> ResponseFuture;

/// The adapter of each method that has one request.
const ADAPTERS: &[(&str, Adapter)] = &[
    ("/etcdserverpb.KV/Put", |call| call.write(kv::put)),
    ("/etcdserverpb.KV/Range", |call| call.with_metadata(metadata::range)),
    ("/etcdserverpb.KV/Txn", |call| {
        let lists = Lists::Txn(call.member.limits);
        call.counting(lists).with_metadata(metadata::txn)
    }),
    ("/etcdserverpb.KV/DeleteRange", |call| call.write(kv::delete_range)),
    ("/etcdserverpb.KV/Compact", |call| call.write(kv::compact)),
    ("/etcdserverpb.KV/RangeStream", |call| call.streaming(metadata::range_stream)),
    ("/etcdserverpb.Lease/LeaseGrant", |call| call.write(leases::grant)),
    ("/etcdserverpb.Lease/LeaseRevoke", |call| call.write(leases::revoke)),
    ("/etcdserverpb.Lease/LeaseTimeToLive", |call| call.unary(leases::time_to_live)),
    ("/etcdserverpb.Lease/LeaseLeases", |call| call.unary(leases::list)),
    ("/quorate.v1.Queue/CreateTopic", |call| call.write(queue::create_topic)),
    ("/quorate.v1.Queue/DeleteTopic", |call| call.write(queue::delete_topic)),
    ("/quorate.v1.Queue/ListTopics", |call| call.unary(queue::list_topics)),
    ("/quorate.v1.Queue/Append", |call| call.counting(Lists::Append).write(queue::append)),
    ("/quorate.v1.Queue/Take", |call| call.write(queue::take)),
    ("/quorate.v1.Queue/TakeWait", |call| call.write(queue::take_wait)),
    ("/quorate.v1.Queue/Ack", |call| call.counting(Lists::Ack).write(queue::ack)),
    ("/quorate.v1.Queue/Peek", |call| call.unary(queue::peek)),
    ("/quorate.v1.Queue/Len", |call| call.unary(queue::length)),
    ("/v3lockpb.Lock/Lock", |call| call.without_code().with_metadata(metadata::lock)),
    ("/v3lockpb.Lock/Unlock", |call| call.without_code().unary(elections::unlock)),
    ("/v3electionpb.Election/Campaign", |call| {
        call.without_code().with_metadata(metadata::campaign)
    }),
    ("/v3electionpb.Election/Proclaim", |call| call.without_code().unary(elections::proclaim)),
    ("/v3electionpb.Election/Resign", |call| call.without_code().unary(elections::resign)),
    ("/v3electionpb.Election/Leader", |call| call.without_code().unary(elections::leader)),
    ("/v3electionpb.Election/Observe", |call| call.without_code().streaming(metadata::observe)),
    ("/etcdserverpb.Cluster/MemberAdd", |call| call.unary(cluster::add)),
    ("/etcdserverpb.Cluster/MemberRemove", |call| call.unary(cluster::remove)),
    ("/etcdserverpb.Cluster/MemberUpdate", |call| call.unary(cluster::update)),
    ("/etcdserverpb.Cluster/MemberPromote", |call| call.unary(cluster::promote)),
    ("/etcdserverpb.Cluster/MemberList", |call| call.unary(cluster::list)),
    ("/etcdserverpb.Maintenance/Status", |call| call.with_metadata(metadata::status)),
    ("/etcdserverpb.Maintenance/Alarm", |call| call.unary(maintenance::alarm)),
    ("/etcdserverpb.Maintenance/MoveLeader", |call| call.unary(maintenance::move_leader)),
    ("/etcdserverpb.Maintenance/Downgrade", |call| call.unary(maintenance::downgrade)),
    ("/quorate.v1.Inspect/List", |call| call.unary(inspect::list)),
    ("/quorate.v1.Inspect/Usage", |call| call.unary(inspect::usage)),
    ("/quorate.v1.Inspect/Top", |call| call.unary(inspect::top)),
    ("/quorate.v1.Inspect/Locks", |call| call.unary(inspect::locks)),
    ("/quorate.v1.Inspect/Times", |call| call.unary(inspect::times)),
    ("/quorate.v1.Upgrade/Finalize", |call| call.unary(cluster::finalize_upgrade)),
    ("/etcdserverpb.Maintenance/Defragment", |call| call.unary(maintenance::defragment)),
    ("/etcdserverpb.Maintenance/Hash", |call| call.unary(maintenance::hash)),
    ("/etcdserverpb.Maintenance/HashKV", |call| call.unary(maintenance::hash_kv)),
    ("/etcdserverpb.Maintenance/Snapshot", |call| call.streaming(metadata::snapshot)),
    ("/etcdserverpb.Auth/Authenticate", |call| call.unary(users::authenticate)),
    ("/etcdserverpb.Auth/AuthEnable", |call| call.unary(users::enable)),
    ("/etcdserverpb.Auth/AuthDisable", |call| call.unary(users::disable)),
    ("/etcdserverpb.Auth/AuthStatus", |call| call.unary(users::status)),
    ("/etcdserverpb.Auth/UserAdd", |call| call.unary(users::add_user)),
    ("/etcdserverpb.Auth/UserGet", |call| call.unary(users::get_user)),
    ("/etcdserverpb.Auth/UserList", |call| call.unary(users::list_users)),
    ("/etcdserverpb.Auth/UserDelete", |call| call.unary(users::delete_user)),
    ("/etcdserverpb.Auth/UserChangePassword", |call| call.unary(users::change_password)),
    ("/etcdserverpb.Auth/UserGrantRole", |call| call.unary(users::grant_role)),
    ("/etcdserverpb.Auth/UserRevokeRole", |call| call.unary(users::revoke_role)),
    ("/etcdserverpb.Auth/RoleAdd", |call| call.unary(users::add_role)),
    ("/etcdserverpb.Auth/RoleGet", |call| call.unary(users::get_role)),
    ("/etcdserverpb.Auth/RoleList", |call| call.unary(users::list_roles)),
    ("/etcdserverpb.Auth/RoleDelete", |call| call.unary(users::delete_role)),
    ("/etcdserverpb.Auth/RoleGrantPermission", |call| call.unary(users::grant_permission)),
    ("/etcdserverpb.Auth/RoleRevokePermission", |call| call.unary(users::revoke_permission)),
];

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Serves a method that has one request.
pub(crate) fn serve(
    member: Arc<LocalMember>,
    request: Request<Bytes>,
    account: &Arc<Account>,
) -> ResponseFuture {
    match ADAPTERS.iter().find(|(path, _)| *path == request.uri().path()) {
        Some((_, adapter)) => adapter(Call::new(member, request, account.cover())),
        None => Box::pin(ready(Ok(no_method(request.uri().path()).into_http()))),
    }
}

/// Serves a method that has a stream of requests, each of at most `bytes_max` bytes.
pub(crate) fn serve_stream(
    member: Arc<LocalMember>,
    request: Request<Body>,
    account: Arc<Account>,
    bytes_max: usize,
) -> ResponseFuture {
    match request.uri().path() {
        WATCH => Box::pin(async move {
            let opened = watch::open(member, request, &account, bytes_max).await;
            Ok(opened.unwrap_or_else(|error| Status::from(error).into_http()))
        }),
        KEEP_ALIVE => serve_keep_alives(member, request, &account, bytes_max),
        path => Box::pin(ready(Ok(no_method(path).into_http()))),
    }
}

fn serve_keep_alives(
    member: Arc<LocalMember>,
    request: Request<Body>,
    account: &Arc<Account>,
    bytes_max: usize,
) -> ResponseFuture {
    let interruption = member.renewal_interruption(request.headers());

    let counting_member = member.clone();
    let requests = Requests::new(request.into_body(), account, member.metrics.clone(), bytes_max)
        .inspect_ok(move |_| counting_member.calls.on_streamed(KEEP_ALIVE));

    let delivery = member.delivery();
    let responses = keep_alive::stream(member, requests, account.cover(), interruption);
    Box::pin(ready(Ok(encode::streaming(delivery, responses))))
}

/// Reports invalid input and denials as `Unknown`, as etcd's Lock and Election services do.
/// Temporary errors keep their code, so that clients retry.
pub(crate) fn without_code(error: Error) -> Status {
    let status = Status::from(error);
    let is_invalid = matches!(
        status.code(),
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied | Code::Unauthenticated
    );
    if is_invalid { Status::unknown(status.message()) } else { status }
}

/// Returns the error for an unsupported service.
pub(crate) fn no_service(service: &str) -> Status {
    Status::unimplemented(format!(
        "unknown service {service}: quorate does not support it; see docs/using/api.md"
    ))
}

/// Returns the error for an unsupported method. `path` has the form `/service/method`.
pub(crate) fn no_method(path: &str) -> Status {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!(
        "unknown method {method} for service {service}; see docs/using/api.md for the supported \
         calls"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::methods::Method;

    #[test]
    fn every_method_of_the_table_has_one_adapter() {
        let mut served: Vec<_> = ADAPTERS.iter().map(|(path, _)| *path).collect();
        served.extend([WATCH, KEEP_ALIVE]);
        served.sort_unstable();

        let mut declared: Vec<_> = Method::all().iter().map(|method| &*method.path).collect();
        declared.sort_unstable();

        assert_eq!(served, declared);
    }
}
