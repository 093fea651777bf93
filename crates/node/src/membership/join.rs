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
use quorate_replica::{Members, Survivor, members_before_loss};
use quorate_tls::Tls;
use tokio::time::{Instant, sleep, timeout};

use super::urls;
use crate::config::{NodeConfig, Timing};
use crate::error::StartError;
use crate::transport::{Dialer, members};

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
        let path = || data_dir.display().to_string();
        let disk = RealDisk::at(data_dir);
        let disk = disk.map_err(|error| StartError::DataDir { path: path(), error })?;
        let found = identity(&disk).map_err(|error| StartError::Open(error.into()))?;
        let is_other = found.is_some_and(|found| Some(found.cluster) != founds);
        // Any problem with the log is reported when the member opens it.
        if is_other && remove_blank(&disk).unwrap_or(false) {
            return Ok(None);
        }
        Ok(found.map(|found| Self { cluster: found.cluster, member: NodeId::new(found.member) }))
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
        let ask = async |url: &String| match members::survey(&dialer, url).await {
            Ok(peer) if self.is_replaced_at(&peer, own) => Err(url.clone()),
            Ok(_) | Err(_) => Ok(()),
        };
        let answers = try_join_all(peer_urls.iter().filter(|url| !own.contains(url)).map(ask));
        timeout(SURVEY_TIMEOUT, answers).await.ok()?.err()
    }

    /// Returns whether `peer` leads another cluster, which waits for a new member at these URLs.
    fn is_replaced_at(self, peer: &Survivor, own: &[String]) -> bool {
        let Survivor { founded, members, .. } = peer;
        let is_own = |id: &NodeId| id.value() == self.member.value();
        let is_new = |id: NodeId| !is_own(&id) && members.membership.learners.contains(&id);
        // A member that its own cluster has removed learns that from its peers.
        let is_removed =
            members.cluster(*founded) == self.cluster && members.removed.iter().any(is_own);
        peer.leader.is_some_and(|leader| leader.value() == peer.member.value())
            && find_own(members, own).is_some_and(is_new)
            && !is_removed
    }
}

/// Returns whether a directory is missing or contains no member data. Unrelated files, such as
/// `lost+found`, are ignored.
#[must_use]
pub fn is_vacant(data_dir: &Path) -> bool {
    ![IDENTITY_FILE, QUARANTINE_FILE].iter().any(|name| data_dir.join(name).exists())
}

/// Returns whether the member in a directory has stopped because its log lost acknowledged entries.
/// If the other members serve, it rejoins them at its next start.
#[must_use]
pub fn has_lost_entries(data_dir: &Path) -> bool {
    last_members(data_dir).is_some()
}

fn last_members(data_dir: &Path) -> Option<Members> {
    if is_vacant(data_dir) { None } else { members_before_loss(&RealDisk::at(data_dir).ok()?) }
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

    pub(crate) async fn find_with(
        dialer: &Dialer,
        peer_urls: &[String],
        own: &[String],
    ) -> Result<Self, JoinError> {
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        let mut is_logged = false;
        loop {
            let mut failed =
                JoinError::Unreachable { reason: "no other peer URL is configured".to_owned() };
            for url in peer_urls.iter().filter(|url| !own.contains(url)) {
                match members::list(dialer, None, url).await {
                    Ok((cluster, members)) => match find_own(&members, own) {
                        Some(member) => return Ok(Self::begin(cluster, member, members)),
                        None => failed = JoinError::Unknown { urls: own.join(",") },
                    },
                    Err(status) if matches!(failed, JoinError::Unreachable { .. }) => {
                        let reason = format!("{url}: {}", status.message());
                        failed = JoinError::Unreachable { reason };
                    }
                    Err(_) => {}
                }
            }
            if ends_at <= Instant::now() {
                return Err(failed);
            }
            if !std::mem::replace(&mut is_logged, true) {
                let seconds = JOIN_TIMEOUT.as_secs();
                tracing::info!(reason = %failed, "cannot join yet; retrying for {seconds} s");
            }
            sleep(JOIN_RETRY_INTERVAL).await;
        }
    }

    fn begin(cluster: u64, member: NodeId, mut members: Members) -> Self {
        // Exclude this member. Otherwise, when it replays a membership entry from before its
        // addition, it would conclude that it was removed.
        let member = NodeId::new(member.value());
        let Membership { incoming, outgoing, learners, learners_next } = &mut members.membership;
        for all in [incoming, outgoing, learners, learners_next] {
            all.retain(|id| id.value() != member.value());
        }
        members.contexts.retain(|id, _| id.value() != member.value());
        Self { cluster, member, members }
    }
}

/// Returns the member that has one of these URLs.
fn find_own(members: &Members, own: &[String]) -> Option<NodeId> {
    let is_own = |context| urls(context).iter().any(|url| own.contains(url));
    let found = members.contexts.iter().find(|&(_, context)| is_own(context));
    found.map(|(id, _)| *id).filter(|id| members.membership.is_member(*id))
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
    /// Creates a check that contacts the configured peers. If the log has lost entries, it also
    /// contacts the members in that log, because the settings may list no other member.
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let dialer = Dialer::of(config);
        let known = last_members(&config.data_dir).unwrap_or_default().contexts.into_values();
        let known = known.map(|context| urls(&context));
        let peers = config.peers.iter().map(|peer| peer.urls.clone()).chain(known);
        let mut urls: Vec<_> = peers.flat_map(|urls| dialer.select(&urls)).collect();
        let mut seen = BTreeSet::from_iter(config.urls.clone());
        urls.retain(|url| seen.insert(url.clone()));
        Self { member: config.member, urls, dialer }
    }

    /// Returns the members if `cluster` is available and still lists this member. `reason`
    /// describes the damage, for the log message. Blocks the calling thread.
    pub(crate) fn run(&self, cluster: u64, reason: &str) -> Option<Members> {
        if self.urls.is_empty() {
            return None;
        }
        tracing::warn!("{reason}; asking the other members whether this member may rejoin");
        // Use a new thread, because the calling thread may already be inside a runtime.
        let ask = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.ok()?.block_on(self.ask(cluster))
        };
        thread::scope(|scope| scope.spawn(ask).join().unwrap_or(None))
    }

    async fn ask(&self, cluster: u64) -> Option<Members> {
        let ends_at = Instant::now() + JOIN_TIMEOUT;
        loop {
            for url in &self.urls {
                if let Ok((founded, members)) = members::list(&self.dialer, None, url).await
                    && members.cluster(founded) == cluster
                {
                    let is_own = |id: NodeId| id.value() == self.member.value();
                    let is_listed = members.membership.members().any(is_own);
                    return is_listed.then_some(members);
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
        let (one, two) = (NodeId::new(1).in_directory(7), NodeId::new(2));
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
        let (one, last) = (NodeId::new(1), quorate_raft::EntryId::ZERO);
        let members = Members { removed: vec![NodeId::new(3)], ..members() };
        let leader = Survivor {
            founded: 7,
            member: one,
            last,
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
