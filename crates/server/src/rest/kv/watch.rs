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
//! If the server ends the stream, the last line states the reason: `compacted` if the required
//! history is gone, or `error` otherwise. A client can resume at another member from the last
//! revision that it received.
//!
//! Invariants:
//! - Every change is sent once and in order, including all changes of the start revision.
//! - A watch runs only while its client reads, and encodes one piece at a time.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Event, Notification};
use serde::{Deserialize, Serialize};
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::listing::write_pair;
use crate::api::watch;
use crate::common::Error;
use crate::common::prefix_range;
use crate::limits::delivery::{Delivery, FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use crate::member::LocalMember;
use crate::member::watches::Watch;
use crate::rest::error::ApiError;
use crate::rest::json::Json;
use crate::rest::request::encoding::Encoding;
use crate::rest::request::parameters::query;
use crate::rest::{Reply, Web, response};

/// The default interval between `progress` lines on an idle stream.
const HEARTBEAT_DEFAULT_MS: u64 = 5_000;
/// The allowed range for `heartbeat_ms`.
const HEARTBEAT_MS: std::ops::RangeInclusive<u64> = 100..=60_000;

#[derive(Debug, Deserialize)]
struct Params {
    #[serde(default)]
    prefix: String,
    /// The start revision, which defaults to the next revision.
    revision: Option<i64>,
    heartbeat_ms: Option<u64>,
}

/// A line of the stream that is not a change.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line {
    Progress { revision: i64 },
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

/// Handles `GET /watch`.
pub(crate) async fn stream(web: Web, uri: Uri) -> Reply {
    crate::metrics::slow::exempt();
    let params: Params = query(&uri)?;
    let encoding = Encoding::of(&uri)?;
    let heartbeat = params.heartbeat_ms.unwrap_or(HEARTBEAT_DEFAULT_MS);
    if !HEARTBEAT_MS.contains(&heartbeat) {
        let error = format!("heartbeat_ms={heartbeat}: use a number from 100 to 60000");
        return Err(ApiError::bad_request(error));
    }
    let (key, range_end) = prefix_range(params.prefix.as_bytes());
    let request = WatchCreateRequest { key, range_end, ..Default::default() };
    let (watch, revision) = match watch::range(&web.member, request, params.revision).await {
        Err(Error::Store(quorate_store::Error::Compacted)) => return Ok(compacted(&web)),
        watched => watched?,
    };
    let mut stream = Box::new(Stream {
        watch,
        delivery: web.member.delivery(),
        member: web.member,
        encoding,
        heartbeat: Duration::from_millis(heartbeat),
        before: revision - 1,
        lines: Json::lines(),
        is_ending: false,
    });
    // The first line confirms that the watch is established.
    stream.write(&Line::Progress { revision: stream.before });
    let pieces = stream::unfold(stream, |mut stream| async move {
        Some((Ok::<_, Infallible>(stream.next_piece().await?), stream))
    });
    let kind = HeaderValue::from_static("application/x-ndjson");
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, kind)], Body::from_stream(pieces)).into_response())
}

/// Returns the 410 response for a request that needs compacted history.
pub(crate) fn compacted(web: &Web) -> Response {
    #[derive(Serialize)]
    struct Gone {
        error: &'static str,
        compacted: i64,
    }
    let compacted = web.member.reader.compacted();
    response::with_status(StatusCode::GONE, &Gone { error: COMPACTED, compacted })
}

/// One watch.
struct Stream {
    member: Arc<LocalMember>,
    watch: Watch,
    encoding: Encoding,
    heartbeat: Duration,
    delivery: Delivery,
    /// The revision before the start revision.
    before: i64,
    /// The unsent lines.
    lines: Json,
    /// True if the last line was written.
    is_ending: bool,
}

impl Stream {
    async fn next_piece(&mut self) -> Option<Bytes> {
        loop {
            consume_budget().await;
            let bytes_max = if self.delivery.held() == 0 { PREPAID_BYTES } else { PIECE_BYTES };
            let piece = self.lines.next_piece(bytes_max);
            if piece.is_some() || self.is_ending {
                return piece;
            }
            self.delivery.release();
            let member = self.member.clone();
            let written = tokio::select! {
                written = self.write_next() => written,
                error = member.drained() => Err(error.into()),
            };
            if let Err(last) = written {
                self.write(&last);
                self.is_ending = true;
            }
        }
    }

    /// Waits for the next lines, and writes them. If the watch has ended, returns its last line.
    async fn write_next(&mut self) -> Result<(), Line> {
        let mut heartbeat = pin!(sleep(self.heartbeat));
        let notification = loop {
            // Many streams could not all keep their events while they wait, so they wait first.
            if self.delivery.is_congested() {
                self.delivery.reserve(2 * FLIGHT_BYTES).await;
            }
            tokio::select! {
                biased;
                next = self.next_or_wake() => if let Some(next) = next { break next? },
                // The box keeps an idle stream small.
                () = &mut heartbeat => return Box::pin(self.request_progress()).await,
            }
        };
        match notification {
            Notification::Events { events, .. } => {
                let bytes = events.bytes() + FLIGHT_BYTES;
                if PREPAID_BYTES < events.encoded_len()
                    && !self.delivery.try_reserve(bytes)
                    && self.delivery.held() == 0
                {
                    self.delivery.reserve(bytes).await;
                }
                let encoding = self.encoding;
                self.lines.each(events, move |json, event| write_event(json, &event, encoding));
            }
            Notification::Progress { revision, .. } => self.write(&Line::Progress { revision }),
            Notification::Compacted { .. } => {
                let compacted = self.member.reader.compacted();
                return Err(Line::Compacted { compacted, error: COMPACTED });
            }
        }
        Ok(())
    }

    /// Returns the next notification if it is ready. Otherwise waits for a change without a charge.
    async fn next_or_wake(&mut self) -> Option<Result<Notification, Error>> {
        let mut was_polled = false;
        poll_fn(|context| {
            if std::mem::replace(&mut was_polled, true) {
                return Poll::Ready(None);
            }
            let next = self.watch.poll_next(context);
            if next.is_pending() {
                self.delivery.release();
            }
            next.map(|next| Some(next.map_err(|(_, denial)| Error::from(denial))))
        })
        .await
    }

    /// Requests a `progress` line once the leader has confirmed that this member is up to date.
    async fn request_progress(&mut self) -> Result<(), Line> {
        let error = "cannot reach the leader; try another member";
        self.member.linearize().await.map_err(|_| Line::Error { error: error.to_owned() })?;
        // The store reports no progress until the start revision exists.
        match self.member.reader.revision() <= self.before {
            true => self.write(&Line::Progress { revision: self.before }),
            false => self.watch.stream.request_progress(),
        }
        Ok(())
    }

    fn write(&mut self, line: &Line) {
        self.lines.short(line).raw("\n");
    }
}

fn write_event(json: &mut Json, event: &Event, encoding: Encoding) {
    let (pair, is_put) = (event.pair(), !event.is_delete());
    json.object(|json| {
        json.field("type", if is_put { "put" } else { "delete" });
        write_pair(json, pair.key, is_put.then_some(pair.value), encoding)
            .field("revision", pair.mod_revision);
    });
    json.raw("\n");
}
