//! Fuzzes a member with valid and invalid requests derived from `/openapi.json`. Every response
//! must match the document, and none may be a server error.
//!
//! The fuzzer is schemathesis, from `QUORATE_TEST_SCHEMATHESIS` or the path.
//! `QUORATE_FUZZ_EXAMPLES` sets the number of requests per operation.

use std::env;
use std::process::{Command, Stdio};

use quorate_harness::Cluster;
use quorate_harness::clients::http::Request;
use quorate_harness::programs::{require, require_success};

#[test]
#[ignore = "needs schemathesis"]
fn fuzzed_responses_match_the_document() {
    let program = require("QUORATE_TEST_SCHEMATHESIS", &["schemathesis"], "install it with pip");
    let version = require_success(Command::new(&program).arg("--version"), "schemathesis");

    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let examples = env::var("QUORATE_FUZZ_EXAMPLES").unwrap_or_else(|_| "10".into());
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("schemathesis.toml"), SETTINGS).unwrap();
    std::fs::write(directory.path().join("hooks.py"), HOOKS).unwrap();
    let fuzzed = Command::new(&program)
        .current_dir(directory.path())
        .args(["run", &format!("http://127.0.0.1:{port}/openapi.json")])
        .args(["--checks", CHECKS, "--phases", "examples,coverage,fuzzing"])
        // A watch stream never ends.
        .args(["--exclude-path", "/watch"])
        .args(["--max-examples", &examples, "--seed", "1", "--no-color"])
        .stdin(Stdio::null())
        .output()
        .expect("schemathesis starts");
    let output = String::from_utf8_lossy(&fuzzed.stdout);
    let complaint = String::from_utf8_lossy(&fuzzed.stderr);
    assert!(fuzzed.status.success(), "{version}{output}{complaint}");
    let sent = output.lines().find_map(|line| line.trim().split_once(" generated")?.0.parse().ok());
    assert!(sent.is_some_and(|sent: u32| sent >= 100), "nothing was sent: {output}");

    let answer = Request::new("PUT", "/kv/after").body(r#"{"value":1}"#);
    assert_eq!(answer.send(port).unwrap().status, 200, "it serves");
}

/// The fuzzer's settings. It can limit a topic to a few bytes, after which 507 is correct.
const SETTINGS: &str = r#"
hooks = "hooks"

[checks.not_a_server_error]
expected-statuses = ["2xx", "3xx", "4xx", "507"]
"#;

/// Shortens each valid wait. The fuzzer reuses names from responses, so it could wait a minute for
/// its own lock or at its own topic. Its phase `coverage` ignores a fixed value in the settings.
const HOOKS: &str = r#"
import schemathesis

@schemathesis.hook
def before_call(context, case, kwargs):
    for fields in (case.query, case.body):
        if isinstance(fields, dict):
            wait = str(fields.get("wait_ms"))
            if wait.isascii() and wait.isdigit() and 1 < int(wait) <= 60000:
                fields["wait_ms"] = 1
"#;

/// The checks for each response. A 503 fails them, because a healthy cluster never sends one.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
                      response_schema_conformance,response_headers_conformance";
