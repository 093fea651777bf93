//! The settings of `serve`: flags, environment, file and defaults, in this order of precedence.
//!
//! Settings that etcd also has use etcd's names and meanings. A file describes either one member
//! ([`mod@file`]) or a whole cluster ([`cluster_file`]). [`etcd`] translates etcd's own sources.

mod addresses;
mod cluster_file;
mod data_dir;
pub(crate) mod etcd;
mod file;
mod flags;
mod history;
mod limits;
mod listen;
mod security;
mod web_access;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_node::{LeaseConfig, SnapshotPolicy, Timing, is_vacant};
use quorate_server::{AutoCompaction, ClientListener, Cluster, Scope, ServerConfig, WebAccess};

pub(crate) use file::File;
use flags::ClusterState;
pub(crate) use flags::Settings;
pub(crate) use history::{CompactionMode, Retention, auto_compaction, watch_progress_interval};
use limits::Timers;
pub(crate) use listen::{address_of, listen};
use listen::{bind, checked_urls, is_https, is_same_address};
use security::Security;
pub(crate) use web_access::web_access;

/// Validated settings. No port is bound and nothing is written yet.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) name: String,
    /// The founding members.
    pub(crate) cluster: Cluster,
    pub(crate) data_dir: PathBuf,
    /// The URLs to listen on for clients.
    pub(crate) client_urls: Vec<String>,
    /// The URLs to listen on for peers.
    pub(crate) peer_urls: Vec<String>,
    pub(crate) timing: Timing,
    /// The lease configuration, if lease reads are enabled.
    pub(crate) lease: Option<LeaseConfig>,
    /// The timeout of client requests.
    pub(crate) client_timeout: Duration,
    advertise_client_urls: Vec<String>,
    advertise_peer_urls: Vec<String>,
    joins: bool,
    force_new_cluster: bool,
    accept_data_loss: bool,
    keep_restored_members: bool,
    snapshots: SnapshotPolicy,
    auto_compaction: Option<AutoCompaction>,
    watch_progress_interval: Duration,
    request_bytes_max: usize,
    txn_ops_max: usize,
    range_bytes_max: usize,
    web_access: WebAccess,
    http_urls: Vec<String>,
    metrics_urls: Vec<String>,
    quota_bytes: Option<u64>,
    slow_request_threshold: Duration,
    enable_gateway: bool,
    pub(crate) security: Security,
}

impl Settings {
    /// Selects etcd's defaults for the data directory, the advertised peer URLs and compaction.
    pub(crate) fn with_etcd_defaults(self) -> Self {
        self.or(Self {
            has_etcd_defaults: true,
            auto_compaction_retention: Some(Retention::Number(0)),
            ..Self::default()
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

    /// Applies the defaults and validates the settings, without binding ports or writing files.
    pub(crate) fn plan(self) -> Result<Plan> {
        let mut plan = self.plan_without_security()?;
        plan.security = Security::new(self, &plan)?;
        Ok(plan)
    }

    /// Returns the URLs of a listener flag that has a default.
    fn listen_urls(
        &self,
        flag: &'static str,
        list: Option<&str>,
        port: u16,
    ) -> Result<Vec<String>> {
        let default = format!("{}://localhost:{port}", self.default_scheme());
        let urls = checked_urls(flag, list.or(Some(&default)))?;
        ensure!(!urls.is_empty(), "{flag} is empty; set at least one URL");
        Ok(urls)
    }

    fn default_scheme(&self) -> &'static str {
        if self.certs.is_some() { "https" } else { "http" }
    }

    fn plan_without_security(&self) -> Result<Plan> {
        let name = self.name.clone().unwrap_or_else(|| "default".into());
        let data_dir = data_dir::choose(self, &name)?;
        let client_urls =
            self.listen_urls("--listen-client-urls", self.listen_client_urls.as_deref(), 2379)?;
        let peer_urls =
            self.listen_urls("--listen-peer-urls", self.listen_peer_urls.as_deref(), 2380)?;
        let http_urls =
            checked_urls("--listen-client-http-urls", self.listen_client_http_urls.as_deref())?;
        let listen_client = client_urls.join(",");
        let advertise_client = self.advertise_client_urls.as_deref().or(Some(&listen_client));
        let empty = is_vacant(&data_dir);
        let (cluster, advertise_peer_urls) = self.founding(&name, &peer_urls, empty)?;
        let timing = limits::timing(Timers {
            heartbeat_interval: self.heartbeat_interval,
            election_timeout: self.election_timeout,
            election_timeout_max: self.election_timeout_max,
        })?;
        let joins = self.initial_cluster_state == Some(ClusterState::Existing);
        let force_new_cluster = self.force_new_cluster.unwrap_or(false);
        ensure!(
            !(force_new_cluster && empty),
            "--force-new-cluster needs the data of a surviving member, but {} has no data; check \
             --data-dir, or restore a backup ('quorate snapshot restore')",
            data_dir.display()
        );
        if joins && empty && cluster.members.iter().all(|member| member.name == name) {
            bail!(
                "--initial-cluster-state is existing, but --initial-cluster lists no other member \
                 and {} is empty; list running members, as printed by 'quorate member add', or use \
                 'new' to start a new cluster",
                data_dir.display()
            );
        }
        let mut web_access = web_access(self.host_whitelist.as_deref(), self.cors.as_deref())?;
        for url in client_urls.iter().chain(&http_urls) {
            web_access.add_url(url);
        }
        Ok(Plan {
            name,
            cluster,
            data_dir,
            client_urls,
            peer_urls,
            timing,
            lease: limits::lease(self.lease_duration, self.clock_drift_max, timing)?,
            client_timeout: limits::client_timeout(self.client_timeout, timing)?,
            advertise_client_urls: checked_urls("--advertise-client-urls", advertise_client)?,
            advertise_peer_urls,
            joins,
            force_new_cluster,
            accept_data_loss: self.accept_data_loss.unwrap_or(false),
            keep_restored_members: self.keep_restored_members.unwrap_or(false),
            snapshots: limits::snapshots(self.snapshot_log_bytes, self.snapshot_trailing_bytes)?,
            auto_compaction: auto_compaction(
                self.auto_compaction_mode,
                self.auto_compaction_retention,
            )?,
            watch_progress_interval: watch_progress_interval(self.watch_progress_notify_interval)?,
            request_bytes_max: limits::bytes(
                "--max-request-bytes",
                self.max_request_bytes,
                ServerConfig::REQUEST_BYTES_MAX,
                &limits::REQUEST_BYTES,
            )?,
            txn_ops_max: self.max_txn_ops.unwrap_or(ServerConfig::TXN_OPS_MAX),
            range_bytes_max: limits::bytes(
                "--max-range-bytes",
                self.max_range_bytes,
                ServerConfig::RANGE_BYTES_MAX,
                &limits::RANGE_BYTES,
            )?,
            web_access,
            http_urls,
            metrics_urls: checked_urls(
                "--listen-metrics-urls",
                self.listen_metrics_urls.as_deref(),
            )?,
            quota_bytes: limits::quota(self.quota_backend_bytes),
            slow_request_threshold: limits::slow_request_threshold(
                self.warning_unary_request_duration,
            ),
            enable_gateway: self.enable_grpc_gateway.unwrap_or(true),
            security: Security::default(),
        })
    }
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

impl Plan {
    /// Binds the ports, and loads the certificates and keys.
    pub(crate) fn bind(self) -> Result<ServerConfig> {
        self.security.check_folder(&self.name)?;
        let client_scope = if self.http_urls.is_empty() { Scope::All } else { Scope::Grpc };
        let mut client_listeners = Vec::new();
        for (flag, urls, scope) in [
            ("--listen-client-urls", &self.client_urls, client_scope),
            ("--listen-client-http-urls", &self.http_urls, Scope::Http),
            ("--listen-metrics-urls", &self.metrics_urls, Scope::Probes),
        ] {
            for url in urls {
                let (socket, is_tls) = (bind(flag, url)?, is_https(url));
                client_listeners.push(ClientListener { socket, scope, is_tls });
            }
        }
        let bind_peers = |is_tls| -> Result<Vec<_>> {
            let urls = self.peer_urls.iter().filter(|url| is_https(url) == is_tls);
            urls.map(|url| bind("--listen-peer-urls", url)).collect()
        };
        Ok(ServerConfig {
            client_listeners,
            peer_listeners: bind_peers(false)?,
            peer_tls_listeners: bind_peers(true)?,
            auth: self.security.load_auth()?,
            client_tls: self.security.client.load(&self.data_dir)?,
            peer_tls: self.security.load_peer(&self.name, &self.data_dir)?,
            peer_skip_client_san_verification: self.security.skips_peer_address_check(),
            audit_log: self.security.audit_log(),
            advertise_client_urls: self.advertise_client_urls,
            advertise_peer_urls: self.advertise_peer_urls,
            name: self.name,
            cluster: self.cluster,
            joins: self.joins,
            force_new_cluster: self.force_new_cluster,
            accept_data_loss: self.accept_data_loss,
            keep_restored_members: self.keep_restored_members,
            data_dir: self.data_dir,
            timing: self.timing,
            snapshots: self.snapshots,
            auto_compaction: self.auto_compaction,
            watch_progress_interval: self.watch_progress_interval,
            lease: self.lease,
            client_timeout: self.client_timeout,
            request_bytes_max: self.request_bytes_max,
            txn_ops_max: self.txn_ops_max,
            range_bytes_max: self.range_bytes_max,
            web_access: self.web_access,
            quota_bytes: self.quota_bytes,
            members_in_process: 1,
            slow_request_threshold: self.slow_request_threshold,
            enable_gateway: self.enable_gateway,
        })
    }
}
