//! Definitions that all layers share.

pub mod data_dir;
pub mod diagnostics;
pub(crate) mod duration;
mod error;
mod grpc_status;
pub(crate) mod initial_cluster;
pub(crate) mod json;
pub(crate) mod methods;
pub(crate) mod routes;
pub(crate) mod security;
pub(crate) mod session;

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::body::Body;

pub(crate) use self::error::Error;

/// The pending response to a request. A failure is a response too.
pub(crate) type ResponseFuture = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// Returns the start and end of the key range with this prefix.
///
/// As in etcd, a zero byte is the lowest key, and as the end of a range it means no end.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let unbounded = Bytes::from_static(b"\0");
    let start = if prefix.is_empty() { unbounded.clone() } else { Bytes::copy_from_slice(prefix) };

    // Increment the last byte that is below 0xff, and drop the bytes after it.
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return (start, unbounded);
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;

    (start, end.into())
}
