//! The threads that write the log and snapshot files, so that a slow disk never blocks the driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use quorate_log::{RealDisk, SyncFailure, SyncJob, Synced};

use crate::driver::inbox::{Event, Inbox};
use crate::machine::Machine;
use crate::metrics::Counters;

/// The retry interval for a write to a full disk. No event signals that space was freed.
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
    ) -> std::io::Result<Self> {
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
