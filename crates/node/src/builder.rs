//! The builder, which derives a node's configuration from a cluster name and a member list.

use std::mem;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_log::Identity;
use quorate_raft::NodeId;
use quorate_replica::sessions::Sessions;
use quorate_replica::typed::{StateMachine, Typed};
use quorate_replica::{RawStateMachine, UpgradePolicy};
use quorate_tls::Tls;

use crate::config::{Bootstrap, NodeConfig, NodeSettings};
use crate::driver::Machine;
use crate::error::StartError;
use crate::handle::RawNode;
use crate::handle::backup_file::{self, BackupError, RestoreTarget};
use crate::handle::lifeline::wait_for_predecessors;
use crate::ids::new_directory_id;
use crate::platform::Platform;
use crate::policies::{LeaseConfig, SnapshotPolicy};
use crate::settings::{ConfigError, Names, Peer, Timing, check_address, peer_url};
use crate::start::{self, Starting};
use crate::{Node, SharedPort};

/// The settings of a node. Finish them with [`Self::start`].
///
/// All founders must use the same [`Self::members`] and [`Self::cluster`], because the name and the
/// member ids identify the cluster. After the first start, the data directory stores the cluster
/// id. `members` may then list the founders or the present members, and their addresses may change.
#[derive(Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct NodeBuilder {
    id: NodeId,
    data_dir: PathBuf,
    cluster: String,
    members: Vec<InitialMember>,
    contacts: Vec<String>,
    listen: Listen,
    tls: Option<Tls>,
    skip_client_san_verification: bool,
    timing: Timing,
    snapshots: SnapshotPolicy,
    upgrades: UpgradePolicy,
    leader_priority: u32,
    lease: Option<LeaseConfig>,
    force_new_cluster: bool,
    accept_data_loss: bool,
    pub(crate) platform: Platform,
}

/// An entry of [`NodeBuilder::members`].
#[derive(Debug)]
struct InitialMember {
    id: NodeId,
    /// The peer address, as `host:port`.
    address: String,
}

/// The source of the peer listener.
#[derive(Debug)]
enum Listen {
    /// Bind this member's address from the member list.
    Own,
    /// Bind this address.
    At(String),
    /// Use a socket that is already bound.
    Bound(TcpListener),
    /// Use the application's server.
    Shared(SharedPort),
}

impl Listen {
    /// Returns the socket for the peers, or `None` if they use the application's server.
    /// `own_address` is this member's address in the member list.
    async fn into_listener(
        self,
        own_address: Option<String>,
    ) -> Result<Option<TcpListener>, StartError> {
        let listener = match self {
            Self::Own => {
                let address = own_address.expect("this member was found among the members");
                bind(address).await?
            }
            Self::At(address) => bind(address).await?,
            Self::Bound(listener) => listener,
            Self::Shared(_) => return Ok(None),
        };
        Ok(Some(listener))
    }
}

impl NodeBuilder {
    /// Returns the settings of the member `id` (1 or higher), which keeps its log in `data_dir`.
    ///
    /// A data directory belongs to one id forever. If the directory is lost, start the member with
    /// an empty one. The member catches up and then becomes a voter again. If a majority of the
    /// members lose their directories at once, they wait for the members that still have the data.
    pub fn new(id: u64, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            id: NodeId::new(id),
            data_dir: data_dir.into(),
            cluster: "quorate".into(),
            members: Vec::new(),
            contacts: Vec::new(),
            listen: Listen::Own,
            tls: None,
            skip_client_san_verification: false,
            timing: Timing::default(),
            snapshots: SnapshotPolicy::default(),
            upgrades: UpgradePolicy::default(),
            leader_priority: 0,
            lease: None,
            force_new_cluster: false,
            accept_data_loss: false,
            platform: Platform::Real,
        }
    }

    /// Sets the initial members, including this one, as pairs of id and peer address (`host:port`).
    /// Ids start at 1 and must never be reused. Three members tolerate one failure, and five
    /// tolerate two.
    pub fn members<A: Into<String>>(mut self, members: impl IntoIterator<Item = (u64, A)>) -> Self {
        for (id, address) in members {
            self.members.push(InitialMember { id: NodeId::new(id), address: address.into() });
        }
        self
    }

    /// Sets the cluster name; the default is `quorate`. Clusters that could reach each other by
    /// mistake need different names.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = name.into();
        self
    }

    /// Joins a running cluster that has already added this member with [`Node::add_voter`].
    /// [`Self::members`] must list this member, with the address under which it was added.
    ///
    /// `contacts` are addresses of running members. With the same data directory, a later start
    /// does not need them. Keep this call anyway, or the member may found a new cluster after the
    /// loss of its directory.
    pub fn join<A: Into<String>>(mut self, contacts: impl IntoIterator<Item = A>) -> Self {
        self.contacts.extend(contacts.into_iter().map(Into::into));
        self
    }

    /// Sets the address to listen on for peers, such as `0.0.0.0:7101`. The default is this
    /// member's address in [`Self::members`].
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Listen::At(address.into());
        self
    }

    /// Listens for peers on a socket that is already bound. This suits tests that bind port 0.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.listen = Listen::Bound(listener);
        self
    }

    /// Serves the peers on your own server, instead of on a port of their own. The addresses in
    /// [`Self::members`] are then those of these servers.
    ///
    /// If the servers use TLS, also call `tls`. It then applies only to outgoing connections.
    pub fn shared_port(mut self, port: &SharedPort) -> Self {
        self.listen = Listen::Shared(port.clone());
        self
    }

    /// Uses TLS for all connections to and from peers. With [`crate::TlsConfig::mutual`], a peer
    /// needs a certificate of the CA that is valid for the host of its address.
    ///
    /// All members must use TLS from their first start, because the log stores their URLs.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Accepts peers that connect from an address that their certificate does not name, for example
    /// through a proxy.
    #[cfg(feature = "tls")]
    pub const fn skip_client_san_verification(mut self) -> Self {
        self.skip_client_san_verification = true;
        self
    }

    /// Sets the heartbeat interval and election timeouts; the default is [`Timing::default`].
    pub const fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the policy for snapshots and log compaction; the default is
    /// [`SnapshotPolicy::default`].
    pub const fn snapshots(mut self, snapshots: SnapshotPolicy) -> Self {
        self.snapshots = snapshots;
        self
    }

    /// Sets the time for which this member must run before the leader raises the cluster version.
    /// Until then, a rollback is possible. The default is 24 hours. With `None`, only
    /// [`Node::finalize_upgrade`] raises the version. The time continues after a restart if the
    /// node has [stopped](Node::stop) cleanly.
    pub const fn upgrade_delay(mut self, delay: Option<Duration>) -> Self {
        self.upgrades.delay = delay;
        self
    }

    /// Sets this member's leader priority; the default is 0. A leader transfers its leadership to a
    /// voter with a higher priority, once that voter has been healthy for ten election timeouts.
    /// Elections ignore priorities.
    pub const fn leader_priority(mut self, priority: u32) -> Self {
        self.leader_priority = priority;
        self
    }

    /// Lets the leader serve reads under a lease, without contacting a quorum. Leases are off by
    /// default, and all members must use the same setting. [`LeaseConfig`] describes the
    /// assumptions about clocks.
    pub const fn lease(mut self, lease: LeaseConfig) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Makes this member the only member, after the others were permanently lost. The others are
    /// removed, and are rejected if they return. Add new members in the usual way.
    ///
    /// Remove this option before the next start. If it is still set at a later start, it is
    /// ignored, unless the member is one of exactly two voters and the other does not answer.
    ///
    /// Committed entries that this member never received are lost. The start therefore fails if a
    /// reachable member has a newer log.
    pub const fn force_new_cluster(mut self) -> Self {
        self.force_new_cluster = true;
        self
    }

    /// Applies [`Self::force_new_cluster`] even if a reachable member has a newer log.
    pub const fn accept_data_loss(mut self) -> Self {
        self.accept_data_loss = true;
        self
    }

    /// Validates the settings, and returns the first violated rule.
    fn check(&self) -> Result<(), ConfigError> {
        if self.members.is_empty() {
            return Err(ConfigError::NoMembers);
        }
        for (position, member) in self.members.iter().enumerate() {
            check_member(member, &self.members[..position])?;
        }

        if self.own_member().is_none() {
            let ids: Vec<_> = self.members.iter().map(|member| member.id.to_string()).collect();
            return Err(ConfigError::NotAMember { id: self.id.value(), known: ids.join(", ") });
        }

        self.timing.check()
    }

    fn own_member(&self) -> Option<&InitialMember> {
        self.members.iter().find(|member| member.id == self.id)
    }

    /// Returns the id of the cluster that these settings found.
    fn cluster_id(&self) -> u64 {
        let ids = self.members.iter().map(|member| member.id).collect();
        cluster_id(&self.cluster, ids)
    }

    /// Returns the other initial members.
    fn peers(&self) -> Vec<Peer> {
        let others = self.members.iter().filter(|member| member.id != self.id);
        others.map(|member| Peer { id: member.id, urls: self.urls_of(member) }).collect()
    }

    /// Returns the peer URLs of this member.
    fn own_urls(&self) -> Vec<String> {
        self.own_member().map(|member| self.urls_of(member)).unwrap_or_default()
    }

    fn urls_of(&self, member: &InitialMember) -> Vec<String> {
        vec![peer_url(&member.address, self.tls.is_some())]
    }

    /// Fills the empty data directory from a file of [`Node::backup`]. The call blocks.
    ///
    /// Restore the same file on all [`Self::members`], and then start them. They found a new
    /// cluster, which may have other members than the old one. Old members cannot disturb it.
    ///
    /// # Errors
    /// Fails if the directory has other data, or if the backup is damaged. Until the member starts,
    /// the call can be repeated.
    pub fn restore(&self, backup: impl AsRef<Path>) -> Result<(), BackupError> {
        self.check()?;

        let identity = Identity {
            cluster: self.cluster_id(),
            member: self.id.value(),
            directory: new_directory_id(),
        };
        let mut founders = self.peers();
        founders.push(Peer { id: self.id, urls: self.own_urls() });

        let target = RestoreTarget {
            platform: &self.platform,
            data_dir: &self.data_dir,
            cluster_name: &self.cluster,
            identity,
        };
        backup_file::restore(backup.as_ref(), &target, Peer::voters(founders))
    }

    /// Opens or creates the log and starts the member. `machine` must be in its initial state,
    /// because the log is replayed into it. Only an [`OnDisk`](crate::OnDisk) state keeps its data.
    ///
    /// The call returns without waiting for a leader; requests wait instead. It does wait for a
    /// dropped member of this process that still holds the directory or the address. If its own
    /// future is dropped, nothing keeps running.
    ///
    /// The member has its own threads, and may outlive the current runtime. Its replies are
    /// cheapest for the tasks of that runtime.
    ///
    /// # Errors
    /// Fails if the settings are invalid or the address is in use. Also fails if the data directory
    /// is damaged, is in use, or belongs to another member.
    pub async fn start<M: StateMachine>(self, machine: M) -> Result<Node<M>, StartError> {
        self.start_typed(Typed::new(machine)).await
    }

    pub(crate) async fn start_typed<M: StateMachine>(
        self,
        machine: Typed<M>,
    ) -> Result<Node<M>, StartError> {
        let raw = self.start_machine(Sessions::new(machine)).await?;
        raw.begin_catching_up();
        Ok(Node { raw, sessions: Arc::default() })
    }

    /// Like [`Self::start`], for a state machine that applies batches of bytes.
    pub(crate) async fn start_machine<M>(self, machine: M) -> Result<RawNode<M>, StartError>
    where
        M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
    {
        self.start_any(Machine::new(machine)).await.map(RawNode::new)
    }

    fn start_any(self, machine: Machine) -> Starting {
        Box::pin(async { start::open_any(self.prepare().await?, machine).await })
    }

    /// Binds the peer port, and returns the configuration that opens the log.
    async fn prepare(mut self) -> Result<NodeConfig, StartError> {
        // Keep the settings that `NodeConfig` has no fields for, because `into_config` consumes the
        // builder.
        let listen = mem::replace(&mut self.listen, Listen::Own);
        let own_address = self.own_member().map(|member| member.address.clone());
        let name = self.cluster.clone();
        let mut config = self.into_config()?;
        wait_for_predecessors(&config).await;

        if let Listen::Shared(port) = &listen {
            config.shared_port = Some(port.clone());
        }

        if matches!(config.platform, Platform::Real)
            && let Some(listener) = listen.into_listener(own_address).await?
        {
            if config.settings.tls.is_some() {
                config.settings.tls_listeners.push(listener.into());
            } else {
                config.settings.listeners.push(listener.into());
            }
        }

        start::of_library(config, name).await
    }

    /// Returns the configuration of a founder without listeners. Fails if the settings are invalid.
    fn into_config(self) -> Result<NodeConfig, ConfigError> {
        self.check()?;

        let cluster = self.cluster_id();
        let has_tls = self.tls.is_some();
        let peers = self.peers();
        let settings = NodeSettings {
            urls: self.own_urls(),
            force_new_cluster: self.force_new_cluster,
            accept_data_loss: self.accept_data_loss,
            tls: self.tls,
            skip_client_san_verification: self.skip_client_san_verification,
            timing: self.timing,
            snapshots: self.snapshots.into_internal(),
            upgrades: self.upgrades,
            leader_priority: self.leader_priority,
            lease: self.lease.map(LeaseConfig::into_internal),
            ..NodeSettings::default()
        };

        Ok(NodeConfig {
            token: cluster,
            cluster,
            member: self.id,
            peers,
            bootstrap: Bootstrap::Founders,
            contacts: self.contacts.iter().map(|address| peer_url(address, has_tls)).collect(),
            shared_port: None,
            data_dir: self.data_dir,
            names: Names::default(),
            buffer_bytes_max: u64::MAX,
            platform: self.platform,
            settings,
        })
    }
}

/// Validates one member, and checks that none of the `earlier` members in the list has its id or
/// its address.
fn check_member(member: &InitialMember, earlier: &[InitialMember]) -> Result<(), ConfigError> {
    if member.id == NodeId::ZERO {
        return Err(ConfigError::IdZero);
    }
    if earlier.iter().any(|other| other.id == member.id) {
        return Err(ConfigError::DuplicateId { id: member.id.value() });
    }

    check_address(&member.address)?;
    if let Some(other) = earlier.iter().find(|other| other.address == member.address) {
        return Err(ConfigError::DuplicateAddress {
            address: member.address.clone(),
            first: other.id.value(),
            second: member.id.value(),
        });
    }

    Ok(())
}

/// Binds the peer listener. Returns a standard socket, because the driver registers it with another
/// runtime.
async fn bind(address: String) -> Result<TcpListener, StartError> {
    tokio::net::TcpListener::bind(&address)
        .await
        .and_then(tokio::net::TcpListener::into_std)
        .map_err(|error| StartError::Listen { address, error })
}

/// Returns the cluster id: the FNV-1a hash of the name and the sorted initial member ids. Logs
/// store the id, so this function must never change.
fn cluster_id(name: &str, mut members: Vec<NodeId>) -> u64 {
    members.sort_unstable();
    let ids = members.iter().flat_map(|id| id.value().to_be_bytes());

    // 0xff never occurs in UTF-8, so it separates the name from the ids.
    quorate_codec::fnv1a(name.bytes().chain([0xff]).chain(ids))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error for the member `id`, if it is started with this member list.
    fn rejection(id: u64, members: &[(u64, &str)]) -> ConfigError {
        let builder = NodeBuilder::new(id, "").members(members.iter().copied());
        builder.check().expect_err("the settings are invalid")
    }

    fn id_of(name: &str, members: &[u64]) -> u64 {
        cluster_id(name, members.iter().copied().map(NodeId::new).collect())
    }

    #[test]
    fn an_empty_member_list_is_rejected() {
        assert_eq!(rejection(1, &[]), ConfigError::NoMembers);
    }

    #[test]
    fn the_id_zero_is_rejected() {
        assert_eq!(rejection(1, &[(0, "h:1"), (1, "h:2")]), ConfigError::IdZero);
    }

    #[test]
    fn two_members_cannot_share_an_id() {
        let error = rejection(1, &[(1, "h:1"), (1, "h:2")]);

        assert_eq!(error, ConfigError::DuplicateId { id: 1 });
    }

    #[test]
    fn a_member_must_be_in_its_own_list() {
        let error = rejection(3, &[(1, "h:1"), (2, "h:2")]);

        let known = "1, 2".to_owned();
        assert_eq!(error, ConfigError::NotAMember { id: 3, known });
    }

    #[test]
    fn two_members_cannot_share_an_address() {
        let error = rejection(1, &[(1, "h:1"), (2, "h:1")]);

        assert_eq!(
            error.to_string(),
            "members 1 and 2 are both at h:1; each member needs its own address"
        );
    }

    #[test]
    fn an_invalid_address_is_rejected_with_the_expected_form() {
        let error = rejection(1, &[(1, "h")]);

        assert_eq!(
            error.to_string(),
            "'h' is not a valid peer address: it has no port; use host:port"
        );
    }

    #[test]
    fn invalid_timers_are_rejected() {
        let timing = Timing { heartbeat_interval: Duration::ZERO, ..Timing::default() };
        let builder = NodeBuilder::new(1, "").members([(1, "h:1")]).timing(timing);

        assert_eq!(builder.check(), Err(ConfigError::HeartbeatZero));
    }

    #[test]
    fn the_cluster_id_ignores_the_order_of_the_members() {
        assert_eq!(id_of("counter", &[1, 2, 3]), id_of("counter", &[3, 1, 2]));
    }

    #[test]
    fn the_cluster_id_depends_on_the_name_and_the_members() {
        let id = id_of("counter", &[1, 2, 3]);

        assert_ne!(id, id_of("counter", &[1, 2]));
        assert_ne!(id, id_of("counters", &[1, 2, 3]));
    }

    /// Logs store the id. If it changed, a new founder could not join the existing ones.
    #[test]
    fn the_cluster_id_is_stable() {
        assert_eq!(id_of("quorate", &[1]), 0xf413_85d5_b3ea_c4a0);
    }
}
