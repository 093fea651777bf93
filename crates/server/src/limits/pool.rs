//! The threads that run blocking work.
//!
//! Tokio starts a blocking thread whenever none is idle, so a burst of work on a busy processor
//! leaves hundreds of them, which it then uses in rotation. The allocator keeps about one request's
//! or response's memory for each thread that has handled one. No budget covers that memory, so the
//! work on large requests and responses has a bounded pool.

use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::common::Error;

/// A set of blocking threads. Clones refer to the same threads.
#[derive(Clone, Debug)]
pub(crate) struct ThreadPool {
    /// `None` stands for the blocking threads of the caller's runtime.
    own: Option<Arc<PoolRuntime>>,
}

impl ThreadPool {
    /// Returns the blocking threads of the caller's runtime.
    pub(crate) const fn shared() -> Self {
        Self { own: None }
    }

    /// Returns a new pool, which starts at most `threads_max` threads. Further work waits.
    pub(crate) fn bounded(threads_max: usize) -> Self {
        let mut builder = Builder::new_current_thread();
        builder.thread_name("quorate-request").max_blocking_threads(threads_max);
        let runtime = builder.build().expect("a runtime without drivers opens no resource");

        let own = PoolRuntime { handle: runtime.handle().clone(), runtime: Some(runtime) };
        Self { own: Some(Arc::new(own)) }
    }

    /// Runs `work` on a thread of this pool. Fails only during a shutdown.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        // The box and the channel give all work one type. Tokio compiles its task code for each
        // type, which would lengthen the build by a quarter.
        let (sender, result) = oneshot::channel();
        self.spawn(Box::new(move || drop(sender.send(work()))));

        result.await.map_err(|_| Error::Stopped)
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        let caller = Handle::current();
        let pool = self.own.as_ref().map_or_else(|| caller.clone(), |own| own.handle.clone());

        pool.spawn_blocking(move || {
            // The work may create timers and tasks, which the pool's runtime would never run.
            let _context = caller.enter();
            work();
        });
    }
}

/// A runtime that only provides blocking threads.
#[derive(Debug)]
struct PoolRuntime {
    handle: Handle,
    /// `None` only during the drop.
    runtime: Option<Runtime>,
}

impl Drop for PoolRuntime {
    fn drop(&mut self) {
        // A plain drop would wait for the threads, which Tokio forbids inside a task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;
    use std::thread;

    use futures_util::future::join_all;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn work_stays_on_few_threads_after_a_burst() {
        // The barrier makes the caller's runtime start a thread for each piece of work.
        const BURST: usize = 40;
        let barrier = Arc::new(Barrier::new(BURST));
        let shared = ThreadPool::shared();
        let burst = (0..BURST).map(|_| {
            let barrier = barrier.clone();
            shared.run(move || barrier.wait())
        });
        join_all(burst).await;

        let pool = ThreadPool::bounded(2);
        let mut threads = HashSet::new();
        for _ in 0..BURST {
            threads.insert(pool.run(|| thread::current().id()).await.unwrap());
        }

        assert!(threads.len() <= 2, "the work has used {} threads", threads.len());
    }

    #[tokio::test]
    async fn work_uses_the_runtime_of_its_caller() {
        let pool = ThreadPool::bounded(1);
        let spawn_task = || (Handle::current().id(), tokio::spawn(yield_now()));
        let (runtime, task) = pool.run(spawn_task).await.unwrap();

        assert_eq!(runtime, Handle::current().id());
        task.await.unwrap();
    }
}
