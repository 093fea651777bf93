//! The monitoring endpoints: version, health, metrics, and the liveness and readiness probes.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Json, Response};
use quorate_node::{Availability, Halted, Impairment, MemberKind};
use serde_json::json;

use super::Shared;
use crate::API_VERSION;
use crate::member::LocalMember;
use crate::metrics::ServerMetrics;
use crate::rest::error::ApiError;

/// Handles `GET /version`, which reports the API version in etcd's format.
pub(crate) async fn version() -> Json<serde_json::Value> {
    Json(json!({
        "etcdserver": API_VERSION,
        "etcdcluster": crate::CLUSTER_VERSION,
        "storage": crate::CLUSTER_VERSION,
    }))
}

/// Returns true if the query string contains `name=value`. The parameter may be repeated.
fn has_param(uri: &Uri, name: &str, value: &str) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| pair.split_once('=') == Some((name, value)))
}

/// Handles `GET /health`. A healthy member is running, accepts writes, and can reach a quorum.
///
/// As in etcd, `?exclude=NOSPACE` ignores that alarm, and `?serializable=true` skips the quorum
/// check. Liveness probes must skip that check. Otherwise an orchestrator would restart members
/// that have no leader, which could prevent an election.
pub(crate) async fn health(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    let member = &shared.member;
    let answer = |code: StatusCode, health: &str, reason: &str| {
        let ServerMetrics { health_successes, health_failures, .. } = &*member.metrics;
        if code.is_success() { health_successes } else { health_failures }.increment();
        (code, Json(json!({ "health": health, "reason": reason }))).into_response()
    };
    let unhealthy = |reason: &str| answer(StatusCode::SERVICE_UNAVAILABLE, "false", reason);
    if let Some(reason) = failure(&shared.member, Condition::Running).await {
        return unhealthy(&reason);
    }
    let status = member.node.status();
    if (status.rejects_writes || member.quota.has_alarm()) && !has_param(&uri, "exclude", "NOSPACE")
    {
        return unhealthy("ALARM NOSPACE");
    }
    if has_param(&uri, "serializable", "true") {
        return answer(StatusCode::OK, "true", "");
    }
    if status.leader.is_none() {
        return unhealthy("RAFT NO LEADER");
    }
    // The alarm above covers a full disk, unless that is excluded and the clients stay.
    if member.availability() != Availability::Impaired(Impairment::DiskFull)
        && let Some(reason) = member.certain_problem()
    {
        return unhealthy(&reason);
    }
    if let Err(error) = member.linearize().await {
        return unhealthy(&error.to_string());
    }
    // The read may have revealed that this member is about to become a voter.
    if member.node.status().awaits_vote {
        return unhealthy(&Impairment::AwaitingVote.to_string());
    }
    answer(StatusCode::OK, "true", "")
}

/// Handles `GET /metrics`, regardless of the member's state.
pub(crate) async fn metrics(State(shared): State<Arc<Shared>>) -> Response {
    super::metrics::answer(&shared.member, &shared.scrapes).await
}

/// The name of a check, and the reason if it failed.
type Check = (&'static str, Option<String>);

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

/// The checks of `/readyz`. The first four have etcd's names.
const READY: [(&str, Condition); 6] = [
    ("data_corruption", Condition::Intact),
    ("serializable_read", Condition::CaughtUp),
    ("linearizable_read", Condition::Quorum),
    ("non_learner", Condition::Voter),
    ("space", Condition::DiskSpace),
    ("serving", Condition::Serving),
];

/// Handles `GET /livez`, which fails only if a restart would help: the member has stopped, or its
/// driver thread is stuck.
pub(crate) async fn livez(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    run(&shared.member, &uri, "livez", &[("serializable_read", Condition::Running)]).await
}

/// Handles `GET /readyz`. It ignores the quota, because clients must reach a member to delete keys.
pub(crate) async fn readyz(State(shared): State<Arc<Shared>>, uri: Uri) -> Response {
    run(&shared.member, &uri, "readyz", &READY).await
}

/// Runs the check that the path names, or else all checks that are not excluded.
async fn run(
    member: &LocalMember,
    uri: &Uri,
    kind: &'static str,
    all: &[(&'static str, Condition)],
) -> Response {
    let only = uri.path().split('/').nth(2);
    let mut checks = Vec::new();
    for &(name, condition) in all {
        if only.map_or_else(|| !has_param(uri, "exclude", name), |only| only == name) {
            let failure = failure(member, condition).await;
            member.probes.on_check(kind, name, failure.is_none());
            checks.push((name, failure));
        }
    }
    if only.is_some() && checks.is_empty() {
        let advice = "the check does not exist; /livez?verbose and /readyz?verbose list all checks";
        return ApiError::not_found(advice).into_response();
    }
    probe(uri, &checks)
}

/// Returns the reason why a condition does not hold.
async fn failure(member: &LocalMember, condition: Condition) -> Option<String> {
    let (status, halted) = (member.node.status(), member.node.halted());
    let stopped = halted.as_ref().map(Halted::to_string);
    let fail_if = |fails: bool, reason: &str| fails.then(|| reason.to_owned());
    match condition {
        Condition::Running => {
            let is_stuck = member.availability().impairment() == Some(Impairment::Unresponsive);
            stopped.or_else(|| member.problem().filter(|_| is_stuck))
        }
        Condition::Serving => member.certain_problem(),
        // A member that detects damage or a diverged state stops, instead of raising an alarm.
        Condition::Intact => stopped.filter(|_| matches!(halted, Some(Halted::Failed(_)))),
        Condition::CaughtUp => stopped
            .or(fail_if(member.caught_up.get().is_none(), "the log is still being applied"))
            .or(fail_if(*member.quota.is_loading.borrow(), "a snapshot is being loaded")),
        Condition::Quorum if status.leader.is_none() => Some(no_leader(member)),
        // The read would wait until it times out.
        Condition::Quorum if member.certain_problem().is_some() => member.certain_problem(),
        Condition::Quorum => {
            let error = member.linearize().await.err()?;
            Some(error.to_string())
        }
        Condition::Voter if status.awaits_vote => Some(Impairment::AwaitingVote.to_string()),
        Condition::Voter => {
            fail_if(status.member_kind != MemberKind::Voter, "the member is not a voter")
        }
        Condition::DiskSpace => {
            fail_if(status.rejects_writes, "a disk is full, so writes are rejected")
        }
    }
}

/// Returns why there is no leader, if that is known.
fn no_leader(member: &LocalMember) -> String {
    let missing = member.node.founders_missing();
    if missing.is_empty() {
        return "no leader is known".to_owned();
    }
    let missing: Vec<_> = missing.iter().map(|id| member.names.of(*id)).collect();
    let missing = missing.join(", ");
    format!("waiting for {missing}: a new cluster starts once all initial members are running")
}

/// Formats the result like etcd and Kubernetes. Lists the individual checks if one fails, or with
/// `?verbose`.
fn probe(uri: &Uri, checks: &[Check]) -> Response {
    let line = |(name, wrong): &Check| match wrong {
        None => format!("[+]{name} ok\n"),
        Some(reason) => format!("[-]{name} failed: {reason}\n"),
    };
    let lines: String = checks.iter().map(line).collect();
    let is_healthy = checks.iter().all(|(_, wrong)| wrong.is_none());
    let is_verbose = uri.query().is_some_and(|query| {
        query.split('&').any(|pair| pair.split('=').next() == Some("verbose"))
    });
    let (status, text) = match (is_healthy, is_verbose) {
        (true, false) => (StatusCode::OK, "ok\n".to_owned()),
        (true, true) => (StatusCode::OK, lines + "ok\n"),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, lines),
    };
    (status, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn render(uri: &'static str, checks: &[Check]) -> (u16, String) {
        let response = probe(&Uri::from_static(uri), checks);
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1000).await.unwrap();
        (status, String::from_utf8(body.into()).unwrap())
    }

    #[tokio::test]
    async fn a_probe_lists_failed_checks() {
        let healthy = [("running", None), ("leader", None)];
        assert_eq!(render("/readyz", &healthy).await, (200, "ok\n".into()));
        let lines = "[+]running ok\n[+]leader ok\nok\n".to_owned();
        assert_eq!(render("/readyz?verbose", &healthy).await, (200, lines.clone()));
        assert_eq!(render("/readyz?a=b&verbose=true", &healthy).await, (200, lines));
        let unhealthy = [("running", None), ("leader", Some("no leader is known".to_owned()))];
        let lines = "[+]running ok\n[-]leader failed: no leader is known\n".to_owned();
        assert_eq!(render("/readyz", &unhealthy).await, (503, lines));
    }
}
