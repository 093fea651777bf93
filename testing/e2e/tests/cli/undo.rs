//! Seeing the history, undoing a mistake, and moving keys as JSON.

use std::fs;

use quorate_client::{
    Client, DeleteOptions, LeaseOptions, Operation, PutOptions, RangeOptions, Txn,
};
use quorate_harness::Cluster;
use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Outcome, WAIT_MAX, quorate, run, run_command};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// A single member, and a client for it.
struct Store {
    cluster: Cluster,
    runtime: Runtime,
    client: Client,
}

impl Store {
    fn start(flags: &[&str]) -> Self {
        let mut cluster = Cluster::new(1);
        let runtime = Runtime::new().unwrap();
        cluster.members[0].flags = flags.iter().map(ToString::to_string).collect();
        cluster.start_all();
        let client = runtime.block_on(async { cluster.members[0].client(WAIT_MAX) });
        Self { cluster, runtime, client }
    }

    fn line(&self, line: &str) -> String {
        format!("--endpoints {} --command-timeout 1m {line}", self.cluster.members[0].client_url())
    }

    fn run(&self, line: &str) -> Outcome {
        run(&Vec::from_iter(self.line(line).split(' ')))
    }

    fn succeeds(&self, line: &str) -> String {
        let outcome = self.run(line);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    fn fails(&self, line: &str, code: i32, reason: &str) {
        let outcome = self.run(line);
        assert!(outcome.code == Some(code) && outcome.stderr.contains(reason), "{outcome:?}");
    }

    /// Starts a command on a terminal, and waits for its question.
    fn ask(&self, line: &str, question: &str) -> Screen {
        let screen = Screen::start(&[&self.line(line)], 120, 40);
        screen.wait_for("the question", |text| text.contains(question));
        screen
    }

    /// Sets all pairs at one revision, and returns it.
    fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(K, V)], lease: i64) -> i64 {
        let put = |(key, value): &(K, V)| {
            let options = PutOptions::new().lease(lease);
            Operation::put(key.as_ref().to_vec(), value.as_ref().to_vec(), options)
        };
        let txn = self.client.txn(Txn::new().and_then(pairs.iter().map(put)));
        self.runtime.block_on(txn).unwrap().header.unwrap().revision
    }

    /// Returns each key with its value and its lease.
    fn all(&self) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
        let found = self.runtime.block_on(self.client.get("", RangeOptions::new().prefix()));
        found
            .unwrap()
            .kvs
            .into_iter()
            .map(|kv| (kv.key.into(), kv.value.into(), kv.lease))
            .collect()
    }

    fn lease(&self) -> i64 {
        self.runtime.block_on(self.client.lease_grant(600, LeaseOptions::new())).unwrap().id
    }
}

#[test]
fn the_history_has_deletions_and_survives_a_compaction() {
    let store = Store::start(&[]);
    assert_eq!(store.succeeds("history k"), "");
    store.put(&[("k", "one\ntwo")], 0);
    store.put(&[("k2", "other")], 0);
    store.succeeds("del k");
    store.put(&[("k", b"\xff")], 0);
    store.succeeds("del k");
    store.put(&[("k2", "later")], 0);
    let all = "2 T PUT one\\ntwo\n4 T DELETE\n5 T PUT \u{fffd}\n6 T DELETE\n";
    let history = |key: &str| {
        let without_time =
            |line: &str| line.replacen(line.split(' ').nth(1).unwrap(), "T", 1) + "\n";
        String::from_iter(store.succeeds(&format!("history {key}")).lines().map(without_time))
    };
    assert_eq!(history("k"), all);
    let mut json: Value = serde_json::from_str(&store.succeeds("history k -w json")).unwrap();
    assert!(json[2].as_object_mut().unwrap().remove("time").is_some());
    assert_eq!(json[2], json!({"revision": 5, "type": "PUT", "value_base64": "/w=="}));
    store.succeeds("compact 3");
    assert_eq!(history("k"), all, "the version at revision 3 is retained");
    for _ in 0..2 {
        assert_eq!(store.succeeds("compact --all"), "compacted revision 7\n");
    }
    store.fails("history k", 0, "before revision 7 is compacted");
    assert_eq!([history("k"), history("k2")], ["", "7 T PUT later\n"]);
}

#[test]
fn the_time_of_a_mistake_selects_the_state_before_it_even_after_a_restart() {
    let mut store = Store::start(&[]);
    let second = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    store.put(&[("k", "good")], 0);
    let written = second();
    let next = async || (written < second()).then_some(());
    store.runtime.block_on(quorate_harness::wait_for("the next second", next));
    store.put(&[("k", "bad")], 0);
    let history = store.succeeds("history k");
    let time = history.lines().last().unwrap().split(' ').nth(1).unwrap();
    store.cluster.members[0].stop();
    store.cluster.start_all();
    assert_eq!(store.succeeds(&format!("get k --at {time}")), "k\ngood\n");

    let written_at = history.split(' ').nth(1).unwrap();
    for command in ["get k", "revert k --dry-run"] {
        let outcome = store.run(&format!("{command} --at {time} -w json"));
        assert_eq!(outcome.stderr, format!("That time selects revision 2 ({written_at}).\n"));
        let json: Value = serde_json::from_str(&outcome.stdout).unwrap();
        assert_eq!(json["point"], json!({"revision": 2, "time": written_at}));
    }

    store.fails("get k --at 2020-01-01T00:00:00Z", 1, "the cluster had no write before");
    store.fails("revert k --at 2020-01-01T00:00:00Z --yes", 1, "the cluster had no write before");
    store.succeeds(&format!("revert k --to {time} --yes"));
    assert_eq!(store.succeeds("get k"), "k\ngood\n");
    store.succeeds("compact 4");
    store.fails(&format!("get k --at {time}"), 1, "the history does not reach back to");
}

#[test]
fn a_revert_shows_its_changes_and_makes_only_those() {
    let store = Store::start(&[]);
    let alive = store.lease();
    let ended = store.lease();
    store.put(&[("a/alive", "1")], alive);
    store.put(&[("a/deleted", "1"), ("a/changed", "1"), ("a/same", "1"), ("b", "1")], 0);
    let mut before = store.all();
    let to = store.put(&[("a/ended", "1")], ended);
    store.runtime.block_on(store.client.lease_revoke(ended)).unwrap();
    store.succeeds("del a/alive");
    store.succeeds("del a/deleted");
    store.put(&[("a/changed", "2"), ("a/new", "2"), ("a/same", "1"), ("b", "2")], 0);
    let after = store.all();
    let revert = format!("revert --prefix a/ --to {to}");
    store.fails(&format!("{revert} --dry-run"), 0, "ignore     a/alive\nignore     a/ended\n");
    let revert = format!("{revert} --with-leased");

    assert_eq!(
        store.succeeds(&format!("{revert} --dry-run")),
        "restore    a/alive\noverwrite  a/changed\nrestore    a/deleted\ndelete     a/new\nWould \
         restore 2 keys, overwrite 1 key that changed later, delete 1 key created later\n"
    );
    store.fails(&revert, 1, "add --yes");
    store.fails("revert a/same --to 99 --yes", 1, "future revision");
    assert_eq!(store.all(), after);

    assert_eq!(store.succeeds(&format!("{revert} --yes --only-deleted")), "Reverted 2 keys\n");
    let reverted = store.run(&format!("{revert} --yes"));
    assert_eq!(reverted.stdout, "Reverted 2 keys\n");
    assert!(reverted.stderr.contains("Ignoring 1 key whose old lease has ended"), "{reverted:?}");
    before.last_mut().unwrap().1 = "2".into();
    assert_eq!(store.all(), before);
    assert_eq!(store.succeeds(&format!("{revert} --yes")), "Nothing to revert\n");
    assert_eq!(store.succeeds(&format!("revert b --to {to} --yes")), "Reverted 1 key\n");
}

#[test]
#[ignore = "needs util-linux's script"]
fn a_revert_skips_what_changes_after_its_question() {
    let store = Store::start(&[]);
    let lease = store.lease();
    store.put(&[("leased", "1")], lease);
    let to = store.put(&[("changed", "1"), ("equal", "1"), ("free", "1"), ("recreated", "1")], 0);
    store.succeeds("del --from-key a");
    store.put(&[("changed", "2"), ("new", "2")], 0);
    let mut screen = store.ask(&format!("revert --prefix '' --with-leased --to {to}"), "Continue?");
    store.put(&[("changed", "3"), ("equal", "1"), ("new", "3"), ("recreated", "3")], 0);
    store.runtime.block_on(store.client.lease_revoke(lease)).unwrap();
    screen.press("y\n");
    screen.wait_for("the conflicts", |text| text.contains("skipped 4 keys"));
    assert_eq!(screen.end().code(), Some(3));
    let values = Vec::from_iter(store.all().into_iter().flat_map(|(_, value, _)| value));
    assert_eq!(values, b"31133");
}

#[test]
fn many_keys_return_from_a_piped_backup_despite_low_limits() {
    let store = Store::start(&["--max-txn-ops=40", "--max-request-bytes=200000"]);
    for batch in 0..60 {
        let pair =
            |number: usize| (format!("a/{batch}/{number}"), vec![batch; 1 + number % 2 * 40]);
        store.put(&Vec::from_iter((0..40).map(pair)), 0);
    }
    (0..4).for_each(|number| _ = store.put(&[(format!("a/{number}"), vec![7; 150_000])], 0));
    let before = store.all();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let mut save = quorate(&Vec::from_iter(store.line("snapshot save -").split(' ')));
    let saved = save.current_dir(&directory).output().unwrap();
    assert!(saved.status.success() && fs::read_dir(&directory).unwrap().count() == 0, "{saved:?}");
    fs::write(&file, saved.stdout).unwrap();

    let deleted = store.client.delete("a/", DeleteOptions::new().prefix());
    let revision = store.runtime.block_on(deleted).unwrap().header.unwrap().revision;
    store.succeeds(&format!("compact {revision}"));
    store.fails(&format!("revert --prefix a/ --to {} --yes", revision - 1), 1, "with --from");
    let revert = format!("revert --prefix a/ --yes --from {}", file.display());
    store.fails(&format!("{revert} --to {revision}"), 1, "it has the revisions 1 to 65");
    assert_eq!(store.succeeds(&revert), "Reverted 2404 keys\n");
    assert!(store.all() == before);
}

#[test]
fn a_revert_restores_the_largest_value_that_a_put_accepts() {
    let store = Store::start(&["--max-request-bytes=10000"]);
    let accepts = |bytes: &usize| {
        let put = store.client.put("app/big", vec![b'v'; *bytes], PutOptions::new());
        store.runtime.block_on(put).is_ok()
    };
    assert!(!accepts(&10_000));
    (0..10_000).rev().find(accepts).unwrap();
    let good = store.put(&[("app/small", "1")], 0);
    let before = store.all();

    store.succeeds("del --prefix app/");
    store.succeeds(&format!("revert --prefix app/ --to {good} --yes"));
    assert_eq!(store.all(), before);
}

#[test]
fn a_revert_saves_the_history_that_its_writes_compact() {
    let store = Store::start(&["--quota-backend-bytes=8000000"]);

    // The keys stay below three quarters of the quota. More history could be compacted right after
    // the deletes, if the member has not checked its usage while the keys existed.
    let mut good = 0;
    for number in 0..29 {
        let value = vec![b'v'; 100_000];
        good = store.put(&[(format!("a/{number}"), &value), (format!("b/{number}"), &value)], 0);
    }
    let before = store.all();
    store.succeeds("del --prefix a/");
    store.succeeds("del --prefix b/");

    let revert = format!("revert --to {good} --yes --prefix");
    store.fails(&format!("{revert} a/ --backup /missing/file"), 1, "nothing was changed");
    assert_eq!(store.all(), []);

    let directory = tempfile::tempdir().unwrap();
    let line = store.line(&format!("{revert} a/"));
    let outcome = run_command(quorate(&Vec::from_iter(line.split(' '))).current_dir(&directory));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");

    // The quota cannot hold both the history and the restored keys.
    let old_read = format!("get b/0 --rev {good} --keys-only");
    let is_compacted = async || store.run(&old_read).stderr.contains("compacted").then_some(());
    store.runtime.block_on(quorate_harness::wait_for("the compaction", is_compacted));

    store.fails(&format!("{revert} b/"), 1, "has been compacted");
    let backup = directory.path().join(format!("before-revert-{}.snap", good + 2));
    store.succeeds(&format!("{revert} b/ --from {}", backup.display()));
    assert_eq!(store.all(), before);
}

#[test]
fn an_export_is_readable_and_an_import_overwrites_only_on_request() {
    let store = Store::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(store.succeeds("export"), "[\n]\n");
    store.put(&[(&b"a/"[..], &b""[..]), (b"a/k", b"\"\xc3\xa4\"\n"), (b"a/\xff", b"\xfe")], 0);
    store.put(&[("a/leased", "1")], store.lease());
    let exported = store.run("export --prefix a/ --strip-prefix");
    let expected = r#"[
{"key":"","value":""},
{"key":"k","value":"\"ä\"\n"},
{"key_base64":"/w==","value_base64":"/g=="}
]
"#;
    assert_eq!(exported.stdout, expected);
    assert!(exported.stderr.contains("Omitted 1 key with a lease"), "{exported:?}");
    assert!(store.succeeds("export --with-leased").contains("a/leased"));
    assert!(!store.succeeds("export --with-leased --rev 2").contains("a/leased"));
    store.put(&[("c", "\u{9b}\u{202e}.")], 0);
    assert!(store.succeeds("export --prefix c").contains(r#""\u009b\u202e.""#));

    let file = directory.path().join("keys.json");
    let import = format!("import {} --prefix b/", file.display());
    let before = store.all();
    for (text, reason) in [
        (&expected[..expected.len() - 2], "EOF while parsing"),
        (r#"[{"key":"k","value":"1"},{"key":"l"}]"#, "pair 2 needs either value"),
        (r#"[{"key":"k","value":"1","ttl":5}]"#, "unknown field `ttl`"),
        (r#"[{"key_base64":"!","value":""}]"#, "invalid key_base64"),
        (r#"[{"key":"k","value":""},{"key_base64":"aw==","value":""}]"#, "'b/k' appears twice"),
    ] {
        fs::write(&file, text).unwrap();
        store.fails(&import, 1, reason);
    }
    fs::write(&file, expected).unwrap();
    store.fails(&format!("import {}", file.display()), 1, "pair 1 has an empty key");
    assert_eq!(store.all(), before);

    store.put(&[("b/", ""), ("b/k", "other")], 0);
    store.fails(&import, 3, "skipped  b/k\nError: skipped 1 key");
    assert_eq!(store.succeeds("get b/k --print-value-only"), "other\n");
    assert_eq!(store.succeeds(&format!("{import} --overwrite")), "Imported 3 keys\n");
    assert_eq!(store.succeeds("export --prefix b/ --strip-prefix"), expected);
}

#[test]
fn an_import_lists_a_forbidden_key_and_writes_the_others() {
    let store = Store::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    for line in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        store.succeeds(line);
    }
    let file = directory.path().join("keys.json");
    fs::write(&file, r#"[{"key":"a","value":"1"},{"key":"app/a","value":"1"}]"#).unwrap();

    let import = format!("import {} --user app:secret", file.display());
    store.fails(&import, 1, "the cluster refused 1 key, first 'a'");
    assert_eq!(store.succeeds("get app/a --user app:secret"), "app/a\n1\n");
}

#[test]
fn a_dry_run_of_a_deletion_only_lists_the_keys() {
    let store = Store::start(&[]);
    store.put(&[("a", "1"), ("b", "1"), ("c", "1")], 0);
    assert_eq!(store.succeeds("del a c --dry-run"), "2\na\nb\n");
    assert_eq!(store.succeeds("del b --from-key --dry-run"), "2\nb\nc\n");
    assert_eq!(store.all().len(), 3);
}

#[test]
#[ignore = "needs util-linux's script"]
fn a_deletion_of_everything_needs_a_yes_on_a_terminal() {
    let store = Store::start(&[]);
    store.put(&[("a", "1"), ("b", "1"), ("c", "1")], 0);
    for (answer, code, left) in [("\n", 1, 3), ("yes\n", 0, 0)] {
        let mut screen = store.ask("del --prefix ''", "which is 3 keys?");
        screen.press(answer);
        assert_eq!((screen.end().code(), store.all().len()), (Some(code), left));
    }
}
