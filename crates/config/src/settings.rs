//! The flags of `serve`, with their help texts, and the field of the server that each one sets.
//!
//! A flag is `None` unless a source sets it. Its default lies with the group that reads it, such as
//! [`MemberSettings`], and `show_default` adds that value to the help text. Only a default that is
//! a rule, and not a value, is written into the comment.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_node::Timing;
use quorate_node::internal::SnapshotPolicy;
use quorate_node::internal::{NodeSettings, UpgradePolicy};
use quorate_server::{
    AuthConfig, AutoCompaction, BACKUP_RETENTION_DEFAULT, ClientSettings, Limits, ListenerSettings,
    MemberSettings, Password, StartSettings,
};
use quorate_tls::Version;

use crate::help::{self, ShowDefault};
use crate::{duration, units};

/// The headings in the help.
const TLS: &str = "TLS (docs/operating/security.md)";
const BACKUP: &str = "Continuous backup (docs/operating/backup.md#continuous-backup)";
const USERS: &str = "Users (docs/operating/security.md#users)";

/// The values of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    /// Found a new cluster.
    #[default]
    New,
    /// Join a running cluster that has added this member.
    Existing,
}

/// The flags of `serve`. Each is also a `QUORATE_…` environment variable and a file key.
#[derive(Args, Clone, Debug, Default)]
pub struct Settings {
    /// Name of this member, as listed in --initial-cluster
    #[arg(long, env = "QUORATE_NAME")]
    #[arg(show_default = Self::NAME_DEFAULT)]
    pub name: Option<String>,

    /// Data directory; created if missing [default: NAME.quorate; NAME.etcd if started as etcd]
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,

    /// URLs to listen on for clients, comma-separated
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_CLIENT_URLS")]
    #[arg(show_default = local_url("http", Self::CLIENT_PORT_DEFAULT))]
    pub listen_client_urls: Option<String>,

    /// URLs to listen on for HTTP clients; if set, --listen-client-urls serves only gRPC
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_CLIENT_HTTP_URLS")]
    pub listen_client_http_urls: Option<String>,

    /// Additional URLs that serve only /metrics, /health, /livez, /readyz and /version
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_METRICS_URLS")]
    pub listen_metrics_urls: Option<String>,

    /// URLs to advertise to clients [default: the listen URLs]
    #[arg(long, value_name = "URLS", env = "QUORATE_ADVERTISE_CLIENT_URLS")]
    pub advertise_client_urls: Option<String>,

    /// URLs to listen on for peers, comma-separated
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_PEER_URLS")]
    #[arg(show_default = local_url("http", Self::PEER_PORT_DEFAULT))]
    pub listen_peer_urls: Option<String>,

    /// URLs to listen on only if the member has peers, --initial-cluster or
    /// --initial-advertise-peer-urls
    #[arg(long, value_name = "URLS", env = "QUORATE_LISTEN_PEER_URLS_DEFAULT", hide = true)]
    #[arg(show_default = local_url("http", Self::PEER_PORT_DEFAULT))]
    pub listen_peer_urls_default: Option<String>,

    /// URLs to advertise to peers [default: the listen URLs]
    #[arg(long, value_name = "URLS", env = "QUORATE_INITIAL_ADVERTISE_PEER_URLS")]
    pub initial_advertise_peer_urls: Option<String>,

    /// The initial members, as NAME=PEER-URL,…; must be the same on each. To join a running
    /// cluster, list this member and some running members [default: only this member]
    #[arg(long, value_name = "MEMBERS", env = "QUORATE_INITIAL_CLUSTER")]
    pub initial_cluster: Option<String>,

    /// Start a new cluster, or join an existing one
    #[arg(long, value_enum, env = "QUORATE_INITIAL_CLUSTER_STATE")]
    #[arg(show_default = help::choice(ClusterState::default()))]
    pub initial_cluster_state: Option<ClusterState>,

    /// Client URLs of a running cluster, comma-separated. A member without data adds itself to it,
    /// and votes once it has caught up. Needs the credentials of 'quorate member add', as variables
    #[arg(long, value_name = "URLS", env = "QUORATE_JOIN")]
    pub join: Option<String>,

    /// Snapshot file, or URL of a continuous backup, from which a new cluster starts. A member with
    /// data ignores it, and an empty member of a running cluster joins
    #[arg(long, value_name = "FILE|URL", env = "QUORATE_INITIAL_RESTORE")]
    pub initial_restore: Option<String>,

    /// The point of a continuous backup in --initial-restore: a revision, or a time such as
    /// 2027-01-15T08:00:00Z; must be the same on all initial members [default: the end]
    #[arg(long, value_name = "TIME|REVISION", env = "QUORATE_INITIAL_RESTORE_AT")]
    pub initial_restore_at: Option<String>,

    /// Let --initial-restore restore the rest of a damaged backup. A gap can bring back an old
    /// value or a deleted key
    #[arg(long, value_name = "BOOL", env = "QUORATE_INITIAL_RESTORE_ALLOW_PARTIAL",
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub initial_restore_allow_partial: Option<bool>,

    /// If the cluster has removed this member, keep its data and wait. Once its peer URL has been
    /// added again, delete the data and join
    #[arg(long, value_name = "BOOL", env = "QUORATE_WAIT_IF_REMOVED", num_args = 0..=1,
          require_equals = true, default_missing_value = "true", hide = true)]
    pub wait_if_removed: Option<bool>,

    /// Time for which a member that is asked to remove itself first fails /readyz and still serves,
    /// so that a load balancer stops routing to it
    #[arg(long, value_name = "DURATION", env = "QUORATE_REMOVAL_DELAY",
          value_parser = duration::parse_go, hide = true)]
    #[arg(show_default = help::duration(MemberSettings::default().removal_delay))]
    pub removal_delay: Option<Duration>,

    /// Refuse to start if the member's data lists it with http and it advertises https, or the
    /// reverse. A rolling restart with the wrong scheme then ends at its first member
    #[arg(long, value_name = "BOOL", env = "QUORATE_STRICT_PEER_SCHEME", num_args = 0..=1,
          require_equals = true, default_missing_value = "true", hide = true)]
    pub strict_peer_scheme: Option<bool>,

    /// Disaster recovery: keep this member's data and remove all other members, which must be
    /// permanently lost. Remove the flag before the next start
    #[arg(long, value_name = "BOOL", env = "QUORATE_FORCE_NEW_CLUSTER", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    pub force_new_cluster: Option<bool>,

    /// Like --force-new-cluster, but a data directory acts on each number only once, so the flag
    /// may stay. A start without data, or one that yields to another member, uses the number up too
    #[arg(long, value_name = "NUMBER", env = "QUORATE_FORCE_NEW_CLUSTER_ONCE", hide = true)]
    pub force_new_cluster_once: Option<u64>,

    /// With --force-new-cluster: continue even if a reachable member has a newer log
    #[arg(long, value_name = "BOOL", env = "QUORATE_ACCEPT_DATA_LOSS", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    pub accept_data_loss: Option<bool>,

    /// With --force-new-cluster: 0 keeps the revision and the history, which is safe only if this
    /// member has all writes. By default, the revision jumps ahead, as after a restore
    #[arg(long, value_name = "0", env = "QUORATE_BUMP_REVISION")]
    pub bump_revision: Option<u64>,

    /// Start a restored data directory even if --initial-cluster lists members that the restore
    /// did not list
    #[arg(long, value_name = "BOOL", env = "QUORATE_KEEP_RESTORED_MEMBERS", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    pub keep_restored_members: Option<bool>,

    /// Refuse to add a member unless the connected voters would be a quorum with it
    #[arg(long, value_name = "BOOL", env = "QUORATE_STRICT_RECONFIG_CHECK", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    #[arg(show_default = MemberSettings::default().strict_reconfig_check)]
    pub strict_reconfig_check: Option<bool>,

    /// Token that distinguishes clusters with the same URLs
    #[arg(long, value_name = "TOKEN", env = "QUORATE_INITIAL_CLUSTER_TOKEN")]
    #[arg(show_default = Self::CLUSTER_TOKEN_DEFAULT)]
    pub initial_cluster_token: Option<String>,

    /// Preference for this member as the leader. The leadership moves to the healthy voter with the
    /// highest priority; elections ignore it
    #[arg(long, value_name = "NUMBER", env = "QUORATE_LEADER_PRIORITY",
          value_parser = units::parse_priority)]
    #[arg(show_default = NodeSettings::default().leader_priority)]
    pub leader_priority: Option<u32>,

    /// Time between the leader's heartbeats; durations without a unit are in milliseconds
    #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL",
          value_parser = duration::parse_millis)]
    #[arg(show_default = help::duration(Timing::default().heartbeat_interval))]
    pub heartbeat_interval: Option<u64>,

    /// Minimum time without a leader before a member starts an election. The actual timeout is
    /// random, up to --election-timeout-max
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT",
          value_parser = duration::parse_millis)]
    #[arg(show_default = help::duration(Timing::default().election_timeout))]
    pub election_timeout: Option<u64>,

    /// Maximum election timeout [default: twice --election-timeout]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX",
          value_parser = duration::parse_millis)]
    pub election_timeout_max: Option<u64>,

    /// Timeout for client requests
    #[arg(long, value_name = "DURATION", env = "QUORATE_CLIENT_TIMEOUT",
          value_parser = duration::parse_millis)]
    #[arg(show_default = format!("{} plus --election-timeout-max",
                                 help::duration(MemberSettings::REQUEST_TIME)))]
    pub client_timeout: Option<u64>,

    /// Let the leader serve reads locally for this long after a heartbeat that a quorum
    /// acknowledged. Safe only if clock drift stays within --clock-drift-max. Must be the same on
    /// all members [default: off]
    #[arg(long, value_name = "DURATION", env = "QUORATE_LEASE_DURATION",
          value_parser = duration::parse_millis)]
    pub lease_duration: Option<u64>,

    /// Maximum difference between the members' clock rates, in thousandths; used with
    /// --lease-duration
    #[arg(long, value_name = "THOUSANDTHS", env = "QUORATE_CLOCK_DRIFT_MAX",
          value_parser = units::number_of::<u32>("thousandths"))]
    #[arg(show_default = Self::CLOCK_DRIFT_DEFAULT)]
    pub clock_drift_max: Option<u32>,

    /// Maximum size of a request
    #[arg(long, value_name = "BYTES", env = "QUORATE_MAX_REQUEST_BYTES",
          value_parser = units::parse_size::<usize>)]
    #[arg(show_default = MemberSettings::default().request_bytes_max)]
    pub max_request_bytes: Option<usize>,

    /// Maximum number of operations in a transaction; each nested one may use the rest
    #[arg(long, value_name = "COUNT", env = "QUORATE_MAX_TXN_OPS",
          value_parser = units::number_of::<usize>("operations"))]
    #[arg(show_default = MemberSettings::default().limits.txn_ops_max)]
    pub max_txn_ops: Option<usize>,

    /// Maximum number of concurrent calls on one client connection; 0 means no limit
    #[arg(long, value_name = "COUNT", env = "QUORATE_MAX_CONCURRENT_STREAMS",
          value_parser = units::number_of::<u32>("calls"))]
    #[arg(show_default = ListenerSettings::default().streams_max)]
    pub max_concurrent_streams: Option<u32>,

    /// Log growth that triggers a checkpoint; half the size of the topics and sessions is used if
    /// that is larger
    #[arg(long, value_name = "BYTES", env = "QUORATE_SNAPSHOT_LOG_BYTES",
          value_parser = units::parse_size::<u64>)]
    #[arg(show_default = SnapshotPolicy::default().log_bytes)]
    pub snapshot_log_bytes: Option<u64>,

    /// Amount of log to retain after compaction, so that slow followers can catch up without
    /// receiving a checkpoint
    #[arg(long, value_name = "BYTES", env = "QUORATE_SNAPSHOT_TRAILING_BYTES",
          value_parser = units::parse_size::<u64>)]
    #[arg(show_default = SnapshotPolicy::default().trailing_bytes)]
    pub snapshot_trailing_bytes: Option<u64>,

    /// Unit of --auto-compaction-retention
    #[arg(long, value_enum, value_name = "MODE", env = "QUORATE_AUTO_COMPACTION_MODE")]
    #[arg(show_default = help::choice(CompactionMode::default()))]
    pub auto_compaction_mode: Option<CompactionMode>,

    /// History to retain: a duration or a number of hours, or in revision mode a number of
    /// revisions; 0 disables automatic compaction
    #[arg(long, value_name = "AMOUNT", env = "QUORATE_AUTO_COMPACTION_RETENTION")]
    #[arg(show_default = format!("{}; 0 if started as etcd",
                                 help::retention(AutoCompaction::default())))]
    pub auto_compaction_retention: Option<Retention>,

    /// Time between progress notifications to idle watchers that request them
    #[arg(long, value_name = "DURATION", env = "QUORATE_WATCH_PROGRESS_NOTIFY_INTERVAL",
          value_parser = duration::parse_go_millis)]
    #[arg(show_default = help::duration(MemberSettings::default().watch_progress_interval))]
    pub watch_progress_notify_interval: Option<u64>,

    /// Host names allowed in HTTP requests, comma-separated; * allows all. IP addresses, private
    /// names and the hosts of the members' client URLs are always allowed
    #[arg(long, value_name = "HOSTS", env = "QUORATE_HOST_WHITELIST")]
    pub host_whitelist: Option<String>,

    /// Origins allowed to send cross-origin HTTP requests, comma-separated, each as https://HOST or
    /// http://HOST:PORT; * allows all [default: none]
    #[arg(long, value_name = "ORIGINS", env = "QUORATE_CORS")]
    pub cors: Option<String>,

    /// Size of the stored data above which writes are rejected; a negative number disables the
    /// quota. The keys must also fit into half of the memory, or of QUORATE_MEMORY_LIMIT
    /// [default: up to 60 % of the volume, less of a small one]
    #[arg(long, value_name = "BYTES", env = "QUORATE_QUOTA_BACKEND_BYTES",
          value_parser = units::parse_quota)]
    pub quota_backend_bytes: Option<i64>,

    /// Duration above which a request is logged as slow
    #[arg(long, value_name = "DURATION", env = "QUORATE_WARNING_UNARY_REQUEST_DURATION",
          value_parser = duration::parse_go)]
    #[arg(show_default = help::duration(MemberSettings::default().slow_request_threshold))]
    pub warning_unary_request_duration: Option<Duration>,

    /// Replicate the remaining time of long leases every 5 minutes, so that a new leader does not
    /// restart them
    #[arg(long, value_name = "BOOL", env = "QUORATE_ENABLE_LEASE_CHECKPOINT", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    #[arg(show_default = MemberSettings::default().enable_lease_checkpoints)]
    pub enable_lease_checkpoint: Option<bool>,

    /// Time for which this member runs a new release before the cluster may finalize the upgrade; a
    /// clean restart keeps it. 'never' waits for 'quorate upgrade finalize'
    #[arg(long, value_name = "DURATION", env = "QUORATE_UPGRADE_DELAY")]
    #[arg(show_default = UpgradePolicy::default().delay.map_or("never".into(), help::duration))]
    pub upgrade_delay: Option<String>,

    /// Serve etcd's JSON gateway under /v3
    #[arg(long, value_name = "BOOL", env = "QUORATE_ENABLE_GRPC_GATEWAY", num_args = 0..=1,
          require_equals = true, default_missing_value = "true")]
    #[arg(show_default = ClientSettings::default().enable_gateway)]
    pub enable_grpc_gateway: Option<bool>,

    /// This member's folder from 'quorate certs'; enables mutual TLS for clients and peers, and
    /// makes the default URLs https. The other TLS flags override its files
    #[arg(long, value_name = "DIR", env = "QUORATE_CERTS", help_heading = TLS)]
    pub certs: Option<PathBuf>,

    /// Certificate for https client URLs
    #[arg(long, value_name = "FILE", env = "QUORATE_CERT_FILE", help_heading = TLS)]
    pub cert_file: Option<PathBuf>,

    /// Private key of --cert-file
    #[arg(long, value_name = "FILE", env = "QUORATE_KEY_FILE", help_heading = TLS)]
    pub key_file: Option<PathBuf>,

    /// CAs of the clients; every client then needs a certificate
    #[arg(long, value_name = "FILE", env = "QUORATE_TRUSTED_CA_FILE", help_heading = TLS)]
    pub trusted_ca_file: Option<PathBuf>,

    /// Require client certificates, and treat their common names as users
    #[arg(long, value_name = "BOOL", env = "QUORATE_CLIENT_CERT_AUTH", help_heading = TLS,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub client_cert_auth: Option<bool>,

    /// Revocation lists for client certificates
    #[arg(long, value_name = "FILE", env = "QUORATE_CLIENT_CRL_FILE", help_heading = TLS)]
    pub client_crl_file: Option<PathBuf>,

    /// Common names of the allowed client certificates, comma-separated
    #[arg(long, value_name = "NAMES", env = "QUORATE_CLIENT_CERT_ALLOWED_CN", help_heading = TLS)]
    pub client_cert_allowed_cn: Option<String>,

    /// Host names of the allowed client certificates, comma-separated
    #[arg(long, value_name = "NAMES", env = "QUORATE_CLIENT_CERT_ALLOWED_HOSTNAME",
          help_heading = TLS)]
    pub client_cert_allowed_hostname: Option<String>,

    /// Create a self-signed certificate for https client URLs
    #[arg(long, value_name = "BOOL", env = "QUORATE_AUTO_TLS", help_heading = TLS,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub auto_tls: Option<bool>,

    /// Certificate for https peer URLs
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_CERT_FILE", help_heading = TLS)]
    pub peer_cert_file: Option<PathBuf>,

    /// Private key of --peer-cert-file
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_KEY_FILE", help_heading = TLS)]
    pub peer_key_file: Option<PathBuf>,

    /// Certificate for connections to other members [default: --peer-cert-file]
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_CLIENT_CERT_FILE", help_heading = TLS)]
    pub peer_client_cert_file: Option<PathBuf>,

    /// Private key of --peer-client-cert-file
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_CLIENT_KEY_FILE", help_heading = TLS)]
    pub peer_client_key_file: Option<PathBuf>,

    /// CAs of the members; every peer then needs a certificate
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_TRUSTED_CA_FILE", help_heading = TLS)]
    pub peer_trusted_ca_file: Option<PathBuf>,

    /// Require peer certificates
    #[arg(long, value_name = "BOOL", env = "QUORATE_PEER_CLIENT_CERT_AUTH", help_heading = TLS,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub peer_client_cert_auth: Option<bool>,

    /// Revocation lists for peer certificates
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_CRL_FILE", help_heading = TLS)]
    pub peer_crl_file: Option<PathBuf>,

    /// Common names of the allowed peer certificates, comma-separated
    #[arg(long, value_name = "NAMES", env = "QUORATE_PEER_CERT_ALLOWED_CN", help_heading = TLS)]
    pub peer_cert_allowed_cn: Option<String>,

    /// Host names of the allowed peer certificates, comma-separated
    #[arg(long, value_name = "NAMES", env = "QUORATE_PEER_CERT_ALLOWED_HOSTNAME",
          help_heading = TLS)]
    pub peer_cert_allowed_hostname: Option<String>,

    /// Accept a peer whose certificate does not name its address
    #[arg(long, value_name = "BOOL", env = "QUORATE_PEER_SKIP_CLIENT_SAN_VERIFICATION",
          help_heading = TLS, num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub peer_skip_client_san_verification: Option<bool>,

    /// Connect to peers from the IP address of the advertised peer URL
    #[arg(long, value_name = "BOOL", env = "QUORATE_SET_MEMBER_LOCALADDR", help_heading = TLS,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub set_member_localaddr: Option<bool>,

    /// Create a self-signed certificate for https peer URLs; peers are not authenticated
    #[arg(long, value_name = "BOOL", env = "QUORATE_PEER_AUTO_TLS", help_heading = TLS,
          num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub peer_auto_tls: Option<bool>,

    /// Lifetime of self-signed certificates
    #[arg(long, value_name = "YEARS", env = "QUORATE_SELF_SIGNED_CERT_VALIDITY",
          help_heading = TLS, value_parser = units::number_of::<u32>("years"))]
    #[arg(show_default = Self::SELF_SIGNED_YEARS_DEFAULT)]
    pub self_signed_cert_validity: Option<u32>,

    /// Oldest allowed version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", env = "QUORATE_TLS_MIN_VERSION", help_heading = TLS)]
    #[arg(show_default = Version::Tls12)]
    pub tls_min_version: Option<String>,

    /// Newest allowed version
    #[arg(long, value_name = "VERSION", env = "QUORATE_TLS_MAX_VERSION", help_heading = TLS)]
    #[arg(show_default = Version::Tls13)]
    pub tls_max_version: Option<String>,

    /// Allowed cipher suites of TLS 1.2, comma-separated [default: all supported ones]
    #[arg(long, value_name = "NAMES", env = "QUORATE_CIPHER_SUITES", help_heading = TLS)]
    pub cipher_suites: Option<String>,

    /// Kind of tokens: simple, or jwt,sign-method=METHOD,priv-key=FILE,…
    #[arg(long, value_name = "PROVIDER", env = "QUORATE_AUTH_TOKEN", help_heading = USERS)]
    #[arg(show_default = Self::AUTH_TOKEN_DEFAULT)]
    pub auth_token: Option<String>,

    /// Time after which an unused simple token expires
    #[arg(long, value_name = "SECONDS", env = "QUORATE_AUTH_TOKEN_TTL", help_heading = USERS,
          value_parser = units::number_of::<u32>("seconds"))]
    #[arg(show_default = AuthConfig::TOKEN_TTL.as_secs())]
    pub auth_token_ttl: Option<u32>,

    /// Cost of new password hashes, from 4 to 31
    #[arg(long, value_name = "COST", env = "QUORATE_BCRYPT_COST", help_heading = USERS,
          value_parser = units::parse_cost)]
    #[arg(show_default = AuthConfig::BCRYPT_COST)]
    pub bcrypt_cost: Option<u32>,

    /// File to which the user, address, keys and result of each call are appended
    #[arg(long, value_name = "FILE", env = "QUORATE_AUDIT_LOG", help_heading = USERS)]
    pub audit_log: Option<PathBuf>,

    /// Directory, or s3://BUCKET/PATH, to which the leader uploads each change. Use the same one on
    /// all members. The AWS_… variables configure S3. 'none' ends a backup that the cluster had
    #[arg(long, value_name = "URL", env = "QUORATE_BACKUP_URL", help_heading = BACKUP)]
    pub backup_url: Option<String>,

    /// File with at least 32 random bytes, with which the backup is encrypted
    #[arg(long, value_name = "FILE", env = "QUORATE_BACKUP_KEY_FILE", help_heading = BACKUP)]
    pub backup_key_file: Option<PathBuf>,

    /// Period within which every point stays restorable, such as 36h. The longest one of all
    /// members applies
    #[arg(long, value_name = "DURATION", env = "QUORATE_BACKUP_RETENTION", help_heading = BACKUP)]
    #[arg(show_default = format!("the cluster's current one, initially {}",
                                 help::period(BACKUP_RETENTION_DEFAULT)))]
    pub backup_retention: Option<String>,

    /// Bootstrap a cluster even if --backup-url holds another cluster's archive, and begin a new
    /// archive beside that one. On a leader, end the warning of a newer archive. Remove this flag
    /// after one start
    #[arg(long, value_name = "BOOL", env = "QUORATE_BACKUP_NEW_ARCHIVE", num_args = 0..=1,
          require_equals = true, default_missing_value = "true", help_heading = BACKUP)]
    pub backup_new_archive: Option<bool>,

    /// File with root's first password; enables users in a cluster that never had any, and at the
    /// first start after a restore. QUORATE_ROOT_PASSWORD may hold the password instead
    #[arg(long, value_name = "FILE", env = "QUORATE_ROOT_PASSWORD_FILE", help_heading = USERS)]
    pub root_password_file: Option<PathBuf>,

    /// Only a variable may set this flag, because other users can read a command line.
    #[arg(long, env = "QUORATE_ROOT_PASSWORD", hide = true, hide_env_values = true)]
    pub root_password: Option<Password>,

    /// True if the member replaces etcd, whose defaults then apply.
    #[arg(skip)]
    pub has_etcd_defaults: bool,

    /// True if the user of an image accepts that its default address is open to anyone.
    #[arg(skip)]
    pub allows_no_authentication: bool,

    /// True if an image's default address does not apply, because the data comes from etcd.
    #[arg(skip)]
    pub stays_on_localhost: bool,

    /// The directory of etcd's log, if it is outside the data directory.
    #[arg(skip)]
    pub etcd_wal_dir: Option<PathBuf>,
}

/// The defaults of the flags that have no field of their own in a group.
impl Settings {
    /// The default of `--name`.
    pub const NAME_DEFAULT: &str = "default";

    /// The default of `--initial-cluster-token`, as in etcd.
    pub const CLUSTER_TOKEN_DEFAULT: &str = "etcd-cluster";

    /// The default of `--clock-drift-max`, in thousandths, so 10 %. Real clocks drift far less,
    /// even while NTP adjusts them. The resulting margin on a lease is still too small to delay an
    /// election.
    pub const CLOCK_DRIFT_DEFAULT: u32 = 100;

    pub(crate) const CLIENT_PORT_DEFAULT: u16 = 2379;
    pub(crate) const PEER_PORT_DEFAULT: u16 = 2380;
    pub(crate) const SELF_SIGNED_YEARS_DEFAULT: u32 = 1;
    pub(crate) const AUTH_TOKEN_DEFAULT: &str = "simple";
}

/// The groups of the server's settings, with the flags that need no check beyond their parser.
/// `plan/` sets the other fields.
impl Settings {
    pub(crate) fn for_start(&self) -> StartSettings {
        StartSettings {
            joins: self.join.is_some()
                || self.initial_cluster_state.unwrap_or_default() == ClusterState::Existing,
            waits_if_removed: self.wait_if_removed == Some(true),
            begins_new_archive: self.backup_new_archive == Some(true),
            force_request: self.force_new_cluster_once,
            keeps_revision: self.bump_revision == Some(0),
            keep_restored_members: self.keep_restored_members == Some(true),
            ..StartSettings::default()
        }
    }

    pub(crate) fn for_node(&self) -> NodeSettings {
        let default = NodeSettings::default();

        NodeSettings {
            force_new_cluster: self.force_new_cluster == Some(true),
            accept_data_loss: self.accept_data_loss == Some(true),
            skip_client_san_verification: self.peer_skip_client_san_verification == Some(true),
            leader_priority: self.leader_priority.unwrap_or(default.leader_priority),
            ..default
        }
    }

    pub(crate) fn for_member(&self) -> MemberSettings {
        let default = MemberSettings::default();

        // As in etcd, a threshold of 0 selects the default.
        let slow_threshold = self.warning_unary_request_duration.filter(|given| !given.is_zero());

        MemberSettings {
            limits: Limits { txn_ops_max: self.max_txn_ops.unwrap_or(default.limits.txn_ops_max) },
            slow_request_threshold: slow_threshold.unwrap_or(default.slow_request_threshold),
            strict_reconfig_check: self
                .strict_reconfig_check
                .unwrap_or(default.strict_reconfig_check),
            removal_delay: self.removal_delay.unwrap_or(default.removal_delay),
            quota_bytes: self.quota_backend_bytes.and_then(quota),
            enable_lease_checkpoints: self
                .enable_lease_checkpoint
                .unwrap_or(default.enable_lease_checkpoints),
            audit_log: self.audit_log.clone(),
            ..default
        }
    }

    pub(crate) fn for_clients(&self) -> ClientSettings {
        let default = ClientSettings::default();

        ClientSettings {
            http: self.for_listeners(),
            enable_gateway: self.enable_grpc_gateway.unwrap_or(default.enable_gateway),
            ..default
        }
    }

    fn for_listeners(&self) -> ListenerSettings {
        let default = ListenerSettings::default();

        ListenerSettings {
            streams_max: self.max_concurrent_streams.map_or(default.streams_max, streams),
            ..default
        }
    }
}

/// Returns the default URL for a port.
pub(crate) fn local_url(scheme: &str, port: u16) -> String {
    format!("{scheme}://localhost:{port}")
}

/// Returns the maximum number of calls on one connection. As in etcd, 0 means no limit.
fn streams(given: u32) -> u32 {
    if given == 0 { u32::MAX } else { given }
}

/// Returns the quota. As in etcd, 0 selects the default, and a negative number disables the quota.
fn quota(given: i64) -> Option<u64> {
    match given {
        ..0 => Some(u64::MAX),
        0 => None,
        bytes => Some(bytes.unsigned_abs()),
    }
}

/// The values of `--auto-compaction-mode`.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub enum CompactionMode {
    /// Retain the history of a period.
    #[default]
    Periodic,
    /// Retain a number of revisions.
    Revision,
}

/// The value of `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug)]
pub enum Retention {
    /// A number of hours or revisions, depending on the mode.
    Number(u64),
    /// A duration with a unit.
    Period(Duration),
}

const RETENTION_FORM: &str =
    "use a duration such as 30m, a number of hours or revisions, or 0 to retain all history";

impl FromStr for Retention {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(number) = text.parse() {
            return Ok(Self::Number(number));
        }
        duration::with_go_units(text).map(Self::Period).ok_or(RETENTION_FORM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_and_negative_numbers_have_the_meanings_of_etcd() {
        assert_eq!([0, -1, 5].map(quota), [None, Some(u64::MAX), Some(5)]);
        assert_eq!([0, 5].map(streams), [u32::MAX, 5]);

        let threshold = |millis| {
            let warning_unary_request_duration = Some(Duration::from_millis(millis));
            let settings = Settings { warning_unary_request_duration, ..Settings::default() };
            settings.for_member().slow_request_threshold
        };
        assert_eq!([0, 5].map(threshold), [300, 5].map(Duration::from_millis));
    }
}
