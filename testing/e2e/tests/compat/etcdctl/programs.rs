//! The commands that `watch` and `lock` run, with etcdctl and with quorate under its name.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_harness::Cluster;
use quorate_harness::process::run_command;
use quorate_harness::programs::{program, require_etcdctl};

use super::ctl::Ctl;

/// Prints etcdctl's variables and its own input. It ends the watch by failing at a deletion.
const ON_EVENT: &str = r#"printf '%s\n' "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"
    cat
    [ "$ETCD_WATCH_EVENT_TYPE" = '"PUT"' ]"#;

#[test]
fn quorate_runs_a_command_as_etcdctl_does() {
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("etcdctl");
    symlink(program(), &link).unwrap();

    run_commands(&link);
}

#[test]
#[ignore = "needs etcdctl"]
fn the_expected_commands_hold_for_etcdctl() {
    run_commands(&require_etcdctl());
}

fn run_commands(etcdctl: &Path) {
    let cluster = Cluster::start(1);
    let ctl = Ctl::new(etcdctl, &[cluster.members[0].client_url()]);

    // No command may receive this input.
    let input = tempfile::NamedTempFile::new().unwrap();
    fs::write(&input, "input\n").unwrap();

    watches(&ctl, input.path());
    locks(&ctl, input.path());
}

fn watches(ctl: &Ctl, input: &Path) {
    ctl.stdout(&["put", "b", "-"]);
    ctl.stdout(&["put", "b", "\"ä\"\t\u{a0}"]);
    ctl.stdout(&["del", "b"]);

    for (keys, variables) in [
        (&["b"][..], &[][..]),
        (&["a", "c"], &[]),
        (&["", "--prefix"], &[]),
        (&[], &[("ETCDCTL_WATCH_KEY", "a"), ("ETCDCTL_WATCH_RANGE_END", "c")]),
    ] {
        let mut watch = ctl.command(&["watch", "--rev=1"]);
        watch.args(keys).args(["--", "sh", "-c", ON_EVENT]).envs(variables.iter().copied());
        let outcome = run_command(watch.stdin(File::open(input).unwrap()));

        // etcdctl may print several events before it runs their commands.
        let (variables, events): (Vec<_>, Vec<_>) =
            outcome.stdout.lines().partition(|line| line.contains(r#" "b" "#));
        let expected = [r#""PUT" "b" "-""#, r#""PUT" "b" "\"ä\"\t\u00a0""#, r#""DELETE" "b" """#];
        assert_eq!(variables, expected, "{keys:?}: {outcome:?}");
        assert_eq!(events.join("|"), "PUT|b|-|PUT|b|\"ä\"\t\u{a0}|DELETE|b|");
        assert_eq!(outcome.code, Some(1));
    }

    for line in [&["watch", "b", "--"][..], &["watch", "--", "true"]] {
        ctl.fails(line);
    }
}

fn locks(ctl: &Ctl, input: &Path) {
    assert_eq!(ctl.stdout(&["lock", "l", "echo", "hi"]), "hi\n");
    assert_eq!(ctl.stdout(&["lock", "l", "echo", "hi", "--ttl", "60"]), "hi\n");
    assert_eq!(ctl.stdout(&["lock", "l", "echo", "hi", "--", "--ttl"]), "hi --ttl\n");
    ctl.fails(&["lock", "l", "echo", "-x"]);

    let script = "cat; echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 7";
    let mut lock = ctl.command(&["lock", "l", "--", "sh", "-c", script]);
    let outcome = run_command(lock.stdin(File::open(input).unwrap()));
    assert_eq!(outcome.code, Some(7), "{outcome:?}");

    let (key, revision) = outcome.stdout.trim_end().split_once(' ').unwrap();
    let held = ctl.stdout(&["get", "l/", "--prefix", "--keys-only", "--rev", revision]);
    assert_eq!(held.trim_end(), key);
}
