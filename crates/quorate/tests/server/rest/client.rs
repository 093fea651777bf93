//! Helpers for HTTP requests to members.

use std::time::Duration;

use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::wait_for;
use quorate_servers::{Cluster, Member};
use serde_json::Value;

/// Sends a well-formed HTTP request and returns the response.
pub(super) async fn ask(member: &Member, method: &str, path: &str, body: Option<&str>) -> Answer {
    let mut request = Request::new(method, path);
    if let Some(body) = body {
        request = request.header("content-type", "application/json").body(body);
    }

    member.send(&request).await
}

/// Asserts the status and the exact body of a response.
pub(super) async fn check(member: &Member, call: &str, body: Option<&str>, expected: (u16, &str)) {
    let (method, path) = call.split_once(' ').expect("a method and a path");
    let answer = ask(member, method, path, body).await;
    assert_eq!(answer.parts(), expected, "{call} {body:?}");

    // Queue clients compare exact bytes. Other responses end with a newline for terminal users.
    let is_exact = path.starts_with("/topic") || path.starts_with("/message");
    assert_eq!(answer.body.ends_with('\n'), !is_exact, "{call}");
    assert_eq!(answer.header("content-type"), Some("application/json"), "{call}");
}

/// Sends a call of the form `METHOD PATH BODY`, whose body is optional.
pub(super) async fn send_line(member: &Member, call: &str) -> Answer {
    let mut parts = call.splitn(3, ' ');
    ask(member, parts.next().unwrap(), parts.next().unwrap(), parts.next()).await
}

/// Sends a call like [`send_line`], asserts its success, and returns its other fields.
pub(super) async fn fields_of(member: &Member, call: &str) -> Value {
    let answer = send_line(member, call).await;
    assert!(answer.status == 200 && answer.body.ends_with('\n'), "{call}: {answer:?}");

    let mut fields = answer.json();
    assert_eq!(fields.as_object_mut().unwrap().remove("success"), Some(Value::Bool(true)));
    fields
}

/// Asserts that a call fails with a status, an error text, and the header of an error's kind.
pub(super) async fn assert_fails(member: &Member, call: &str, status: u16, kind: Option<&str>) {
    let answer = send_line(member, call).await;
    assert_eq!(answer.status, status, "{call}: {answer:?}");
    assert_eq!(answer.header("quorate-error-kind"), kind, "{call}");
    assert!(answer.json()["error"].is_string(), "{call}");
}

pub(super) const DONE: (u16, &str) = (200, r#"{"success":true}"#);

/// Retries an idempotent request on each running member in turn, until its response is final.
pub(super) async fn retry(cluster: &Cluster, first: usize, request: &Request) -> Answer {
    // The timeout is shorter than an election, so a retry can overtake the previous attempt.
    let request = request.clone().timeout(Duration::from_millis(150));
    let mut members = Vec::from_iter(cluster.running()).into_iter().cycle().skip(first);

    let attempt = async || {
        let answer = request.send_over(members.next()?.connect().await).await;
        answer.ok().filter(|answer| answer.status < 429)
    };
    wait_for(&format!("a response to {request:?}"), attempt).await
}
