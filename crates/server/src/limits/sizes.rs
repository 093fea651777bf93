//! The size limits that follow from the configured limit on requests.

use crate::common::endpoints::Size;

/// The number of bytes by which a gRPC message may exceed the request size limit and still be
/// decoded, as in etcd.
const MESSAGE_MARGIN: usize = 512 * 1024;

/// The size of JSON as a multiple of its content, to allow for base64, escapes and names.
const JSON_FACTOR: usize = 2;

/// The additional bytes for the JSON around the values of a REST request.
const REST_MARGIN: usize = 64 * 1024;

/// The size limit of a request that has no fields.
pub(crate) const EMPTY_BYTES_MAX: usize = 1024;

/// Returns the limit on a gRPC request.
pub(crate) fn message(size: Size, request_bytes_max: usize) -> usize {
    match size {
        Size::Data => request_bytes_max.saturating_add(MESSAGE_MARGIN),
        Size::Kib(count) => count * 1024,
        Size::Empty => EMPTY_BYTES_MAX,
    }
}

/// Returns the limit on a request to the gateway. No method's limit exceeds that for data.
pub(crate) fn gateway_body(size: Size, request_bytes_max: usize) -> usize {
    let data_bytes_max = message(Size::Data, request_bytes_max);
    message(size, request_bytes_max).min(data_bytes_max).saturating_mul(JSON_FACTOR)
}

/// Returns the limit on the body of a REST request.
pub(crate) fn rest_body(size: Size, request_bytes_max: usize) -> usize {
    match size {
        Size::Data => request_bytes_max.saturating_mul(JSON_FACTOR).saturating_add(REST_MARGIN),
        Size::Kib(_) | Size::Empty => message(size, request_bytes_max),
    }
}
