//! The blocking threads on which owners take turns, for work that is too large for a client thread.
//!
//! **Invariants**
//! - A turn is awaited and supervised in its own task. A response whose client has stopped reading
//!   is not polled, and would otherwise keep a turn.
//! - A thread holds its turn until it ends, so the number of threads is bounded.
//! - Work that has not begun is dropped with its caller. A read that has begun is interrupted.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use quorate_http::budget::{Budget, Charge, Owner};
use quorate_store::{Interrupt, Reader};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::inline::{INLINE_BYTES_MAX, ThreadWork};
use super::pool::ThreadPool;
use crate::common::Error;

/// The maximum number of large requests that are decoded at a time. Their buffers are not charged.
const DECODERS_MAX: usize = 2;

/// The maximum number of threads that wait for values from files. They need little processor time.
const LOADERS_MAX: usize = 64;

/// The maximum number of concurrent long reads of the store.
const READERS_MAX: usize = 5;

/// The number of threads for two sets of [`Workers::decoders`] and the [`Readers`].
pub(crate) const POOL_THREADS_MAX: usize = 2 * DECODERS_MAX + READERS_MAX;

/// The interval at which a read checks whether it must give way. Another owner waits as long.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Threads for work that is bounded, and thus needs no interrupt.
#[derive(Clone, Debug)]
pub(crate) struct Workers {
    threads: Budget,
    pool: ThreadPool,
}

impl Workers {
    /// Returns the threads for large requests. An anonymous caller gets only one of them.
    pub(crate) fn decoders(pool: ThreadPool) -> Self {
        // The owners leave one thread of the capacity free, and the exemption adds one.
        Self { threads: Budget::new(DECODERS_MAX), pool }
    }

    /// Returns the threads that read values from files.
    pub(crate) fn loaders() -> Self {
        Self { threads: Budget::new(LOADERS_MAX), pool: ThreadPool::shared() }
    }

    /// Returns a single thread.
    pub(crate) fn single() -> Self {
        Self { threads: Budget::displaceable(1), pool: ThreadPool::shared() }
    }

    /// Decodes a request of `bytes`: at once if it is small, and else in the owner's turn. Fails
    /// only during a shutdown.
    pub(crate) async fn decode<T: Send + 'static>(
        &self,
        owner: Owner,
        bytes: usize,
        decode: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let decode = move || {
            ThreadWork::on_bytes(bytes);
            decode()
        };

        if bytes <= INLINE_BYTES_MAX {
            return Ok(decode());
        }
        // The box keeps the future of every small request small.
        Box::pin(self.run(owner, decode)).await
    }

    /// Runs `work` in the owner's turn. Fails only during a shutdown.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        owner: Owner,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        if let Some(turn) = self.threads.try_reserve(owner, 1) {
            return work_in(&self.pool, turn, work).await;
        }

        let Self { threads, pool } = self.clone();
        in_own_task(async move {
            let turn = threads.reserve(owner, 1).await;
            work_in(&pool, turn, work).await
        })
        .await
    }
}

/// Runs `work` on a thread of `pool`, which holds the `turn` until it ends.
async fn work_in<T: Send + 'static>(
    pool: &ThreadPool,
    turn: Charge,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let working = pool.run(move || {
        let _turn = turn;
        work()
    });
    working.await
}

/// The workers that poll the handler of one large request. Clones refer to the same handler.
#[derive(Clone, Debug)]
pub(crate) struct Offload {
    workers: Arc<Mutex<Workers>>,
}

impl Offload {
    pub(crate) fn new(workers: &Workers) -> Self {
        Self { workers: Arc::new(Mutex::new(workers.clone())) }
    }

    /// Lets other `workers` run the further polls.
    pub(crate) fn move_to(&self, workers: &Workers) {
        self.workers.lock().clone_from(workers);
    }

    /// Runs each poll of a handler in the owner's turn. This covers all steps whose work grows with
    /// the request, such as its validation and its access check. A waiting handler holds no turn.
    pub(crate) async fn drive<T: Send + 'static>(
        &self,
        owner: Owner,
        mut handler: BoxFuture<'static, T>,
    ) -> Result<T, Error> {
        let wakeup = Arc::new(Wakeup::default());

        loop {
            let waker = Waker::from(wakeup.clone());
            let poll = move || (handler.as_mut().poll(&mut Context::from_waker(&waker)), handler);

            let workers = self.workers.lock().clone();
            match workers.run(owner, poll).await? {
                (Poll::Ready(output), _) => return Ok(output),
                (Poll::Pending, waiting) => handler = waiting,
            }
            wakeup.signal.notified().await;
        }
    }
}

/// The waker of a handler on another thread. It remembers a wake-up that arrives during a poll.
#[derive(Default)]
struct Wakeup {
    signal: Notify,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.signal.notify_one();
    }
}

/// The threads for long reads. A sole owner may use all of them.
#[derive(Clone, Debug)]
pub(crate) struct Readers {
    threads: Budget,
    pool: ThreadPool,
    /// The owners of the running reads, from the oldest to the youngest. The address of each one
    /// identifies its read.
    running: Arc<Mutex<Vec<Arc<Owner>>>>,
}

impl Readers {
    pub(crate) fn new(pool: ThreadPool) -> Self {
        Self { threads: Budget::displaceable(READERS_MAX), pool, running: Arc::default() }
    }

    /// Waits for a turn, for short work on another thread.
    pub(crate) async fn reserve(&self, owner: Owner) -> Charge {
        self.threads.reserve(owner, 1).await
    }

    /// Runs a read in the owner's turn. A displaced read begins again later, so it does not fail.
    ///
    /// `until_overdue` receives the compacted revision of an attempt. Once its future completes,
    /// the read fails with that error.
    pub(crate) async fn read<T: Send + 'static, F: Future<Output = Error> + Send>(
        &self,
        owner: Owner,
        reader: Reader,
        until_overdue: impl Fn(i64) -> F + Send + 'static,
        read: impl Fn(&Reader) -> T + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let readers = self.clone();
        let read = Arc::new(read);

        in_own_task(async move {
            loop {
                let turn = Turn::begin(&readers, owner).await;
                let overdue = until_overdue(reader.compacted());

                tokio::select! {
                    biased;
                    answer = attempt(turn.clone(), reader.clone(), read.clone()) => return answer,
                    error = overdue => return Err(error),
                    () = turn.until_displaced() => {}
                }
            }
        })
        .await
    }
}

/// Reads on a blocking thread. Dropping the future interrupts the read.
async fn attempt<T: Send + 'static>(
    turn: Arc<Turn>,
    reader: Reader,
    read: Arc<impl Fn(&Reader) -> T + Send + Sync + 'static>,
) -> Result<T, Error> {
    struct RaiseOnDrop(Interrupt);
    impl Drop for RaiseOnDrop {
        fn drop(&mut self) {
            self.0.raise();
        }
    }

    let interrupt = Interrupt::default();
    let _guard = RaiseOnDrop(interrupt.clone());

    let pool = turn.readers.pool.clone();
    let reading = pool.run(move || {
        let _turn = turn;
        reader.until(&interrupt, &*read)
    });

    // The guard is still alive, so the answer is missing only if the runtime shuts down.
    reading.await?.ok_or(Error::Stopped)
}

/// The turn of a running read.
struct Turn {
    readers: Readers,
    /// The entry in [`Readers::running`].
    owner: Arc<Owner>,
    charge: Charge,
}

impl Turn {
    async fn begin(readers: &Readers, owner: Owner) -> Arc<Self> {
        let charge = readers.reserve(owner).await;

        let owner = Arc::new(owner);
        readers.running.lock().push(owner.clone());
        Arc::new(Self { readers: readers.clone(), owner, charge })
    }

    /// Completes once this read must give way to another owner. Only an owner's youngest read does,
    /// so that the least work is lost, and the oldest read always ends.
    async fn until_displaced(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.is_youngest() && self.charge.is_displaced() {
                return;
            }
        }
    }

    fn is_youngest(&self) -> bool {
        let running = self.readers.running.lock();
        let youngest = running.iter().rfind(|owner| **owner == self.owner);
        youngest.is_some_and(|youngest| Arc::ptr_eq(youngest, &self.owner))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // The waiting owner is served first. Otherwise the next read would give way to it too.
        self.charge.shrink_to(0);
        self.readers.running.lock().retain(|owner| !Arc::ptr_eq(owner, &self.owner));
    }
}

/// Runs `work` in a task that ends with the returned future.
async fn in_own_task<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    // Unlike a plain handle, a set aborts its task on drop. The box shortens the build.
    let (sender, result) = oneshot::channel();
    let mut task = JoinSet::new();
    task.spawn(async move { drop(sender.send(work.await)) }.boxed());

    // A panic aborts the process, so the task is lost only if the runtime shuts down.
    result.await.map_err(|_| Error::Stopped)?
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::thread;

    use futures_util::FutureExt;
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_store::{ReplyMode, Store};
    use tokio::sync::Semaphore;
    use tokio::time::timeout;

    use super::*;

    const GREEDY: Owner = Owner::User(1);
    const OTHER: Owner = Owner::User(2);

    /// Reads that continue until they are interrupted or released.
    struct Endless {
        reader: Reader,
        /// One permit for each attempt that has begun.
        begun: Semaphore,
        interrupted: AtomicUsize,
        is_released: AtomicBool,
    }

    impl Endless {
        fn new() -> Arc<Self> {
            let mut store = Store::new();
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            store.put(&put, ReplyMode::NoReply).unwrap();

            Arc::new(Self {
                reader: store.reader(),
                begun: Semaphore::new(0),
                interrupted: AtomicUsize::new(0),
                is_released: AtomicBool::new(false),
            })
        }

        async fn read<F: Future<Output = Error> + Send>(
            self: Arc<Self>,
            readers: Readers,
            until_overdue: impl Fn(i64) -> F + Send + 'static,
        ) -> Result<(), Error> {
            let reader = self.reader.clone();
            readers.read(GREEDY, reader, until_overdue, move |reader| self.scan(reader)).await
        }

        fn scan(&self, reader: &Reader) {
            let view = reader.view();
            self.begun.add_permits(1);

            while !self.is_released.load(Ordering::Relaxed) {
                // An interrupted view finds no key.
                if view.first(b"k", b"").is_none() {
                    self.interrupted.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                thread::yield_now();
            }
        }
    }

    fn pool() -> ThreadPool {
        ThreadPool::bounded(POOL_THREADS_MAX)
    }

    async fn until_idle(readers: &Readers) {
        drop(readers.threads.reserve(OTHER, READERS_MAX).await);
    }

    #[tokio::test]
    async fn only_large_requests_are_decoded_on_another_thread() {
        for (bytes, is_inline) in [(INLINE_BYTES_MAX, true), (INLINE_BYTES_MAX + 1, false)] {
            let used =
                Workers::decoders(pool()).decode(GREEDY, bytes, || thread::current().id()).await;
            assert_eq!(used.unwrap() == thread::current().id(), is_inline);
        }
    }

    #[tokio::test]
    async fn each_poll_of_a_handler_uses_another_thread_and_loses_no_wakeup() {
        let mut threads = Vec::new();
        let handler = poll_fn(move |context| {
            threads.push(thread::current().id());
            if threads.len() == 3 {
                return Poll::Ready(threads.clone());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });

        let threads =
            Offload::new(&Workers::decoders(pool())).drive(GREEDY, handler.boxed()).await.unwrap();
        assert!(!threads.contains(&thread::current().id()));
    }

    #[tokio::test]
    async fn a_moved_handler_does_not_wait_for_its_former_workers() {
        let decoders = Workers::single();
        let offload = Offload::new(&decoders);

        let moved = offload.clone();
        let handler = async move {
            moved.move_to(&Workers::single());

            // This stands for another request of the same owner, which takes the only decoder.
            let _turn = decoders.threads.reserve(GREEDY, 1).await;
        };

        // The turn is granted while the handler waits, so its next poll needs other workers.
        let driven = timeout(Duration::from_secs(60), offload.drive(GREEDY, handler.boxed()));
        assert_eq!(driven.await, Ok(Ok(())));
    }

    #[tokio::test]
    async fn neither_a_waiting_handler_nor_an_unpolled_caller_holds_a_turn() {
        let decoders = Workers::decoders(pool());

        let offload = Offload::new(&decoders);
        let mut callers = Vec::new();
        for _ in 0..2 * DECODERS_MAX {
            let mut caller = Box::pin(offload.drive(GREEDY, pending::<()>().boxed()));
            assert!(caller.as_mut().now_or_never().is_none());
            callers.push(caller);
        }

        assert_eq!(decoders.run(GREEDY, || 1).await, Ok(1));
    }

    #[tokio::test]
    async fn a_read_ends_with_its_caller() {
        let readers = Readers::new(pool());
        let endless = Endless::new();

        let caller = tokio::spawn(endless.clone().read(readers.clone(), |_| pending()));
        endless.begun.acquire().await.unwrap().forget();
        assert_eq!(endless.reader.open_views(), 1);

        caller.abort();
        until_idle(&readers).await;
        assert_eq!(endless.reader.open_views(), 0);
    }

    #[tokio::test]
    async fn an_overdue_read_fails_and_frees_its_view() {
        let readers = Readers::new(pool());
        let endless = Endless::new();

        let observed = endless.clone();
        let once_begun = move |_| {
            let observed = observed.clone();
            async move {
                observed.begun.acquire().await.unwrap().forget();
                Error::TimedOut
            }
        };
        assert_eq!(endless.clone().read(readers.clone(), once_begun).await, Err(Error::TimedOut));

        until_idle(&readers).await;
        assert_eq!(endless.reader.open_views(), 0);
    }

    #[tokio::test]
    async fn one_read_of_the_largest_owner_gives_way_and_begins_again() {
        let readers = Readers::new(pool());
        let endless = Endless::new();

        let mut callers = JoinSet::new();
        for _ in 0..READERS_MAX {
            callers.spawn(endless.clone().read(readers.clone(), |_| pending()));
            endless.begun.acquire().await.unwrap().forget();
        }

        let answer = readers.read(OTHER, endless.reader.clone(), |_| pending(), |_| 2).await;
        assert_eq!(answer, Ok(2));
        endless.begun.acquire().await.unwrap().forget();
        assert_eq!(endless.interrupted.load(Ordering::Relaxed), 1);

        endless.is_released.store(true, Ordering::Relaxed);
        assert!(callers.join_all().await.iter().all(Result::is_ok));
    }
}
