//! The output and the exit codes of the commands.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use quorate_harness::process::{Process, WAIT_MAX, run_command};
use quorate_harness::programs::{program, require_success};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{Fixture, assert_exit};

#[tokio::test]
async fn watch_txn_and_lease_report_results_and_errors() {
    let fixture = Fixture::start(1).await;
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let txn = "txn --if 'create(a) = 0' --then 'put a 1' --then 'del b' --else 'get a'";
    assert_eq!(fixture.output(txn), "SUCCESS\n\nOK\n\n0\n");
    assert_eq!(fixture.output(txn), "FAILURE\n\na\n1\n");
    let failed = json(fixture.exits_with(3, &format!("{txn} --check -w json")).stdout);
    assert_eq!(failed["responses"][0]["Response"]["response_range"]["count"], 1);
    assert!(fixture.exits_with(1, "txn").stderr.contains("the transaction is empty"));

    let id = fixture.grant(600);
    fixture.output(&format!("put --pairs '{{\"a\": 2, \"b\": 3}}' --lease {id}"));
    assert_eq!(fixture.output("lease list"), format!("found 1 leases\n{id}\n"));
    assert!(fixture.output(&format!("lease ttl {id} --keys")).ends_with("keys([a b])\n"));
    assert_eq!(json(fixture.output(&format!("lease keep-alive --once {id} -w json")))["TTL"], 600);
    assert_eq!(fixture.output(&format!("lease revoke {id}")), format!("lease {id} revoked\n"));
    assert!(fixture.output(&format!("lease timetolive {id}")).ends_with("already expired\n"));
    let rejected = fixture.exits_with(1, &format!("put a 1 --lease {id}"));
    assert!(rejected.stderr.contains("'quorate lease grant'"), "{rejected:?}");

    let watch = fixture.spawn("watch '' --prefix --rev 4 --prev-kv -w json");
    let deletion = &json(watch.stdout.wait_for("\n"))["Events"][1];
    assert_eq!(deletion["type"], 1);
    assert_eq!(deletion["prev_kv"]["value"], "Mw==");
    let failed =
        fixture.exits_with(1, "watch a --rev 1 --exec '[ $QUORATE_WATCH_EVENT_TYPE = PUT ]'");
    assert!(failed.stderr.ends_with("resume with --rev 4\n"), "{failed:?}");
    fixture.output("compact 3");
    let compacted = fixture.exits_with(1, "watch a --rev 2");
    assert!(compacted.stderr.contains("the history begins at revision 3"), "{compacted:?}");
}

#[tokio::test]
async fn lock_leaves_no_key_and_no_process_behind() {
    let fixture = Fixture::start(1).await;
    let mut holder = fixture.spawn("lock l");
    holder.stdout.wait_for("l/");
    let value = format!("\nprocess {} on ", holder.id());
    assert!(fixture.output("get l/ --prefix").contains(&value));
    assert_eq!(fixture.exits_with(124, "lock l --no-wait -- echo ran").stdout, "");
    assert_eq!(fixture.exits_with(124, "lock l --timeout 50ms -- echo ran").stdout, "");
    assert_eq!(fixture.count("l/").await, 1);
    let mut waiter = fixture.spawn("lock l -- true");
    fixture.wait_for_count("l/", 2).await;
    waiter.signal(Signal::TERM);
    assert_exit(&mut waiter, 143);
    holder.signal(Signal::TERM);
    assert_exit(&mut holder, 0);
    fixture.exits_with(127, "lock l --no-wait -- /no/such/program");
    fixture.exits_with(126, "lock l --no-wait -- /dev/null");
    fixture.exits_with(137, "lock l --no-wait -- sh -c 'kill -9 $$'");
    assert_eq!(fixture.output("lease list"), "found 0 leases\n");

    // The first `sleep` is an orphan.
    let script = "trap \"\" TERM; (sleep 100 &); echo $QUORATE_LOCK_KEY; sleep 100";
    let mut holder = fixture.spawn(&format!("lock l --ttl 1h -- sh -c '{script}'"));
    fixture.output(&format!("del {}", holder.stdout.wait_for("l/")));
    assert_exit(&mut holder, 125);
    holder.stderr.wait_for("the command was stopped");
}

#[tokio::test]
async fn signals_do_not_separate_a_command_from_its_lock() {
    let fixture = Fixture::start(1).await;
    // The child of a killed shell cannot acquire the lock, because it is still held.
    let script = "(kill $$; \"$0\" lock a --timeout 300ms -- true; echo $?) & wait";
    let outcome = fixture.exits_with(143, &format!("lock a -- sh -c '{script}' '{}'", program()));
    assert_eq!(outcome.stdout, "124\n");
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_killed_lock_ends_all_that_its_command_has_started() {
    let fixture = Fixture::start(1).await;

    for (name, script) in [
        ("command", "echo started; exec sleep 100"),
        ("child", "sleep 100 & echo started; wait"),
        ("orphan", "(sleep 100 &); echo started; sleep 100"),
        ("session", "setsid sh -c \"echo started; sleep 100\" & wait"),
        ("survivor", "(trap \"\" TERM; kill $$; echo started; sleep 100) & wait"),
    ] {
        let mut holder = fixture.spawn(&format!("lock {name} -- sh -c '{script}'"));
        holder.stdout.wait_for("started");
        holder.kill();

        // The output remains open until each process has ended.
        holder.wait(WAIT_MAX);
    }

    // Without its launcher, the command itself still ends.
    fixture.exits_with(137, "lock launcher -- sh -c 'kill -9 $PPID; exec sleep 100'");

    // A process that outlives a successful command does not keep the lock.
    let daemon = fixture.output("lock daemon -- sh -c 'sleep 100 >/dev/null 2>&1 & echo $!'");
    let daemon = Pid::from_raw(daemon.trim().parse().unwrap()).unwrap();
    kill_process(daemon, Signal::KILL).unwrap();
}

#[tokio::test]
async fn a_key_without_a_lease_is_no_holder_except_for_etcdctl() {
    let fixture = Fixture::start(1).await;
    fixture.output("put l/config 1");

    for line in ["lock l -- true", "lock l --no-wait -- true", "elect l me", "elect l --listen"] {
        let error = fixture.exits_with(1, line).stderr;
        assert!(error.contains("the key 'l/config' blocks"), "{line}: {error}");
        assert_eq!(fixture.count("l/").await, 1, "{line}");
    }

    let mut waiter = Process::spawn(fixture.command("lock l -- true").arg0("etcdctl"));
    fixture.wait_for_count("l/", 2).await;
    fixture.exits_with(1, "lock l -- true");
    fixture.output("del l/config");
    assert_exit(&mut waiter, 0);

    // A key that follows the holder's blocks the next contender.
    let holder = fixture.spawn("lock l");
    holder.stdout.wait_for("l/");
    fixture.output("put l/config 1");
    fixture.exits_with(1, "lock l -- true");
}

#[tokio::test]
async fn etcdctls_revision_includes_the_writes_of_the_previous_holder() {
    let fixture = Fixture::start(1).await;
    let mut holder = fixture.spawn("lock l");
    holder.stdout.wait_for("l/");

    let script = "\"$0\" get k --print-value-only --rev $ETCD_LOCK_REV";
    let mut waiter = fixture.command(&format!("lock l -- sh -c '{script}' '{}'", program()));
    let mut waiter = Process::spawn(waiter.arg0("etcdctl"));
    fixture.wait_for_count("l/", 2).await;
    fixture.output("put k written");
    holder.signal(Signal::TERM);

    assert_exit(&mut waiter, 0);
    assert_eq!(waiter.stdout.text(), "written\n");
}

#[tokio::test]
async fn lock_takes_no_option_from_its_command_in_silence() {
    let fixture = Fixture::start(1).await;

    for (line, stdout, taken) in [
        ("lock l echo hi --no-wait", "hi\n", Some("--no-wait")),
        ("lock l echo -w json hi", "hi\n", Some("-w")),
        ("lock l echo hi --log-level=error", "hi\n", Some("--log-level")),
        ("lock l echo -- --ttl", "--ttl\n", None),
        ("--log-level error lock --ttl 60 l --no-wait echo hi", "hi\n", None),
        ("--endpoints a:1 --log-level error --hex lock l -- echo --ttl", "--ttl\n", None),
    ] {
        let line = line.replace("a:1", &fixture.endpoints[0]);
        let outcome = run_command(fixture.command(&line).arg0("etcdctl"));

        assert_eq!(outcome.stdout, stdout, "{line}: {outcome:?}");
        assert_eq!(outcome.stderr.split(' ').nth(1), taken, "{line}: {outcome:?}");
    }
}

#[tokio::test]
#[ignore = "needs GNU env and util-linux's script"]
async fn signals_from_a_terminal_reach_the_command_of_a_lock() {
    // If the tests run as a background job, they inherit an ignored SIGINT.
    let script = || {
        let mut command = Command::new("env");
        command.args(["--default-signal", "script"]);
        command
    };
    let need = "GNU env and util-linux's script; install the packages coreutils and bsdutils";
    require_success(script().arg("--version"), need);
    let fixture = Fixture::start(1).await;

    // `script` provides a terminal, `set -m` enables Ctrl-Z, and `timeout` has its own group.
    // The second shell exits at once, and so leaves its children to the lock.
    let child = r#"timeout 100 sh -c "echo resumed; exec sleep 100""#;
    for (job, code) in [
        (format!("echo started; read line; {child}; :"), 130),
        (format!(r#"trap "exit 7" INT; echo started; read line; {child} & wait"#), 7),
    ] {
        let line = format!("set -m; '{}' lock c -- sh -c '{job}'; exit $?", program());
        let (input, mut keyboard) = io::pipe().unwrap();
        let mut command = script();
        command.args(["-qec", &line, "/dev/null"]).env("SHELL", "/bin/sh").stdin(input);
        let mut terminal = Process::spawn(command.env("QUORATE_ENDPOINTS", &fixture.endpoints[0]));
        terminal.stdout.wait_for("started");
        keyboard.write_all(b"\x1a\n").unwrap();
        terminal.stdout.wait_for("resumed");
        keyboard.write_all(b"\x03").unwrap();
        assert_exit(&mut terminal, code);
        assert_eq!(fixture.count("c/").await, 0);
    }
}
