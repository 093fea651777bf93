//! The reading of a body with one request, for gRPC, the gateway and REST.
//!
//! A large request reserves all of its memory at once, so requests never wait for each other
//! halfway. While it waits its turn, flow control pauses its sender. A sender may be arbitrarily
//! slow, unless another request waits for its memory.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Status;
use tonic::codegen::StdError;

use super::account::{Account, PREPAID_REQUEST_BYTES};
use crate::common::Error;

/// The size of a gRPC message's prefix: a compression flag and a big-endian length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// A sender has stalled once it is [`LAG_MAX`] behind this rate, in bytes per second.
const RATE_MIN: u32 = 4 * 1024;
const LAG_MAX: Duration = Duration::from_secs(5);

/// The memory of a JSON request as a multiple of its text, which is decoded and encoded again.
const JSON_COPIES: usize = 3;

/// The time limit for discarding the rest of a rejected body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a body was not read.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// The body has at least `bytes` bytes, which exceeds `limit`.
    TooLarge {
        bytes: usize,
        limit: usize,
    },
    Failed(Status),
}

impl<E: Into<Status>> From<E> for UploadError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl UploadError {
    pub(crate) fn into_status(self) -> Status {
        match self {
            Self::TooLarge { bytes, limit } => Error::MessageTooLarge { bytes, limit }.into(),
            Self::Failed(status) => status,
        }
    }
}

/// The body of a request.
pub(crate) trait Upload: Body<Data = Bytes, Error: Into<StdError>> + Unpin {}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Upload for B {}

/// Returns the position of the first gRPC message in `received`, once its prefix is complete.
pub(crate) fn find_message(received: &[u8], limit: usize) -> Result<Option<Range<usize>>, Status> {
    let Some(&[flag, ref length @ ..]) = received.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let bytes = u32::from_be_bytes(*length) as usize;
    if limit < bytes {
        return Err(Error::MessageTooLarge { bytes, limit }.into());
    }
    if flag != 0 {
        return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
    }
    Ok(Some(PREFIX_BYTES..PREFIX_BYTES + bytes))
}

/// Reads the only gRPC message of a body, and returns it without its prefix.
pub(crate) async fn read_message(
    mut body: impl Upload,
    account: &Arc<Account>,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let length = |received: &[u8]| match find_message(received, bytes_max)? {
        Some(message) if message.end < received.len() => {
            Err(Status::internal("grpc: this method takes only one request").into())
        }
        message => Ok(message.map_or(PREFIX_BYTES, |message| message.end)),
    };
    // The gateway passes a complete message, and has reserved its memory as a part of the JSON.
    let copies = usize::from(!account.has_request());
    let whole = read(&mut body, account, copies, length).await.map_err(UploadError::into_status)?;
    match find_message(&whole, bytes_max)? {
        Some(message) if message.end == whole.len() => Ok(Bytes::from(whole).slice(message)),
        Some(_) | None => Err(Status::internal("unexpected EOF")),
    }
}

/// Reads a whole body of JSON.
pub(crate) async fn read_json(
    mut body: impl Upload,
    account: &Arc<Account>,
    limit: usize,
) -> Result<Vec<u8>, UploadError> {
    let announced = body.size_hint().exact().map(|bytes| bytes.try_into().unwrap_or(usize::MAX));
    let length = |received: &[u8]| match announced.unwrap_or(received.len()) {
        bytes if limit < bytes => Err(UploadError::TooLarge { bytes, limit }),
        _ => Ok(announced.unwrap_or(limit)),
    };
    let whole = read(&mut body, account, JSON_COPIES, length).await;
    if let Err(UploadError::TooLarge { bytes, .. }) = whole
        && bytes / 2 <= limit
    {
        discard(&mut body, limit.saturating_mul(2)).await;
    }
    whole
}

/// Discards up to `bytes_max` of a rejected body. If the connection closed while the client was
/// still sending, the client could miss the response.
pub(crate) async fn discard(body: &mut impl Upload, bytes_max: usize) {
    let end = Instant::now() + DISCARD_TIMEOUT;
    let mut left = bytes_max;
    while let Ok(Ok(Some(data))) = timeout_at(end, next(body)).await {
        let Some(rest) = left.checked_sub(data.len()) else { return };
        left = rest;
    }
}

/// Reads a body, and charges `copies` times its size. `length` checks the received bytes,
/// and returns the maximum length of the body.
async fn read(
    body: &mut impl Upload,
    account: &Arc<Account>,
    copies: usize,
    length: impl Fn(&[u8]) -> Result<usize, UploadError>,
) -> Result<Vec<u8>, UploadError> {
    let mut whole = Vec::new();
    let mut length_max = length(&whole)?;
    while whole.len() <= PREPAID_REQUEST_BYTES {
        let Some(data) = next(body).await? else { break };
        whole.extend_from_slice(&data);
        length_max = length(&whole)?;
    }
    account.connection().establish();
    if whole.len() <= PREPAID_REQUEST_BYTES || copies == 0 {
        return Ok(whole);
    }
    // The box keeps the future small for small requests.
    Box::pin(async move {
        let bytes = length_max.saturating_mul(copies);
        let mut charge = account.reserve_request(bytes, whole.capacity()).await?;
        whole.reserve_exact(length_max.saturating_sub(whole.len()));
        let mut stalled_at = Instant::now() + LAG_MAX;
        loop {
            let stalled = async {
                sleep_until(stalled_at).await;
                account.contended(&charge).await;
            };
            let data = tokio::select! {
                biased;
                data = next(body) => data?,
                () = stalled => return Err(Error::TooSlow { received: whole.len() }.into()),
            };
            let Some(data) = data else { break };
            stalled_at = postpone(stalled_at, data.len(), Instant::now());
            whole.extend_from_slice(&data);
            length(&whole)?;
        }
        whole.shrink_to_fit();
        charge.shrink_to(whole.len() * copies);
        account.hold_request(charge);
        Ok(whole)
    })
    .await
}

/// Returns the time at which a sender has stalled, after `bytes` more have arrived.
fn postpone(stalled_at: Instant, bytes: usize, now: Instant) -> Instant {
    (stalled_at.max(now) + Duration::from_secs(bytes as u64) / RATE_MIN).min(now + LAG_MAX)
}

async fn next(body: &mut impl Upload) -> Result<Option<Bytes>, Status> {
    let frame = body.frame().await.transpose().map_err(|error| Status::from_error(error.into()))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;
    use crate::limits::account::tests::{USER, accounts};

    /// Receives a message of `length` bytes, whose sender stops before the last `missing` ones.
    async fn receive(account: Arc<Account>, length: u32, missing: usize) -> usize {
        let message = [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat();
        let parts = message[..message.len() - missing].chunks(2000).map(Bytes::copy_from_slice);
        let frames = stream::iter(parts).chain(stream::pending().take(missing));
        let body = StreamBody::new(frames.map(|data| Ok::<_, Status>(Frame::data(data))));
        account.clone().scope(read_message(body, &account, 100_000)).await.unwrap().len()
    }

    #[tokio::test]
    async fn a_large_request_waits_its_turn_and_a_small_one_does_not() {
        // Each large request needs the one exemption of the budget.
        let accounts = accounts(50_000);
        let begin = |length, missing| Box::pin(receive(accounts.open_only(USER), length, missing));
        let (mut first, mut second) = (begin(100_000, 1), begin(100_000, 0));
        assert_eq!([first.as_mut().now_or_never(), second.as_mut().now_or_never()], [None; 2]);
        assert_eq!(begin(1000, 0).now_or_never(), Some(1000));
        drop(first);
        assert_eq!(second.await, 100_000);
    }

    #[test]
    fn a_trickle_stalls_and_a_burst_buys_no_long_pause() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let first_stall = |bytes| {
            let mut stalled_at = start + LAG_MAX;
            (1..1000).find(|&seconds| {
                let now = start + second * seconds;
                let has_stalled = stalled_at < now;
                stalled_at = postpone(stalled_at, bytes, now);
                has_stalled
            })
        };
        assert_eq!([0, 2048, 4096].map(first_stall), [Some(6), Some(10), None]);
        assert_eq!(postpone(start, 1 << 20, start), start + LAG_MAX);
    }
}
