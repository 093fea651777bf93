//! The search for a peer that cannot be reached at the URLs that the membership lists.
//!
//! The settings may contain the peer's new URL, but under another id, because the server derives
//! the ids in its settings from the URLs. The search therefore asks at each URL which member runs
//! there. It uses the RPC `Survey`, which needs no leader and names no receiver, so it has no
//! effect on the wrong member.
//!
//! **Invariants**
//! - The result is never stored, and never changes the membership.
//! - A connection to the found URL passes all usual checks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;

use futures_util::future::join_all;
use quorate_net::is_tls_url;
use tokio::time::{sleep, timeout};

use super::outbound::BACKOFF_MIN;
use super::{LocalIdentity, PeerState, Peers, members};
use crate::ids::member_number;

/// The search for one peer.
pub(super) struct Search<'a> {
    pub(super) local: &'a LocalIdentity,
    pub(super) peers: &'a Peers,
    pub(super) peer: &'a PeerState,
}

impl Search<'_> {
    /// Keeps the dialer informed of the peer's URL, until this future is dropped.
    pub(super) async fn run(&self) -> Infallible {
        // Each URL has its own loop, so that a silent one delays no other.
        let candidates = self.candidates();
        join_all(candidates.iter().map(|url| self.watch(url))).await;

        // Wait forever if there are no candidates. Otherwise this line is never reached.
        pending().await
    }

    /// Returns the URLs to which the peer may have moved.
    fn candidates(&self) -> BTreeSet<String> {
        let dialer = &self.local.dialer;
        let mut urls = BTreeSet::new();
        for peer in dialer.configured_peers.iter() {
            urls.extend(dialer.select(&peer.urls));
        }

        // Also try the URLs at which the membership lists this member itself. A peer that has moved
        // to such a URL is missing from the configured peers: the server derives ids from URLs, so
        // it takes that peer for this member.
        if let Some(former) = self.peers.members.lock().get(&member_number(self.local.member)) {
            urls.extend(dialer.select(former));
        }

        let listed = self.peer.urls.lock();
        urls.retain(|url| !listed.contains(url) && !dialer.own_urls.contains(url));

        // If the peer is listed with TLS, try only URLs with TLS. Otherwise an attacker who
        // disturbs TLS could obtain a connection in clear text.
        if listed.iter().any(|url| is_tls_url(url)) {
            urls.retain(|url| is_tls_url(url));
        }
        urls
    }

    /// Records repeatedly whether the peer is at `url`.
    async fn watch(&self, url: &str) -> Infallible {
        let dialer = &self.local.dialer;
        let id = self.peer.id;

        loop {
            if self.is_peer_at(url).await {
                dialer.set_found_url(id, url);
            } else if dialer.is_found_at(id, url) {
                dialer.forget_found_url(id);
            }

            sleep(dialer.backoff_max.max(BACKOFF_MIN)).await;
        }
    }

    async fn is_peer_at(&self, url: &str) -> bool {
        // Skip a URL at which another peer is connected. Otherwise the healthy members would get
        // constant handshakes while one member is down.
        if self.peers.is_connected_at(url) {
            return false;
        }

        // Run the survey as a task, so that it completes even if the search is dropped. The
        // receiver would log an aborted handshake as an error.
        let dialer = self.local.dialer.clone();
        let url = url.to_owned();
        let survey = tokio::spawn(async move {
            timeout(dialer.timeouts.list(), members::survey(&dialer, &url)).await.ok()?.ok()
        });
        let Ok(Some(answer)) = survey.await else { return false };

        let list = members::MemberList { founded: answer.founded, members: answer.members };
        answer.member == self.peer.id && list.is_of_own_cluster(self.local)
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;
    use crate::NodeBuilder;
    use crate::driver::EmptyMachine;
    use crate::settings::Peer;

    const ME: NodeId = NodeId::new(1);

    /// Returns the URLs at which `local` seeks a peer that the membership lists at `listed_url`.
    fn candidates(local: &LocalIdentity, listed_url: &str) -> Vec<String> {
        let peer = PeerState::default();
        peer.urls.lock().push(listed_url.to_owned());

        let search = Search { local, peers: &Peers::default(), peer: &peer };
        Vec::from_iter(search.candidates())
    }

    /// Returns whether a member of `cluster` finds its peer `sought` at `url`.
    async fn finds(cluster: u64, sought: u64, url: &str) -> bool {
        let local = LocalIdentity::for_test(cluster, ME);
        let peer = PeerState { id: NodeId::new(sought), ..PeerState::default() };

        let search = Search { local: &local, peers: &Peers::default(), peer: &peer };
        search.is_peer_at(url).await
    }

    #[test]
    fn a_peer_that_is_listed_with_tls_is_not_sought_in_clear_text() {
        let mut local = LocalIdentity::for_test(1, ME);
        let configured = |url: &str| Peer { id: NodeId::new(9), urls: vec![url.to_owned()] };
        local.dialer.configured_peers = ["http://a:1", "https://b:1"].map(configured).into();

        assert_eq!(candidates(&local, "http://old:1"), ["http://a:1", "https://b:1"]);
        assert_eq!(candidates(&local, "https://old:1"), ["https://b:1"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_sought_member_of_the_own_cluster_is_found() {
        const RUNNING: u64 = 2;
        const ABSENT: u64 = 3;

        let dir = tempfile::tempdir().unwrap();
        let address = quorate_harness::ports::free_address();
        let builder = NodeBuilder::new(RUNNING, dir.path()).members([(RUNNING, &address)]);
        let node = builder.start_machine(EmptyMachine).await.unwrap();
        let url = format!("http://{address}");
        let own_cluster = node.cluster();
        let other_cluster = !own_cluster;

        assert!(finds(own_cluster, RUNNING, &url).await);
        assert!(!finds(own_cluster, ABSENT, &url).await);
        assert!(!finds(other_cluster, RUNNING, &url).await);

        node.stop().await;
    }
}
