//! The reading of a body with one request, for gRPC, the gateway and REST.
//!
//! A large request reserves all of its memory at once, so requests never wait for each other
//! halfway. While it waits its turn, flow control pauses its sender. Afterwards, the
//! [rule for slow clients](crate::slow_clients) applies.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::codegen::StdError;

use crate::Error;
use crate::account::{Account, PREPAID_REQUEST_BYTES};
use crate::budget::Charge;
use crate::slow_clients::{Holder, Meter, overdue, turn_over};

/// The size of a gRPC message's prefix: a compression flag and a big-endian length.
pub const PREFIX_BYTES: usize = 5;

/// The memory of a JSON request as a multiple of its text, which is decoded and encoded again.
const JSON_COPIES: usize = 3;

/// The time limit for discarding the rest of a rejected body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request.
pub trait Upload: Body<Data = Bytes, Error: Into<StdError>> + Unpin {}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Upload for B {}

/// Returns the position of the first gRPC message in `received`, once its prefix is complete.
pub fn find_message(received: &[u8], limit: usize) -> Result<Option<Range<usize>>, Error> {
    let Some(&[flag, ref length @ ..]) = received.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };

    let bytes = u32::from_be_bytes(*length) as usize;
    if limit < bytes {
        return Err(Error::TooLarge { bytes, limit });
    }
    if flag != 0 {
        return Err(
            Status::internal("grpc: compressed flag set with identity or empty encoding").into()
        );
    }
    Ok(Some(PREFIX_BYTES..PREFIX_BYTES + bytes))
}

/// Reads the only gRPC message of a body, and returns it without its prefix.
pub async fn read_message(
    mut body: impl Upload,
    account: &Arc<Account>,
    bytes_max: usize,
) -> Result<Bytes, Error> {
    let check = |received: &[u8]| {
        let Some(message) = find_message(received, bytes_max)? else { return Ok(PREFIX_BYTES) };
        if message.end < received.len() {
            return Err(Status::internal("grpc: this method takes only one request").into());
        }
        Ok(message.end)
    };

    // The gateway passes a complete message, and has reserved its memory as a part of the JSON.
    let copies = if account.has_request() { 0 } else { 1 };
    let whole = read(&mut body, account, copies, check).await?;

    match find_message(&whole, bytes_max)? {
        Some(message) if message.end == whole.len() => Ok(Bytes::from(whole).slice(message)),
        Some(_) | None => Err(Status::internal("unexpected EOF").into()),
    }
}

/// Reads a whole body of JSON, and charges its memory to `account`. Fails if it exceeds `limit`
/// bytes, does not fit the budget, or arrives too slowly.
pub async fn read_json(
    mut body: impl Upload,
    account: &Arc<Account>,
    limit: usize,
) -> Result<Vec<u8>, Error> {
    let announced = body.size_hint().exact().map(|bytes| bytes.try_into().unwrap_or(usize::MAX));

    // An announced length rejects a large body before any of it is read.
    let check = |received: &[u8]| {
        let bytes = announced.unwrap_or(received.len());
        if limit < bytes {
            return Err(Error::TooLarge { bytes, limit });
        }

        // A body without a length may grow up to the limit.
        Ok(announced.unwrap_or(limit))
    };
    let whole = read(&mut body, account, JSON_COPIES, check).await;

    // A client that is only a little above the limit should receive the error that explains it.
    if let Err(Error::TooLarge { bytes, .. }) = whole
        && bytes / 2 <= limit
    {
        discard(&mut body, limit.saturating_mul(2)).await;
    }
    whole
}

/// Discards up to `bytes_max` of a rejected body. If the connection closed while the client was
/// still sending, the client could miss the response.
pub async fn discard(body: &mut impl Upload, bytes_max: usize) {
    let end = Instant::now() + DISCARD_TIMEOUT;
    let mut left = bytes_max;

    while let Ok(Ok(Some(data))) = timeout_at(end, next(body)).await {
        let Some(rest) = left.checked_sub(data.len()) else { return };
        left = rest;
    }
}

/// Reads a body, and charges `copies` times its size. `check` validates the bytes that have arrived
/// until now, and returns the maximum length of the body. If `copies` is 0, the body is already
/// complete and charged.
async fn read(
    body: &mut impl Upload,
    account: &Arc<Account>,
    copies: usize,
    check: impl Fn(&[u8]) -> Result<usize, Error>,
) -> Result<Vec<u8>, Error> {
    let mut start = Vec::new();
    let mut length_max = check(&start)?;

    // The call's own charge covers the start of a request, which is usually all of it.
    while start.len() <= PREPAID_REQUEST_BYTES {
        let Some(data) = next(body).await? else { break };
        start.extend_from_slice(&data);
        length_max = check(&start)?;
    }

    // The client has sent a real request, so the deadline for its first call no longer applies.
    account.connection().establish();

    let is_charged = start.len() <= PREPAID_REQUEST_BYTES || copies == 0;
    if is_charged {
        return Ok(start);
    }

    // The box keeps the future small for small requests.
    let large = LargeRequest { received: start, length_max, copies };
    Box::pin(large.read_rest(body, account, check)).await
}

/// A request that needs a charge of its own.
struct LargeRequest {
    received: Vec<u8>,
    length_max: usize,
    /// The memory that it needs, as a multiple of its length.
    copies: usize,
}

impl LargeRequest {
    /// Waits for the memory of the whole request, and then receives the rest. Fails if the sender
    /// is too slow, or holds too much, while others need that memory.
    async fn read_rest(
        self,
        body: &mut impl Upload,
        account: &Arc<Account>,
        check: impl Fn(&[u8]) -> Result<usize, Error>,
    ) -> Result<Vec<u8>, Error> {
        let Self { mut received, length_max, copies } = self;

        let bytes = length_max.saturating_mul(copies);
        let mut charge = account.reserve_request(bytes, received.capacity()).await?;
        received.reserve_exact(length_max.saturating_sub(received.len()));

        tokio::select! {
            biased;
            result = receive_rest(body, &mut received, account, &charge, check) => result?,
            () = turn_over(Holder::Request, account.displaced(&charge)) => {
                return Err(Error::Overloaded);
            }
        }

        // A body without a length has reserved its limit, which is usually far too much.
        received.shrink_to_fit();
        charge.shrink_to(received.len() * copies);
        account.hold_request(charge);
        Ok(received)
    }
}

/// Appends the rest of a body to `received`. Fails if it stalls while others wait for `charge`.
async fn receive_rest(
    body: &mut impl Upload,
    received: &mut Vec<u8>,
    account: &Account,
    charge: &Charge,
    check: impl Fn(&[u8]) -> Result<usize, Error>,
) -> Result<(), Error> {
    // The sender is not to blame for the time that it has waited for its turn.
    let mut meter = Meter::new(Instant::now());
    loop {
        let delay = meter.delay(Instant::now());

        // Data that has already arrived comes first, so a late poll cannot fail its sender.
        let data = tokio::select! {
            biased;
            data = next(body) => data?,
            () = overdue(Holder::Request, delay, account.contended(charge)) => {
                return Err(Error::TooSlow { received: received.len() });
            }
        };
        let Some(data) = data else { return Ok(()) };

        meter.on_received(data.len(), Instant::now());
        received.extend_from_slice(&data);
        check(received)?;
    }
}

/// Returns the next data of a body, or `None` at its end. For trailers, returns empty data.
async fn next(body: &mut impl Upload) -> Result<Option<Bytes>, Status> {
    let frame = body.frame().await.transpose().map_err(|error| Status::from_error(error.into()))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use futures_util::future::join;
    use futures_util::{FutureExt, StreamExt, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;
    use crate::account::Accounts;
    use crate::budget::Owner;

    const USER: Owner = Owner::User(1);

    /// Receives a message of `length` bytes, whose sender stops before the last `missing` ones.
    async fn receive(account: Arc<Account>, length: u32, missing: usize) -> usize {
        let message = [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat();
        let parts = message[..message.len() - missing].chunks(2000).map(Bytes::copy_from_slice);
        let frames = stream::iter(parts).chain(stream::pending().take(missing));
        let body = StreamBody::new(frames.map(|data| Ok::<_, Status>(Frame::data(data))));
        account.clone().run_handler(read_message(body, &account, 100_000)).await.unwrap().len()
    }

    /// Receives 300 kB of JSON at 10 kB a second. Returns the second at which it was refused.
    async fn refusal_of_slow_upload(account: Arc<Account>) -> Option<u64> {
        let begun = Instant::now();
        let frames = stream::iter(0..30).then(async |_| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok::<_, Status>(Frame::data(Bytes::from(vec![b' '; 10_000])))
        });

        let body = StreamBody::new(Box::pin(frames));
        let error = read_json(body, &account, 300_000).await.err()?;
        assert!(matches!(error, Error::Overloaded), "{error:?}");
        Some(begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_upload_gives_way_only_to_another_owner_and_waits_end() {
        // Each upload needs the one exemption, and asks for it after a second.
        let accounts = Accounts::for_test(100_000);
        let upload = |owner| refusal_of_slow_upload(accounts.open_only(owner));

        let refusals = join(upload(USER), upload(USER)).await;
        assert_eq!(refusals, (None, Some(1 + 17)));

        let refusals = join(upload(USER), upload(Owner::User(2))).await;
        assert_eq!(refusals, (Some(1 + 10), None));
    }

    #[tokio::test]
    async fn a_large_request_waits_its_turn_and_a_small_one_does_not() {
        // Each large request needs the one exemption of the budget.
        let accounts = Accounts::for_test(50_000);
        let begin = |length, missing| Box::pin(receive(accounts.open_only(USER), length, missing));

        let mut first = begin(100_000, 1);
        let mut second = begin(100_000, 0);
        assert_eq!([first.as_mut().now_or_never(), second.as_mut().now_or_never()], [None; 2]);
        assert_eq!(begin(1000, 0).now_or_never(), Some(1000));
        drop(first);
        assert_eq!(second.await, 100_000);
    }
}
