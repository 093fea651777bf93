//! `doctor`: shows the verdict on a cluster, with a remedy for each finding.
//!
//! **Invariant:** a check is reported as passed only if a member has sent its data.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_node::internal::Impairment;
use quorate_server::report::{
    Check, ClusterStatus, Finding, Quota, Quotas, Severity, Status, Verdict, size,
};

use super::bundle;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::survey::statuses::fetch_statuses;
use crate::cli::survey::{self, Survey, split};

const EXAMPLES: &str = "\
Examples:
  quorate doctor
  quorate doctor --quiet --skip ports    for a cron job: print only the findings
  quorate doctor -w json
  quorate doctor --bundle report.json    save what a bug report needs

One reachable member is enough; it collects the statuses of the others. To find separate clusters,
list all members in --endpoints. 'quorate events' shows what has happened earlier.

A bundle has the statuses, the findings, the events, a day of chart data, and the metrics of the
endpoints. It has no values, passwords, tokens or log entries. It names hosts, topics and users.

Exit status: 0 if the cluster is healthy, even with advice; 3 after a warning; 1 after a failure.";

/// The exit status if there are warnings, but no failure.
const EXIT_WARNINGS: u8 = 3;

/// The share of a quota from which the history in it is mentioned, in percent.
const HISTORY_PERCENT_SHOWN: u64 = 2;

/// The checks with their names, in the order of the output.
const CHECKS: [(Check, &str); 12] = [
    (Check::Quorum, "quorum"),
    (Check::Members, "members"),
    (Check::Network, "network"),
    (Check::Lag, "lag"),
    (Check::Disk, "disk"),
    (Check::Quota, "quota"),
    (Check::Topics, "topics"),
    (Check::Versions, "versions"),
    (Check::Certificates, "certificates"),
    (Check::Ports, "ports"),
    (Check::Clocks, "clocks"),
    (Check::Backup, "backup"),
];

/// Check a cluster, and suggest a fix for each finding
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Doctor {
    /// Omit the warnings and the advice of these checks, comma-separated
    #[arg(long, value_name = "CHECK", value_parser = check_parser(), value_delimiter = ',')]
    skip: Vec<Check>,

    /// Print only the findings
    #[arg(long, short)]
    quiet: bool,

    /// Also save what a bug report needs to this new file
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// The result of a check without a finding.
enum CheckResult {
    Passed(String),
    /// No member has sent the data of the check.
    Unknown(&'static str),
}

impl Doctor {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        // An endpoint that sends no report, such as an etcd, may still belong to another cluster.
        let (statuses, survey) = tokio::join!(
            fetch_statuses(session, session.client.endpoints().cloned().collect()),
            survey::whole_cluster(&session.client),
        );
        let Survey { cluster, responders } = survey?;
        let split = statuses.find_split(&responders);
        let mut verdict = split::verdict(&cluster, split.as_ref());
        for (endpoint, error) in statuses.refusals(&session.client, &responders) {
            verdict.add_refusal(endpoint.as_given(), &error.to_string());
        }

        // `--skip` cannot hide a failure.
        let is_shown = |finding: &&Finding| {
            finding.severity == Severity::Failure || !self.skip.contains(&finding.check)
        };
        let findings: Vec<_> = verdict.findings.iter().filter(is_shown).collect();

        let outcome = Outcome::new(None, self.lines(&cluster, &verdict, &findings))
            .field("health", verdict.health)
            .field("summary", &verdict.summary)
            .field("tolerated_failures", verdict.tolerated_failures)
            .field("findings", &findings);
        session.print(&outcome)?;

        if let Some(path) = &self.bundle {
            bundle::save(&session.client, cluster, split.as_ref(), path).await?;
        }

        match findings.iter().map(|finding| finding.severity).max() {
            None | Some(Severity::Advice) => Ok(()),
            Some(Severity::Warning) => Err(Failure::silent(EXIT_WARNINGS)),
            Some(Severity::Failure) => Err(Failure::silent(1)),
        }
    }

    /// Returns the summary, the `findings`, and then the checks without a finding.
    fn lines(
        &self,
        cluster: &ClusterStatus,
        verdict: &Verdict,
        findings: &[&Finding],
    ) -> Vec<String> {
        let line =
            |level: &str, check, text: &str| format!("{level:<8} {:<13} {text}", name_of(check));

        let mut lines = Vec::new();
        for finding in merge_repetitions(findings) {
            lines.push(line(label(finding.severity), finding.check, &finding.to_string()));
        }
        if self.quiet {
            return lines;
        }

        lines.insert(0, verdict.to_string());
        for (check, _) in CHECKS {
            if has_finding(check, cluster, verdict) || self.skip.contains(&check) {
                continue;
            }

            lines.push(match result_of(check, cluster, verdict) {
                CheckResult::Passed(text) => line("ok", check, &text),
                CheckResult::Unknown(text) => line("unknown", check, text),
            });
        }
        lines
    }
}

/// Merges the advice or the alarm that several members share into one finding that names them all.
pub(super) fn merge_repetitions(findings: &[&Finding]) -> Vec<Finding> {
    let mut merged = Vec::new();

    for (position, &first) in findings.iter().enumerate() {
        if findings[..position].iter().any(|earlier| is_repetition(earlier, first)) {
            continue;
        }

        let same = findings.iter().filter(|other| is_repetition(first, other));
        let elsewhere = same.filter(|other| other.member != first.member);
        let mut names: Vec<_> = elsewhere.filter_map(|other| other.member.as_deref()).collect();
        names.dedup();

        let mut finding = first.clone();
        if !names.is_empty() {
            finding.cause += &format!(" This also applies to {}.", names.join(", "));
        }
        merged.push(finding);
    }

    merged
}

/// Returns whether two members have the same advice or alarm. Addresses and numbers may differ.
fn is_repetition(one: &Finding, other: &Finding) -> bool {
    // The advice about a topic or a client's certificate names it, and no name may get lost.
    let is_shared = |finding: &Finding| match finding.severity {
        Severity::Advice => !matches!(finding.check, Check::Topics | Check::Certificates),
        Severity::Warning => false,
        Severity::Failure => finding.check == Check::Quota,
    };

    is_shared(one) && is_shared(other) && one.remedy == other.remedy
}

/// Returns whether a finding contradicts the statement that a check has passed.
fn has_finding(check: Check, cluster: &ClusterStatus, verdict: &Verdict) -> bool {
    // A member can run out of space far below the cluster's quota. The check `members` reports it.
    let mut impairments = cluster.statuses().filter_map(Status::impairment);
    let is_out_of_space = impairments
        .any(|impairment| matches!(impairment, Impairment::LacksSpace | Impairment::DiskFull));

    (check == Check::Quota && is_out_of_space)
        || verdict.findings.iter().any(|finding| finding.check == check)
}

/// Returns the word for a severity.
pub(super) const fn label(severity: Severity) -> &'static str {
    match severity {
        Severity::Advice => "advice",
        Severity::Warning => "warning",
        Severity::Failure => "failure",
    }
}

fn name_of(check: Check) -> &'static str {
    CHECKS.iter().find(|(known, _)| *known == check).map_or("other", |(_, name)| name)
}

fn check_parser() -> impl TypedValueParser<Value = Check> {
    PossibleValuesParser::new(CHECKS.map(|(_, name)| name)).try_map(|name| {
        let check = CHECKS.iter().find(|(_, known)| *known == name);
        check.map(|(check, _)| *check).ok_or("the check is unknown")
    })
}

/// Describes a check without a finding.
fn result_of(check: Check, cluster: &ClusterStatus, verdict: &Verdict) -> CheckResult {
    let passed = |text: &str| CheckResult::Passed(text.to_owned());
    let is_current = cluster.statuses().any(|status| status.revision.is_some());

    match check {
        Check::Quorum => {
            let tolerated = verdict.tolerated_failures.unwrap_or(0);
            let noun = if tolerated == 1 { "failure" } else { "failures" };
            CheckResult::Passed(format!("The cluster tolerates {tolerated} {noun}."))
        }
        Check::Lag if cluster.leader().is_none() => CheckResult::Unknown("There is no leader."),
        Check::Quota | Check::Topics if !is_current => {
            CheckResult::Unknown("No member has caught up.")
        }
        Check::Members => passed("No member reports a fault of its own."),
        Check::Network => passed("The responding members are connected."),
        Check::Lag => passed("No responding member is far behind."),
        Check::Disk => passed("99% of the syncs in the last minute took at most 128 ms."),
        Check::Quota => CheckResult::Passed(describe_space(cluster)),
        Check::Topics => passed("No problem is reported for a topic that you may read."),
        Check::Versions => passed("The responding members run the same release."),
        Check::Certificates => passed("No responding member reports an expiring certificate."),
        Check::Ports => passed("No responding member reports an unprotected port."),
        Check::Clocks => passed("The responding members' clocks agree."),
        // Only the leader uploads, so only its status can show that the backup works.
        Check::Backup => match cluster.leader().map(|leader| &leader.status.backup) {
            Some(Some(_)) => passed("The leader uploads each change."),
            Some(None) => {
                CheckResult::Unknown("There is no --backup-url. Set it, or check your own backups.")
            }
            None => CheckResult::Unknown("No leader reports the state of the backup."),
        },
    }
}

/// Describes the quotas of the member that is closest to one.
fn describe_space(cluster: &ClusterStatus) -> String {
    let reporters = cluster.statuses().filter_map(|status| Some((&status.name, status.quotas?)));
    let fullest = reporters.max_by_key(|(_, quotas)| quotas.fullest().percent());
    let Some((name, Quotas { memory, disk })) = fullest else {
        return "No member reports an alarm.".to_owned();
    };

    let share = |quota: Quota| match quota.limit {
        Some(limit)
            if quota.after_compaction().percent() + HISTORY_PERCENT_SHOWN <= quota.percent() =>
        {
            let lasting = quota.after_compaction().percent();
            format!("{} % of {} ({lasting} % without history)", quota.percent(), size(limit))
        }
        Some(limit) => format!("{} % of {}", quota.percent(), size(limit)),
        None => size(quota.used),
    };
    format!(
        "There is space for new data. {name} uses {} for stored data, and {} of memory.",
        share(disk),
        share(memory)
    )
}

#[cfg(test)]
mod tests {
    use quorate_server::report::Member;

    use super::*;

    /// Returns the output for three members, after a change to the status of each.
    fn output(change: impl Fn(&mut Status)) -> String {
        let quota = Quota { used: 11, reclaimable: 0, limit: Some(100) };
        let member = |name: &str| {
            let mut status = Status {
                name: name.to_owned(),
                revision: Some(1),
                quotas: Some(Quotas { memory: quota, disk: quota }),
                ..Status::default()
            };
            change(&mut status);
            Member { id: name.to_owned(), status: Some(status), ..Member::default() }
        };

        let members = ["n1", "n2", "n3"].map(member).into();
        let cluster = ClusterStatus { members, ..ClusterStatus::default() };
        let verdict = Verdict::of(&cluster);
        let doctor = Doctor { skip: Vec::new(), quiet: false, bundle: None };
        doctor.lines(&cluster, &verdict, &Vec::from_iter(&verdict.findings)).join("\n")
    }

    #[test]
    fn each_kind_of_advice_has_one_line_that_names_all_its_members() {
        let text = output(|status| {
            let exposure = |port| format!("{}:{port} is open; protect {port}", status.name);
            status.exposures = [2379, 2380].map(exposure).into();
            status.warnings.clone_from(&status.exposures);
        });

        assert_eq!(text.matches("advice ").count(), 2, "{text}");
        assert_eq!(text.matches("is open. This also applies to n2, n3.").count(), 2, "{text}");
    }

    #[test]
    fn the_alarms_of_several_members_have_one_line_for_each_cause() {
        let alarms = serde_json::json!([
            {"member": "n1", "cause": "disk"},
            {"member": "n2", "cause": "memory"},
            {"member": "n3", "cause": "disk"},
        ]);
        let text = output(|status| status.alarms = serde_json::from_value(alarms.clone()).unwrap());

        assert_eq!(text.matches("Alarm NOSPACE").count(), 2, "{text}");
        assert!(text.contains("quota of disk space. This also applies to n3."), "{text}");
    }

    #[test]
    fn a_quota_that_history_fills_passes_with_both_shares() {
        let quota = Quota { used: 95, reclaimable: 25, limit: Some(100) };
        let text = output(|status| status.quotas = Some(Quotas { memory: quota, disk: quota }));
        assert!(text.contains("uses 95 % of 100 B (70 % without history) for stored"), "{text}");
    }

    #[test]
    fn no_space_is_promised_beside_a_member_that_has_none() {
        assert!(output(|_| {}).contains("There is space"));

        for impairment in [Impairment::LacksSpace, Impairment::DiskFull] {
            let text = output(|status| {
                status.set_impairment((status.name == "n3").then_some(impairment));
            });
            assert!(text.contains("n3 cannot serve") && !text.contains("There is space"), "{text}");
        }
    }
}
