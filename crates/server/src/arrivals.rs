//! Clients that are blocked on an empty topic.
//!
//! Each blocked request holds a [`Waiter`]. Each appended message wakes the oldest waiter of its
//! topic, which then proposes a take. If a consumer on any member is faster, the request waits
//! again.
//!
//! **Invariant:** no request sleeps while a message is available for it. A request therefore
//! registers *before* it proposes a take. If a woken waiter is dropped before its take completes,
//! it wakes the next waiter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_queue::Watch;
use tokio::sync::oneshot;

/// The maximum number of concurrent waiters on this member.
const WAITS_MAX: usize = 10_000;

/// The registry of this member's waiters.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    waits: Mutex<Waits>,
}

#[derive(Debug, Default)]
struct Waits {
    /// The number of the most recent waiter.
    last: u64,
    /// The sleeping waiters, by number.
    asleep: BTreeMap<u64, oneshot::Sender<()>>,
    /// The numbers of the sleeping waiters, by topic.
    topics: BTreeMap<String, BTreeSet<u64>>,
}

impl Waits {
    fn forget(&mut self, topic: &str, ticket: u64) {
        if let Some(tickets) = self.topics.get_mut(topic) {
            tickets.remove(&ticket);
            if tickets.is_empty() {
                self.topics.remove(topic);
            }
        }
        self.asleep.remove(&ticket);
    }

    /// Wakes the oldest waiter of a topic. Returns false if the topic has no waiters.
    fn wake(&mut self, topic: &str) -> bool {
        let first = self.topics.get(topic).and_then(|tickets| tickets.first().copied());
        let Some(ticket) = first else { return false };
        let waker = self.asleep.remove(&ticket);
        self.forget(topic, ticket);
        // If this waiter was just dropped, wake the next one.
        waker.is_some_and(|waker| waker.send(()).is_ok() || self.wake(topic))
    }
}

impl Arrivals {
    /// Registers a waiter for a topic. Returns `None` if there are too many waiters.
    pub(crate) fn ticket(self: &Arc<Self>, topic: &str) -> Option<Ticket> {
        let mut waits = self.waits();
        if waits.asleep.len() >= WAITS_MAX {
            return None;
        }
        waits.last += 1;
        let number = waits.last;
        let (waker, woken) = oneshot::channel();
        waits.asleep.insert(number, waker);
        waits.topics.entry(topic.to_owned()).or_default().insert(number);
        drop(waits);
        let (arrivals, topic) = (Arc::clone(self), topic.to_owned());
        Some(Ticket { arrivals, topic, number, woken, state: State::Sleeps })
    }

    fn waits(&self) -> MutexGuard<'_, Waits> {
        self.waits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch for Arrivals {
    fn appended(&self, topic: &str, messages: usize) {
        let mut waits = self.waits();
        for _ in 0..messages {
            if !waits.wake(topic) {
                return;
            }
        }
    }

    fn deleted(&self, topic: &str) {
        let mut waits = self.waits();
        while waits.wake(topic) {}
    }

    fn replaced(&self) {
        let mut waits = self.waits();
        while let Some(topic) = waits.topics.keys().next().cloned() {
            waits.wake(&topic);
        }
    }
}

/// The registration of one blocked request.
#[derive(Debug)]
pub(crate) struct Ticket {
    arrivals: Arc<Arrivals>,
    topic: String,
    number: u64,
    woken: oneshot::Receiver<()>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The request has not seen a wake-up yet.
    Sleeps,
    /// The request was woken, but has not completed a take since.
    Owes,
    /// The request completed a take after the wake-up.
    Spent,
}

impl Ticket {
    /// Waits until there may be a message.
    pub(crate) async fn woken(&mut self) {
        if self.state == State::Sleeps {
            // The sender is never dropped without sending. If it were, a retry would be harmless.
            (&mut self.woken).await.ok();
            self.state = State::Owes;
        }
    }

    /// Records that a take completed after the wake-up, so that no other waiter is woken.
    pub(crate) fn spend(mut self) {
        self.state = State::Spent;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let is_owed = match self.state {
            State::Sleeps => {
                self.woken.close();
                self.woken.try_recv().is_ok()
            }
            State::Owes => true,
            State::Spent => false,
        };
        let mut waits = self.arrivals.waits();
        waits.forget(&self.topic, self.number);
        if is_owed {
            waits.wake(&self.topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn is_woken(ticket: &mut Ticket) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        std::pin::pin!(ticket.woken()).poll(&mut context).is_ready()
    }

    fn woken(tickets: &mut [Ticket]) -> Vec<bool> {
        tickets.iter_mut().map(is_woken).collect()
    }

    fn three(arrivals: &Arc<Arrivals>) -> Vec<Ticket> {
        (0..3).map(|_| arrivals.ticket("t").unwrap()).collect()
    }

    fn is_empty(arrivals: &Arrivals) -> bool {
        let waits = arrivals.waits();
        waits.asleep.is_empty() && waits.topics.is_empty()
    }

    #[test]
    fn each_message_wakes_the_one_who_waits_longest() {
        let arrivals = Arc::new(Arrivals::default());
        let mut tickets = three(&arrivals);
        arrivals.appended("other", 3);
        assert_eq!(woken(&mut tickets), [false; 3]);
        arrivals.appended("t", 1);
        assert_eq!(woken(&mut tickets), [true, false, false]);
        arrivals.appended("t", 5);
        assert_eq!(woken(&mut tickets), [true; 3]);
        tickets.into_iter().for_each(Ticket::spend);
        assert!(is_empty(&arrivals));
    }

    #[test]
    fn who_was_woken_and_goes_away_wakes_the_next() {
        let arrivals = Arc::new(Arrivals::default());
        let mut tickets = three(&arrivals);
        arrivals.appended("t", 1);
        // This waiter has not seen its wake-up yet.
        drop(tickets.remove(0));
        assert_eq!(woken(&mut tickets), [true, false]);
        // This waiter has seen its wake-up, but has not completed a take.
        drop(tickets.remove(0));
        assert_eq!(woken(&mut tickets), [true]);
        let mut last = arrivals.ticket("t").unwrap();
        tickets.into_iter().for_each(Ticket::spend);
        assert!(!is_woken(&mut last), "a finished waiter wakes no other waiter");
        drop(last);
        assert!(is_empty(&arrivals));
    }

    #[test]
    fn all_look_again_when_their_topic_or_everything_is_another() {
        let arrivals = Arc::new(Arrivals::default());
        let mut tickets = three(&arrivals);
        let mut other = arrivals.ticket("other").unwrap();
        arrivals.deleted("t");
        assert_eq!(woken(&mut tickets), [true; 3]);
        assert!(!is_woken(&mut other));
        arrivals.replaced();
        assert!(is_woken(&mut other));
        assert!(is_empty(&arrivals));
    }

    #[test]
    fn more_than_may_wait_are_refused() {
        let arrivals = Arc::new(Arrivals::default());
        let all: Vec<_> = (0..WAITS_MAX).map(|_| arrivals.ticket("t").unwrap()).collect();
        assert!(arrivals.ticket("t").is_none());
        drop(all);
        assert!(arrivals.ticket("t").is_some());
    }
}
