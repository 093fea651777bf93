//! The asynchronous side of the store's watches: the dispatcher, and the searches of old history.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Notification, Reader, Search, SearchResult, WatchStep, WatchStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::sleep;
use tonic::Status;

use crate::member::Member;
use crate::net::budget::{Budget, Charge};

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

/// A watch stream that runs its searches on blocking threads.
pub(crate) struct Watch {
    pub(crate) stream: WatchStream,
    searches: Arc<Semaphore>,
    budget: Arc<Budget>,
    search: Option<oneshot::Receiver<Charged>>,
    /// The charge for the result of the last search, until its events are sent.
    charge: Option<Arc<Charge>>,
}

impl Watch {
    pub(crate) fn new(member: &Member) -> Self {
        let (searches, budget) = (member.watches.searches.clone(), member.budget.clone());
        Self { stream: member.reader.watch(), searches, budget, search: None, charge: None }
    }

    /// Adds a watcher that the server itself has specified, so only the limit can reject it.
    pub(crate) fn with(mut self, request: &WatchCreateRequest) -> Result<Self, Status> {
        match self.stream.create(request) {
            Ok(_) => Ok(self),
            Err(error) => Err(Status::resource_exhausted(error.to_string())),
        }
    }

    /// Waits for the next notification. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Notification {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Notification> {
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
        let result = run(Arc::new(search), self.searches.clone(), Charge::new(&self.budget));
        tokio::spawn(async move {
            tokio::select! {
                Some(result) = result => drop(sender.send(result)),
                () = sender.closed() => {}
            }
        });
    }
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
