//! The asynchronous side of the store's watches: the dispatcher, and the streams.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_auth::{Access, Error as Denial};
use quorate_http::budget::Charge;
use quorate_http::delivery::{Delivery, with_flight};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Dispatched, Events, Notification, Reader, WatchError, WatchStep, WatchStream};
use tokio::sync::{Notify, watch};
use tokio::task::coop::poll_proceed;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::common::Error;
use crate::limits::inline::{INLINE_VALUE_BYTES_MAX, spend_steps};
use crate::member::Call;

/// The number of steps without a result after which a stream yields its thread.
const STEPS_IN_A_ROW: usize = 8;

/// The pause after a dispatch, for each stream that it woke. Under load, one response then carries
/// several revisions, and the watchers leave processor time to the writers.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(50);
const PAUSE_MIN: Duration = Duration::from_micros(800);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Passes each applied batch to the watchers.
pub(crate) async fn dispatch(reader: Reader, applied: Arc<Notify>) {
    loop {
        let Dispatched { woken, has_more } = reader.dispatch();
        let pause = PAUSE_PER_STREAM * u32::try_from(woken).unwrap_or(u32::MAX);
        if pause < PAUSE_MIN {
            yield_now().await;
        } else {
            sleep(pause.min(PAUSE_MAX)).await;
        }

        if !has_more {
            applied.notified().await;
        }
    }
}

/// A watch stream that charges its watchers to its caller. It ends each watcher whose keys that
/// caller may no longer read.
pub(crate) struct Watch {
    pub(crate) stream: WatchStream,
    /// The detached call that opened the stream.
    pub(crate) call: Call,
    /// The revision of the permissions against which all watchers were last checked.
    checked_revision: Option<u64>,
    /// The watchers that were ended, but are not yet reported.
    revoked: Vec<Revoked>,
    /// The wait for the next change of the permissions.
    auth_change: BoxFuture<'static, watch::Receiver<()>>,
    /// The charge for the watchers, from the first one onward.
    charge: Option<Charge>,
    /// The handle that pays for the values which events need from files.
    delivery: Delivery,
    /// The next notification, while its values are loaded. No later one may overtake it.
    loading: Option<Loading>,
    /// True directly after a load. The stream then first handles its client's requests.
    has_loaded: bool,
}

/// A notification whose events wait for their values.
struct Loading {
    id: i64,
    revision: i64,
    allows_fragments: bool,
    events: BoxFuture<'static, Result<Option<Events>, Error>>,
}

/// The reason why a stream has no notification.
pub(crate) enum Failure {
    /// One watcher has ended.
    Revoked(Revoked),
    /// The whole stream must end. Its client can resume at another member.
    Stream(Error),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Revoked(revoked) => revoked.denial.into(),
            Failure::Stream(error) => error,
        }
    }
}

/// The reason for rejecting a watcher.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Invalid(#[from] WatchError),
    #[error(
        "quorate: this client has used its share of the member's memory for watchers; cancel \
         some, or use another member"
    )]
    TooManyWatchers,
}

/// A new watcher.
pub(crate) struct Created {
    pub(crate) id: i64,
    /// The revision of the store at the creation.
    pub(crate) revision: i64,
}

/// A watcher that has lost its permission.
pub(crate) struct Revoked {
    pub(crate) id: i64,
    pub(crate) denial: Denial,
}

impl Watch {
    /// Opens a stream for the caller of `call`.
    pub(crate) fn new(call: &Call) -> Self {
        Self {
            stream: call.member.data.reader.watch().with_client(&call.caller.host()),
            call: call.detach(),
            checked_revision: None,
            revoked: Vec::new(),
            auth_change: next_change(call.member.access.auth_changes.clone()).boxed(),
            charge: None,
            delivery: call.delivery(),
            loading: None,
            has_loaded: false,
        }
    }

    /// Adds a watcher that the server itself has specified, so it is valid.
    pub(crate) fn with(mut self, request: &WatchCreateRequest) -> Result<Self, Error> {
        let Call { member, caller, .. } = &self.call;
        caller.check(member, Access::Read(&request.key, &request.range_end))?;

        match self.create(request) {
            Ok(_) => Ok(self),
            Err(error) => Err(Error::Exhausted(error.to_string())),
        }
    }

    /// Adds a watcher that the caller may create.
    pub(crate) fn create(&mut self, request: &WatchCreateRequest) -> Result<Created, Rejection> {
        if !self.try_charge(WatchStream::watcher_bytes(request)) {
            return Err(Rejection::TooManyWatchers);
        }

        match self.stream.create(request) {
            Ok((id, revision)) => Ok(Created { id, revision }),
            Err(error) => {
                self.release();
                Err(error.into())
            }
        }
    }

    /// Charges `bytes` more to the caller. Returns false if they do not fit.
    fn try_charge(&mut self, bytes: usize) -> bool {
        if let Some(charge) = &mut self.charge {
            return charge.try_grow_lasting(bytes);
        }

        self.charge = self.call.charge_waiter(bytes).ok();
        self.charge.is_some()
    }

    /// Removes a watcher. Returns whether it existed.
    pub(crate) fn cancel(&mut self, id: i64) -> bool {
        self.loading.take_if(|loading| loading.id == id);
        let existed = self.stream.cancel(id);
        self.release();
        existed
    }

    /// Releases the charge for the watchers that have ended.
    fn release(&mut self) {
        if let Some(charge) = &mut self.charge {
            charge.shrink_to(self.stream.bytes());
        }
    }

    /// Waits for the next notification. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Notification, Error> {
        Ok(poll_fn(|context| self.poll_next(context)).await?)
    }

    /// Polls for the next notification, or for a watcher that has lost its permission.
    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Notification, Failure>> {
        // One check can end several watchers, and each poll reports one of them.
        if let Some(revoked) = self.revoked.pop() {
            return Poll::Ready(Err(Failure::Revoked(revoked)));
        }

        // An idle stream must also wake up if the permissions change.
        let next = self.poll_loaded(context).map_err(Failure::Stream)?;
        if next.is_pending() {
            self.poll_auth_changes(context);
        }

        // This check follows the read, so it includes every change that precedes the events.
        self.check_watchers();
        if let Poll::Ready(notification) = next
            && !self.has_revoked_events(&notification)
        {
            return Poll::Ready(Ok(notification));
        }

        // Either the store had nothing, or the events of a revoked watcher were dropped.
        match self.revoked.pop() {
            Some(revoked) => Poll::Ready(Err(Failure::Revoked(revoked))),
            // Dropped events imply a revoked watcher. The store was therefore pending, and both
            // polls above have registered the waker.
            None => Poll::Pending,
        }
    }

    /// Returns whether an ended watcher is unreported. Its id must not be reused until then.
    pub(crate) fn has_revoked(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// Returns whether events wait for their values. They hold the charge of the stream's response.
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    /// Returns whether `notification` has events for a watcher that may no longer read them.
    fn has_revoked_events(&self, notification: &Notification) -> bool {
        let Notification::Events { id, .. } = notification else { return false };
        self.revoked.iter().any(|revoked| revoked.id == *id)
    }

    /// Registers for the next change of the permissions, which must also wake an idle stream.
    fn poll_auth_changes(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(changes) = self.auth_change.poll_unpin(context) {
            self.auth_change = next_change(changes).boxed();
        }
    }

    /// If the permissions have changed, ends the watchers that they do not allow.
    fn check_watchers(&mut self) {
        let revision = self.call.member.access.auth_revision();
        if revision == self.checked_revision {
            return;
        }
        self.checked_revision = revision;

        let Call { member, caller, .. } = &self.call;
        self.revoked = self.stream.select(|(id, key, range_end)| {
            let denial = caller.evaluate(member, Access::Read(key, range_end)).err()?;
            caller.audit(|audit| audit.on_watcher((key, range_end), "Ended", Some(denial)));
            Some(Revoked { id, denial })
        });

        for revoked in &self.revoked {
            self.loading.take_if(|loading| loading.id == revoked.id);
            self.stream.cancel(revoked.id);
        }
        self.release();
    }

    /// Polls for the next notification with all its values, without checking the permissions.
    fn poll_loaded(&mut self, context: &mut Context<'_>) -> Poll<Result<Notification, Error>> {
        if std::mem::take(&mut self.has_loaded) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        if self.loading.is_none() {
            let notification = ready!(self.poll_unchecked(context));
            if let Some(complete) = self.begin_loading(notification) {
                return Poll::Ready(Ok(complete));
            }
        }

        let loading = self.loading.as_mut().expect("the notification is incomplete");
        let loaded = ready!(loading.events.poll_unpin(context));
        let Loading { id, revision, allows_fragments, .. } = *loading;
        self.loading = None;
        self.has_loaded = true;

        Poll::Ready(match loaded {
            Ok(Some(events)) => Ok(Notification::Events { id, revision, events, allows_fragments }),
            Err(Error::Store(quorate_store::Error::Compacted)) => {
                self.cancel(id);
                let compacted = self.call.member.data.reader.compacted();
                Ok(Notification::Compacted { id, compacted })
            }
            // A client would resume at the same event for ever. A compaction makes it list again.
            Ok(None) => {
                self.cancel(id);
                Ok(Notification::Compacted { id, compacted: revision + 1 })
            }
            Err(error) => Err(error),
        })
    }

    /// Returns a notification if the memory has all its values. Otherwise begins to load them.
    fn begin_loading(&mut self, notification: Notification) -> Option<Notification> {
        let Notification::Events { id, revision, events, allows_fragments } = notification else {
            return Some(notification);
        };

        let complete = match events.unloaded_bytes() {
            0 => Ok(events),
            1..=INLINE_VALUE_BYTES_MAX => {
                self.call.member.data.reader.load_cached_events(&events).ok_or(events)
            }
            _ => Err(events),
        };

        match complete {
            Ok(events) => Some(Notification::Events { id, revision, events, allows_fragments }),
            Err(events) => {
                let events = load(self.call.clone(), self.delivery.clone(), events).boxed();
                self.loading = Some(Loading { id, revision, allows_fragments, events });
                None
            }
        }
    }

    /// Polls the store for the next notification, without checking the permissions.
    fn poll_unchecked(&mut self, context: &mut Context<'_>) -> Poll<Notification> {
        for _ in 0..STEPS_IN_A_ROW {
            // A sparse replay has a result in each step, but must still yield.
            drop(ready!(poll_proceed(context)));

            match self.step(context) {
                WatchStep::Send(notification) => {
                    // A watcher ends once the revision that it needs is compacted.
                    if matches!(notification, Notification::Compacted { .. }) {
                        self.release();
                    }
                    return Poll::Ready(notification);
                }
                WatchStep::Again => {}
                WatchStep::Idle => return Poll::Pending,
            }
        }

        // Work remains, but the other tasks of this thread run first.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs one step of the stream, and charges the task for the history that it has read.
    fn step(&mut self, context: &Context<'_>) -> WatchStep {
        // The counter includes the reads of other threads, which only cause an earlier yield.
        let read_steps = &self.call.member.data.reader.activity().read_steps;
        let steps_before = read_steps.value();

        let step = self.stream.step(context.waker());
        spend_steps(read_steps.value() - steps_before);
        step
    }
}

/// Charges the values of some events, and reads them in the turn of the stream's owner. Returns
/// `None` if they do not fit into the memory, or if one is lost and the member has no peer.
async fn load(call: Call, delivery: Delivery, events: Events) -> Result<Option<Events>, Error> {
    let member = &call.member;
    let bytes = with_flight(events.bytes() + events.unloaded_bytes());
    if !delivery.try_reserve(bytes) {
        // A revision is never split, so a retry of the watcher would need the same memory.
        let reserved = member.while_it_may_fit(bytes, delivery.reserve(bytes)).await;
        if reserved.is_err() {
            return Ok(None);
        }
    }

    let reader = member.data.reader.clone();
    let read = move || reader.load_events(events);
    let loaded = member.resources.loaders.run(call.owner(), read).await?;

    let is_lost = matches!(loaded, Err(quorate_store::Error::Unreadable));
    if is_lost && member.node.members().await?.len() == 1 {
        return Ok(None);
    }
    Ok(Some(loaded?))
}

/// Waits for a change of the permissions, and returns the channel for the next one.
async fn next_change(mut changes: watch::Receiver<()>) -> watch::Receiver<()> {
    if changes.changed().await.is_err() {
        // The state machine is gone, so no change can follow.
        return pending().await;
    }
    changes
}
