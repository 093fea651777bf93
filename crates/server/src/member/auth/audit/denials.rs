//! The explanation of a denial, for the user who was denied.
//!
//! **Invariant:** it quotes only the user's own request. So it names no key of a lease.

use quorate_auth::Access;
use quorate_proto::etcdserverpb::TxnRequest;

use super::Text;
use crate::common::NO_END;

/// The number of a transaction's parts that are checked again to find the denied one.
const PARTS_MAX: usize = 16;

/// Returns the rights for each of the first parts of a transaction. Other requests have no parts.
pub(in crate::member::auth) fn parts_of(access: Access<'_>) -> Vec<Access<'_>> {
    if let Access::Txn(txn) = access {
        return parts_of_txn(txn).take(PARTS_MAX).collect();
    }
    let Access::Transact(request) = access else { return Vec::new() };

    let acks = request.acks.iter().map(|ack| Access::TakeFromTopic(&ack.topic));
    let appends = request.appends.iter().map(|append| Access::WriteTopic(&append.topic));
    let keys = request.txn.iter().flat_map(parts_of_txn);
    acks.chain(appends).chain(keys).take(PARTS_MAX).collect()
}

fn parts_of_txn(txn: &TxnRequest) -> impl Iterator<Item = Access<'_>> {
    let reads = txn.compare.iter().map(|compare| Access::Read(&compare.key, &compare.range_end));
    reads.chain(txn.success.iter().chain(&txn.failure).map(Access::of_operation))
}

/// Names the user, the permission that it lacks, and the keys or the topic.
pub(in crate::member::auth) fn explain_denial(
    user: &str,
    exists: bool,
    access: Access<'_>,
) -> String {
    let user = Text::of(user);
    if !exists {
        return format!("there is no user '{user}'");
    }

    let topic = |permission: &str, topic: &str| {
        format!("the permission to {permission} the topic '{}'", Text::of(topic))
    };
    let lacking = match access {
        Access::Read(key, end) => on_keys("read", key, end),
        Access::Write(key, end) => on_keys("write", key, end),
        Access::ReadWrite(key) => on_keys("read and write", key, &[]),
        Access::Put(put) => {
            let others = if put.lease == 0 { "" } else { ", or another key of its lease" };
            on_keys(write_or_both(put.prev_kv), &put.key, &[]) + others
        }
        Access::DeleteRange(range) => {
            on_keys(write_or_both(range.prev_kv), &range.key, &range.range_end)
        }
        Access::Txn(_) | Access::Transact(_) => {
            "a permission for a comparison or an operation of the transaction".to_owned()
        }
        Access::ReadLeases(_) => "the permission to read all keys of a lease".to_owned(),
        Access::WriteLease(id) => format!("the permission to write all keys of the lease {id:x}"),
        Access::ReadTopic(name) => topic("read", name),
        Access::WriteTopic(name) => topic("write", name),
        Access::TakeFromTopic(name) => topic("read and write", name),
        Access::Public
        | Access::AnyUser
        | Access::Admin
        | Access::UserGet(_)
        | Access::RoleGet(_) => "the role root".to_owned(),
    };

    format!("the user '{user}' lacks {lacking}")
}

/// Returns the permissions of a write, which also reads if it returns the previous values.
const fn write_or_both(returns_previous: bool) -> &'static str {
    if returns_previous { "read and write" } else { "write" }
}

fn on_keys(permission: &str, key: &[u8], end: &[u8]) -> String {
    let start = Text::of(key);
    let keys = if end.is_empty() {
        format!("the key '{start}'")
    } else if end == NO_END {
        format!("all keys from '{start}'")
    } else {
        format!("all keys from '{start}' to before '{}'", Text::of(end))
    };

    format!("the permission to {permission} {keys}")
}
