//! The settings of `serve`: flags, environment, file and defaults, in this order of precedence.
//!
//! Settings that etcd also has use etcd's names and meanings. A file describes either one member
//! ([`mod@file`]) or a whole cluster ([`cluster_file`]). [`etcd`] translates etcd's own sources.

mod addresses;
mod cluster_file;
mod data_dir;
pub(crate) mod etcd;
mod file;
mod history;
mod limits;
mod listen;
mod web_access;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};
use quorate_node::{LeaseConfig, SnapshotPolicy, Timing, is_vacant};
use quorate_server::{AutoCompaction, Cluster, Scope, ServerConfig, WebAccess};
use serde::Deserialize;

pub(crate) use file::File;
pub(crate) use history::{CompactionMode, Retention, auto_compaction, watch_progress_interval};
use limits::Timers;
pub(crate) use listen::listen;
use listen::{bind_all, checked_urls, is_same_address};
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

    /// Data directory; created if missing [default: NAME.quorate; NAME.etcd if started as etcd]
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA_DIR")]
    data_dir: Option<PathBuf>,

    /// URLs to listen on for clients, comma-separated [default: http://localhost:2379]
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_CLIENT_URLS")]
    listen_client_urls: Option<String>,

    /// URLs to listen on for HTTP clients; if set, --listen-client-urls serves only gRPC
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_CLIENT_HTTP_URLS")]
    listen_client_http_urls: Option<String>,

    /// Additional URLs that serve only /metrics, /health, /livez, /readyz and /version
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_METRICS_URLS")]
    listen_metrics_urls: Option<String>,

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
    /// revisions; 0 disables automatic compaction [default: 1h; 0 if started as etcd]
    #[arg(long, value_name = "AMOUNT", env = "QUORATE_AUTO_COMPACTION_RETENTION")]
    auto_compaction_retention: Option<Retention>,

    /// Time between progress notifications to idle watchers that request them [default: 10m]
    #[arg(long, value_name = "DURATION", env = "QUORATE_WATCH_PROGRESS_NOTIFY_INTERVAL",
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

    /// Size of the stored data above which writes are rejected; a negative number disables the
    /// quota [default: derived from the memory limit]
    #[arg(long, value_name = "BYTES", env = "QUORATE_QUOTA_BACKEND_BYTES")]
    quota_backend_bytes: Option<i64>,

    /// Duration above which a request is logged as slow [default: 300ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_WARNING_UNARY_REQUEST_DURATION",
          value_parser = duration::parse_exact)]
    #[serde(default, deserialize_with = "duration::deserialize_millis")]
    warning_unary_request_duration: Option<Duration>,

    /// Serve etcd's JSON gateway under /v3 [default: true]
    #[arg(long, value_name = "BOOL", env = "QUORATE_ENABLE_GRPC_GATEWAY", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    enable_grpc_gateway: Option<bool>,

    #[arg(skip)]
    #[serde(skip)]
    has_etcd_defaults: bool,

    #[arg(skip)]
    #[serde(skip)]
    pub(crate) etcd_wal_dir: Option<PathBuf>,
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
    http_urls: Vec<String>,
    metrics_urls: Vec<String>,
    quota_bytes: Option<u64>,
    slow_request_threshold: Duration,
    enable_gateway: bool,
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
            listen_client_http_urls: self.listen_client_http_urls.or(rest.listen_client_http_urls),
            listen_metrics_urls: self.listen_metrics_urls.or(rest.listen_metrics_urls),
            quota_backend_bytes: self.quota_backend_bytes.or(rest.quota_backend_bytes),
            warning_unary_request_duration: self
                .warning_unary_request_duration
                .or(rest.warning_unary_request_duration),
            enable_grpc_gateway: self.enable_grpc_gateway.or(rest.enable_grpc_gateway),
            has_etcd_defaults: self.has_etcd_defaults || rest.has_etcd_defaults,
            etcd_wal_dir: self.etcd_wal_dir.or(rest.etcd_wal_dir),
        }
    }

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
        let name = self.name.clone().unwrap_or_else(|| "default".into());
        let data_dir = data_dir::choose(&self, &name)?;
        let listen_client = self.listen_client_urls.as_deref().or(Some("http://localhost:2379"));
        let client_urls = checked_urls("--listen-client-urls", listen_client)?;
        ensure!(!client_urls.is_empty(), "--listen-client-urls is empty; set at least one URL");
        let listen_peer = self.listen_peer_urls.as_deref().or(Some("http://localhost:2380"));
        let peer_urls = checked_urls("--listen-peer-urls", listen_peer)?;
        ensure!(!peer_urls.is_empty(), "--listen-peer-urls is empty; set at least one URL");
        let http_urls =
            checked_urls("--listen-client-http-urls", self.listen_client_http_urls.as_deref())?;
        let advertise_client = self.advertise_client_urls.as_deref().or(listen_client);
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
    /// Binds the ports.
    pub(crate) fn bind(self) -> Result<ServerConfig> {
        let client_scope = if self.http_urls.is_empty() { Scope::All } else { Scope::Grpc };
        let mut client_listeners = Vec::new();
        for (flag, urls, scope) in [
            ("--listen-client-urls", &self.client_urls, client_scope),
            ("--listen-client-http-urls", &self.http_urls, Scope::Http),
            ("--listen-metrics-urls", &self.metrics_urls, Scope::Probes),
        ] {
            let listeners = bind_all(flag, urls)?.into_iter();
            client_listeners.extend(listeners.map(|listener| (listener, scope)));
        }
        Ok(ServerConfig {
            client_listeners,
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
            quota_bytes: self.quota_bytes,
            members_in_process: 1,
            slow_request_threshold: self.slow_request_threshold,
            enable_gateway: self.enable_gateway,
        })
    }
}
