//! The thread of the metrics URLs, on which probes never wait behind clients.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

const THREAD_NAME: &str = "quorate-probes";

/// A runtime with one thread, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct ProbeThread {
    pub(super) handle: Handle,
    /// The runtime, until the drop takes it.
    runtime: Option<Runtime>,
}

impl ProbeThread {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name(THREAD_NAME).enable_all();

        let runtime = builder.build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for ProbeThread {
    fn drop(&mut self) {
        // A plain drop would block, which tokio forbids within another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
