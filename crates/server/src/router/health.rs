//! The requests of the standard gRPC health service, which tonic decodes.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use quorate_http::account::Account;
use quorate_http::gzip::{Encoding, GRPC_ENCODING};
use quorate_http::upload::{Message, read_message};
use tonic::Status;
use tonic::body::Body;

use crate::common::status_of;

/// The maximum size of a request. It is small, because tonic's buffer is not charged.
pub(super) const REQUEST_BYTES_MAX: usize = 1024;

/// Returns a request without its compression. A client with gzip uses it for its probes too.
pub(super) async fn decompressed(
    request: Request<Body>,
    account: &Arc<Account>,
) -> Result<Request<Body>, Status> {
    let encoding = Encoding::of(request.headers())?;
    let (mut head, body) = request.into_parts();
    head.headers.remove(GRPC_ENCODING);
    if encoding == Encoding::Identity {
        return Ok(Request::from_parts(head, body));
    }

    let message = read_message(body, account, REQUEST_BYTES_MAX, encoding).await;
    let Message { mut bytes, decompression } = message.map_err(status_of)?;
    if let Some(decompression) = decompression {
        bytes = decompression.run(&bytes)?.into();
    }

    let length = u32::try_from(bytes.len()).expect("the message is within its limit");
    let framed = [&[0][..], &length.to_be_bytes(), &bytes].concat();
    Ok(Request::from_parts(head, Body::new(Full::new(Bytes::from(framed)))))
}
