//! The gRPC adapters. Each one decodes a request, calls [`crate::api`], and encodes the response.

mod encode;
mod keep_alive;
mod metadata;
pub(crate) mod methods;
mod raw_request;
mod requests;
mod row;
mod watch;

use futures_util::future::BoxFuture;
use http::Response;
use tonic::body::Body;
use tonic::{Code, Status};

pub(crate) use self::requests::Framing;
pub(crate) use self::row::Adapter;
use crate::common::Error;

/// The pending response of an adapter.
pub(crate) type Responding<'c> = BoxFuture<'c, Result<Response<Body>, Status>>;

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
        "unknown service {service}: quorate does not support it; see docs/reference/etcd.md"
    ))
}

/// Returns the error for an unsupported method. `path` has the form `/service/method`.
pub(crate) fn no_method(path: &str) -> Status {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!(
        "unknown method {method} for service {service}; see docs/reference/etcd.md for the \
         supported calls"
    ))
}
