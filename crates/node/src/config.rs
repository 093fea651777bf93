//! The configuration of a node and its validation.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use quorate_net::Listener;
use quorate_raft::{LeaseConfig, NodeId};
use quorate_replica::{HistoryId, Members, SnapshotPolicy, UpgradePolicy};
use quorate_tls::Tls;

use crate::platform::Platform;
use crate::settings::{ConfigError, Names, Peer, SECRET_BYTES_MIN, Timing, check_urls};
use crate::transport::{Dialer, Listeners, SharedPort};

/// The full configuration of a node, for programs that assign cluster and member ids themselves.
/// [`crate::NodeBuilder`] is simpler to use.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The cluster id, which is unique, permanent, and the same on all members. A member rejects
    /// peers and logs of other clusters. If the data directory already exists, use the id stored
    /// there.
    pub cluster: u64,
    /// A number that the settings of all members share, even if they list different members. If a
    /// founded cluster with this token calls an empty member's URL, the member joins that cluster.
    pub token: u64,
    /// The number of this member. It must not be 0 and must never be reused.
    pub member: NodeId,
    /// The other initial members. Once the log has data, the log determines the membership.
    pub peers: Vec<Peer>,
    /// The source of the membership before the first entry.
    pub bootstrap: Bootstrap,
    /// Further peer URLs of the cluster, for a member that joins it or has joined it.
    pub contacts: Vec<String>,
    /// The routes on the application's server, which can replace the listeners.
    pub shared_port: Option<SharedPort>,
    /// The data directory, which is created if missing.
    pub data_dir: PathBuf,
    /// The member names, for log messages and for certificates that name a member.
    pub names: Names,
    /// A limit on the pending proposals, and separately on the log's cache. It can only lower their
    /// standard sizes of 64 MiB and 32 MiB.
    pub buffer_bytes_max: u64,
    /// The file system and the peer network. Use the default.
    pub platform: Platform,
    /// The settings that an operator chooses.
    pub settings: NodeSettings,
}

/// The settings of a node that an operator chooses. A server passes them on as a whole.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The peer URLs of this member, with the scheme `http`, `https`, `unix` or `unixs`.
    pub urls: Vec<String>,
    /// Another spelling of `urls`, such as addresses instead of names. If a cluster has added this
    /// member with that spelling, the member joins it, and then uses these URLs.
    pub url_aliases: Vec<String>,
    /// If true, this member continues as the only member, with the data it has (see
    /// docs/recovering/repair.md#lost-majority). For repeated starts, see docs/internals/start.md.
    pub force_new_cluster: bool,
    /// If true, `force_new_cluster` also applies if a reachable member has a newer log.
    pub accept_data_loss: bool,
    /// The peer listeners for clear text. They are already bound, so a port conflict is detected
    /// before anything is written. A single-member cluster needs no listener.
    pub listeners: Vec<Listener>,
    /// The peer listeners for TLS.
    pub tls_listeners: Vec<Listener>,
    /// If false, a member closes its peer listeners if it is the only member at its start.
    pub listens_without_peers: bool,
    /// The settings for `tls_listeners` and `https://` peers. They also let `listeners` accept TLS.
    pub tls: Option<Tls>,
    /// The source address of connections to peers. By default, the operating system chooses it.
    pub local_address: Option<IpAddr>,
    /// If true, a caller's address need not match a host of its certificate.
    pub skip_client_san_verification: bool,
    /// The heartbeat interval and election timeouts.
    pub timing: Timing,
    /// The policy for snapshots and log compaction.
    pub snapshots: SnapshotPolicy,
    /// The settings for upgrades.
    pub upgrades: UpgradePolicy,
    /// The leader priority of this member ([`crate::NodeBuilder::leader_priority`]).
    pub leader_priority: u32,
    /// The settings for lease reads, or `None` to disable them. All members must use the same
    /// value. docs/internals/raft.md, *Leases*, describes the assumptions about clocks.
    pub lease: Option<LeaseConfig>,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            urls: Vec::new(),
            url_aliases: Vec::new(),
            force_new_cluster: false,
            accept_data_loss: false,
            listeners: Vec::new(),
            tls_listeners: Vec::new(),
            listens_without_peers: true,
            tls: None,
            local_address: None,
            skip_client_san_verification: false,
            timing: Timing::default(),
            snapshots: SnapshotPolicy::default(),
            upgrades: UpgradePolicy::default(),
            leader_priority: 0,
            lease: None,
        }
    }
}

/// The source of a member's membership before the first entry of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// This member and its configured peers are the founders.
    Founders,
    /// As [`Self::Founders`], but `peer` has shown that the cluster exists. Even a sole founder
    /// must therefore wait for its leader.
    Founded {
        /// The peer with data.
        peer: NodeId,
        /// The history of that data.
        history: HistoryId,
    },
    /// These are the other members of the running cluster that this member joins.
    Joined(Box<Members>),
    /// Only the log or the leader knows the members.
    Log,
}

impl NodeConfig {
    /// Validates the configuration. A start calls this before it writes anything.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.check_members()?;

        if !self.settings.tls_listeners.is_empty() && self.settings.tls.is_none() {
            return Err(ConfigError::TlsMissing);
        }
        if self.shared_port.as_ref().is_some_and(|port| port.secret.len() < SECRET_BYTES_MIN) {
            return Err(ConfigError::SecretTooShort);
        }

        self.settings.timing.check()
    }

    /// Returns the settings for the connections that this member opens.
    pub(crate) fn dialer(&self) -> Dialer {
        let NodeSettings { tls, urls, timing, local_address, .. } = &self.settings;

        let mut dialer = Dialer::new(tls.as_ref(), urls, *timing, *local_address);
        dialer.requires_certificates = self.requires_certificates();
        dialer.configured_peers = self.peers.as_slice().into();
        dialer.names = self.names.clone();
        dialer.shared_port.clone_from(&self.shared_port);

        #[cfg(feature = "testing")]
        if let Platform::Memory(host) = &self.platform {
            dialer.switch = Some(host.network.switch.clone());
        }
        dialer
    }

    /// Returns the sockets at which peers connect.
    pub(crate) fn peer_listeners(&self) -> Listeners {
        Listeners {
            clear: self.settings.listeners.clone(),
            tls: self.settings.tls_listeners.clone(),
            shared: self.shared_port.clone(),
            checks_address: !self.settings.skip_client_san_verification,
        }
    }

    /// Returns the URLs of the peers and of the contacts, without this member's own.
    pub(crate) fn contact_urls(&self) -> BTreeSet<String> {
        let dialer = self.dialer();

        let mut urls = BTreeSet::from_iter(self.contacts.iter().cloned());
        for peer in &self.peers {
            urls.extend(dialer.select(&peer.urls));
        }
        urls.retain(|url| !self.settings.urls.contains(url));
        urls
    }

    /// Returns whether the member has only TLS listeners, and requires a certificate from each
    /// caller.
    pub(crate) fn requires_certificates(&self) -> bool {
        let NodeSettings { listeners, tls_listeners, tls, .. } = &self.settings;

        let has_only_tls = listeners.is_empty() && !tls_listeners.is_empty();
        has_only_tls && tls.as_ref().is_some_and(Tls::requires_client_certificate)
    }

    /// Returns whether each caller needs a certificate, or the secret of the shared port.
    pub(crate) fn authenticates_peers(&self) -> bool {
        let has_listeners =
            !self.settings.listeners.is_empty() || !self.settings.tls_listeners.is_empty();
        !has_listeners || self.requires_certificates()
    }

    /// Checks that all ids are valid and unique, and that each peer has valid URLs.
    fn check_members(&self) -> Result<(), ConfigError> {
        if self.member == NodeId::ZERO || self.peers.iter().any(|peer| peer.id == NodeId::ZERO) {
            return Err(ConfigError::IdZero);
        }

        let mut seen = BTreeSet::from([self.member]);
        for peer in &self.peers {
            let is_new = seen.insert(peer.id);
            if !is_new {
                return Err(ConfigError::DuplicateId { id: peer.id.value() });
            }
            check_urls(peer.id, &peer.urls)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64, urls: &[&str]) -> Peer {
        Peer { id: NodeId::new(id), urls: urls.iter().map(|&url| url.into()).collect() }
    }

    /// Validates a configuration in which only the member and its peers can be wrong.
    fn check(member: u64, peers: Vec<Peer>) -> Result<(), ConfigError> {
        let settings = NodeSettings {
            urls: vec!["http://h:9".into()],
            listeners: vec![std::net::TcpListener::bind("127.0.0.1:0").unwrap().into()],
            ..NodeSettings::default()
        };

        NodeConfig {
            token: 1,
            cluster: 1,
            member: NodeId::new(member),
            peers,
            bootstrap: Bootstrap::Founders,
            contacts: Vec::new(),
            platform: Platform::Real,
            shared_port: None,
            data_dir: PathBuf::new(),
            names: Names::default(),
            buffer_bytes_max: u64::MAX,
            settings,
        }
        .check()
    }

    #[test]
    fn a_peer_may_have_several_urls() {
        let peers = vec![peer(2, &["http://h:1", "http://[::1]:2/"])];

        assert_eq!(check(1, peers), Ok(()));
    }

    #[test]
    fn neither_the_member_nor_a_peer_may_have_the_id_zero() {
        assert_eq!(check(0, vec![]), Err(ConfigError::IdZero));
        assert_eq!(check(1, vec![peer(0, &["http://h:1"])]), Err(ConfigError::IdZero));
    }

    #[test]
    fn a_peer_may_not_have_the_id_of_the_member() {
        let result = check(1, vec![peer(1, &["http://h:1"])]);

        assert_eq!(result, Err(ConfigError::DuplicateId { id: 1 }));
    }

    #[test]
    fn a_peer_needs_a_url() {
        let result = check(1, vec![peer(2, &[])]);

        assert_eq!(result, Err(ConfigError::Unreachable { id: 2 }));
    }

    #[test]
    fn a_peer_url_needs_a_scheme() {
        let error = check(1, vec![peer(2, &["h:1"])]).unwrap_err().to_string();

        assert!(error.ends_with("https:// or http://; use http://host:port"), "{error}");
    }
}
