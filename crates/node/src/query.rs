//! Looks at the state machine: closures that run on the owner's thread, and whose results go back
//! with the other answers.
//!
//! One allocation carries the closure, its result and the way back, so that a look costs the owner
//! no more than a reply does.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tokio::sync::oneshot;

use crate::driver::replies::{Answers, ReadWaiter};
use crate::error::Error;

/// A finished query whose result awaits delivery.
pub(crate) trait Finished: Send {
    /// Sends the result to the caller. Call this in the clients' runtime.
    fn deliver(self: Box<Self>);

    /// Returns whether the caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
}

/// A closure that reads the state machine on the driver thread.
///
/// One allocation holds the closure, its result and the reply channel, so a query costs the driver
/// no more than a reply.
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
    let (waiter, result) = oneshot::channel();
    (Box::new(ClosureQuery { closure: Some(closure), result: None, waiter }), result)
}

impl<F: Send, T: Send> Finished for ClosureQuery<F, T> {
    fn deliver(self: Box<Self>) {
        if let Some(result) = self.result {
            // The caller may have stopped waiting.
            self.waiter.send(result).ok();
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
        if let Some(closure) = self.closure.take() {
            // The closure only reads, so a panic leaves the state intact and must not stop the
            // member.
            self.result = Some(catch_unwind(AssertUnwindSafe(|| Ok(closure(machine)))));
        }
    }

    fn fail(&mut self, error: Error) {
        self.result = Some(Ok(Err(error)));
    }
}

/// A pending read.
pub(crate) enum Reader<M> {
    /// The caller reads the state itself, once the driver confirms that it is up to date.
    Confirm(ReadWaiter),
    /// The driver runs the query.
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

    /// Serves the read. The state must be up to date.
    pub(crate) fn serve<R>(self, machine: &M, answers: &mut Answers<R>) {
        match self {
            Self::Confirm(waiter) => answers.reads.push((waiter, Ok(()))),
            Self::Query(query) if query.is_abandoned() => {}
            Self::Query(mut query) => {
                query.run(machine);
                answers.queries.push(query);
            }
        }
    }

    /// Fails the read with `error`.
    pub(crate) fn reject<R>(self, error: Error, answers: &mut Answers<R>) {
        match self {
            Self::Confirm(waiter) => answers.reads.push((waiter, Err(error))),
            Self::Query(mut query) => {
                query.fail(error);
                answers.queries.push(query);
            }
        }
    }
}
