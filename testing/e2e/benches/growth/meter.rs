//! The measurement of one process, from outside.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_harness::process::Process;
use tokio::time::sleep;

use crate::support::{MIB, Outcome, process_field};
use crate::verdict::Cost;

/// The pause between two readings of the memory.
const SAMPLE_PAUSE: Duration = Duration::from_millis(4);

/// The period in which a member must be idle, for its background work to count as finished. A
/// member starts periodic work and returns its free memory once a second.
const QUIET_TIME: Duration = Duration::from_millis(1100);
/// The processor time that its timers may use in that period.
const QUIET_SECONDS_MAX: f64 = 0.015;
/// The time after which background work counts as endless.
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(300);

/// A running measurement.
pub(crate) struct Meter {
    /// The use of the process before the measurement.
    before: Cost,
    /// The channel whose end stops the sampler.
    running: mpsc::Sender<()>,
    /// The thread that returns the peak of the memory.
    sampler: JoinHandle<f64>,
}

impl Meter {
    /// Measures a process from now on.
    pub(crate) fn from_now(process: &Process) -> Outcome<Self> {
        let memory_mib = anonymous_mib(process.id())?;
        Ok(Self::new(process, Cost { cpu_seconds: cpu_seconds(process)?, memory_mib }))
    }

    /// Measures the whole life of a process that has just started.
    pub(crate) fn from_start(process: &Process) -> Self {
        Self::new(process, Cost { cpu_seconds: 0.0, memory_mib: 0.0 })
    }

    fn new(process: &Process, before: Cost) -> Self {
        let id = process.id();
        let (running, stopped) = mpsc::channel();

        let sampler = thread::spawn(move || {
            let mut peak = before.memory_mib;
            while stopped.recv_timeout(SAMPLE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                // A process that has ended reports no memory.
                let Ok(current) = anonymous_mib(id) else { break };
                peak = peak.max(current);
            }
            peak
        });
        Self { before, running, sampler }
    }

    /// Returns the processor time so far.
    pub(crate) fn cpu_seconds(&self, process: &Process) -> Outcome<f64> {
        Ok(cpu_seconds(process)? - self.before.cpu_seconds)
    }

    /// Returns the cost so far. The process may have ended, but must not have been reaped.
    pub(crate) fn stop(self, process: &Process) -> Outcome<Cost> {
        let cpu_seconds = self.cpu_seconds(process)?;

        drop(self.running);
        let peak = self.sampler.join().map_err(|_| "the sampler of the memory has panicked")?;
        Ok(Cost { cpu_seconds, memory_mib: peak - self.before.memory_mib })
    }
}

/// Waits until a member has finished its background work, such as a checkpoint.
pub(crate) async fn settle(process: &Process) -> Outcome<()> {
    let deadline = Instant::now() + BACKGROUND_TIME_MAX;

    while Instant::now() < deadline {
        let before = cpu_seconds(process)?;
        sleep(QUIET_TIME).await;

        let used = cpu_seconds(process)? - before;
        if used < QUIET_SECONDS_MAX && !has_busy_thread(process)? {
            return Ok(());
        }
    }
    Err(format!("the member is still busy after {BACKGROUND_TIME_MAX:?}").into())
}

/// Returns whether a thread runs, or waits for a processor or the disk.
fn has_busy_thread(process: &Process) -> Outcome<bool> {
    let threads = procfs::process::Process::new(process.id().try_into()?)?.tasks()?;

    // A thread may have ended.
    let mut stats = threads.filter_map(|thread| thread.ok()?.stat().ok());
    Ok(stats.any(|stat| matches!(stat.state, 'R' | 'D')))
}

/// Returns the processor time of a process, including that of its ended threads.
#[expect(unsafe_code, reason = "/proc rounds this time to 10 ms, and rustix cannot read the clock")]
fn cpu_seconds(process: &Process) -> Outcome<f64> {
    let id = process.id().try_into()?;
    let mut clock = 0;
    // SAFETY: The call only writes to `clock`.
    let code = unsafe { libc::clock_getcpuclockid(id, &raw mut clock) };
    if code != 0 {
        return Err(io::Error::from_raw_os_error(code).into());
    }

    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The call only writes to `time`.
    let code = unsafe { libc::clock_gettime(clock, &raw mut time) };
    if code != 0 {
        return Err(io::Error::last_os_error().into());
    }
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Returns the resident memory that the kernel cannot reclaim.
fn anonymous_mib(id: u32) -> Outcome<f64> {
    Ok(process_field(id, "status", "RssAnon:")? as f64 * 1024.0 / MIB)
}
