//! Queries of the state machine, and the batched delivery of replies.
//!
//! Waking a task on another thread costs a system call. The driver therefore delivers all replies
//! of a round with one wake-up, and a task in the clients' runtime completes the requests.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::{mem, thread};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::error::Error;

/// A caller that waits for the reply to a command.
pub(crate) type ReplyWaiter<R> = oneshot::Sender<Result<R, Error>>;

/// A caller that waits for a read to be confirmed.
pub(crate) type ReadWaiter = oneshot::Sender<Result<(), Error>>;

/// Sends `value` to a caller at once. If the caller has stopped waiting, drops the value.
pub(super) fn respond<T>(waiter: oneshot::Sender<T>, value: T) {
    waiter.send(value).ok();
}

/// A result with its reply channel.
struct Answer<T> {
    waiter: ReplyWaiter<T>,
    result: Result<T, Error>,
}

/// A batch of results with their reply channels.
pub(crate) struct Answers<R> {
    replies: Vec<Answer<R>>,
    reads: Vec<Answer<()>>,
    queries: Vec<Box<dyn Finished>>,
    /// True in the last batch before the driver exits.
    pub(crate) is_last: bool,
}

// A derived implementation would require `R: Default`.
impl<R> Default for Answers<R> {
    fn default() -> Self {
        Self { replies: Vec::new(), reads: Vec::new(), queries: Vec::new(), is_last: false }
    }
}

impl<R> Answers<R> {
    /// Returns a batch without results that ends the task of the [`Outbox`].
    pub(super) fn last() -> Self {
        Self { is_last: true, ..Self::default() }
    }

    pub(super) fn add_reply(&mut self, waiter: ReplyWaiter<R>, result: Result<R, Error>) {
        self.replies.push(Answer { waiter, result });
    }

    pub(super) fn add_read(&mut self, waiter: ReadWaiter, result: Result<(), Error>) {
        self.reads.push(Answer { waiter, result });
    }

    pub(super) fn add_query(&mut self, query: Box<dyn Finished>) {
        self.queries.push(query);
    }

    /// Replaces the results of all reads and queries with [`Error::Stopped`].
    pub(super) fn fail_reads(&mut self) {
        for read in &mut self.reads {
            read.result = Err(Error::Stopped);
        }

        // Dropping a query closes its reply channel, which its caller sees as `Error::Stopped`.
        self.queries.clear();
    }

    fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.reads.is_empty() && self.queries.is_empty() && !self.is_last
    }

    /// Moves the results of `later` to the end of this batch.
    fn append(&mut self, later: &mut Self) {
        self.replies.append(&mut later.replies);
        self.reads.append(&mut later.reads);
        self.queries.append(&mut later.queries);
        self.is_last |= later.is_last;
    }

    /// Completes all requests, skipping callers that have stopped waiting.
    fn complete(&mut self) {
        for reply in self.replies.drain(..) {
            respond(reply.waiter, reply.result);
        }
        for read in self.reads.drain(..) {
            respond(read.waiter, read.result);
        }
        for query in self.queries.drain(..) {
            query.deliver();
        }
    }
}

/// The queue from the driver to the clients' runtime.
pub(crate) struct Outbox<R> {
    answers: Mutex<Answers<R>>,
    wake: Notify,
}

impl<R: Send + 'static> Outbox<R> {
    /// Creates the queue, and spawns the task that completes requests in the current runtime.
    pub(crate) fn start() -> Arc<Self> {
        let outbox = Arc::new(Self { answers: Mutex::default(), wake: Notify::new() });
        tokio::spawn(outbox.clone().complete_all());
        outbox
    }

    /// Completes the requests of each batch, up to the last one.
    async fn complete_all(self: Arc<Self>) {
        let mut answers = Answers::default();

        while !answers.is_last {
            self.wake.notified().await;

            // Hold the lock only for the swap, so that waking the callers never blocks the driver.
            mem::swap(&mut *self.answers.lock(), &mut answers);
            answers.complete();
        }
    }

    /// Delivers the replies of one round, and leaves `round` empty.
    pub(crate) fn deliver(&self, round: &mut Answers<R>) {
        if round.is_empty() {
            return;
        }

        let mut queued = self.answers.lock();
        if queued.is_empty() {
            // Swap the batches instead of appending. That copies nothing, and gives the driver
            // empty buffers to reuse.
            mem::swap(&mut *queued, round);
        } else {
            queued.append(round);
        }
        drop(queued);

        self.wake.notify_one();
    }
}

/// A finished query whose result awaits delivery.
pub(crate) trait Finished: Send {
    /// Sends the result to the caller. Call this in the clients' runtime.
    fn deliver(self: Box<Self>);

    /// Returns whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
}

/// A closure that reads the state machine between two commands.
///
/// One allocation holds the closure, its result and the reply channel. Delivering a query's result
/// therefore costs the driver no more than delivering a command's reply.
pub(crate) trait Query<M>: Finished {
    /// Runs the closure and stores its result.
    fn run(&mut self, machine: &M);

    /// Stores an error instead of running the closure.
    fn fail(&mut self, error: Error);
}

/// The result of a query. A panic in the closure is resumed in the caller.
type QueryResult<T> = thread::Result<Result<T, Error>>;

struct ClosureQuery<F, T> {
    /// The closure, or `None` after it has run.
    closure: Option<F>,
    result: Option<QueryResult<T>>,
    waiter: oneshot::Sender<QueryResult<T>>,
}

/// Creates a query and the receiver of its result.
pub(crate) fn new_query<M, T, F>(
    closure: F,
) -> (Box<dyn Query<M>>, oneshot::Receiver<QueryResult<T>>)
where
    T: Send + 'static,
    F: FnOnce(&M) -> T + Send + 'static,
{
    let (waiter, receiver) = oneshot::channel();
    let query = ClosureQuery { closure: Some(closure), result: None, waiter };
    (Box::new(query), receiver)
}

impl<F: Send, T: Send> Finished for ClosureQuery<F, T> {
    fn deliver(self: Box<Self>) {
        if let Some(result) = self.result {
            respond(self.waiter, result);
        }
    }

    fn is_abandoned(&self) -> bool {
        self.waiter.is_closed()
    }
}

impl<M, F, T> Query<M> for ClosureQuery<F, T>
where
    F: FnOnce(&M) -> T + Send,
    T: Send,
{
    fn run(&mut self, machine: &M) {
        let Some(closure) = self.closure.take() else { return };

        // Catch a panic, and pass it to the caller. The member can continue, because the closure
        // only reads the state.
        let result = catch_unwind(AssertUnwindSafe(|| Ok(closure(machine))));
        self.result = Some(result);
    }

    fn fail(&mut self, error: Error) {
        self.result = Some(Ok(Err(error)));
    }
}

/// A pending read.
pub(crate) enum Reader<M> {
    /// The driver only confirms that the state is up to date. The caller then reads the state
    /// itself.
    Confirm(ReadWaiter),
    /// The apply thread runs the query.
    Query(Box<dyn Query<M>>),
}

impl<M> Reader<M> {
    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Confirm(waiter) => waiter.is_closed(),
            Self::Query(query) => query.is_abandoned(),
        }
    }

    /// Fails the read with `error`.
    pub(crate) fn reject<R>(self, error: Error, answers: &mut Answers<R>) {
        match self {
            Self::Confirm(waiter) => answers.add_read(waiter, Err(error)),
            Self::Query(mut query) => {
                query.fail(error);
                answers.add_query(query);
            }
        }
    }
}
