//! The asynchronous side of the store's watches: the dispatcher, and the searches of old history.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_auth::{Access, Error as Denial};
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Notification, Reader, Search, SearchResult, WatchStep, WatchStream};
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::sleep;

use crate::common::Error;
use crate::limits::old_budget::Charge;
use crate::member::LocalMember;
use crate::member::auth::Caller;

/// The maximum number of concurrent searches. They do not compete with long reads for permits.
const SEARCHES_MAX: usize = 4;

/// The pause before a search is repeated because the memory budget was full.
const BUDGET_PAUSE: Duration = Duration::from_secs(1);

/// The number of steps without a result after which a stream yields its thread.
const STEPS_IN_A_ROW: usize = 32;

/// The pause after a dispatch, for each stream that it woke. Under load, one response then carries
/// several revisions, and the watchers leave processor time to the writers.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(10);
const PAUSE_MIN: Duration = Duration::from_micros(160);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The settings and limits that a member's watches share.
#[derive(Debug)]
pub(crate) struct Watches {
    pub(crate) progress_interval: Duration,
    searches: Arc<Semaphore>,
}

impl Watches {
    pub(crate) fn new(progress_interval: Duration) -> Self {
        Self { progress_interval, searches: Arc::new(Semaphore::new(SEARCHES_MAX)) }
    }
}

/// Passes each applied batch to the watchers.
pub(crate) async fn dispatch(reader: Reader, applied: Arc<Notify>) {
    loop {
        applied.notified().await;
        let woken = u32::try_from(reader.dispatch()).unwrap_or(u32::MAX);
        match PAUSE_PER_STREAM * woken {
            pause if pause < PAUSE_MIN => yield_now().await,
            pause => sleep(pause.min(PAUSE_MAX)).await,
        }
    }
}

/// A watch stream that runs its searches on blocking threads. It ends each watcher whose keys its
/// caller may no longer read.
pub(crate) struct Watch {
    pub(crate) stream: WatchStream,
    pub(crate) caller: Caller,
    member: Arc<LocalMember>,
    /// The revision of the permissions against which all watchers were last checked.
    checked: Option<u64>,
    /// The watchers that were ended, but are not yet reported.
    revoked: Vec<Revoked>,
    auth_change: BoxFuture<'static, watch::Receiver<()>>,
    search: Option<oneshot::Receiver<Charged>>,
    /// The charge for the result of the last search, until its events are sent.
    charge: Option<Arc<Charge>>,
}

/// The id of a watcher that has lost its permission, and the reason.
pub(crate) type Revoked = (i64, Denial);

impl Watch {
    /// Opens a stream for the current caller.
    pub(crate) fn new(member: &Arc<LocalMember>) -> Self {
        Self {
            stream: member.reader.watch(),
            caller: Caller::current(),
            member: member.clone(),
            checked: None,
            revoked: Vec::new(),
            auth_change: next_change(member.auth_changes.clone()).boxed(),
            search: None,
            charge: None,
        }
    }

    /// Adds a watcher that the server itself has specified, so it is valid.
    pub(crate) fn with(mut self, request: &WatchCreateRequest) -> Result<Self, Error> {
        self.caller.check(&self.member, Access::Read(&request.key, &request.range_end))?;
        match self.stream.create(request) {
            Ok(_) => Ok(self),
            Err(error) => Err(Error::Exhausted(error.to_string())),
        }
    }

    /// Waits for the next notification. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Notification, Error> {
        let next = poll_fn(|context| self.poll_next(context)).await;
        next.map_err(|(_, error)| error.into())
    }

    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Notification, Revoked>> {
        if let Some(revoked) = self.revoked.pop() {
            return Poll::Ready(Err(revoked));
        }
        let next = self.poll_unchecked(context);
        while next.is_pending()
            && let Poll::Ready(changes) = self.auth_change.poll_unpin(context)
        {
            self.auth_change = next_change(changes).boxed();
        }
        // This check follows the read, so it includes every change that precedes the events.
        self.check_watchers();
        let is_revoked = |id| self.revoked.iter().any(|revoked| revoked.0 == id);
        match next {
            Poll::Ready(Notification::Events { id, .. }) if is_revoked(id) => {}
            Poll::Ready(notification) => return Poll::Ready(Ok(notification)),
            Poll::Pending => {}
        }
        self.revoked.pop().map_or(Poll::Pending, |revoked| Poll::Ready(Err(revoked)))
    }

    /// Returns whether an ended watcher is unreported. Its id must not be reused until then.
    pub(crate) fn has_revoked(&self) -> bool {
        !self.revoked.is_empty()
    }

    /// If the permissions have changed, ends the watchers that they do not allow.
    fn check_watchers(&mut self) {
        let revision = self.member.auth_revision();
        if std::mem::replace(&mut self.checked, revision) == revision {
            return;
        }
        self.revoked = self.stream.select(|(id, key, range_end)| {
            let error = self.caller.evaluate(&self.member, Access::Read(key, range_end)).err()?;
            self.caller.audit(|audit| audit.on_watcher((key, range_end), "Ended", Some(error)));
            Some((id, error))
        });
        for (id, _) in &self.revoked {
            self.stream.cancel(*id);
        }
    }

    fn poll_unchecked(&mut self, context: &mut Context<'_>) -> Poll<Notification> {
        self.charge.take_if(|_| !self.stream.is_replaying());
        for _ in 0..STEPS_IN_A_ROW {
            if let Some(search) = &mut self.search
                && let Poll::Ready(result) = search.poll_unpin(context)
            {
                self.search = None;
                // A panic aborts the process, so a search fails only if the runtime shuts down.
                let Ok((result, charge)) = result else { return Poll::Pending };
                self.charge = Some(charge);
                self.stream.on_searched(result);
            }
            match self.stream.step(context.waker()) {
                WatchStep::Send(notification) => return Poll::Ready(notification),
                WatchStep::Search(search) => self.spawn(search),
                WatchStep::Again => {}
                WatchStep::Idle => return Poll::Pending,
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs a search in its own task. A stalled stream is not polled, so it must not hold a permit.
    fn spawn(&mut self, search: Search) {
        let (mut sender, receiver) = oneshot::channel();
        (self.search, self.charge) = (Some(receiver), None);
        let result = run(
            Arc::new(search),
            self.member.watches.searches.clone(),
            Charge::new(&self.member.budget),
        );
        let result = self.member.quota.until_loading(false).then(|()| result);
        tokio::spawn(async move {
            tokio::select! {
                Some(result) = result => drop(sender.send(result)),
                () = sender.closed() => {}
            }
        });
    }
}

/// Waits for a change of the permissions, and returns the channel for the next one.
async fn next_change(mut changes: watch::Receiver<()>) -> watch::Receiver<()> {
    if changes.changed().await.is_ok() { changes } else { pending().await }
}

/// The result of a search, and the charge for its memory.
type Charged = (SearchResult, Arc<Charge>);

/// Repeats a search until its result fits into the budget. A full budget disconnects the clients
/// that have stopped reading.
async fn run(search: Arc<Search>, permits: Arc<Semaphore>, charge: Arc<Charge>) -> Option<Charged> {
    loop {
        let (search, permit) = (search.clone(), permits.clone().acquire_owned().await);
        let (result, permit) = spawn_blocking(move || (search.run(), permit)).await.ok()?;
        if charge.try_add(result.bytes()) {
            return Some((result, charge));
        }
        drop((result, permit));
        sleep(BUDGET_PAUSE).await;
    }
}
