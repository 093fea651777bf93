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
//! - A watch queues at most one chunk, however slow its client is. A stalled watch is closed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Event, Notification};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::sleep;

use super::listing::{Key, Pair, prefix_range};
use crate::api::watch;
use crate::common::Error;
use crate::member::LocalMember;
use crate::member::watches::Watch;
use crate::rest::error::ApiError;
use crate::rest::request::encoding::Encoding;
use crate::rest::request::parameters::query;
use crate::rest::{Reply, Web, response};

/// The maximum number of concurrent watches on this member.
pub(crate) const WATCHES_MAX: usize = 1_000;

/// The size at which a chunk is sent even though more events are available.
const CHUNK_BYTES: usize = 64 * 1024;

/// The longest time that a client may stop reading.
const STALL_MAX: Duration = Duration::from_secs(30);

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

/// A line of the stream.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Put {
        #[serde(flatten)]
        pair: Pair<'a>,
        revision: i64,
    },
    Delete {
        #[serde(flatten)]
        key: Key<'a>,
        revision: i64,
    },
    Progress {
        revision: i64,
    },
    Compacted {
        compacted: i64,
        error: &'a str,
    },
    Error {
        error: &'a str,
    },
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
    let permit = web.watches.clone().try_acquire_owned();
    let permit = permit.map_err(|_| ApiError::too_many_requests())?;
    let (key, range_end) = prefix_range(params.prefix.as_bytes());
    let request = WatchCreateRequest { key, range_end, ..Default::default() };
    let (watch, revision) = match watch::range(&web.member, request, params.revision).await {
        Err(Error::Store(quorate_store::Error::Compacted)) => return Ok(compacted(&web)),
        watched => watched?,
    };
    let (chunks, mut sent) = mpsc::channel(1);
    let stream = Stream {
        watch,
        member: web.member,
        encoding,
        heartbeat: Duration::from_millis(heartbeat),
        chunks,
        lines: Vec::new(),
        _permit: permit,
    };
    tokio::spawn(stream.run(revision - 1));
    let kind = HeaderValue::from_static("application/x-ndjson");
    let chunks = stream::poll_fn(move |context| sent.poll_recv(context)).map(Ok::<_, Infallible>);
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, kind)], Body::from_stream(chunks)).into_response())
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
    chunks: mpsc::Sender<Bytes>,
    /// The buffered output.
    lines: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

/// The reason why a stream ends.
enum End {
    /// The client disconnected or stalled.
    Disconnected,
    /// The required history was compacted.
    Compacted,
    /// The member cannot serve the watch.
    Member(&'static str),
    /// The caller has lost its permission, or the member is draining.
    Failed(Error),
}

impl Stream {
    /// Streams changes until the watch ends, then sends the reason.
    async fn run(mut self, before: i64) {
        let member = self.member.clone();
        let Err(end) = tokio::select! {
            ended = self.stream_changes(before) => ended,
            error = member.drained() => Err(End::Failed(error)),
        };
        match end {
            End::Disconnected => return,
            End::Compacted => {
                let compacted = self.member.reader.compacted();
                self.write(&Line::Compacted { compacted, error: COMPACTED });
            }
            End::Failed(error) => self.write(&Line::Error { error: &error.to_string() }),
            End::Member(error) => self.write(&Line::Error { error }),
        }
        // The stream ends even if this send fails.
        self.send().await.ok();
    }

    async fn stream_changes(&mut self, before: i64) -> Result<Infallible, End> {
        // The first line confirms that the watch is established.
        self.write(&Line::Progress { revision: before });
        self.send().await?;
        loop {
            tokio::select! {
                next = self.watch.next() => self.notify(next.map_err(End::Failed)?).await?,
                () = self.chunks.closed() => return Err(End::Disconnected),
                () = sleep(self.heartbeat) => self.request_progress(before).await?,
            }
            self.send().await?;
        }
    }

    async fn notify(&mut self, notification: Notification) -> Result<(), End> {
        match notification {
            Notification::Events { events, .. } => {
                for event in events {
                    self.write_event(&event);
                    if CHUNK_BYTES <= self.lines.len() {
                        self.send().await?;
                    }
                }
            }
            Notification::Progress { revision, .. } => self.write(&Line::Progress { revision }),
            Notification::Compacted { .. } => return Err(End::Compacted),
        }
        Ok(())
    }

    /// Requests a `progress` line once the leader has confirmed that this member is up to date.
    async fn request_progress(&mut self, before: i64) -> Result<(), End> {
        let confirmed = self.member.linearize().await;
        confirmed.map_err(|_| End::Member("cannot reach the leader; try another member"))?;
        // The store reports no progress until the start revision exists.
        match self.member.reader.revision() <= before {
            true => self.write(&Line::Progress { revision: before }),
            false => self.watch.stream.request_progress(),
        }
        Ok(())
    }

    fn write_event(&mut self, event: &Event) {
        let pair = event.pair();
        let revision = pair.mod_revision;
        self.write(&match event.is_delete() {
            true => Line::Delete { key: Key::of(&pair.key), revision },
            false => Line::Put { pair: Pair::of(&pair, self.encoding), revision },
        });
    }

    fn write(&mut self, line: &Line<'_>) {
        let begin = self.lines.len();
        serde_json::to_writer(&mut self.lines, line).expect("a line serializes to JSON");
        // A stored JSON value may span several lines. Line breaks in JSON are only whitespace, so
        // spaces can replace them.
        for byte in &mut self.lines[begin..] {
            if matches!(byte, b'\n' | b'\r') {
                *byte = b' ';
            }
        }
        self.lines.push(b'\n');
    }

    async fn send(&mut self) -> Result<(), End> {
        if self.lines.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.lines).into();
        self.chunks.send_timeout(chunk, STALL_MAX).await.map_err(|_| End::Disconnected)
    }
}
