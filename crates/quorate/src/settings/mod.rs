//! The settings of `serve`: flags, environment, file and defaults, in this order of precedence.
//!
//! Settings that etcd also has use etcd's names and meanings. A file describes either one member
//! ([`mod@file`]) or a whole cluster ([`cluster_file`]).

mod addresses;
mod cluster_file;
mod file;
mod history;
mod limits;
mod listen;
mod web_access;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use quorate_node::{LeaseConfig, SnapshotPolicy, Timing, is_vacant};
use quorate_server::{AutoCompaction, Cluster, ServerConfig, WebAccess, check_url};
use serde::Deserialize;

pub(crate) use file::File;
pub(crate) use history::{CompactionMode, Retention, auto_compaction, watch_progress_interval};
use limits::Timers;
pub(crate) use listen::listen;
use listen::{bind_all, urls};
pub(crate) use web_access::web_access;

use crate::duration;

/// The values of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ClusterState {
    /// Found a new cluster.
    New,
    /// Join a running cluster that has added this member.
    Existing,
}

/// The flags of `serve`. Each is also a `QUORATE_…` environment variable and a file key.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Settings {
    /// Name of this member, as listed in --initial-cluster [default: default]
    #[arg(long, env = "QUORATE_NAME")]
    name: Option<String>,

    /// Data directory; created if missing [default: NAME.quorate]
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA_DIR")]
    data_dir: Option<PathBuf>,

    /// URLs to listen on for clients, comma-separated [default: http://localhost:2379]
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_CLIENT_URLS")]
    listen_client_urls: Option<String>,

    /// URLs to advertise to clients [default: the listen URLs]
    #[arg(long, value_name = "URLS", env = "QUORATE_ADVERTISE_CLIENT_URLS")]
    advertise_client_urls: Option<String>,

    /// URLs to listen on for peers, comma-separated [default: http://localhost:2380]
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_PEER_URLS")]
    listen_peer_urls: Option<String>,

    /// URLs to advertise to peers [default: the listen URLs]
    #[arg(long, value_name = "URLS", env = "QUORATE_INITIAL_ADVERTISE_PEER_URLS")]
    initial_advertise_peer_urls: Option<String>,

    /// The founding members, as NAME=PEER-URL,…; must be the same on each. To join a running
    /// cluster, list this member and some running members [default: only this member]
    #[arg(long, value_name = "MEMBERS", env = "QUORATE_INITIAL_CLUSTER")]
    initial_cluster: Option<String>,

    /// Start a new cluster, or join an existing one [default: new]
    #[arg(long, value_enum, env = "QUORATE_INITIAL_CLUSTER_STATE")]
    initial_cluster_state: Option<ClusterState>,

    /// Disaster recovery: keep this member's data and remove all other members, which must be
    /// permanently lost. Remove the flag before the next start
    #[arg(long, value_name = "BOOL", env = "QUORATE_FORCE_NEW_CLUSTER", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    force_new_cluster: Option<bool>,

    /// Token that distinguishes clusters with the same URLs [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN", env = "QUORATE_INITIAL_CLUSTER_TOKEN")]
    initial_cluster_token: Option<String>,

    /// Time between the leader's heartbeats; durations without a unit are in milliseconds [default:
    /// 100ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL",
          value_parser = duration::parse_millis)]
    heartbeat_interval: Option<u64>,

    /// Minimum time without a leader before a member starts an election. The actual timeout is
    /// random, up to --election-timeout-max [default: 1s]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT",
          value_parser = duration::parse_millis)]
    election_timeout: Option<u64>,

    /// Maximum election timeout [default: twice --election-timeout]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX",
          value_parser = duration::parse_millis)]
    election_timeout_max: Option<u64>,

    /// Timeout for client requests [default: 5s plus --election-timeout-max]
    #[arg(long, value_name = "DURATION", env = "QUORATE_CLIENT_TIMEOUT",
          value_parser = duration::parse_millis)]
    client_timeout: Option<u64>,

    /// Let the leader serve reads locally for this long after a heartbeat that a quorum
    /// acknowledged. Safe only if clock drift stays within --clock-drift-max. Must be the same on
    /// all members [default: off]
    #[arg(long, value_name = "DURATION", env = "QUORATE_LEASE_DURATION",
          value_parser = duration::parse_millis)]
    lease_duration: Option<u64>,

    /// Maximum difference between the members' clock rates, in thousandths; used with
    /// --lease-duration [default: 100]
    #[arg(long, value_name = "THOUSANDTHS", env = "QUORATE_CLOCK_DRIFT_MAX")]
    clock_drift_max: Option<u32>,

    /// Maximum size of a request [default: 1572864]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MAX_REQUEST_BYTES")]
    max_request_bytes: Option<usize>,

    /// Maximum number of operations in a transaction, including nested ones [default: 128]
    #[arg(long, value_name = "COUNT", env = "QUORATE_MAX_TXN_OPS")]
    max_txn_ops: Option<usize>,

    /// Log growth that triggers a snapshot; half the size of the topics and sessions is used if
    /// that is larger [default: 67108864]
    #[arg(long, value_name = "BYTES", env = "QUORATE_SNAPSHOT_LOG_BYTES")]
    snapshot_log_bytes: Option<u64>,

    /// Amount of log to retain after compaction, so that slow followers can catch up without a
    /// snapshot [default: 16777216]
    #[arg(long, value_name = "BYTES", env = "QUORATE_SNAPSHOT_TRAILING_BYTES")]
    snapshot_trailing_bytes: Option<u64>,

    /// Maximum size of a read response; larger reads are rejected [default: 67108864]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MAX_RANGE_BYTES")]
    max_range_bytes: Option<usize>,

    /// Unit of --auto-compaction-retention [default: periodic]
    #[arg(long, value_enum, value_name = "MODE", env = "QUORATE_AUTO_COMPACTION_MODE")]
    auto_compaction_mode: Option<CompactionMode>,

    /// History to retain: a duration or a number of hours, or in revision mode a number of
    /// revisions; 0 disables automatic compaction [default: 1h]
    #[arg(long, value_name = "AMOUNT", env = "QUORATE_AUTO_COMPACTION_RETENTION")]
    auto_compaction_retention: Option<Retention>,

    /// Time between progress notifications to idle watchers that request them [default: 10m]
    #[arg(long, value_name = "DURATION", env = "QUORATE_WATCH_PROGRESS_NOTIFY_INTERVAL",
          alias = "experimental-watch-progress-notify-interval",
          value_parser = duration::parse_millis)]
    #[serde(alias = "experimental-watch-progress-notify-interval")]
    watch_progress_notify_interval: Option<u64>,

    /// Host names allowed in HTTP requests, comma-separated; * allows all. IP addresses, private
    /// names and the hosts of the members' client URLs are always allowed
    #[arg(long, value_name = "HOSTS", env = "QUORATE_HOST_WHITELIST")]
    host_whitelist: Option<String>,

    /// Origins allowed to send cross-origin HTTP requests, comma-separated, each as https://HOST or
    /// http://HOST:PORT; * allows all [default: none]
    #[arg(long, value_name = "ORIGINS", env = "QUORATE_CORS")]
    cors: Option<String>,
}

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
    snapshots: SnapshotPolicy,
    auto_compaction: Option<AutoCompaction>,
    watch_progress_interval: Duration,
    request_bytes_max: usize,
    txn_ops_max: usize,
    range_bytes_max: usize,
    web_access: WebAccess,
}

impl Settings {
    /// Fills unset settings from `rest`.
    fn or(self, rest: Self) -> Self {
        Self {
            name: self.name.or(rest.name),
            data_dir: self.data_dir.or(rest.data_dir),
            listen_client_urls: self.listen_client_urls.or(rest.listen_client_urls),
            advertise_client_urls: self.advertise_client_urls.or(rest.advertise_client_urls),
            listen_peer_urls: self.listen_peer_urls.or(rest.listen_peer_urls),
            initial_advertise_peer_urls: self
                .initial_advertise_peer_urls
                .or(rest.initial_advertise_peer_urls),
            initial_cluster: self.initial_cluster.or(rest.initial_cluster),
            initial_cluster_state: self.initial_cluster_state.or(rest.initial_cluster_state),
            force_new_cluster: self.force_new_cluster.or(rest.force_new_cluster),
            initial_cluster_token: self.initial_cluster_token.or(rest.initial_cluster_token),
            heartbeat_interval: self.heartbeat_interval.or(rest.heartbeat_interval),
            election_timeout: self.election_timeout.or(rest.election_timeout),
            election_timeout_max: self.election_timeout_max.or(rest.election_timeout_max),
            client_timeout: self.client_timeout.or(rest.client_timeout),
            lease_duration: self.lease_duration.or(rest.lease_duration),
            clock_drift_max: self.clock_drift_max.or(rest.clock_drift_max),
            max_request_bytes: self.max_request_bytes.or(rest.max_request_bytes),
            max_txn_ops: self.max_txn_ops.or(rest.max_txn_ops),
            snapshot_log_bytes: self.snapshot_log_bytes.or(rest.snapshot_log_bytes),
            snapshot_trailing_bytes: self.snapshot_trailing_bytes.or(rest.snapshot_trailing_bytes),
            max_range_bytes: self.max_range_bytes.or(rest.max_range_bytes),
            auto_compaction_mode: self.auto_compaction_mode.or(rest.auto_compaction_mode),
            auto_compaction_retention: self
                .auto_compaction_retention
                .or(rest.auto_compaction_retention),
            watch_progress_notify_interval: self
                .watch_progress_notify_interval
                .or(rest.watch_progress_notify_interval),
            host_whitelist: self.host_whitelist.or(rest.host_whitelist),
            cors: self.cors.or(rest.cors),
        }
    }

    /// Applies the defaults and validates the settings, without binding ports or writing files.
    pub(crate) fn plan(self) -> Result<Plan> {
        let name = self.name.unwrap_or_else(|| "default".into());
        let data_dir = self.data_dir.unwrap_or_else(|| format!("{name}.quorate").into());
        let listen_client = self.listen_client_urls.unwrap_or("http://localhost:2379".into());
        let listen_peer = self.listen_peer_urls.unwrap_or("http://localhost:2380".into());
        check_directory(&data_dir)?;
        let advertised = self.advertise_client_urls.iter().flat_map(|list| urls(list));
        check_urls("--advertise-client-urls", advertised)?;
        check_urls("--listen-client-urls", urls(&listen_client))?;
        check_urls("--listen-peer-urls", urls(&listen_peer))?;
        let advertise_client = self.advertise_client_urls.unwrap_or(listen_client.clone());
        let advertise_peer = self.initial_advertise_peer_urls.unwrap_or(listen_peer.clone());
        let members = self.initial_cluster.unwrap_or_else(|| {
            let pairs: Vec<_> =
                urls(&advertise_peer).iter().map(|url| format!("{name}={url}")).collect();
            pairs.join(",")
        });
        let token = self.initial_cluster_token.unwrap_or("etcd-cluster".into());
        let cluster = Cluster::parse(&members, &token)?;
        let empty = is_vacant(&data_dir);
        if empty {
            check_advertised(&cluster, &name, &advertise_peer)?;
        }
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
        let peer_urls = urls(&listen_peer);
        ensure!(!peer_urls.is_empty(), "--listen-peer-urls is empty; set at least one URL");
        let client_urls = urls(&listen_client);
        ensure!(!client_urls.is_empty(), "--listen-client-urls is empty; set at least one URL");
        let mut web_access = web_access(self.host_whitelist.as_deref(), self.cors.as_deref())?;
        for url in &client_urls {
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
            advertise_client_urls: urls(&advertise_client),
            advertise_peer_urls: urls(&advertise_peer),
            joins,
            force_new_cluster,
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
        })
    }
}

/// Checks that each URL of a flag is valid.
fn check_urls(flag: &'static str, urls: impl IntoIterator<Item = String>) -> Result<()> {
    urls.into_iter().try_for_each(|url| check_url(&url)).context(flag)
}

/// Checks that neither the data directory nor one of its ancestors is a file.
fn check_directory(data_dir: &Path) -> Result<()> {
    let mut above = data_dir.ancestors();
    if let Some(file) = above.find(|path| path.exists()).filter(|path| !path.is_dir()) {
        bail!("--data-dir: {} is not a directory; choose another path", file.display());
    }
    Ok(())
}

/// Checks that the advertised peer URLs match `--initial-cluster`, because the member id is derived
/// from them.
fn check_advertised(cluster: &Cluster, name: &str, advertise_peer: &str) -> Result<()> {
    let Some(member) = cluster.member(name) else { return Ok(()) };
    let mut advertised = urls(advertise_peer);
    advertised.sort();
    ensure!(
        member.peer_urls == advertised,
        "--initial-cluster lists {name} at {}, but --initial-advertise-peer-urls is {}; set both \
         to the URL at which the other members reach this member",
        member.peer_urls.join(","),
        advertised.join(","),
    );
    Ok(())
}

impl Plan {
    /// Binds the ports.
    pub(crate) fn bind(self) -> Result<ServerConfig> {
        Ok(ServerConfig {
            client_listeners: bind_all("--listen-client-urls", &self.client_urls)?,
            peer_listeners: bind_all("--listen-peer-urls", &self.peer_urls)?,
            advertise_client_urls: self.advertise_client_urls,
            advertise_peer_urls: self.advertise_peer_urls,
            name: self.name,
            cluster: self.cluster,
            joins: self.joins,
            force_new_cluster: self.force_new_cluster,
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
        })
    }
}
