//! Snapshot files that move between a real etcd and quorate, and the scripts that handle them.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use quorate_harness::process::without_settings;
use quorate_harness::programs::{
    program, require_etcd, require_etcdctl, require_etcdutl, require_old_etcd,
};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, PutRequest, RangeRequest, SnapshotRequest,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::differential::build::{
    LONG_TTL, all, compact, delete, delete_range, grant, op, put, range, revoke, time_to_live,
};
use crate::differential::calls::{Answer, Request};
use crate::servers::{Servers, channel};

const LEASES: [i64; 3] = [1, 0xabc, i64::MAX - 1];

/// The programs of one etcd release, and the directory in which commands run.
struct Tools {
    etcd: PathBuf,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
    directory: TempDir,
}

impl Tools {
    fn current() -> Self {
        Self {
            etcd: require_etcd(),
            etcdctl: require_etcdctl(),
            etcdutl: require_etcdutl(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, program: impl AsRef<Path>, arguments: &str) -> Command {
        let mut command = Command::new(program.as_ref());
        without_settings(&mut command);
        command.current_dir(&self.directory).args(arguments.split_whitespace());
        command
    }

    /// Runs a client command that must succeed.
    fn client(&self, program: impl AsRef<Path>, servers: &Servers, arguments: &str) -> String {
        let options = ["--endpoints", &servers.urls[0], "--command-timeout", "60s"];
        run(self.command(program, arguments).args(options)).unwrap()
    }

    fn save(&self, servers: &Servers, file: &str) {
        self.client(&self.etcdctl, servers, &format!("snapshot save {file}"));
    }

    fn json(&self, program: impl AsRef<Path>, arguments: &str) -> Value {
        let text = run(self.command(program, arguments).args(["-w", "json"])).unwrap();
        serde_json::from_str(&text).unwrap()
    }

    async fn start_etcd(&self, flags: &str) -> Servers {
        Servers::prepared(1, |_| self.command(&self.etcd, flags)).await
    }

    async fn restore_etcd(&self, arguments: &str) -> Servers {
        let prepare = |member: &[String]| {
            let arguments = format!("snapshot restore {arguments}");
            run(self.command(&self.etcdutl, &arguments).args(member)).unwrap();
            self.command(&self.etcd, "")
        };
        Servers::prepared(1, prepare).await
    }

    /// Starts a cluster that keeps the revisions of a file.
    async fn restore_quorate(&self, count: usize, arguments: &str) -> Servers {
        let prepare = |member: &[String]| {
            let arguments = format!("snapshot restore --bump-revision 0 {arguments}");
            run(self.command(program(), &arguments).args(member)).unwrap();
            self.command(program(), "serve")
        };
        Servers::prepared(count, prepare).await
    }

    /// Asserts that a restore fails with one line, and writes nothing.
    fn assert_rejected(&self, arguments: &str, text: &str) {
        let arguments = format!("snapshot restore --data-dir rejected {arguments}");
        let error = run(&mut self.command(program(), &arguments)).unwrap_err();
        assert!(error.contains(text) && error.lines().count() == 1, "{text}: {error}");
        assert!(!self.path("rejected").exists());
    }
}

/// Returns the standard output of a command, or its standard error if it fails.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Sends requests that must succeed, and returns the last revision.
async fn send(servers: &Servers, requests: impl IntoIterator<Item = impl Into<Request>>) -> i64 {
    let channel = channel(&servers.urls[0]).await.unwrap();
    let mut revision = 0;
    for request in requests {
        let mut answer = request.into().call(channel.clone()).await;
        revision = answer.revision().unwrap_or_else(|| panic!("{answer:?}"));
    }
    revision
}

/// Returns random writes. The seed 0 also grants the leases.
fn writes(seed: u64, count: usize) -> Vec<Request> {
    let mut counter = 0;
    let mut below = |limit: u64| {
        counter += 1;
        let number = BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, counter));
        usize::try_from(number % limit).unwrap()
    };
    let key = |number: usize| format!("{number:04}");
    let grants = LEASES.iter().filter(|_| seed == 0);
    let mut requests: Vec<Request> = grants.map(|id| grant(*id, LONG_TTL).into()).collect();
    for _ in 0..count {
        let first = below(1_000);
        let lease = LEASES[below(3)];
        let value = "v".repeat(below(60));
        let puts = (first..first + 120).rev().map(|number| op(put(key(number), &value)));
        match below(20) {
            0 => requests.extend([revoke(lease).into(), grant(lease, LONG_TTL + 1).into()]),
            1 => requests.push(put(key(first), "L".repeat(below(200_000))).into()),
            2..5 => requests.push(delete_range(key(first), key(first + below(40))).into()),
            5..12 => requests.push(all(puts.chain([op(delete(key(first + 120)))])).into()),
            _ => requests.push(PutRequest { lease, ..put(key(first), &value) }.into()),
        }
    }
    requests
}

/// Asserts that all members have the keys and leases of `expected`, and its hashes at `revisions`.
async fn assert_same(expected: &Servers, actual: &Servers, revisions: impl Iterator<Item = i64>) {
    // The first request is linearizable, so each member catches up.
    let mut requests: Vec<Request> = vec![range("\0", "\0").into()];
    requests.push(RangeRequest { revision: 2, ..range("\0", "\0") }.into());
    requests.extend(LEASES.map(|id| time_to_live(id).into()));
    requests.extend(revisions.chain([0]).map(|revision| HashKvRequest { revision }.into()));
    let mut channels = Vec::new();
    for url in expected.urls.iter().take(1).chain(&actual.urls) {
        channels.push(channel(url).await.unwrap());
    }
    for request in requests {
        let mut first = None;
        for channel in &channels {
            let mut answer = request.clone().call(channel.clone()).await;
            if let Answer::LeaseTimeToLive(lease) = &mut answer {
                lease.keys.sort();
                lease.ttl = lease.ttl.signum();
            } else if let Answer::HashKv(hash) = &mut answer {
                // Older releases lack this field.
                hash.hash_revision = 0;
            }
            let first = first.get_or_insert_with(|| answer.clone());
            let shown = |answer: &Answer| format!("{:.500}", format!("{answer:?}"));
            assert!(*first == answer, "{request:?}:\n{}\n{}", shown(first), shown(&answer));
        }
    }
}

/// Moves a random history from etcd to quorate, to etcd and to quorate, with writes on each.
async fn round_trip(tools: &Tools) {
    let first = tools.start_etcd("").await;
    send(&first, writes(0, 40)).await;
    let compacted = send(&first, [delete_range("0300", "0600")]).await;
    send(&first, writes(1, 160)).await;
    let now = send(&first, [CompactionRequest { revision: compacted, physical: true }]).await;
    tools.save(&first, "first.db");
    let ours = tools.restore_quorate(3, "first.db").await;
    assert_same(&first, &ours, (compacted - 1..now).step_by(13)).await;

    let now = send(&ours, writes(2, 80)).await;
    tools.client(program(), &ours, "topic create jobs");
    tools.client(program(), &ours, "send jobs precious");
    tools.client(program(), &ours, "snapshot save --format etcd ours.db");
    // This command runs bbolt's consistency check.
    assert_eq!(tools.json(&tools.etcdutl, "snapshot status ours.db")["revision"], now);
    let second = tools.restore_etcd("ours.db").await;
    assert_same(&ours, &second, (compacted + 1..now).step_by(5)).await;

    // The compaction makes bbolt rebalance and free the exported pages.
    for servers in [&ours, &second] {
        send(servers, writes(3, 20)).await;
        send(servers, [CompactionRequest { revision: now, physical: true }]).await;
    }
    tools.save(&second, "second.db");
    tools.json(&tools.etcdutl, "snapshot status second.db");
    assert_eq!(tools.json(program(), "snapshot status second.db")["cluster"], Value::Null);
    let last = tools.restore_quorate(1, "second.db").await;
    // As in etcd, only a member that has not restarted remembers the hash from before a compaction.
    assert_same(&ours, &last, (now - 1..now + 22).filter(|revision| *revision != now)).await;
    assert_eq!(tools.client(program(), &last, "take jobs"), "precious\n");
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn a_history_moves_from_etcd_to_quorate_and_back() {
    let tools = Tools::current();
    round_trip(&tools).await;
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn etcd_accepts_deadlines_and_may_end_their_leases() {
    let tools = Tools::current();
    let ours = Servers::prepared(1, |_| tools.command(program(), "serve")).await;
    for key in ["kept", "revoked"] {
        tools.client(program(), &ours, &format!("put {key} 1 --ttl 1h"));
    }
    tools.save(&ours, "ours.db");
    tools.json(&tools.etcdutl, "snapshot status ours.db");

    // The deadline of this lease stays in etcd's database.
    let etcd = tools.restore_etcd("ours.db").await;
    let found: Value = tools.client(program(), &etcd, "get revoked -w json").parse().unwrap();
    send(&etcd, [revoke(found["kvs"][0]["lease"].as_i64().unwrap())]).await;
    tools.save(&etcd, "etcd.db");

    let last = tools.restore_quorate(1, "etcd.db").await;
    assert_eq!(tools.client(program(), &last, "get a z"), "kept\n1\n");
}

#[tokio::test]
#[ignore = "needs etcd 3.4 or 3.5"]
async fn a_history_moves_from_older_releases_and_back() {
    for folder in require_old_etcd() {
        let [etcd, etcdctl, etcdutl] = ["etcd", "etcdctl", "etcdctl"].map(|name| folder.join(name));
        round_trip(&Tools { etcd, etcdctl, etcdutl, directory: tempfile::tempdir().unwrap() })
            .await;
    }
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn a_data_directory_with_an_unfinished_compaction_is_restored() {
    let tools = Tools::current();
    let etcd =
        tools.start_etcd("--compaction-batch-limit 300 --compaction-sleep-interval 1h").await;
    let now = send(&etcd, writes(0, 60)).await;
    send(&etcd, [compact(now - 10)]).await;
    tools.save(&etcd, "etcd.db");
    run(&mut tools.command(&tools.etcdutl, "snapshot restore etcd.db --data-dir data")).unwrap();
    tools.assert_rejected("data/member/snap/db", "--skip-hash-check");
    let ours = tools.restore_quorate(1, "data/member/snap/db --skip-hash-check=true").await;
    assert_same(&etcd, &ours, now - 11..now + 2).await;
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn revisions_are_bumped_by_default_and_a_bump_of_etcd_is_kept() {
    let tools = Tools::current();
    let ours = Servers::quorate(1).await;
    tools.save(&ours, "empty.db");
    let etcd = tools.restore_etcd("empty.db --bump-revision 500 --mark-compacted").await;
    assert_eq!(send(&etcd, [put("k", "v")]).await, 501);
    tools.save(&etcd, "etcd.db");
    let restored = tools.json(program(), "snapshot restore etcd.db");
    assert_eq!([&restored["revision"], &restored["totalKey"]], [502, 1]);
    assert_eq!(restored["raisesRevision"], true);
    let warnings = restored["warnings"].to_string();
    assert!(warnings.contains("HashKV") && warnings.contains("--bump-revision 0"), "{warnings}");
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn damaged_files_are_rejected() {
    let tools = Tools::current();
    let etcd = tools.start_etcd("").await;
    send(&etcd, [put("k", "precious")]).await;
    tools.save(&etcd, "etcd.db");
    tools.assert_rejected("etcd.db --initial-advertise-peer-urls http://a:1", "differs");
    let mut bytes = fs::read(tools.path("etcd.db")).unwrap();
    let value = bytes.windows(8).position(|window| window == b"precious").unwrap();
    bytes[value] ^= 1;
    for (cut, text) in [(0, "SHA-256"), (1, "no checksum"), (33, "truncated"), (4096, "SHA-256")] {
        fs::write(tools.path("damaged.db"), &bytes[..bytes.len() - cut]).unwrap();
        tools.assert_rejected("damaged.db", text);
    }
    assert_eq!(tools.json(program(), "snapshot status etcd.db")["totalKey"], 1);
}

/// Asserts the rights of `ann`, and returns a description of all users and roles.
fn describe_users(tools: &Tools, servers: &Servers) -> [String; 6] {
    let client = |line: &str| tools.client(&tools.etcdctl, servers, line);
    client("--user ann:a put app/k v");
    client("--user ann:a get x --from-key");
    for (line, text) in [
        ("get app/k", "user name is empty"),
        ("--user ann:a put x v", "permission denied"),
        ("--user ann:a get app0", "permission denied"),
        ("--user ann:b get app/k", "authentication failed"),
        ("--user cert:c get app/k", "authentication failed"),
    ] {
        let options =
            ["--endpoints", &servers.urls[0], "--command-timeout=60s", "--dial-timeout=60s"];
        let error = run(tools.command(&tools.etcdctl, line).args(options)).unwrap_err();
        assert!(error.contains(text), "{line}: {error}");
    }
    ["auth status", "user list", "role list", "user get ann", "user get cert", "role get app"]
        .map(|line| client(&format!("--user root:r {line}")))
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn users_move_from_etcd_through_a_native_backup_and_back() {
    let tools = Tools::current();
    let first = tools.start_etcd("--bcrypt-cost 4").await;
    for line in [
        "user add root:r",
        "user add ann:a",
        "user add cert --no-password",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "role grant-permission app read x --from-key",
        "user grant-role ann app",
        "auth enable",
        "--user root:r snapshot save first.db",
    ] {
        tools.client(&tools.etcdctl, &first, line);
    }
    let ours = tools.restore_quorate(1, "first.db").await;
    assert_eq!(describe_users(&tools, &ours), describe_users(&tools, &first));
    for line in ["user add new:n", "user grant-role new app", "snapshot save native.snap"] {
        tools.client(program(), &ours, &format!("--user root:r {line}"));
    }
    let restored = tools.restore_quorate(1, "native.snap").await;
    tools.client(&tools.etcdctl, &restored, "--user root:r snapshot save ours.db");
    tools.json(&tools.etcdutl, "snapshot status ours.db");
    let second = tools.restore_etcd("ours.db").await;
    assert_eq!(describe_users(&tools, &second), describe_users(&tools, &ours));
    assert_eq!(tools.client(&tools.etcdctl, &second, "--user new:n get app/k"), "app/k\nv\n");
}

/// Asserts that a stream counts down exactly, and reports the storage version of its file.
async fn assert_stream_is_exact(tools: &Tools, servers: &Servers) {
    let mut client = MaintenanceClient::new(channel(&servers.urls[0]).await.unwrap());
    let mut stream = client.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let mut last = stream.message().await.unwrap().unwrap();
    let mut file = last.blob.to_vec();
    while let Some(chunk) = stream.message().await.unwrap() {
        let expected = if last.remaining_bytes == 0 { 32 } else { last.remaining_bytes };
        assert_eq!(chunk.remaining_bytes + chunk.blob.len() as u64, expected);
        assert_eq!(chunk.header, None);
        file.extend_from_slice(&chunk.blob);
        last = chunk;
    }
    assert_eq!((last.remaining_bytes, last.blob.len()), (0, 32));
    fs::write(tools.path("stream.db"), file).unwrap();
    assert_eq!(tools.json(&tools.etcdutl, "snapshot status stream.db")["version"], last.version);
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn only_a_client_of_the_newest_release_receives_its_storage_version() {
    let tools = Tools::current();
    let servers = Servers::quorate(1).await;
    tools.client(&tools.etcdctl, &servers, "snapshot save new.db");
    assert_eq!(tools.json(&tools.etcdutl, "snapshot status new.db")["version"], "3.7.0");
    let mut request = tonic::Request::new(SnapshotRequest {});
    request.metadata_mut().insert("client-api-version", "3.6".parse().unwrap());
    let mut client = MaintenanceClient::new(channel(&servers.urls[0]).await.unwrap());
    let mut stream = client.snapshot(request).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().version, "3.6.0");
}

#[tokio::test]
#[ignore = "needs etcd, etcdctl and etcdutl"]
async fn the_scripts_of_operators_work_on_both_servers() {
    let tools = Tools::current();
    for (program, name) in [(&tools.etcdctl, "etcdctl"), (&tools.etcdutl, "etcdutl")] {
        std::os::unix::fs::symlink(program, tools.path(name)).unwrap();
    }
    let path = format!("{}:{}", tools.directory.path().display(), env::var("PATH").unwrap());
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/etcd/scripts");
    let mut reports = Vec::new();
    for servers in [tools.start_etcd("").await, Servers::quorate(3).await] {
        // bbolt checks that this lease follows the positive ones.
        send(&servers, [grant(-3, LONG_TTL)]).await;
        let now = send(&servers, writes(0, 40)).await;
        let [.., report] = ["backup.sh", "maintain.sh", "backup.sh", "verify.sh"].map(|script| {
            let mut shell = tools.command("sh", "");
            shell.env("PATH", &path).env("ETCDCTL_ENDPOINTS", &servers.urls[0]);
            shell.envs([("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")]);
            run(shell.arg(scripts.join(script))).expect(script)
        });
        assert!(report.starts_with(&format!("verified revision {} ", now + 1)), "{report}");
        reports.push(report);
        assert_stream_is_exact(&tools, &servers).await;
    }
    assert_eq!(reports[0], reports[1]);
}
