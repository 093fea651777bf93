//! Holds the upgrade to cluster version 0.3 while the volume of a voter is too small for it.
//!
//! That version introduces the quota of stored data. A cluster that accepts writes must not begin
//! to reject them by itself, so only the operator may finalize such an upgrade. The log of 0.2
//! has no field for that quota, so the members ask each other.
//!
//! The node starts with [`UpgradeHold::Pending`], and returns to it while any voter's answer is
//! missing. Even a delay that has ended therefore finalizes nothing before this check.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{NodeId, Upgrade, UpgradeHold};
use tokio::time::timeout;

use crate::member::LocalMember;

/// The peer call that asks whether the volume is too small. A member confirms it by an echo.
pub(crate) const SMALL_VOLUME_CALL: Bytes = Bytes::from_static(b"\0small volume");

/// The result of asking all voters once.
#[derive(Debug, Default)]
struct Survey {
    /// The voters whose last answer was that their volume is too small.
    small: BTreeSet<u64>,
    /// True if all voters have answered this time.
    is_complete: bool,
}

impl Survey {
    /// Combines the voters' answers. If one is missing, that of this earlier survey remains valid.
    fn next(&self, answers: &[(u64, Option<bool>)]) -> Self {
        let small = answers
            .iter()
            .filter(|(id, is_small)| is_small.unwrap_or(self.small.contains(id)))
            .map(|(id, _)| *id)
            .collect();

        // A member that has no data yet knows no voters.
        let is_complete = !answers.is_empty() && answers.iter().all(|(_, answer)| answer.is_some());
        Self { small, is_complete }
    }

    fn hold(&self) -> UpgradeHold {
        if !self.small.is_empty() {
            UpgradeHold::Held
        } else if self.is_complete {
            UpgradeHold::Released
        } else {
            UpgradeHold::Pending
        }
    }
}

/// Runs until the cluster has version 0.3, or until the node stops.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let mut last = Survey::default();

    while !member.data.quota.has_value_files() {
        let Ok(members) = member.node.members().await else { return };

        let mut answers = Vec::new();
        for voter in members.iter().filter(|info| info.is_voter) {
            answers.push((voter.id, has_small_volume(&member, voter.id).await));
        }

        let survey = last.next(&answers);
        if survey.hold() != last.hold() {
            member.node.hold_upgrade(survey.hold());
        }
        if survey.small != last.small {
            log_change(&member, &survey.small);
        }

        last = survey;
        member.lease_timers.until_idle_check().await;
    }

    member.node.hold_upgrade(UpgradeHold::Released);
}

/// Answers [`SMALL_VOLUME_CALL`], if this member knows the answer.
pub(crate) fn answer(member: &LocalMember) -> Option<Bytes> {
    let is_small = is_own_volume_small(member)?;
    Some(if is_small { SMALL_VOLUME_CALL } else { Bytes::new() })
}

/// Returns `None` until the member has caught up, because any volume fits its incomplete data.
fn is_own_volume_small(member: &LocalMember) -> Option<bool> {
    member.lifecycle.has_caught_up().then(|| member.future_volume_bytes().is_some())
}

/// Returns whether the volume of the member with this `id` is too small, if that is known.
async fn has_small_volume(member: &LocalMember, id: u64) -> Option<bool> {
    if id == member.identity.id {
        return is_own_volume_small(member);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_without_an_answer_holds_the_finalization() {
        let first = Survey::default();
        assert_eq!(first.next(&[]).hold(), UpgradeHold::Pending);
        assert_eq!(first.next(&[(1, Some(false)), (2, None)]).hold(), UpgradeHold::Pending);

        let small = first.next(&[(1, Some(false)), (2, Some(true))]);
        assert_eq!(small.next(&[(1, Some(false)), (2, None)]).hold(), UpgradeHold::Held);

        let large = small.next(&[(1, Some(false)), (2, Some(false))]);
        assert_eq!(large.hold(), UpgradeHold::Released);
        assert_eq!(large.next(&[(1, Some(false)), (2, None)]).hold(), UpgradeHold::Pending);
    }
}
