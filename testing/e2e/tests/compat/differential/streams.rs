//! Streams, and the reduction of watch responses to a form that does not depend on timing.
//!
//! A server may group revisions into responses and interleave watchers in any way. [`Watchers`]
//! therefore joins the events of each watcher, after it has checked their order and headers.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use futures_util::{Stream, stream};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::build::watch;
use super::calls::{Answer, mask};

/// The id in responses that belong to no watcher.
pub(crate) const NO_WATCHER: i64 = -1;
/// The interval at which a progress request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(20);

/// Returns a stream of requests. It needs a first one, because etcd sends no headers without it.
pub(crate) fn requests<T>(first: T) -> (UnboundedSender<T>, impl Stream<Item = T>) {
    let (sender, mut receiver) = unbounded_channel();
    sender.send(first).unwrap();
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)))
}

/// Returns the next response. The end of the stream is an error with the code `Ok`.
pub(crate) async fn next<T>(responses: &mut Streaming<T>) -> Result<T, Status> {
    responses.message().await?.ok_or_else(|| Status::ok("the stream has ended"))
}

/// A watch stream whose responses have masked headers.
pub(crate) struct WatchStream {
    sender: Option<UnboundedSender<WatchRequest>>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    /// Opens a stream and waits until its first watcher exists.
    pub(crate) async fn open(channel: Channel, first: WatchCreateRequest) -> Self {
        let request_union = Some(RequestUnion::CreateRequest(first));
        let (sender, requests) = requests(WatchRequest { request_union });
        let responses = WatchClient::new(channel).watch(requests).await.unwrap().into_inner();
        let mut stream = Self { sender: Some(sender), responses };
        let response = stream.next().await;
        assert!(response.created && !response.canceled, "{response:?}");
        stream
    }

    pub(crate) fn send(&self, request_union: Option<RequestUnion>) {
        self.sender.as_ref().unwrap().send(WatchRequest { request_union }).unwrap();
    }

    pub(crate) fn create(&self, request: WatchCreateRequest) {
        self.send(Some(RequestUnion::CreateRequest(request)));
    }

    pub(crate) fn cancel(&self, watch_id: i64) {
        self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })));
    }

    pub(crate) fn request_progress(&self) {
        self.send(Some(RequestUnion::ProgressRequest(WatchProgressRequest {})));
    }

    /// Ends the requests, but continues to receive.
    pub(crate) fn half_close(&mut self) {
        self.sender = None;
    }

    /// Returns the next response, or all of its fragments.
    pub(crate) async fn answer(&mut self) -> Answer {
        let mut responses = vec![self.next().await];
        while responses.last().is_some_and(|response| response.fragment) {
            responses.push(self.next().await);
        }
        Answer::Watch(responses)
    }

    async fn next(&mut self) -> WatchResponse {
        let mut response = next(&mut self.responses).await.unwrap();
        mask(response.header.as_mut());
        response
    }
}

/// A watch stream, and the responses that have not been compared yet.
pub(crate) struct Watchers {
    stream: WatchStream,
    /// The responses to creations and cancellations.
    controls: Vec<WatchResponse>,
    /// For each watcher, all of its events in one response, or its cancellation by a compaction.
    delivered: BTreeMap<i64, WatchResponse>,
    /// For each watcher, the revision through which no further event may arrive.
    complete: BTreeMap<i64, i64>,
    /// The compacted watchers, which etcd retains until the client cancels them.
    compacted: Vec<i64>,
    /// The latest response to a progress request.
    progress: WatchResponse,
}

impl Watchers {
    pub(crate) async fn open(channel: Channel) -> Self {
        // A stream without a watcher would ignore progress requests.
        let idle = WatchCreateRequest { watch_id: 1 << 40, ..watch("idle", "") };
        Self {
            stream: WatchStream::open(channel, idle).await,
            controls: Vec::new(),
            delivered: BTreeMap::new(),
            complete: BTreeMap::new(),
            compacted: Vec::new(),
            progress: WatchResponse::default(),
        }
    }

    pub(crate) async fn create(&mut self, request: WatchCreateRequest) -> Vec<WatchResponse> {
        self.stream.create(request);
        while !self.controls.last().is_some_and(|response| response.created) {
            self.receive().await;
        }
        mem::take(&mut self.controls)
    }

    pub(crate) async fn cancel(&mut self, id: i64) -> Vec<WatchResponse> {
        self.stream.cancel(id);
        // An unknown id has no response. The response to an invalid creation ends the wait.
        let mut responses = self.create(watch("b", "a")).await;
        responses.pop();
        self.complete.remove(&id);
        responses
    }

    /// Returns the responses through `revision`, which must exceed that of the previous call.
    /// etcd needs `must_repeat`, because it drops the request while a watcher replays.
    pub(crate) async fn progress(
        &mut self,
        revision: i64,
        must_repeat: bool,
    ) -> Vec<WatchResponse> {
        self.stream.request_progress();
        while self.progress.header.is_none_or(|header| header.revision < revision) {
            if tokio::time::timeout(REPEAT_INTERVAL, self.receive()).await.is_err() && must_repeat {
                self.stream.request_progress();
            }
            while let Some(id) = self.compacted.pop() {
                self.cancel(id).await;
            }
        }
        mem::take(&mut self.delivered).into_values().chain([self.progress.clone()]).collect()
    }

    async fn receive(&mut self) {
        let mut response = self.stream.next().await;
        let id = response.watch_id;
        let revision = response.header.unwrap().revision;
        if response.compact_revision != 0 {
            self.compacted.push(id);
            assert_eq!(self.delivered.insert(id, response), None, "a compacted watcher has events");
        } else if response.created || response.canceled {
            self.controls.push(response);
        } else if let (Some(first), Some(last)) = (response.events.first(), response.events.last())
        {
            let [first, last] = [first, last].map(|event| event.kv.as_ref().unwrap().mod_revision);
            let complete = self.complete.insert(id, last).unwrap_or(0);
            assert!(complete < first && last <= revision, "after {complete}: {response:?}");
            let events = mem::take(&mut response.events);
            response.header = None;
            self.delivered.entry(id).or_insert(response).events.extend(events);
        } else if id == NO_WATCHER {
            self.progress = response;
        } else if let Some(complete) = self.complete.get_mut(&id) {
            *complete = revision.max(*complete);
        }
    }
}
