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
use crate::gzip::{Decompression, Encoding};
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

/// The content of a gRPC message's prefix.
#[derive(Clone, Debug)]
pub struct Prefix {
    /// The position of the message.
    pub message: Range<usize>,
    /// True if the message is compressed with gzip.
    pub is_compressed: bool,
}

/// The only gRPC message of a body, without its prefix.
#[derive(Debug)]
pub struct Message {
    /// The bytes as they have arrived.
    pub bytes: Bytes,
    /// The remaining step for a compressed message. The memory for its result is already charged.
    pub decompression: Option<Decompression>,
}

/// Returns the prefix of the first gRPC message in `received`, once that prefix is complete.
pub fn find_message(
    received: &[u8],
    limit: usize,
    encoding: Encoding,
) -> Result<Option<Prefix>, Error> {
    let Some(&[flag, ref length @ ..]) = received.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };

    let bytes = u32::from_be_bytes(*length) as usize;
    if limit < bytes {
        return Err(Error::TooLarge { bytes, limit });
    }

    let is_compressed = flag == 1;
    if is_compressed && encoding == Encoding::Identity {
        let problem = "grpc: compressed flag set with identity or empty encoding";
        return Err(Status::internal(problem).into());
    }
    if 1 < flag {
        let problem = format!("grpc: received unexpected payload format {flag}");
        return Err(Status::internal(problem).into());
    }
    Ok(Some(Prefix { message: PREFIX_BYTES..PREFIX_BYTES + bytes, is_compressed }))
}

/// Reads the only gRPC message of a body. `bytes_max` also limits its size after decompression.
pub async fn read_message(
    mut body: impl Upload,
    account: &Arc<Account>,
    bytes_max: usize,
    encoding: Encoding,
) -> Result<Message, Error> {
    let check = |received: &[u8]| {
        let Some(prefix) = find_message(received, bytes_max, encoding)? else {
            return Ok(PREFIX_BYTES);
        };
        if prefix.message.end < received.len() {
            return Err(Status::internal("grpc: this method takes only one request").into());
        }
        Ok(prefix.message.end)
    };

    // The gateway passes a complete message, and has reserved its memory as a part of the JSON.
    let copies = if account.has_request() { 0 } else { 1 };

    // The plain size is at the end of a message, where it is too late to wait for more memory.
    let extra_bytes = if encoding == Encoding::Gzip { bytes_max } else { 0 };
    let whole = read(&mut body, account, Price { copies, extra_bytes }, check).await?;

    let prefix = find_message(&whole, bytes_max, encoding)?;
    let Some(prefix) = prefix.filter(|prefix| prefix.message.end == whole.len()) else {
        return Err(Status::internal("unexpected EOF").into());
    };
    let bytes = Bytes::from(whole).slice(prefix.message);

    let mut message = Message { bytes, decompression: None };
    if prefix.is_compressed {
        message.decompression = Some(Decompression::prepare(&message.bytes, bytes_max)?);
    }
    if encoding == Encoding::Gzip {
        // The box keeps the future small for plain requests.
        Box::pin(charge_exactly(account, &message)).await?;
    }
    Ok(message)
}

/// Charges a call for both forms of its message, now that their sizes are known.
async fn charge_exactly(account: &Arc<Account>, message: &Message) -> Result<(), Error> {
    let plain_bytes = message.decompression.map_or(0, Decompression::plain_bytes);
    let bytes = message.bytes.len() + plain_bytes;

    if account.has_request() {
        account.shrink_request(bytes);
    } else if PREPAID_REQUEST_BYTES < bytes {
        // A small message holds no charge yet, so it can wait without blocking others.
        let charge = account.reserve_request(bytes, message.bytes.len()).await?;
        account.hold_request(charge);
    }
    Ok(())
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
    let price = Price { copies: JSON_COPIES, extra_bytes: 0 };
    let whole = read(&mut body, account, price, check).await;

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

/// The memory that a large request needs.
#[derive(Clone, Copy)]
struct Price {
    /// The multiple of its length. It is 0 if the body is already complete and charged.
    copies: usize,
    /// The part that does not depend on its length.
    extra_bytes: usize,
}

impl Price {
    fn bytes_for(self, length: usize) -> usize {
        length.saturating_mul(self.copies).saturating_add(self.extra_bytes)
    }
}

/// Reads a body, and charges its `price`. `check` validates the bytes that have arrived until now,
/// and returns the maximum length of the body.
async fn read(
    body: &mut impl Upload,
    account: &Arc<Account>,
    price: Price,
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

    let is_charged = start.len() <= PREPAID_REQUEST_BYTES || price.copies == 0;
    if is_charged {
        return Ok(start);
    }

    // The box keeps the future small for small requests.
    let large = LargeRequest { received: start, length_max, price };
    Box::pin(large.read_rest(body, account, check)).await
}

/// A request that needs a charge of its own.
struct LargeRequest {
    received: Vec<u8>,
    length_max: usize,
    price: Price,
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
        let Self { mut received, length_max, price } = self;

        let bytes = price.bytes_for(length_max);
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
        charge.shrink_to(price.bytes_for(received.len()));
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
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;

    use super::*;
    use crate::account::Accounts;
    use crate::budget::Owner;
    use crate::gzip::tests::compress;

    const USER: Owner = Owner::User(1);

    /// Receives a message of `length` bytes, whose sender stops before the last `missing` ones.
    async fn receive(account: Arc<Account>, length: u32, missing: usize) -> usize {
        let message = [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat();
        let parts = message[..message.len() - missing].chunks(2000).map(Bytes::copy_from_slice);
        let frames = stream::iter(parts).chain(stream::pending().take(missing));
        let body = StreamBody::new(frames.map(|data| Ok::<_, Status>(Frame::data(data))));
        let reading = read_message(body, &account, 100_000, Encoding::Identity);
        account.clone().run_handler(reading).await.unwrap().bytes.len()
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
    async fn a_compressed_request_waits_for_the_memory_of_its_plain_size() {
        // The first message is small enough to arrive without a charge, and the second is not.
        for plain_bytes in [100_000, 2_000_000] {
            let compressed = compress(&vec![0; plain_bytes]);
            let length = u32::try_from(compressed.len()).unwrap().to_be_bytes();
            let body = Full::new(Bytes::from([&[1][..], &length, &compressed].concat()));

            // Each request needs the one exemption of the budget.
            let accounts = Accounts::for_test(50_000);
            let [first, second] = [USER; 2].map(|owner| accounts.open_only(owner));
            read_message(body.clone(), &first, plain_bytes, Encoding::Gzip).await.unwrap();

            let mut waiting = Box::pin(read_message(body, &second, plain_bytes, Encoding::Gzip));
            assert!(waiting.as_mut().now_or_never().is_none());
            drop(first);
            assert_eq!(waiting.await.unwrap().decompression.unwrap().plain_bytes(), plain_bytes);
        }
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
