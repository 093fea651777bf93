//! Text is stored as it was typed, and never controls a terminal.

use std::fs::{self, File};

use quorate_harness::clients::http::Request;
use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Process, run_command};
use serde_json::{Value, json};

use crate::shell::Shell;

/// The pieces from which the texts are built. Each is special to some parser.
const PIECES: [&str; 24] = [
    "a",
    "7",
    "-",
    "--",
    "-h",
    "'",
    "\"",
    "\\",
    "\\n",
    " ",
    "\t",
    "\n",
    "\u{a0}",
    "ä",
    "😀",
    "{",
    "}",
    "[",
    ")",
    ":",
    "#",
    "$x",
    "\u{1b}",
    r#"{"y": "it's"}"#,
];

/// A way to store text.
#[derive(Clone, Copy, Debug)]
enum Interface {
    PutArgument,
    PutInput,
    TxnPut,
    TxnThen,
    TxnInput,
    Repl,
    ExecuteCommand,
    RestPut,
    Import,
    SendArgument,
    SendInput,
    TxnSend,
    Append,
}

impl Interface {
    const VERBATIM: [Self; 8] = [
        Self::PutArgument,
        Self::PutInput,
        Self::TxnPut,
        Self::RestPut,
        Self::Import,
        Self::SendArgument,
        Self::SendInput,
        Self::TxnSend,
    ];
    const PARSING: [Self; 5] =
        [Self::TxnThen, Self::TxnInput, Self::Repl, Self::ExecuteCommand, Self::Append];

    /// Stores `typed` in the key `k` or the topic `t`. Returns false after an error.
    fn store(self, shell: &Shell, typed: &str) -> bool {
        let run = |line: &str, argument: Option<&str>, input: &str| {
            let path = shell.directory.path().join("input");
            fs::write(&path, input).unwrap();
            let mut command = shell.command(line);
            run_command(command.args(argument).stdin(File::open(path).unwrap())).code == Some(0)
        };
        let execute = |command: String| {
            call(shell, "POST /executeCommand", &json!({"command": command}))["success"] == true
        };

        match self {
            Self::PutArgument => run("put k --", Some(typed), ""),
            Self::PutInput => run("put k", None, typed),
            Self::TxnPut => run("txn --put k", Some(typed), ""),
            Self::TxnThen => run("txn --then", Some(&format!("put -- k {typed}")), ""),
            Self::TxnInput => run("txn", None, &format!("\nput -- k {typed}\n")),
            Self::Repl => run("repl", None, &format!("SET k {typed}\n")),
            Self::ExecuteCommand => execute(format!("SET k {typed}")),
            Self::RestPut => {
                call(shell, "PUT /kv/k?encoding=text", &json!({"value": typed}))["success"] == true
            }
            Self::Import => run(
                "import - --overwrite",
                None,
                &json!([{"key": "k", "value": typed}]).to_string(),
            ),
            Self::SendArgument => run("send t --", Some(typed), ""),
            Self::SendInput => run("send t", None, typed),
            Self::TxnSend => run("txn --if-missing none --send t", Some(typed), ""),
            Self::Append => execute(format!("APPEND t {typed}")),
        }
    }

    /// Removes and returns the stored text, if there is any.
    fn read(self, shell: &Shell) -> Option<String> {
        let text = match self {
            Self::Append => {
                call(shell, "POST /executeCommand", &json!({"command": "POP t"}))["result"].take()
            }
            Self::SendArgument | Self::SendInput | Self::TxnSend => {
                let taken = call(shell, "POST /take?encoding=text", &json!({"topic": "t"}));
                taken["messages"][0]["message"].clone()
            }
            Self::PutArgument
            | Self::PutInput
            | Self::TxnPut
            | Self::TxnThen
            | Self::TxnInput
            | Self::Repl
            | Self::ExecuteCommand
            | Self::RestPut
            | Self::Import => {
                let txn = json!({"then": [{"get": {"key": "k"}}, {"delete": {"key": "k"}}]});
                let found = call(shell, "POST /txn?encoding=text", &txn);
                found["results"][0]["pairs"][0]["value"].clone()
            }
        };

        text.as_str().map(str::to_owned)
    }
}

fn call(shell: &Shell, route: &str, body: &Value) -> Value {
    let (method, path) = route.split_once(' ').unwrap();
    let request = Request::new(method, path).body(body.to_string());
    request.send(shell.cluster.members[0].client_port).unwrap().json()
}

#[test]
fn any_text_comes_back_exactly_or_is_refused() {
    let shell = Shell::start();
    let mut random = fastrand::Rng::with_seed(1);

    let mut texts = Vec::from(["-", "--", "O'Brien", r#"{"a":"b"}"#].map(str::to_owned));
    for _ in 0..16 {
        let length = random.usize(1..5);
        texts.push((0..length).map(|_| PIECES[random.usize(..PIECES.len())]).collect());
    }

    for text in texts {
        for interface in Interface::VERBATIM {
            assert!(interface.store(&shell, &text), "{interface:?}: {text:?}");
            assert_eq!(interface.read(&shell).as_ref(), Some(&text), "{interface:?}");
        }

        let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        for interface in Interface::PARSING {
            assert!(interface.store(&shell, &format!("\"{escaped}\"")), "{interface:?}: {text:?}");
            assert_eq!(interface.read(&shell).as_ref(), Some(&text), "{interface:?}");

            // A leading quote and the whitespace around an argument are syntax, and so is a line.
            let bare = text.trim_ascii();
            if bare.starts_with(['\'', '"']) || bare.contains('\n') {
                continue;
            }
            let expected = interface.store(&shell, bare).then_some(bare);
            assert_eq!(interface.read(&shell).as_deref(), expected, "{interface:?}");
        }
    }
}

#[test]
fn the_operations_of_a_transaction_run_in_the_order_of_their_flags() {
    let shell = Shell::start();
    let mut txn = shell.command("txn");
    txn.args(["--then", "get k", "--put", "k", "v", "--then", "get k"]);
    assert_eq!(run_command(&mut txn).stdout, "SUCCESS\n\n\nOK\n\nk\nv\n");
}

#[test]
#[ignore = "needs util-linux's script"]
fn only_a_terminal_gets_control_characters_escaped() {
    let shell = Shell::start();
    let text = "\u{1b}[2Jx";
    shell.succeeds(&format!("put {text} {text}"));
    shell.succeeds(&format!("put e/1 {text} --ttl 1h"));
    shell.succeeds(&format!("send t {text} {text}"));
    let leader = Process::spawn(&mut shell.command(&format!("elect l {text}")));
    leader.stdout.wait_for(text);
    assert_eq!(shell.succeeds("get e/1 --print-value-only"), format!("{text}\n"));

    for line in [
        "get '' --prefix --keys-only",
        "get e/1 --print-value-only",
        "txn --then 'get e/1'",
        "watch e/1 --rev 1",
        "elect l --listen",
        "peek t",
        "take t",
        "take t --raw",
        "del e/1 --prev-kv",
    ] {
        let screen = Screen::start(&[&shell.line(line)], 120, 40);
        screen.wait_for(line, |shown| shown.contains(r"\u{1b}[2Jx"));
    }
}
