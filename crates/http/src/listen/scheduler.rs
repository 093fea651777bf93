//! The fair division of the runtime's time between the owners of its tasks.
//!
//! tokio polls its tasks in order, so the owner with the most tasks would get the thread. The
//! scheduler therefore observes the *rounds*, each of which polls all ready tasks and sockets.
//!
//! - While the rounds are short, it only times a sample of the polls. It takes no lock.
//! - After a long round, the runtime is *congested*. Each owner may then use one quantum in each
//!   round, and its further tasks wait in order (Shreedhar and Varghese, "Efficient fair queuing
//!   using deficit round robin").
//! - An owner's light tasks have a quantum of their own. A probe or a login is anonymous, and would
//!   otherwise wait behind all costly requests of anonymous callers.
//!
//! **Invariants**
//! - A task waits only for other tasks, never for a timer. A sole owner thus gets all the time.
//! - While a task waits, the end of a round is scheduled.
//!
//! The scheduler cannot end a poll. A handler must yield, or move long work to another thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::budget::Owner;

/// The ratio of all polls to the timed ones, unless the runtime is congested.
const SAMPLE_INTERVAL: u32 = 7;

/// The work after which a task is spawned that detects the end of the round.
const ROUND_MIN: Duration = Duration::from_millis(5);

/// The work in one round at which a congestion begins.
const ROUND_MAX: Duration = Duration::from_millis(64);

/// The waiting work below which a congestion ends.
const BACKLOG_MIN: Duration = Duration::from_millis(24);

/// The time that one class of tasks may use in each round.
const QUANTUM: Duration = Duration::from_millis(10);

/// The limit on the time that a class is charged. A suspended process makes a poll seem long.
const USED_MAX: Duration = Duration::from_millis(200);

/// The assumed duration of a task's first poll.
const COST_MIN: Duration = Duration::from_micros(10);

/// The duration of the polls up to which a task is light.
const LIGHT_COST_MAX: Duration = Duration::from_micros(250);

thread_local! {
    /// The number of polls since this thread has timed one.
    static UNTIMED_POLLS: Cell<u32> = const { Cell::new(0) };
}

/// The scheduler of one listener's connections and calls.
#[derive(Debug)]
pub(super) struct Scheduler {
    /// The number of the runtime's threads. Durations are divided by it.
    threads: u32,
    /// The work of the current round, in nanoseconds.
    round_nanos: AtomicU64,
    /// True during a congestion. It changes only under the lock of `state`.
    is_congested: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The classes that have used time, or have waiting tasks.
    shares: BTreeMap<Class, Share>,
    /// True if a task will end the current round.
    is_ending: bool,
    /// The number of the last ticket.
    counter: u64,
}

/// The tasks that share a quantum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    owner: Owner,
    is_light: bool,
}

/// The use of the runtime by one class.
#[derive(Debug, Default)]
struct Share {
    /// The time that it has used in this round, and beyond its earlier quanta.
    used: Duration,
    /// The waiting tasks by their tickets. A woken task stays here until it runs.
    waiters: BTreeMap<u64, Waiter>,
    /// The number of the last ticket whose turn has come.
    woken_through: u64,
}

#[derive(Debug)]
struct Waiter {
    waker: Waker,
    /// The expected duration of its poll.
    cost: Duration,
}

/// The position of a task in its queue.
#[derive(Clone, Copy, Debug)]
struct Ticket {
    class: Class,
    number: u64,
}

impl Scheduler {
    /// Creates a scheduler for the current runtime.
    pub(super) fn new() -> Arc<Self> {
        let threads = Handle::current().metrics().num_workers();
        Arc::new(Self {
            threads: u32::try_from(threads).unwrap_or(u32::MAX),
            round_nanos: AtomicU64::new(0),
            is_congested: AtomicBool::new(false),
            state: Mutex::default(),
        })
    }

    /// Returns the handle through which one task polls its future.
    pub(super) fn task(self: &Arc<Self>) -> Task {
        Task { scheduler: self.clone(), cost: COST_MIN, ticket: None }
    }

    /// Adds the estimate of a sample to the round, and begins a congestion if the round is long.
    fn on_sample(self: &Arc<Self>, work: Duration) {
        let work = (work / self.threads).min(ROUND_MAX);
        let nanos = u64::try_from(work.as_nanos()).expect("the work is limited");
        let before = Duration::from_nanos(self.round_nanos.fetch_add(nanos, Ordering::Relaxed));
        let reaches = |limit| before < limit && limit <= before + work;

        if reaches(ROUND_MIN) {
            self.schedule_end(&mut self.state.lock());
        }
        if reaches(ROUND_MAX) {
            let mut state = self.state.lock();
            self.is_congested.store(true, Ordering::Relaxed);
            self.schedule_end(&mut state);
        }
    }

    /// Charges a class for a poll during a congestion.
    fn charge(self: &Arc<Self>, class: Class, work: Duration) {
        let mut state = self.state.lock();
        let share = state.shares.entry(class).or_default();
        share.used = (share.used + work / self.threads).min(USED_MAX);
        self.schedule_end(&mut state);
    }

    /// Spawns the task that ends the round, unless it exists.
    fn schedule_end(self: &Arc<Self>, state: &mut State) {
        if state.is_ending {
            return;
        }
        state.is_ending = true;

        let scheduler = self.clone();
        tokio::spawn(async move {
            // A new task follows all ready ones. The yield also lets the runtime poll its sockets.
            yield_now().await;
            while scheduler.end_round() {
                yield_now().await;
            }
        });
    }

    /// Gives each class a new quantum, and wakes its first tasks. Returns true if the runtime is
    /// still congested.
    fn end_round(&self) -> bool {
        let mut state = self.state.lock();
        self.round_nanos.store(0, Ordering::Relaxed);

        let is_congested = state.has_backlog(BACKLOG_MIN * self.threads);
        self.is_congested.store(is_congested, Ordering::Relaxed);
        state.is_ending = is_congested;

        for share in state.shares.values_mut() {
            share.used = share.used.saturating_sub(QUANTUM);
            let time = if is_congested { QUANTUM.saturating_sub(share.used) } else { BACKLOG_MIN };
            share.wake(time * self.threads);
        }

        if is_congested {
            state.shares.retain(|_, share| !share.used.is_zero() || !share.waiters.is_empty());
        } else {
            state.shares.clear();
        }
        is_congested
    }
}

impl State {
    /// Returns whether the waiting tasks are expected to need at least `time`.
    fn has_backlog(&self, time: Duration) -> bool {
        let mut backlog = Duration::ZERO;
        for waiter in self.shares.values().flat_map(|share| share.waiters.values()) {
            backlog += waiter.cost;
            if backlog >= time {
                return true;
            }
        }
        false
    }

    fn remove(&mut self, ticket: Ticket) {
        if let Some(share) = self.shares.get_mut(&ticket.class) {
            share.waiters.remove(&ticket.number);
        }
    }
}

impl Share {
    /// Wakes the first waiting tasks, until they are expected to need `time`.
    fn wake(&mut self, mut time: Duration) {
        for (&number, waiter) in &self.waiters {
            if time.is_zero() {
                return;
            }
            waiter.waker.wake_by_ref();
            self.woken_through = number;
            time = time.saturating_sub(waiter.cost);
        }
    }
}

/// The state of one task.
#[derive(Debug)]
pub(super) struct Task {
    scheduler: Arc<Scheduler>,
    /// The expected duration of its next poll.
    cost: Duration,
    ticket: Option<Ticket>,
}

impl Task {
    /// Calls `poll` in the turn of `owner`, which is evaluated only during a congestion.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        owner: impl FnOnce() -> Owner,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let is_scheduled =
            self.ticket.is_some() || self.scheduler.is_congested.load(Ordering::Relaxed);

        let mut class = None;
        if is_scheduled {
            let Some(admitted) = self.admit(owner(), context.waker()) else { return Poll::Pending };
            class = Some(admitted);
        }

        let is_timed = is_scheduled || take_sample();
        let begun = if is_timed { Some(Instant::now()) } else { None };
        let polled = poll(context);

        if let Some(begun) = begun {
            self.on_polled(class, begun.elapsed());
        }
        polled
    }

    /// Returns the class that pays for the next poll, or else queues the task.
    fn admit(&mut self, owner: Owner, waker: &Waker) -> Option<Class> {
        let class = match self.ticket {
            Some(ticket) => ticket.class,
            None => Class { owner, is_light: self.cost <= LIGHT_COST_MAX },
        };

        let mut state = self.scheduler.state.lock();
        let is_congested = self.scheduler.is_congested.load(Ordering::Relaxed);
        let share = state.shares.entry(class).or_default();

        // A task that its socket has woken must not overtake the waiting ones, which could starve.
        let is_woken = self.ticket.is_some_and(|ticket| ticket.number <= share.woken_through);
        let is_next = is_woken || share.waiters.is_empty();
        if !is_congested || (is_next && share.used < QUANTUM) {
            if let Some(ticket) = self.ticket.take() {
                state.remove(ticket);
            }
            return Some(class);
        }

        state.counter += 1;
        let ticket = *self.ticket.get_or_insert(Ticket { class, number: state.counter });
        let waiter = Waiter { waker: waker.clone(), cost: self.cost };
        state.shares.entry(class).or_default().waiters.insert(ticket.number, waiter);

        self.scheduler.schedule_end(&mut state);
        None
    }

    /// Records a timed poll. Without a `class`, it was a sample.
    fn on_polled(&mut self, class: Option<Class>, work: Duration) {
        // One short poll must not make a heavy task light.
        self.cost = work.max(self.cost / 2).max(COST_MIN);

        match class {
            Some(class) => self.scheduler.charge(class, work),
            None => self.scheduler.on_sample(work * SAMPLE_INTERVAL),
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.scheduler.state.lock().remove(ticket);
        }
    }
}

/// Counts a poll, and returns true if it should be timed.
fn take_sample() -> bool {
    let polls = (UNTIMED_POLLS.get() + 1) % SAMPLE_INTERVAL;
    UNTIMED_POLLS.set(polls);
    polls == 0
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use tokio::task::JoinSet;
    use tokio::time::advance;

    use super::*;

    const GREEDY: Owner = Owner::User(1);
    const HEAVY: Duration = Duration::from_millis(5);
    const LIGHT: Duration = Duration::from_micros(20);

    /// Returns a task that is always ready, and has `polls` polls that each take `cost`.
    fn work(
        scheduler: &Arc<Scheduler>,
        owner: Owner,
        polls: u32,
        cost: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let mut task = scheduler.task();
        let mut left = polls;

        let mut step = move |context: &mut Context<'_>| {
            // The first poll advances the paused clock.
            advance(cost).now_or_never();

            left -= 1;
            if left == 0 {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        };
        poll_fn(move |context| {
            let step = &mut step;
            task.poll(context, || owner, step)
        })
    }

    /// Spawns `count` tasks that do not end, and waits until each has run.
    async fn flood(scheduler: &Arc<Scheduler>, count: u32, cost: Duration) -> JoinSet<()> {
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            tasks.spawn(work(scheduler, GREEDY, u32::MAX, cost));
        }

        while begun.elapsed() < 2 * count * cost {
            yield_now().await;
        }
        tasks
    }

    /// Returns the time in which a task with five light polls ends.
    async fn latency(scheduler: &Arc<Scheduler>, owner: Owner) -> Duration {
        let begun = Instant::now();
        tokio::spawn(work(scheduler, owner, 5, LIGHT)).await.unwrap();
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn the_tasks_of_one_owner_delay_another_by_a_few_quanta() {
        for (count, cost) in [(400, HEAVY), (20_000, LIGHT)] {
            let scheduler = Scheduler::new();
            let mut tasks = flood(&scheduler, count, cost).await;

            assert!(latency(&scheduler, Owner::User(2)).await < 10 * QUANTUM);
            tasks.shutdown().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_light_task_passes_the_heavy_ones_of_its_owner() {
        let scheduler = Scheduler::new();
        let _tasks = flood(&scheduler, 400, HEAVY).await;

        assert!(latency(&scheduler, GREEDY).await < 10 * QUANTUM);
    }

    #[tokio::test(start_paused = true)]
    async fn endless_tasks_do_not_starve_another_of_their_class() {
        let scheduler = Scheduler::new();
        let _tasks = flood(&scheduler, 100, HEAVY).await;

        let begun = Instant::now();
        tokio::spawn(work(&scheduler, GREEDY, 3, HEAVY)).await.unwrap();
        assert!(begun.elapsed() < 4 * 100 * HEAVY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sole_owner_gets_all_the_time_and_ends_its_congestion() {
        let scheduler = Scheduler::new();
        let begun = Instant::now();

        let tasks: JoinSet<_> = (0..100).map(|_| work(&scheduler, GREEDY, 3, HEAVY)).collect();
        tasks.join_all().await;
        assert_eq!(begun.elapsed(), 300 * HEAVY);

        while scheduler.state.lock().is_ending {
            yield_now().await;
        }
        assert!(!scheduler.is_congested.load(Ordering::Relaxed));
        assert!(scheduler.state.lock().counter > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_task_leaves_its_queue() {
        let scheduler = Scheduler::new();
        let mut tasks = flood(&scheduler, 100, HEAVY).await;
        assert!(scheduler.state.lock().has_backlog(HEAVY));

        tasks.shutdown().await;
        assert!(!scheduler.state.lock().has_backlog(COST_MIN));
    }

    #[tokio::test(start_paused = true)]
    async fn an_ordinary_load_never_waits() {
        let scheduler = Scheduler::new();

        let tasks: JoinSet<_> = (0..500).map(|_| work(&scheduler, GREEDY, 50, LIGHT)).collect();
        tasks.join_all().await;
        assert_eq!(scheduler.state.lock().counter, 0);
    }
}
