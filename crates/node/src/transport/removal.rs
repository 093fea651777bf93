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
             this member if it is not listed. If it is listed, its data directory was replaced; \
             check its mounts"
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

    // The local log may already hold the joint configuration that removes this member. In that case
    // ask only the incoming voters, because they know whether the change was completed.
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
    use crate::handle::RawNode;
    use crate::membership::MemberMetadata;
    use crate::transport::event_queue;
    use crate::transport::tests::take_queued;

    /// The member that checks its removal.
    const ME: NodeId = NodeId::new(9);
    /// A running voter, whose member list lacks [`ME`].
    const WITNESS: NodeId = NodeId::new(1);
    /// A voter that does not reply.
    const SILENT: NodeId = NodeId::new(2);

    /// The member [`WITNESS`], which is the only member of its cluster.
    struct Witness {
        node: RawNode<EmptyMachine>,
        url: String,
        _dir: tempfile::TempDir,
    }

    impl Witness {
        async fn start() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();

            let builder = NodeBuilder::new(WITNESS.value(), dir.path()).listener(listener);
            let builder = builder.members([(WITNESS.value(), &address)]);
            let node = builder.start_machine(EmptyMachine).await.unwrap();
            node.linearize().await.unwrap();

            Self { node, url: format!("http://{address}"), _dir: dir }
        }

        /// Runs the check of [`ME`], which belongs to `cluster` and has `membership` in its log.
        /// Then stops the witness, and returns whether the removal was confirmed.
        async fn confirms_removal(self, cluster: u64, membership: Membership) -> bool {
            let context = |url: &str| {
                MemberMetadata { urls: vec![url.to_owned()], auto_promote: false }.encode()
            };
            let contexts = [(WITNESS, context(&self.url)), (SILENT, context("http://127.0.0.1:1"))];
            let known = Members { contexts: contexts.into(), ..membership.into() };

            let (sink, mut events) = event_queue();
            check(LocalIdentity::for_test(cluster, ME), known, sink).await;
            self.node.stop().await;

            matches!(take_queued(&mut events)[..], [PeerEvent::Removed(Halted::Removed)])
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_quorum_confirms_a_removal() {
        let witness = Witness::start().await;
        let cluster = witness.node.cluster();

        let is_confirmed =
            witness.confirms_removal(cluster, Membership::of_voters([WITNESS])).await;

        assert!(is_confirmed);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_of_several_voters_cannot_confirm_a_removal() {
        for voters in [vec![WITNESS, SILENT, ME], vec![WITNESS, ME]] {
            let witness = Witness::start().await;
            let cluster = witness.node.cluster();
            let membership = Membership::of_voters(voters.clone());

            let is_confirmed = witness.confirms_removal(cluster, membership).await;

            assert!(!is_confirmed, "{voters:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_of_another_cluster_cannot_confirm_a_removal() {
        let witness = Witness::start().await;
        let other_cluster = witness.node.cluster() + 1;
        let membership = Membership::of_voters([WITNESS]);

        let is_confirmed = witness.confirms_removal(other_cluster, membership).await;

        assert!(!is_confirmed);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_incoming_voters_suffice_if_the_own_log_has_the_removal() {
        let witness = Witness::start().await;
        let cluster = witness.node.cluster();
        let outgoing = BTreeSet::from([WITNESS, ME]);
        let leaving = Membership { outgoing, ..Membership::of_voters([WITNESS]) };

        let is_confirmed = witness.confirms_removal(cluster, leaving).await;

        assert!(is_confirmed);
    }
}
