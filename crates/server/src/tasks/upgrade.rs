//! Holds the upgrade to cluster version 0.3 while the volume of a voter is too small for it.
//!
//! That version introduces the quota of stored data. A cluster that accepts writes must not begin
//! to reject them by itself, so only the operator may finalize such an upgrade. The log of 0.2
//! has no field for that quota, so the members ask each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{NodeId, Upgrade};
use tokio::time::timeout;

use crate::member::LocalMember;

/// The peer call that asks whether the volume is too small. A member confirms it by an echo.
pub(crate) const SMALL_VOLUME_CALL: Bytes = Bytes::from_static(b"\0small volume");

/// Runs until the cluster has version 0.3, or until the node stops.
pub(crate) async fn run(member: Arc<LocalMember>) {
    // A voter stays in this set while it does not answer, so a lost call finalizes nothing.
    let mut small = BTreeSet::new();

    while !member.data.quota.has_value_files() {
        let Ok(members) = member.node.members().await else { return };
        let voters = members.iter().filter(|info| info.is_voter).map(|info| info.id);

        let mut found = BTreeSet::new();
        for id in voters {
            if has_small_volume(&member, id).await.unwrap_or(small.contains(&id)) {
                found.insert(id);
            }
        }

        if found != small {
            small = found;
            member.node.hold_upgrade(!small.is_empty());
            log_change(&member, &small);
        }
        member.lease_timers.until_idle_check().await;
    }

    member.node.hold_upgrade(false);
}

/// Answers [`SMALL_VOLUME_CALL`].
pub(crate) fn answer(member: &LocalMember) -> Bytes {
    if member.future_volume_bytes().is_some() { SMALL_VOLUME_CALL } else { Bytes::new() }
}

/// Returns whether the volume of the member with this `id` is too small, if that is known.
async fn has_small_volume(member: &LocalMember, id: u64) -> Option<bool> {
    if id == member.identity.id {
        return Some(member.future_volume_bytes().is_some());
    }

    // Until then, the peer may run 0.2.0, which does not know the call.
    let Upgrade::Ready { .. } = member.node.upgrade() else { return None };
    let call = member.node.call(id, SMALL_VOLUME_CALL);
    let answer = timeout(member.settings.election_timeout, call).await.ok()?.ok()?;
    Some(answer == SMALL_VOLUME_CALL)
}

fn log_change(member: &LocalMember, small: &BTreeSet<u64>) {
    if small.is_empty() {
        tracing::info!("the volumes are now large enough for the upgrade");
        return;
    }

    let names: Vec<_> = small.iter().map(|id| member.data.names.of(NodeId::new(*id))).collect();
    tracing::warn!(
        members = names.join(", "),
        "the upgrade is not finalized by itself, because these members would then reject new \
         data; enlarge their volumes or delete data. Their status has the size that they need"
    );
}
