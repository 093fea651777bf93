//! Rejoining the cluster after the log was damaged.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use quorate_raft::NodeId;
use quorate_replica::Members;
use tokio::time::{Instant, sleep};

use crate::config::NodeConfig;
use crate::transport::{Dialer, members};

/// The time for which the check retries. The peers may still be starting.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);
const REJOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The check whether a member with a damaged log may rejoin the cluster.
///
/// **Invariant.** The member may rejoin only if a linearizable read of the member list includes it.
/// That read needs a leader and a quorum of the other members.
pub(super) struct RejoinCheck {
    member: NodeId,
    dialer: Dialer,
    urls: BTreeSet<String>,
}

impl RejoinCheck {
    /// Creates a check that contacts the configured peers.
    pub(super) fn of(config: &NodeConfig) -> Self {
        Self { member: config.member, dialer: config.dialer(), urls: config.contact_urls() }
    }

    /// Returns the members if `cluster` is available and still lists this member. `reason`
    /// describes the damage, for the log message. Blocks the calling thread.
    pub(super) fn run(&self, cluster: u64, reason: &str) -> Option<Members> {
        if self.urls.is_empty() {
            return None;
        }
        tracing::warn!("{reason}; asking the other members whether this member may rejoin");

        // Use a new thread, because the calling thread may already be inside a runtime.
        let fetch = || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
            runtime.block_on(self.fetch_members(cluster))
        };
        let members = thread::scope(|scope| scope.spawn(fetch).join().unwrap_or(None))?;

        let is_listed = members.membership.members().any(|id| id.value() == self.member.value());
        is_listed.then_some(members)
    }

    /// Returns the first member list of `cluster` that a peer sends within [`REJOIN_TIMEOUT`].
    async fn fetch_members(&self, cluster: u64) -> Option<Members> {
        let ends_at = Instant::now() + REJOIN_TIMEOUT;
        loop {
            for url in &self.urls {
                if let Ok(listed) = members::list(&self.dialer, None, url).await
                    && listed.cluster() == cluster
                {
                    return Some(listed.members);
                }
            }

            if ends_at <= Instant::now() {
                return None;
            }
            sleep(REJOIN_RETRY_INTERVAL).await;
        }
    }
}
