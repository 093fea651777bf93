//! `GET /watch`: a stream of changes to the keys under a prefix, as one JSON object per line.
//!
//! ```text
//! {"type":"progress","revision":6}
//! {"type":"put","key":"a","value":"1","revision":7}
//! {"type":"delete","key":"a","revision":8}
//! ```
//!
//! A `progress` line means that all changes up to its revision have been sent. The stream begins
//! with such a line, and sends more while it is idle. The member checks with the leader before each
//! one, so the line also proves that the member is not partitioned.
//!
//! With the header `quorate-batches: true`, a `batch` line follows each group of changes. It means
//! that their last revision is complete, so the client need not wait for a later line.
//!
//! If the server ends the stream, the last line states the reason: `compacted` if the required
//! history is gone, or `error` otherwise. A client can resume at another member from the last
//! revision that it received.
//!
//! Invariants:
//! - Every change is sent once and in order, including all changes of the start revision.
//! - A watch runs only while its client reads, and encodes one piece at a time.

use std::convert::Infallible;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use quorate_http::delivery::{Delivery, FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Event, Events, Notification};
use serde::{Deserialize, Serialize};
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::listing::write_pair;
use crate::api::watch::{self, RangeWatch};
use crate::common::{Error, KeyRange, UNBUFFERED, prefix_range};
use crate::member::watches::Watch;
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::json::Json;
use crate::rest::request::encoding::Encoding;
use crate::rest::request::parameters::query;
use crate::rest::{Reply, response};

/// The default interval between `progress` lines on an idle stream.
const HEARTBEAT_DEFAULT_MS: u64 = 5_000;

/// The allowed range for `heartbeat_ms`.
const HEARTBEAT_MS: RangeInclusive<u64> = 100..=60_000;

/// The request for `batch` lines. It is a header, because members of 0.4 would reject a parameter.
const BATCHES: &str = "quorate-batches";

/// The query parameters of `GET /watch`.
#[derive(Debug, Deserialize)]
struct Params {
    #[serde(default)]
    prefix: String,
    /// The start revision, which defaults to the next revision.
    revision: Option<i64>,
    heartbeat_ms: Option<u64>,
}

impl Params {
    /// Returns the interval between `progress` lines. Fails if it is outside [`HEARTBEAT_MS`].
    fn heartbeat(&self) -> Result<Duration, ApiError> {
        let heartbeat_ms = self.heartbeat_ms.unwrap_or(HEARTBEAT_DEFAULT_MS);
        if !HEARTBEAT_MS.contains(&heartbeat_ms) {
            let error = format!("heartbeat_ms={heartbeat_ms}: use a number from 100 to 60000");
            return Err(ApiError::bad_request(error));
        }

        Ok(Duration::from_millis(heartbeat_ms))
    }
}

/// A line of the stream that is not a change.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line {
    Progress { revision: i64 },
    Batch { revision: i64 },
    Compacted { compacted: i64, error: &'static str },
    Error { error: String },
}

impl From<Error> for Line {
    fn from(error: Error) -> Self {
        Self::Error { error: error.to_string() }
    }
}

const COMPACTED: &str =
    "the requested revision is compacted; read the keys again and watch from their revision";

/// Handles `GET /watch`, and streams the changes below a prefix as lines of JSON.
pub(crate) async fn stream(call: Call, uri: Uri, headers: HeaderMap) -> Reply {
    // A watch lasts as long as its client wants, so it is never a slow request.
    call.measurements.on_waiting();

    let params: Params = query(&uri)?;
    let encoding = Encoding::of(&uri)?;
    let heartbeat = params.heartbeat()?;

    let KeyRange { start, end } = prefix_range(params.prefix.as_bytes());
    let request = WatchCreateRequest { key: start, range_end: end, ..Default::default() };
    let started = watch::range(&call, request, params.revision).await;
    let RangeWatch { watch, start_revision } = match started {
        Ok(started) => started,
        Err(Error::Store(quorate_store::Error::Compacted)) => return Ok(compacted(&call)),
        Err(error) => return Err(error.into()),
    };

    let mut stream = Box::new(Stream {
        watch,
        delivery: call.delivery(),
        member: call.member.clone(),
        encoding,
        heartbeat,
        marks_batches: headers.get(BATCHES).is_some_and(|value| value == "true"),
        base_revision: start_revision - 1,
        lines: Json::lines(),
        is_ending: false,
    });

    // The first line confirms that the watch is established.
    stream.write(&Line::Progress { revision: stream.base_revision });
    Ok(stream.into_response())
}

/// Returns the 410 response for a request that needs compacted history.
pub(crate) fn compacted(call: &Call) -> Response {
    #[derive(Serialize)]
    struct Gone {
        error: &'static str,
        compacted: i64,
    }

    let compacted = call.member.data.reader.compacted();
    response::with_status(StatusCode::GONE, &Gone { error: COMPACTED, compacted })
}

/// The state of one watch, which produces the body of its response.
struct Stream {
    member: Arc<LocalMember>,
    watch: Watch,
    encoding: Encoding,
    heartbeat: Duration,
    marks_batches: bool,
    delivery: Delivery,
    /// The revision before the start revision.
    base_revision: i64,
    /// The unsent lines.
    lines: Json,
    /// True if the last line was written.
    is_ending: bool,
}

impl Stream {
    /// Returns the response whose body polls this watch.
    fn into_response(self: Box<Self>) -> Response {
        let pieces = stream::unfold(self, |mut stream| async move {
            let piece = stream.next_piece().await?;
            Some((Ok::<_, Infallible>(piece), stream))
        });

        let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
        (StatusCode::OK, [content_type, UNBUFFERED], Body::from_stream(pieces)).into_response()
    }

    /// Waits for the next piece of the body. Returns `None` after the last line.
    async fn next_piece(&mut self) -> Option<Bytes> {
        loop {
            // A watch that is far behind always has lines ready, so yield to other clients.
            consume_budget().await;

            // Without a charge, a piece must stay within the prepaid size.
            let bytes_max = if self.delivery.held() == 0 { PREPAID_BYTES } else { PIECE_BYTES };
            let piece = self.lines.next_piece(bytes_max);
            if piece.is_some() || self.is_ending {
                return piece;
            }

            // All lines are encoded, so their charge can end once the client has read them.
            self.delivery.release();

            // A draining member ends the watch, so that its client moves to another member. The
            // clone is needed because `write_next` borrows all of `self`.
            let member = self.member.clone();
            let written = tokio::select! {
                written = self.write_next() => written,
                error = member.drained() => Err(error.into()),
            };

            // The status was sent long ago, so an error becomes the last line of the body.
            if let Err(last_line) = written {
                self.write(&last_line);
                self.is_ending = true;
            }
        }
    }

    /// Waits for the next lines, and writes them. If the watch has ended, returns its last line.
    async fn write_next(&mut self) -> Result<(), Line> {
        let Some(notification) = self.next_notification().await? else {
            // The box keeps an idle stream small.
            return Box::pin(self.request_progress()).await;
        };

        match notification {
            Notification::Events { events, revision, .. } => {
                self.write_events(events).await;
                if self.marks_batches {
                    self.write(&Line::Batch { revision });
                }
            }
            Notification::Progress { revision, .. } => self.write(&Line::Progress { revision }),
            Notification::Compacted { .. } => {
                let compacted = self.member.data.reader.compacted();
                return Err(Line::Compacted { compacted, error: COMPACTED });
            }
        }

        Ok(())
    }

    /// Waits for the next notification. Returns `None` if the heartbeat is due first.
    async fn next_notification(&mut self) -> Result<Option<Notification>, Error> {
        let mut heartbeat = pin!(sleep(self.heartbeat));

        loop {
            // If many streams wait for memory, they cannot all keep their events meanwhile. They
            // therefore reserve before they take any.
            if self.delivery.is_congested() && !self.watch.is_loading() {
                self.delivery.reserve(2 * FLIGHT_BYTES).await;
            }

            let next = tokio::select! {
                biased;
                next = self.next_or_wake() => next,
                () = &mut heartbeat => return Ok(None),
            };
            if let Some(notification) = next {
                return notification.map(Some);
            }
        }
    }

    /// Returns the next notification if it is ready. Otherwise releases the charge, and returns
    /// `None` at the next wake-up, so that the caller can reserve before it takes the events.
    async fn next_or_wake(&mut self) -> Option<Result<Notification, Error>> {
        let mut was_polled = false;

        poll_fn(|context| {
            if was_polled {
                return Poll::Ready(None);
            }
            was_polled = true;

            match self.watch.poll_next(context) {
                Poll::Ready(Ok(notification)) => Poll::Ready(Some(Ok(notification))),
                Poll::Ready(Err(failure)) => Poll::Ready(Some(Err(failure.into()))),
                Poll::Pending if self.watch.is_loading() => Poll::Pending,
                Poll::Pending => {
                    self.delivery.release();
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Reserves the memory for a list of events, and writes one line for each.
    async fn write_events(&mut self, events: Events) {
        let is_prepaid = events.encoded_len() <= PREPAID_BYTES;
        if !is_prepaid {
            let bytes = events.bytes() + FLIGHT_BYTES;
            let is_reserved = self.delivery.try_reserve(bytes);

            // A stream that has reserved in advance keeps that charge, and does not wait again.
            if !is_reserved && self.delivery.held() == 0 {
                self.delivery.reserve(bytes).await;
            }
        }

        let encoding = self.encoding;
        self.lines.each(events, move |json, event| write_event(json, &event, encoding));
    }

    /// Requests a `progress` line once the leader has confirmed that this member is up to date.
    async fn request_progress(&mut self) -> Result<(), Line> {
        if self.member.linearize().await.is_err() {
            let error = "cannot reach the leader; try another member".to_owned();
            return Err(Line::Error { error });
        }

        // The store reports no progress until the start revision exists.
        if self.member.data.reader.revision() <= self.base_revision {
            self.write(&Line::Progress { revision: self.base_revision });
        } else {
            self.watch.stream.request_progress();
        }

        Ok(())
    }

    fn write(&mut self, line: &Line) {
        self.lines.short(line).raw("\n");
    }
}

/// Writes the line for a put or a deletion.
fn write_event(json: &mut Json, event: &Event, encoding: Encoding) {
    let pair = event.pair();
    let kind = if event.is_delete() { "delete" } else { "put" };
    let value = if event.is_delete() { None } else { Some(pair.value) };

    json.object(|json| {
        json.field("type", kind);
        write_pair(json, pair.key, value, encoding);
        json.field("revision", pair.mod_revision);
    });
    json.raw("\n");
}
