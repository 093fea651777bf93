//! The flags of etcd, and their effects on a running member.

use std::fs;
use std::process::Command;

use quorate_harness::directory::content;
use quorate_harness::process::{Outcome, Process, run_command};
use quorate_harness::programs::require_etcd;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_server::API_VERSION;

use super::{DEFAULT_URLS, READY, Site};
use crate::servers::channel;

fn run(site: &Site, line: &str) -> Outcome {
    run_command(&mut site.command("host", line, &DEFAULT_URLS))
}

/// Asserts that a start fails with one line, and returns that line.
fn refusal(site: &Site, line: &str) -> String {
    let Outcome { code, stderr, .. } = run(site, line);
    assert_eq!((code, stderr.lines().count()), (Some(1), 1), "{line}: {stderr}");
    stderr
}

#[test]
#[ignore = "needs etcd"]
fn every_flag_and_feature_gate_in_the_help_of_etcd_is_known() {
    let etcd = require_etcd();
    let help = run_command(Command::new(etcd).arg("--help")).stdout;
    let site = Site::quorate();
    let version = format!("etcd Version: {API_VERSION}\n");
    let is_known =
        |flag: &str| run(&site, &format!("etcd --version {flag}")).stdout.starts_with(&version);
    assert!(!is_known("--no-such-flag=1"));
    // The default in the help shows whether a flag consumes the next argument.
    let usage = |line: &str| match line.trim().split_once(' ') {
        Some((flag, "'true'" | "'false'")) => flag.to_owned(),
        Some((flag, _)) => format!("{flag} 1"),
        None => format!("{line}=1"),
    };
    let mut flags: Vec<_> = help.lines().filter(|it| it.starts_with("  --")).map(usage).collect();
    assert!(100 < flags.len(), "{help}");
    flags.retain(|flag| !is_known(flag));
    assert!(flags.is_empty(), "these flags are missing: {flags:#?}");

    let gates = help.lines().filter_map(|line| line.trim().split_once("=true|false"));
    let gates: Vec<_> = gates.map(|(gate, _)| format!("{gate}=false")).collect();
    assert!(5 < gates.len(), "{help}");
    let line = format!("etcd --feature-gates {}", gates.join(","));
    site.start("host", &line, &DEFAULT_URLS).stderr.wait_for(READY);
}

#[test]
fn contradictory_security_settings_are_refused_before_anything_is_written() {
    let site = Site::quorate();
    let peer = "--listen-peer-urls https://host:1 --peer-cert-file a --peer-key-file b";
    for (flags, expected) in [
        ("--listen-client-urls https://host:1 --cert-file a", "only one of --cert-file and"),
        (&format!("{peer} --peer-client-key-file a"), "only one of --peer-client-cert-file and"),
        (&format!("{peer} --peer-client-cert-auth"), "set --peer-trusted-ca-file"),
        ("--certs a", "no client URL uses TLS"),
        ("--listen-metrics-urls https://host:1", "needs a certificate"),
        ("--listen-client-http-urls https://host:1", "needs a certificate"),
        ("--auto-tls --self-signed-cert-validity 0", "use 1 to"),
        ("--tls-min-version TLS1.1", "--tls-min-version: "),
        ("--auth-token jwt", "--auth-token: "),
        ("--root-password-file /dev/null", "is empty"),
    ] {
        let error = refusal(&site, &format!("etcd {flags}"));
        assert!(error.contains(expected), "{flags}: {error}");
    }
    assert_eq!(fs::read_dir(site.home("host")).unwrap().count(), 0);
}

#[test]
fn tls_flags_that_contradict_the_urls_start_with_a_warning() {
    let peer = "--listen-peer-urls https://host:1 --peer-auto-tls";
    for (flags, expected) in [
        ("--cert-file a --key-file b", "the certificate for clients is ignored"),
        ("--client-cert-auth --trusted-ca-file a", "--client-cert-auth is ignored: no client URL"),
        ("--peer-client-cert-auth", "--peer-client-cert-auth is ignored: no peer URL"),
        ("--peer-cert-allowed-cn a --peer-trusted-ca-file a", "--peer-cert-allowed-cn is ignored"),
        ("--listen-client-urls https://host:1 --auto-tls", "--advertise-client-urls has http:"),
        (peer, "--initial-cluster has http:"),
        (&format!("{peer} --peer-trusted-ca-file a"), "--peer-auto-tls authenticates nobody"),
    ] {
        let site = Site::quorate();
        let member = site.start("host", &format!("etcd {flags}"), &DEFAULT_URLS);
        member.stderr.wait_for(READY);
        assert!(member.stderr.text().contains(expected), "{flags}: {}", member.stderr.text());
    }
}

#[test]
fn a_directory_with_the_data_of_etcd_never_starts_empty() {
    for (file, text) in
        [("member/snap/db", "--skip-hash-check"), ("member/wal/0.wal", "is a file of etcd")]
    {
        let site = Site::quorate();
        let data_dir = site.home("host").join("default.etcd");
        fs::create_dir_all(data_dir.join(file).parent().unwrap()).unwrap();
        fs::write(data_dir.join(file), "data").unwrap();
        for line in ["etcd", "etcd --force-new-cluster", "etcd serve --data-dir default.etcd"] {
            let Outcome { code, stderr, .. } = run(&site, line);

            // The flag has its own refusal for a directory without a log that it could continue.
            let is_forced = line.contains("--force-new-cluster");
            let lacks_log = is_forced && stderr.contains("needs the data of a surviving");
            assert!(code == Some(1) && (stderr.contains(text) || lacks_log), "{stderr}");

            // Bitnami's scripts would delete the directory.
            assert!(!stderr.contains(r#""level":"fatal""#), "{stderr}");
        }
        assert_eq!(Vec::from_iter(content(&data_dir).into_values()), [b"data"]);
    }
}

#[test]
fn the_other_default_directory_is_not_overlooked() {
    let site = Site::quorate();
    site.start("host", "etcd serve", &DEFAULT_URLS).stderr.wait_for(READY);
    assert!(refusal(&site, "etcd").contains("but default.quorate does"));
}

#[tokio::test]
async fn each_listener_serves_only_its_part() {
    let site = Site::quorate();
    let line = "etcd --listen-client-http-urls http://localhost:80 \
                --listen-metrics-urls http://localhost:81,http://localhost:82,http://localhost:81";
    let member = site.start("host", line, &DEFAULT_URLS);
    member.stderr.wait_for(READY);
    site.assert_one_store(&["host"]);
    for (port, expected) in [
        (2379, (true, 404, 404)),
        (80, (false, 200, 200)),
        (81, (false, 404, 200)),
        (82, (false, 404, 200)),
    ] {
        let url = format!("http://127.0.0.1:{}", site.port("host", port));
        let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        let has_grpc = KvClient::new(channel(&url).await.unwrap()).range(request).await.is_ok();
        let status = |path| site.http_status("host", port, path);
        assert_eq!((has_grpc, status("/kv/key"), status("/health")), expected, "{port}");
        for path in ["/status", "/cluster"] {
            assert_eq!(status(path) == 200, [2379, 80].contains(&port), "{port} {path}");
        }
    }
}

#[test]
fn a_peer_is_reached_at_any_of_its_urls() {
    let site = Site::quorate();
    let cluster = "a=http://a:1,a=http://a:2,b=http://b:1,b=http://b:2";
    let members = ["a", "b"].map(|host| {
        // The URLs are tried in sorted order. Nothing listens on the first.
        let last = [1, 2].into_iter().max_by_key(|port| site.port(host, *port).to_string());
        let line = format!(
            "etcd --name {host} --initial-cluster {cluster} --listen-client-urls \
             http://{host}:2379 --listen-peer-urls http://{host}:3,http://{host}:{}",
            last.unwrap()
        );
        site.start(host, &line, &[])
    });
    for member in &members {
        member.stderr.wait_for(READY);
    }
    site.assert_one_store(&["a", "b"]);
}

#[test]
fn the_initial_cluster_may_use_another_name_of_the_advertised_address() {
    // This test omits etcd, which resolves every name except localhost.
    let site = Site::quorate();
    let cluster = format!("default=http://localhost:{}", site.port("host", 2380));
    let mut command = site.command("host", "etcd --initial-cluster", &DEFAULT_URLS);
    Process::spawn(command.arg(cluster)).stderr.wait_for(READY);
}

#[test]
fn the_log_is_appended_to_every_output() {
    let site = Site::quorate();
    for (flags, is_json) in [("", true), ("--log-format console", false)] {
        let line = format!("etcd --log-outputs etcd.log,stdout {flags}");
        let mut member = site.start("host", &line, &DEFAULT_URLS);
        assert_eq!(member.stdout.wait_for(READY).starts_with('{'), is_json);

        // Each output has its own queue, which a clean stop empties.
        member.signal(rustix::process::Signal::TERM);
        member.wait(quorate_harness::process::WAIT_MAX);
        assert_eq!(member.stderr.text(), "");
    }
    let log = fs::read_to_string(site.home("host").join("etcd.log")).unwrap();
    assert_eq!(log.matches(READY).count(), 2, "{log}");
    assert!(refusal(&site, "etcd --log-outputs missing/log").contains("cannot open missing/log"));
}

#[test]
fn data_at_another_path_prevents_an_empty_start() {
    let site = Site::quorate();
    for file in ["flat/identity", "wal/0.wal", "default.etcd/member/snap/db"] {
        let file = site.home("host").join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "data").unwrap();
    }
    assert!(refusal(&site, "etcd --data-dir flat").contains("move them to flat/member/snap/db"));
    assert!(run(&site, "etcd --data-dir empty --wal-dir wal").stderr.contains("is a file of etcd"));
    assert!(refusal(&site, "etcd serve").contains("but default.etcd does"));
}

#[test]
fn common_tuning_causes_only_warnings() {
    let site = Site::quorate();
    let line = "etcd --max-request-bytes 33554432 --wal-dir wal";
    let member = site.start("host", line, &DEFAULT_URLS);
    for text in ["lowered to 15728640", "--wal-dir is ignored", READY] {
        member.stderr.wait_for(text);
    }
}

#[test]
fn a_misspelled_level_does_not_disable_the_log() {
    assert!(refusal(&Site::quorate(), "etcd --log-level inf").contains("invalid --log-level"));
}
