//! The low scheduling priority of the threads for checkpoints.
//!
//! **Invariant:** the request never ends the process. A seccomp filter may answer it with `SIGSYS`,
//! as systemd's `SystemCallFilter=~@resources` does, and no handler can catch that signal. Under
//! a filter, the request therefore needs a probe, for which the server uses a child process.

use std::fs;
use std::sync::OnceLock;

/// The nice value of a thread with a low priority.
const LOW_PRIORITY_NICE: i32 = 10;

/// True if the process survives the request. A filter applies to the whole process.
static IS_SAFE: OnceLock<bool> = OnceLock::new();

/// Lets the nodes of this process lower priorities under a seccomp filter, if `probe` finds that
/// the filter allows it. Call this before the first node starts.
pub fn probe_priorities(probe: impl FnOnce() -> bool) {
    IS_SAFE.get_or_init(|| is_unfiltered() || probe());
}

/// Lowers the priority of this thread, if that is known to be safe.
pub(super) fn lower_priority() {
    // Only Linux sets the priority per thread; elsewhere it would affect the whole process.
    if !cfg!(target_os = "linux") || !*IS_SAFE.get_or_init(is_unfiltered) {
        return;
    }

    if let Err(error) = rustix::process::setpriority_process(None, LOW_PRIORITY_NICE) {
        tracing::debug!(%error, "cannot lower the priority of a checkpoint thread");
    }
}

/// Returns true if the kernel reports that this process has no seccomp filter.
fn is_unfiltered() -> bool {
    let Ok(status) = fs::read_to_string("/proc/self/status") else { return false };

    // A kernel without seccomp omits the line.
    let mode = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
    mode.is_none_or(|mode| mode.trim() == "0")
}
