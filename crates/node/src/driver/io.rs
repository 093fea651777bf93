//! The threads for the disk and the state machine, so that neither blocks the driver.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::{SyncFailure, SyncJob, Synced};
use quorate_replica::{AppendJob, ApplyJob, SnapshotDone, SnapshotJob};

use super::inbox::{Event, Inbox};
use super::{Machine, STACK_BYTES};
use crate::Storage;
use crate::metrics::NodeMetrics;

/// The retry interval for a write to a full disk. The thread must poll, because no event signals
/// that space was freed.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// A function that queues a job, or runs it. The result arrives in the inbox.
type Worker<J> = Box<dyn Fn(J) + Send>;

/// The threads for the replica's background jobs.
///
/// The replica limits the jobs in flight, so the queues need no bound.
pub(crate) struct Workers<M: Machine> {
    log_writes: Worker<SyncJob<Storage>>,
    apply: Worker<ApplyJob<Storage, M>>,
    log_reads: Worker<AppendJob<Storage>>,
    checkpoints: Worker<SnapshotJob<Storage>>,
    /// The other snapshot jobs, so that a transfer never waits for a checkpoint.
    transfers: Worker<SnapshotJob<Storage>>,
    is_stopping: Arc<AtomicBool>,
    /// The number of jobs in flight, without the log write.
    in_flight: u32,
}

impl<M: Machine> Workers<M> {
    /// Starts the threads. They exit when this handle is dropped. A disk in memory never blocks, so
    /// with `is_inline` the driver runs all jobs itself.
    pub(crate) fn start(
        inbox: &Arc<Inbox<M>>,
        metrics: &Arc<NodeMetrics>,
        is_inline: bool,
    ) -> io::Result<Self> {
        let is_stopping = Arc::<AtomicBool>::default();
        let (flag, shared, own) = (is_stopping.clone(), metrics.clone(), inbox.clone());
        let sync = move |job| Event::Synced(run_sync_job(job, &own, &flag, &shared));
        let (flag, shared) = (is_stopping.clone(), metrics.clone());
        let download = Arc::new(Mutex::new(Instant::now()));
        let snapshot = move |job| {
            Event::SnapshotDone(Box::new(run_snapshot_job(job, &flag, &shared, &download)))
        };
        let shared = metrics.clone();
        let apply = move |job: ApplyJob<_, M>| {
            Event::Applied(Box::new(shared.measure_apply(job.is_restore(), || job.run())))
        };
        let read = |job: AppendJob<_>| Event::AppendRead(Box::new(job.run()));
        let spawner = Spawner { inbox, is_inline };
        Ok(Self {
            log_writes: spawner.spawn("quorate-disk", || (), sync)?,
            apply: spawner.spawn("quorate-apply", || (), apply)?,
            log_reads: spawner.spawn("quorate-read", || (), read)?,
            checkpoints: spawner.spawn("quorate-snapshot", lower_priority, snapshot.clone())?,
            transfers: spawner.spawn("quorate-snapio", lower_priority, snapshot)?,
            is_stopping,
            in_flight: 0,
        })
    }

    /// Submits a log write, even after [`Self::end`].
    pub(crate) fn sync(&self, job: SyncJob<Storage>) {
        (self.log_writes)(job);
    }

    pub(crate) fn apply(&mut self, job: ApplyJob<Storage, M>) {
        self.in_flight += u32::from(self.submit(&self.apply, job));
    }

    pub(crate) fn read(&mut self, job: AppendJob<Storage>) {
        self.in_flight += u32::from(self.submit(&self.log_reads, job));
    }

    pub(crate) fn snapshot(&mut self, job: SnapshotJob<Storage>) {
        let worker = if job.is_long() { &self.checkpoints } else { &self.transfers };
        self.in_flight += u32::from(self.submit(worker, job));
    }

    /// Returns whether the job was queued. After [`Self::end`], jobs are dropped.
    fn submit<J>(&self, worker: &Worker<J>, job: J) -> bool {
        (!self.is_stopping.load(Ordering::Relaxed)).then(|| worker(job)).is_some()
    }

    /// Records that a job has finished.
    pub(crate) fn on_done(&mut self) {
        self.in_flight -= 1;
    }

    /// Returns whether no job other than a log write is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Aborts a snapshot, and a log write that waits for disk space. Stops accepting jobs.
    pub(crate) fn end(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// Runs a job, retrying while the disk is full. This is safe because nothing was acknowledged yet.
fn run_sync_job<M: Machine>(
    mut job: SyncJob<Storage>,
    inbox: &Inbox<M>,
    is_stopping: &AtomicBool,
    metrics: &NodeMetrics,
) -> Result<Synced<Storage>, SyncFailure<Storage>> {
    let mut is_logged = false;
    loop {
        let (begun, bytes) = (Instant::now(), job.bytes());
        match job.run() {
            Ok(synced) => {
                let duration = begun.elapsed();
                metrics.syncs.record(duration);
                metrics.writes.record(duration);
                metrics.log_bytes.add(bytes);
                if is_logged {
                    tracing::info!("the disk has space again");
                }
                return Ok(synced);
            }
            Err(full @ SyncFailure::Full { .. }) if is_stopping.load(Ordering::Relaxed) => {
                return Err(full);
            }
            Err(SyncFailure::Full { job: again, file, error }) => {
                if !is_logged {
                    tracing::error!(file, %error, "the disk is full: writes wait for space");
                    is_logged = true;
                    // Wake the driver, which reports the full disk.
                    inbox.poke();
                }
                thread::sleep(FULL_PAUSE);
                job = *again;
            }
            Err(failed @ SyncFailure::Failed { .. }) => return Err(failed),
        }
    }
}

struct Spawner<'a, M: Machine> {
    inbox: &'a Arc<Inbox<M>>,
    is_inline: bool,
}

impl<M: Machine> Spawner<'_, M> {
    /// Starts a thread that calls `prepare` once, and then `run` for each job.
    fn spawn<J: Send + 'static>(
        &self,
        name: &str,
        prepare: fn(),
        run: impl Fn(J) -> Event<M> + Send + 'static,
    ) -> io::Result<Worker<J>> {
        let inbox = self.inbox.clone();
        let run = move |job| {
            inbox.push(catch_unwind(AssertUnwindSafe(|| run(job))).unwrap_or_else(Event::Panicked));
        };
        if self.is_inline {
            return Ok(Box::new(run));
        }
        let (jobs, queue) = channel();
        thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(move || {
            prepare();
            queue.into_iter().for_each(run);
        })?;
        // The thread runs as long as the sender exists.
        Ok(Box::new(move |job| drop(jobs.send(job))))
    }
}

/// Runs a job. A checkpoint fails as soon as the member is shutting down.
fn run_snapshot_job(
    mut job: SnapshotJob<Storage>,
    is_stopping: &Arc<AtomicBool>,
    metrics: &NodeMetrics,
    download_begun: &Mutex<Instant>,
) -> SnapshotDone<Storage> {
    let download_begun = || download_begun.lock().unwrap_or_else(PoisonError::into_inner);
    if let SnapshotJob::Write(write) = &mut job {
        let head = std::mem::replace(&mut write.head, Box::new(|_| Ok(())));
        let flag = is_stopping.clone();
        write.head = Box::new(move |out| head(&mut Interruptible { out, is_stopping: &flag }));
    }
    let begun = Instant::now();
    loop {
        let step_begun = Instant::now();
        match job.step() {
            ControlFlow::Continue(rest) => job = rest,
            ControlFlow::Break(done) => {
                if let SnapshotDone::Written(Ok(_)) = done {
                    metrics.checkpoints.record(begun.elapsed());
                    metrics.checkpoint_commits.record(step_begun.elapsed());
                    metrics.snapshot_syncs.record(step_begun.elapsed());
                } else if let SnapshotDone::Begun(_) = done {
                    *download_begun() = begun;
                } else if let SnapshotDone::Finished(Ok(_)) = done {
                    metrics.download_syncs.record(begun.elapsed());
                    metrics.downloads.record(download_begun().elapsed());
                }
                return done;
            }
        }
        if let Err(error) = check_running(is_stopping) {
            return SnapshotDone::Written(Err(error));
        }
    }
}

fn check_running(is_stopping: &AtomicBool) -> io::Result<()> {
    if is_stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the member is shutting down"));
    }
    Ok(())
}

/// Lowers the priority of this thread, because snapshots are less urgent than client requests. Only
/// Linux sets the priority per thread; elsewhere it would affect the whole process.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, 10) {
        tracing::debug!(%error, "cannot lower the priority of a snapshot thread");
    }
}

/// A writer that fails once the member is shutting down.
struct Interruptible<'a> {
    out: &'a mut dyn Write,
    is_stopping: &'a AtomicBool,
}

impl Write for Interruptible<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_running(self.is_stopping)?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
