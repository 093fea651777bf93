//! The warning of a member whose checkpoint does not fit into its memory.
//!
//! The system kills such a member while it loads, and no other task runs yet that could explain it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_state::space::MemoryLimit;

use super::host::Host;
use crate::limits::memory::Memory;

/// The time between two measurements. A load adds up to 10 MB in it.
const INTERVAL: Duration = Duration::from_millis(10);

/// A thread that measures the resident memory, until this is dropped.
pub(super) struct LoadWatchdog {
    _stop: Sender<()>,
}

impl LoadWatchdog {
    /// Starts to watch the load of the member whose files are in `directory`.
    pub(super) fn start(host: &Host, directory: PathBuf) -> Self {
        let (stop, stopped) = mpsc::channel();
        let host = host.clone();

        let watch = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let resident = host.resident_bytes().unwrap_or(0);
                if host.memory.limit() / 4 * 3 < resident {
                    return warn(host.memory, resident.max(checkpoint_bytes(&directory)));
                }
            }
        };

        // The member can start without the warning.
        thread::Builder::new().name("quorate-watchdog".into()).spawn(watch).ok();
        Self { _stop: stop }
    }
}

fn warn(memory: Memory, state_bytes: u64) {
    let limit = ByteSize(memory.limit());
    let needed = ByteSize(MemoryLimit::for_usage(state_bytes).bytes());
    tracing::error!(
        "the data nearly fills the memory limit of {limit} while it is loaded, so the system may \
         kill this member; give it at least {needed}"
    );
}

/// Returns the size of the files whose content is loaded into the memory.
fn checkpoint_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let deltas = files.filter(|file| file.file_name().to_string_lossy().starts_with("delta"));
    deltas.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}
