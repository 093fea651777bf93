//! The one decision about a cluster's health (docs/operating/monitoring.md#check-the-cluster).
//!
//! [`Verdict::of`] turns the members' statuses into findings. `doctor`, `status`, the dashboard and
//! the record of events only show them. This file has the checks that compare members,
//! `quorum.rs` counts the voters, and `member.rs` has the checks that need only one status.
//!
//! **Invariant:** a verdict reveals only what its statuses contain. It is computed after their
//! reduction for the caller.

mod lineage;
mod member;
mod quorum;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::fmt;

use quorate_node::internal::Impairment;
use serde::Serialize;

pub use self::lineage::Lineage;
pub(super) use self::member::findings_of;
use self::quorum::{Quorum, is_heard};
use super::model::{ClusterStatus, Leader, Member, Status};

/// The number of entries by which a member may be behind.
const LAG_MAX: u64 = 5000;

/// The time after a start in which a member may still lack connections, in election timeouts.
const CONNECT_TIMEOUTS: u64 = 5;

/// The state of a cluster, and everything that needs attention.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The state in one word.
    pub health: Health,
    /// A few sentences about the leader and the members. No finding repeats one of them.
    pub summary: String,
    /// The number of further voters that may fail, unless there is no serving majority.
    pub tolerated_failures: Option<usize>,
    /// The findings, the most severe first.
    pub findings: Vec<Finding>,
}

/// The state of a cluster in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No finding is more than advice.
    Healthy,
    /// The cluster accepts writes, but has a warning or a failure.
    Degraded,
    /// There is a leader, but it lacks space or a majority.
    WritesFail,
    /// No responding member leads.
    NoLeader,
}

/// A problem, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The subject.
    pub check: Check,
    /// The urgency.
    pub severity: Severity,
    /// The name of the member that needs attention, unless it is the whole cluster.
    pub member: Option<String>,
    /// The problem, as a sentence.
    pub cause: String,
    /// The next step, as a sentence.
    pub remedy: String,
}

/// The subject of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    /// The leader and its majority.
    Quorum,
    /// The members that do not respond or cannot serve.
    Members,
    /// The connections between running members.
    Network,
    /// The members that are far behind.
    Lag,
    /// Slow syncs, little free space and lost values.
    Disk,
    /// The quotas and their alarms.
    Quota,
    /// Full topics, stuck jobs, dead messages and old backlogs.
    Topics,
    /// Different releases, and a pending upgrade.
    Versions,
    /// Expiring certificates.
    Certificates,
    /// Unprotected listeners.
    Ports,
    /// Wrong clocks.
    Clocks,
    /// The continuous backup.
    Backup,
}

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster is healthy, but could be safer or faster.
    Advice,
    /// A fault exists, and a further one may make requests fail.
    Warning,
    /// Requests fail, or data is at risk.
    Failure,
}

impl Verdict {
    /// Examines the statuses of a cluster.
    #[must_use]
    pub fn of(cluster: &ClusterStatus) -> Self {
        let leader = cluster.leader();
        let quorum = Quorum::of(cluster, leader);

        // The followers of a separate cluster's leader prove nothing about the quorum of this one.
        let is_split = leader.is_some_and(|leader| {
            check_same_cluster(cluster, leader.member, leader.status).is_some()
        });

        let mut findings = Vec::from_iter(quorum.finding().filter(|_| !is_split));
        for member in &cluster.members {
            findings.extend(check_member(cluster, member, leader, &quorum));
        }
        findings.extend(check_topics(cluster));
        findings.extend(most_current(cluster).and_then(member::check_empty_leases));
        findings.extend(check_versions(cluster, leader));

        // Alarms are replicated, so several members report each one.
        let mut findings = without_repetitions(findings);
        findings.sort_by_key(|finding| (Reverse(finding.severity), finding.check));

        let is_degraded = findings.iter().any(|finding| finding.severity > Severity::Advice);
        let health = match leader {
            None => Health::NoLeader,
            // A follower's full disk or memory stops only that member, so the leader decides.
            Some(leader) if leader.status.rejects_writes => Health::WritesFail,
            Some(_) if quorum.tolerated_failures().is_none() && !is_split => Health::WritesFail,
            Some(_) if is_degraded => Health::Degraded,
            Some(_) => Health::Healthy,
        };

        Self {
            health,
            summary: summarize(cluster, leader, &quorum),
            tolerated_failures: quorum.tolerated_failures(),
            findings,
        }
    }

    /// Adds that two endpoints have a [`Lineage::conflict`], unless a split is known already.
    pub fn add_split(&mut self, first: &str, second: &str, reason: &str) {
        if self.findings.iter().any(Finding::is_split) {
            return;
        }

        self.findings.insert(0, Finding::of_split(first, second, reason));
        if self.health == Health::Healthy {
            self.health = Health::Degraded;
        }
    }

    /// Adds that an endpoint refuses a caller whom this cluster accepts.
    pub fn add_refusal(&mut self, endpoint: &str, error: &str) {
        let cause = format!(
            "{endpoint} refuses a caller whom the others accept, so it may belong to a separate \
             cluster: {error}."
        );
        let remedy = "Run 'quorate doctor' for that endpoint alone.";

        self.findings.push(Finding::new(Check::Members, Severity::Warning, cause, remedy));
        self.findings.sort_by_key(|finding| Reverse(finding.severity));
        if self.health == Health::Healthy {
            self.health = Health::Degraded;
        }
    }
}

impl fmt::Display for Verdict {
    /// Writes the health and the summary, such as `Healthy: n1 leads in term 4. …`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let health = match self.health {
            Health::Healthy => "Healthy",
            Health::Degraded => "Degraded",
            Health::WritesFail => "Writes fail",
            Health::NoLeader => "No leader",
        };
        write!(f, "{health}: {}", self.summary)
    }
}

impl Finding {
    fn new(check: Check, severity: Severity, cause: impl Into<String>, remedy: &str) -> Self {
        Self { check, severity, member: None, cause: cause.into(), remedy: remedy.to_owned() }
    }

    /// Creates a finding from a text whose last sentence is the remedy.
    fn of_text(check: Check, severity: Severity, text: &str) -> Self {
        match text.rsplit_once(". ") {
            Some((cause, remedy)) => Self::new(check, severity, format!("{cause}."), remedy),
            None => Self::new(check, severity, text, "If this lasts, read the members' logs."),
        }
    }

    fn at(self, member: &str) -> Self {
        Self { member: Some(member.to_owned()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.cause, self.remedy)
    }
}

/// Returns the findings about one member.
fn check_member(
    cluster: &ClusterStatus,
    member: &Member,
    leader: Option<Leader<'_>>,
    quorum: &Quorum<'_>,
) -> Vec<Finding> {
    let Some(status) = member.status() else {
        return vec![check_silent(cluster, member, leader)];
    };

    // Any other finding about such a member would only be a consequence.
    let root_cause = check_same_cluster(cluster, member, status)
        .or_else(|| quorum.check_loss(member))
        .or_else(|| check_left_out(cluster, member, status));
    if let Some(finding) = root_cause {
        return vec![finding];
    }

    // The finding about the quorum explains why every member lacks a leader.
    let mut findings = findings_of(status);
    if leader.is_none() && status.impairment() == Some(Impairment::NoLeader) {
        findings.retain(|finding| finding.check != Check::Members);
    }

    // The findings about topics are the same on all members, and `check_topics` adds them.
    findings.retain(|finding| finding.check != Check::Topics);

    // Unlike the events, a verdict is made for one caller. It can quote the backup's error, which
    // only the statuses for an administrator have.
    if let Some(error) = status.backup.as_ref().and_then(|backup| backup.error.as_deref()) {
        findings.retain(|finding| finding.check != Check::Backup);
        findings.extend(member::check_backup(status, Some(error)));
    }

    if let Some(leader) = leader {
        findings.extend(check_follows(member, status, leader));
        findings.extend(member::check_space_to_catch_up(status, leader.status));
    }
    findings.extend(check_connections(cluster, member, status));
    findings.extend(check_client_urls(cluster, member));
    findings
}

/// Describes a member whose status is missing.
fn check_silent(cluster: &ClusterStatus, member: &Member, leader: Option<Leader<'_>>) -> Finding {
    let name = member.name();
    let silent = subject(&[name]);
    let collector = cluster.name(&cluster.collected_by);
    let reason = member.error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();

    let finding = if leader.is_some_and(|leader| is_heard(member, leader)) {
        let cause =
            format!("{silent} follows the leader, but does not respond to {collector}{reason}.");
        let remedy = "Check the network between the two members, and their load.";
        Finding::new(Check::Network, Severity::Warning, cause, remedy)
    } else if leader.is_some() && member.client_urls.is_empty() {
        let cause =
            format!("{silent} was added at {}, but has not started.", member.peer_urls.join(","));
        Finding::new(
            Check::Members,
            Severity::Warning,
            cause,
            "Start it, or remove it by that URL.",
        )
    } else {
        let cause = format!("{silent} does not respond to {collector}{reason}.");
        let remedy = "Start it, or repair its network. Replace it only while a majority serves.";
        Finding::new(Check::Members, Severity::Warning, cause, remedy)
    };
    finding.at(name)
}

/// Reports a member that does not belong to the cluster of the member that collected the statuses.
fn check_same_cluster(
    cluster: &ClusterStatus,
    member: &Member,
    status: &Status,
) -> Option<Finding> {
    let collector = cluster.member(&cluster.collected_by)?;
    let own = collector.status()?;

    let reason = Lineage::of(collector, own).conflict(&Lineage::of(member, status))?;
    Some(Finding::of_split(collector.name(), member.name(), &reason).at(member.name()))
}

/// Reports a member without data that waits for another cluster. A member that has lost its disk
/// does that after a survivor was forced to become a new cluster.
fn check_left_out(cluster: &ClusterStatus, member: &Member, status: &Status) -> Option<Finding> {
    if !status.has_empty_log() {
        return None;
    }
    let is_other_cluster = |other: &&Status| other.cluster != status.cluster;
    let other = cluster.statuses().filter(is_other_cluster).find(|other| !other.has_empty_log())?;

    let name = member.name();
    let cause = format!(
        "{} has no data, and has not joined the cluster of {}.",
        subject(&[name]),
        other.name
    );
    let remedy = "Stop it, and start it with --join on an empty data directory; see \
                  docs/recovering/repair.md#lost-majority.";
    Some(Finding::new(Check::Members, Severity::Warning, cause, remedy).at(name))
}

/// Reports a member that has another leader, or is far behind this one.
fn check_follows(member: &Member, status: &Status, leader: Leader<'_>) -> Option<Finding> {
    let name = member.name();

    if status.leader.as_ref() != Some(&leader.member.id) {
        let cause = format!("{name} does not follow the leader {}.", leader.member.name());
        let remedy = "Check the network between the two members.";
        return Some(Finding::new(Check::Network, Severity::Warning, cause, remedy).at(name));
    }

    // This is only advice, because a member whose clients wait for long reports an impairment.
    let lag = leader.status.commit_index.saturating_sub(status.applied_index);
    let cause = format!("{name} is {lag} entries behind.");
    let finding = Finding::new(Check::Lag, Severity::Advice, cause, "Check its disk and network.");
    (lag > LAG_MAX).then(|| finding.at(name))
}

/// Reports the running members to which a member has no connection.
fn check_connections(cluster: &ClusterStatus, member: &Member, status: &Status) -> Option<Finding> {
    let has_had_time = |status: &Status| {
        let connect_ms = status.election_timeout_ms.saturating_mul(CONNECT_TIMEOUTS);
        status.uptime_ms > connect_ms
    };

    let peers = status.disconnected.iter().filter_map(|id| cluster.member(id));
    let running = peers.filter(|peer| peer.status().is_some_and(has_had_time));
    let names: Vec<_> = running.map(Member::name).collect();
    if names.is_empty() || !has_had_time(status) {
        return None;
    }

    let cause = format!("{} has no connection to {}.", member.name(), names.join(", "));
    let remedy = "Check the network, the peer URLs and the peer certificates.";
    Some(Finding::new(Check::Network, Severity::Warning, cause, remedy).at(member.name()))
}

/// Reports a member that clients cannot distinguish from an earlier one. A URL for all members,
/// such as that of a load balancer, is harmless beside one of its own.
fn check_client_urls(cluster: &ClusterStatus, member: &Member) -> Option<Finding> {
    let mut earlier = cluster.members.iter().take_while(|other| other.id != member.id);
    let twin = earlier.find(|other| other.client_urls == member.client_urls)?;
    let url = member.client_urls.first()?;

    let cause =
        format!("{} advertises the same client URL as {}: {url}.", member.name(), twin.name());
    let remedy = "Set --advertise-client-urls to an address of each member.";
    Some(Finding::new(Check::Members, Severity::Advice, cause, remedy).at(member.name()))
}

/// Reports the topics as the member with the newest state sees them.
fn check_topics(cluster: &ClusterStatus) -> Vec<Finding> {
    let Some(status) = most_current(cluster) else { return Vec::new() };

    let mut findings = Vec::new();
    for warning in &status.topic_warnings {
        let severity = match warning.kind.as_str() {
            "full" => Severity::Failure,
            "quota" => Severity::Warning,
            _ => Severity::Advice,
        };
        findings.push(Finding::of_text(Check::Topics, severity, &warning.text));
    }

    // The caller may lack the permission to see the full topic.
    if findings.iter().all(|finding| finding.severity == Severity::Advice) {
        findings.extend(member::check_full_topic(status));
    }
    findings
}

/// Returns the status that best describes the replicated state.
fn most_current(cluster: &ClusterStatus) -> Option<&Status> {
    let current = cluster.statuses().filter(|status| status.revision.is_some());
    current.max_by_key(|status| status.applied_index)
}

/// Reports a pending upgrade, or else members with different releases.
fn check_versions(cluster: &ClusterStatus, leader: Option<Leader<'_>>) -> Option<Finding> {
    // Only the leader knows which members delay an upgrade.
    if let Some(upgrade) = leader.and_then(|leader| leader.status.upgrade.as_ref()) {
        let remedy = "See docs/operating/upgrade.md.";
        return Some(Finding::new(Check::Versions, Severity::Advice, upgrade, remedy));
    }

    let first = cluster.statuses().next()?;
    let other = cluster.statuses().find(|status| status.version != first.version)?;
    let cause = format!(
        "{} runs {}, but {} runs {}.",
        first.name, first.version, other.name, other.version
    );
    let remedy = "Complete the upgrade, or roll it back.";
    Some(Finding::new(Check::Versions, Severity::Advice, cause, remedy))
}

/// Keeps the first finding of each cause.
fn without_repetitions(findings: Vec<Finding>) -> Vec<Finding> {
    let mut distinct: Vec<Finding> = Vec::new();
    for finding in findings {
        if distinct.iter().all(|known| known.cause != finding.cause) {
            distinct.push(finding);
        }
    }
    distinct
}

/// Names the leader, and the members that do not respond.
fn summarize(cluster: &ClusterStatus, leader: Option<Leader<'_>>, quorum: &Quorum<'_>) -> String {
    let silent = cluster.members.iter().filter(|member| member.status.is_none());
    let silent: Vec<_> = silent.map(Member::name).collect();

    let listed = cluster.members.iter().filter(|member| !member.is_unlisted);
    let members = match (&silent[..], listed.count()) {
        ([], 1) => "The only member responds.".to_owned(),
        ([], count) => format!("All {count} members respond."),
        ([_], _) => format!("{} does not respond.", subject(&silent)),
        _ => format!("{} do not respond.", subject(&silent)),
    };

    match leader {
        Some(Leader { member, status }) => {
            format!("{} leads in term {}. {members}", subject(&[member.name()]), status.term)
        }
        None => format!("{members} {}", quorum.explain_missing_leader()),
    }
}

/// Begins a sentence about members. A bare number would read as a count, as in "0 leads".
fn subject(names: &[&str]) -> String {
    let list = names.join(", ");
    let has_number = names.iter().any(|name| name.parse::<u16>().is_ok());

    match names {
        [_] if has_number => format!("Member {list}"),
        _ if has_number => format!("Members {list}"),
        _ => list,
    }
}
