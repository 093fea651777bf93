//! Jobs on the command line: their life, `take --exec`, and the restore of a topic.

use std::fs::{self, File};
use std::process::Command;

use quorate_cluster::Cluster;
use quorate_cluster::clients::screen::Screen;
use quorate_cluster::process::{Outcome, Process, WAIT_MAX, quorate, run_command};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A single member with the topic `t`, and the working directory of its commands.
struct Shell {
    cluster: Cluster,
    directory: TempDir,
}

impl Shell {
    fn start() -> Self {
        let shell = Self { cluster: Cluster::start(1), directory: TempDir::new().unwrap() };
        shell.succeeds("topic create t --max-deliveries 2");
        shell
    }

    fn line(&self, line: &str) -> String {
        format!("--endpoints {} --command-timeout 1m {line}", self.cluster.members[0].client_url())
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorate(&Vec::from_iter(self.line(line).split(' ')));
        command.current_dir(self.directory.path());
        command
    }

    /// Returns a worker with these flags, which runs a shell script.
    fn worker(&self, flags: &str, script: &str) -> Command {
        let mut command = self.command(&format!("take t --exec {flags} -- sh -c"));
        command.arg(script);
        command
    }

    #[track_caller]
    fn succeeds(&self, line: &str) -> String {
        let outcome = run_command(&mut self.command(line));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    #[track_caller]
    fn fails(&self, line: &str, code: i32, reason: &str) {
        let outcome = run_command(&mut self.command(line));
        assert!(outcome.code == Some(code) && outcome.stderr.contains(reason), "{outcome:?}");
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.succeeds(&format!("{line} --json"))).unwrap()
    }

    /// Takes a message of `t`, and returns its delivery number.
    fn take(&self) -> Value {
        self.json("take t --ack-within 1h")["messages"][0]["delivery"].clone()
    }

    /// Returns a field of each message of `t`, in any state.
    fn fields(&self, name: &str) -> Vec<Value> {
        let listed = self.json("peek t --all --max 99");
        let messages = listed["messages"].as_array().unwrap();
        messages.iter().map(|message| message[name].clone()).collect()
    }
}

#[test]
fn a_job_is_extended_returned_and_redriven() {
    let shell = Shell::start();
    shell.succeeds("send t job");
    shell.succeeds("send t later --delay 1h");

    let delivery = shell.take();
    assert_eq!(shell.succeeds(&format!("extend t {delivery} --ack-within 2h")), "OK\n");
    assert_eq!(shell.fields("state"), ["running", "delayed"]);
    shell.fails("take t", 3, "there is no message in 't'");
    shell.succeeds(&format!("nack t {delivery} --unprocessed"));
    shell.fails(&format!("nack t {delivery}"), 1, "are not in flight in 't'");

    for _ in 0..2 {
        shell.succeeds(&format!("nack t {}", shell.take()));
    }
    let origin = json!({"topic": "t", "id": 1, "delivery_count": 2, "reason": "max_deliveries"});
    assert_eq!(shell.json("peek t.dead --details")["messages"][0]["dead_letter"], origin);
    assert_eq!(shell.json("peek t.dead"), json!({"messages": [{"id": 1, "body": "am9i"}]}));
    assert_eq!(shell.json("topic list --details")["topics"][0]["dead"], 1);

    shell.fails("topic redrive t.dead", 1, "run 'quorate topic redrive t'");
    assert_eq!(shell.json("topic redrive t"), json!({"moved": 1, "remaining": 0}));

    let finish = format!("txn --ack t {} --send t next", shell.take());
    assert_eq!(shell.json(&finish)["ids"], json!([4]));
    shell.fails(&finish, 1, "a delivery is no longer valid");

    shell.fails("topic update t", 2, "no setting was named");
    assert_eq!(shell.json("topic update t --max-bytes 10")["settings"]["max_bytes"], 10);
    shell.fails("send t large", 1, "the topic is full");
}

#[test]
fn arbitrary_bytes_pass_unchanged() {
    let shell = Shell::start();
    let path = |name: &str| shell.directory.path().join(name);

    // The longer message does not fit into a pipe.
    for length in [300, 200_000] {
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(length).collect();
        fs::write(path("sent"), &bytes).unwrap();
        for _ in 0..2 {
            let sent = File::open(path("sent")).unwrap();
            assert_eq!(run_command(shell.command("send t").stdin(sent)).code, Some(0));
        }

        shell.fails("take t --raw --json", 2, "--raw has no format");
        assert_eq!(shell.command("take t --raw").output().unwrap().stdout, bytes);

        assert_eq!(run_command(&mut shell.worker("--until-empty", "cat > read")).code, Some(0));
        assert_eq!(fs::read(path("read")).unwrap(), bytes);
    }
}

#[test]
fn the_exit_status_of_the_program_decides_about_its_job() {
    let shell = Shell::start();
    shell.succeeds("send t 7 0");

    let script = "echo $QUORATE_TOPIC $QUORATE_MESSAGE_ID $QUORATE_DELIVERY_COUNT; exit $(cat)";
    let mut worker = shell.worker("--until-empty --backoff 0s --json", script);
    let Outcome { code, stdout, stderr } = run_command(&mut worker);

    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(stdout, "t 1 1\nt 2 1\nt 1 2\n{\"succeeded\":1,\"failed\":2}\n");
    assert!(stderr.contains("job 1 of 't' failed in delivery 2"), "{stderr}");
    assert_eq!(shell.succeeds("take t.dead"), "7\n");
}

#[test]
fn a_program_that_cannot_start_uses_no_delivery() {
    let shell = Shell::start();
    shell.succeeds("send t a b c");

    shell.fails("take t --exec ./missing --its-flag", 2, "unexpected argument");
    shell.fails("take t --exec --concurrency 2 -- ./missing", 127, "cannot run './missing'");

    // JSON omits a count of zero.
    assert!(shell.fields("delivery_count").iter().all(Value::is_null));
    assert_eq!(shell.succeeds("take t --max 9"), "a\nb\nc\n");
}

#[test]
fn the_first_signal_lets_the_program_finish_and_the_second_reaches_it() {
    let shell = Shell::start();
    shell.succeeds("send t a b");
    let start_and_stop = |script: &str| {
        let mut worker = Process::spawn(&mut shell.worker("--backoff 1h", script));
        worker.stdout.wait_for("started");
        worker.signal(Signal::TERM);
        worker.stderr.wait_for("Stopping after the running jobs");
        worker
    };

    let mut worker = start_and_stop("mkfifo gate; echo started; cat gate");
    fs::write(shell.directory.path().join("gate"), "").unwrap();
    assert!(worker.wait(WAIT_MAX).success());
    assert_eq!(shell.fields("state"), ["waiting"]);

    let mut worker = start_and_stop("echo started; exec sleep 600");
    worker.signal(Signal::TERM);
    assert!(worker.wait(WAIT_MAX).success());
    assert_eq!(shell.fields("state"), ["delayed"]);
}

#[test]
fn a_deleted_topic_returns_from_a_backup() {
    let shell = Shell::start();
    shell.succeeds("send t running");
    shell.succeeds("send t delayed --delay 1h");
    shell.succeeds("send t waiting");
    shell.take();
    shell.succeeds("topic update t --max-bytes 10");
    shell.succeeds("snapshot save saved");
    let status = shell.succeeds("snapshot status saved --json");
    assert!(status.contains(r#""topics":2,"messages":3"#), "{status}");

    for (answer, code) in [("\n", 1), ("yes\n", 0)] {
        let mut screen = Screen::start(&[&shell.line("topic delete t")], 120, 40);
        screen.wait_for("the question", |text| text.contains("which has 3 messages?"));
        screen.press(answer);
        assert_eq!(screen.end().code(), Some(code));
    }

    shell.fails("topic restore other --from saved", 1, "saved has no topic 'other'");
    shell.fails("topic restore t --from saved --at 5", 2, "omit --at");
    assert_eq!(shell.succeeds("topic restore t --from saved"), "Restored 3 messages to 't'\n");
    let settings = &shell.json("topic list --details")["topics"][1]["settings"];
    assert_eq!((&settings["max_deliveries"], &settings["max_bytes"]), (&json!(2), &json!(10)));
    shell.succeeds("topic update t --max-bytes 0");

    shell.fails("topic restore t --from saved", 1, "'t' already has messages");
    shell.succeeds("topic restore t --from saved --append --after 2");
    assert_eq!(shell.succeeds("take t --max 9"), "running\nwaiting\nwaiting\n");
    assert_eq!(shell.json("topic list --details")["topics"][1]["delayed"], 1);

    let copied = shell.json("topic restore t --from saved --as copy");
    assert_eq!(copied, json!({"topic": "copy", "restored": 3}));
    assert_eq!(shell.json("topic list --details")["topics"][2]["settings"], json!({}));
}
