//! The dispatch of a gRPC call to its service.

use std::sync::Arc;

use futures_util::TryFutureExt;
use http::{Request, Response};
use quorate_proto::etcdserverpb::auth_server::AuthServer;
use quorate_proto::etcdserverpb::cluster_server::ClusterServer;
use quorate_proto::etcdserverpb::kv_server::{Kv as _, KvServer};
use quorate_proto::etcdserverpb::lease_server::LeaseServer;
use quorate_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_proto::v1::queue_server::{Queue as QueueApi, QueueServer};
use quorate_proto::v3electionpb::election_server::ElectionServer;
use quorate_proto::v3lockpb::lock_server::LockServer;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::common::ResponseFuture;
use crate::grpc::auth::AuthService;
use crate::grpc::cluster::ClusterService;
use crate::grpc::kv::KvService;
use crate::grpc::lease::LeaseService;
use crate::grpc::lock::LockService;
use crate::grpc::maintenance::MaintenanceService;
use crate::grpc::queue::Queue;
use crate::grpc::{error, watch};
use crate::limits::lists::Lists;
use crate::limits::metered_body::Metered;
use crate::member::LocalMember;

/// Calls a method that has one request.
pub(super) fn serve(
    member: Arc<LocalMember>,
    request: Request<Metered<Body>>,
    max: usize,
) -> ResponseFuture {
    let response = match request.uri().path()[1..].split_once('/').unwrap_or_default() {
        ("etcdserverpb.KV", "Txn") => {
            Lists::Txn(member.limits)
                .serve(request, max, KvService::new(member), |kv, txn| kv.txn(txn))
        }
        ("quorate.v1.Queue", "Append") => {
            Lists::Append
                .serve(request, max, Queue::new(member), |queue, it| QueueApi::append(queue, it))
        }
        ("quorate.v1.Queue", "Ack") => {
            Lists::Ack.serve(request, max, Queue::new(member), |queue, it| QueueApi::ack(queue, it))
        }
        ("etcdserverpb.KV", _) => {
            KvServer::new(KvService::new(member)).max_decoding_message_size(max).call(request)
        }
        ("quorate.v1.Queue", _) => {
            QueueServer::new(Queue::new(member)).max_decoding_message_size(max).call(request)
        }
        ("etcdserverpb.Lease", _) => {
            LeaseServer::new(LeaseService(member)).max_decoding_message_size(max).call(request)
        }
        ("v3lockpb.Lock", _) => {
            LockServer::new(LockService(member)).max_decoding_message_size(max).call(request)
        }
        ("v3electionpb.Election", _) => {
            ElectionServer::new(LockService(member)).max_decoding_message_size(max).call(request)
        }
        ("etcdserverpb.Auth", _) => {
            AuthServer::new(AuthService(member)).max_decoding_message_size(max).call(request)
        }
        ("etcdserverpb.Cluster", _) => ClusterServer::new(ClusterService::new(member))
            .max_decoding_message_size(max)
            .call(request),
        _ => {
            return MaintenanceServer::new(MaintenanceService::new(member))
                .max_decoding_message_size(max)
                .call(request);
        }
    };
    Box::pin(response.map_ok(too_long))
}

/// Calls a method whose requests are a stream.
pub(super) fn serve_stream(
    member: Arc<LocalMember>,
    request: Request<Body>,
    max: usize,
) -> ResponseFuture {
    if request.uri().path() != "/etcdserverpb.Watch/Watch" {
        return LeaseServer::new(LeaseService(member)).max_decoding_message_size(max).call(request);
    }
    Box::pin(async move {
        Ok(watch::open(member, request, max).await.unwrap_or_else(Status::into_http))
    })
}

/// Replaces tonic's `OutOfRange` error for an oversized request with etcd's code and text.
fn too_long(response: Response<Body>) -> Response<Body> {
    let Some(status) = Status::from_header_map(response.headers()) else { return response };
    error::of_oversized(&status).map_or(response, Status::into_http)
}
