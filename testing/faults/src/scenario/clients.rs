//! The load on a thread of its own, so that it continues while a test blocks.

use std::rc::Rc;
use std::sync::mpsc::sync_channel;
use std::thread;

use fastrand::Rng;
use futures_util::future::LocalBoxFuture;
use quorate_harness::wait_for;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};

use crate::load::{Credentials, Load};

/// The requests per second. They leave an unoptimised build enough processor time for elections.
const RATE: u32 = 200;

/// Clients and watchers that use all members, and record a history. They stop on drop.
///
/// They must be the only writers, and the members must not compact automatically.
#[derive(Debug)]
pub struct Clients {
    jobs: mpsc::Sender<Job>,
}

type Job = Box<dyn FnOnce(&mut Running) -> LocalBoxFuture<'_, ()> + Send>;

/// The state of the thread.
struct Running {
    load: Rc<Load>,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Clients {
    /// Starts the load on these local ports. The members need not run yet.
    pub fn start(ports: Vec<u16>, seed: u64) -> Self {
        let (jobs, queue) = mpsc::channel(1);
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        thread::spawn(move || LocalSet::new().block_on(&runtime, serve(&ports, seed, queue)));
        Self { jobs }
    }

    /// Waits until `count` more writes are acknowledged, and returns the revision of the last one.
    pub fn wait_for_writes(&self, count: usize) -> i64 {
        self.run(async move |Running { load, .. }| {
            let goal = load.history.borrow().acknowledged.len() + count;
            let last = async || {
                let writes = &load.history.borrow().acknowledged;
                writes.last().copied().filter(|_| goal <= writes.len())
            };
            wait_for("more writes are acknowledged", last).await
        })
    }

    /// Waits until a member other than `lost` acknowledges a new write.
    pub fn wait_for_failover(&self, lost: usize) {
        self.run(async move |Running { load, .. }| {
            let since = load.now();
            let acknowledged = async || load.ack_of_others(lost, since);
            wait_for("another member acknowledges a write", acknowledged).await;
        });
    }

    /// Begins linearizable reads at a member, without waiting for their responses.
    pub fn begin_reads(&self, member: usize, count: usize) {
        self.run(async move |Running { load, clients, .. }| {
            for _ in 0..count {
                let load = load.clone();
                clients.spawn_local(async move {
                    load.read(member, false).await;
                });
            }
        });
    }

    /// Returns the errors of all requests that have failed or timed out.
    pub fn errors(&self) -> Vec<String> {
        self.run(async |Running { load, .. }| {
            load.history.borrow().errors.iter().filter(|it| !it.is_empty()).cloned().collect()
        })
    }

    /// Stops the load. Asserts that all members converge, that the history is linearizable, and
    /// that no watcher has missed an event.
    pub fn check(self) {
        let failures = self.run(async |Running { load, clients, watchers }| {
            clients.shutdown().await;
            let members = Vec::from_iter(0..load.members());
            let converge = async || load.common_revision(&members).await;
            let revision = wait_for("all members reach the same revision", converge).await;
            for member in 0..load.members() {
                let watch =
                    async || load.history.borrow().has_watched(member, revision).then_some(());
                wait_for("the watchers receive the last revision", watch).await;
            }
            watchers.shutdown().await;
            let resolve = async || load.resolve(0).await.filter(|_| load.is_resolved());
            wait_for("n1 serves historical reads", resolve).await;
            let mut history = load.history.borrow_mut();
            [history.check().err(), history.check_responses().err()]
        });
        if let Some(failure) = failures.into_iter().flatten().next() {
            panic!("{failure:#}");
        }
    }

    /// Runs a job on the thread of the load, and waits for its result.
    fn run<T: Send + 'static>(
        &self,
        job: impl AsyncFnOnce(&mut Running) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = sync_channel(1);
        let job: Job = Box::new(move |running| {
            Box::pin(async move { sender.send(job(running).await).expect("the test waits") })
        });
        assert!(self.jobs.blocking_send(job).is_ok(), "the thread of the load has panicked");
        result.recv().expect("the thread of the load has panicked")
    }
}

/// Runs the load and the jobs, until the [`Clients`] are dropped.
async fn serve(ports: &[u16], seed: u64, mut jobs: mpsc::Receiver<Job>) {
    let load = Load::new(ports, Credentials::Anonymous).expect("the URLs are valid");
    let mut random = Rng::with_seed(seed);
    let clients = load.start_clients(&mut random, RATE);
    let watchers = load.start_watchers(&mut random);
    let mut running = Running { load, clients, watchers };
    while let Some(job) = jobs.recv().await {
        job(&mut running).await;
    }
}
