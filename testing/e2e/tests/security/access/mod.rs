//! The enforcement of permissions (`docs/operating/users.md`).

mod advisories;
mod audit;
mod certificates;
mod inspect;
mod memory;
mod outage;
mod revocation;
mod sweep;
mod wire;

use quorate_cluster::Cluster;
use serde_json::json;

use self::wire::Caller;

const DENIED: &str = "etcdserver: permission denied";
const ANONYMOUS: &str = "etcdserver: user name is empty";
const BAD_TOKEN: &str = "etcdserver: invalid auth token";

const PASSWORD: &str = "correct-horse-battery";

/// The two tenants, each with a prefix, a topic and this lease.
const SHOP: (&str, i64) = ("shop", 1);
const BANK: (&str, i64) = ("bank", 2);

/// A cluster in which alice may use the shop, read `read/` and write `write/`.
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
        for (name, lease) in [SHOP, BANK] {
            nobody.ok("LeaseGrant", json!({"ID": lease, "TTL": 600})).await;
            nobody.ok("Put", json!({"key": format!("{name}/k"), "lease": lease})).await;
            nobody.ok("CreateTopic", json!({"topic": name})).await;
        }
        for (user, role) in [("root", "root"), ("alice", "shop")] {
            nobody.ok("RoleAdd", json!({"name": role})).await;
            nobody.ok("UserAdd", json!({"name": user, "password": PASSWORD})).await;
            nobody.ok("UserGrantRole", json!({"user": user, "role": role})).await;
        }
        for (kind, key, end) in [
            (0, "read/", "read0"),
            (1, "write/", "write0"),
            (2, "shop/", "shop0"),
            (2, "/quorate/topics/shop", ""),
        ] {
            let perm = json!({"permType": kind, "key": key, "range_end": end});
            nobody.ok("RoleGrantPermission", json!({"name": "shop", "perm": perm})).await;
        }
        nobody.ok("AuthEnable", json!({})).await;
        let (root, alice) = (nobody.login("root").await, nobody.login("alice").await);
        Self { cluster, nobody, root, alice }
    }

    /// Removes alice's permission for the keys of the shop.
    async fn close_shop(&self) {
        let range = json!({"role": "shop", "key": "shop/", "range_end": "shop0"});
        self.root.ok("RoleRevokePermission", range).await;
    }
}
