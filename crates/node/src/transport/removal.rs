//! Verifying a peer's claim that this member was removed or replaced.
//!
//! **Invariant.** A quorum of the voters in the member's own log must confirm the removal. The
//! member requests the member list from each voter, which serves it as a linearizable read. The
//! claim of a single peer therefore cannot stop a member.

use std::collections::BTreeMap;

use quorate_raft::{Membership, NodeId};
use quorate_replica::Members;
use tokio::task::JoinSet;

use super::event::{PeerEvent, SharedSink};
use super::{LocalIdentity, members};
use crate::error::Halted;
use crate::membership::urls;

/// Asks the voters in `known`, the membership in the local log, whether this member was removed.
/// If a quorum confirms that, pushes [`PeerEvent::Removed`]. If any voter lists a newer data
/// directory of this member, the reason is [`Halted::Replaced`].
pub(crate) async fn check(local: LocalIdentity, known: Members, sink: SharedSink) {
    let voters = voters_to_ask(known.membership, local.member);

    let mut requests = JoinSet::new();
    for voter in voters.members().filter(|voter| *voter != local.member) {
        let urls = known.contexts.get(&voter).map(urls).unwrap_or_default();
        requests.spawn(ask(local.clone(), voter, urls));
    }

    // A voter that does not answer, or that still lists this member, confirms nothing.
    let mut reasons = BTreeMap::new();
    while let Some(answer) = requests.join_next().await {
        if let Ok(Some(Confirmation { voter, reason })) = answer {
            reasons.insert(voter, reason);
        }
    }

    if !voters.is_quorum(|voter| reasons.contains_key(&voter)) {
        tracing::error!(
            "a peer reports that this member was removed from the cluster, but no quorum confirms \
             it, so the member keeps running. Check the member list at another member, and stop \
             this member if it is not listed"
        );
        return;
    }

    let is_replaced = reasons.values().any(|reason| *reason == Halted::Replaced);
    let reason = if is_replaced { Halted::Replaced } else { Halted::Removed };
    sink.push(PeerEvent::Removed(reason));
}

/// Returns the voters whose quorum can confirm the removal of `member`.
fn voters_to_ask(membership: Membership, member: NodeId) -> Membership {
    let Membership { incoming, mut outgoing, .. } = membership;

    // The local log may already hold the joint configuration that removes this member. The
    // incoming voters then know the outcome, so ask only them.
    if !incoming.contains(&member) {
        outgoing.clear();
    }
    Membership { incoming, outgoing, ..Membership::default() }
}

/// A voter whose member list lacks this member.
struct Confirmation {
    voter: NodeId,
    reason: Halted,
}

/// Fetches the member list from `voter`. Returns `None` if that fails, or if the list still has
/// this member.
async fn ask(local: LocalIdentity, voter: NodeId, urls: Vec<String>) -> Option<Confirmation> {
    let listed = members::list_at(&local, voter, &urls).await.ok()?;
    let reason = Halted::of_member(local.member, &listed.membership)?;
    Some(Confirmation { voter, reason })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;
    use crate::NodeBuilder;
    use crate::driver::EmptyMachine;
    use crate::membership::MemberMetadata;
    use crate::transport::event_queue;
    use crate::transport::tests::take_queued;

    const ME: NodeId = NodeId::new(9);

    /// Returns whether member 9, with this membership in its log, stops when only member 1 replies.
    async fn stops(membership: Membership, cluster: u64, url: &str) -> bool {
        let local = LocalIdentity::for_test(cluster, ME);
        let context = |urls| MemberMetadata { urls, auto_promote: false }.encode();
        let contexts = [(1, vec![url.to_owned()]), (2, vec!["http://127.0.0.1:1".to_owned()])];
        let contexts = contexts.map(|(id, urls)| (NodeId::new(id), context(urls))).into();
        let members = Members { contexts, ..membership.into() };

        let (sink, mut events) = event_queue();
        check(local, members, sink).await;
        matches!(take_queued(&mut events)[..], [PeerEvent::Removed(Halted::Removed)])
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_peer_cannot_confirm_a_removal() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = NodeBuilder::new(1, dir.path()).members([(1, address.clone())]);
        let node = node.listener(listener).start_machine(EmptyMachine).await.unwrap();
        node.linearize().await.unwrap();

        let cluster = node.cluster();
        let url = format!("http://{address}");
        let voters = |ids: &[u64]| ids.iter().copied().map(NodeId::new).collect::<BTreeSet<_>>();
        let of = |ids: &[u64]| Membership::of_voters(voters(ids));

        assert!(!stops(of(&[1, 2, 9]), cluster, &url).await, "member 2 does not reply");
        assert!(!stops(of(&[1, 9]), cluster, &url).await, "1 of 2 voters is not a quorum");
        assert!(stops(of(&[1]), cluster, &url).await);
        assert!(!stops(of(&[1]), cluster + 1, &url).await, "that is another cluster");

        let leaving = Membership { outgoing: voters(&[1, 9]), ..of(&[1]) };
        assert!(stops(leaving, cluster, &url).await, "its own log has the removal");

        node.stop().await;
    }
}
