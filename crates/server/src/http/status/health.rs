//! The monitoring endpoints: version, health, metrics, and the liveness and readiness probes.

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Json, Response};
use serde_json::json;

use crate::http::Web;
use crate::{API_VERSION, metrics};

/// Handles `GET /version`, which reports the API version in etcd's format.
pub(crate) async fn version() -> Json<serde_json::Value> {
    Json(json!({
        "etcdserver": API_VERSION,
        "etcdcluster": "3.6.0",
        "storage": "3.6.0",
    }))
}

/// Returns true if the query string contains `name=value`. The parameter may be repeated.
fn has_param(uri: &Uri, name: &str, value: &str) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| pair.split_once('=') == Some((name, value)))
}

/// Handles `GET /health`. A healthy member is running, accepts writes, and can reach a quorum.
///
/// As in etcd, `?exclude=NOSPACE` ignores full disks, and `?serializable=true` skips the quorum
/// check. Liveness probes must skip that check. Otherwise an orchestrator would restart members
/// that have no leader, which could prevent an election.
pub(crate) async fn health(State(web): State<Web>, uri: Uri) -> Response {
    let member = &web.member;
    let answer = |code: StatusCode, health: &str, reason: &str| {
        (code, Json(json!({ "health": health, "reason": reason }))).into_response()
    };
    let unhealthy = |reason: &str| answer(StatusCode::SERVICE_UNAVAILABLE, "false", reason);
    if let Some(halted) = member.node.halted() {
        return unhealthy(&halted.to_string());
    }
    let status = member.node.status();
    if status.rejects_writes && !has_param(&uri, "exclude", "NOSPACE") {
        return unhealthy("ALARM NOSPACE");
    }
    if has_param(&uri, "serializable", "true") {
        return answer(StatusCode::OK, "true", "");
    }
    if status.leader.is_none() {
        return unhealthy("RAFT NO LEADER");
    }
    if let Err(status) = member.linearize().await.map_err(tonic::Status::from) {
        return unhealthy(status.message());
    }
    answer(StatusCode::OK, "true", "")
}

/// Handles `GET /metrics`, regardless of the member's state.
pub(crate) async fn metrics(State(web): State<Web>) -> Response {
    metrics::answer(&web.member)
}

/// The name of a check, and the reason if it failed.
type Check = (&'static str, Option<String>);

/// Handles `GET /livez`, which fails only if the member has stopped and needs a restart.
pub(crate) async fn livez(State(web): State<Web>, uri: Uri) -> Response {
    probe(&uri, &[running(&web)])
}

/// Handles `GET /readyz`. A ready member knows a leader, has caught up since its start, and accepts
/// writes.
pub(crate) async fn readyz(State(web): State<Web>, uri: Uri) -> Response {
    let status = web.member.node.status();
    let caught_up = web.member.caught_up.get().is_some();
    let checks = [
        running(&web),
        ("leader", status.leader.is_none().then(|| no_leader(&web))),
        ("caught_up", (!caught_up).then(|| "the log is still being applied".to_owned())),
        (
            "space",
            status.rejects_writes.then(|| "a disk is full, so writes are rejected".to_owned()),
        ),
    ];
    probe(&uri, &checks)
}

/// Returns why there is no leader, if that is known.
fn no_leader(web: &Web) -> String {
    let missing = web.member.node.founders_missing();
    if missing.is_empty() {
        return "no leader is known".to_owned();
    }
    let missing: Vec<_> = missing.iter().map(|id| web.member.names.of(*id)).collect();
    let missing = missing.join(", ");
    format!("waiting for {missing}: a new cluster starts once all initial members are running")
}

fn running(web: &Web) -> Check {
    ("running", web.member.node.halted().map(|halted| halted.to_string()))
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
