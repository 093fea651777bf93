//! Monitoring that was set up for etcd: metric names, probes, alert rules and the dashboard.

mod alerts;
mod beside_etcd;
mod slow_requests;

use quorate_harness::Cluster;

/// Starts a cluster with additional flags.
fn start(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        member.flags.extend(flags.iter().map(ToString::to_string));
    }
    cluster.start_all();
    cluster
}
