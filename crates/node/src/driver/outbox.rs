//! The delivery of a round's answers to their callers.
//!
//! Waking a task on another thread costs a system call. The driver therefore hands all answers of a
//! round to a task in the runtime that has started the member, which wakes the callers from there.
//!
//! Many callers send their next request at once. If the first of them woke the driver, they would
//! split into ever smaller batches, each with its own messages and syncs. The task therefore holds
//! new requests in the inbox until the callers that it has woken have had their turn.
//!
//! **Invariant.** No request or answer depends on that runtime, which may be idle or gone. If its
//! task is late, the driver releases the inbox and wakes the callers itself, until the task runs
//! again.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_raft::Instant;
use tokio::sync::Notify;

use super::inbox::Inbox;
use super::replies::Answers;

/// The time for which the driver leaves answers to the task.
const PATIENCE: Duration = Duration::from_millis(10);

/// The driver's side of the delivery. Dropping it delivers the remaining answers.
pub(crate) struct Outbox {
    shared: Arc<Shared>,
    /// The time at which the driver must look for answers that the task has not taken.
    deadline: Instant,
}

struct Shared {
    inbox: Arc<Inbox>,
    queue: Mutex<Queue>,
    wake: Notify,
}

#[derive(Default)]
struct Queue {
    answers: Answers,
    /// The time by which the oldest of the `answers` must be delivered.
    answers_due: Instant,
    task: Task,
}

/// The state of the task, as far as the driver knows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Task {
    /// It has not run yet, or not in time.
    #[default]
    Absent,
    /// It has delivered all answers.
    Ready,
    /// It was woken, and must deliver its current batch by this time.
    Due(Instant),
    /// The driver has exited, so the task must end.
    Dismissed,
}

impl Outbox {
    /// Spawns the task in the current runtime.
    pub(crate) fn start(inbox: Arc<Inbox>) -> Self {
        let shared = Arc::new(Shared { inbox, queue: Mutex::default(), wake: Notify::new() });
        tokio::spawn(shared.clone().complete_all());
        Self { shared, deadline: Instant::NEVER }
    }

    /// Returns the time at which [`Self::deliver`] must be called even without an answer.
    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Delivers the answers of one round, and leaves `round` empty.
    pub(super) fn deliver(&mut self, now: Instant, round: &mut Answers) {
        if self.deadline <= now {
            self.take_back_late_answers(now, round);
        }

        // Waking the task would cost as much as waking a single caller.
        if 1 < round.len() {
            self.hand_over(now, round);
        }
        round.complete();
    }

    fn take_back_late_answers(&mut self, now: Instant, round: &mut Answers) {
        let mut queue = self.shared.queue.lock();
        self.deadline = Instant::NEVER;

        let Task::Due(due) = queue.task else { return };
        if now < due {
            self.deadline = due;
            return;
        }

        queue.task = Task::Absent;
        self.shared.inbox.release();
        round.append(&mut queue.answers);
    }

    /// Moves the answers to the task, unless it is absent.
    fn hand_over(&mut self, now: Instant, round: &mut Answers) {
        let mut queue = self.shared.queue.lock();
        if queue.answers.len() == 0 {
            queue.answers_due = now.after(PATIENCE);
        }

        let due = match queue.task {
            Task::Absent | Task::Dismissed => return,
            Task::Ready => queue.answers_due,
            Task::Due(due) => due,
        };

        queue.task = Task::Due(due);
        queue.answers.append(round);
        drop(queue);

        self.deadline = self.deadline.min(due);
        self.shared.wake.notify_one();
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let dismissed = Queue { task: Task::Dismissed, ..Queue::default() };
        let mut queue = mem::replace(&mut *self.shared.queue.lock(), dismissed);

        queue.answers.complete();
        self.shared.wake.notify_one();
    }
}

impl Shared {
    /// Completes the requests of each batch, until the driver exits.
    async fn complete_all(self: Arc<Self>) {
        let mut answers = Answers::default();

        while self.end_batch() {
            self.wake.notified().await;

            self.begin_batch(&mut answers);
            answers.complete();
            queue_up_again().await;
        }
    }

    /// Moves the queued answers to the empty `into`, and holds the requests that follow them.
    fn begin_batch(&self, into: &mut Answers) {
        // Hold the lock only for the swap, so that waking the callers never blocks the driver.
        let mut queue = self.queue.lock();
        mem::swap(&mut queue.answers, into);

        // Only while the task is due does the driver have a deadline for releasing the inbox.
        if matches!(queue.task, Task::Due(_)) {
            self.inbox.hold();
        }
    }

    /// Releases the inbox. Returns false if the driver has exited.
    fn end_batch(&self) -> bool {
        let mut queue = self.queue.lock();
        self.inbox.release();

        if queue.task == Task::Dismissed {
            return false;
        }

        let is_done = queue.answers.len() == 0;
        queue.task = if is_done { Task::Ready } else { Task::Due(queue.answers_due) };
        true
    }
}

/// Lets the tasks run that are ready now. `yield_now` would also poll the runtime's sockets.
async fn queue_up_again() {
    let mut has_waited = false;

    poll_fn(|context| {
        if mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;
    use crate::driver::replies::Reader;
    use crate::error::Error;

    /// Delivers a round with two answers. Returns the receiver of one.
    fn deliver_two(outbox: &mut Outbox, now: Instant) -> oneshot::Receiver<Result<(), Error>> {
        let mut round = Answers::default();
        let [receiver, _] = [(); 2].map(|()| {
            let (waiter, receiver) = oneshot::channel();
            round.add_read(waiter, Ok(()));
            receiver
        });

        outbox.deliver(now, &mut round);
        receiver
    }

    #[tokio::test]
    async fn the_driver_releases_the_inbox_if_the_task_stalls_after_a_delivery() {
        let inbox = Arc::new(Inbox::new());
        let mut outbox = Outbox::start(inbox.clone());
        yield_now().await;

        // This caller runs before the task does again, and does not let it run.
        let answer = deliver_two(&mut outbox, Instant::new(Duration::ZERO));
        let caller = tokio::spawn(async move {
            answer.await.unwrap().unwrap();
            inbox.read(Reader::Confirm(oneshot::channel().0));
            assert!(inbox.wait().now_or_never().is_none());

            outbox.deliver(outbox.deadline(), &mut Answers::default());
            assert!(inbox.wait().now_or_never().is_some());
        });

        caller.await.unwrap();
    }

    #[tokio::test]
    async fn the_driver_delivers_while_the_task_is_late() {
        let mut outbox = Outbox::start(Arc::new(Inbox::new()));
        let start = Instant::new(Duration::ZERO);
        assert!(deliver_two(&mut outbox, start).try_recv().is_ok(), "the task has never run");

        // The task runs once, and then its runtime is busy with this test.
        yield_now().await;
        let mut late = deliver_two(&mut outbox, start);
        assert!(late.try_recv().is_err());

        let deadline = outbox.deadline();
        outbox.deliver(deadline, &mut Answers::default());
        assert!(late.try_recv().is_ok());
        assert!(deliver_two(&mut outbox, deadline).try_recv().is_ok(), "nothing waits again");

        // Once the task has run, it delivers again.
        yield_now().await;
        let mut batched = deliver_two(&mut outbox, deadline);
        assert!(batched.try_recv().is_err());
        assert!(batched.await.is_ok());
    }
}
