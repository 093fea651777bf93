//! The answer to a likely mistake shows what to type.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use quorate_harness::process::{Process, WAIT_MAX, run_command};

use crate::shell::Shell;

/// Lines that the parser rejects, and a part of the answer to each.
const INVALID: &[(&str, &str)] = &[
    // A command of another tool.
    ("set k v", "'quorate put KEY VALUE'"),
    ("SET k v", "'quorate put KEY VALUE'"),
    ("GET k", "use 'quorate get'"),
    ("delete k", "'quorate del KEY'"),
    ("ls", "--keys-only"),
    ("send-message t m", "'quorate send TOPIC MESSAGE'"),
    ("queue", "'quorate topic'"),
    ("mirror --from a:1", "'etcdctl make-mirror'"),
    ("topic peek t", "'quorate peek TOPIC'"),
    ("topic len t", "'quorate topic list"),
    ("undo", "'quorate revert"),
    ("backup", "'quorate snapshot save"),
    ("restore", "'quorate snapshot restore'"),
    // Another verb, or none.
    ("lease create 60", "use 'quorate lease grant 60'"),
    ("lease renew 1", "use 'quorate lease keep-alive'"),
    ("topic rm t", "use 'quorate topic delete'"),
    ("member delete n1", "use 'quorate member remove'"),
    ("user create ann", "use 'quorate user add'"),
    ("user revoke ann app", "revoke-role"),
    ("snapshot out.db", "commands of 'quorate snapshot': save, status"),
    // A flag for a value that has none.
    ("increment v --by 2", "without --by: 'quorate increment KEY BY'"),
    ("increment v --by=2", "write the value without --by"),
    ("lease grant --ttl 60", "'quorate lease grant TTL'"),
    ("send --topic t m", "write the value without --topic"),
    // A flag of another tool.
    ("get k -o json", "-w json"),
    ("member list --format json", "-w json"),
    ("get k --recursive", "use --prefix"),
    ("put k v --ex 10", "use --ttl"),
    ("take t --visibility-timeout 30", "--ack-within 30s"),
    ("doctor --fix", "options of 'quorate doctor': --skip, "),
    ("put k -x", "use '-- -x'"),
    // An argument too many.
    ("put k two words", "quote a value that has spaces"),
    ("lock l echo hi", "write -- before the program"),
    ("watch k -- ./reload.sh", "use --exec"),
    ("export out.json", "> FILE"),
    ("take t 5", "use --max 5"),
    ("take t --wait 5", "--wait --timeout 5s"),
    ("member add n2 url", "for example: quorate member add n4 --peer-urls "),
    // An argument too few.
    ("snapshot save", "for example: quorate snapshot save backup.snap\n"),
    ("elect e", "for example: quorate elect scheduler host1\n"),
    ("take t --timeout 5s", "for example: quorate take jobs --wait --timeout 30s\n"),
    // An invalid value.
    ("extend t 1 30s", "for example: quorate extend jobs 7 --ack-within 5m\n"),
    ("compact 1h", "use a whole number"),
    ("lease grant 2y", "at most 366 days"),
    ("lease ttl 6514475560911767741", "use 5a681101ea1c08bd"),
    ("put k v --lease 0x5a68", "use 5a68"),
];

/// Lines that fail later, and a part of the answer to each.
const REJECTED: &[(&str, &str)] = &[
    ("put k=v", "quorate put KEY VALUE"),
    ("put {\"a\":1}", "--pairs"),
    ("put --pairs file", "--pairs - < FILE"),
    ("lease grant 9000000001", "at most 9000000000 seconds"),
    ("lease keep-alive abc", "'quorate lease list'"),
    ("watch k echo", "the end of a range"),
    ("send missing m", "'quorate topic list'"),
    ("role add app", "'quorate role get ROLE'"),
    ("role grant-permission app read z a", "the end of a range"),
    ("user add ann:secret", "'quorate user passwd NAME'"),
    ("user revoke-role ann app", "'quorate user get NAME'"),
];

/// Valid lines that rarely do what their author means, and a part of the warning for each.
const SUSPICIOUS: &[(&str, &str)] = &[
    ("get app/*", "--prefix"),
    ("get app/", "--prefix"),
    ("get z a", "the end of a range"),
    ("del app/*", "--prefix"),
    ("del app/ --dry-run", "--prefix"),
    ("put a=1 b=2", "quorate put KEY VALUE"),
    ("put k @file", "< FILE"),
    ("lease ttl abc", "'quorate lease list'"),
    ("events --since 10", "write 10s"),
    ("member list --dial-timeout 60000", "write 60000s"),
    ("role grant-permission app read app/*", "--prefix"),
    ("man put", "quorate put --help"),
];

/// Lines that resemble those of [`SUSPICIOUS`], but are no mistakes.
const INTENDED: &[&str] = &[
    "get missing",
    "get app/ --prefix",
    "get a z",
    "put star* 1",
    "get star*",
    "get star* --count-only",
    "del star*",
    "put YQ== Yg==",
    "put url a=1",
    "put k @ada",
    "events --since 10s",
    "man man",
];

#[test]
fn an_error_shows_what_to_type() {
    let shell = Shell::start();
    shell.succeeds("role add app");
    shell.succeeds("user add ann:secret");

    for (line, advice) in INVALID {
        shell.fails(line, 2, advice);
    }
    for (line, advice) in REJECTED {
        shell.fails(line, 1, advice);
    }

    let mut lock = shell.command("lock l --");
    let outcome = run_command(lock.arg("echo hi"));
    assert!(outcome.code == Some(127) && outcome.stderr.contains("sh -c"), "{outcome:?}");
}

#[test]
fn elect_warns_of_a_value_that_is_written_like_a_program() {
    let shell = Shell::start();

    for (line, has_warning) in [("a -- ./run", true), ("b -- -x", false), ("-- c host", false)] {
        let mut candidate = Process::spawn(&mut shell.command(&format!("elect {line}")));
        candidate.stdout.wait_for("/");
        candidate.kill();
        candidate.wait(WAIT_MAX);

        assert_eq!(candidate.stderr.text().contains("quorate lock"), has_warning, "{line}");
    }
}

#[test]
fn a_misplaced_password_is_not_repeated() {
    let shell = Shell::start();

    for line in ["user add ann hunter2", "user passwd ann hunter2"] {
        let outcome = run_command(&mut shell.command(line));
        assert!(outcome.stderr.contains("prompts for the password"), "{outcome:?}");
        assert!(!outcome.stderr.contains("hunter2"), "{outcome:?}");
    }
}

#[test]
fn a_mistake_that_succeeds_gets_a_warning_except_in_etcdctl() {
    let shell = Shell::start();
    shell.succeeds("role add app");
    fs::write(shell.directory.path().join("file"), "value").unwrap();

    let warnings = |line: &str, program: &str| {
        let outcome = run_command(shell.command(line).arg0(program).stdin(Stdio::null()));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stderr
    };

    for (line, advice) in SUSPICIOUS {
        let text = warnings(line, "quorate");
        assert!(text.starts_with("Warning: ") && text.contains(advice), "{line}: {text}");
        assert_eq!(text.lines().count(), 1, "{line}: {text}");

        if !line.starts_with("man") {
            assert_eq!(warnings(line, "etcdctl"), "", "{line}");
        }
    }
    for line in INTENDED {
        assert_eq!(warnings(line, "quorate"), "", "{line}");
    }
}
