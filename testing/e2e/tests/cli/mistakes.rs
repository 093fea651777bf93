//! A command destroys only what it names, and a mistake fails.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use quorate_harness::process::run_command;
use serde_json::json;

use crate::shell::Shell;

/// Sets the keys `a`, `b` and `c`.
const FILL: &str = "txn --put a 1 --put b 1 --put c 1";

#[test]
fn a_deletion_of_unnamed_keys_needs_its_flag_except_in_etcdctl() {
    let shell = Shell::start();
    let count = || shell.succeeds("get a --from-key --count-only");

    for (words, flag, left) in [
        (&["del", "a", "c"][..], "--range", "1\n"),
        (&["del", "", "--prefix"], "--yes", "0\n"),
        (&["del", "", "--from-key"], "--yes", "0\n"),
        (&["txn", "--then", "del a c"], "--range", "1\n"),
        (&["txn", "--then", "del '' --prefix"], "--yes", "0\n"),
        (&["txn", "--if", "create(a) = 0", "--else", "del a c"], "--range", "1\n"),
    ] {
        let command = |words: &[&str]| {
            let mut command = shell.command(words[0]);
            command.args(&words[1..]);
            command
        };

        shell.succeeds(FILL);
        let refused = run_command(&mut command(words));
        assert!(refused.code == Some(2) && refused.stderr.contains(flag), "{refused:?}");
        assert_eq!(count(), "3\n", "{words:?}");

        assert_eq!(run_command(command(words).arg0("/bin/etcdctl")).code, Some(0), "{words:?}");
        assert_eq!(count(), left, "{words:?}");

        // In a transaction, the flag is a part of the operation.
        let (last, others) = words.split_last().unwrap();
        let operation = format!("{last} {flag}");
        let ending = if words[0] == "txn" { vec![&*operation] } else { vec![*last, flag] };
        shell.succeeds(FILL);
        assert_eq!(run_command(command(others).args(ending)).code, Some(0), "{words:?}");
        assert_eq!(count(), left, "{words:?}");
    }
}

#[test]
fn a_dash_is_standard_input_unless_it_is_escaped_or_in_etcdctl() {
    let shell = Shell::start();
    let path = shell.directory.path().join("input");
    fs::write(&path, "input").unwrap();

    for (program, line, stored) in [
        ("quorate", "put k -", "input\n"),
        ("quorate", "put k -- -", "-\n"),
        ("quorate", "put k - --ttl 1h", "input\n"),
        ("etcdctl", "put k -", "-\n"),
    ] {
        run_command(shell.command(line).arg0(program).stdin(File::open(&path).unwrap()));
        assert_eq!(shell.succeeds("get k --print-value-only"), stored, "{program} {line}");
    }
}

#[test]
fn a_mistake_fails_and_changes_nothing() {
    let shell = Shell::start();
    shell.succeeds("role add app");
    shell.succeeds("send t job");
    let bare_ack = format!("txn --ack t {}", shell.take());

    // Two spaces stand for an unset variable in quotes.
    for (line, code, reason) in [
        ("put k -", 1, "quorate put KEY -- -"),
        ("send t", 1, "standard input is empty"),
        ("send t -", 1, "standard input is empty"),
        ("send t a -", 2, "must be the only message"),
        (&bare_ack, 2, "not read from standard input"),
        ("role grant-permission app read  --prefix", 2, "add --yes"),
        ("role grant-permission app read --topic  --prefix", 2, "add --yes"),
        ("dev --members 1 --client-ports 0", 2, "--client-ports"),
    ] {
        shell.fails(line, code, reason);
    }

    assert_eq!(shell.fields("id"), [1]);
    assert_eq!(shell.json("role get app").get("perm"), None);
}

#[test]
fn an_overwrite_changes_only_the_keys_that_differ() {
    let shell = Shell::start();
    shell.succeeds("txn --put a/equal 1 --put a/other 2");
    shell.succeeds("put a/expiring 1 --ttl 1h");

    // The large value leaves no space for a condition that repeats it.
    let pair = |key: &str, value: &str| json!({"key": format!("a/{key}"), "value": value});
    let large = "x".repeat(1_000_000);
    let values =
        [("empty", ""), ("equal", "1"), ("expiring", "1"), ("large", &large), ("other", "1")];
    let pairs = values.map(|(key, value)| pair(key, value));
    fs::write(shell.directory.path().join("file"), json!(pairs).to_string()).unwrap();

    let versions = |user: &str| {
        shell.succeeds(&format!("import file --overwrite --user {user}:secret"));
        let found = shell.json("get a/ --prefix --keys-only --user root:secret");
        Vec::from_iter(found["kvs"].as_array().unwrap().iter().map(|kv| kv["version"].clone()))
    };
    for line in [
        "user add root:secret",
        "user add writer:secret",
        "role add writer",
        "role grant-permission writer write a/ --prefix",
        "user grant-role writer writer",
        "auth enable",
    ] {
        shell.succeeds(line);
    }

    shell.fails("import file --user root:secret", 3, "skipped  a/expiring\nskipped  a/other\n");
    assert_eq!(versions("root"), [1, 1, 2, 1, 2]);
    assert_eq!(versions("root"), [1, 1, 2, 1, 2]);

    // This user cannot compare the keys, but may still replace them.
    assert_eq!(versions("writer"), [2, 2, 3, 2, 3]);
}

#[test]
fn an_endless_input_is_refused_while_it_is_read() {
    let shell = Shell::start();

    for (line, reason) in [
        ("put k", "limit of 15728640 bytes"),
        ("put --pairs -", "limit of 15728640 bytes"),
        ("txn", "limit of 15728640 bytes"),
        ("repl", "limit of 15728640 bytes"),
        ("user add ann --interactive=false", "limit of 15728640 bytes"),
        ("send t", "limit of 1000000 bytes"),
        ("import -", "expected value at line 1 column 1"),
        ("import /dev/zero", "expected value at line 1 column 1"),
        ("config check /dev/zero", "limit of 16777216 bytes"),
    ] {
        let outcome = run_command(shell.command(line).stdin(File::open("/dev/zero").unwrap()));
        assert!(outcome.code == Some(1) && outcome.stderr.contains(reason), "{line}: {outcome:?}");
    }
}

#[test]
fn an_import_checks_all_parts_of_a_pipe_before_it_writes_one() {
    let shell = Shell::start();

    // These values make the import write in two parts.
    let value = "x".repeat(900_000);
    for (keys, code, count) in [("fedcbaf", 1, "0\n"), ("fedcba", 0, "6\n")] {
        let pairs = Vec::from_iter(keys.chars().map(|key| json!({"key": key, "value": value})));
        let mut import = shell.command("import -").stdin(Stdio::piped()).spawn().unwrap();
        import.stdin.take().unwrap().write_all(json!(pairs).to_string().as_bytes()).unwrap();

        assert_eq!(import.wait().unwrap().code(), Some(code), "{keys}");
        assert_eq!(shell.succeeds("get a --from-key --count-only"), count, "{keys}");
    }
}
