//! The threads for the disk and the state machine, so that neither blocks the driver.
//!
//! While the jobs of the state machine are quick, the driver runs them itself; see `relay.rs`.

use std::io;
use std::mem;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_log::{SyncFailure, SyncJob, Synced};
use quorate_replica::{AppendJob, ApplyJob, CheckpointDone, CheckpointJob};

use super::encoder::{check_running, write_until_stopped};
use super::inbox::{Event, Inbox};
use super::relay::{Errand, Errands, Job};
use super::replies::{Finished, Query};
use super::{Machine, STACK_BYTES};
use crate::driver::priority::lower_priority;
use crate::metrics::NodeMetrics;
use crate::storage::Storage;

/// The retry interval for a write to a full disk. The thread must poll, because no event signals
/// that space was freed.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// The pause after each MiB that is freed from a removed file. The pause is several times as long
/// as freeing a MiB takes, which leaves most of the disk's time to the log.
const REMOVAL_PAUSE: Duration = Duration::from_millis(7);

/// The average duration up to which the jobs of a worker become errands. Longer ones would delay
/// the messages of the driver by more than they save.
const ERRAND_MICROS_MAX: u64 = 250;

/// A function that queues a job, or runs it. The result arrives in the inbox.
type Worker<J> = Box<dyn Fn(J) + Send>;

/// A job of the state machine, with the queries that run before it.
pub(crate) struct MachineJob {
    pub(crate) job: ApplyJob<Storage, Machine>,
    pub(crate) queries: Vec<Box<dyn Query>>,
}

/// The threads for the replica's background jobs.
///
/// The replica limits the jobs in flight, so the queues need no bound.
pub(crate) struct Workers {
    log_writes: Worker<SyncJob<Storage>>,
    apply: Worker<MachineJob>,
    log_reads: Worker<AppendJob<Storage>>,
    checkpoints: Worker<CheckpointJob<Storage>>,
    /// The worker for the short snapshot jobs. It is separate, so that a transfer never waits for
    /// the write of a checkpoint.
    transfers: Worker<CheckpointJob<Storage>>,
    is_stopping: Arc<AtomicBool>,
    /// The number of jobs in flight, without the log write.
    in_flight: u32,
}

impl Workers {
    /// Starts the threads. They exit when this handle is dropped. Without `errands`, the driver
    /// runs all jobs at once instead. That suits a disk in memory, which never blocks.
    pub(crate) fn start(
        inbox: &Arc<Inbox>,
        metrics: &Arc<NodeMetrics>,
        errands: Option<Errands>,
    ) -> io::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let runner = Arc::new(Runner {
            inbox: inbox.clone(),
            metrics: metrics.clone(),
            is_stopping: is_stopping.clone(),
            download_begun: Mutex::new(Instant::now()),
            errands,
        });

        Ok(Self {
            log_writes: runner.spawn("quorate-disk", Priority::Normal, Runner::run_sync)?,
            apply: runner.spawn_for_machine()?,
            log_reads: runner.spawn("quorate-read", Priority::Normal, Runner::run_read)?,
            checkpoints: runner.spawn_for_checkpoints()?,
            transfers: runner.spawn("quorate-snapio", Priority::Low, Runner::run_snapshot)?,
            is_stopping,
            in_flight: 0,
        })
    }

    /// Passes each checkpoint through the `control` of a test.
    #[cfg(feature = "testing")]
    pub(crate) fn control_checkpoints(
        &mut self,
        control: crate::platform::hang::Checkpoints,
        inbox: Arc<Inbox>,
    ) {
        let run = mem::replace(&mut self.checkpoints, Box::new(drop));
        self.checkpoints = Box::new(move |job| {
            let inbox = inbox.clone();
            let report = move |done| inbox.push(Event::CheckpointDone(Box::new(done)));
            if let Some(job) = control.intercept(job, report) {
                run(job);
            }
        });
    }

    /// Submits a log write, even after [`Self::end`].
    pub(crate) fn sync(&self, job: SyncJob<Storage>) {
        (self.log_writes)(job);
    }

    /// Submits a job of the state machine. After [`Self::end`], drops it.
    pub(crate) fn apply(&mut self, job: MachineJob) {
        if self.is_accepting() {
            (self.apply)(job);
            self.in_flight += 1;
        }
    }

    /// Submits a read of entries for a peer. After [`Self::end`], drops it.
    pub(crate) fn read(&mut self, job: AppendJob<Storage>) {
        if self.is_accepting() {
            (self.log_reads)(job);
            self.in_flight += 1;
        }
    }

    /// Submits a snapshot job. After [`Self::end`], drops it.
    pub(crate) fn snapshot(&mut self, job: CheckpointJob<Storage>) {
        if self.is_accepting() {
            let worker = if job.is_long() { &self.checkpoints } else { &self.transfers };
            worker(job);
            self.in_flight += 1;
        }
    }

    fn is_accepting(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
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

/// The state that the workers share, with one method for each kind of job.
struct Runner {
    inbox: Arc<Inbox>,
    metrics: Arc<NodeMetrics>,
    is_stopping: Arc<AtomicBool>,
    /// The start of the current download, which spans several jobs.
    download_begun: Mutex<Instant>,
    /// The queue of the errands, or `None` if all jobs run on the thread that submits them.
    errands: Option<Errands>,
}

impl Runner {
    /// Starts a worker that calls `run` for each job, and pushes the result to the inbox.
    fn spawn<J: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        priority: Priority,
        run: fn(&Self, J) -> Event,
    ) -> io::Result<Worker<J>> {
        let run = self.reporting(run);
        if self.errands.is_none() {
            return Ok(Box::new(run));
        }

        // A send cannot fail, because the thread runs as long as the driver does.
        let worker = spawn_thread(name, priority)?;
        Ok(Box::new(move |job| {
            let run = run.clone();
            worker.send(Box::new(move || run(job))).ok();
        }))
    }

    /// Starts the worker of the state machine, whose quick jobs become errands. A sync never does,
    /// because the driver could not send or receive while the disk works.
    fn spawn_for_machine(self: &Arc<Self>) -> io::Result<Worker<MachineJob>> {
        let run = self.reporting(Self::run_apply);
        let Some(errands) = self.errands.clone() else { return Ok(Box::new(run)) };

        let worker = spawn_thread("quorate-apply", Priority::Normal)?;
        let timed = Arc::new(Timed { run, average_micros: AtomicU64::new(0) });
        Ok(Box::new(move |job| {
            let is_errand = job.job.is_routine() && timed.is_quick();
            let timed = timed.clone();
            let job = Box::new(move || timed.run(job));

            // Neither send can fail, because both receivers exist as long as the driver does.
            if is_errand {
                errands.send(Errand { job, worker: worker.clone() }).ok();
            } else {
                worker.send(job).ok();
            }
        }))
    }

    /// Starts the worker for checkpoints. It has two threads, because an unprivileged thread cannot
    /// raise its priority again.
    fn spawn_for_checkpoints(self: &Arc<Self>) -> io::Result<Worker<CheckpointJob<Storage>>> {
        let relaxed = self.spawn("quorate-snapshot", Priority::Low, Self::run_snapshot)?;
        let urgent = self.spawn("quorate-snapshot", Priority::Normal, Self::run_snapshot)?;

        Ok(Box::new(move |job| {
            let is_urgent = matches!(&job, CheckpointJob::Write(write) if write.is_urgent);
            if is_urgent { urgent(job) } else { relaxed(job) }
        }))
    }

    /// Returns a function that calls `run`, and pushes the result to the inbox.
    fn reporting<J>(self: &Arc<Self>, run: fn(&Self, J) -> Event) -> impl Fn(J) + Clone + use<J> {
        let runner = self.clone();
        move |job| {
            // Catch a panic and pass it to the driver, which would otherwise wait forever for the
            // result.
            let result = catch_unwind(AssertUnwindSafe(|| run(&runner, job)));
            runner.inbox.report(result.unwrap_or_else(Event::Panicked));
        }
    }

    fn run_sync(&self, job: SyncJob<Storage>) -> Event {
        Event::Synced(self.sync_with_retries(job))
    }

    fn run_apply(&self, MachineJob { job, queries }: MachineJob) -> Event {
        if job.is_loan() {
            let machine = job.machine().expect("only a usable state is lent");

            // Answer a single caller from here, one round sooner. The outbox would not batch it.
            match <[_; 1]>::try_from(run_queries(machine, queries)) {
                Ok([query]) => query.deliver(),
                Err(queries) => self.inbox.report(Event::Queried(queries)),
            }
            return Event::Applied(Box::new(job.run()));
        }

        let done = self.metrics.measure_apply(job.is_restore(), || job.run());
        Event::Applied(Box::new(done))
    }

    fn run_read(&self, job: AppendJob<Storage>) -> Event {
        Event::AppendRead(Box::new(job.run()))
    }

    fn run_snapshot(&self, job: CheckpointJob<Storage>) -> Event {
        let job = self.make_interruptible(job);
        Event::CheckpointDone(Box::new(self.run_snapshot_steps(job)))
    }

    /// Runs a log write, retrying while the disk is full. This is safe because nothing was
    /// acknowledged yet. A shutdown ends the retries.
    fn sync_with_retries(
        &self,
        mut job: SyncJob<Storage>,
    ) -> Result<Synced<Storage>, SyncFailure<Storage>> {
        let mut was_full = false;

        loop {
            let begun = Instant::now();
            let bytes = job.bytes();

            match job.run() {
                Ok(synced) => {
                    self.metrics.on_sync(begun.elapsed(), bytes);
                    if was_full {
                        tracing::info!("the disk has space again");
                    }
                    return Ok(synced);
                }
                Err(SyncFailure::Full { job: retry, file, error })
                    if !self.is_stopping.load(Ordering::Relaxed) =>
                {
                    if !was_full {
                        was_full = true;
                        tracing::error!(file, %error, "the disk is full: writes wait for space");
                        // Wake the driver, which reports the full disk.
                        self.inbox.poke();
                    }

                    thread::sleep(FULL_PAUSE);
                    job = *retry;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Makes the write of a checkpoint's head fail as soon as the member is shutting down. The
    /// whole head is written in one step, so the check between steps could come too late.
    fn make_interruptible(&self, mut job: CheckpointJob<Storage>) -> CheckpointJob<Storage> {
        if let CheckpointJob::Write(write) = &mut job
            && self.errands.is_some()
        {
            let write_head = mem::replace(&mut write.head, Box::new(|_| Ok(())));
            let is_stopping = self.is_stopping.clone();
            write.head = Box::new(move |out| write_until_stopped(write_head, out, &is_stopping));
        }
        job
    }

    /// Runs a snapshot job to its end, or until the member is shutting down.
    fn run_snapshot_steps(&self, mut job: CheckpointJob<Storage>) -> CheckpointDone<Storage> {
        let begun = Instant::now();

        loop {
            let step_begun = Instant::now();
            match job.step() {
                ControlFlow::Continue(rest) => job = rest,
                ControlFlow::Break(done) => {
                    self.record_snapshot_job(&done, begun, step_begun);
                    return done;
                }
            }

            // Abort between two steps if the member is shutting down. Report the abort as a failed
            // write, because only the write of a checkpoint has more than one step.
            if let Err(error) = check_running(&self.is_stopping) {
                return CheckpointDone::Written(Err(error));
            }
        }
    }

    /// Records the durations of a finished checkpoint or download.
    fn record_snapshot_job(
        &self,
        done: &CheckpointDone<Storage>,
        begun: Instant,
        last_step_begun: Instant,
    ) {
        match done {
            CheckpointDone::Written(Ok(_)) => {
                self.metrics.checkpoints.record(begun.elapsed());
                // Record the last step separately. That step writes and syncs the snapshot file,
                // which commits the checkpoint.
                self.metrics.checkpoint_commits.record(last_step_begun.elapsed());
                self.metrics.snapshot_syncs.record(last_step_begun.elapsed());
            }
            // A download consists of several jobs, so its duration is measured from the first one.
            CheckpointDone::Begun(_) => *self.download_begun.lock() = begun,
            CheckpointDone::Finished(Ok(_)) => {
                self.metrics.download_syncs.record(begun.elapsed());
                self.metrics.downloads.record(self.download_begun.lock().elapsed());
            }
            CheckpointDone::Written(Err(_))
            | CheckpointDone::Finished(Err(_))
            | CheckpointDone::PartWritten(_)
            | CheckpointDone::Read { .. }
            | CheckpointDone::Verified { .. }
            | CheckpointDone::Pruned(_) => {}
        }
    }
}

/// Starts a thread that runs the jobs of the returned queue, until that is dropped.
fn spawn_thread(name: &str, priority: Priority) -> io::Result<Sender<Job>> {
    let (worker, jobs) = channel::<Job>();

    thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(move || {
        if priority == Priority::Low {
            lower_priority();
        }
        jobs.into_iter().for_each(|job| job());
    })?;
    Ok(worker)
}

/// The function of a worker, with the moving average of its duration.
struct Timed<F> {
    run: F,
    average_micros: AtomicU64,
}

impl<F> Timed<F> {
    fn is_quick(&self) -> bool {
        self.average_micros.load(Ordering::Relaxed) <= ERRAND_MICROS_MAX
    }

    fn run<J>(&self, job: J)
    where
        F: Fn(J),
    {
        let begun = Instant::now();
        (self.run)(job);

        let micros = u64::try_from(begun.elapsed().as_micros()).expect("no job runs for ages");
        let average = self.average_micros.load(Ordering::Relaxed);
        self.average_micros.store((7 * average + micros) / 8, Ordering::Relaxed);
    }
}

/// Runs the queries whose callers still wait.
fn run_queries(machine: &Machine, queries: Vec<Box<dyn Query>>) -> Vec<Box<dyn Finished>> {
    let mut finished: Vec<Box<dyn Finished>> = Vec::with_capacity(queries.len());
    for mut query in queries {
        if !query.is_abandoned() {
            query.run(machine);
            finished.push(query);
        }
    }
    finished
}

/// Sleeps between two steps of a file's removal, so that the removal does not delay the log's
/// syncs.
pub(super) fn pause_removal() {
    thread::sleep(REMOVAL_PAUSE);
}

/// The urgency of a worker's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    Normal,
    /// The priority of snapshots, which are less urgent than client requests.
    Low,
}
