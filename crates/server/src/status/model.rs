//! The bodies of `GET /status` and `GET /cluster`, for members and for their clients.
//!
//! A status may come from another release, or may be reduced for its caller. So every field has a
//! default, and a field that can gain values is a text. Only administrators see a field that
//! `redaction.rs` does not list. Ids are hexadecimal, and sizes are in bytes.

use std::collections::BTreeMap;

use quorate_node::internal::Impairment;
use quorate_state::space::stored_bytes_max;
use serde::{Deserialize, Serialize};

pub use crate::member::backup_status::BackupStatus;

/// The cluster, as one member sees it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClusterStatus {
    /// The id of the cluster.
    pub cluster: String,
    /// The id of the member that collected the statuses.
    #[serde(rename = "asked")]
    pub collected_by: String,
    /// All members, sorted by name.
    pub members: Vec<Member>,
}

/// One member, with its status or the reason why that is missing.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Member {
    /// The member's id.
    pub id: String,
    /// The member's name. Use [`Self::name`] to show it.
    pub name: String,
    /// The advertised client URLs. A member has none before its first start.
    pub client_urls: Vec<String>,
    /// The URLs at which the other members call it.
    pub peer_urls: Vec<String>,
    /// True if it was added as a learner, and is not promoted.
    pub is_learner: bool,
    /// True if it was added as a voter, but gets its vote only once it has caught up.
    pub awaits_promotion: bool,
    /// True if the cluster does not list it, and only [`ClusterStatus::merge`] has added it.
    #[serde(skip)]
    pub is_unlisted: bool,
    /// The status, if the member has responded.
    pub status: Option<Status>,
    /// The reason why the status is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of one member.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the fields are those of the JSON")]
pub struct Status {
    /// The role in the current term.
    pub role: Role,
    /// The current term (§5.1).
    pub term: u64,
    /// The member's id.
    pub id: String,
    /// The member's name.
    pub name: String,
    /// The id of the cluster.
    pub cluster: String,
    /// The id of the log's history, unless the member has no data.
    pub history: Option<String>,
    /// True if the member has no vote.
    pub is_learner: bool,
    /// The id of the current leader, if it is known.
    pub leader: Option<String>,
    /// The id of the candidate that received this member's vote in the current term.
    pub voted_for: Option<String>,
    /// The member's leader priority.
    pub leader_priority: u32,
    /// The remaining time for which `move-leader` has suspended the priorities.
    pub priorities_suspended_ms: Option<u64>,
    /// The time since the member's start.
    pub uptime_ms: u64,
    /// A random id, which the member chooses at each start.
    pub run_id: Option<String>,

    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The highest index applied to the state machine.
    pub applied_index: u64,
    /// The highest index that is durable on this member.
    pub durable_index: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The last index that the newest snapshot covers.
    pub snapshot_index: u64,
    /// The election timer. A leader and a learner have none.
    pub election_timer: Option<Timer>,
    /// The shortest election timeout.
    pub election_timeout_ms: u64,
    /// The duration of the member's leader lease, or 0 if leader leases are off.
    pub leader_lease_ms: Option<u64>,
    /// The replication progress of each peer, on a leader.
    pub peers: Vec<Peer>,
    /// The ids of the peers to which this member has no connection.
    pub disconnected: Vec<String>,
    /// The names under which this member has added the peers that have not started, by id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub added_names: BTreeMap<String, String>,
    /// The names of the initial members that must start before the cluster can be founded.
    pub founders_missing: Vec<String>,
    /// The ids of the peers that last connected with a data directory that was replaced.
    pub replaced_peers: Vec<String>,
    /// The time at which the member returned on an empty data directory, for a day afterwards.
    pub lost_data_at: Option<String>,
    /// The last entries of the log, oldest first.
    pub log: Vec<Entry>,

    /// The topics that the caller may read. Only `GET /status` lists them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topics: Option<Vec<Topic>>,
    /// The most urgent warnings about the topics that the caller may read.
    pub topic_warnings: Vec<TopicWarning>,
    /// True if any topic rejects its producers.
    pub has_full_topic: bool,
    /// True if the quota is nearly or wholly used, and mostly by topics.
    pub topics_fill_quota: bool,
    /// The number of watchers at this member.
    pub watchers: u64,
    /// The number of those watchers that are behind.
    pub slow_watchers: u64,
    /// The revisions by which the slowest one is behind.
    pub watch_revisions_behind: u64,
    /// The number of leases, once the member has caught up.
    pub leases: Option<u64>,
    /// The number of those that have no keys.
    pub empty_leases: u64,
    /// The store's revision, once the member has caught up.
    pub revision: Option<i64>,
    /// The revision of the users and roles, if they are enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_revision: Option<u64>,

    /// The release of quorate.
    pub version: String,
    /// The cluster version that the member has applied.
    pub cluster_version: String,
    /// The description of a pending upgrade.
    pub upgrade: Option<String>,
    /// The supported version of etcd's API.
    pub etcd_version: String,

    /// `serving`, `impaired` or `draining`.
    pub availability: String,
    /// The name of the reason why the member cannot serve. See [`Self::impairment`].
    pub impairment: Option<String>,
    /// True if an alarm, a full disk or its full memory makes this member reject new data.
    pub rejects_writes: bool,
    /// The cluster's alarms, unless the member drains and may have missed their end.
    pub alarms: Vec<Alarm>,
    /// The quotas, once the member has caught up.
    pub quotas: Option<Quotas>,
    /// The data that this member can hold, and its volume.
    pub capacity: Option<Capacity>,
    /// The space that the member has and needs, if it cannot hold the data.
    pub shortage: Option<String>,
    /// The memory that the member uses, if it refuses new data to stay within its limit.
    pub full_memory: Option<String>,
    /// The syncs of the log in the last minute.
    pub syncs: Syncs,
    /// The number of values that a damaged file has lost, and that no peer has replaced yet.
    pub lost_values: u64,
    /// The continuous backup, if the member or its cluster has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The time by which this host's clock is ahead of the cluster's time, or else of a voter's.
    pub clock_offset_ms: i64,
    /// True while the member knows no time on which the voters agree.
    pub lacks_agreed_time: bool,
    /// The URL at which the dashboard controls the members of `quorate dev`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub controls_url: Option<String>,

    /// The warnings about listeners that are not protected.
    pub exposures: Vec<String>,
    /// The warnings about the expiring certificates of recent clients.
    pub client_certificates: Vec<String>,
    /// The `exposures`, and the warnings about the member's own expiring certificates.
    pub warnings: Vec<String>,
    /// The warnings and failures that follow from this status, each as one text.
    pub problems: Vec<String>,
}

/// A role in the Raft paper. A pre-candidate is reported as a candidate.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub enum Role {
    /// The member replicates its log to the others.
    Leader,
    /// The member receives a leader's log, or waits for a leader.
    #[default]
    Follower,
    /// The member requests votes.
    Candidate,
}

/// The progress of the election timer.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Timer {
    /// The time since the timer was set.
    pub elapsed_ms: u64,
    /// The total duration of the timer.
    pub limit_ms: u64,
}

/// The leader's replication progress for one peer.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Peer {
    /// The peer's id.
    pub id: String,
    /// The peer's name, once it has published one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `probe`, `replicate` or `snapshot`.
    pub state: String,
    /// The highest index known to be durable on the peer.
    pub match_index: u64,
    /// The index of the next entry to send.
    pub next_index: u64,
    /// The time since the last message from the peer.
    pub silent_ms: u64,
}

/// An entry of the log.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Entry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// True if the entry is known to be committed.
    pub committed: bool,
    /// A short description of its command.
    pub entry: String,
}

/// A topic, and the number of its waiting messages.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Topic {
    /// The topic's name.
    pub topic: String,
    /// The number of messages.
    pub length: u64,
}

/// A condition of one topic that needs attention.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TopicWarning {
    /// The topic's name.
    pub topic: String,
    /// `quota`, `full`, `nearly_full`, `no_progress`, `dead_messages` or `old_backlog`.
    pub kind: String,
    /// The cause, and then the remedy in the last sentence.
    pub text: String,
}

/// The alarm `NOSPACE` of one member.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Alarm {
    /// The member's name.
    pub member: String,
    /// `memory` or `disk` for an exceeded quota, or else `operator`.
    pub cause: String,
}

/// The usage that one member can hold, and the space on its volume.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Capacity {
    /// The capacity of its memory.
    pub memory: u64,
    /// The capacity for stored data.
    pub disk: u64,
    /// The free space of its volume, if the file system reports it.
    pub free_bytes: Option<u64>,
    /// The free space below which the member warns.
    pub free_bytes_min: u64,
}

/// The quotas that are in effect. They follow from the capacities of a majority.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Quotas {
    /// The quota of memory.
    pub memory: Quota,
    /// The quota of stored data.
    pub disk: Quota,
}

/// A quota and its usage.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Quota {
    /// The usage.
    pub used: u64,
    /// The part of the usage that is history, if a compaction frees it as soon as space is short.
    #[serde(default)]
    pub reclaimable: u64,
    /// The quota, unless it is disabled.
    pub limit: Option<u64>,
}

/// The numbers of disk syncs in a period.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Syncs {
    /// All syncs.
    pub all: u64,
    /// Those that needed over 128 ms.
    pub slow: u64,
}

/// A responding member that reports itself as the leader.
#[derive(Clone, Copy, Debug)]
pub struct Leader<'a> {
    /// The member.
    pub member: &'a Member,
    /// Its status.
    pub status: &'a Status,
}

/// The impairments with their names in a status.
const IMPAIRMENTS: [(Impairment, &str); 10] = [
    (Impairment::DiskFull, "disk_full"),
    (Impairment::LacksSpace, "lacks_space"),
    (Impairment::DiskSlow, "disk_slow"),
    (Impairment::CatchingUp, "catching_up"),
    (Impairment::Stalled, "stalled"),
    (Impairment::AwaitingVote, "awaiting_vote"),
    (Impairment::CannotCommit, "cannot_commit"),
    (Impairment::NoLeader, "no_leader"),
    (Impairment::Stopping, "stopping"),
    (Impairment::Unresponsive, "unresponsive"),
];

impl ClusterStatus {
    /// Returns the responding leader with the highest term. A deposed one may still claim the role.
    #[must_use]
    pub fn leader(&self) -> Option<Leader<'_>> {
        self.members.iter().filter_map(Member::as_leader).max_by_key(|leader| leader.status.term)
    }

    /// Returns the status of each responding member.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.iter().filter_map(Member::status)
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the name of the member with this id, or else the id.
    #[must_use]
    pub fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.member(id).map_or(id, Member::name)
    }

    /// Adds the statuses that only the view of another member has.
    pub fn merge(&mut self, other: Self) {
        for member in other.members.into_iter().filter(|member| member.status.is_some()) {
            // A member that has lost its disk may have lost its id too.
            let is_empty = member.status().is_some_and(Status::has_empty_log);
            let is_same = |known: &&mut Member| {
                let shares_url = known.peer_urls.iter().any(|url| member.peer_urls.contains(url));
                known.id == member.id || (is_empty && shares_url)
            };

            match self.members.iter_mut().find(is_same) {
                Some(known) if known.status.is_some() => {}
                Some(known) if is_empty => {
                    known.status = member.status;
                    known.error = None;
                }
                Some(known) => *known = member,
                // A follower may still list a member that was removed.
                None if member.id == other.collected_by && other.cluster != self.cluster => {
                    self.members.push(Member { is_unlisted: true, ..member });
                }
                None => {}
            }
        }
    }
}

impl Member {
    /// Returns the status, if the member has responded.
    #[must_use]
    pub fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    /// Returns the name, or the id if the member has not published a name yet.
    #[must_use]
    pub fn name(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }

    /// Returns whether this member votes in elections and commits.
    #[must_use]
    pub const fn is_voter(&self) -> bool {
        !self.is_learner && !self.awaits_promotion && !self.is_unlisted
    }

    fn as_leader(&self) -> Option<Leader<'_>> {
        let status = self.status().filter(|status| status.role == Role::Leader)?;
        Some(Leader { member: self, status })
    }
}

impl Status {
    /// Returns whether the member has started on an empty directory, and has received nothing yet.
    #[must_use]
    pub const fn has_empty_log(&self) -> bool {
        self.is_learner && self.history.is_none() && self.last_index == 0
    }

    /// Returns the reason why the member cannot serve, if this release knows that reason.
    #[must_use]
    pub fn impairment(&self) -> Option<Impairment> {
        let name = self.impairment.as_deref()?;
        IMPAIRMENTS.iter().find(|(_, known)| *known == name).map(|(impairment, _)| *impairment)
    }

    /// Records the reason why the member cannot serve.
    pub fn set_impairment(&mut self, impairment: Option<Impairment>) {
        let listed = IMPAIRMENTS.iter().find(|(known, _)| Some(*known) == impairment);
        self.impairment = listed.map(|(_, name)| (*name).to_owned());
    }
}

impl Quotas {
    /// Returns the quota that is closer to its limit.
    #[must_use]
    pub fn fullest(self) -> Quota {
        if self.memory.share() <= self.disk.share() { self.disk } else { self.memory }
    }

    /// Returns the one quota that etcd's API reports: the stored data at which writes would fail.
    #[must_use]
    pub fn database_limit(self) -> u64 {
        let Self { memory, disk } = self;
        let of_memory = memory.limit.map(|limit| stored_bytes_max(disk.used, memory.used, limit));
        of_memory.into_iter().chain(disk.limit).min().unwrap_or(u64::MAX)
    }
}

impl Quota {
    /// Returns the used share, rounded down. It is 0 for a disabled quota.
    #[must_use]
    pub fn percent(self) -> u64 {
        self.limit.map_or(0, |limit| self.used.saturating_mul(100) / limit.max(1))
    }

    /// Returns the quota without the history that gives way to new data.
    #[must_use]
    pub const fn after_compaction(self) -> Self {
        Self { used: self.used.saturating_sub(self.reclaimable), reclaimable: 0, ..self }
    }

    /// Returns the used share without rounding. A disabled quota has none, which is the least.
    fn share(self) -> Option<f64> {
        self.limit.map(|limit| self.used as f64 / limit.max(1) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fuller_quota_is_found_below_one_percent() {
        let fuller = Quota { used: 5, reclaimable: 0, limit: Some(1000) };
        for limit in [Some(9000), None] {
            let other = Quota { used: 9, reclaimable: 0, limit };
            assert_eq!(Quotas { memory: fuller, disk: other }.fullest(), fuller);
            assert_eq!(Quotas { memory: other, disk: fuller }.fullest(), fuller);
        }
    }
}
