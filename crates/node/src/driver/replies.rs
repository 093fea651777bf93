//! Queries of the state machine, and the batched delivery of replies.
//!
//! Waking a task on another thread costs a system call. The driver therefore delivers all replies
//! of a round with one wake-up, and a task in the clients' runtime completes the requests.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Notify, oneshot};

use crate::error::Error;
use crate::query::Finished;

/// A caller that waits for the reply to a command.
pub(crate) type ReplyWaiter<R> = oneshot::Sender<Result<R, Error>>;

/// A caller that waits for a read to be confirmed.
pub(crate) type ReadWaiter = oneshot::Sender<Result<(), Error>>;

/// A batch of results with their reply channels.
pub(crate) struct Answers<R> {
    pub(crate) replies: Vec<(ReplyWaiter<R>, Result<R, Error>)>,
    pub(crate) reads: Vec<(ReadWaiter, Result<(), Error>)>,
    pub(crate) queries: Vec<Box<dyn Finished>>,
    /// True in the last batch before the driver exits.
    pub(crate) is_last: bool,
}

impl<R> Default for Answers<R> {
    fn default() -> Self {
        Self { replies: Vec::new(), reads: Vec::new(), queries: Vec::new(), is_last: false }
    }
}

impl<R> Answers<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.reads.is_empty() && self.queries.is_empty() && !self.is_last
    }

    /// Completes all requests, skipping callers that have stopped waiting.
    pub(crate) fn complete(&mut self) {
        for (waiter, reply) in self.replies.drain(..) {
            waiter.send(reply).ok();
        }
        for (waiter, answer) in self.reads.drain(..) {
            waiter.send(answer).ok();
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

    async fn complete_all(self: Arc<Self>) {
        let mut answers = Answers::default();
        while !answers.is_last {
            self.wake.notified().await;
            let mut queue = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::swap(&mut *queue, &mut answers);
            drop(queue);
            answers.complete();
        }
    }

    /// Delivers the replies of one round, and leaves `round` empty.
    pub(crate) fn deliver(&self, round: &mut Answers<R>) {
        if round.is_empty() {
            return;
        }
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        if answers.is_empty() {
            std::mem::swap(&mut *answers, round);
        } else {
            answers.replies.append(&mut round.replies);
            answers.reads.append(&mut round.reads);
            answers.queries.append(&mut round.queries);
            answers.is_last |= round.is_last;
        }
        drop(answers);
        self.wake.notify_one();
    }
}
