//! Clients that are blocked on an empty topic.
//!
//! Each blocked request holds a [`Waiter`]. Each message that becomes available wakes the oldest
//! waiter of its topic. The woken request then proposes a *take*, the command that consumes
//! messages. If another consumer on any member gets the message first, the request waits again.
//!
//! **Invariant:** no request sleeps while a message is available for it. A request registers its
//! waiter *before* it looks at the topic, so that it cannot miss a message that arrives in between.
//! If a woken waiter is dropped before it has looked again, it wakes the next waiter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_queue::Observer;
use tokio::sync::{Notify, oneshot};

/// The memory of a request's two waiters and their registry entries, with the longest topic name.
pub(crate) const WAITER_BYTES: usize = 2048;

/// The registry of this member's waiters.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    registry: Mutex<Registry>,
    /// The signal to the redelivery task that new messages may be in flight.
    pub(crate) deliveries: Notify,
    /// The signal to the ticker that the time of the next tick may have changed.
    pub(crate) schedule: Notify,
}

#[derive(Debug, Default)]
struct Registry {
    /// The number of the most recent waiter.
    last: u64,
    /// The sleeping waiters, by number.
    asleep: BTreeMap<u64, oneshot::Sender<()>>,
    /// The numbers of the sleeping waiters, by topic.
    topics: BTreeMap<String, BTreeSet<u64>>,
}

impl Registry {
    /// Adds a sleeping waiter, and returns its number.
    fn insert(&mut self, topic: &str, waker: oneshot::Sender<()>) -> u64 {
        self.last += 1;
        self.asleep.insert(self.last, waker);
        self.topics.entry(topic.to_owned()).or_default().insert(self.last);
        self.last
    }

    fn remove(&mut self, topic: &str, waiter: u64) {
        if let Some(blocked) = self.topics.get_mut(topic) {
            blocked.remove(&waiter);
            if blocked.is_empty() {
                self.topics.remove(topic);
            }
        }
        self.asleep.remove(&waiter);
    }

    /// Wakes the oldest waiter of a topic. Returns false if the topic has no waiters.
    fn wake(&mut self, topic: &str) -> bool {
        let oldest = self.topics.get(topic).and_then(|blocked| blocked.first().copied());
        let Some(waiter) = oldest else { return false };

        let waker = self.asleep.remove(&waiter);
        self.remove(topic, waiter);
        let Some(waker) = waker else { return false };

        match waker.send(()) {
            Ok(()) => true,
            // This waiter was just dropped, so the next one must wake up instead.
            Err(()) => self.wake(topic),
        }
    }
}

impl Waiters {
    /// Registers a waiter for a topic.
    pub(crate) fn register(self: &Arc<Self>, topic: &str) -> Waiter {
        let (waker, woken) = oneshot::channel();
        let number = self.registry.lock().insert(topic, waker);

        Waiter {
            waiters: Arc::clone(self),
            topic: topic.to_owned(),
            number,
            woken,
            state: State::Waiting,
        }
    }
}

impl Observer for Waiters {
    fn appended(&self, topic: &str, messages: usize) {
        let mut registry = self.registry.lock();
        for _ in 0..messages {
            if !registry.wake(topic) {
                return;
            }
        }
    }

    fn delivered(&self) {
        self.deliveries.notify_one();
    }

    fn scheduled(&self) {
        self.schedule.notify_one();
    }

    fn deleted(&self, topic: &str) {
        let mut registry = self.registry.lock();
        while registry.wake(topic) {}
    }

    fn replaced(&self) {
        self.delivered();
        self.scheduled();

        // The new state may have messages in any topic.
        let mut registry = self.registry.lock();
        while let Some(topic) = registry.topics.keys().next().cloned() {
            registry.wake(&topic);
        }
    }
}

/// The registration of one blocked request.
#[derive(Debug)]
pub(crate) struct Waiter {
    waiters: Arc<Waiters>,
    topic: String,
    number: u64,
    woken: oneshot::Receiver<()>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The request has not seen a wake-up yet.
    Waiting,
    /// The request was woken, but has not completed a take since.
    Woken,
    /// The request completed a take after the wake-up.
    Finished,
}

impl Waiter {
    /// Waits until there may be a message.
    pub(crate) async fn woken(&mut self) {
        if self.state == State::Waiting {
            // The sender always sends before it is dropped. Even a spurious wake-up would only
            // cause an extra take.
            (&mut self.woken).await.ok();
            self.state = State::Woken;
        }
    }

    /// Records that the request has used its wake-up, so that no other waiter is woken.
    pub(crate) fn finish(mut self) {
        self.state = State::Finished;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let must_wake_next = match self.state {
            State::Waiting => {
                // Closing first ensures that no wake-up arrives after the check, and is lost.
                self.woken.close();
                self.woken.try_recv().is_ok()
            }
            State::Woken => true,
            State::Finished => false,
        };

        let mut registry = self.waiters.registry.lock();
        registry.remove(&self.topic, self.number);
        if must_wake_next {
            registry.wake(&self.topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn is_woken(waiter: &mut Waiter) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        std::pin::pin!(waiter.woken()).poll(&mut context).is_ready()
    }

    fn woken(blocked: &mut [Waiter]) -> Vec<bool> {
        blocked.iter_mut().map(is_woken).collect()
    }

    fn three(waiters: &Arc<Waiters>) -> Vec<Waiter> {
        (0..3).map(|_| waiters.register("t")).collect()
    }

    fn is_empty(waiters: &Waiters) -> bool {
        let registry = waiters.registry.lock();
        registry.asleep.is_empty() && registry.topics.is_empty()
    }

    #[test]
    fn each_message_wakes_the_oldest_waiter() {
        let waiters = Arc::new(Waiters::default());
        let mut blocked = three(&waiters);

        waiters.appended("other", 3);
        assert_eq!(woken(&mut blocked), [false; 3]);

        waiters.appended("t", 1);
        assert_eq!(woken(&mut blocked), [true, false, false]);

        waiters.appended("t", 5);
        assert_eq!(woken(&mut blocked), [true; 3]);

        blocked.into_iter().for_each(Waiter::finish);
        assert!(is_empty(&waiters));
    }

    #[test]
    fn dropping_a_woken_waiter_wakes_the_next() {
        let waiters = Arc::new(Waiters::default());
        let mut blocked = three(&waiters);
        waiters.appended("t", 1);

        // Drop a waiter that was woken but has not noticed yet. The next waiter must wake up.
        drop(blocked.remove(0));
        assert_eq!(woken(&mut blocked), [true, false]);

        // Drop a waiter that noticed its wake-up but completed no take. The next waiter must wake
        // up.
        drop(blocked.remove(0));
        assert_eq!(woken(&mut blocked), [true]);

        let mut last = waiters.register("t");
        blocked.into_iter().for_each(Waiter::finish);
        assert!(!is_woken(&mut last), "a finished waiter wakes no other waiter");

        drop(last);
        assert!(is_empty(&waiters));
    }

    #[test]
    fn deleting_a_topic_or_restoring_wakes_all_waiters() {
        let waiters = Arc::new(Waiters::default());
        let mut blocked = three(&waiters);
        let mut other = waiters.register("other");

        waiters.deleted("t");
        assert_eq!(woken(&mut blocked), [true; 3]);
        assert!(!is_woken(&mut other));

        waiters.replaced();
        assert!(is_woken(&mut other));
        assert!(is_empty(&waiters));
    }
}
