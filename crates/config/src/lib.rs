//! The settings of `serve`: flags, environment, file and defaults, in this order of precedence.
//!
//! Settings that etcd also has use etcd's names and meanings. A file describes either one member
//! or a whole cluster (`file/`). [`etcd`] translates etcd's own sources.
//!
//! A new setting needs a field in [`Settings`], a field in [`ServerConfig`], and one line that
//! converts the first into the second.

mod data_dir;
pub mod etcd;
mod file;
mod flags;
mod history;
pub mod json_log;
mod limits;
mod listen;
pub mod log_output;
mod logging;
mod security;
mod web_access;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_server::data_dir::is_vacant;
use quorate_server::{AuthConfig, Cluster, Scope, ServerConfig};
use quorate_tls::is_tls_url;

pub use file::Sources;
pub use flags::{ClusterState, Settings};
pub use history::{CompactionMode, Retention};
use history::{auto_compaction, watch_progress_interval};
pub use listen::{BindError, address_of};
use listen::{bind, bind_clients, checked_urls, is_same_address, routable_address};
pub use logging::Logging;
use security::Security;
use web_access::web_access;

/// Returns a command with all flags that `serve` accepts.
pub fn serve_flags() -> clap::Command {
    Logging::augment_args(Sources::augment_args(clap::Command::new("serve")))
}

/// Validated settings. To start a member, call [`Self::bind`] and then [`Self::load`].
#[derive(Debug)]
pub struct Plan {
    /// The configuration, which still lacks its listeners, certificates and keys.
    pub config: ServerConfig,
    /// The URLs to listen on for clients.
    pub client_urls: Vec<String>,
    /// The URLs to listen on for peers.
    pub peer_urls: Vec<String>,
    http_urls: Vec<String>,
    metrics_urls: Vec<String>,
    security: Security,
}

impl Plan {
    /// Returns the warnings about settings that have no effect on some listeners.
    pub fn warnings(&self) -> &[String] {
        &self.security.warnings
    }

    /// Binds the ports. Nothing is written yet.
    pub fn bind(&mut self) -> Result<(), BindError> {
        let config = &mut self.config;
        let client_scope = if self.http_urls.is_empty() { Scope::All } else { Scope::Grpc };
        for (flag, urls, scope) in [
            ("--listen-client-urls", &self.client_urls, client_scope),
            ("--listen-client-http-urls", &self.http_urls, Scope::Http),
            ("--listen-metrics-urls", &self.metrics_urls, Scope::Probes),
        ] {
            config.client_listeners.extend(bind_clients(flag, urls, scope)?);
        }
        for url in &self.peer_urls {
            let socket = bind("--listen-peer-urls", url)?;
            match is_tls_url(url) {
                true => config.peer_tls_listeners.push(socket),
                false => config.peer_listeners.push(socket),
            }
        }
        Ok(())
    }

    /// Loads the certificates and keys, and returns the complete configuration.
    pub fn load(mut self) -> Result<ServerConfig> {
        self.security.load(&mut self.config).into_iter().collect::<Result<()>>()?;
        Ok(self.config)
    }
}

impl Settings {
    /// Applies the defaults and validates the settings, without binding ports or writing files.
    pub fn plan(self) -> Result<Plan> {
        let client_urls =
            self.listen_urls("--listen-client-urls", self.listen_client_urls.as_deref(), 2379)?;
        let peer_urls =
            self.listen_urls("--listen-peer-urls", self.listen_peer_urls.as_deref(), 2380)?;
        let http_urls =
            checked_urls("--listen-client-http-urls", self.listen_client_http_urls.as_deref())?;
        let metrics_urls =
            checked_urls("--listen-metrics-urls", self.listen_metrics_urls.as_deref())?;
        let mut config = self.config(&client_urls, &peer_urls)?;
        check_start(&config)?;
        for url in client_urls.iter().chain(&http_urls) {
            config.web_access.add_url(url);
        }
        let security = Security::default();
        let mut plan = Plan { config, client_urls, peer_urls, http_urls, metrics_urls, security };
        plan.security = Security::new(self, &plan)?;
        Ok(plan)
    }

    fn config(&self, client_urls: &[String], peer_urls: &[String]) -> Result<ServerConfig> {
        let name = self.name.clone().unwrap_or_else(|| "default".into());
        let (data_dir, etcd_wal_dir) = data_dir::choose(self, &name)?;
        let (cluster, advertise_peer_urls) =
            self.founding(&name, peer_urls, is_vacant(&data_dir))?;
        let advertised = self.advertise_client_urls.clone().unwrap_or(client_urls.join(","));
        let timing = limits::timing(
            self.heartbeat_interval,
            self.election_timeout,
            self.election_timeout_max,
        )?;
        // By default, etcd retains all history.
        let retain_all = self.has_etcd_defaults.then_some(Retention::Number(0));
        let retention = self.auto_compaction_retention.or(retain_all);
        Ok(ServerConfig {
            name,
            cluster,
            data_dir,
            etcd_wal_dir,
            peer_local_address: routable_address(&advertise_peer_urls)
                .filter(|_| self.set_member_localaddr == Some(true)),
            advertise_peer_urls,
            advertise_client_urls: checked_urls("--advertise-client-urls", Some(&advertised))?,
            joins: self.initial_cluster_state == Some(ClusterState::Existing),
            force_new_cluster: self.force_new_cluster.unwrap_or(false),
            accept_data_loss: self.accept_data_loss.unwrap_or(false),
            keep_restored_members: self.keep_restored_members.unwrap_or(false),
            timing,
            lease: limits::lease(self.lease_duration, self.clock_drift_max, timing)?,
            client_timeout: limits::client_timeout(self.client_timeout, timing)?,
            snapshots: limits::snapshots(self.snapshot_log_bytes, self.snapshot_trailing_bytes)?,
            auto_compaction: auto_compaction(self.auto_compaction_mode, retention)?,
            watch_progress_interval: watch_progress_interval(self.watch_progress_notify_interval)?,
            request_bytes_max: limits::request_bytes(self.max_request_bytes)?,
            txn_ops_max: self.max_txn_ops.unwrap_or(ServerConfig::TXN_OPS_MAX),
            streams_max: self.max_concurrent_streams.filter(|max| 0 < *max).unwrap_or(u32::MAX),
            quota_bytes: limits::quota(self.quota_backend_bytes),
            slow_request_threshold: limits::slow_threshold(self.warning_unary_request_duration),
            web_access: web_access(self.host_whitelist.as_deref(), self.cors.as_deref())?,
            strict_reconfig_check: self.strict_reconfig_check.unwrap_or(true),
            enable_lease_checkpoints: self.enable_lease_checkpoint.unwrap_or(false),
            upgrade_delay: limits::upgrade_delay(self.upgrade_delay.as_deref())?,
            enable_gateway: self.enable_grpc_gateway.unwrap_or(true),
            peer_skip_client_san_verification: self.peer_skip_client_san_verification == Some(true),
            audit_log: self.audit_log.clone(),
            backup: history::backup(self)?,
            controls_url: None,
            // `Plan::bind` and `Plan::load` set the remaining fields.
            client_listeners: Vec::new(),
            peer_listeners: Vec::new(),
            peer_tls_listeners: Vec::new(),
            client_tls: None,
            peer_tls: None,
            auth: AuthConfig::default(),
        })
    }

    /// Returns the initial cluster and this member's advertised peer URLs.
    fn founding(
        &self,
        name: &str,
        peer_urls: &[String],
        is_empty: bool,
    ) -> Result<(Cluster, Vec<String>)> {
        let given = self.initial_advertise_peer_urls.as_deref();
        let mut advertised = match given {
            Some(_) => checked_urls("--initial-advertise-peer-urls", given)?,
            None => peer_urls.to_vec(),
        };
        let members = self.initial_cluster.clone().unwrap_or_else(|| {
            let pairs: Vec<_> = advertised.iter().map(|url| format!("{name}={url}")).collect();
            pairs.join(",")
        });
        let token = self.initial_cluster_token.as_deref().unwrap_or("etcd-cluster");
        let cluster = Cluster::parse(&members, token)?;
        if let Some(member) = cluster.member(name) {
            if self.has_etcd_defaults && given.is_none() {
                advertised.clone_from(&member.peer_urls);
            } else if is_empty {
                check_advertised(name, &member.peer_urls, &advertised)?;
                advertised.clone_from(&member.peer_urls);
            }
        }
        Ok((cluster, advertised))
    }

    /// Returns the URLs of a listener flag that has a default.
    fn listen_urls(
        &self,
        flag: &'static str,
        list: Option<&str>,
        port: u16,
    ) -> Result<Vec<String>> {
        let scheme = if self.certs.is_some() { "https" } else { "http" };
        let default = format!("{scheme}://localhost:{port}");
        let urls = checked_urls(flag, list.or(Some(&default)))?;
        ensure!(!urls.is_empty(), "{flag} is empty; set at least one URL");
        Ok(urls)
    }
}

/// Checks that the data directory allows the requested kind of start.
fn check_start(config: &ServerConfig) -> Result<()> {
    if !is_vacant(&config.data_dir) {
        return Ok(());
    }
    let data_dir = config.data_dir.display();
    ensure!(
        !config.force_new_cluster,
        "--force-new-cluster needs the data of a surviving member, but {data_dir} has no data; \
         check --data-dir, or restore a backup ('quorate snapshot restore')"
    );
    ensure!(
        !config.joins || config.cluster.members.iter().any(|member| member.name != config.name),
        "--initial-cluster-state is existing, but --initial-cluster lists no other member and \
         {data_dir} is empty; list running members, as printed by 'quorate member add', or use \
         'new' to start a new cluster"
    );
    Ok(())
}

/// Checks that the advertised peer URLs match `--initial-cluster`, because the member id is derived
/// from them. As in etcd, a host name matches its address.
fn check_advertised(name: &str, listed: &[String], advertised: &[String]) -> Result<()> {
    let covers = |all: &[String], some: &[String]| {
        let has = |url: &String| all.contains(url) || all.iter().any(|it| is_same_address(it, url));
        some.iter().all(has)
    };
    ensure!(
        covers(listed, advertised) && covers(advertised, listed),
        "--initial-cluster lists {name} at {}, but --initial-advertise-peer-urls is {}; set both \
         to the URL at which the other members reach this member",
        listed.join(","),
        advertised.join(","),
    );
    Ok(())
}
