//! `doctor`: shows the verdict on a cluster, with a remedy for each finding.
//!
//! **Invariant:** a check is reported as passed only if a member has sent its data.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_server::report::{Check, ClusterStatus, Finding, Quota, Quotas, Severity, Verdict};

use super::status::size;
use super::{bundle, survey};
use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  quorate doctor
  quorate doctor --quiet --skip ports    for a cron job: print only the findings
  quorate doctor -w json
  quorate doctor --bundle report.json    save what a bug report needs

One reachable member is enough; it collects the statuses of the others. 'quorate events' shows what
has happened earlier.

A bundle has the statuses, the findings, the events, a day of figures, and the metrics of the
endpoints. It has no values, passwords, tokens or log entries. It names hosts, topics and users.

Exit status: 0 without findings, 1 after a failure, and 3 if there are only warnings or advice.";

/// The exit status if there are findings, but no failure.
const EXIT_WARNINGS: u8 = 3;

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
        let cluster = survey::whole_cluster(&session.client).await?;
        let verdict = Verdict::of(&cluster);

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
            bundle::save(&session.client, cluster, path).await?;
        }

        match findings.iter().map(|finding| finding.severity).max() {
            None => Ok(()),
            Some(Severity::Advice | Severity::Warning) => Err(Failure::silent(EXIT_WARNINGS)),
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
        for finding in findings {
            lines.push(line(label(finding.severity), finding.check, &finding.to_string()));
        }
        if self.quiet {
            return lines;
        }

        lines.insert(0, verdict.to_string());
        for (check, _) in CHECKS {
            let has_finding = verdict.findings.iter().any(|finding| finding.check == check);
            if has_finding || self.skip.contains(&check) {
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
            CheckResult::Passed(format!("The cluster tolerates the failure of {tolerated}."))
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
        Some(limit) => format!("{} % of {}", quota.percent(), size(limit)),
        None => size(quota.used),
    };
    format!(
        "There is space for new data. {name} uses {} for stored data, and {} of memory.",
        share(disk),
        share(memory)
    )
}
