//! The Rust client and the command line with TLS and users.

mod commands;
mod library;

use quorate_harness::Cluster;

/// Starts members with mutual TLS and cheap password hashes.
fn start(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new_tls(count);
    for member in &mut cluster.members {
        member.flags.extend(["--bcrypt-cost=4"].iter().chain(flags).map(|it| it.to_string()));
    }
    cluster.start_all();
    cluster
}
