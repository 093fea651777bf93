//! Unusual values, addresses, probes and restarts that have caused failures in similar stores.

use std::fs::{self, File};
use std::net::TcpListener;

use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, quorate, run_command, without_settings};
use quorate_harness::programs::{program, require_user_namespaces};
use quorate_harness::{Cluster, Member, READY, ports};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Runs a client command that must succeed, and returns its output.
fn client(url: &str, line: &str, input: &[u8]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, input).unwrap();
    let mut command = quorate(&["--endpoints", url]);
    let outcome = run_command(command.args(line.split(' ')).stdin(File::open(&file).unwrap()));
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

/// Returns the store's revision, and the value of `k` at the requested revision.
async fn read(member: &Member, revision: i64) -> (i64, Option<Vec<u8>>) {
    let request = RangeRequest { key: "k".into(), revision, ..RangeRequest::default() };
    let response = KvClient::new(member.channel()).range(request).await.unwrap().into_inner();
    (response.header.unwrap().revision, response.kvs.first().map(|pair| pair.value.to_vec()))
}

#[tokio::test]
async fn values_with_dashes_lines_and_any_bytes_are_stored_unchanged() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let binary: Vec<u8> = (0..=255).collect();
    for value in [&b"a\r\nb\n"[..], &binary] {
        client(&member.client_url(), "put k", value);
        assert_eq!(read(member, 0).await.1.unwrap(), value);
    }
    client(&member.client_url(), "put k -5", b"");
    assert_eq!(read(member, 0).await.1.unwrap(), b"-5");
}

#[tokio::test]
async fn a_compacted_deletion_keeps_its_revision_and_a_later_put_after_a_restart() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    let url = member.client_url();
    client(&url, "put k old", b"");
    for (revision, txn, value) in [
        (3, "\ndel k \0 --range\nput k new\n\n\n", Some(b"new".to_vec())),
        (4, "\ndel k\n\n\n", None),
    ] {
        client(&url, "txn", txn.as_bytes());
        client(&url, &format!("compact {revision}"), b"");
        member.kill();
        member.start();
        member.wait_until_ready();
        for requested in [0, revision] {
            assert_eq!(read(member, requested).await, (revision, value.clone()));
        }
    }
}

#[tokio::test]
async fn probes_may_use_grpc_or_head() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let health = HealthClient::new(member.channel()).check(HealthCheckRequest::default()).await;
    assert_eq!(health.unwrap().get_ref().status(), ServingStatus::Serving);
    assert_eq!(Request::new("HEAD", "/health").send(member.client_port).unwrap().status, 200);
}

#[test]
#[ignore = "needs IPv6"]
fn ipv6_is_served_and_wildcards_include_both_families() {
    TcpListener::bind("[::1]:0")
        .expect("this test needs IPv6; enable it on the loopback interface");

    let both = ["[::1]", "127.0.0.1"];
    for (listen, hosts) in [("[::1]", &both[..1]), ("[::]", &both), ("0.0.0.0", &both)] {
        let directory = tempfile::tempdir().unwrap();
        let port = ports::free_pair();
        let mut command = quorate(&["serve"]);
        command.arg(format!("--listen-client-urls=http://{listen}:{port}"));
        command.arg(format!("--listen-peer-urls=http://[::1]:{}", port + 1));
        let member = Process::spawn(command.current_dir(&directory));
        member.stderr.wait_for(READY);
        for host in hosts {
            assert_eq!(client(&format!("http://{host}:{port}"), "put k v", b""), "OK\n");
        }
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_backup_is_restored_into_a_mount_point() {
    require_user_namespaces();

    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("disk")).unwrap();
    let cluster = Cluster::start(1);
    let script = format!(
        r#"mount -t tmpfs tmpfs disk && mkdir disk/lost+found &&
           "$0" snapshot save backup --endpoints {} &&
           "$0" snapshot restore backup --data-dir disk &&
           test -s disk/member/snap/db/identity"#,
        cluster.members[0].client_url()
    );

    let mut command = std::process::Command::new("unshare");
    command.args(["-rm", "sh", "-c", &script, program()]).current_dir(&directory);
    let output = without_settings(&mut command).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
