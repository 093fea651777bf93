//! Logins, and the enforcement of permissions (`docs/reference/permissions.md`).

mod advisories;
mod inspect;
mod large;
mod login;
mod outage;
mod revocation;
mod status;
mod sweep;

use quorate_cluster::clients::caller::Caller;
use quorate_cluster::tenants;

use crate::cluster::Cluster;

/// A cluster with the [`tenants`], and callers at its first member.
struct World {
    cluster: Cluster,
    nobody: Caller,
    root: Caller,
    alice: Caller,
}

impl World {
    async fn start() -> Self {
        Self::of(Cluster::start(1).await).await
    }

    async fn of(cluster: Cluster) -> Self {
        let nobody = Caller::new(cluster.members[0].channel());
        tenants::create(&nobody).await;
        let root = nobody.login("root").await;
        let alice = nobody.login("alice").await;
        Self { cluster, nobody, root, alice }
    }
}
