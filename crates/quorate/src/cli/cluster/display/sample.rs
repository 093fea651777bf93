//! The response of `GET /cluster` (docs/operating/status.md). Fields that the display does not use
//! are ignored.

use serde::Deserialize;

/// The result of a poll: a sample, or the causes why no member sent one.
pub(super) type PollResult = Result<Sample, String>;

/// The response to one poll.
#[derive(Debug)]
pub(super) struct Sample {
    /// The endpoint that has responded.
    pub(super) endpoint: String,
    pub(super) cluster: Cluster,
}

/// The cluster, as one member sees it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Cluster {
    #[serde(rename = "cluster")]
    pub(super) id: String,
    /// The id of the member that was polled.
    #[serde(rename = "asked")]
    pub(super) polled: String,
    pub(super) members: Vec<Member>,
}

/// A member, with its status if it responded.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) client_urls: Vec<String>,
    pub(super) is_learner: bool,
    pub(super) status: Option<Status>,
    /// The reason why the status is missing.
    pub(super) error: Option<String>,
}

/// The response of `GET /status`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Status {
    pub(super) role: Role,
    pub(super) term: u64,
    pub(super) voted_for: Option<String>,
    pub(super) leader: Option<String>,
    pub(super) commit_index: u64,
    pub(super) applied_index: u64,
    pub(super) durable_index: u64,
    pub(super) last_index: u64,
    pub(super) snapshot_index: u64,
    pub(super) election_timer: Option<Timer>,
    pub(super) peers: Vec<Peer>,
    pub(super) log: Vec<Entry>,
    pub(super) watchers: u64,
    pub(super) watch_revisions_behind: u64,
    pub(super) leases: Option<u64>,
    #[serde(default)]
    pub(super) problems: Vec<String>,
    /// True if a quota or a full disk blocks new data.
    #[serde(default)]
    pub(super) rejects_writes: bool,
    /// The description of a pending upgrade.
    pub(super) upgrade: Option<String>,
}

/// A Raft role.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    Candidate,
}

/// The progress of the election timer.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Timer {
    pub(super) elapsed_ms: u64,
    pub(super) limit_ms: u64,
}

/// The leader's replication progress for one peer.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Peer {
    pub(super) id: String,
    pub(super) state: String,
    pub(super) match_index: u64,
    pub(super) silent_ms: u64,
}

/// A log entry.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Entry {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) committed: bool,
    pub(super) entry: String,
}

/// A responding member that reports itself as the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leader<'a> {
    pub(super) member: &'a Member,
    pub(super) status: &'a Status,
}

impl Cluster {
    /// Returns the responding leader with the highest term. A deposed one may still claim the role.
    pub(super) fn leader(&self) -> Option<Leader<'_>> {
        self.members.iter().filter_map(Member::as_leader).max_by_key(|leader| leader.status.term)
    }

    /// Returns the status of each responding member.
    pub(super) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.iter().filter_map(Member::status)
    }

    pub(super) fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the display name of the member with this id.
    pub(super) fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.member(id).map_or(id, Member::name)
    }
}

impl Member {
    pub(super) fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    fn as_leader(&self) -> Option<Leader<'_>> {
        let status = self.status().filter(|status| status.role == Role::Leader)?;
        Some(Leader { member: self, status })
    }

    /// Returns the name, or the id if the member has not published a name yet.
    pub(super) fn name(&self) -> &str {
        if self.name.is_empty() { &self.id } else { &self.name }
    }
}
