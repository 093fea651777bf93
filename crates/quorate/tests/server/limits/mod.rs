//! The quota, its alarms, and the shares of clients (`docs/reference/limits.md#quota`).

mod admission;
mod alarms;
mod capacity;
mod responses;
mod streams;
mod watchers;

use quorate_harness::wait_for;
use quorate_servers::{Cluster, logs};

/// Waits until all members have published their URLs. They then have no proposal of their own.
async fn wait_until_published(cluster: &Cluster) {
    let count = || logs::text().matches("published").count();
    let look = async || (cluster.members.len() <= count()).then_some(());
    wait_for("all members have published their URLs", look).await;
}
