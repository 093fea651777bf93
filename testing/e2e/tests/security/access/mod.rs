//! The tests of permissions that need TLS, files, the command line or a process's memory.

mod audit;
mod certificates;
mod inspect;
mod memory;
mod outage;

use quorate_harness::clients::caller::Caller;
use quorate_harness::{Cluster, tenants};

/// A cluster with the [`tenants`], and callers at its first member.
struct World {
    cluster: Cluster,
    nobody: Caller,
    root: Caller,
    alice: Caller,
}

impl World {
    async fn start() -> Self {
        Self::start_with(Cluster::new(1), &[]).await
    }

    async fn start_with(mut cluster: Cluster, flags: &[&str]) -> Self {
        for member in &mut cluster.members {
            member.flags.extend(flags.iter().chain(&["--bcrypt-cost=4"]).map(|&it| it.to_owned()));
        }
        cluster.start_all();

        let nobody = Caller::new(cluster.members[0].channel());
        tenants::create(&nobody).await;
        let root = nobody.login("root").await;
        let alice = nobody.login("alice").await;
        Self { cluster, nobody, root, alice }
    }
}
