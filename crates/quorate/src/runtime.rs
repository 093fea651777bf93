//! The Tokio runtime on which a member serves its clients.

use std::env;
use std::num::NonZero;
use std::thread::available_parallelism;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Runtime};

/// Tokio's variable for the number of worker threads.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// The highest valid number of workers. A larger one is a typo, whose threads could not start.
const WORKERS_MAX: usize = 1024;

/// Builds the runtime. The threads for TLS handshakes and passwords follow its number of workers.
pub(crate) fn build() -> Result<Runtime> {
    let runtime = match workers()? {
        // The single-threaded runtime needs no synchronisation between workers, so it is faster.
        1 => Builder::new_current_thread().enable_all().build(),
        workers => Builder::new_multi_thread().worker_threads(workers).enable_all().build(),
    };
    runtime.context("cannot start the threads that serve clients")
}

/// Returns the number of workers. The default is one for every two cores, which leaves the other
/// cores to the member's own threads.
fn workers() -> Result<usize> {
    let value = env::var_os(WORKERS_VARIABLE).unwrap_or_default();
    if value.is_empty() {
        let cores = available_parallelism().map_or(1, NonZero::get);
        return Ok(cores.div_ceil(2));
    }

    let number = value.to_str().and_then(|text| text.parse().ok());
    number.filter(|workers| (1..=WORKERS_MAX).contains(workers)).with_context(|| {
        format!(
            "{WORKERS_VARIABLE} is '{}'; use a number from 1 to {WORKERS_MAX}, or unset it",
            value.display()
        )
    })
}
