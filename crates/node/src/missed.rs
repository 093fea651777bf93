//! Whether the other members serve, and count a member whose log is damaged as a member still.
//!
//! **Invariant.** A yes is the word of a leader that a quorum of the others has confirmed.

use std::thread;
use std::time::Duration;

use quorate_raft::NodeId;
use tokio::time::{Instant, sleep};

use crate::config::{NodeConfig, Timing};
use crate::transport::{Timeouts, members};

const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The check whether a member with a damaged log may rejoin the cluster.
///
/// **Invariant.** A positive result comes from a leader that a quorum of the other members has
/// confirmed.
pub(crate) struct RejoinCheck {
    member: NodeId,
    urls: Vec<String>,
    timing: Timing,
}

impl RejoinCheck {
    /// Creates a check that contacts the configured peers.
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let urls = config.peers.iter().flat_map(|peer| peer.urls.clone());
        let urls = urls.filter(|url| !config.urls.contains(url)).collect();
        Self { member: config.member, urls, timing: config.timing }
    }

    /// Returns whether `cluster` is available and still lists this member. `reason` describes the
    /// damage, for the log message. Blocks the calling thread.
    pub(crate) fn may_rejoin(&self, cluster: u64, reason: &str) -> bool {
        if self.urls.is_empty() {
            return false;
        }
        tracing::warn!("{reason}; asking the other members whether this member may rejoin");
        // Use a new thread, because the calling thread may already be inside a runtime.
        let ask = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.is_ok_and(|runtime| runtime.block_on(self.ask(cluster)))
        };
        thread::scope(|scope| scope.spawn(ask).join().unwrap_or(false))
    }

    async fn ask(&self, cluster: u64) -> bool {
        let timeouts = Timeouts { silence_max: self.timing.election_timeout_max };
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        loop {
            for url in &self.urls {
                if let Ok((founded, members)) = members::list(url, timeouts).await
                    && members.cluster(founded) == cluster
                {
                    let mut members = members.membership.members();
                    return members.any(|id| id.value() == self.member.value());
                }
            }
            if ends_at <= Instant::now() {
                return false;
            }
            sleep(JOIN_RETRY_INTERVAL).await;
        }
    }
}
