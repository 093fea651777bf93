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
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a member with data waits for the leader's answer. Its peers may be down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which a member looks for a cluster, if it can also start without one.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The peers that a member can ask while it has no log that names them.
#[derive(Clone, Debug)]
pub struct Contacts {
    dialer: Dialer,
    pub(super) urls: BTreeSet<String>,
    /// The URLs by which a cluster may know this member, in all spellings.
    own_urls: Vec<String>,
}

impl Contacts {
    /// Returns the peers and the contacts in `config`.
    #[must_use]
    pub fn of(config: &NodeConfig) -> Self {
        let own_urls = [&config.settings.urls[..], &config.settings.url_aliases[..]].concat();
        Self { dialer: config.dialer(), urls: config.contact_urls(), own_urls }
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
        let own_urls = &self.own_urls;
        let mut has_answer = false;
        let mut reason = "no other peer URL is configured".to_owned();

        // Ask all peers at once. Otherwise one unreachable host could use up the whole timeout.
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

        // If any peer has answered, report that this member is unknown. The failures of the other
        // peers are then not the reason why it cannot join.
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
                    Ok(peer) if is_replaced_at(stored, &peer, &self.own_urls) => Err(url),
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

    // Only a learner with another id is a replacement. A voter at these URLs proves nothing,
    // because an operator restores the voters one at a time.
    let Some(listed) = find_own(members, own) else { return false };
    let is_new = !has_own_number(&listed) && members.membership.learners.contains(&listed);

    // An ordinary removal is no replacement. The member starts, and its peers report the removal.
    let is_own_cluster = members.cluster(peer.founded) == stored.cluster;
    let is_removed = is_own_cluster && members.removed.iter().any(has_own_number);

    is_new && !is_removed
}

/// The initial state of a member that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Joined {
    /// The cluster's id.
    pub(super) cluster: u64,
    /// This member's id.
    pub(super) member: NodeId,
    /// This member's peer URLs, as the cluster lists them.
    pub(super) urls: Vec<String>,
    /// The other members at the time of joining.
    pub(super) members: Members,
}

impl Joined {
    /// Returns the initial state of `member`, which `members` lists.
    fn begin(cluster: u64, member: NodeId, mut members: Members) -> Self {
        let number = member.value();
        let urls = members.contexts.get(&member).map(urls).unwrap_or_default();

        // Exclude this member. Otherwise, when it replays a membership entry from before its
        // addition, it would conclude that it was removed.
        let Membership { incoming, outgoing, learners, learners_next } = &mut members.membership;
        for ids in [incoming, outgoing, learners, learners_next] {
            ids.retain(|id| id.value() != number);
        }
        members.contexts.retain(|id, _| id.value() != number);

        Self { cluster, member: NodeId::new(number), urls, members }
    }

    /// Returns whether the cluster has removed the member that `owner` identifies.
    pub(super) fn has_removed(&self, owner: Identity) -> bool {
        self.members.removed.iter().any(|id| id.value() == owner.member)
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

    const CLUSTER: u64 = 7;
    const OTHER_CLUSTER: u64 = 8;

    const VOTER: u64 = 1;
    const LEARNER: u64 = 2;
    const REMOVED: u64 = 3;
    const NEVER_LISTED: u64 = 4;

    const VOTER_URL: &str = "http://h:1";
    const LEARNER_URL: &str = "http://h:2";

    /// Returns the members of [`CLUSTER`]. Only the voter's id includes a data directory.
    fn members() -> Members {
        let context =
            |url: &str| MemberMetadata { urls: vec![url.into()], auto_promote: true }.encode();
        let voter = NodeId::new(VOTER).in_directory(7);
        let learner = NodeId::new(LEARNER);

        Members {
            contexts: [(voter, context(VOTER_URL)), (learner, context(LEARNER_URL))].into(),
            removed: vec![NodeId::new(REMOVED)],
            ..Membership { learners: [learner].into(), ..Membership::of_voters([voter]) }.into()
        }
    }

    /// Returns the answer of the voter to a survey, while it leads [`CLUSTER`].
    fn leader() -> Survivor {
        Survivor {
            founded: CLUSTER,
            member: NodeId::new(VOTER),
            last: quorate_raft::EntryId::ZERO,
            members: members(),
            is_forcing: false,
            leader: Some(NodeId::new(VOTER)),
        }
    }

    /// Returns whether the answer of `peer` shows that the given member at `url` was replaced.
    fn is_replaced(peer: &Survivor, cluster: u64, member: u64, url: &str) -> bool {
        let stored = Identity { cluster, member, directory: 1 };
        is_replaced_at(stored, peer, &[url.into()])
    }

    /// Both a new learner and a voter that has lost its data directory exclude themselves from
    /// their initial membership.
    #[test]
    fn a_joining_member_excludes_itself() {
        for (url, number) in [(VOTER_URL, VOTER), (LEARNER_URL, LEARNER)] {
            let own = find_own(&members(), &[url.to_owned()]).expect("it is a member");

            let joined = Joined::begin(CLUSTER, own, members());

            assert_eq!(joined.cluster, CLUSTER);
            assert_eq!(joined.member, NodeId::new(number));
            assert!(joined.members.membership.members().all(|id| id.value() != number));
            assert_eq!(joined.members.contexts.len(), 1, "only the other member remains");
        }
    }

    #[test]
    fn an_unlisted_url_belongs_to_no_member() {
        assert_eq!(find_own(&members(), &["http://h:3".to_owned()]), None);
    }

    #[test]
    fn a_learner_of_another_cluster_replaces_the_member_at_its_url() {
        // The other cluster was founded with another list, so its removed ids mean nothing here.
        assert!(is_replaced(&leader(), OTHER_CLUSTER, REMOVED, LEARNER_URL));

        // A restore with the same list keeps the cluster id, but knows nothing of this member.
        assert!(is_replaced(&leader(), CLUSTER, NEVER_LISTED, LEARNER_URL));
    }

    #[test]
    fn a_learner_does_not_replace_itself() {
        assert!(!is_replaced(&leader(), CLUSTER, LEARNER, LEARNER_URL));
    }

    #[test]
    fn a_member_that_its_own_cluster_has_removed_is_not_replaced() {
        assert!(!is_replaced(&leader(), CLUSTER, REMOVED, LEARNER_URL));
    }

    /// Voters are restored one at a time, so this member may simply be the next one.
    #[test]
    fn a_voter_of_another_cluster_replaces_no_member() {
        assert!(!is_replaced(&leader(), OTHER_CLUSTER, REMOVED, VOTER_URL));
    }

    /// A follower may lag, so its member list proves nothing.
    #[test]
    fn the_answer_of_a_follower_replaces_no_member() {
        let other_leader = NodeId::new(5);
        let follower = Survivor { leader: Some(other_leader), ..leader() };

        assert!(!is_replaced(&follower, OTHER_CLUSTER, REMOVED, LEARNER_URL));
    }
}
