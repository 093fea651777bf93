//! The header `grpc-timeout`, with which a client limits the duration of its call.
//!
//! The client normally cancels such a call itself. The server's timer ends the call, and frees
//! its place in the queue of a lock, even if that cancellation is lost.

use std::future::pending;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use tokio::time::sleep;
use tonic::Status;

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns the timeout of a request, if it has one. The error is the malformed value.
pub fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, &HeaderValue> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    parse(value).map(Some).ok_or(value)
}

/// Completes `timeout` after its first poll, and never without a timeout. A call that does not
/// wait never polls it, and so needs no timer.
pub async fn expiry(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => sleep(timeout).await,
        None => pending().await,
    }
}

/// Returns etcd's error for a call whose deadline has passed.
pub fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Returns the timeout of a gRPC call, or the error with which etcd refuses to start that call.
pub(crate) fn admit(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    match timeout_of(headers) {
        Ok(Some(Duration::ZERO)) => Err(exceeded()),
        Ok(timeout) => Ok(timeout),
        Err(_) => Err(Status::internal("malformed grpc-timeout: use a form such as 5S or 100m")),
    }
}

/// Parses a number and one letter for its unit, such as `100m`.
fn parse(value: &HeaderValue) -> Option<Duration> {
    let mut characters = value.to_str().ok()?.chars();
    let unit = match characters.next_back()? {
        'H' => Duration::from_hours(1),
        'M' => Duration::from_mins(1),
        'S' => Duration::from_secs(1),
        'm' => Duration::from_millis(1),
        'u' => Duration::from_micros(1),
        'n' => Duration::from_nanos(1),
        _ => return None,
    };

    let count: u32 = characters.as_str().parse().ok()?;
    unit.checked_mul(count)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_call_is_admitted_only_with_time_left() {
        let admitted = |text| {
            let headers = HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_static(text))]);
            admit(&headers).map_err(|status| status.code())
        };

        for text in ["1H", "60M", "3600S", "3600000m", "3600000000u"] {
            assert_eq!(admitted(text), Ok(Some(Duration::from_hours(1))));
        }
        assert_eq!(admitted("0n"), Err(Code::DeadlineExceeded));
        for text in ["", "S", "1", "1s", "-1S", "1.5S"] {
            assert_eq!(admitted(text), Err(Code::Internal), "{text}");
        }
    }
}
