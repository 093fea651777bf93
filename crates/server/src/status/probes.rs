//! The probes: a member's version, health, liveness and readiness.
//!
//! They need no credentials. So a reason names at most a member, and quotes no error of a disk.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Json, Response};
use quorate_node::internal::{Availability, Impairment};
use quorate_node::{Halted, MemberKind};
use serde_json::json;

use super::Shared;
use crate::common::advice::explain_halt;
use crate::common::{API_VERSION, CLUSTER_VERSION};
use crate::member::LocalMember;
use crate::rest::error::ApiError;

/// Handles `GET /version`, which reports the API version in etcd's format.
pub(crate) async fn version() -> Json<serde_json::Value> {
    Json(json!({
        "etcdserver": API_VERSION,
        "etcdcluster": CLUSTER_VERSION,
        "storage": CLUSTER_VERSION,
    }))
}

/// Returns true if the query string contains `name=value`. The parameter may be repeated.
fn has_param(uri: &Uri, name: &str, value: &str) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| pair.split_once('=') == Some((name, value)))
}

/// Returns true if the query string has the parameter `verbose`, with any value or none.
fn is_verbose(uri: &Uri) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| pair.split('=').next() == Some("verbose"))
}

/// Handles `GET /health`. A healthy member is running, accepts writes, and can reach a quorum.
///
/// As in etcd, `?exclude=NOSPACE` ignores that alarm, and `?serializable=true` skips the quorum
/// check. Liveness probes must skip that check. Otherwise an orchestrator would restart members
/// that have no leader, which could prevent an election.
pub(crate) async fn health(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    let member = &shared.member;

    match health_failure(member, &uri).await {
        None => {
            member.telemetry.metrics.health_successes.increment();
            let body = Json(json!({ "health": "true", "reason": "" }));
            (StatusCode::OK, body).into_response()
        }
        Some(reason) => {
            member.telemetry.metrics.health_failures.increment();
            let body = Json(json!({ "health": "false", "reason": reason }));
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

/// Returns the first reason why `GET /health` fails, or `None` if the member is healthy.
async fn health_failure(member: &LocalMember, uri: &Uri) -> Option<String> {
    if let Some(reason) = running_failure(member) {
        return Some(reason);
    }

    let status = member.node.status();
    if member.rejects_writes() && !has_param(uri, "exclude", "NOSPACE") {
        return Some("ALARM NOSPACE".to_owned());
    }

    // The remaining checks depend on the other members.
    if has_param(uri, "serializable", "true") {
        return None;
    }
    if status.leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }

    // The alarm above covers a full disk. If the caller excludes that alarm, a full disk counts
    // only once the member sends its clients away.
    if member.availability() != Availability::Impaired(Impairment::DiskFull)
        && let Some(reason) = member.certain_problem()
    {
        return Some(reason);
    }

    // A linearizable read proves that a quorum is reachable. It comes last, because it may wait.
    if let Err(error) = member.linearize().await {
        return Some(error.to_string());
    }

    // The read may have revealed that this member is about to become a voter.
    if member.node.status().awaits_vote {
        return Some(Impairment::AwaitingVote.to_string());
    }

    None
}

/// A condition of a probe, under the name by which a request selects or excludes it.
#[derive(Clone, Copy)]
struct Check {
    name: &'static str,
    condition: Condition,
}

/// The result of one check.
struct Outcome {
    name: &'static str,
    /// The reason why the check failed, or `None` if it passed.
    failure: Option<String>,
}

/// A condition that a probe requires.
#[derive(Clone, Copy, Debug)]
enum Condition {
    Running,
    Intact,
    CaughtUp,
    Quorum,
    Voter,
    DiskSpace,
    Serving,
}

/// The checks of `/livez`. The name is that of etcd's only check.
const LIVE: [Check; 1] = [Check { name: "serializable_read", condition: Condition::Running }];

/// The checks of `/readyz`. The first four have etcd's names.
const READY: [Check; 6] = [
    Check { name: "data_corruption", condition: Condition::Intact },
    Check { name: "serializable_read", condition: Condition::CaughtUp },
    Check { name: "linearizable_read", condition: Condition::Quorum },
    Check { name: "non_learner", condition: Condition::Voter },
    Check { name: "space", condition: Condition::DiskSpace },
    Check { name: "serving", condition: Condition::Serving },
];

/// Handles `GET /livez`, which fails only if a restart would help: the member has stopped, or its
/// driver thread is stuck.
pub(crate) async fn livez(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    run_probe(&shared.member, &uri, "livez", &LIVE).await
}

/// Handles `GET /readyz`. It ignores the quota, because clients must reach a member to delete keys.
pub(crate) async fn readyz(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    run_probe(&shared.member, &uri, "readyz", &READY).await
}

/// Runs the check that the path names, or else all checks that are not excluded. Also counts each
/// outcome in the metrics.
async fn run_probe(
    member: &LocalMember,
    uri: &Uri,
    probe: &'static str,
    checks: &[Check],
) -> Response {
    // The path is either `/PROBE` or `/PROBE/CHECK`.
    let requested = uri.path().split('/').nth(2);

    let mut outcomes = Vec::new();
    for &Check { name, condition } in checks {
        let is_selected = match requested {
            Some(requested) => requested == name,
            None => !has_param(uri, "exclude", name),
        };
        if !is_selected {
            continue;
        }

        let failure = failure(member, condition).await;
        member.telemetry.probes.on_check(probe, name, failure.is_none());
        outcomes.push(Outcome { name, failure });
    }

    if requested.is_some() && outcomes.is_empty() {
        let advice = "the check does not exist; /livez?verbose and /readyz?verbose list all checks";
        return ApiError::not_found(advice).into_response();
    }

    probe_response(uri, &outcomes)
}

/// Returns the reason why a condition does not hold, or `None` if it holds.
async fn failure(member: &LocalMember, condition: Condition) -> Option<String> {
    match condition {
        Condition::Running => running_failure(member),
        Condition::Intact => intact_failure(member),
        Condition::CaughtUp => caught_up_failure(member),
        Condition::Quorum => quorum_failure(member).await,
        Condition::Voter => voter_failure(member),
        Condition::DiskSpace => disk_space_failure(member),
        Condition::Serving => {
            member.lifecycle.removal_notice().or_else(|| member.certain_problem())
        }
    }
}

/// Returns a reason if the member has stopped, or if its driver thread is stuck.
fn running_failure(member: &LocalMember) -> Option<String> {
    if let Some(halted) = member.node.halted() {
        return Some(public_reason(&halted));
    }

    let is_stuck = member.availability().impairment() == Some(Impairment::Unresponsive);
    if is_stuck { member.problem() } else { None }
}

/// Returns the reason for a halt, as far as anyone may read it.
pub(super) fn public_reason(halted: &Halted) -> String {
    match halted {
        // The cause can quote paths, keys and the messages of peers.
        Halted::Failed(_) => "the member has failed; its log has the cause".to_owned(),
        Halted::Requested
        | Halted::Removed
        | Halted::Replaced
        | Halted::NotAFounder
        | Halted::MustRejoin { .. } => explain_halt(halted),
        _ => "the member has stopped".to_owned(),
    }
}

/// Returns a reason if the member has failed. A member that detects damage or a diverged state
/// stops, instead of raising an alarm.
fn intact_failure(member: &LocalMember) -> Option<String> {
    let halted = member.node.halted()?;
    if matches!(halted, Halted::Failed(_)) { Some(public_reason(&halted)) } else { None }
}

/// Returns a reason if the member cannot serve reads from its local state.
fn caught_up_failure(member: &LocalMember) -> Option<String> {
    if let Some(halted) = member.node.halted() {
        return Some(public_reason(&halted));
    }
    if !member.lifecycle.has_caught_up() {
        return Some("the log is still being applied".to_owned());
    }
    if *member.data.is_loading.borrow() {
        return Some("a checkpoint is being loaded".to_owned());
    }

    None
}

/// Returns a reason if the member cannot serve a linearizable read.
async fn quorum_failure(member: &LocalMember) -> Option<String> {
    // In these two cases, the read would wait until it times out.
    if member.node.status().leader.is_none() {
        return Some(no_leader(member));
    }
    if let Some(problem) = member.certain_problem() {
        return Some(problem);
    }

    match member.linearize().await {
        Ok(()) => None,
        Err(error) => Some(error.to_string()),
    }
}

/// Returns a reason if the member's vote does not count.
fn voter_failure(member: &LocalMember) -> Option<String> {
    let status = member.node.status();
    if status.awaits_vote {
        return Some(Impairment::AwaitingVote.to_string());
    }
    if status.member_kind != MemberKind::Voter {
        return Some("the member is not a voter".to_owned());
    }

    None
}

/// Returns a reason if a full disk prevents writes.
fn disk_space_failure(member: &LocalMember) -> Option<String> {
    if member.node.status().rejects_writes {
        return Some("a disk is full, so writes are rejected".to_owned());
    }

    None
}

/// Returns why there is no leader, if that is known.
fn no_leader(member: &LocalMember) -> String {
    let missing = member.node.founders_missing();
    if missing.is_empty() {
        return "no leader is known".to_owned();
    }

    let names: Vec<_> = missing.iter().map(|id| member.data.names.of(*id)).collect();
    let missing = names.join(", ");
    format!("waiting for {missing}: a new cluster starts once all initial members are running")
}

/// Formats the result like etcd and Kubernetes. Lists the individual checks if one fails, or with
/// `?verbose`.
fn probe_response(uri: &Uri, outcomes: &[Outcome]) -> Response {
    let is_healthy = outcomes.iter().all(|outcome| outcome.failure.is_none());

    let mut text = String::new();
    if !is_healthy || is_verbose(uri) {
        text.extend(outcomes.iter().map(outcome_line));
    }
    if is_healthy {
        text.push_str("ok\n");
    }

    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response()
}

fn outcome_line(Outcome { name, failure }: &Outcome) -> String {
    match failure {
        None => format!("[+]{name} ok\n"),
        Some(reason) => format!("[-]{name} failed: {reason}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(name: &'static str) -> Outcome {
        Outcome { name, failure: None }
    }

    async fn render(uri: &'static str, outcomes: &[Outcome]) -> (u16, String) {
        let response = probe_response(&Uri::from_static(uri), outcomes);
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1000).await.unwrap();
        (status, String::from_utf8(body.into()).unwrap())
    }

    #[test]
    fn a_probe_does_not_quote_the_cause_of_a_failure() {
        let reason = public_reason(&Halted::Failed("cannot write /secret".into()));
        assert!(reason.contains("its log") && !reason.contains("secret"), "{reason}");
    }

    #[tokio::test]
    async fn a_probe_lists_failed_checks() {
        let healthy = [passed("running"), passed("leader")];
        assert_eq!(render("/readyz", &healthy).await, (200, "ok\n".into()));

        let lines = "[+]running ok\n[+]leader ok\nok\n".to_owned();
        assert_eq!(render("/readyz?verbose", &healthy).await, (200, lines.clone()));
        assert_eq!(render("/readyz?a=b&verbose=true", &healthy).await, (200, lines));

        let failure = Some("no leader is known".to_owned());
        let unhealthy = [passed("running"), Outcome { name: "leader", failure }];
        let lines = "[+]running ok\n[-]leader failed: no leader is known\n".to_owned();
        assert_eq!(render("/readyz", &unhealthy).await, (503, lines));
    }
}
