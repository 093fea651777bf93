//! The guard that stops a member, and the wait for a member that it has stopped.
//!
//! Dropping a handle cannot wait for the member's thread, which still holds the data directory and
//! the port. The next start that needs either of them waits instead.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::NodeConfig;
use crate::driver::inbox::{Event, Inbox};
use crate::error::Halted;
use crate::platform::Platform;

/// The members of this process that have no handle any more, and may still be stopping.
static ABANDONED: Mutex<Vec<Claim>> = Mutex::new(Vec::new());

/// The guard that keeps a member running. It exists before the member's thread does, so that a
/// cancelled start stops the member too.
pub(super) struct Lifeline {
    inbox: Arc<Inbox>,
    /// The member's resources, unless its disk and its network are in memory.
    claim: Option<Claim>,
}

/// The resources that a member holds until its thread ends.
#[derive(Clone)]
struct Claim {
    data_dir: PathBuf,
    urls: Vec<String>,
    /// The channel that closes when the thread ends.
    halted: watch::Receiver<Option<Halted>>,
}

impl Lifeline {
    pub(super) fn new(
        config: &NodeConfig,
        inbox: Arc<Inbox>,
        halted: watch::Receiver<Option<Halted>>,
    ) -> Self {
        let claim = matches!(config.platform, Platform::Real).then(|| Claim {
            data_dir: absolute(&config.data_dir),
            urls: config.settings.urls.clone(),
            halted,
        });
        Self { inbox, claim }
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        self.inbox.push(Event::Stop);

        let mut abandoned = ABANDONED.lock();
        abandoned.extend(self.claim.take());
        abandoned.retain(|claim| claim.halted.has_changed().is_ok());
    }
}

/// Waits for the end of each abandoned member that has the directory or a URL of `config`.
pub(crate) async fn wait_for_predecessors(config: &NodeConfig) {
    let data_dir = absolute(&config.data_dir);
    let is_in_the_way = |claim: &&Claim| {
        claim.data_dir == data_dir
            || claim.urls.iter().any(|url| config.settings.urls.contains(url))
    };
    let predecessors: Vec<_> = ABANDONED.lock().iter().filter(is_in_the_way).cloned().collect();

    for mut predecessor in predecessors {
        while predecessor.halted.changed().await.is_ok() {}
    }
}

fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
