//! The operations that watch keys (`docs/using/keys.md#watches`).

use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quorate_auth::{Access, Error as Denial};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_store::{Events, Notification};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::common::Error;
use crate::member::watches::{Created, Failure, Revoked, Watch};
use crate::member::{Call, LocalMember};

/// The id in a response that belongs to no watcher.
const NO_WATCHER: i64 = -1;

/// A watch of one range.
pub(crate) struct RangeWatch {
    pub(crate) watch: Watch,
    /// The revision of the first change that the watch reports.
    pub(crate) start_revision: i64,
}

/// Watches one range from a revision, which defaults to the next one.
pub(crate) async fn range(
    call: &Call,
    request: WatchCreateRequest,
    revision: Option<i64>,
) -> Result<RangeWatch, Error> {
    call.linearize().await?;
    call.authorize_read(Access::Read(&request.key, &request.range_end)).await?;

    let reader = &call.member.data.reader;
    let start_revision = revision.unwrap_or_else(|| reader.revision() + 1).max(1);
    if start_revision < reader.compacted() {
        return Err(quorate_store::Error::Compacted.into());
    }

    let watch = Watch::new(call).with(&WatchCreateRequest { start_revision, ..request })?;
    Ok(RangeWatch { watch, start_revision })
}

/// The queue of a stream's unsent responses.
pub(crate) trait Outbox {
    /// Queues a response with events. Returns false if they are too large for one message.
    fn push_events(
        &mut self,
        response: WatchResponse,
        events: Events,
        allows_fragments: bool,
    ) -> bool;

    /// Queues a response without events.
    fn push(&mut self, response: WatchResponse) {
        self.push_events(response, Events::default(), false);
    }
}

/// A stream of etcd's Watch service, on which a client creates and cancels watchers.
pub(crate) struct Watchers<O> {
    pub(crate) outbox: O,
    watch: Watch,
    /// A denied request for a watcher. It is checked again once this member has caught up.
    postponed: Option<BoxFuture<'static, Result<WatchCreateRequest, Error>>>,
    /// The timer for periodic progress, once a watcher has requested it.
    progress: Option<Interval>,
}

impl<O: Outbox> Watchers<O> {
    /// Opens a stream for the caller.
    pub(crate) async fn open(call: &Call, outbox: O) -> Result<Self, Error> {
        // While the log is replayed, the current revision is one that clients have already passed.
        call.catch_up().await?;

        Ok(Self { outbox, watch: Watch::new(call), postponed: None, progress: None })
    }

    /// Returns whether a response is outstanding. Only [`Self::poll_next`] may then be called. A
    /// new watcher must not reuse the id of an ended one, and no progress may overtake any events.
    pub(crate) fn is_busy(&self) -> bool {
        self.watch.has_revoked() || self.is_loading()
    }

    /// Returns whether events wait for their values, which the stream's charge covers.
    pub(crate) fn is_loading(&self) -> bool {
        self.watch.is_loading()
    }

    /// Waits until the previous request is handled. It must precede [`Self::on_request`].
    pub(crate) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let Some(postponed) = &mut self.postponed {
            let request = ready!(postponed.as_mut().poll(context))?;
            self.postponed = None;
            self.create(&request);
        }

        Poll::Ready(Ok(()))
    }

    /// Handles a request of the client. [`Self::poll_ready`] must have completed.
    pub(crate) fn on_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                // This member may be behind, so a denial is final only once it has caught up.
                if self.denial(&request).is_some() {
                    self.postpone(request);
                } else {
                    self.create(&request);
                }
            }
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id, ""),
            Some(RequestUnion::ProgressRequest(_)) => self.watch.stream.request_progress(),
            None => {}
        }
    }

    /// Queues the periodic progress notifications, if they are due.
    pub(crate) fn poll_progress(&mut self, context: &mut Context<'_>) {
        let Some(timer) = &mut self.progress else { return };
        if timer.poll_tick(context).is_pending() {
            return;
        }

        for notification in self.watch.stream.periodic_progress() {
            self.notify(notification);
        }

        // Only another poll registers the next tick.
        context.waker().wake_by_ref();
    }

    /// Waits for the next notification, and queues its response. An error ends the stream.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match ready!(self.watch.poll_next(context)) {
            Ok(notification) => self.notify(notification),
            Err(Failure::Stream(error)) => return Poll::Ready(Err(error)),
            Err(Failure::Revoked(Revoked { id, denial })) => {
                let response = self.cancellation(id, cancel_reason(denial));
                self.outbox.push(response);
            }
        }

        Poll::Ready(Ok(()))
    }

    /// Returns the reason why the caller may not create a watcher.
    fn denial(&self, request: &WatchCreateRequest) -> Option<Denial> {
        let call = &self.watch.call;
        let access = Access::Read(&request.key, &request.range_end);
        let denial = call.caller.evaluate(&call.member, access).err()?;

        // The store rejects a negative revision, and that error takes precedence in etcd.
        if request.start_revision < 0 {
            return None;
        }
        Some(denial)
    }

    /// Keeps a denied request until this member has caught up. [`Self::poll_ready`] resumes it.
    fn postpone(&mut self, request: WatchCreateRequest) {
        let call = self.watch.call.clone();

        self.postponed = Some(Box::pin(async move {
            call.prepare_check(Access::Read(&request.key, &request.range_end)).await?;
            Ok(request)
        }));
    }

    /// Creates or rejects a watcher, and queues the response.
    fn create(&mut self, request: &WatchCreateRequest) {
        if request.progress_notify && self.progress.is_none() {
            self.start_progress_timer();
        }

        let denial = self.denial(request);
        let created = match denial {
            Some(denial) => Err(cancel_reason(denial)),
            None => self.watch.create(request).map_err(|rejection| rejection.to_string()),
        };

        let result = if created.is_ok() { "Created" } else { "Rejected" };
        let range = (&request.key[..], &request.range_end[..]);
        self.watch.call.caller.audit(|audit| audit.on_watcher(range, result, denial));

        // As in etcd, a rejection is a response with both `created` and `canceled`.
        let response = match created {
            Ok(Created { id, revision }) => self.response(id, revision),
            Err(reason) => self.cancellation(NO_WATCHER, reason),
        };
        self.outbox.push(WatchResponse { created: true, ..response });
    }

    fn start_progress_timer(&mut self) {
        let period = self.member().settings.watch_progress_interval;
        let mut timer = interval_at(Instant::now() + period, period);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.progress = Some(timer);
    }

    /// Removes a watcher, and reports that to the client. An unknown id gets no response.
    fn cancel(&mut self, id: i64, reason: &str) {
        let existed = self.watch.cancel(id);
        if existed {
            let response = self.cancellation(id, reason.to_owned());
            self.outbox.push(response);
        }
    }

    /// Queues the response for a notification.
    fn notify(&mut self, notification: Notification) {
        match notification {
            Notification::Events { id, revision, events, allows_fragments } => {
                let response = self.response(id, revision);
                let fits = self.outbox.push_events(response, events, allows_fragments);
                if !fits {
                    self.cancel(id, "quorate: a revision exceeds 2 GiB; watch with fragments");
                }
            }
            Notification::Progress { id, revision } => {
                let response = self.response(id.unwrap_or(NO_WATCHER), revision);
                self.outbox.push(response);
            }
            Notification::Compacted { id, compacted: compact_revision } => {
                let response = self.response(id, 0);
                self.outbox.push(WatchResponse { canceled: true, compact_revision, ..response });
            }
        }
    }

    fn member(&self) -> &LocalMember {
        &self.watch.call.member
    }

    fn cancellation(&self, id: i64, cancel_reason: String) -> WatchResponse {
        let response = self.response(id, self.member().data.reader.revision());
        WatchResponse { canceled: true, cancel_reason, ..response }
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(self.member().header(revision));
        WatchResponse { header, watch_id, ..Default::default() }
    }
}

/// Formats a denial as etcd does. Clients compare the whole text.
fn cancel_reason(error: Denial) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}
