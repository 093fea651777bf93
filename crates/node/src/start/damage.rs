//! The check whether the cluster works without a member whose log is damaged.
//!
//! **Invariant.** The check passes only if a linearizable read of the member list includes this
//! member. That read needs a leader and a quorum of the other members, because this one is down.

use quorate_replica::Members;
use tokio::time::{Instant, sleep};

use super::join::{JOIN_RETRY_INTERVAL, JOIN_TIMEOUT};
use crate::config::NodeConfig;
use crate::driver::Damage;
use crate::transport::members;

/// The result of the check.
#[derive(Debug)]
pub(super) enum Quorum {
    /// The other members have a quorum, and list this member among these.
    Serving(Box<Members>),
    /// The cluster has not answered, or no longer lists this member.
    Missing,
}

impl Quorum {
    pub(super) const fn is_serving(&self) -> bool {
        matches!(self, Self::Serving(_))
    }
}

/// Asks the other members whether they have a quorum, and still list this member.
pub(super) async fn find_quorum(config: &NodeConfig, damage: &Damage) -> Quorum {
    if config.contact_urls().is_empty() {
        return Quorum::Missing;
    }
    tracing::warn!("{}; asking the other members whether this member may rejoin", damage.reason);

    let Some(members) = fetch_members(config, damage.cluster).await else { return Quorum::Missing };
    let is_listed = members.membership.members().any(|id| id.value() == config.member.value());
    if is_listed { Quorum::Serving(Box::new(members)) } else { Quorum::Missing }
}

/// Returns the first member list of `cluster` that a peer sends within [`JOIN_TIMEOUT`].
async fn fetch_members(config: &NodeConfig, cluster: u64) -> Option<Members> {
    let dialer = config.dialer();
    let urls = config.contact_urls();

    let ends_at = Instant::now() + JOIN_TIMEOUT;
    loop {
        for url in &urls {
            if let Ok(listed) = members::list(&dialer, None, url).await
                && listed.cluster() == cluster
            {
                return Some(listed.members);
            }
        }

        if ends_at <= Instant::now() {
            return None;
        }
        sleep(JOIN_RETRY_INTERVAL).await;
    }
}
