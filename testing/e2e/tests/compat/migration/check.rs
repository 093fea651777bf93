//! `quorate migrate check`, against a real etcd and with flags alone.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quorate_client::{Client, LeaseOptions, PutOptions};
use quorate_config::{Configuration, Invoked};
use quorate_harness::pki::{self, Pki, Port};
use quorate_harness::process::{Process, WAIT_MAX, quorate, run_command, without_settings};
use quorate_harness::programs::{require_etcd, require_openssl};
use quorate_harness::{Member, ports};
use serde_json::Value;

/// Runs the check in `directory`, and asserts that it leaves no file there.
fn check(directory: &Path, arguments: &str) -> (i32, Value) {
    let files = || Vec::from_iter(fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()));
    let before = files();
    let mut command = quorate(&["migrate", "check", "-w", "json", "--temp-dir", "."]);
    command.args(["--command-timeout=10s", "--dial-timeout=10s"]).current_dir(directory);
    let outcome = run_command(command.args(arguments.split_whitespace()));
    assert_eq!(files(), before);
    let report = serde_json::from_str(&outcome.stdout).unwrap_or_else(|_| panic!("{outcome:?}"));
    (outcome.code.unwrap(), report)
}

/// Asserts that the findings of a level are exactly those with these texts.
fn assert_findings(report: &Value, level: &str, texts: &[&str]) {
    let findings = report["findings"].as_array().unwrap().iter();
    let found: Vec<_> = findings.filter(|it| it["level"] == level).map(Value::to_string).collect();
    assert_eq!(found.len(), texts.len(), "{level}: {report:#}");
    for text in texts {
        assert!(found.iter().any(|finding| finding.contains(text)), "{text}: {report:#}");
    }
}

/// Returns the flags of a client of `member`, with the certificate of a user.
fn login(member: &Member, user: &str) -> String {
    let flags = pki::flags(&member.pki.as_ref().unwrap().client(user)).join(" ");
    format!("--endpoints {} {flags}", member.client_url())
}

/// Starts an etcd whose YAML file is named by a variable. All paths of TLS files are relative.
async fn start_etcd(program: &Path, directory: &Path) -> Member {
    let pki = Arc::new(Pki::new(1));
    let mut member = Member::new("n1", directory);
    member.pki = Some(pki.clone());
    let client = member.client_url();
    let peer = member.peer_url();
    let data = member.data_dir.display();
    let yaml = format!(
        "{{name: n1, data-dir: '{data}', initial-cluster: 'n1={peer}', log-level: error,
          listen-client-urls: '{client}', advertise-client-urls: '{client}', bcrypt-cost: 4,
          listen-peer-urls: '{peer}', initial-advertise-peer-urls: '{peer}', snapshot-count: 9999,
          client-transport-security: {{cert-file: server.crt, key-file: server.key,
            trusted-ca-file: ca.crt, client-cert-auth: true}},
          peer-transport-security: {{cert-file: peer.crt, key-file: peer.key,
            trusted-ca-file: peer-ca.crt, client-cert-auth: true}}}}"
    );
    fs::write(pki.folder("n1").join("etcd.yml"), yaml).unwrap();
    let mut command = Command::new(program);
    without_settings(&mut command).env("ETCD_CONFIG_FILE", "etcd.yml");
    member.process = Some(Process::spawn(command.current_dir(pki.folder("n1"))));
    member.wait_until_serving().await;
    member
}

/// Writes users, and keys with history, leases and deletions on both sides of a compaction.
async fn fill(client: &Client) {
    let lease = client.lease_grant(3600, LeaseOptions::new()).await.unwrap().id;
    for round in 0..3 {
        for number in 0..20 {
            let options =
                PutOptions::new().lease(if (number + round) % 3 == 0 { lease } else { 0 });
            let value = "v".repeat(number * number * 50 + round);
            client.put(format!("key/{number}"), value, options).await.unwrap();
        }
        let deleted = client.delete(format!("key/{round}"), Default::default()).await.unwrap();
        if round == 1 {
            let revision = deleted.header.unwrap().revision - 10;
            client.compact(revision, Default::default()).await.unwrap();
        }
    }
    for user in ["root", "bob"] {
        client.user_add(user, Some("secret")).await.unwrap();
    }
    client.role_add("root").await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    client.auth_enable().await.unwrap();
}

/// Restores `etcd.db`, and returns the `dbSize` of the running member.
async fn restored_size(directory: &Path, pki: &Arc<Pki>, bump: &str) -> i64 {
    let mut member = Member::new("n1", &directory.join(bump));
    member.pki = Some(pki.clone());
    member.initial_cluster = format!("n1={}", member.peer_url());
    let mut restore = quorate(&["snapshot", "restore", "etcd.db", "--bump-revision", bump]);
    assert_eq!(run_command(restore.args(member.identity()).current_dir(directory)).code, Some(0));
    member.start();
    member.wait_until_serving().await;
    member.status().await.unwrap().db_size
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_check_reads_a_running_etcd_and_predicts_the_usage() {
    let program = require_etcd();
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let mut etcd = start_etcd(&program, directory).await;
    fill(&etcd.client(WAIT_MAX)).await;
    let pki = etcd.pki.clone().unwrap();
    let pid = etcd.process().id();
    let root = login(&etcd, "root");
    let index = etcd.status().await.unwrap().raft_index;

    let (code, report) = check(directory, &format!("{root} --pid {pid} --memory-limit 1GiB"));
    assert_eq!((code, &report["result"]), (0, &"ready".into()), "{report:#}");
    assert_findings(&report, "differs", &["snapshot-count", "simple tokens"]);
    assert_eq!(report["initialCluster"], format!("n1={}", etcd.peer_url()));
    assert_eq!((&report["keys"], &report["memoryLimit"]), (&19.into(), &(1 << 30).into()));
    assert!(report["usage"].as_u64() < report["volumeNeeded"].as_u64());
    assert_eq!(etcd.status().await.unwrap().raft_index, index, "the check only reads");

    let mut save = quorate(&["snapshot", "save", "etcd.db"]);
    assert_eq!(run_command(save.args(root.split(' ')).current_dir(directory)).code, Some(0));
    assert_eq!(report["usage"], restored_size(directory, &pki, "0").await);
    assert_eq!(report["usageCompacted"], restored_size(directory, &pki, "9").await);

    let (code, report) = check(directory, &format!("{} --pid {pid}", login(&etcd, "bob")));
    assert_eq!(code, 3, "{report:#}");
    assert!(report.to_string().contains("permission denied"), "{report:#}");

    let foreign = pki.refused(Port::Client)[3].1.cert_file.clone().unwrap();
    let arguments = format!("{root} --pid {pid} --client-cert {}", foreign.display());
    let (code, report) = check(directory, &arguments);
    assert_eq!(code, 1);
    assert_findings(&report, "refused", &["not signed by a trusted CA"]);

    let flags = "--snapshot etcd.db -- etcd --name n1 --quota-backend-bytes 200000";
    let (_, report) = check(directory, &format!("{root} {flags}"));
    assert_findings(&report, "refused", &["or compact etcd's history"]);

    let bytes = fs::read(directory.join("etcd.db")).unwrap();
    fs::write(directory.join("etcd.db"), &bytes[4096..]).unwrap();
    assert_findings(&check(directory, &format!("{root} {flags}")).1, "refused", &["etcd.db"]);
}

#[test]
fn the_check_reports_every_error_of_the_flags_without_a_running_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let pki = Pki::new(1);
    fs::write(directory.path().join("short.key"), "short").unwrap();
    let peer = pki.folder("n1").display().to_string();
    let arguments = format!(
        "--endpoints 127.0.0.1:{} -- --name n1 --data-dir data --log-outputs etcd.log \
         --discovery-srv example.com --no-such-flag secret --max-txn-ops many --enable-pprof \
         --heartbeat-interval 900 --auto-compaction-mode revision --auto-compaction-retention 1h \
         --auth-token jwt,sign-method=HS256,priv-key=short.key \
         --listen-client-urls https://127.0.0.1:1 --cert-file lost.crt --key-file lost.key \
         --listen-peer-urls https://192.0.2.1:2380 --peer-cert-file {peer}/peer.crt \
         --peer-key-file {peer}/peer.key --peer-trusted-ca-file {peer}/peer-ca.crt",
        ports::free()
    );
    let mut command = quorate(&["migrate", "check", "-w", "json", "--temp-dir", "."]);
    let outcome = run_command(command.args(arguments.split(' ')).current_dir(&directory));
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let report: Value = serde_json::from_str(&outcome.stdout).unwrap();
    let refused = [
        "--discovery-srv",
        "--no-such-flag",
        "--max-txn-ops",
        "--heartbeat-interval",
        "--auth-token",
        "lost.crt",
        "not valid for the host 192.0.2.1",
    ];
    assert_findings(&report, "refused", &refused);
    assert_findings(&report, "differs", &["--enable-pprof", "--auto-compaction-retention"]);
    assert_findings(&report, "unchecked", &["\"cluster\"", "no snapshot"]);
    assert!(!outcome.stdout.contains("flag secret") && !outcome.stdout.contains("\"secret"));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
}

#[test]
fn the_files_of_a_container_are_found_below_its_root() {
    let data_dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(1);
    let yaml = "{listen-client-urls: 'https://localhost:1', \
                auth-token: 'jwt,sign-method=ES256,priv-key=/n1/server.key', \
                client-transport-security: {cert-file: /n1/server.crt, key-file: server.key}}";
    fs::write(pki.folder("n1").join("etcd.yml"), yaml).unwrap();
    let invoked = Invoked {
        arguments: vec!["--config-file=/n1/etcd.yml".into()],
        root: pki.folder("n1").parent().unwrap().into(),
        working_directory: pki.folder("n1"),
        ..Invoked::default()
    };
    let mut configuration = Configuration::of_etcd(&invoked).unwrap();
    let config = configuration.rehearse(data_dir.path());
    assert!(configuration.problems.is_empty(), "{}", configuration.problems);
    assert!(config.unwrap().clients.http.tls.is_some());
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn the_check_names_weak_keys_and_signatures() {
    require_openssl();

    let directory = tempfile::tempdir().unwrap();
    let curve = "ec -pkeyopt ec_paramgen_curve:P-256";
    let issued = "-CA ca.crt -CAkey ca.key";
    for (name, options) in [
        ("ca", curve.to_owned()),
        ("good", format!("{curve} {issued}")),
        ("digest", format!("{curve} {issued} -sha1")),
        ("short", format!("rsa:1024 {issued}")),
        ("peer", format!("rsa:1024 {issued}")),
    ] {
        let line = format!(
            "req -x509 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt -newkey {options}"
        );
        let mut command = Command::new("openssl");
        let outcome = run_command(command.args(line.split(' ')).current_dir(&directory));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
    let arguments = format!(
        "--endpoints 127.0.0.1:{} --client-cert good.crt --client-cert digest.crt \
         --client-cert short.crt -- --listen-client-urls https://localhost:1 --cert-file good.crt \
         --key-file good.key --trusted-ca-file ca.crt --listen-peer-urls https://localhost:2 \
         --peer-cert-file peer.crt --peer-key-file peer.key",
        ports::free()
    );
    let (code, report) = check(directory.path(), &arguments);
    assert_eq!(code, 1);
    assert_findings(&report, "refused", &["digest.crt", "short.crt", "peer."]);
    for (at, cause) in ["2048", "SHA-1", "2048"].into_iter().enumerate() {
        assert!(report["findings"][at].to_string().contains(cause), "{report:#}");
    }
}
