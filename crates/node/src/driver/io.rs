//! The threads that write the log and snapshot files, so that a slow disk never blocks the driver.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::{RealDisk, SyncFailure, SyncJob, Synced};
use quorate_replica::SnapshotJob;

use super::Machine;
use super::inbox::{Event, Inbox};
use crate::metrics::Counters;

/// The retry interval for a write to a full disk. The thread must poll, because no event signals
/// that space was freed.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// The thread that writes and syncs the log. Only one job is in flight, so the queue needs no
/// bound.
#[derive(Debug)]
pub(crate) struct DiskThread {
    jobs: Sender<SyncJob<RealDisk>>,
    is_stopping: Arc<AtomicBool>,
}

impl DiskThread {
    /// Starts the thread. It exits when this handle is dropped.
    pub(crate) fn start<M: Machine>(
        inbox: &Arc<Inbox<M>>,
        counters: &Arc<Counters>,
    ) -> io::Result<Self> {
        let (jobs, queue) = channel::<SyncJob<RealDisk>>();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let ending = is_stopping.clone();
        let (inbox, counters) = (inbox.clone(), counters.clone());
        thread::Builder::new().name("quorate-disk".into()).spawn(move || {
            while let Ok(job) = queue.recv() {
                inbox.push(Event::Synced(run_sync_job(job, &inbox, &ending, &counters)));
            }
        })?;
        Ok(Self { jobs, is_stopping })
    }

    /// Submits a job. The result arrives in the inbox.
    pub(crate) fn submit(&self, job: SyncJob<RealDisk>) {
        // Sending fails only if the thread has died, which ends the process.
        drop(self.jobs.send(job));
    }

    /// Aborts a job that waits for disk space, so that the member can shut down.
    pub(crate) fn end(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// Runs a job, retrying while the disk is full. This is safe because nothing was acknowledged yet.
fn run_sync_job<M: Machine>(
    mut job: SyncJob<RealDisk>,
    inbox: &Inbox<M>,
    is_stopping: &AtomicBool,
    counters: &Counters,
) -> Result<Synced<RealDisk>, SyncFailure<RealDisk>> {
    let mut is_logged = false;
    loop {
        let begun = Instant::now();
        match job.run() {
            Ok(synced) => {
                counters.syncs.add(begun.elapsed());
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

/// The two threads for snapshot files. One writes new snapshots, which is slow. The other runs the
/// remaining jobs, so that a transfer never waits for such a write.
///
/// The replica has only one job of each kind in flight, so the queues need no bound.
#[derive(Debug)]
pub(crate) struct SnapshotIo {
    long: Sender<SnapshotJob<RealDisk>>,
    short: Sender<SnapshotJob<RealDisk>>,
    is_stopping: Arc<AtomicBool>,
    /// The number of jobs in flight.
    in_flight: u32,
}

impl SnapshotIo {
    /// Starts the threads. They exit when this handle is dropped.
    pub(crate) fn start<M: Machine>(inbox: &Arc<Inbox<M>>) -> io::Result<Self> {
        let (long, long_queue) = channel();
        let (short, short_queue) = channel();
        spawn_worker("quorate-snapshot", long_queue, inbox.clone())?;
        spawn_worker("quorate-snapio", short_queue, inbox.clone())?;
        Ok(Self { long, short, is_stopping: Arc::default(), in_flight: 0 })
    }

    /// Submits a job, whose result arrives in the inbox. After [`Self::end`], the job is dropped.
    pub(crate) fn submit(&mut self, mut job: SnapshotJob<RealDisk>) {
        if self.is_stopping.load(Ordering::Relaxed) {
            return;
        }
        if let SnapshotJob::Write { body, .. } = &mut job {
            let whole = std::mem::replace(body, Box::new(|_| Ok(())));
            let is_stopping = self.is_stopping.clone();
            *body =
                Box::new(move |out| whole(&mut Interruptible { out, is_stopping: &is_stopping }));
        }
        let queue = if job.is_long() { &self.long } else { &self.short };
        // Sending fails only if the thread has died, which ends the process.
        if queue.send(job).is_ok() {
            self.in_flight += 1;
        }
    }

    /// Records that a job has finished.
    pub(crate) fn on_done(&mut self) {
        self.in_flight -= 1;
    }

    /// Returns whether no job is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Aborts the snapshot that is being written, and stops accepting jobs.
    pub(crate) fn end(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

fn spawn_worker<M: Machine>(
    name: &str,
    queue: Receiver<SnapshotJob<RealDisk>>,
    inbox: Arc<Inbox<M>>,
) -> io::Result<()> {
    thread::Builder::new().name(name.into()).spawn(move || {
        lower_priority();
        while let Ok(job) = queue.recv() {
            inbox.push(Event::SnapshotDone(Box::new(job.run())));
        }
    })?;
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
        if self.is_stopping.load(Ordering::Relaxed) {
            let reason = "the member is shutting down";
            return Err(io::Error::other(reason));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
