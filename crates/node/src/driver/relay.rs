//! The two threads that take turns in running the driver, so that it can run quick jobs itself.
//!
//! Passing a job to a worker and its result back costs two thread switches, which take longer than
//! most jobs do. So a job that is expected to be quick becomes an *errand*: the driver's thread
//! puts the runtime down, runs the job, and picks the runtime up again.
//!
//! **Invariant.** No job delays the driver for more than two ticks, however wrong the expectation
//! was. An errand begins only while the other thread stands by. That thread takes the runtime if it
//! finds the same errand at two ticks in a row, and the two threads then exchange their roles.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::yield_now;

use super::STACK_BYTES;

/// A job that reports its own result.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// A job for the driver's thread, and the worker that runs it if no thread stands by.
pub(super) struct Errand {
    pub(super) job: Job,
    pub(super) worker: Sender<Job>,
}

/// The queue of the errands.
pub(super) type Errands = UnboundedSender<Errand>;

/// The runtime of a driver, with all that the thread which holds it needs.
struct Baton<F, E> {
    runtime: Runtime,
    errands: UnboundedReceiver<Errand>,
    /// The future that ends with the driver.
    driver: F,
    /// The function that receives the driver's result, once the runtime has ended.
    on_end: E,
}

/// A relay whose second thread stands by. Dropping it ends that thread.
pub(super) struct Relay<F, E> {
    shared: Arc<Shared<F, E>>,
    errands: Option<UnboundedReceiver<Errand>>,
}

struct Shared<F, E> {
    state: Mutex<State<F, E>>,
    wake: Condvar,
    /// The interval at which the standby looks for a slow errand. Without errands, it sleeps.
    tick: Duration,
}

struct State<F, E> {
    /// The baton, while its holder runs an errand.
    baton: Option<Baton<F, E>>,
    /// The number of errands that have begun.
    errand_count: u64,
    standby: Standby,
}

/// The state of the thread that does not hold the baton.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standby {
    Asleep,
    Watching,
    /// It still runs the errand during which it has lost the baton.
    Busy,
    /// The driver has ended, so the thread must exit.
    Dismissed,
}

impl<F, E> Relay<F, E>
where
    F: Future + Unpin + Send + 'static,
    E: FnOnce(F::Output) + Send + 'static,
{
    /// Starts the second thread.
    pub(super) fn start(tick: Duration) -> io::Result<(Self, Errands)> {
        let state = State { baton: None, errand_count: 0, standby: Standby::Asleep };
        let shared = Arc::new(Shared { state: Mutex::new(state), wake: Condvar::new(), tick });

        let second = shared.clone();
        let thread = thread::Builder::new().name("quorate-driver".into()).stack_size(STACK_BYTES);
        thread.spawn(move || second.take_turns(None))?;

        let (sender, errands) = unbounded_channel();
        Ok((Self { shared, errands: Some(errands) }, sender))
    }

    /// Runs `runtime` until `driver` has ended. Whichever thread then holds it calls `on_end`,
    /// because the other one may hang in an errand.
    pub(super) fn run(mut self, runtime: Runtime, driver: F, on_end: E) {
        let errands = self.errands.take().expect("a relay runs once");
        self.shared.take_turns(Some(Baton { runtime, errands, driver, on_end }));
    }
}

impl<F, E> Drop for Relay<F, E> {
    fn drop(&mut self) {
        self.shared.dismiss();
    }
}

impl<F, E> Shared<F, E> {
    fn dismiss(&self) {
        self.state.lock().standby = Standby::Dismissed;
        self.wake.notify_one();
    }
}

impl<F: Future + Unpin, E: FnOnce(F::Output)> Shared<F, E> {
    /// The life of both threads.
    fn take_turns(&self, mut held: Option<Baton<F, E>>) {
        while let Some(mut baton) = held.take().or_else(|| self.stand_by()) {
            match baton.drive() {
                Turn::Errand(errand) => held = self.run_errand(baton, errand),
                Turn::End(result) => {
                    self.dismiss();

                    // A queued errand may own the state machine, and with it a database.
                    drop(baton.errands);

                    // Release the peer port before reporting the stop, so that the caller can
                    // restart the member immediately. Do not wait for pending DNS lookups.
                    baton.runtime.shutdown_background();
                    return (baton.on_end)(result);
                }
            }
        }
    }

    /// Runs or delegates an errand. Returns the baton, unless the other thread has taken it.
    fn run_errand(&self, baton: Baton<F, E>, errand: Errand) -> Option<Baton<F, E>> {
        let mut state = self.state.lock();
        match state.standby {
            Standby::Watching => {}
            Standby::Asleep => {
                state.standby = Standby::Watching;
                self.wake.notify_one();
            }
            Standby::Busy | Standby::Dismissed => {
                errand.worker.send(errand.job).expect("a worker runs while its sender exists");
                return Some(baton);
            }
        }

        state.baton = Some(baton);
        state.errand_count += 1;
        drop(state);

        (errand.job)();

        // The baton cannot be one that the other thread has put down. After taking it, that thread
        // begins no errand until this one stands by.
        let mut state = self.state.lock();
        if state.standby == Standby::Busy {
            state.standby = Standby::Asleep;
        }
        state.baton.take()
    }

    /// Waits for a slow errand, and takes the baton. Returns `None` once the driver has ended.
    fn stand_by(&self) -> Option<Baton<F, E>> {
        let mut state = self.state.lock();

        loop {
            match state.standby {
                Standby::Dismissed => return None,
                Standby::Asleep | Standby::Busy => self.wake.wait(&mut state),
                Standby::Watching => {
                    let errand_count = state.errand_count;
                    let has_ticked = self.wake.wait_for(&mut state, self.tick).timed_out();
                    let is_unchanged =
                        state.standby == Standby::Watching && state.errand_count == errand_count;
                    if !(has_ticked && is_unchanged) {
                        continue;
                    }

                    if let Some(baton) = state.baton.take() {
                        state.standby = Standby::Busy;
                        return Some(baton);
                    }
                    state.standby = Standby::Asleep;
                }
            }
        }
    }
}

/// The reason why the runtime has paused.
enum Turn<T> {
    Errand(Errand),
    End(T),
}

impl<F: Future + Unpin, E> Baton<F, E> {
    /// Runs the tasks until an errand is due. The runtime polls this future only after the tasks
    /// that are ready, so a round's messages are in the sockets before its errand begins.
    fn drive(&mut self) -> Turn<F::Output> {
        let Self { runtime, errands, driver, .. } = self;

        runtime.block_on(async {
            // Let the driver act on the last errand's result before the next one begins.
            if !errands.is_empty() {
                yield_now().await;
            }

            tokio::select! {
                biased;
                result = driver => Turn::End(result),
                Some(errand) = errands.recv() => Turn::Errand(errand),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread::ThreadId;

    use tokio::runtime::Builder;
    use tokio::sync::oneshot;

    use super::*;

    /// The driver's side of a relay with one worker.
    #[derive(Clone)]
    struct Jobs {
        errands: Errands,
        worker: Sender<Job>,
    }

    impl Jobs {
        /// Submits an errand, which ends with the id of its thread.
        fn submit(&self, job: impl FnOnce() + Send + 'static) -> oneshot::Receiver<ThreadId> {
            let (sender, ended) = oneshot::channel();
            let job = Box::new(move || {
                job();
                sender.send(thread::current().id()).ok();
            });
            self.errands.send(Errand { job, worker: self.worker.clone() }).unwrap();
            ended
        }
    }

    /// Runs a driver to its end. It receives the id of the worker's thread.
    fn run<F>(driver: impl FnOnce(Jobs, ThreadId) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (worker, queue) = channel::<Job>();
        let worker_id = thread::spawn(|| queue.into_iter().for_each(|job| job())).thread().id();
        let (sender, ended) = channel();

        let runtime = Builder::new_current_thread().build().unwrap();
        let (relay, errands) = Relay::start(Duration::from_millis(1)).unwrap();
        let task = runtime.spawn(driver(Jobs { errands, worker }, worker_id));
        thread::spawn(|| relay.run(runtime, task, move |result| sender.send(result).unwrap()));

        ended.recv().unwrap().unwrap();
    }

    #[test]
    fn an_errand_runs_on_the_thread_of_the_driver() {
        run(|jobs, _| async move {
            let own = thread::current().id();
            assert_eq!(jobs.submit(|| {}).await.unwrap(), own);
        });
    }

    #[test]
    fn the_driver_and_its_jobs_continue_while_an_errand_hangs() {
        run(|jobs, worker| async move {
            let mut threads = Vec::new();

            // A job goes to the worker until the thread that has hung stands by again.
            while threads.len() < 6 {
                let (release, released) = channel::<()>();
                let (begin, begun) = oneshot::channel();
                let hanging = jobs.submit(move || {
                    begin.send(thread::current().id()).unwrap();
                    released.recv().ok();
                });

                let thread = begun.await.unwrap();
                if thread != worker {
                    assert_eq!(jobs.submit(|| {}).await.unwrap(), worker);
                    threads.push(thread);
                }
                drop(release);
                hanging.await.unwrap();
            }

            assert!(threads.is_sorted_by(|one, next| one != next), "the threads take turns");
        });
    }

    #[test]
    fn the_end_is_reported_while_an_errand_hangs() {
        let (_release, released) = channel::<()>();

        run(|jobs, _| async move {
            let (begin, begun) = oneshot::channel();
            jobs.submit(move || {
                begin.send(()).unwrap();
                released.recv().ok();
            });
            begun.await.unwrap();
        });
    }
}
