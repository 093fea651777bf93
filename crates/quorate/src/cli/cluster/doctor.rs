//! `doctor`: checks a cluster, and suggests a fix for each finding.
//!
//! **Invariant:** a check is reported as passed only if its data was read.

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use quorate_client::message::{Member, StatusResponse};
use quorate_client::{Client, Endpoint, MemberListOptions};
use quorate_server::{BackupProblem, CLOCK_TOLERANCE};
use serde::Serialize;

use super::status::{State, cause, describe, size};
use crate::cli::Session;
use crate::cli::failure::{Failure, NO_SPACE_HINT};
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  quorate doctor
  quorate doctor --quiet --skip ports    for a cron job: print only the findings
  quorate doctor -w json

The command contacts each member at its advertised client URL.

Exit status: 0 if all checks pass, 3 if there are only warnings, and 1 after a failure.";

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

/// A member, and its answers.
struct Seen {
    member: Member,
    state: Result<State, String>,
    /// The reason why it cannot serve.
    unready: Option<String>,
    /// The numbers of fast syncs and of all syncs since its start.
    syncs: Option<[u64; 2]>,
    backup: Option<Backup>,
    /// The seconds by which its clock is ahead of the cluster's time.
    clock_offset: Option<f64>,
}

impl Seen {
    /// Returns true if the member has a vote, and a majority has confirmed a read through it.
    fn serves(&self) -> bool {
        self.state.is_ok() && self.unready.is_none() && !self.lacks_vote()
    }

    fn lacks_vote(&self) -> bool {
        self.state.as_ref().is_ok_and(|state| state.status.is_learner)
    }
}

/// The metrics of a member's continuous backup.
struct Backup {
    is_enabled: bool,
    problems: Vec<BackupProblem>,
}

impl Backup {
    fn of(metrics: &str) -> Option<Self> {
        let is_set = |name: &str| Some(sample::<u64>(metrics, name)? != 0);
        let has = |problem: &BackupProblem| {
            is_set(&format!(r#"quorate_backup_problem{{problem="{}"}}"#, problem.name()))
                == Some(true)
        };
        let problems = BackupProblem::ALL.into_iter().filter(has).collect();
        Some(Self { is_enabled: is_set("quorate_backup_enabled")?, problems })
    }
}

/// Returns the value of a sample on a page of metrics. `name` includes the labels.
fn sample<T: std::str::FromStr>(metrics: &str, name: &str) -> Option<T> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

impl Doctor {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let list = session.client.member_list(MemberListOptions::new().serializable()).await?;
        let seen = join_all(list.members.into_iter().map(|it| ask(&session.client, it))).await;
        let mut findings = examine(&seen);
        findings.retain(|it| it.level == Level::Failure || !self.skip.contains(&it.check));
        findings.retain(|it| !self.quiet || Level::Warning <= it.level);
        let line = |Finding { check, level, text }: &Finding| {
            let [level, check] =
                [format!("{level:?}"), format!("{check:?}")].map(|it| it.to_lowercase());
            format!("{level:<8} {check:<13} {text}")
        };
        let lines = Vec::from_iter(findings.iter().map(line));
        session.print(&Outcome::new(None, lines).field("findings", &findings))?;
        match findings.iter().map(|finding| finding.level).max() {
            None | Some(Level::Ok | Level::Unknown) => Ok(()),
            Some(Level::Warning) => Err(Failure::silent(3)),
            Some(Level::Failure) => Err(Failure::silent(1)),
        }
    }
}

async fn ask(client: &Client, mut member: Member) -> Seen {
    if member.name.is_empty() {
        member.name = format!("{:x}", member.id);
    }
    let mut state = Err("it has not started, or the endpoint has not caught up".to_owned());
    for endpoint in member.client_ur_ls.iter().filter_map(|url| url.parse::<Endpoint>().ok()) {
        let status = client.status(&endpoint).await.map_err(|error| cause(&error));
        state =
            status.map(|status| State { endpoint, status }).and_then(|state| match state.id() {
                id if id == member.id => Ok(state),
                id => Err(format!("its URL reaches member {id:x}; check --advertise-client-urls")),
            });
        if state.is_ok() {
            break;
        }
    }
    let mut unready = None;
    let mut metrics = String::new();
    if let Ok(State { endpoint, status }) = &state {
        unready = status.errors.iter().find(|error| !error.contains("alarm:")).cloned();
        if unready.is_none() && !status.is_learner {
            // A member checks the permission only after the quorum has confirmed the read.
            let error = client.linearize(endpoint).await.err();
            unready = error.filter(|it| !it.is_access_denied()).map(|it| it.to_string());
        }
        let page = client.fetch(endpoint, "/metrics").await.unwrap_or_default();
        metrics = String::from_utf8_lossy(&page).into_owned();
    }

    let syncs_of = |suffix| sample::<u64>(&metrics, &format!("{SYNCS}{suffix}"));
    Seen {
        member,
        state,
        unready,
        syncs: syncs_of(FAST_BUCKET).zip(syncs_of("_count")).map(Into::into),
        backup: Backup::of(&metrics),
        clock_offset: sample(&metrics, "quorate_clock_offset_seconds"),
    }
}

/// Returns the findings in the order of the checks. A check without a problem has one finding.
fn examine(seen: &[Seen]) -> Vec<Finding> {
    let states = Vec::from_iter(seen.iter().filter_map(|it| it.state.as_ref().ok()));
    let commit = states.iter().map(|it| it.status.raft_index).max().unwrap_or(0);
    let mut findings = [vec![quorum(seen)], clocks(seen), backup(seen)].concat();
    let mut add = |check, level, text| findings.push(Finding { check, level, text });
    for Seen { member: Member { name, .. }, state, unready, syncs, .. } in seen {
        let state = match state {
            Ok(state) => state,
            Err(cause) => {
                let text = format!(
                    "{name} does not respond ({cause}). Start it. Replace it only while a majority \
                     serves."
                );
                add(Check::Members, Level::Warning, text);
                continue;
            }
        };
        if let Some(reason) = states[0].conflict(state) {
            let text = format!(
                "{name} is in a separate cluster, because {reason}. See docs/operating/backup.md."
            );
            add(Check::Members, Level::Failure, text);
        }
        if syncs.is_none() {
            add(Check::Disk, Level::Unknown, format!("{name} has no /metrics at its client URL."));
        }
        if let Some(reason) = unready {
            add(
                Check::Members,
                Level::Warning,
                format!("{name} cannot serve ({reason}). Read its log."),
            );
        }
        for (check, text) in examine_member(&state.status, *syncs, commit) {
            add(check, Level::Warning, format!("{name} {text}"));
        }
    }
    if let Some(alarm) =
        states.iter().flat_map(|it| &it.status.errors).find(|it| it.contains("alarm:"))
    {
        let hint = if alarm.contains("NOSPACE") { NO_SPACE_HINT } else { "read that member's log" };
        add(Check::Quota, Level::Failure, format!("{}; {hint}.", describe(alarm)));
    }
    let version =
        |state: &State| [&state.status.quorate_version, &state.status.version].map(String::clone);
    // Only the leader knows which members delay an upgrade.
    let leader = states.iter().find(|it| it.is_leader()).map(|it| &it.status);
    if let Some(status) = leader.filter(|it| !it.quorate_upgrade.is_empty()) {
        add(Check::Versions, Level::Warning, status.quorate_upgrade.clone());
    } else if states.iter().any(|it| version(it) != version(states[0])) {
        let text = "The members run different releases. Complete the upgrade, or roll it back.";
        add(Check::Versions, Level::Warning, text.to_owned());
    }
    for (check, text) in [
        (Check::Members, "All members respond and serve."),
        (Check::Lag, "No responding member is far behind."),
        (Check::Disk, "99% of the syncs take at most 128 ms."),
        (Check::Quota, "There is space for new data."),
        (Check::Versions, "The responding members run the same release."),
        (Check::Certificates, "No responding member reports an expiring certificate."),
        (Check::Ports, "No responding member reports an unprotected port."),
    ] {
        if !states.is_empty() && findings.iter().all(|finding| finding.check != check) {
            findings.push(Finding { check, level: Level::Ok, text: text.to_owned() });
        }
    }
    findings.sort_by_key(|finding| finding.check);
    findings
}

/// Returns the number of further failures that the voters tolerate.
fn quorum(seen: &[Seen]) -> Finding {
    let voters = || seen.iter().filter(|it| !it.member.is_learner);
    let serving = voters().filter(|it| it.serves()).count();
    let all = voters().count();

    // A member that does not respond may still vote, and an added one is listed before it has its
    // vote. Both are treated as failed, but a confirmed read disproves a lost majority.
    let uncertain = voters().filter(|it| it.state.is_err() || it.lacks_vote()).count();
    let has_majority = 0 < serving && all / 2 < serving + uncertain;

    let (level, advice) = match serving.checked_sub(all / 2 + 1) {
        None if has_majority => {
            let text = "A majority still confirms reads, so others are unreachable only from here, \
                        or were added and have no vote yet.";
            (Level::Warning, text.to_owned())
        }
        None => (Level::Failure, "That is no majority. Start or repair the others.".to_owned()),
        Some(0) if serving == all => {
            (Level::Warning, "One failure stops the cluster. Grow it to three voters.".to_owned())
        }
        Some(0) => {
            (Level::Warning, "One more failure stops the cluster. Repair it now.".to_owned())
        }
        Some(spare) => (Level::Ok, format!("The cluster tolerates the failure of {spare}.")),
    };
    Finding {
        check: Check::Quorum,
        level,
        text: format!("{serving} of {all} voters serve. {advice}"),
    }
}

/// Checks that each member's clock agrees with the cluster's time.
fn clocks(seen: &[Seen]) -> Vec<Finding> {
    let finding = |level, text| Finding { check: Check::Clocks, level, text };

    let mut findings = Vec::new();
    for Seen { member: Member { name, .. }, clock_offset, .. } in seen {
        if let Some(offset) = clock_offset.filter(|it| CLOCK_TOLERANCE.as_secs_f64() < it.abs()) {
            let direction = if offset < 0.0 { "behind" } else { "ahead of" };
            let text = format!(
                "The clock of {name} is {:.0} s {direction} the cluster's time. Synchronize it.",
                offset.abs()
            );
            findings.push(finding(Level::Warning, text));
        }
    }

    if findings.is_empty() && seen.iter().any(|it| it.clock_offset.is_some()) {
        findings.push(finding(Level::Ok, "The responding members' clocks agree.".to_owned()));
    }
    findings
}

/// Checks that the archive can restore the cluster, whichever member leads.
fn backup(seen: &[Seen]) -> Vec<Finding> {
    let finding = |level, text| Finding { check: Check::Backup, level, text };
    let is_leader = |it: &Seen| it.state.as_ref().is_ok_and(State::is_leader);

    let mut findings = Vec::new();
    for it in seen {
        for problem in it.backup.iter().flat_map(|backup| &backup.problems) {
            let is_failure = problem.is_failure(is_leader(it));
            let level = if is_failure { Level::Failure } else { Level::Warning };
            findings.push(finding(level, problem.describe(&it.member.name)));
        }
    }
    if !findings.is_empty() {
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
        return findings;
    }

    let leader = seen.iter().find(|it| is_leader(it)).and_then(|it| it.backup.as_ref());
    let (level, text) = match leader {
        Some(Backup { is_enabled: true, .. }) => (Level::Ok, "The leader uploads each change."),
        Some(_) => (Level::Unknown, "There is no --backup-url. Set it, or check your own backups."),
        None => (Level::Unknown, "No leader reports the state of the backup."),
    };
    vec![finding(level, text.to_owned())]
}

/// Returns the warnings about one member, each as the rest of a sentence after its name.
fn examine_member(
    status: &StatusResponse,
    syncs: Option<[u64; 2]>,
    commit: u64,
) -> Vec<(Check, String)> {
    let mut warnings = Vec::new();
    let lag = commit.saturating_sub(status.raft_applied_index);
    if LAG_MAX < lag {
        warnings.push((
            Check::Lag,
            format!("is {lag} entries behind. Check its disk and its network."),
        ));
    }
    let [fast, all] = syncs.unwrap_or_default();
    let slow = all.saturating_sub(fast);
    if SLOW_SYNCS_IGNORED.max(all / 100) < slow {
        let text = format!("needed over 128 ms for {slow} of {all} syncs. Give it its own SSD.");
        warnings.push((Check::Disk, text));
    }
    let [used, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
    if 0 < quota && quota / 100 * QUOTA_PERCENT_MAX < used {
        let [used, quota] = [used, quota].map(size);
        let text = format!("uses {used} of its quota of {quota}. Delete data, or add memory.");
        warnings.push((Check::Quota, text));
    }
    for warning in &status.quorate_warnings {
        let is_port = warning.starts_with("the listener");
        warnings.push((
            if is_port { Check::Ports } else { Check::Certificates },
            format!("reports that {warning}."),
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use quorate_client::message::ResponseHeader;

    use super::*;

    fn healthy() -> [Seen; 3] {
        [1, 2, 3].map(|id| {
            let header =
                Some(ResponseHeader { member_id: id, cluster_id: 7, ..Default::default() });
            let (raft_index, raft_applied_index, db_size_quota) = (9000, 9000, 1000);
            let status = StatusResponse {
                header,
                leader: 3,
                raft_index,
                raft_applied_index,
                db_size_quota,
                ..Default::default()
            };
            let state = Ok(State { endpoint: "h:1".parse().unwrap(), status });
            Seen {
                backup: Some(Backup { is_enabled: true, problems: Vec::new() }),
                clock_offset: Some(0.1),
                member: Member::default(),
                state,
                unready: None,
                syncs: Some([1990, 2000]),
            }
        })
    }

    /// Returns the problems of three healthy members after a change to the last one.
    fn problems(
        change: impl FnOnce(&mut StatusResponse, &mut Option<[u64; 2]>),
    ) -> Vec<(Check, Level)> {
        let mut seen = healthy();
        let [.., Seen { state: Ok(state), syncs, .. }] = &mut seen else { unreachable!() };
        change(&mut state.status, syncs);
        let findings = examine(&seen).into_iter().map(|finding| (finding.check, finding.level));
        findings.filter(|(_, level)| *level != Level::Ok).collect()
    }

    #[test]
    fn a_missing_backup_url_is_a_failure_only_on_the_leader() {
        let metrics = "quorate_backup_enabled 0\nquorate_backup_problem{problem=\"unset\"} 1\n";
        for (member, level) in [(0, Level::Warning), (2, Level::Failure)] {
            let mut seen = healthy();
            assert_eq!(backup(&seen)[0].level, Level::Ok);

            seen[member].backup = Backup::of(metrics);
            let [finding] = &backup(&seen)[..] else { panic!("one finding is expected") };
            assert!(finding.level == level && finding.text.contains("--backup-url"), "{finding:?}");
        }
    }

    #[test]
    fn a_wrong_clock_is_a_warning() {
        let mut seen = healthy();
        seen[1].clock_offset = Some(-30.2);
        let [finding] = &clocks(&seen)[..] else { panic!("one finding is expected") };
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
            assert_eq!(quorum(&seen).level, Level::Warning);

            // Without a confirmed read, the second member may be a voter that has lost its disk.
            seen[0].unready = Some("no leader".to_owned());
            assert_eq!(quorum(&seen).level, Level::Failure);
        }
    }

    #[test]
    fn each_check_finds_its_problem() {
        let warning = |check| [(check, Level::Warning)];
        assert_eq!(problems(|_, _| {}), []);
        assert_eq!(problems(|it, _| it.raft_applied_index = 3999), warning(Check::Lag));
        assert_eq!(problems(|_, syncs| *syncs = Some([1979, 2000])), warning(Check::Disk));
        assert_eq!(problems(|_, syncs| *syncs = Some([2, 5])), []);
        assert_eq!(problems(|_, syncs| *syncs = None), [(Check::Disk, Level::Unknown)]);
        assert_eq!(problems(|it, _| it.db_size = 901), warning(Check::Quota));
        assert_eq!(problems(|it, _| it.quorate_version = "9".into()), warning(Check::Versions));
        assert_eq!(problems(|it, _| it.quorate_upgrade = "waits".into()), warning(Check::Versions));
        let expires = vec!["a.crt expires".to_owned()];
        assert_eq!(problems(|it, _| it.quorate_warnings = expires), warning(Check::Certificates));
        assert_eq!(problems(|it, _| it.is_learner = true), warning(Check::Quorum));
        assert_eq!(problems(|it, _| it.header = None)[0], (Check::Members, Level::Failure));
    }
}
