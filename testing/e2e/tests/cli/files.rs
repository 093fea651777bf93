//! The commands that read people's files: `import`, `send --lines`, and all other text.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use quorate_harness::Cluster;
use quorate_harness::process::{Outcome, run_command};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::shell::Shell;

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Returns a text in each way in which people save it.
fn saved_forms(text: &str) -> [(&'static str, Vec<u8>); 6] {
    let windows = format!("{BYTE_ORDER_MARK}{}", text.replace('\n', "\r\n"));
    [
        ("clean", text.into()),
        ("crlf", text.replace('\n', "\r\n").into()),
        ("mark", format!("{BYTE_ORDER_MARK}{text}").into()),
        ("no last newline", text.trim_end().into()),
        ("blank lines", format!("{text}\n \n").into()),
        ("utf-16", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
    ]
}

impl Shell {
    /// Runs a command whose standard input is a file with these bytes.
    fn feed(&self, line: &str, input: impl AsRef<[u8]>) -> Outcome {
        let path = self.directory.path().join("input");
        fs::write(&path, input).unwrap();

        let output = self.command(line).stdin(fs::File::open(path).unwrap()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Outcome {
            code: output.status.code(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }

    #[track_caller]
    fn accepts(&self, line: &str, input: impl AsRef<[u8]>) -> String {
        let outcome = self.feed(line, input);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    /// Returns all keys with their exact values, as an object.
    fn keys(&self) -> Value {
        let pairs: Vec<Value> =
            serde_json::from_str(&self.succeeds("export --with-leased")).unwrap();
        let entry = |pair: Value| (pair["key"].as_str().unwrap().to_owned(), pair["value"].clone());
        Value::Object(pairs.into_iter().map(entry).collect())
    }

    /// Removes the waiting messages of `t`, and returns their lines of JSON.
    fn take_lines(&self) -> Vec<Value> {
        let output = run_command(&mut self.command("take t --max 10000 --lines")).stdout;
        output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn take_texts(&self) -> Vec<Value> {
        self.take_lines().iter().map(|line| line["message"].clone()).collect()
    }

    fn spawn(&self, line: &str) -> Child {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    }
}

#[test]
fn the_way_in_which_a_text_is_saved_makes_no_difference() {
    let shell = Shell::start();
    let object = "{\n\"ключ\": \"値\",\n\"list\": [\n1\n]\n}\n";
    let nested = json!({"ключ": "値", "list": "[\n1\n]"});
    let flat = json!({"ключ": "値", "list": "[1]"});

    for (line, text, expected) in [
        ("import -", object, &nested),
        ("import input", object, &nested),
        ("put --pairs -", object, &nested),
        (
            "import -",
            "[\n{\"key\":\"ключ\",\"value\":\"値\"},\n{\"key\":\"list\",\"value\":\"[1]\"}\n]\n",
            &flat,
        ),
        (
            "import - --lines",
            "{\"key\":\"ключ\",\"value\":\"値\"}\n{\"key\":\"list\",\"value\":[1]}\n",
            &flat,
        ),
        ("repl", "SET ключ 値\nSET list [1]\n", &flat),
        ("txn", "\nput ключ 値\nput list [1]\n", &flat),
    ] {
        for (form, bytes) in saved_forms(text) {
            shell.accepts(line, bytes);
            assert_eq!(&shell.keys(), expected, "{line}: {form}");
            shell.succeeds("del --prefix --yes ");
        }
    }

    for (form, bytes) in saved_forms("один \n二\n") {
        assert_eq!(shell.accepts("send t --lines", &bytes), "Sent 2 messages\n");
        assert_eq!(shell.take_texts(), ["один ", "二"], "{form}");
    }

    let address = r#"{"addresses": [{"ip": "127.0.0.1", "port": 7001, "internal_port": 7002}]}"#;
    for (form, bytes) in saved_forms(address) {
        let path = shell.directory.path().join("cluster.json");
        fs::write(&path, bytes).unwrap();

        let outcome = quorate_harness::process::run(&["config", "check", path.to_str().unwrap()]);
        assert_eq!(outcome.code, Some(0), "{form}: {outcome:?}");
    }
}

#[test]
fn a_value_and_a_message_keep_every_byte() {
    let shell = Shell::start();
    let text = format!("{BYTE_ORDER_MARK}a\r\n\r\n");

    shell.accepts("put k", &text);
    shell.accepts("send t", &text);
    assert_eq!(shell.keys(), json!({"k": text}));
    assert_eq!(shell.take_texts(), [text]);
}

#[test]
fn a_string_that_contains_json_is_imported_only_after_a_choice() {
    let shell = Shell::start();
    let file = r#"{"user": "ada", "python": "3.10"}"#;

    let refused = shell.feed("import -", file);
    let is_explained = ["'python'", "--strings"].iter().all(|text| refused.stderr.contains(text));
    assert!(refused.code == Some(1) && is_explained, "{refused:?}");
    assert_eq!(shell.keys(), json!({}));

    for (form, stored) in [("text", "3.10"), ("json", r#""3.10""#)] {
        shell.accepts(&format!("import - --overwrite --strings {form}"), file);
        assert_eq!(shell.keys(), json!({"user": "ada", "python": stored}));
    }
}

#[test]
fn an_invalid_file_names_its_place_and_changes_nothing() {
    let shell = Shell::start();
    shell.succeeds("put app/old 1");
    let pair = r#"{"key": "app/a", "value": 1}"#;

    for (flags, text, reason) in [
        ("", "{\"app/a\": 1,\n\"app/a\": 2\n}".into(), "the key 'app/a' appears twice at line"),
        ("", "{\"app/a\": 1,\n\"app/b\": }".into(), "not valid JSON (expected value at line 2"),
        ("", "{\"app/a\": 1".into(), "ends too early"),
        ("", Vec::new(), "it is empty"),
        ("", b"{\"app/a\": \"caf\xe9\"}".to_vec(), "save it as UTF-8"),
        ("", "app/a: 1".into(), "shows the formats"),
        ("", format!("{pair}\n").into(), "--lines"),
        ("", "{\"app/a\": 1}\n{\"app/b\": 1}".into(), "--lines"),
        (" --lines", format!("{pair}\n\n{pair}").into(), "line 3: the key 'app/a' appears twice"),
        (" --lines", format!("{pair}\n{{\"key\": \"b\"\n").into(), "line 2: it is empty, or ends"),
        (" --lines", format!("{pair}\n{{\"key\": \"b\"}}").into(), "line 2: the pair needs either"),
        (" --lines", format!("[{pair}]").into(), "omit --lines"),
        ("", "{}".into(), "has no key below 'app/'"),
        ("", r#"{"a": 1}"#.into(), "add --prefix 'app/'"),
    ] {
        let outcome = shell.feed(&format!("import - --prune app/{flags}"), text);
        assert!(
            outcome.code == Some(1) && outcome.stderr.contains(reason),
            "{reason}: {outcome:?}"
        );
    }

    for prefix in ["app", "/", ""] {
        shell.fails(&format!("import input --prune={prefix}"), 2, "such as --prune app/");
    }
    assert_eq!(shell.keys(), json!({"app/old": "1"}));
}

#[test]
fn a_dry_run_lists_what_a_prune_then_does() {
    let shell = Shell::start();
    let old = json!({"app/same": "1", "app/changed": "1", "app/gone": "1", "apple": "1"});
    shell.accepts("import -", r#"{"app/same": 1, "app/changed": 1, "app/gone": 1, "apple": 1}"#);

    let file = r#"{"same": 1, "changed": 2, "new": 3}"#;
    let import = "import - --prefix app/ --prune app/";
    let skipping = shell.accepts(&format!("{import} --dry-run --json"), file);
    assert_eq!(serde_json::from_str::<Value>(&skipping).unwrap()["changes"][0]["action"], "skip");
    assert_eq!(shell.keys(), old);

    // The skipped key may be the successor of one that the file lacks.
    assert_eq!(shell.feed(import, r#"{"changed": 2}"#).code, Some(3));
    assert_eq!(shell.keys(), old);

    shell.succeeds("put app/leased 1 --ttl 1h");
    let listed = "overwrite  app/changed\ncreate     app/new\ndelete     app/gone\n\
                  spare      app/leased\nWould create 1 key, overwrite 1 key, delete 1 key, \
                  spare 1 key with a lease or a recent change\n";
    assert_eq!(shell.accepts(&format!("{import} --overwrite --dry-run"), file), listed);

    let done = shell.accepts(&format!("{import} --overwrite --json"), file);
    assert_eq!(done, "{\"imported\":3,\"skipped\":0,\"deleted\":1,\"spared\":1}\n");
    let new = json!({
        "app/same": "1", "app/changed": "2", "app/new": "3", "app/leased": "1", "apple": "1"
    });
    assert_eq!(shell.keys(), new);
}

#[test]
fn a_prune_reads_a_pipe_only_with_consent() {
    let shell = Shell::start();

    for (flags, code, left) in [
        ("- --prune app/", 2, "app/old"),
        ("/dev/stdin --prune app/", 2, "app/old"),
        ("- --prune app/ --dry-run", 0, "app/old"),
        ("- --prune app/ --yes", 0, "app/new"),
    ] {
        shell.succeeds("put app/old 1");
        let (input, mut output) = std::io::pipe().unwrap();
        output.write_all(br#"{"app/new": 1}"#).unwrap();
        drop(output);

        let outcome = run_command(shell.command(&format!("import {flags}")).stdin(input));
        assert_eq!(outcome.code, Some(code), "{flags}: {outcome:?}");
        assert_eq!(shell.keys(), json!({left: "1"}), "{flags}");
    }
}

#[test]
fn a_prune_refuses_to_double_the_prefix() {
    let shell = Shell::start();

    // The prefix is doubled only if it is not empty, and all keys have it.
    for (file, flags, code, is_reported, expected) in [
        (json!({"a/k": 2}), "--prefix=a/ --prune a/", 1, true, json!({"a/k": "1"})),
        (json!({"a/k": 2}), "--prefix=a/", 0, true, json!({"a/k": "1", "a/a/k": "2"})),
        (json!({"a/k": 2}), "--prefix= --prune a/", 0, false, json!({"a/k": "2"})),
        (
            json!({"a/k": 2, "l": 3}),
            "--prefix=a/ --prune a/",
            0,
            false,
            json!({"a/a/k": "2", "a/l": "3"}),
        ),
    ] {
        shell.succeeds("del a/ --prefix");
        shell.succeeds("put a/k 1");

        let outcome = shell.feed(&format!("import - --overwrite {flags}"), file.to_string());
        assert_eq!(outcome.code, Some(code), "{flags}: {outcome:?}");
        assert_eq!(outcome.stderr.contains("'a/a/'"), is_reported, "{flags}: {outcome:?}");
        assert_eq!(shell.keys(), expected, "{flags}");
    }
}

#[test]
fn a_prune_spares_the_keys_that_change_after_it_began() {
    let shell = Shell::start();
    shell.accepts("import -", r#"{"app/gone": 1, "app/touched": 1}"#);

    // This exceeds the capacity of a pipe, so the command has begun once the write returns.
    let mut import = shell.spawn("import - --prune app/ --yes");
    let mut input = import.stdin.take().unwrap();
    input.write_all(" ".repeat(2 << 20).as_bytes()).unwrap();

    shell.succeeds("put app/touched 2");
    shell.succeeds("put app/created 2");
    input.write_all(br#"{"app/a": 1}"#).unwrap();
    drop(input);

    assert!(import.wait().unwrap().success());
    assert_eq!(shell.keys(), json!({"app/a": "1", "app/created": "2", "app/touched": "2"}));
}

#[test]
fn lines_keep_their_order_within_the_limits_of_a_member() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags = vec!["--max-request-bytes=20000".to_owned()];
    cluster.start_all();
    let shell = Shell { cluster, directory: TempDir::new().unwrap() };
    for _ in 0..2 {
        shell.succeeds("topic create t --if-missing");
    }

    let numbers = Vec::from_iter((0..10_001).map(|number| number.to_string()));
    assert_eq!(shell.accepts("send t --lines --json", numbers.join("\n")), "{\"sent\":10001}\n");
    assert_eq!([shell.take_texts(), shell.take_texts()].concat(), numbers);
}

#[test]
fn a_failed_send_says_from_which_line_to_continue() {
    let shell = Shell::start();

    let input = format!("a\n\nb\n{}\nc\n", "x".repeat(2_000_000));
    let outcome = shell.feed("send t --lines", &input);
    let advice = "Sent 2 messages; to send the rest, repeat the command with --from-line 4; \
                  to leave that line out, use --from-line 5";
    assert!(outcome.code == Some(1) && outcome.stderr.contains(advice), "{outcome:?}");

    shell.accepts("send t --lines --from-line 5", input);
    assert_eq!(shell.take_texts(), ["a", "b", "c"]);

    let outcome = shell.feed("send missing --lines", "a\n");
    assert!(outcome.stderr.contains("topic create") && outcome.stderr.contains("No message was"));
}

#[test]
fn following_the_advice_fills_a_small_topic_with_each_line_once() {
    let shell = Shell::start();
    shell.succeeds("topic update t --max-bytes 500");
    let numbers = Vec::from_iter((1000..1400).map(|number| number.to_string()));

    for (form, input) in saved_forms(&(numbers.join("\n") + "\n")) {
        let mut taken = Vec::new();
        let mut from_line = Some("1".to_owned());
        while let Some(number) = from_line {
            let outcome = shell.feed(&format!("send t --lines --from-line {number}"), &input);
            let advice = outcome.stderr.split_once("--from-line ");
            from_line = advice.map(|(_, number)| number.trim().to_owned());
            taken.extend(shell.take_texts());
        }
        assert_eq!(taken, numbers, "{form}");
    }
}

#[test]
fn a_line_is_sent_before_the_next_one_arrives() {
    let shell = Shell::start();
    let mut send = shell.spawn("send t --lines");
    let mut input = send.stdin.take().unwrap();

    input.write_all(b"first\n\xff\nunfinished").unwrap();
    assert_eq!(shell.succeeds("take t --wait --lines"), "{\"id\":1,\"message\":\"first\"}\n");
    assert_eq!(shell.succeeds("peek t --lines"), "{\"id\":2,\"message_base64\":\"/w==\"}\n");

    drop(input);
    assert!(send.wait().unwrap().success());
}

#[test]
fn a_watch_begins_with_the_current_values_and_has_no_gap() {
    let shell = Shell::start();
    shell.accepts("import -", r#"{"a/1": "old", "a/2": "old", "b": "old"}"#);

    for (selection, initial) in [("a/1", 1), ("--prefix a/", 2), ("a/ b", 2)] {
        // The command for the first value changes that value, before the watch itself exists.
        let put = shell.command("put a/1 new");
        let words = [put.get_program()].into_iter().chain(put.get_args());
        let put = Vec::from_iter(words.map(|word| word.to_str().unwrap())).join(" ");
        let script = format!(
            "echo $QUORATE_WATCH_VALUE; \
             [ $QUORATE_WATCH_KEY=$QUORATE_WATCH_VALUE != a/1=old ] || {put} > /dev/null"
        );

        let mut command = shell.command(&format!("watch {selection} --initial --exec"));
        let mut watch = command.arg(script).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
        let values = Vec::from_iter(lines.take(initial + 1).map(Result::unwrap));
        watch.kill().unwrap();
        watch.wait().unwrap();

        assert_eq!(values, [vec!["old"; initial], vec!["new"]].concat(), "{selection}");
        shell.succeeds("put a/1 old");
    }
}
