//! Jobs on the command line: their life, their removal, and `take --exec`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::process::Command;

use quorate_harness::Cluster;
use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Outcome, quorate, run_command};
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

    /// Returns a worker with these flags, which runs a shell script. There, `$CLIENT` is quorate.
    fn worker(&self, flags: &str, script: &str) -> Command {
        let mut command = self.command(&format!("take t --exec {flags} -- sh -c"));
        let own_command = format!("{} {}", command.get_program().display(), self.line(""));
        command.arg(script).env("CLIENT", own_command);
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
    shell.fails(&format!("nack t {delivery}"), 1, "are not running in 't'");

    for _ in 0..2 {
        shell.succeeds(&format!("nack t {} --error broken", shell.take()));
    }
    let dead = &shell.json("peek t --state dead")["messages"][0];
    assert_eq!([&dead["dead_reason"], &dead["last_error"]], ["max_deliveries", "broken"]);
    let table = shell.succeeds("peek t --state dead --details");
    assert!(table.contains("dead (max_deliveries)") && table.contains("broken"), "{table}");
    shell.fails("peek t --state dead --after 1", 3, "use a lower id");
    shell.fails("peek t --state waiting --after 1", 2, "use --all");
    assert_eq!(shell.json("topic list --details")["topics"][0]["dead"], 1);

    assert_eq!(shell.json("topic redrive t --id 2"), json!({"moved": 0, "remaining": 1}));
    assert_eq!(shell.json("topic redrive t --id 1"), json!({"moved": 1, "remaining": 0}));
    assert_eq!(shell.json("peek t"), json!({"messages": [{"id": 1, "body": "am9i"}]}));
    shell.succeeds(&format!("nack t {} --permanent", shell.take()));
    assert_eq!(shell.json("topic redrive t"), json!({"moved": 1, "remaining": 0}));

    let finish = format!("txn --ack t {} --send t next", shell.take());
    assert_eq!(shell.json(&finish)["ids"], json!([3]));
    shell.fails(&finish, 1, "a delivery is no longer valid");

    shell.fails("topic update t", 2, "no setting was named");
    assert_eq!(shell.json("topic update t --max-bytes 10")["settings"]["max_bytes"], 10);
    shell.fails("send t large", 1, "the topic is full");

    assert_eq!(shell.json("topic update t --discard-dead")["settings"]["discard_dead"], true);
    assert!(!shell.succeeds("topic update t --discard-dead=false").contains("discard"));
}

#[test]
fn a_redrive_continues_past_one_batch() {
    let shell = Shell::start();

    // A reply has no space for two of these messages.
    let path = shell.directory.path().join("large");
    fs::write(&path, vec![0; 800_000]).unwrap();
    for _ in 0..4 {
        run_command(shell.command("send t").stdin(File::open(&path).unwrap()));
    }
    run_command(&mut shell.worker("--until-empty", "exit 65"));
    assert_eq!(shell.fields("state"), ["dead"]);

    assert_eq!(shell.json("topic redrive t --max 2"), json!({"moved": 2, "remaining": 2}));
    assert_eq!(shell.json("topic redrive t"), json!({"moved": 2, "remaining": 0}));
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
    shell.succeeds("send t 7 0 65");

    let script = "echo $QUORATE_TOPIC $QUORATE_MESSAGE_ID $QUORATE_DELIVERY_COUNT
        echo first >&2; echo last >&2; exit $(cat)";
    let mut worker = shell.worker("--until-empty --backoff 0s --json", script);
    let Outcome { code, stdout, stderr } = run_command(&mut worker);

    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(stdout, "t 1 1\nt 2 1\nt 3 1\nt 1 2\n{\"succeeded\":1,\"failed\":3}\n");
    assert!(stderr.contains("taking the jobs of 't' in process "), "{stderr}");
    assert!(stderr.contains("job 1 of 't' failed in delivery 2"), "{stderr}");
    assert_eq!(stderr.matches("first\n").count(), 4, "{stderr}");
    assert_eq!(shell.fields("last_error"), ["exit status: 7; last", "exit status: 65; last"]);
    assert_eq!(shell.fields("dead_reason"), ["max_deliveries", "permanent_failure"]);
}

#[test]
fn only_an_error_of_its_own_last_transaction_fails_a_successful_program() {
    let shell = Shell::start();
    let own = "$CLIENT txn --ack t $QUORATE_DELIVERY";
    let refused = format!("{own} --send missing m");

    for (script, is_kept) in [
        (refused.clone(), true),
        (format!("{refused}; $CLIENT txn --then 'put k v'"), true),
        (format!("{refused}; {own} --if 'create(missing) > 0'"), false),
        ("$CLIENT txn --send missing m".to_owned(), false),
    ] {
        shell.succeeds("send t job");
        let mut worker = shell.worker("--until-empty --backoff 1h", &format!("{script}; true"));
        let stderr = run_command(&mut worker).stderr;

        assert!(stderr.contains("topic not found"), "{script}: {stderr}");
        assert_eq!(stderr.contains("ignored a failed transaction"), is_kept, "{script}: {stderr}");
        assert_eq!(shell.json("topic purge t")["purged"], u64::from(is_kept), "{script}");
    }
}

#[test]
fn the_time_limit_kills_the_children_of_the_program_too() {
    let shell = Shell::start();
    shell.succeeds("send t job");

    // The output ends only once each process that has inherited it is gone.
    let flags = "--until-empty --backoff 1h --job-timeout 300ms";
    let output = shell.worker(flags, "(sleep 60; echo survived) & wait").output().unwrap();
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(shell.fields("last_error")[0].as_str().unwrap().contains("--job-timeout"));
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
fn the_first_ctrl_c_lets_the_program_finish_and_the_second_kills_it() {
    let shell = Shell::start();
    shell.succeeds("send t a b");
    let script = shell.directory.path().join("script");
    let gate = shell.directory.path().join("script.gate");
    assert!(Command::new("mkfifo").arg(&gate).status().unwrap().success());

    let start_and_stop = |text: &str| {
        fs::write(&script, text).unwrap();
        let line = shell.line(&format!("take t --exec sh {}", script.display()));
        let mut screen = Screen::start(&[&line], 120, 40);
        screen.wait_for("the program", |text| text.contains("started"));
        screen.press("\x03");
        screen.wait_for("the stop", |text| text.contains("Stopping after the running jobs"));
        screen
    };

    let screen = start_and_stop("exec 3<> $0.gate; echo started; read line <&3");
    File::options().read(true).write(true).open(&gate).unwrap().write_all(b"\n").unwrap();
    assert!(screen.end().success());
    assert_eq!(shell.fields("state"), ["waiting"]);

    let mut screen = start_and_stop("exec 3<> $0.gate; echo started; sleep 60; echo survived >&3");
    let output = File::open(&gate).unwrap();
    screen.press("\x03");
    assert_eq!(screen.end().code(), Some(130));
    assert_eq!(io::read_to_string(output).unwrap(), "");
    assert_eq!(shell.fields("id"), [2]);
}

#[test]
fn a_purge_and_a_deletion_ask_only_on_a_terminal() {
    let shell = Shell::start();
    shell.succeeds("send t dead running a b c");
    shell.succeeds("send t delayed --delay 1h");
    shell.succeeds(&format!("nack t {} --permanent", shell.take()));
    shell.take();

    shell.succeeds("snapshot save saved");
    let status = shell.succeeds("snapshot status saved --json");
    assert!(status.contains(r#""topics":1,"messages":6"#), "{status}");

    assert_eq!(shell.succeeds("topic purge t --state waiting --id 1 --id 3"), "1\n");
    assert_eq!(shell.fields("id"), [1, 2, 4, 5, 6]);
    assert_eq!(shell.succeeds("peek t --id 6 --id 3 --id 1"), "delayed\ndead\n");
    shell.fails("peek t --id 3", 3, "has such an id");

    for (line, question) in [
        ("topic purge t --state waiting", "Remove all waiting messages from 't'?"),
        ("topic delete t", "which has 3 messages?"),
    ] {
        let before = shell.fields("id");
        for (answer, code) in [("\n", 1), ("yes\n", 0)] {
            assert_eq!(shell.fields("id"), before);
            let mut screen = Screen::start(&[&shell.line(line)], 120, 40);
            screen.wait_for("the question", |text| text.contains(question));
            screen.press(answer);
            assert_eq!(screen.end().code(), Some(code));
        }
    }
}
