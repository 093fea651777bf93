//! The gRPC adapters. Each one decodes a request, calls [`crate::api`], and encodes the response.

mod encode;
mod metadata;
mod raw_request;
mod requests;
mod watch;

use std::future::ready;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{TryFutureExt, TryStreamExt};
use http::{Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use self::raw_request::RawRequest;
pub(crate) use self::requests::Framing;
use self::requests::Requests;
use crate::api::maintenance::inspect;
use crate::api::{cluster, elections, keep_alive, kv, leases, maintenance, queue, users};
use crate::common::Error;
use crate::limits::inline::INLINE_BYTES_MAX;
use crate::limits::lists::{Lists, has_fields_at_most, is_flat_txn};
use crate::limits::workers::Offload;
use crate::member::Call;

/// The pending response of an adapter.
pub(crate) type Responding<'c> = BoxFuture<'c, Result<Response<Body>, Status>>;

/// A function that serves the calls of one method.
type Adapter = fn(RawRequest<'_>) -> Responding<'_>;

/// The adapter of each method that has one request.
const ADAPTERS: &[(&str, Adapter)] = &[
    (PUT, |raw| raw.write(kv::put)),
    ("/etcdserverpb.KV/Range", |raw| raw.with_metadata(metadata::range)),
    (TXN, |raw| {
        let lists = Lists::Txn(raw.call.member.settings.limits);
        raw.counting(lists).with_metadata(metadata::txn)
    }),
    ("/etcdserverpb.KV/DeleteRange", |raw| raw.write(kv::delete_range)),
    ("/etcdserverpb.KV/Compact", |raw| raw.write(kv::compact)),
    ("/etcdserverpb.KV/RangeStream", |raw| raw.streaming(metadata::range_stream)),
    ("/etcdserverpb.Lease/LeaseGrant", |raw| raw.write(leases::grant)),
    ("/etcdserverpb.Lease/LeaseRevoke", |raw| raw.write(leases::revoke)),
    ("/etcdserverpb.Lease/LeaseTimeToLive", |raw| raw.unary(leases::time_to_live)),
    ("/etcdserverpb.Lease/LeaseLeases", |raw| raw.unary(leases::list)),
    ("/quorate.v1.Queue/CreateTopic", |raw| raw.write(queue::create_topic)),
    ("/quorate.v1.Queue/UpdateTopic", |raw| raw.write(queue::update_topic)),
    ("/quorate.v1.Queue/DeleteTopic", |raw| raw.write(queue::delete_topic)),
    ("/quorate.v1.Queue/ListTopics", |raw| raw.unary(queue::list_topics)),
    ("/quorate.v1.Queue/Append", |raw| raw.counting(Lists::Append).write(queue::append)),
    ("/quorate.v1.Queue/Take", |raw| raw.write(queue::take)),
    ("/quorate.v1.Queue/TakeWait", |raw| raw.write(queue::take_wait)),
    ("/quorate.v1.Queue/Ack", |raw| raw.counting(Lists::Ack).write(queue::ack)),
    ("/quorate.v1.Queue/Extend", |raw| raw.counting(Lists::Ack).write(queue::extend)),
    ("/quorate.v1.Queue/Nack", |raw| raw.counting(Lists::Ack).write(queue::nack)),
    ("/quorate.v1.Queue/Redrive", |raw| raw.counting(Lists::Redrive).write(queue::redrive)),
    ("/quorate.v1.Queue/Purge", |raw| raw.counting(Lists::Purge).write(queue::purge)),
    (TRANSACT, |raw| {
        let lists = Lists::Transact(raw.call.member.settings.limits);
        raw.counting(lists).write(queue::transact)
    }),
    ("/quorate.v1.Queue/Peek", |raw| raw.unary(queue::peek)),
    ("/quorate.v1.Queue/Len", |raw| raw.unary(queue::length)),
    ("/v3lockpb.Lock/Lock", |raw| raw.without_code().with_metadata(metadata::lock)),
    ("/v3lockpb.Lock/Unlock", |raw| raw.without_code().unary(elections::unlock)),
    ("/v3electionpb.Election/Campaign", |raw| raw.without_code().with_metadata(metadata::campaign)),
    ("/v3electionpb.Election/Proclaim", |raw| raw.without_code().unary(elections::proclaim)),
    ("/v3electionpb.Election/Resign", |raw| raw.without_code().unary(elections::resign)),
    ("/v3electionpb.Election/Leader", |raw| raw.without_code().unary(elections::leader)),
    ("/v3electionpb.Election/Observe", |raw| raw.without_code().streaming(metadata::observe)),
    ("/etcdserverpb.Cluster/MemberAdd", |raw| raw.with_metadata(metadata::member_add)),
    ("/etcdserverpb.Cluster/MemberRemove", |raw| raw.unary(cluster::remove)),
    ("/etcdserverpb.Cluster/MemberUpdate", |raw| raw.unary(cluster::update)),
    ("/etcdserverpb.Cluster/MemberPromote", |raw| raw.unary(cluster::promote)),
    ("/etcdserverpb.Cluster/MemberList", |raw| raw.unary(cluster::list)),
    ("/etcdserverpb.Maintenance/Status", |raw| raw.with_metadata(metadata::status)),
    ("/etcdserverpb.Maintenance/Alarm", |raw| raw.unary(maintenance::alarm)),
    ("/etcdserverpb.Maintenance/MoveLeader", |raw| raw.with_metadata(metadata::move_leader)),
    ("/etcdserverpb.Maintenance/Downgrade", |raw| raw.unary(maintenance::downgrade)),
    ("/quorate.v1.Inspect/List", |raw| raw.unary(inspect::list)),
    ("/quorate.v1.Inspect/Usage", |raw| raw.unary(inspect::usage)),
    ("/quorate.v1.Inspect/Top", |raw| raw.unary(inspect::top)),
    ("/quorate.v1.Inspect/Locks", |raw| raw.unary(inspect::locks)),
    ("/quorate.v1.Inspect/Times", |raw| raw.unary(inspect::times)),
    ("/quorate.v1.Upgrade/Finalize", |raw| raw.unary(cluster::finalize_upgrade)),
    ("/etcdserverpb.Maintenance/Defragment", |raw| raw.unary(maintenance::defragment)),
    ("/etcdserverpb.Maintenance/Hash", |raw| raw.unary(maintenance::hash)),
    ("/etcdserverpb.Maintenance/HashKV", |raw| raw.unary(maintenance::hash_kv)),
    ("/etcdserverpb.Maintenance/Snapshot", |raw| raw.streaming(metadata::snapshot)),
    ("/etcdserverpb.Auth/Authenticate", |raw| raw.unary(users::authenticate)),
    ("/etcdserverpb.Auth/AuthEnable", |raw| raw.unary(users::enable)),
    ("/etcdserverpb.Auth/AuthDisable", |raw| raw.unary(users::disable)),
    ("/etcdserverpb.Auth/AuthStatus", |raw| raw.unary(users::status)),
    ("/etcdserverpb.Auth/UserAdd", |raw| raw.unary(users::add_user)),
    ("/etcdserverpb.Auth/UserGet", |raw| raw.unary(users::get_user)),
    ("/etcdserverpb.Auth/UserList", |raw| raw.unary(users::list_users)),
    ("/etcdserverpb.Auth/UserDelete", |raw| raw.unary(users::delete_user)),
    ("/etcdserverpb.Auth/UserChangePassword", |raw| raw.unary(users::change_password)),
    ("/etcdserverpb.Auth/UserGrantRole", |raw| raw.unary(users::grant_role)),
    ("/etcdserverpb.Auth/UserRevokeRole", |raw| raw.unary(users::revoke_role)),
    ("/etcdserverpb.Auth/RoleAdd", |raw| raw.unary(users::add_role)),
    ("/etcdserverpb.Auth/RoleGet", |raw| raw.unary(users::get_role)),
    ("/etcdserverpb.Auth/RoleList", |raw| raw.unary(users::list_roles)),
    ("/etcdserverpb.Auth/RoleDelete", |raw| raw.unary(users::delete_role)),
    ("/etcdserverpb.Auth/RoleGrantPermission", |raw| raw.unary(users::grant_permission)),
    ("/etcdserverpb.Auth/RoleRevokePermission", |raw| raw.unary(users::revoke_permission)),
];

const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const TRANSACT: &str = "/quorate.v1.Queue/Transact";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The number of fields in a `PutRequest`.
const PUT_FIELDS: usize = 6;

/// Serves a method that has one request.
pub(crate) fn serve(call: &Call, request: Request<Bytes>) -> Responding<'_> {
    match ADAPTERS.iter().find(|(path, _)| *path == request.uri().path()) {
        Some(&(_, adapter)) if decoded_bytes(&request) > INLINE_BYTES_MAX => {
            Box::pin(serve_large(call, adapter, request))
        }
        Some((_, adapter)) => adapter(RawRequest::new(call, request)),
        None => Box::pin(ready(Err(no_method(request.uri().path())))),
    }
}

/// Runs the adapter of a large request on the threads of the decoders.
async fn serve_large(
    call: &Call,
    adapter: Adapter,
    request: Request<Bytes>,
) -> Result<Response<Body>, Status> {
    // A transaction is the most costly request. A small one keeps etcd's order of errors.
    if matches!(request.uri().path(), TXN | TRANSACT) {
        call.require_role().await?;
    }

    let offload = Offload::new(&call.member.resources.decoders);
    let mut moved = call.clone();
    moved.offload = Some(offload.clone());

    let handler = Box::pin(async move { adapter(RawRequest::new(&moved, request)).await });
    offload.drive(call.owner(), handler).await?
}

/// Returns the number of bytes that the decoder of a request must examine.
fn decoded_bytes(request: &Request<Bytes>) -> usize {
    let message = request.body();
    if message.len() <= INLINE_BYTES_MAX {
        return message.len();
    }

    // Keys and values are shared with their message, so only the number of fields costs time.
    let has_few_fields = match request.uri().path() {
        PUT => has_fields_at_most(message, PUT_FIELDS),
        TXN => is_flat_txn(message),
        _ => false,
    };
    if has_few_fields { 0 } else { message.len() }
}

/// Serves a method that has a stream of requests.
pub(crate) fn serve_stream(
    call: &Call,
    request: Request<Body>,
    framing: Framing,
) -> Responding<'_> {
    match request.uri().path() {
        WATCH => Box::pin(watch::open(call, request, framing).map_err(Status::from)),
        KEEP_ALIVE => Box::pin(ready(Ok(open_keep_alives(call, request, framing)))),
        path => Box::pin(ready(Err(no_method(path)))),
    }
}

fn open_keep_alives(call: &Call, request: Request<Body>, framing: Framing) -> Response<Body> {
    let member = call.member.clone();
    let interruption = member.renewal_interruption(request.headers());

    let requests = Requests::new(call, request.into_body(), framing)
        .inspect_ok(move |_| member.telemetry.calls.on_streamed(KEEP_ALIVE));

    let responses = keep_alive::stream(call, requests, interruption);
    encode::streaming(call.delivery(), responses)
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
        "unknown service {service}: quorate does not support it; see docs/reference/etcd-api.md"
    ))
}

/// Returns the error for an unsupported method. `path` has the form `/service/method`.
pub(crate) fn no_method(path: &str) -> Status {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!(
        "unknown method {method} for service {service}; see docs/reference/etcd-api.md for the \
         supported calls"
    ))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::PutRequest;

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

    #[test]
    fn only_a_flat_transaction_is_exempt_from_the_inline_limit() {
        use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op};

        let txn_of = |request: request_op::Request, count| TxnRequest {
            compare: vec![Compare { key: "k".into(), ..Compare::default() }],
            success: vec![RequestOp { request: Some(request) }; count],
            failure: Vec::new(),
        };
        let is_inline = |txn: &TxnRequest| {
            decoded_bytes(&Request::post(TXN).body(txn.encode_to_vec().into()).unwrap()) == 0
        };

        let put = PutRequest { value: vec![0; INLINE_BYTES_MAX].into(), ..PutRequest::default() };
        let put = request_op::Request::RequestPut(put);
        let flat = txn_of(put.clone(), 1);
        assert!(is_inline(&flat));
        assert!(!is_inline(&txn_of(put, 16)));
        assert!(!is_inline(&txn_of(request_op::Request::RequestTxn(flat), 1)));
    }

    #[test]
    fn only_the_value_of_a_put_is_exempt_from_the_inline_limit() {
        let bytes_of = |path, message: Vec<u8>| {
            decoded_bytes(&Request::post(path).body(message.into()).unwrap())
        };
        let put = PutRequest { value: vec![0; INLINE_BYTES_MAX].into(), ..PutRequest::default() };
        assert_eq!(bytes_of(PUT, put.encode_to_vec()), 0);
        assert!(bytes_of(TXN, put.encode_to_vec()) > INLINE_BYTES_MAX);

        // The field 3 is the lease, and the tags 0x7b and 0x7c enclose an unknown group.
        let repeated = [0x18, 0].repeat(INLINE_BYTES_MAX);
        let group = [&[0x7b], &repeated[..], &[0x7c]].concat();
        for message in [repeated, group] {
            assert!(bytes_of(PUT, message) > INLINE_BYTES_MAX);
        }
    }
}
