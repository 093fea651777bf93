//! The users, roles and data of the tests of access control.

use serde_json::json;

use crate::clients::caller::{Caller, PASSWORD};

/// The error for a user who lacks a permission.
pub const DENIED: &str = "etcdserver: permission denied";
/// The error for a caller without credentials.
pub const ANONYMOUS: &str = "etcdserver: user name is empty";
/// The error for an unknown or expired token.
pub const BAD_TOKEN: &str = "etcdserver: invalid auth token";

/// The tenant that alice may use: the name of its prefix and its topic, and its lease.
pub const SHOP: (&str, i64) = ("shop", 1);
/// The tenant that only root may use.
pub const BANK: (&str, i64) = ("bank", 2);

/// Creates the tenants, and enables users. Alice may use the shop, read `read/` and write `write/`.
pub async fn create(nobody: &Caller) {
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
}

/// Removes alice's permission for the keys of the shop.
pub async fn close_shop(root: &Caller) {
    let range = json!({"role": "shop", "key": "shop/", "range_end": "shop0"});
    root.ok("RoleRevokePermission", range).await;
}
