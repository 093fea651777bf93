//! The effects of the TLS flags, and the warnings.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::Page;
use quorate_harness::pki::Port;
use quorate_harness::pki::changed;
use quorate_harness::process::{Process, quorate, run, run_command};
use quorate_harness::{Cluster, READY, ports};
use quorate_tls::pki::{LIFETIME, Subject, Validity};
use quorate_tls::{Tls, TlsConfig, Version};

use super::{HOST, get, metrics, send, start};

async fn admits(cluster: &Cluster, config: TlsConfig) -> bool {
    let tls = Tls::load(config).unwrap();
    let port = cluster.members[0].client_port;
    send(&tls, port, Request::new("GET", "/version")).await.is_ok()
}

#[tokio::test]
async fn versions_and_cipher_suites_are_enforced() {
    let suite = |cipher| format!("TLS_ECDHE_ECDSA_WITH_AES_{cipher}");
    for (flags, expected) in [
        ("--tls-min-version TLS1.3", [true, false, false]),
        ("--tls-max-version TLS1.2", [false, true, true]),
        (&format!("--cipher-suites {}", suite("256_GCM_SHA384")), [true, false, true]),
    ] {
        let cluster = start(flags);
        let clients = [
            (Some(Version::Tls13), vec![]),
            (Some(Version::Tls12), vec![suite("128_GCM_SHA256")]),
            (Some(Version::Tls12), vec![suite("256_GCM_SHA384")]),
        ];
        for ((version, cipher_suites), expected) in clients.into_iter().zip(expected) {
            let root = cluster.pki().client("root");
            let config = changed(root, |tls| {
                tls.min_version = version;
                tls.max_version = version;
                tls.cipher_suites = cipher_suites;
            });
            assert_eq!(admits(&cluster, config).await, expected, "{flags}: {version:?}");
        }
    }
}

#[tokio::test]
async fn only_allowed_names_are_admitted() {
    for flags in ["--client-cert-allowed-cn a,b", "--client-cert-allowed-hostname a.test,b.test"] {
        let cluster = start(flags);
        for (name, expected) in [("b", true), ("c", false)] {
            let subject = Subject { hosts: vec![format!("{name}.test")], ..Subject::client(name) };
            let config = cluster.pki().issue(Port::Client, &subject, Validity::from_now(LIFETIME));
            assert_eq!(admits(&cluster, config).await, expected, "{flags}: {name}");
        }
    }
}

#[tokio::test]
async fn members_with_self_signed_certificates_form_a_cluster_and_keep_them() {
    let mut cluster = Cluster::new(2);
    let mut certificates = Vec::new();
    for _ in 0..2 {
        for member in &mut cluster.members {
            member.process = None;
            let clear = member.command();
            let secure = clear.get_args().map(|it| it.to_str().unwrap().replace("http:", "https:"));
            let flags = ["--auto-tls", "--peer-auto-tls", "--self-signed-cert-validity=3"];
            member.process = Some(Process::spawn(quorate(&[]).args(secure).args(flags)));
        }
        let member = &cluster.members[0];
        member.wait_until_ready();
        let tls = Tls::load(changed(TlsConfig::default(), |tls| tls.insecure_skip_verify = true));
        let page = send(&tls.unwrap(), member.client_port, Request::new("GET", "/metrics")).await;
        let expiry = Page::parse(&page.unwrap().body).sum_where(EXPIRY, "port=\"client\"");
        assert_eq!(days_until(expiry), 3.0 * 365.0);
        certificates.push(fs::read(member.data_dir.join("fixtures/client/cert.pem")).unwrap());
    }
    assert_eq!(certificates[0], certificates[1]);
}

const EXPIRY: &str = "quorate_tls_expiry_timestamp_seconds";

fn days_until(timestamp: f64) -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    ((timestamp - now.as_secs_f64()) / 86_400.0).round()
}

#[tokio::test]
async fn a_certificate_causes_warnings_in_its_last_thirty_days() {
    let mut cluster = Cluster::new_tls(1);
    let pki = cluster.pki();
    let renew =
        |days: u64| pki.directory.renew(&["n1".into()], Duration::from_hours(24 * days), false);
    renew(29).unwrap();
    cluster.start_all();
    let member = &mut cluster.members[0];
    let mut status = quorate(&["status", "--endpoints", &member.client_url(), "--certs"]);
    let status = run_command(status.arg(pki.folder("root")));
    assert!(status.code == Some(0) && !status.stdout.contains("expires"), "{status:?}");
    for text in ["server.crt expires at", "peer.crt expires at"] {
        member.process().stderr.wait_for(text);
        assert!(status.stderr.contains(text), "{status:?}");
        let status = get(member, "/status").await.json();
        assert!(
            ["warnings", "problems"].iter().all(|list| status[list].to_string().contains(text))
        );
    }
    let page = metrics(member).await;
    assert_eq!(days_until(page.sum_where(EXPIRY, "/server.crt")), 29.0);
    assert_eq!(days_until(page.sum_where(EXPIRY, "/ca.crt")), 3650.0);
    renew(31).unwrap();
    let is_quiet = async || member.status().await.ok().filter(|it| it.quorate_warnings.is_empty());
    quorate_harness::wait_for("the end of the warnings", is_quiet).await;
}

#[tokio::test]
async fn unprotected_listeners_cause_warnings() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let any = |scheme| format!("{scheme}://0.0.0.0:{}", ports::free());
    let http = || any("http");
    let https = || any("https");
    member.flags = vec![
        format!("--listen-client-urls={},{},{}", member.client_url(), http(), https()),
        format!("--listen-peer-urls={},{},{}", member.peer_url(), http(), https()),
        format!("--listen-metrics-urls={}", http()),
        "--auto-tls".into(),
        "--peer-auto-tls".into(),
    ];
    member.start();
    let log = member.process().stderr.clone();
    log.wait_for(READY);
    log.wait_for(&format!("the TLS settings do not apply to {}", member.client_url()));
    let status = run(&["status", "--endpoints", &member.client_url()]);
    assert!(!status.stderr.contains("advice"), "{status:?}");
    let doctor = run(&["doctor", "--endpoints", &member.client_url()]);
    for text in ["clients in clear text", "peers in clear text", "does not authenticate peers"] {
        log.wait_for(text);
        assert_eq!(doctor.stdout.matches(text).count(), 1, "{doctor:?}");
    }
    assert_eq!(Page::of(member).value("quorate_unprotected_listeners"), 3.0);
    assert!(member.status().await.unwrap().errors.is_empty());
}

#[test]
fn a_restore_with_http_urls_and_a_start_with_https_cause_a_warning() {
    let old = Cluster::start(1);
    let mut new = Cluster::new_tls(2);
    let directory = tempfile::tempdir().unwrap();
    let members = format!("n1={},n2={}", new.members[0].peer_url(), new.members[1].peer_url());
    let members = members.replace("https", "http");
    let member = &mut new.members[0];
    let data_dir = member.data_dir.to_str().unwrap();
    for words in [
        &["save", "--endpoints", &old.members[0].client_url()][..],
        &["restore", "--name=n1", "--initial-cluster", &members, "--data-dir", data_dir],
    ] {
        let outcome =
            run_command(quorate(&["snapshot"]).args(words).arg(directory.path().join("b")));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
    member.start();
    member.process().stderr.wait_for("peer URLs differ from those in its member list");
}

#[test]
fn dev_creates_certificates_and_prints_a_working_command() {
    let directory = tempfile::tempdir().unwrap();
    let port = ports::free_pair().to_string();
    let dev = |flags: &[&str]| {
        let mut command = quorate(&["dev", "--members=1", "--client-ports", &port]);
        Process::spawn(command.args(flags).current_dir(&directory))
    };
    let secure = dev(&["--certs", "certs"]);
    let export = secure.stdout.wait_for("export ");
    let (variable, endpoints) =
        export.trim().trim_start_matches("export ").split_once('=').unwrap();
    assert_eq!(endpoints, format!("https://{HOST}:{port}"));

    let line = secure.stdout.wait_for("put greeting");
    let words: Vec<_> = line[line.find("--certs").unwrap()..].split_whitespace().collect();
    let put = run_command(quorate(&words).env(variable, endpoints).current_dir(&directory));
    assert_eq!(put.stdout, "OK\n");
    assert!(!secure.stdout.wait_for("To monitor").contains("browser"));
    drop(secure);
    dev(&[]).stderr.wait_for("was created with --certs");
}
