//! Checks that the verdict names the member and the cause of a fault, and ends with the fault.

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::cluster::name;
use crate::run::Run;
use crate::schedule::Kind;

/// The line that a member logs when its backup skips entries.
const GAP: &str = "the backup has a gap";

/// A part of the finding that follows such a gap.
const GAP_CAUSE: &str = "backup does not cover";

/// The part of `GET /cluster` that the checks need.
#[derive(Deserialize)]
struct Body {
    verdict: Verdict,
}

#[derive(Deserialize)]
struct Verdict {
    findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    severity: String,
    member: Option<String>,
    cause: String,
}

impl Run<'_> {
    /// Waits until the findings at `observer` blame `member` for a fault of this kind.
    pub(crate) async fn check_diagnosis(
        &mut self,
        kind: Kind,
        member: usize,
        observer: usize,
    ) -> Result<()> {
        let Some(cause) = expected_cause(kind) else { return Ok(()) };
        let name = name(member);

        let is_named = |finding: &Finding| {
            finding.member.as_ref() == Some(&name) && finding.cause.contains(cause)
        };
        let event = format!("a finding that {name} {cause}");
        self.wait_for_findings(&event, observer, |_, findings| findings.iter().any(is_named)).await
    }

    /// Waits until no member reports more than advice, or a gap that the backup really has.
    pub(crate) async fn check_no_findings(&mut self) -> Result<()> {
        let members = self.load.members();

        // The members keep only short logs, so a fault can leave a gap, which no healing closes.
        let is_healthy = |run: &Self, findings: &[Finding]| {
            let has_gap = || (0..members).any(|member| run.cluster.logged(member, GAP).is_some());

            findings.iter().all(|finding| {
                finding.severity == "advice" || (finding.cause.contains(GAP_CAUSE) && has_gap())
            })
        };

        for observer in self.cluster.voters.clone() {
            self.wait_for_findings("the end of all findings", observer, is_healthy).await?;
        }
        Ok(())
    }

    async fn wait_for_findings(
        &mut self,
        event: &str,
        observer: usize,
        holds: impl Fn(&Self, &[Finding]) -> bool,
    ) -> Result<()> {
        // During an upgrade, the members need a login.
        if self.plan.options.upgrade {
            return Ok(());
        }

        let mut last = Vec::new();
        let poll = async |run: &mut Self| {
            // The observer may be restarting.
            let Ok(body) = run.cluster.get(observer, "/cluster").await else { return Ok(None) };
            let Ok(Body { verdict }) = serde_json::from_str(&body) else { return Ok(None) };

            last = verdict.findings;
            Ok(holds(run, &last).then_some(()))
        };

        let result = self.wait_for(event, poll).await;
        result.with_context(|| format!("{} reports {last:?}", name(observer)))
    }
}

/// Returns a part of the cause that a finding must name while a fault lasts. The slow kinds only
/// add delays, with which a member can still serve.
const fn expected_cause(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Kill
        | Kind::PowerLoss
        | Kind::Pause
        | Kind::Isolate
        | Kind::CutLink
        | Kind::FallBehind
        | Kind::FailingSync
        | Kind::FailingWrite => Some("does not respond"),
        Kind::HungDisk => Some("cannot serve, because its disk is slow or hung"),
        Kind::FullDisk => Some("cannot serve, because its disk is full"),
        Kind::KillAll
        | Kind::PowerLossAll
        | Kind::SlowProcess
        | Kind::SlowNetwork
        | Kind::SlowDisk => None,
    }
}
