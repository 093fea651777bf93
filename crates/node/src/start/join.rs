//! Joining a running cluster as a new member.
//!
//! **Invariant.** A new member starts with an empty log and a copy of the committed membership,
//! without itself. It learns of its own addition from the log.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use quorate_log::Identity;
use quorate_raft::{Membership, NodeId};
use quorate_replica::{Members, Survivor};
use tokio::time::{Instant, sleep, timeout};

use crate::config::NodeConfig;
use crate::error::JoinError;
use crate::membership::urls;
use crate::transport::Dialer;
use crate::transport::members::{self, MemberList};

/// The time for which a joining member retries. Its peers may still be starting, or may not know it
/// yet.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a member with data waits for the leader's answer. Its peers may be down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which a member looks for a cluster that need not exist.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The peers that a member can ask while it has no log that names them.
#[derive(Clone, Debug)]
pub struct Contacts {
    dialer: Dialer,
    pub(super) urls: BTreeSet<String>,
}

impl Contacts {
    /// Returns the peers and the contacts in `config`.
    #[must_use]
    pub fn of(config: &NodeConfig) -> Self {
        Self { dialer: config.dialer(), urls: config.contact_urls() }
    }

    /// Returns whether a cluster with a quorum lists this member. It asks once, and logs nothing.
    pub async fn is_listed(&self) -> bool {
        self.find_once().await.is_ok()
    }

    /// Works like [`Self::find`], but gives up sooner.
    pub(super) async fn search(&self) -> Result<Joined, JoinError> {
        let silence = || JoinError::Unreachable { reason: "the search has timed out".to_owned() };
        timeout(SEARCH_TIMEOUT, self.find()).await.map_err(|_| silence())?
    }

    /// Polls the member list until it has a member with one of this member's URLs.
    pub(super) async fn find(&self) -> Result<Joined, JoinError> {
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        let mut is_logged = false;

        loop {
            let error = match self.find_once().await {
                Ok(joined) => return Ok(joined),
                Err(error) => error,
            };
            if self.urls.is_empty() || ends_at <= Instant::now() {
                return Err(error);
            }

            if !is_logged {
                tracing::info!(reason = %error, "cannot join yet; retrying");
                is_logged = true;
            }
            sleep(JOIN_RETRY_INTERVAL).await;
        }
    }

    async fn find_once(&self) -> Result<Joined, JoinError> {
        let own_urls = &self.dialer.own_urls;
        let mut has_answer = false;
        let mut reason = "no other peer URL is configured".to_owned();

        // All peers are asked at once, because a host that has left would use up the time.
        let mut calls = FuturesUnordered::new();
        for url in &self.urls {
            calls.push(async move { (url, members::list(&self.dialer, None, url).await) });
        }

        while let Some((url, answer)) = calls.next().await {
            match answer {
                Ok(MemberList { founded, members }) => {
                    if let Some(member) = find_own(&members, own_urls) {
                        return Ok(Joined::begin(founded, member, members));
                    }
                    has_answer = true;
                }
                Err(status) => reason = format!("{url}: {}", status.message()),
            }
        }

        // If any peer has answered, the failures of the others are not the cause.
        if has_answer {
            Err(JoinError::Unknown { urls: own_urls.join(",") })
        } else {
            Err(JoinError::Unreachable { reason })
        }
    }

    /// Returns the URL of a leader that has added a new member with this member's URL, although
    /// the `stored` one was never removed from its cluster.
    pub(super) async fn find_replacement(&self, stored: Identity) -> Option<String> {
        // A match is returned as an error, because the first error ends the wait for the others.
        let mut calls = Vec::new();
        for url in &self.urls {
            calls.push(async move {
                match members::survey(&self.dialer, url).await {
                    Ok(peer) if is_replaced_at(stored, &peer, &self.dialer.own_urls) => Err(url),
                    Ok(_) | Err(_) => Ok(()),
                }
            });
        }

        timeout(SURVEY_TIMEOUT, try_join_all(calls)).await.ok()?.err().cloned()
    }
}

/// Returns whether `peer` leads another cluster, which waits for a new member at these URLs.
fn is_replaced_at(stored: Identity, peer: &Survivor, own: &[String]) -> bool {
    let members = &peer.members;
    let has_own_number = |id: &NodeId| id.value() == stored.member;

    // A follower may lag, so only the leader's list is used.
    let is_leader = peer.leader.is_some_and(|leader| leader.value() == peer.member.value());
    if !is_leader {
        return false;
    }

    // A voter at these URLs proves nothing, because voters are restored one at a time.
    let Some(listed) = find_own(members, own) else { return false };
    let is_new = !has_own_number(&listed) && members.membership.learners.contains(&listed);

    // A member that its own cluster has removed learns that from its peers.
    let is_own_cluster = members.cluster(peer.founded) == stored.cluster;
    let is_removed = is_own_cluster && members.removed.iter().any(has_own_number);

    is_new && !is_removed
}

/// The initial state of a member that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Joined {
    /// The cluster's id.
    pub(super) cluster: u64,
    /// This member's id.
    pub(super) member: NodeId,
    /// The other members at the time of joining.
    pub(super) members: Members,
}

impl Joined {
    /// Returns the initial state of `member`, which `members` lists.
    fn begin(cluster: u64, member: NodeId, mut members: Members) -> Self {
        let number = member.value();

        // Exclude this member. Otherwise, when it replays a membership entry from before its
        // addition, it would conclude that it was removed.
        let Membership { incoming, outgoing, learners, learners_next } = &mut members.membership;
        for ids in [incoming, outgoing, learners, learners_next] {
            ids.retain(|id| id.value() != number);
        }
        members.contexts.retain(|id, _| id.value() != number);

        Self { cluster, member: NodeId::new(number), members }
    }
}

/// Returns the member that has one of the `own` URLs.
fn find_own(members: &Members, own: &[String]) -> Option<NodeId> {
    let has_own_url = |context| urls(context).iter().any(|url| own.contains(url));
    let (&id, _) = members.contexts.iter().find(|&(_, context)| has_own_url(context))?;
    members.membership.is_member(id).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MemberMetadata;

    fn members() -> Members {
        let context =
            |url: &str| MemberMetadata { urls: vec![url.into()], auto_promote: true }.encode();
        let one = NodeId::new(1).in_directory(7);
        let two = NodeId::new(2);
        Members {
            contexts: [(one, context("http://h:1")), (two, context("http://h:2"))].into(),
            ..Membership { learners: [two].into(), ..Membership::of_voters([one]) }.into()
        }
    }

    /// Both a new learner and a voter that has lost its data directory exclude themselves from
    /// their initial membership.
    #[test]
    fn a_joining_member_excludes_itself() {
        for (url, number) in [("http://h:1", 1), ("http://h:2", 2)] {
            let own = find_own(&members(), &[url.to_owned()]).expect("it is a member");
            let joined = Joined::begin(7, own, members());
            assert_eq!((joined.cluster, joined.member), (7, NodeId::new(number)));
            assert!(joined.members.membership.members().all(|id| id.value() != number));
            assert_eq!(joined.members.contexts.len(), 1);
        }
        assert_eq!(find_own(&members(), &["http://h:3".to_owned()]), None);
    }

    #[test]
    fn only_the_new_member_of_another_cluster_prevents_a_start() {
        let one = NodeId::new(1);
        let members = Members { removed: vec![NodeId::new(3)], ..members() };
        let leader = Survivor {
            founded: 7,
            member: one,
            last: quorate_raft::EntryId::ZERO,
            members,
            is_forcing: false,
            leader: Some(one),
        };
        let is_refused = |peer: &Survivor, cluster, member, url: &str| {
            is_replaced_at(Identity { cluster, member, directory: 1 }, peer, &[url.into()])
        };

        assert!(is_refused(&leader, 8, 3, "http://h:2"), "it was founded with another list");
        assert!(is_refused(&leader, 7, 4, "http://h:2"), "it was restored with the same list");
        assert!(!is_refused(&leader, 7, 2, "http://h:2"), "this is the new member");
        assert!(!is_refused(&leader, 7, 3, "http://h:2"), "it was removed as usual");
        assert!(!is_refused(&leader, 8, 3, "http://h:1"), "voters are restored one at a time");

        let follower = Survivor { leader: Some(NodeId::new(5)), ..leader };
        assert!(!is_refused(&follower, 8, 3, "http://h:2"), "a follower may lag");
    }
}
