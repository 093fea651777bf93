//! Watches that survive the loss of a member.
//!
//! **Invariant:** every event before the `start_revision` of a [`Cursor`] has been delivered, and
//! no later event has. A new stream can therefore resume there at any member.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, Streaming};

use crate::channel::{Channel, RESPONSE_BYTES_MAX, kv};
use crate::client::Client;
use crate::denial::cancel_status;
use crate::error::Error;
use crate::kv::count;
use crate::message::Event;
use crate::request::{Span, ZERO};
use crate::retry::{self, BACKOFF_MAX, BACKOFF_MIN};

/// The maximum number of revisions that wait for [`Watch::next`].
const BUFFERED_REVISIONS_MAX: usize = 16;

/// The time between two questions whether a replay is complete.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(10);

impl Client {
    /// Watches `key`, or the range of keys that starts at `key` if `options` selects one. By
    /// default, the watch begins at a revision between the start and the end of this call.
    ///
    /// ```no_run
    /// use quorate_client::{Client, Error, WatchOptions};
    ///
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let mut watch = client.watch("services/", WatchOptions::new().prefix()).await?;
    /// loop {
    ///     for event in watch.next().await?.events {
    ///         println!("{:?} {:?}", event.r#type(), event.kv);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`Self::get`].
    pub async fn watch(
        &self,
        key: impl Into<Bytes>,
        options: WatchOptions,
    ) -> Result<Watch, Error> {
        let (key, range_end) = options.span.bounds(key.into());
        let mut request = WatchCreateRequest { key, range_end, ..options.rest };
        let reached = Reached::default();
        let open =
            |channel| Stream::open(channel, request.clone(), self.probe_interval(), &reached);
        let stream = self.pool.read(open).await??;
        if request.start_revision == 0 {
            request.start_revision = stream.created_revision.saturating_add(1);
        }

        let (sender, changes) = mpsc::channel(BUFFERED_REVISIONS_MAX);
        let mut task = JoinSet::new();
        task.spawn(Cursor { client: self.clone(), request, reached, sender }.run(stream));
        Ok(Watch { changes, error: None, _task: task })
    }

    /// Returns the retained versions and deletions of `key`, oldest first. The result includes all
    /// writes that were acknowledged before the call. The number is the compacted revision, or 0.
    ///
    /// Before 3.5.13, etcd reports progress too early. It can then omit a deleted key's versions.
    ///
    /// # Errors
    ///
    /// As for [`Self::get`]. The request timeout applies to the whole history.
    #[doc(hidden)]
    pub async fn history(&self, key: impl Into<Bytes>) -> Result<(Vec<Event>, i64), Error> {
        let key = key.into();
        let mut compacted = 0;
        loop {
            match self.pool.read(|channel| replay(channel, key.clone(), compacted)).await? {
                Ok(events) => return Ok((events, compacted)),
                Err(revision) => compacted = revision,
            }
        }
    }

    /// Returns the time between two probes of a member, which is also the timeout of a probe.
    fn probe_interval(&self) -> Duration {
        self.pool.options.request_timeout / 2
    }
}

/// Makes one attempt of [`Client::history`], which begins with the state at revision `compacted`.
/// If a later revision is compacted, the inner error is that revision.
async fn replay(
    channel: Channel,
    key: Bytes,
    compacted: i64,
) -> Result<Response<Result<Vec<Event>, i64>>, Status> {
    let read = async |revision| {
        let request = RangeRequest { key: key.clone(), revision, ..RangeRequest::default() };
        kv(channel.clone()).range(request).await.map(Response::into_inner)
    };

    let now = read(0).await?;
    let end = now.header.unwrap_or_default();
    let newest = now.kvs.first().map(|kv| kv.mod_revision);

    let oldest = match compacted {
        0 => None,
        _ => match read(compacted).await {
            // A further compaction has happened, whose revision the next attempt finds.
            Err(status) if status.code() == Code::OutOfRange => return Ok(Response::new(Err(0))),
            response => response?.kvs.pop(),
        },
    };
    let mut events = Vec::from_iter(oldest.map(|kv| Event { kv: Some(kv), ..Event::default() }));

    if compacted < end.revision {
        let create = WatchCreateRequest {
            key: key.clone(),
            start_revision: compacted + 1,
            ..WatchCreateRequest::default()
        };
        // etcd ignores a progress request until the replay is complete, so it is repeated.
        let progress = stream::repeat(()).then(|()| async {
            sleep(PROGRESS_INTERVAL).await;
            RequestUnion::ProgressRequest(WatchProgressRequest {})
        });
        let requests = stream::iter([RequestUnion::CreateRequest(create)]).chain(progress);
        let requests = requests.map(|request| WatchRequest { request_union: Some(request) });

        let client = WatchClient::new(channel.clone());
        let responses = client.max_decoding_message_size(RESPONSE_BYTES_MAX).watch(requests).await;
        let mut responses = responses?.into_inner();

        loop {
            let response = retry::first_message(&mut responses).await?;
            let revision = response.header.unwrap_or_default().revision;
            if 0 < response.compact_revision {
                return Ok(Response::new(Err(response.compact_revision)));
            } else if response.canceled {
                return Err(cancel_status(&response.cancel_reason));
            }

            let last = events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
            let is_progress = !response.created && response.events.is_empty();
            if is_progress && end.revision <= revision && newest <= last {
                return Ok(Response::new(Ok(events)));
            }
            events.extend(response.events);
        }
    }

    Ok(Response::new(Ok(events)))
}

/// Options for a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    span: Span,
    /// The request, except for its key range.
    rest: WatchCreateRequest,
}

impl WatchOptions {
    /// Returns the options for all future changes of one key.
    pub fn new() -> Self {
        Self::default()
    }

    /// Watches all keys that have the key as their prefix. An empty prefix selects all keys.
    #[must_use]
    pub fn prefix(mut self) -> Self {
        self.span = Span::Prefix;
        self
    }

    /// Watches all keys from the key up to `end`, exclusive.
    #[must_use]
    pub fn until(mut self, end: impl Into<Bytes>) -> Self {
        self.span = Span::Until(end.into());
        self
    }

    /// Begins with the events of this revision; 0 means the next revision.
    #[must_use]
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.rest.start_revision = revision;
        self
    }

    /// Includes the previous key-value pair in each event.
    #[must_use]
    pub fn prev_kv(mut self) -> Self {
        self.rest.prev_kv = true;
        self
    }

    /// Omits puts.
    #[must_use]
    pub fn no_put(mut self) -> Self {
        self.rest.push_filters(FilterType::Noput);
        self
    }

    /// Omits deletions.
    #[must_use]
    pub fn no_delete(mut self) -> Self {
        self.rest.push_filters(FilterType::Nodelete);
        self
    }
}

/// The watched events of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The revision.
    pub revision: i64,
    /// The events, of which there is at least one.
    pub events: Vec<Event>,
}

/// A sequence of changes without gaps or duplicates. Dropping it ends the watch.
///
/// If its member fails, freezes or loses its quorum, the watch detects this within the request
/// timeout. It then retries all endpoints without a time limit.
#[derive(Debug)]
pub struct Watch {
    changes: mpsc::Receiver<Result<Changes, Error>>,
    error: Option<Error>,
    _task: JoinSet<()>,
}

impl Watch {
    /// Waits for the next revision that has events. Cancelling the call loses no event.
    ///
    /// # Errors
    ///
    /// [`Error::Compacted`] if the next revision has been discarded, and
    /// [`Error::RevisionWentBack`] if the cluster's data was replaced by older data. Both have the
    /// [kind](Error::kind) `Compacted`, and all later calls return the same error. Read the keys
    /// again, and start a new watch after the revision of that read.
    /// The watch also ends if the client [loses its access](Error::is_access_denied).
    ///
    /// # Panics
    ///
    /// Panics if the runtime that created the watch has shut down.
    pub async fn next(&mut self) -> Result<Changes, Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        let next = self.changes.recv().await.expect("the task runs until it has sent an error");
        next.inspect_err(|error| self.error = Some(error.clone()))
    }
}

/// The position of a watch, which a background task advances.
struct Cursor {
    client: Client,
    request: WatchCreateRequest,
    reached: Reached,
    sender: mpsc::Sender<Result<Changes, Error>>,
}

impl Cursor {
    async fn run(mut self, stream: Stream) {
        let Err(error) = self.forward(stream).await;
        self.send(Err(error)).await;
    }

    async fn forward(&mut self, mut stream: Stream) -> Result<Infallible, Error> {
        let interval = self.client.probe_interval();
        loop {
            match stream.next().await? {
                Some(WatchResponse { compact_revision: compact_revision @ 1.., .. }) => {
                    let revision = self.request.start_revision;
                    return Err(Error::Compacted { revision, compact_revision });
                }
                Some(response) if !response.canceled => self.deliver(response).await,
                Some(_) | None => {
                    drop(stream);
                    sleep(BACKOFF_MIN).await;
                    let open = |channel| {
                        Stream::open(channel, self.request.clone(), interval, &self.reached)
                    };
                    stream = self.client.pool.race(BACKOFF_MAX, open).await??;
                }
            }
        }
    }

    async fn deliver(&mut self, response: WatchResponse) {
        // Only a progress notification has a usable header. During a replay, etcd's header is
        // ahead of the events.
        if response.events.is_empty() {
            self.advance_past(response.header.unwrap_or_default().revision);
        }

        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in response.events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let revision = revision_of(&events[0]);
            self.send(Ok(Changes { revision, events: events.to_vec() })).await;
            self.advance_past(revision);
        }
    }

    fn advance_past(&mut self, revision: i64) {
        // A lower revision proves nothing. A member may merely repeat a start in the future.
        if self.request.start_revision <= revision {
            self.request.start_revision = revision.saturating_add(1);
            self.reached.record(revision);
        }
    }

    async fn send(&self, next: Result<Changes, Error>) {
        // If the receiver is gone, this task is being aborted.
        drop(self.sender.send(next).await);
    }
}

/// The highest revision that the cluster is known to have reached.
///
/// A restore or a lost disk can give the cluster a lower one. Its members would then take the
/// watch's position for a revision in the future, and silently skip all events before it.
#[derive(Clone, Default)]
struct Reached(Arc<AtomicI64>);

impl Reached {
    fn record(&self, revision: i64) {
        self.0.fetch_max(revision, Ordering::Relaxed);
    }

    /// Makes a linearizable read. The inner result fails if the cluster's revision went back.
    async fn check(&self, channel: Channel, key: Bytes) -> Result<Result<(), Error>, Status> {
        // An event that arrives during the read may be newer than its result.
        let reached = self.0.load(Ordering::Relaxed);
        let header = count(channel, key).await?.into_inner().header;

        let revision = header.map_or(reached, |header| header.revision);
        if revision < reached {
            return Ok(Err(Error::RevisionWentBack { reached, revision }));
        }

        self.record(revision);
        Ok(Ok(()))
    }
}

/// One watcher at one member.
struct Stream {
    probes: JoinSet<Result<(), Error>>,
    responses: Streaming<WatchResponse>,
    created_revision: i64,
}

impl Stream {
    /// Makes one attempt to create the watcher. The inner error ends the watch.
    async fn open(
        channel: Channel,
        request: WatchCreateRequest,
        interval: Duration,
        reached: &Reached,
    ) -> Result<Response<Result<Self, Error>>, Status> {
        // The user may have no permission for any other key.
        let key = if request.key.is_empty() { ZERO } else { request.key.clone() };
        if let Err(error) = reached.check(channel.clone(), key.clone()).await? {
            return Ok(Response::new(Err(error)));
        }

        // The member keeps the watcher until the requests end, which dropping `sender` ensures.
        let (sender, mut receiver) = mpsc::channel(1);
        let requests = stream::iter([RequestUnion::CreateRequest(request)])
            .chain(stream::poll_fn(move |context| receiver.poll_recv(context)))
            .map(|request| WatchRequest { request_union: Some(request) });

        let mut client =
            WatchClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut responses = client.watch(requests).await?.into_inner();
        let created = retry::first_message(&mut responses).await?;
        if created.canceled {
            return Err(cancel_status(&created.cancel_reason));
        }

        let created_revision = created.header.unwrap_or_default().revision;
        reached.record(created_revision);

        let mut probes = JoinSet::new();
        probes.spawn(probe_until_failure(channel, key, interval, sender, reached.clone()));
        Ok(Response::new(Ok(Self { probes, responses, created_revision })))
    }

    /// Returns the next response, or `None` if the member has failed.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        tokio::select! {
            biased;
            response = self.responses.message() => Ok(response.ok().flatten()),
            ended = self.probes.join_next() => match ended {
                Some(Ok(Err(error))) => Err(error),
                Some(Ok(Ok(())) | Err(_)) | None => Ok(None),
            },
        }
    }
}

/// Probes a member periodically with a linearizable read, and returns once a probe fails. Progress
/// notifications are no substitute, because a partitioned member sends them too.
///
/// Fails if the cluster's revision went back. A proxy may keep the stream open meanwhile.
async fn probe_until_failure(
    channel: Channel,
    key: Bytes,
    interval: Duration,
    requests: mpsc::Sender<RequestUnion>,
    reached: Reached,
) -> Result<(), Error> {
    loop {
        sleep(interval).await;

        // Progress notifications keep an idle watch ahead of compactions. One pending request is
        // enough.
        drop(requests.try_send(RequestUnion::ProgressRequest(WatchProgressRequest {})));

        match timeout(interval, reached.check(channel.clone(), key.clone())).await {
            Ok(Ok(checked)) => checked?,
            Ok(Err(_)) | Err(_) => return Ok(()),
        }
    }
}
