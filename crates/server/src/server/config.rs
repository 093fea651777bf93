//! The configuration of a server.
//!
//! The settings form groups, one for each part that reads them. A group has its defaults beside
//! its fields, and its part receives it as a whole. A new setting therefore needs no code that
//! passes it on.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_backup::continuous::BackupConfig;
use quorate_backup::initial_cluster::Cluster;
use quorate_http::listen::{self, ClientListener};
use quorate_node::internal::NodeSettings;

use super::ServerError;
use super::start::{self, InitialRestore, JoinClient};
use crate::member::auth::config::AuthConfig;
use crate::member::settings::MemberSettings;
use crate::router::cors::WebAccess;

/// The settings of a server. The listeners are already bound, so a port conflict is detected before
/// anything is written.
#[derive(Debug)]
pub struct ServerConfig {
    /// The member's name, which must appear in `cluster`.
    pub name: String,
    /// The initial members. If this member [joins](StartSettings::joins) a cluster, the list names
    /// this member and running members. Ignored once the member has data.
    pub cluster: Cluster,
    /// The data directory, which is created if missing.
    pub data_dir: PathBuf,
    /// The settings that decide how the member starts.
    pub start: StartSettings,
    /// The settings of Raft and of the peer connections.
    pub node: NodeSettings,
    /// The settings of requests and of background tasks.
    pub member: MemberSettings,
    /// The settings of the client URLs.
    pub clients: ClientSettings,
    /// The settings for tokens and passwords.
    pub auth: AuthConfig,
    /// The continuous backup.
    pub backup: BackupConfig,
}

impl ServerConfig {
    /// Runs the checks with which a start begins, and changes nothing.
    ///
    /// # Errors
    /// Fails if root's password is invalid, or the settings conflict with those of a restore.
    pub fn check(&self) -> Result<(), ServerError> {
        if !self.auth.has_valid_root_password() {
            return Err(ServerError::RootPassword);
        }
        start::check_restore(self)
    }
}

/// The settings that decide how a member starts.
#[derive(Debug, Default)]
pub struct StartSettings {
    /// True if this member was added to a running cluster, and must request its id from the other
    /// members. Ignored once the member has data.
    pub joins: bool,
    /// The URLs in [`quorate_node::Halted::MustRejoin`], if the previous run ended with that. A
    /// member without data then joins through them.
    pub rejoin_urls: Vec<String>,
    /// The client with which a member without data adds itself to a cluster (`--join`).
    pub join_client: Option<Arc<dyn JoinClient>>,
    /// The backup from which a member without data founds its cluster.
    pub initial_restore: Option<InitialRestore>,
    /// True if a removed member waits until it is added again, and then deletes its data.
    pub waits_if_removed: bool,
    /// True to found a cluster even if the target of the backup has another cluster's archive, and
    /// to end the warning of a newer archive.
    pub begins_new_archive: bool,
    /// The number of a request to force a new cluster. A data directory acts on each number once.
    pub force_request: Option<u64>,
    /// True to force a new cluster without raising the revision and the numbers of the topics.
    pub keeps_revision: bool,
    /// True to start a restored data directory even if it lacks some of the initial members.
    pub keep_restored_members: bool,
    /// The directory of etcd's log, which is read only to import etcd's data.
    pub etcd_wal_dir: PathBuf,
}

/// The settings of the client URLs.
#[derive(Debug)]
pub struct ClientSettings {
    /// The listeners for client connections.
    pub listeners: Vec<ClientListener>,
    /// The URLs advertised to clients.
    pub advertise_urls: Vec<String>,
    /// The settings of the connections, which all listeners share.
    pub http: listen::Settings,
    /// The allowed origins and host names for browser requests.
    pub web_access: WebAccess,
    /// True to serve etcd's JSON gateway under `/v3`.
    pub enable_gateway: bool,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            advertise_urls: Vec::new(),
            http: listen::Settings::default(),
            web_access: WebAccess::default(),
            enable_gateway: true,
        }
    }
}
