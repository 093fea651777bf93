//! Verifying a peer's claim that this member was removed or replaced.
//!
//! **Invariant.** A quorum of the voters in the member's own log must confirm the removal. The
//! member requests the member list from each voter, which serves it as a linearizable read. The
//! claim of a single peer therefore cannot stop a member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Membership, NodeId};
use quorate_replica::Members;
use tokio::task::JoinSet;

use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::error::Halted;
use crate::membership::MemberMetadata;
use crate::transport::{LocalIdentity, Timeouts, members};

/// A request to the voters to confirm the removal.
pub(crate) struct RemovalCheck {
    local: LocalIdentity,
    /// The voters, of which a quorum must confirm the removal.
    voters: Membership,
    urls: BTreeMap<NodeId, Vec<String>>,
    timeouts: Timeouts,
}

impl RemovalCheck {
    /// Creates a check that contacts the voters in `members`, the membership in the local log.
    pub(crate) fn new(local: LocalIdentity, members: &Members, timeouts: Timeouts) -> Self {
        let Membership { incoming, outgoing, .. } = &members.membership;
        // The local log may already hold the joint configuration that removes this member. The
        // incoming voters then know the outcome, so ask only them.
        let is_leaving = !outgoing.is_empty() && !incoming.contains(&local.member);
        let outgoing = if is_leaving { BTreeSet::new() } else { outgoing.clone() };
        let voters = Membership { incoming: incoming.clone(), outgoing, ..Membership::default() };
        let urls = |context: &Bytes| MemberMetadata::decode(context).unwrap_or_default().urls;
        let urls = members.contexts.iter().map(|(id, context)| (*id, urls(context))).collect();
        Self { local, voters, urls, timeouts }
    }

    /// Sends the requests, and pushes [`Event::Removed`] if a quorum confirms the removal. If any
    /// voter lists a newer data directory of this member, the reason is [`Halted::Replaced`].
    pub(crate) async fn run<M: Machine>(self, inbox: Arc<Inbox<M>>) {
        let Self { local, voters, urls, timeouts } = self;
        let mut requests = JoinSet::new();
        for voter in voters.members().filter(|voter| *voter != local.member) {
            let (local, urls) = (local.clone(), urls.get(&voter).cloned().unwrap_or_default());
            requests
                .spawn(async move { (voter, stop_reason(&local, voter, &urls, timeouts).await) });
        }
        let mut agreed = BTreeMap::new();
        while let Some(answer) = requests.join_next().await {
            if let Ok((voter, Some(stop_reason))) = answer {
                agreed.insert(voter, stop_reason);
            }
        }
        if voters.is_quorum(|voter| agreed.contains_key(&voter)) {
            let is_replaced = agreed.values().any(|stop_reason| *stop_reason == Halted::Replaced);
            inbox.push(Event::Removed(if is_replaced {
                Halted::Replaced
            } else {
                Halted::Removed
            }));
        } else {
            tracing::error!(
                "a peer reports that this member was removed from the cluster, but no quorum \
                 confirms it, so the member keeps running. Check with 'quorate member list' at \
                 another member, and stop this member if it is not listed"
            );
        }
    }
}

/// Returns the reason why this member must stop, according to the peer at `urls`. Returns `None` if
/// the peer still lists this member or does not reply.
async fn stop_reason(
    local: &LocalIdentity,
    peer: NodeId,
    urls: &[String],
    timeouts: Timeouts,
) -> Option<Halted> {
    let members = members::list_at(local, peer, urls, timeouts).await.ok()?;
    Halted::of_member(local.member, &members.membership)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::Node;
    use crate::driver::EmptyMachine;

    const ME: NodeId = NodeId::new(9);

    /// Returns whether member 9, with this membership in its log, stops when only member 1 replies.
    async fn stops(membership: Membership, cluster: u64, url: &str) -> bool {
        let local = LocalIdentity::for_test(cluster, ME);
        let context = |urls| MemberMetadata { urls, auto_promote: false }.encode();
        let contexts = [(1, vec![url.to_owned()]), (2, vec!["http://127.0.0.1:1".to_owned()])];
        let contexts = contexts.map(|(id, urls)| (NodeId::new(id), context(urls))).into();
        let members = Members { contexts, ..membership.into() };
        let timeouts = Timeouts { silence_max: Duration::from_secs(5) };
        let inbox: Arc<Inbox<EmptyMachine>> = Arc::new(Inbox::new());
        RemovalCheck::new(local, &members, timeouts).run(inbox.clone()).await;
        let mut events = Vec::new();
        inbox.take(&mut events);
        matches!(events[..], [Event::Removed(Halted::Removed)])
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_peer_cannot_confirm_a_removal() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Node::builder(1, dir.path(), EmptyMachine).members([(1, address.clone())]);
        let node = node.listener(listener).start().await.unwrap();
        node.linearize().await.unwrap();
        let (cluster, url) = (node.cluster(), format!("http://{address}"));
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
