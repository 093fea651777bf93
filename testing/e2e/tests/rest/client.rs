//! Helpers for HTTP requests to members.

use std::thread;
use std::time::{Duration, Instant};

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Answer, Request};
use quorate_cluster::process::WAIT_MAX;

/// Sends a well-formed HTTP request and returns the response.
#[track_caller]
pub(crate) fn ask(port: u16, method: &str, path: &str, body: Option<&str>) -> Answer {
    let mut request = Request::new(method, path);
    if let Some(body) = body {
        request = request.header("content-type", "application/json").body(body);
    }
    request.send(port).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

/// Asserts the status and the exact body of a response.
#[track_caller]
pub(crate) fn check(port: u16, call: &str, body: Option<&str>, expected: (u16, &str)) {
    let (method, path) = call.split_once(' ').expect("a method and a path");
    let answer = ask(port, method, path, body);
    assert_eq!(answer.parts(), expected, "{call} {body:?}");
    // Queue clients compare exact bytes. Other responses end with a newline for terminal users.
    let is_exact = path.starts_with("/topic") || path.starts_with("/message");
    assert_eq!(answer.body.ends_with('\n'), !is_exact, "{call}");
    assert_eq!(answer.header("content-type"), Some("application/json"), "{call}");
}

pub(crate) const DONE: (u16, &str) = (200, r#"{"success":true}"#);

/// Returns the client ports of the running members.
pub(crate) fn ports(cluster: &Cluster) -> Vec<u16> {
    let running = cluster.members.iter().filter(|member| member.process.is_some());
    running.map(|member| member.client_port).collect()
}

/// Returns the index of a member that reports itself as the leader.
pub(crate) fn leader(cluster: &Cluster) -> usize {
    let begun = Instant::now();
    loop {
        for (index, member) in cluster.members.iter().enumerate() {
            if member.process.is_some()
                && ask(member.client_port, "GET", "/status", None).json()["role"] == "Leader"
            {
                return index;
            }
        }
        assert!(begun.elapsed() < WAIT_MAX, "no leader");
        thread::sleep(Duration::from_millis(10));
    }
}
