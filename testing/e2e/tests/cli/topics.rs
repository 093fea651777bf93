//! Topics on the command line.

use std::io::Write;
use std::process::Stdio;

use quorate_harness::Cluster;
use quorate_harness::process::{Outcome, Process, quorate, run};

struct Shell {
    cluster: Cluster,
}

impl Shell {
    fn at(&self, member: usize, arguments: &[&str]) -> Outcome {
        let endpoint = self.cluster.members[member].client_url();
        run(&[arguments, &["--endpoints", &endpoint]].concat())
    }

    /// Asserts that a command succeeds with this output.
    #[track_caller]
    fn prints(&self, member: usize, arguments: &[&str], expected: &str) {
        let outcome = self.at(member, arguments);
        assert_eq!((outcome.code, &*outcome.stderr), (Some(0), ""), "{arguments:?}: {outcome:?}");
        assert_eq!(outcome.stdout, expected, "{arguments:?}");
    }

    /// Asserts that a command fails with one error line that contains `text`.
    #[track_caller]
    fn fails(&self, arguments: &[&str], text: &str) {
        self.fails_with(1, arguments, text);
    }

    /// Asserts that a command finds no message, which has its own exit code.
    #[track_caller]
    fn finds_none(&self, arguments: &[&str], text: &str) {
        self.fails_with(3, arguments, text);
    }

    #[track_caller]
    fn fails_with(&self, expected: i32, arguments: &[&str], text: &str) {
        let Outcome { code, stdout, stderr } = self.at(1, arguments);
        assert_eq!((code, &*stdout), (Some(expected), ""), "{arguments:?}: {stderr}");
        assert!(stderr.starts_with("Error: ") && stderr.lines().count() == 1, "{stderr}");
        assert!(stderr.contains(text), "{arguments:?}: {stderr}");
    }
}

#[test]
fn topic_commands_and_their_errors() {
    let shell = Shell { cluster: Cluster::start(3) };
    shell.prints(0, &["topic", "list"], "");
    shell.prints(0, &["topic", "create", "jobs"], "OK\n");
    shell.prints(1, &["topic", "create", "a", "-w", "json"], "{\"created\":2}\n");
    shell.prints(2, &["topic", "list"], "jobs\na\n");
    shell.fails(&["topic", "create", "jobs"], "the topic already exists (AlreadyExists); use it");
    shell.fails(&["topic", "create", ""], "the topic name is empty; use 1 to 255 bytes");
    shell.fails(&["topic", "create", &"x".repeat(256)], "the topic name is too long");
    shell.fails(&["send", "other", "m"], "topic not found; create it first (NotFound)");
    shell.fails(&["take", "other"], "topic not found");
    shell.fails(&["peek", "other"], "topic not found");
    shell.fails(&["topic", "delete", "other"], "topic not found");
    shell.finds_none(
        &["take", "jobs"],
        "there is no message in 'jobs'; wait for a message with --wait",
    );
    shell.finds_none(&["peek", "jobs"], "there is no message in 'jobs'");

    shell.prints(0, &["send", "jobs", "first"], "1\n");
    shell.prints(1, &["send", "jobs", "second", "", "fourth"], "2\n3\n4\n");

    // The age of the oldest message depends on the speed of the test.
    let table = shell.at(2, &["topic", "list", "-w", "table"]).stdout;
    for row in [
        "| TOPIC | WAITING | DELAYED | RUNNING | DEAD | BYTES | OLDEST |",
        "| jobs  | 4       | 0       | 0       | 0    | 17    | ",
        "| a     | 0       | 0       | 0       | 0    | 0     | -      |",
    ] {
        assert!(table.contains(row), "{table}");
    }

    shell.prints(2, &["peek", "jobs"], "first\n");
    shell.prints(2, &["take", "jobs"], "first\n");
    let json = "{\"messages\":[{\"id\":2,\"body\":\"c2Vjb25k\"},{\"id\":3,\"body\":\"\"}]}\n";
    shell.prints(0, &["take", "jobs", "--max", "2", "-w", "json"], json);
    shell.prints(1, &["take", "jobs", "--wait", "--max", "9"], "fourth\n");
    shell
        .finds_none(&["take", "jobs", "--wait", "--timeout", "50ms"], "wait longer with --timeout");

    shell.prints(0, &["send", "jobs", "left"], "5\n");
    shell.prints(1, &["topic", "delete", "jobs"], "1\n");
    shell.prints(1, &["topic", "create", "jobs"], "OK\n");
    shell.prints(1, &["topic", "list"], "a\njobs\n");
    shell.finds_none(&["peek", "jobs"], "there is no message in 'jobs'");

    // The new topic reuses no id of the deleted one.
    shell.prints(0, &["send", "jobs", "x", "y"], "6\n7\n");
    shell.fails(&["take", "jobs", "--ack-within", "25h"], "use 1 ms to 24 hours (InvalidArgument)");
    let taken = shell.at(1, &["take", "jobs", "--ack-within", "1h"]).stdout;
    let first = taken.strip_suffix("\nx\n").unwrap();
    let taken = shell.at(2, &["take", "jobs", "--ack-within", "1h", "-w", "json"]).stdout;
    let rest = taken.strip_prefix(r#"{"messages":[{"id":7,"body":"eQ==","delivery":"#).unwrap();
    let second = rest.strip_suffix(",\"delivery_count\":1}]}\n").unwrap();
    shell.finds_none(&["take", "jobs", "--ack-within", "1h"], "there is no message in 'jobs'");

    let unknown = format!("the deliveries [{first}] are not running");
    shell.fails(&["ack", "other", first], "topic not found");
    shell.fails(&["ack", "a", first], &unknown);
    shell.prints(0, &["ack", "jobs", first], "OK\n");
    shell.fails(&["ack", "jobs", first, second], &unknown);
    shell.prints(1, &["topic", "delete", "jobs"], "0\n");
}

#[test]
fn a_message_from_stdin_reaches_a_waiting_consumer() {
    let shell = Shell { cluster: Cluster::start(1) };
    let endpoint = shell.cluster.members[0].client_url();
    shell.prints(0, &["topic", "create", "t"], "OK\n");
    let take = ["take", "t", "--wait", "--timeout", "1m", "--endpoints", &endpoint];
    let mut waits = Process::spawn(&mut quorate(&take));
    let mut command = quorate(&["send", "t", "--endpoints", &endpoint]);
    let mut send = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    send.stdin.take().unwrap().write_all(b"two\nlines").unwrap();
    assert!(send.wait().unwrap().success());
    waits.stdout.wait_for("lines");
    assert!(waits.wait(std::time::Duration::from_secs(20)).success());
    assert_eq!(waits.stdout.text(), "two\nlines\n");

    // A consumer also waits for the redelivery of a message that another has not acknowledged.
    shell.prints(0, &["send", "t", "job"], "2\n");
    assert!(shell.at(0, &["take", "t", "--ack-within", "1s"]).stdout.ends_with("\njob\n"));
    let taken = shell.at(0, &["take", "t", "--wait", "--ack-within", "1h", "-w", "json"]).stdout;
    assert!(taken.contains(r#""id":2,"#) && taken.contains(r#""delivery_count":2"#), "{taken}");
}
