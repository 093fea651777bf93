//! The settings of the local member, and their defaults.

use std::path::PathBuf;
use std::time::Duration;

use quorate_node::Timing;
use quorate_state::tasks::AutoCompaction;
use quorate_store::check::Limits;

use super::parts::DevUrls;

/// The settings that requests and background tasks read from the member.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// The timeout for client requests.
    pub request_timeout: Duration,
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The limits on a transaction.
    pub limits: Limits,
    /// The duration above which a unary request is logged as slow.
    pub slow_request_threshold: Duration,
    /// The interval between progress notifications for idle watchers.
    pub watch_progress_interval: Duration,
    /// True to refuse a new member unless the connected voters would be a quorum with it.
    pub strict_reconfig_check: bool,
    /// The time for which the member fails `/readyz`, and still serves, before it removes itself.
    pub removal_delay: Duration,
    /// The history that automatic compaction retains, if it is enabled.
    pub auto_compaction: Option<AutoCompaction>,
    /// The quota of stored data. `None` derives it from the volume, and `u64::MAX` disables it.
    pub quota_bytes: Option<u64>,
    /// True to replicate the remaining time of long leases, so that an election does not reset it.
    pub enable_lease_checkpoints: bool,
    /// The file to which the audit log is appended, if it is enabled.
    pub audit_log: Option<PathBuf>,
    /// The URLs for the dashboard, if the member belongs to `quorate dev`.
    pub dev_urls: Option<DevUrls>,

    // A start overwrites the remaining fields with the node's values, so the two cannot disagree.
    /// The minimum election timeout.
    pub election_timeout: Duration,
    /// The duration of the leader lease, if it is enabled.
    pub leader_lease: Option<Duration>,
    /// The peer URLs in the settings. The other members use those in the membership instead.
    pub advertise_peer_urls: Vec<String>,
}

impl MemberSettings {
    /// The time that the default timeout allows for the request itself, after an election.
    pub const REQUEST_TIME: Duration = Duration::from_secs(5);
}

impl Default for MemberSettings {
    /// Returns the defaults. Except for automatic compaction and the quota, a setting that etcd
    /// also has gets etcd's default.
    fn default() -> Self {
        let timing = Timing::default();

        Self {
            request_timeout: Self::REQUEST_TIME + timing.election_timeout_max,
            request_bytes_max: quorate_state::REQUEST_BYTES_MAX,
            limits: Limits::default(),
            slow_request_threshold: Duration::from_millis(300),
            watch_progress_interval: Duration::from_mins(10),
            strict_reconfig_check: true,
            removal_delay: Duration::ZERO,
            auto_compaction: Some(AutoCompaction::default()),
            quota_bytes: None,
            enable_lease_checkpoints: false,
            audit_log: None,
            dev_urls: None,
            election_timeout: timing.election_timeout,
            leader_lease: None,
            advertise_peer_urls: Vec::new(),
        }
    }
}
