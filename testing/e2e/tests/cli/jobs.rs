//! Jobs on the command line: their life, their removal, and `take --exec`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::process::Command;

use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Outcome, run_command};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::shell::Shell;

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
    assert_eq!(shell.fields("state"), ["dead"; 4]);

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

        shell.fails("take t --raw --json", 2, "--raw has no other format");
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
fn a_job_leaves_its_topic_only_if_its_last_transaction_has_acknowledged_it() {
    let shell = Shell::start();
    shell.succeeds("topic update t --max-deliveries 0");
    let own = "$CLIENT txn --ack t $QUORATE_DELIVERY";
    let untrue = format!("{own} --if 'create(missing) > 0'");

    for (script, cause) in [
        (untrue.clone(), Some("a condition was false")),
        (format!("{own} --send missing m"), Some("topic not found")),
        (format!("{own} --then 'put k two words'"), Some("is invalid")),
        (format!("{own} --no-such-flag"), Some("is invalid")),
        (format!("{own} --put k v --cacert missing"), Some("is invalid")),
        (own.to_owned(), Some("is invalid")),
        ("$CLIENT txn --put k v --ack t $UNSET".to_owned(), Some("is invalid")),
        ("$CLIENT txn --put k v --akc t $QUORATE_DELIVERY".to_owned(), Some("is invalid")),
        ("$CLIENT txn --put k v --ack t 99999".to_owned(), Some("no longer valid")),
        (format!("{untrue}; $CLIENT txn --put k v"), Some("a condition was false")),
        (format!("{untrue}; {own} --put k v"), None),
        (format!("{untrue}; $CLIENT ack t $QUORATE_DELIVERY"), None),
        ("$CLIENT txn --send missing m".to_owned(), None),
    ] {
        shell.succeeds("send t job");
        let flags = "--until-empty --backoff 0s --json";
        let outcome = run_command(&mut shell.worker(flags, &format!("({script}) >&2; true")));

        let Some(cause) = cause else {
            assert_eq!(outcome.stdout, "{\"succeeded\":1,\"failed\":0}\n", "{script}");
            shell.fails("peek t --all", 3, "there is no message");
            continue;
        };

        let job = &shell.json("peek t --state dead")["messages"][0];
        let error = job["last_error"].as_str().unwrap();
        assert!(error.contains(cause) && error.contains("quorate ack"), "{script}: {error}");
        assert_eq!(job["delivery_count"], 5, "{script}");
        shell.succeeds("topic purge t --yes");
    }
}

#[test]
fn a_transaction_that_cannot_report_to_its_worker_is_not_sent() {
    let shell = Shell::start();
    shell.succeeds("send t job");

    // A process in a container has the variable, but not the file.
    let txn = "$CLIENT txn --put k v --ack t $QUORATE_DELIVERY";
    let script = format!("QUORATE_TXN_ERROR_FILE=missing/file {txn} >&2");
    let outcome = run_command(&mut shell.worker("--until-empty --backoff 1h --json", &script));

    assert_eq!(outcome.stdout, "{\"succeeded\":0,\"failed\":1}\n");
    assert!(outcome.stderr.contains("the transaction was not sent"), "{outcome:?}");
    assert_eq!(shell.fields("state"), ["delayed"]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_take_keeps_the_messages_that_it_cannot_print() {
    let shell = Shell::start();
    shell.succeeds("send t a b");

    for format in ["--max 2", "--raw", "--max 2 --json", "--max 2 -w table"] {
        let take = || shell.command(&format!("take t {format}"));

        let full_disk = File::options().write(true).open("/dev/full").unwrap();
        assert_eq!(take().stdout(full_disk).output().unwrap().status.code(), Some(1), "{format}");

        let (_, closed_pipe) = io::pipe().unwrap();
        assert!(take().stdout(closed_pipe).status().unwrap().success(), "{format}");

        assert_eq!(shell.fields("state"), ["waiting", "waiting"], "{format}");
        assert!(shell.fields("delivery_count").iter().all(Value::is_null), "{format}");
    }

    assert_eq!(shell.succeeds("take t --max 2"), "a\nb\n");
    shell.fails("peek t --all", 3, "there is no message");
}

#[test]
fn an_interrupted_take_removes_only_the_messages_that_it_has_printed() {
    let shell = Shell::start();
    let path = shell.directory.path().join("large");
    fs::write(&path, vec![b'x'; 500_000]).unwrap();
    shell.succeeds("send t small");
    run_command(shell.command("send t").stdin(File::open(&path).unwrap()));

    // The second message does not fit into the pipe, so the command blocks inside it.
    let (mut reader, writer) = io::pipe().unwrap();
    let mut take = shell.command("take t --max 2").stdout(writer).spawn().unwrap();
    reader.read_exact(&mut [0; "small\nx".len()]).unwrap();
    assert_eq!(shell.fields("state"), ["running", "running"]);

    kill_process(Pid::from_child(&take), Signal::TERM).unwrap();
    assert_eq!(take.wait().unwrap().code(), Some(143));
    assert_eq!(shell.fields("id"), [2]);
    assert_eq!(shell.fields("state"), ["waiting"]);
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
fn a_missing_list_of_ids_purges_nothing_and_an_empty_one_selects_nothing() {
    let shell = Shell::start();
    shell.succeeds("send t a b c d");
    run_command(&mut shell.worker("--until-empty", "exit 65"));

    for line in ["topic purge t", "topic purge t --state dead"] {
        shell.fails(line, 2, "add --yes");
    }

    let path = shell.directory.path().join("ids");
    for (line, ids, code, states) in [
        ("purge t --yes", "", 0, &["dead"; 4][..]),
        ("purge t --state dead", "\n", 0, &["dead"; 4]),
        ("redrive t", "", 0, &["dead"; 4]),
        ("purge t", "1\nnull\n", 1, &["dead"; 4]),
        ("redrive t", "2\r\n3\r\n", 0, &["dead", "waiting", "waiting", "dead"]),
        ("purge t --state dead", "1 2", 0, &["waiting", "waiting", "dead"]),
    ] {
        fs::write(&path, ids).unwrap();
        let mut command = shell.command(&format!("topic {line} --ids -"));
        let outcome = run_command(command.stdin(File::open(&path).unwrap()));

        assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
        assert_eq!(shell.fields("state"), states, "{line}");
    }

    assert_eq!(shell.succeeds("topic purge t --yes"), "3\n");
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
