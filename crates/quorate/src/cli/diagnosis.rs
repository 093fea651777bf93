//! Asks the cluster for the cause of a command's failure.

use std::time::Duration;

use quorate_client::Client;
use quorate_server::report::{Check, Finding, Severity, Verdict};
use tokio::time::timeout;

use super::failure::{Failure, Symptom};
use super::survey;

/// The time for which a failed command looks for the cause. A member waits a second for its peers.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(1500);

/// Replaces a general hint by the cause that the cluster's verdict names, if there is one.
pub(super) async fn diagnose(failure: Failure, client: &Client) -> Failure {
    let Some(symptom) = failure.symptom() else { return failure };
    let Ok(Ok(survey)) = timeout(DIAGNOSIS_TIMEOUT, survey::cluster_at_endpoints(client)).await
    else {
        return failure;
    };

    let findings = Verdict::of(&survey.cluster).findings;
    match findings.iter().find_map(|finding| explain(symptom, finding)) {
        Some(cause) => failure.with_cause(&cause),
        None => failure,
    }
}

/// Returns the sentences that a finding adds to the failure, if it explains the symptom.
fn explain(symptom: Symptom, finding: &Finding) -> Option<String> {
    let is_failure = finding.severity == Severity::Failure;
    let is_about = |checks: [Check; 2]| checks.contains(&finding.check);

    match symptom {
        Symptom::Unavailable if is_failure && is_about([Check::Quorum, Check::Members]) => {
            Some(finding.to_string())
        }
        Symptom::NoSpace if is_failure && is_about([Check::Quota, Check::Members]) => {
            Some(finding.to_string())
        }
        Symptom::Unhealthy
            if finding.severity > Severity::Advice && finding.check == Check::Members =>
        {
            Some(format!("{} Start or remove that member first.", finding.cause))
        }
        Symptom::Unavailable | Symptom::NoSpace | Symptom::Unhealthy => None,
    }
}
