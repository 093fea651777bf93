//! Looks at the state machine: closures that run on the owner's thread, and whose results go back
//! with the other answers.
//!
//! One allocation carries the closure, its result and the way back, so that a look costs the owner
//! no more than a reply does.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tokio::sync::oneshot;

use crate::error::Error;
use crate::replies::{Answers, ReadWaiter};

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
type Looked<T> = thread::Result<Result<T, Error>>;

struct Look<F, T> {
    /// The closure, or `None` after it has run.
    look: Option<F>,
    found: Option<Looked<T>>,
    waiter: oneshot::Sender<Looked<T>>,
}

/// Creates a query and the receiver of its result.
pub(crate) fn query<M, T, F>(look: F) -> (Box<dyn Query<M>>, oneshot::Receiver<Looked<T>>)
where
    T: Send + 'static,
    F: FnOnce(&M) -> T + Send + 'static,
{
    let (waiter, found) = oneshot::channel();
    (Box::new(Look { look: Some(look), found: None, waiter }), found)
}

impl<F: Send, T: Send> Finished for Look<F, T> {
    fn deliver(self: Box<Self>) {
        if let Some(found) = self.found {
            // The caller may have stopped waiting.
            self.waiter.send(found).ok();
        }
    }

    fn is_abandoned(&self) -> bool {
        self.waiter.is_closed()
    }
}

impl<M, F, T> Query<M> for Look<F, T>
where
    F: FnOnce(&M) -> T + Send,
    T: Send,
{
    fn run(&mut self, machine: &M) {
        if let Some(look) = self.look.take() {
            // The closure only reads, so a panic leaves the state intact and must not stop the
            // member.
            self.found = Some(catch_unwind(AssertUnwindSafe(|| Ok(look(machine)))));
        }
    }

    fn fail(&mut self, error: Error) {
        self.found = Some(Ok(Err(error)));
    }
}

/// A pending read.
pub(crate) enum Reader<M> {
    /// The caller reads the state itself, once the driver confirms that it is up to date.
    Confirm(ReadWaiter),
    /// The driver runs the query.
    Look(Box<dyn Query<M>>),
}

impl<M> Reader<M> {
    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Confirm(waiter) => waiter.is_closed(),
            Self::Look(query) => query.is_abandoned(),
        }
    }

    /// Serves the read. The state must be up to date.
    pub(crate) fn serve<R>(self, machine: &M, answers: &mut Answers<R>) {
        match self {
            Self::Confirm(waiter) => answers.reads.push((waiter, Ok(()))),
            Self::Look(query) if query.is_abandoned() => {}
            Self::Look(mut query) => {
                query.run(machine);
                answers.queries.push(query);
            }
        }
    }

    /// Fails the read with `error`.
    pub(crate) fn refuse<R>(self, error: Error, answers: &mut Answers<R>) {
        match self {
            Self::Confirm(waiter) => answers.reads.push((waiter, Err(error))),
            Self::Look(mut query) => {
                query.fail(error);
                answers.queries.push(query);
            }
        }
    }
}
