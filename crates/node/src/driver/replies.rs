//! Queries of the state machine, and the answers of a round.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tokio::sync::oneshot;

use super::{AnyReply, Machine};
use crate::error::Error;

/// A caller that waits for the reply to a command.
pub(crate) type ReplyWaiter = oneshot::Sender<Result<Replied, Error>>;

/// The reply to a command.
pub(crate) struct Replied<R = AnyReply> {
    pub(crate) reply: R,
    /// True if the replica has proposed the command again, because a snapshot covered it.
    pub(crate) is_retry: bool,
}

/// A caller that waits for a read to be confirmed.
pub(crate) type ReadWaiter = oneshot::Sender<Result<(), Error>>;

/// Sends `value` to a caller at once. If the caller has stopped waiting, drops the value.
pub(super) fn respond<T>(waiter: oneshot::Sender<T>, value: T) {
    waiter.send(value).ok();
}

/// A result with its reply channel.
struct Answer<T> {
    waiter: oneshot::Sender<Result<T, Error>>,
    result: Result<T, Error>,
}

/// A batch of results with their reply channels.
#[derive(Default)]
pub(crate) struct Answers {
    replies: Vec<Answer<Replied>>,
    reads: Vec<Answer<()>>,
    queries: Vec<Box<dyn Finished>>,
}

impl Answers {
    pub(super) fn add_reply(&mut self, waiter: ReplyWaiter, result: Result<Replied, Error>) {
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

    pub(super) fn len(&self) -> usize {
        self.replies.len() + self.reads.len() + self.queries.len()
    }

    /// Moves the results of `other` to the end of this batch.
    pub(super) fn append(&mut self, other: &mut Self) {
        self.replies.append(&mut other.replies);
        self.reads.append(&mut other.reads);
        self.queries.append(&mut other.queries);
    }

    /// Completes all requests, skipping callers that have stopped waiting.
    pub(super) fn complete(&mut self) {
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

/// A finished query whose result awaits delivery.
pub(crate) trait Finished: Send {
    /// Sends the result to the caller.
    fn deliver(self: Box<Self>);

    /// Returns whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
}

/// A closure that reads the state machine between two commands.
///
/// One allocation holds the closure, its result and the reply channel. Delivering a query's result
/// therefore costs the driver no more than delivering a command's reply.
pub(crate) trait Query: Finished {
    /// Runs the closure and stores its result.
    fn run(&mut self, machine: &Machine);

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
pub(crate) fn new_query<T, F>(closure: F) -> (Box<dyn Query>, oneshot::Receiver<QueryResult<T>>)
where
    T: Send + 'static,
    F: FnOnce(&Machine) -> T + Send + 'static,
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

impl<F, T> Query for ClosureQuery<F, T>
where
    F: FnOnce(&Machine) -> T + Send,
    T: Send,
{
    fn run(&mut self, machine: &Machine) {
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
pub(crate) enum Reader {
    /// The driver only confirms that the state is up to date. The caller then reads the state
    /// itself.
    Confirm(ReadWaiter),
    /// The apply thread runs the query.
    Query(Box<dyn Query>),
}

impl Reader {
    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Confirm(waiter) => waiter.is_closed(),
            Self::Query(query) => query.is_abandoned(),
        }
    }

    /// Fails the read with `error`.
    pub(crate) fn reject(self, error: Error, answers: &mut Answers) {
        match self {
            Self::Confirm(waiter) => answers.add_read(waiter, Err(error)),
            Self::Query(mut query) => {
                query.fail(error);
                answers.add_query(query);
            }
        }
    }
}
