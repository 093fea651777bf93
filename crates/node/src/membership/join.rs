//! Joining a running cluster: as a new member, or after the log was damaged.
//!
//! **Invariant.** A new member starts with an empty log and a copy of the committed membership,
//! without itself. It learns of its own addition from the log.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_log::{IDENTITY_FILE, QUARANTINE_FILE, RealDisk, identity, remove_blank};
use quorate_raft::{Membership, NodeId};
use quorate_replica::{Members, Survivor};
use quorate_tls::Tls;
use tokio::time::{Instant, sleep, timeout};

use super::urls;
use crate::config::{NodeConfig, Timing};
use crate::error::StartError;
use crate::transport::Dialer;
use crate::transport::members::{self, MemberList};

/// The time for which a joining member retries. Its peers may still be starting, or may not know it
/// yet.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a member with data waits for the leader's answer. Its peers may be down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The file with the peer URLs through which a vacant directory must rejoin its cluster.
const REJOIN_FILE: &str = "rejoin";

/// The identity stored in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredIdentity {
    /// The id that the cluster was founded with.
    pub cluster: u64,
    /// The number of the member.
    pub member: NodeId,
}

impl StoredIdentity {
    /// Returns the identity stored in a data directory, if any. `founds` is the id of the cluster
    /// that the settings found, or `None` if the member joins one. A log without data is deleted
    /// unless it belongs to that founding.
    ///
    /// # Errors
    /// Fails if the identity file cannot be read.
    pub fn load(data_dir: &Path, founds: Option<u64>) -> Result<Option<Self>, StartError> {
        if is_vacant(data_dir) {
            return Ok(None);
        }

        let disk = RealDisk::at(data_dir)
            .map_err(|error| StartError::DataDir { path: data_dir.display().to_string(), error })?;
        let stored = identity(&disk).map_err(|error| StartError::Open(error.into()))?;
        let Some(stored) = stored else { return Ok(None) };

        if Some(stored.cluster) != founds {
            // Any problem with the log is reported when the member opens it.
            let is_deleted = remove_blank(&disk).unwrap_or(false);
            if is_deleted {
                return Ok(None);
            }
        }

        Ok(Some(Self { cluster: stored.cluster, member: NodeId::new(stored.member) }))
    }

    /// Asks `peer_urls` whether another cluster has added a new member with one of the `own` URLs.
    /// After a restore or a forced cluster, members that start with their old data could form a
    /// second quorum behind the same URLs. Returns the URL of that cluster's leader, if it answers.
    pub async fn find_other(
        self,
        peer_urls: &[String],
        own: &[String],
        timing: Timing,
        tls: Option<&Tls>,
        local_address: Option<IpAddr>,
    ) -> Option<String> {
        let dialer = Dialer::new(tls, own, timing, local_address);

        // A match is returned as an error, because the first error ends the wait for the others.
        let ask = async |url: &String| match members::survey(&dialer, url).await {
            Ok(peer) if self.is_replaced_at(&peer, own) => Err(url.clone()),
            Ok(_) | Err(_) => Ok(()),
        };
        let answers = try_join_all(peer_urls.iter().filter(|url| !own.contains(url)).map(ask));

        let Ok(answers) = timeout(SURVEY_TIMEOUT, answers).await else { return None };
        answers.err()
    }

    /// Returns whether `peer` leads another cluster, which waits for a new member at these URLs.
    fn is_replaced_at(self, peer: &Survivor, own: &[String]) -> bool {
        let members = &peer.members;
        let has_own_number = |id: &NodeId| id.value() == self.member.value();

        // A follower may lag, so only the leader's list is used.
        let is_leader = peer.leader.is_some_and(|leader| leader.value() == peer.member.value());
        if !is_leader {
            return false;
        }

        // A voter at these URLs proves nothing, because voters are restored one at a time.
        let Some(listed) = find_own(members, own) else { return false };
        let is_new = !has_own_number(&listed) && members.membership.learners.contains(&listed);

        // A member that its own cluster has removed learns that from its peers.
        let is_own_cluster = members.cluster(peer.founded) == self.cluster;
        let is_removed = is_own_cluster && members.removed.iter().any(has_own_number);

        is_new && !is_removed
    }
}

/// Returns whether a directory is missing or contains no member data. Unrelated files, such as
/// `lost+found`, are ignored.
#[must_use]
pub fn is_vacant(data_dir: &Path) -> bool {
    ![IDENTITY_FILE, QUARANTINE_FILE].iter().any(|name| data_dir.join(name).exists())
}

/// Returns the peer URLs that a member stored before it stopped with [`Halted::MustRejoin`]. If
/// there are any, a vacant directory must join through them instead of founding a cluster.
///
/// [`Halted::MustRejoin`]: crate::Halted::MustRejoin
#[must_use]
pub fn rejoin_urls(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join(REJOIN_FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Stores the result of [`rejoin_urls`]. If a crash loses it, the peers call again.
pub(crate) fn save_rejoin_urls(data_dir: &Path, urls: &[String]) -> std::io::Result<()> {
    std::fs::write(data_dir.join(REJOIN_FILE), urls.join("\n"))
}

/// The initial state of a member that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster's id.
    pub cluster: u64,
    /// This member's id.
    pub member: NodeId,
    /// The other members at the time of joining.
    pub members: Members,
}

/// The reason why a member cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No member responded.
    #[error("no cluster member responded ({reason}); specify the peer URL of a running member")]
    Unreachable {
        /// The last error.
        reason: String,
    },
    /// The cluster does not know the member.
    #[error(
        "no member of the cluster has the peer URL {urls}; add it first ('quorate member add'), \
         with the URL that it is started with"
    )]
    Unknown {
        /// Its URLs.
        urls: String,
    },
    /// The data directory is left from a member that another one has replaced.
    #[error(
        "the cluster at {url} has added a new member with this peer URL, but the data directory \
         belongs to an earlier member. Starting it could revive its old cluster. Keep a copy of \
         the directory, and start with an empty one"
    )]
    Superseded {
        /// The peer URL of that cluster's leader.
        url: String,
    },
}

impl Joined {
    /// Polls the member list at `peer_urls` until it contains a member with one of the `own` URLs.
    ///
    /// # Errors
    /// Fails if no peer responds, or if the member was not added.
    pub async fn find(
        peer_urls: &[String],
        own: &[String],
        timing: Timing,
        tls: Option<&Tls>,
        local_address: Option<IpAddr>,
    ) -> Result<Self, JoinError> {
        Self::find_with(&Dialer::new(tls, own, timing, local_address), peer_urls, own).await
    }

    /// Like [`Self::find`], with the connections of `dialer`.
    pub(crate) async fn find_with(
        dialer: &Dialer,
        peer_urls: &[String],
        own: &[String],
    ) -> Result<Self, JoinError> {
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        let mut is_logged = false;

        loop {
            let error = match Self::find_once(dialer, peer_urls, own).await {
                Ok(joined) => return Ok(joined),
                Err(error) => error,
            };
            if ends_at <= Instant::now() {
                return Err(error);
            }

            if !is_logged {
                let seconds = JOIN_TIMEOUT.as_secs();
                tracing::info!(reason = %error, "cannot join yet; retrying for {seconds} s");
                is_logged = true;
            }
            sleep(JOIN_RETRY_INTERVAL).await;
        }
    }

    /// Asks each peer once, until one lists a member with one of the `own` URLs.
    async fn find_once(
        dialer: &Dialer,
        peer_urls: &[String],
        own: &[String],
    ) -> Result<Self, JoinError> {
        let mut has_answer = false;
        let mut reason = "no other peer URL is configured".to_owned();

        for url in peer_urls {
            if own.contains(url) {
                continue;
            }

            match members::list(dialer, None, url).await {
                Ok(MemberList { founded, members }) => {
                    if let Some(member) = find_own(&members, own) {
                        return Ok(Self::begin(founded, member, members));
                    }
                    has_answer = true;
                }
                Err(status) => reason = format!("{url}: {}", status.message()),
            }
        }

        // If any peer has answered, the failures of the others are not the cause.
        if has_answer {
            Err(JoinError::Unknown { urls: own.join(",") })
        } else {
            Err(JoinError::Unreachable { reason })
        }
    }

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

/// The check whether a member with a damaged log may rejoin the cluster.
///
/// **Invariant.** The member may rejoin only if a linearizable read of the member list includes it.
/// That read needs a leader and a quorum of the other members.
pub(crate) struct RejoinCheck {
    member: NodeId,
    urls: Vec<String>,
    dialer: Dialer,
}

impl RejoinCheck {
    /// Creates a check that contacts the configured peers.
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let dialer = Dialer::of(config);

        let mut candidates = Vec::new();
        for peer in &config.peers {
            candidates.extend(dialer.select(&peer.urls));
        }

        // Each URL is tried once, and this member's own are not tried at all.
        let mut seen: BTreeSet<_> = config.urls.iter().cloned().collect();
        candidates.retain(|url| seen.insert(url.clone()));

        Self { member: config.member, urls: candidates, dialer }
    }

    /// Returns the members if `cluster` is available and still lists this member. `reason`
    /// describes the damage, for the log message. Blocks the calling thread.
    pub(crate) fn run(&self, cluster: u64, reason: &str) -> Option<Members> {
        if self.urls.is_empty() {
            return None;
        }
        tracing::warn!("{reason}; asking the other members whether this member may rejoin");

        // Use a new thread, because the calling thread may already be inside a runtime.
        let fetch = || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
            runtime.block_on(self.fetch_members(cluster))
        };
        let members = thread::scope(|scope| scope.spawn(fetch).join().unwrap_or(None))?;

        let is_listed = members.membership.members().any(|id| id.value() == self.member.value());
        is_listed.then_some(members)
    }

    /// Returns the first member list of `cluster` that a peer sends within [`JOIN_TIMEOUT`].
    async fn fetch_members(&self, cluster: u64) -> Option<Members> {
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        loop {
            for url in &self.urls {
                if let Ok(listed) = members::list(&self.dialer, None, url).await
                    && listed.cluster() == cluster
                {
                    return Some(listed.members);
                }
            }

            if ends_at <= Instant::now() {
                return None;
            }
            sleep(JOIN_RETRY_INTERVAL).await;
        }
    }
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
            StoredIdentity { cluster, member: NodeId::new(member) }
                .is_replaced_at(peer, &[url.into()])
        };

        assert!(is_refused(&leader, 8, 3, "http://h:2"), "it was founded with another list");
        assert!(is_refused(&leader, 7, 4, "http://h:2"), "it was restored with the same list");
        assert!(!is_refused(&leader, 7, 2, "http://h:2"), "this is the new member");
        assert!(!is_refused(&leader, 7, 3, "http://h:2"), "it was removed as usual");
        assert!(!is_refused(&leader, 8, 3, "http://h:1"), "voters are restored one at a time");

        let follower = Survivor { leader: Some(NodeId::new(5)), ..leader };
        assert!(!is_refused(&follower, 8, 3, "http://h:2"), "a follower may lag");
    }

    #[test]
    fn unrelated_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert!(is_vacant(&dir.path().join("missing")));

        std::fs::create_dir(dir.path().join("lost+found")).unwrap();
        std::fs::write(dir.path().join("README"), "").unwrap();
        assert!(is_vacant(dir.path()));
        assert_eq!(StoredIdentity::load(dir.path(), Some(1)).unwrap(), None);

        std::fs::write(dir.path().join(IDENTITY_FILE), "damaged").unwrap();
        assert!(!is_vacant(dir.path()));
        assert!(StoredIdentity::load(dir.path(), Some(1)).is_err());
    }
}
