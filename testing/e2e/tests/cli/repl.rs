//! `quorate repl`, in a script.

use std::process::Stdio;

use quorate_harness::Cluster;
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Outcome, quorate, run_command};

/// Runs `quorate repl` with these lines as input.
fn repl(cluster: &Cluster, lines: &str) -> Outcome {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("lines");
    std::fs::write(&script, lines).unwrap();
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].client_port);
    let mut command = quorate(&["repl", "--endpoints", &endpoint]);
    run_command(command.stdin(Stdio::from(std::fs::File::open(script).unwrap())))
}

#[test]
fn a_script_prints_answers_and_fails_if_one_of_its_lines_does() {
    let cluster = Cluster::start(1);
    let lines = "# a story\nSET x 1\n\nget x\nSET greeting 'hello world'\nGET greeting\nDEL x\n\
                 INCR n\nINCR n -3\nCREATE jobs\nAPPEND jobs first\nPOP jobs\nquit\nSET never 1\n";
    let outcome = repl(&cluster, lines);
    assert_eq!(outcome.stdout, "OK\n1\nOK\nhello world\nOK\n1\n-2\nOK\nOK\nfirst\n");
    assert_eq!((outcome.code, outcome.stderr.as_str()), (Some(0), ""));
    let port = cluster.members[0].client_port;
    let greeting = Request::new("GET", "/kv/greeting").send(port).unwrap();
    assert_eq!(greeting.json()["value"], "hello world");
    assert_eq!(Request::new("GET", "/kv/never").send(port).unwrap().status, 404);

    let outcome = repl(&cluster, "GET x\nPOP jobs\nFLY\nSET y 2");
    assert_eq!((outcome.code, outcome.stdout.as_str()), (Some(1), "OK\n"));
    for expected in [
        "Error: line 1: key \"x\" not found\n",
        "Error: line 2: no message in topic \"jobs\"\n",
        "Error: line 3: unknown command \"FLY\"; type HELP for a list\n",
        "Error: 3 commands failed\n",
    ] {
        assert!(outcome.stderr.contains(expected), "{expected}: {}", outcome.stderr);
    }
}
