//! `doctor`: checks a cluster, and suggests a fix for each finding.
//!
//! **Invariant:** a check is reported as passed only if its data was read.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use quorate_client::message::{AlarmMember, Member, StatusResponse};
use quorate_client::{Client, MemberListOptions};
use quorate_server::{BackupProblem, CLOCK_TOLERANCE, Shortage};
use serde::Serialize;

use super::status::{State, cause, describe, member_without_space, size, valid_endpoints};
use super::topic_health::{DISK_HINT, MEMORY_HINT, TOPICS_HINT, TopicHealth, no_space_hint};
use crate::cli::Session;
use crate::cli::failure::{Failure, LOST_VALUES_HINT};
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  quorate doctor
  quorate doctor --quiet --skip ports    for a cron job: print only the findings
  quorate doctor -w json

The command contacts each member at its advertised client URL.

Exit status: 0 if all checks pass, 3 if there are only warnings, and 1 after a failure.";

/// The exit status if there are warnings, but no failure.
const EXIT_WARNINGS: u8 = 3;

/// The number of entries by which a member may be behind.
const LAG_MAX: u64 = 5000;

/// The share of the quota that may be used, in percent. The default retention stays below it
/// unless the live data is large.
const QUOTA_PERCENT_MAX: u64 = 90;

/// The histogram of the syncs, and its bucket of the fast ones.
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const FAST_BUCKET: &str = r#"_bucket{le="0.128"}"#;

/// The number of slow syncs that never cause a finding.
const SLOW_SYNCS_IGNORED: u64 = 10;

/// The checks that report only problems, each with its text for the case that it finds none.
const PASSED_TEXTS: [(Check, &str); 7] = [
    (Check::Members, "All members respond and serve."),
    (Check::Lag, "No responding member is far behind."),
    (Check::Disk, "99% of the syncs take at most 128 ms."),
    (Check::Quota, "There is space for new data."),
    (Check::Versions, "The responding members run the same release."),
    (Check::Certificates, "No responding member reports an expiring certificate."),
    (Check::Ports, "No responding member reports an unprotected port."),
];

/// Check a cluster, and suggest a fix for each finding
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Doctor {
    /// Omit the warnings of these checks, comma-separated
    #[arg(long, value_name = "CHECK", value_enum, value_delimiter = ',')]
    skip: Vec<Check>,

    /// Print only warnings and failures
    #[arg(long, short)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Check {
    Quorum,
    Members,
    Lag,
    Disk,
    Quota,
    Topics,
    Versions,
    Certificates,
    Ports,
    Clocks,
    Backup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// The data of the check is unavailable.
    Unknown,
    Warning,
    Failure,
}

#[derive(Clone, Debug, Serialize)]
struct Finding {
    check: Check,
    level: Level,
    text: String,
}

impl Finding {
    fn new(check: Check, level: Level, text: impl Into<String>) -> Self {
        Self { check, level, text: text.into() }
    }

    fn warning(check: Check, text: impl Into<String>) -> Self {
        Self::new(check, Level::Warning, text)
    }

    /// Returns the line of the plain output.
    fn line(&self) -> String {
        let level = format!("{:?}", self.level).to_lowercase();
        let check = format!("{:?}", self.check).to_lowercase();
        format!("{level:<8} {check:<13} {}", self.text)
    }
}

impl Doctor {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        // The read is serializable, because the command must also work without a quorum.
        let client = &session.client;
        let members = client.member_list(MemberListOptions::new().serializable()).await?.members;
        let observations =
            join_all(members.into_iter().map(|member| observe(client, member))).await;

        let mut findings = examine(&observations);
        findings.retain(|finding| self.shows(finding));

        let lines: Vec<String> = findings.iter().map(Finding::line).collect();
        session.print(&Outcome::new(None, lines).field("findings", &findings))?;

        match findings.iter().map(|finding| finding.level).max() {
            None | Some(Level::Ok | Level::Unknown) => Ok(()),
            Some(Level::Warning) => Err(Failure::silent(EXIT_WARNINGS)),
            Some(Level::Failure) => Err(Failure::silent(1)),
        }
    }

    /// Returns whether a finding passes `--skip` and `--quiet`. Neither can hide a failure.
    fn shows(&self, finding: &Finding) -> bool {
        let is_skipped = self.skip.contains(&finding.check);

        match finding.level {
            Level::Failure => true,
            Level::Warning => !is_skipped,
            Level::Ok | Level::Unknown => !is_skipped && !self.quiet,
        }
    }
}

/// A member, and its responses.
struct Observation {
    member: Member,
    /// Its status, or the reason why the status is missing.
    state: Result<State, String>,
    /// The reason why it cannot serve.
    unready: Option<String>,
    syncs: Option<Syncs>,
    quotas: Option<Quotas>,
    backup: Option<Backup>,
    /// The seconds by which its clock is ahead of the cluster's time.
    clock_offset: Option<f64>,
    topics: Option<TopicHealth>,
}

impl Observation {
    /// Returns true if the member has a vote, and a majority has confirmed a read through it.
    fn serves(&self) -> bool {
        self.responds_as_voter() && self.unready.is_none()
    }

    /// Returns true if the member responds, and reports that it has a vote.
    fn responds_as_voter(&self) -> bool {
        self.state.as_ref().is_ok_and(|state| !state.status.is_learner)
    }

    fn is_leader(&self) -> bool {
        self.state.as_ref().is_ok_and(State::is_leader)
    }
}

/// The numbers of a member's disk syncs since its start.
#[derive(Clone, Copy)]
struct Syncs {
    /// The syncs that took at most 128 ms.
    fast: u64,
    all: u64,
}

impl Syncs {
    /// Reads the numbers from a page of metrics.
    fn of(metrics: &str) -> Option<Self> {
        let fast = sample(metrics, &format!("{SYNCS}{FAST_BUCKET}"))?;
        let all = sample(metrics, &format!("{SYNCS}_count"))?;
        Some(Self { fast, all })
    }
}

/// The two quotas of a member, as far as its host allows them.
#[derive(Clone, Copy)]
struct Quotas {
    memory: Quota,
    disk: Quota,
}

/// A quota and its usage, in bytes.
#[derive(Clone, Copy)]
struct Quota {
    used: u64,
    limit: u64,
    /// The remedy if it is nearly used up.
    hint: &'static str,
}

impl Quotas {
    /// Reads both quotas from a page of metrics.
    fn of(metrics: &str) -> Option<Self> {
        let quota = |used: &str, limit: &str, hint| {
            Some(Quota { used: sample(metrics, used)?, limit: sample(metrics, limit)?, hint })
        };

        let stored = "etcd_mvcc_db_total_size_in_bytes";
        Some(Self {
            memory: quota("quorate_memory_used_bytes", "quorate_memory_quota_bytes", MEMORY_HINT)?,
            disk: quota(stored, "quorate_quota_effective_bytes", DISK_HINT)?,
        })
    }
}

impl Quota {
    /// Returns the only quota of etcd, of release 0.2.0, or of a member without metrics.
    fn of_status(status: &StatusResponse) -> Self {
        let used = status.db_size.unsigned_abs();
        Self { used, limit: status.db_size_quota.unsigned_abs(), hint: "delete data, or raise it" }
    }

    fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.limit.max(1)
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} % of {}", self.percent(), size(self.limit))
    }
}

/// The metrics of a member's continuous backup.
struct Backup {
    is_enabled: bool,
    problems: Vec<BackupProblem>,
}

impl Backup {
    /// Reads the state of the backup from a page of metrics.
    fn of(metrics: &str) -> Option<Self> {
        let is_enabled = sample::<u64>(metrics, "quorate_backup_enabled")? != 0;

        let mut problems = Vec::new();
        for problem in BackupProblem::ALL {
            let name = format!(r#"quorate_backup_problem{{problem="{}"}}"#, problem.name());
            if sample::<u64>(metrics, &name).is_some_and(|value| value != 0) {
                problems.push(problem);
            }
        }

        Some(Self { is_enabled, problems })
    }
}

/// Returns the value of a sample on a page of metrics. `name` includes the labels.
fn sample<T: FromStr>(metrics: &str, name: &str) -> Option<T> {
    metrics.lines().find_map(|line| {
        let value = line.strip_prefix(name)?.strip_prefix(' ')?;
        value.parse().ok()
    })
}

/// Collects everything that the checks need to know about one member.
async fn observe(client: &Client, mut member: Member) -> Observation {
    // A member has no name before its first start, so the findings use its id.
    if member.name.is_empty() {
        member.name = format!("{:x}", member.id);
    }

    let state = fetch_state(client, &member).await;

    let mut unready = None;
    let mut topics = None;
    let mut metrics = String::new();
    if let Ok(state) = &state {
        unready = unready_reason(client, state).await;
        topics = TopicHealth::fetch(client, state).await;

        // If the page is unavailable, it stays empty, and no check that needs it passes.
        let page = client.fetch(&state.endpoint, "/metrics").await.unwrap_or_default();
        metrics = String::from_utf8_lossy(&page).into_owned();
    }

    Observation {
        member,
        state,
        unready,
        syncs: Syncs::of(&metrics),
        quotas: Quotas::of(&metrics),
        backup: Backup::of(&metrics),
        clock_offset: sample(&metrics, "quorate_clock_offset_seconds"),
        topics,
    }
}

/// Requests a member's status at each of its client URLs in turn. Fails with the last cause.
async fn fetch_state(client: &Client, member: &Member) -> Result<State, String> {
    let mut last_cause = "it has not started, or the endpoint has not caught up".to_owned();

    for endpoint in valid_endpoints(member) {
        let state = match client.status(&endpoint).await {
            Ok(status) => State { endpoint, status },
            Err(error) => {
                last_cause = cause(&error);
                continue;
            }
        };

        // A wrongly advertised URL, such as one with `localhost`, may reach another member.
        let id = state.id();
        if id == member.id {
            return Ok(state);
        }
        last_cause = format!("its URL reaches member {id:x}; check --advertise-client-urls");
    }

    Err(last_cause)
}

/// Returns the reason why a responding member cannot serve, if there is one.
async fn unready_reason(client: &Client, state: &State) -> Option<String> {
    // A member serves despite an alarm or a shortage, and each has its own finding.
    let is_other =
        |error: &&String| !is_alarm(error) && Shortage::from_status_error(error).is_none();
    if let Some(error) = state.status.errors.iter().find(is_other) {
        return Some(error.clone());
    }

    if state.status.is_learner {
        return None;
    }

    match client.linearize(&state.endpoint).await {
        Ok(()) => None,
        // A member checks the permission only after the quorum has confirmed the read.
        Err(error) if error.is_access_denied() => None,
        Err(error) => Some(error.to_string()),
    }
}

/// Returns the findings in the order of the checks. A check without a problem has one finding.
fn examine(observations: &[Observation]) -> Vec<Finding> {
    let states: Vec<&State> =
        observations.iter().filter_map(|observation| observation.state.as_ref().ok()).collect();

    let mut findings = vec![check_quorum(observations)];
    findings.extend(check_clocks(observations));
    findings.extend(check_backup(observations));
    for observation in observations {
        findings.extend(check_member(observation, &states));
    }

    // The topics are replicated, so one member reports them. The leader's state is the newest.
    let reporters = observations.iter().filter(|observation| observation.topics.is_some());
    let reporter = reporters.max_by_key(|observation| observation.is_leader());
    let topics = reporter.and_then(|observation| observation.topics.as_ref());
    findings.extend(check_topics(topics));
    findings.extend(check_alarms(&states, topics));
    findings.extend(check_versions(&states));

    // If no member responds, these checks have read no data, and must not be reported as passed.
    if !states.is_empty() {
        for (check, text) in PASSED_TEXTS {
            if findings.iter().all(|finding| finding.check != check) {
                let figures = describe_quotas(observations).filter(|_| check == Check::Quota);
                let text = text.to_owned() + &figures.unwrap_or_default();
                findings.push(Finding::new(check, Level::Ok, text));
            }
        }
    }

    findings.sort_by_key(|finding| finding.check);
    findings
}

/// Reports the number of further failures that the voters tolerate.
fn check_quorum(observations: &[Observation]) -> Finding {
    let voters: Vec<&Observation> =
        observations.iter().filter(|observation| !observation.member.is_learner).collect();
    let voter_count = voters.len();
    let majority = voter_count / 2 + 1;
    let serving = voters.iter().filter(|voter| voter.serves()).count();

    // A member that does not respond may still vote, and an added one is listed before it has its
    // vote. Both are treated as failed, but a confirmed read disproves a lost majority.
    let uncertain = voters.iter().filter(|voter| !voter.responds_as_voter()).count();
    let has_majority = serving > 0 && serving + uncertain >= majority;

    let finding = |level: Level, advice: &str| {
        let text = format!("{serving} of {voter_count} voters serve. {advice}");
        Finding::new(Check::Quorum, level, text)
    };

    match serving.checked_sub(majority) {
        None if has_majority => finding(
            Level::Warning,
            "A majority still confirms reads, so others are unreachable only from here, or were \
             added and have no vote yet.",
        ),
        None => finding(Level::Failure, "That is no majority. Start or repair the others."),
        Some(0) if serving == voter_count => {
            finding(Level::Warning, "One failure stops the cluster. Grow it to three voters.")
        }
        Some(0) => finding(Level::Warning, "One more failure stops the cluster. Repair it now."),
        Some(spare) => {
            finding(Level::Ok, &format!("The cluster tolerates the failure of {spare}."))
        }
    }
}

/// Checks that each member's clock agrees with the cluster's time.
fn check_clocks(observations: &[Observation]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for observation in observations {
        let Some(offset) = observation.clock_offset else { continue };

        let seconds = offset.abs();
        if seconds > CLOCK_TOLERANCE.as_secs_f64() {
            let name = &observation.member.name;
            let direction = if offset < 0.0 { "behind" } else { "ahead of" };
            let text = format!(
                "The clock of {name} is {seconds:.0} s {direction} the cluster's time. \
                 Synchronize it."
            );
            findings.push(Finding::warning(Check::Clocks, text));
        }
    }

    let has_data = observations.iter().any(|observation| observation.clock_offset.is_some());
    if findings.is_empty() && has_data {
        let text = "The responding members' clocks agree.";
        findings.push(Finding::new(Check::Clocks, Level::Ok, text));
    }

    findings
}

/// Checks that the archive can restore the cluster, whichever member leads.
fn check_backup(observations: &[Observation]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for observation in observations {
        let Some(backup) = &observation.backup else { continue };

        for problem in &backup.problems {
            let is_failure = problem.is_failure(observation.is_leader());
            let level = if is_failure { Level::Failure } else { Level::Warning };
            let text = problem.describe(&observation.member.name);
            findings.push(Finding::new(Check::Backup, level, text));
        }
    }

    if !findings.is_empty() {
        // The most severe problem comes first.
        findings.sort_by_key(|finding| Reverse(finding.level));
        return findings;
    }

    // Only the leader uploads, so only its metrics can show that the backup works.
    let leader = observations.iter().find(|observation| observation.is_leader());
    let (level, text) = match leader.and_then(|leader| leader.backup.as_ref()) {
        Some(Backup { is_enabled: true, .. }) => (Level::Ok, "The leader uploads each change."),
        Some(_) => (Level::Unknown, "There is no --backup-url. Set it, or check your own backups."),
        None => (Level::Unknown, "No leader reports the state of the backup."),
    };
    vec![Finding::new(Check::Backup, level, text)]
}

/// Returns the problems of one member: its reachability, cluster, readiness, lag, disk, quota and
/// own warnings. `states` has all responding members, including this one.
fn check_member(observation: &Observation, states: &[&State]) -> Vec<Finding> {
    let name = &observation.member.name;
    let state = match &observation.state {
        Ok(state) => state,
        Err(cause) => {
            let text = format!(
                "{name} does not respond ({cause}). Start it. Replace it only while a majority \
                 serves."
            );
            return vec![Finding::warning(Check::Members, text)];
        }
    };

    // The first responding member stands for the cluster.
    let mut findings = Vec::new();
    if let Some(reason) = states[0].conflict(state) {
        let text = format!(
            "{name} is in a separate cluster, because {reason}. See docs/operating/backup.md."
        );
        findings.push(Finding::new(Check::Members, Level::Failure, text));
    }

    if let Some(reason) = &observation.unready {
        let text = format!("{name} cannot serve ({reason}). Read its log.");
        findings.push(Finding::warning(Check::Members, text));
    }

    findings.extend(check_lag(name, &state.status, states));
    findings.extend(check_disk(name, observation.syncs));
    findings.extend(check_values(name, &state.status));

    let quotas = match observation.quotas {
        Some(Quotas { memory, disk }) => vec![memory, disk],
        None => vec![Quota::of_status(&state.status)],
    };
    let topics = observation.topics.as_ref();
    findings.extend(quotas.into_iter().find_map(|quota| check_quota(name, quota, topics)));

    for warning in &state.status.quorate_warnings {
        // Release 0.2.0 lacks that list, so its frozen text is the only sign during an upgrade.
        let is_port =
            state.status.quorate_exposures.contains(warning) || warning.starts_with("the listener");
        let check = if is_port { Check::Ports } else { Check::Certificates };
        findings.push(Finding::warning(check, format!("{name} reports that {warning}.")));
    }

    findings
}

/// Warns if a member's applied index is far behind the highest commit index among `states`.
fn check_lag(name: &str, status: &StatusResponse, states: &[&State]) -> Option<Finding> {
    let commit_index = states.iter().map(|state| state.status.raft_index).max().unwrap_or(0);
    let lag = commit_index.saturating_sub(status.raft_applied_index);
    if lag <= LAG_MAX {
        return None;
    }

    let text = format!("{name} is {lag} entries behind. Check its disk and its network.");
    Some(Finding::warning(Check::Lag, text))
}

/// Warns if more than one percent of a member's syncs were slow.
fn check_disk(name: &str, syncs: Option<Syncs>) -> Option<Finding> {
    let Some(Syncs { fast, all }) = syncs else {
        let text = format!("{name} has no /metrics at its client URL.");
        return Some(Finding::new(Check::Disk, Level::Unknown, text));
    };

    let slow = all.saturating_sub(fast);
    if slow <= SLOW_SYNCS_IGNORED.max(all / 100) {
        return None;
    }

    let text = format!("{name} needed over 128 ms for {slow} of {all} syncs. Give it its own SSD.");
    Some(Finding::warning(Check::Disk, text))
}

/// Warns if a member has nearly used up a quota.
fn check_quota(name: &str, quota: Quota, topics: Option<&TopicHealth>) -> Option<Finding> {
    if quota.limit == 0 || quota.used <= quota.limit / 100 * QUOTA_PERCENT_MAX {
        return None;
    }

    let is_due_to_topics = topics.is_some_and(|health| health.topics_fill_quota);
    let hint = if is_due_to_topics { TOPICS_HINT } else { quota.hint };
    let text =
        format!("{name} uses {} of its quota of {}; {hint}.", size(quota.used), size(quota.limit));
    Some(Finding::warning(Check::Quota, text))
}

/// Reports the values that a member has lost.
fn check_values(name: &str, status: &StatusResponse) -> Option<Finding> {
    let is_loss =
        |error: &&String| Shortage::from_status_error(error) == Some(Shortage::LostValues);
    let loss = status.errors.iter().find(is_loss)?;

    let text = format!("{name} reports that {loss}. Check its disk, and {LOST_VALUES_HINT}.");
    Some(Finding::new(Check::Disk, Level::Failure, text))
}

/// Describes both quotas of the member that is closest to one, if any member reports them.
fn describe_quotas(observations: &[Observation]) -> Option<String> {
    let reporters = observations.iter().filter_map(|seen| Some((&seen.member.name, seen.quotas?)));
    let (name, Quotas { memory, disk }) =
        reporters.max_by_key(|(_, quotas)| quotas.memory.percent().max(quotas.disk.percent()))?;

    Some(format!(" {name} uses {disk} for stored data, and {memory} of memory."))
}

/// Reports the full topics, the dead letters and the old backlogs.
fn check_topics(topics: Option<&TopicHealth>) -> Vec<Finding> {
    let finding = |level: Level, text: &str| Finding::new(Check::Topics, level, text);

    let Some(TopicHealth { topic_warnings, .. }) = topics else {
        return vec![finding(Level::Unknown, "No member reports the state of the topics.")];
    };
    if topic_warnings.is_empty() {
        return vec![finding(Level::Ok, "No problem is reported for a topic that you may read.")];
    }

    let findings = topic_warnings.iter().map(|warning| {
        let level = if warning.is_failure() { Level::Failure } else { Level::Warning };
        finding(level, &warning.text)
    });
    findings.collect()
}

/// Reports the first alarm. Alarms are replicated, so the members list the same ones.
fn check_alarms(states: &[&State], topics: Option<&TopicHealth>) -> Option<Finding> {
    let errors = states.iter().flat_map(|state| &state.status.errors);
    let alarm = errors.clone().find(|error| is_alarm(error))?;

    let lacks_space = member_without_space(alarm).is_some();
    let hint = if lacks_space { no_space_hint(topics, errors) } else { "read that member's log" };
    Some(Finding::new(Check::Quota, Level::Failure, format!("{}; {hint}.", describe(alarm))))
}

/// Returns whether an error of a status reports an alarm.
fn is_alarm(error: &str) -> bool {
    AlarmMember::from_status_error(error).is_some()
}

/// Warns about a pending upgrade, or else about members with different releases.
fn check_versions(states: &[&State]) -> Option<Finding> {
    // Only the leader knows which members delay an upgrade.
    if let Some(leader) = states.iter().find(|state| state.is_leader())
        && !leader.status.quorate_upgrade.is_empty()
    {
        return Some(Finding::warning(Check::Versions, leader.status.quorate_upgrade.clone()));
    }

    let first = &states.first()?.status;
    let is_same_release = states.iter().all(|state| {
        state.status.quorate_version == first.quorate_version
            && state.status.version == first.version
    });
    if is_same_release {
        return None;
    }

    let text = "The members run different releases. Complete the upgrade, or roll it back.";
    Some(Finding::warning(Check::Versions, text))
}

#[cfg(test)]
mod tests {
    use quorate_client::message::ResponseHeader;

    use super::*;

    fn healthy() -> [Observation; 3] {
        [1, 2, 3].map(|id| {
            let header = ResponseHeader { member_id: id, cluster_id: 7, ..Default::default() };
            let status = StatusResponse {
                header: Some(header),
                leader: 3,
                raft_index: 9000,
                raft_applied_index: 9000,
                db_size_quota: 1000,
                ..Default::default()
            };

            Observation {
                backup: Some(Backup { is_enabled: true, problems: Vec::new() }),
                clock_offset: Some(0.1),
                topics: Some(TopicHealth::default()),
                member: Member::default(),
                state: Ok(State { endpoint: "h:1".parse().unwrap(), status }),
                unready: None,
                quotas: None,
                syncs: Some(Syncs { fast: 1990, all: 2000 }),
            }
        })
    }

    /// Returns the problems of three healthy members after a change to the last one.
    fn problems(
        change: impl FnOnce(&mut StatusResponse, &mut Option<Syncs>),
    ) -> Vec<(Check, Level)> {
        let mut seen = healthy();
        let [.., Observation { state: Ok(state), syncs, .. }] = &mut seen else { unreachable!() };
        change(&mut state.status, syncs);

        let findings = examine(&seen).into_iter().map(|finding| (finding.check, finding.level));
        findings.filter(|(_, level)| *level != Level::Ok).collect()
    }

    #[test]
    fn the_quota_of_memory_is_checked_too() {
        let metrics = "quorate_memory_used_bytes 970\nquorate_memory_quota_bytes 1000\n\
                       etcd_mvcc_db_total_size_in_bytes 970\nquorate_quota_effective_bytes 9000";
        let mut seen = healthy();
        seen[0].quotas = Quotas::of(metrics);

        let findings = examine(&seen);
        let quota = findings.iter().find(|finding| finding.check == Check::Quota).unwrap();
        assert_eq!(quota.level, Level::Warning);
        assert!(quota.text.contains("memory is short"), "{quota:?}");
    }

    #[test]
    fn lost_values_are_a_failure_of_the_disk() {
        let loss = "a damaged file has lost 1 value".to_owned();
        let found = problems(|status, _| status.errors.push(loss));
        assert_eq!(found, [(Check::Disk, Level::Failure)]);
    }

    #[test]
    fn a_missing_backup_url_is_a_failure_only_on_the_leader() {
        let metrics = "quorate_backup_enabled 0\nquorate_backup_problem{problem=\"unset\"} 1\n";
        for (member, level) in [(0, Level::Warning), (2, Level::Failure)] {
            let mut seen = healthy();
            assert_eq!(check_backup(&seen)[0].level, Level::Ok);

            seen[member].backup = Backup::of(metrics);
            let [finding] = &check_backup(&seen)[..] else { panic!("one finding is expected") };
            assert!(finding.level == level && finding.text.contains("--backup-url"), "{finding:?}");
        }
    }

    #[test]
    fn a_full_topic_is_a_failure_and_topics_are_blamed_for_their_quota() {
        let status = r#"{"topics_fill_quota": true, "topic_warnings": [
            {"topic": "a", "kind": "full", "text": "A."},
            {"topic": "b", "kind": "of_a_later_release", "text": "B."}]}"#;
        let topics: TopicHealth = serde_json::from_str(status).unwrap();

        let findings = check_topics(Some(&topics));
        let levels: Vec<_> = findings.iter().map(|finding| finding.level).collect();
        assert_eq!(levels, [Level::Failure, Level::Warning]);
        assert_eq!(check_topics(None)[0].level, Level::Unknown);

        let status = StatusResponse { db_size: 990, db_size_quota: 1000, ..Default::default() };
        let finding = check_quota("n1", Quota::of_status(&status), Some(&topics)).unwrap();
        assert!(finding.text.contains("topics fill the quota"), "{finding:?}");
    }

    #[test]
    fn a_wrong_clock_is_a_warning() {
        let mut seen = healthy();
        seen[1].clock_offset = Some(-30.2);

        let [finding] = &check_clocks(&seen)[..] else { panic!("one finding is expected") };
        assert!(finding.level == Level::Warning && finding.text.contains("30 s behind"));
    }

    #[test]
    fn a_confirmed_read_disproves_a_lost_majority() {
        let [_, mut absent, mut learning] = healthy();
        absent.state = Err("it has not started".to_owned());
        learning.state.as_mut().unwrap().status.is_learner = true;

        for added in [absent, learning] {
            let [first, ..] = healthy();
            let mut seen = [first, added];
            assert_eq!(check_quorum(&seen).level, Level::Warning);

            // Without a confirmed read, the second member may be a voter that has lost its disk.
            seen[0].unready = Some("no leader".to_owned());
            assert_eq!(check_quorum(&seen).level, Level::Failure);
        }
    }

    #[test]
    fn each_check_finds_its_problem() {
        let warning = |check| [(check, Level::Warning)];
        assert_eq!(problems(|_, _| {}), []);
        assert_eq!(problems(|status, _| status.raft_applied_index = 3999), warning(Check::Lag));

        let many_slow = Syncs { fast: 1979, all: 2000 };
        let few_slow = Syncs { fast: 2, all: 5 };
        assert_eq!(problems(|_, syncs| *syncs = Some(many_slow)), warning(Check::Disk));
        assert_eq!(problems(|_, syncs| *syncs = Some(few_slow)), []);
        assert_eq!(problems(|_, syncs| *syncs = None), [(Check::Disk, Level::Unknown)]);
        assert_eq!(problems(|status, _| status.db_size = 901), warning(Check::Quota));

        let versions = warning(Check::Versions);
        assert_eq!(problems(|status, _| status.quorate_version = "9".into()), versions);
        assert_eq!(problems(|status, _| status.quorate_upgrade = "waits".into()), versions);

        let expires = vec!["a.crt expires".to_owned()];
        let found = problems(|status, _| status.quorate_warnings = expires);
        assert_eq!(found, warning(Check::Certificates));

        let found = problems(|status, _| {
            status.quorate_warnings = vec!["a port is open".to_owned()];
            status.quorate_exposures = status.quorate_warnings.clone();
        });
        assert_eq!(found, warning(Check::Ports));

        assert_eq!(problems(|status, _| status.is_learner = true), warning(Check::Quorum));
        assert_eq!(problems(|status, _| status.header = None)[0], (Check::Members, Level::Failure));
    }
}
