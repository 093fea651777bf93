//! Logins, and the enforcement of permissions (`docs/reference/configuration.md#permissions`).

mod advisories;
mod former_users;
mod inspect;
mod large;
mod login;
mod outage;
mod revocation;
mod status;
mod sweep;
mod topics;

use prost::Message as _;
use quorate_harness::clients::caller::Caller;
use quorate_harness::tenants;
use quorate_proto::authpb::permission::Type;
use quorate_proto::v1::{Message, PeekResponse};
use quorate_servers::Cluster;
use serde_json::json;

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

    /// Sets alice's permission for a topic.
    async fn permit(&self, kind: Type, topic: &str) {
        let perm = json!({"permType": i32::from(kind), "key": format!("/quorate/topics/{topic}")});
        self.root.ok("RoleGrantPermission", json!({"name": "shop", "perm": perm})).await;
    }

    /// Returns the first messages of a topic, in all states.
    async fn messages(&self, topic: &str) -> Vec<Message> {
        let peek = json!({"topic": topic, "all_states": true, "max": 100});
        PeekResponse::decode(self.root.ok("Peek", peek).await).unwrap().messages
    }
}
