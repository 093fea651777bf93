//! The peer port admits only members (`docs/reference/configuration.md#certificates`).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_client::{MemberAddOptions, PutOptions};
use quorate_harness::pki::changed;
use quorate_harness::pki::{Pki, Port, flags};
use quorate_harness::process::{Process, WAIT_MAX, quorate, run_command};
use quorate_harness::programs::require_etcdctl;
use quorate_harness::{Cluster, Member, Timing, wait_for};
use quorate_net::Connector;
use quorate_proto::METHODS;
use quorate_tls::pki::{LIFETIME, Subject, Validity};
use quorate_tls::{Tls, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Status};

const LIST: &str = "/quorate.peer.v2.Members/List";
const CALL: &str = "/quorate.peer.v2.Application/Call";
const REJECTED: &str = "rejected a connection to the peer URL";

/// The start of an HTTP/2 connection, with empty settings.
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The identity that a caller claims at a member's peer URL.
#[derive(Clone, Copy)]
struct Claim<'a> {
    at: &'a Member,
    cluster: u64,
    from: u64,
    to: u64,
}

impl<'a> Claim<'a> {
    async fn new(at: &'a Member, from: u64) -> Self {
        let header = at.client(WAIT_MAX).status(&at.endpoint()).await.unwrap().header.unwrap();
        Self { at, cluster: header.cluster_id, from, to: header.member_id }
    }

    /// Sends a call without a message. Returns `admitted`, or the reason for its refusal.
    async fn call(self, config: &TlsConfig, path: &str) -> String {
        let Self { at, cluster, from, to } = self;
        let connector = Connector::new(Some(Tls::load(config.clone()).unwrap()));
        let endpoint = Channel::from_shared(at.peer_url()).unwrap().timeout(WAIT_MAX);
        let mut channel = endpoint.connect_with_connector_lazy(connector.clone());
        let mut request = hyper::Request::post(path).header("quorate-urls", "https://127.0.0.1:1");
        let ids = [("cluster", cluster), ("from", from), ("to", to), ("directory", 1)];
        for (key, value) in ids {
            request = request.header(format!("quorate-{key}"), format!("{value:x}"));
        }
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        match channel.call(request.body(Body::empty()).unwrap()).await {
            // A unary method reports the missing message as an internal error.
            Ok(response) => Status::from_header_map(response.headers())
                .filter(|status| status.code() != Code::Internal)
                .map_or("admitted".to_owned(), |status| status.message().to_owned()),
            Err(error) => connector.take_failure().unwrap_or_else(|| format!("{error:?}")),
        }
    }

    async fn expect(self, config: &TlsConfig, path: &str, expected: &str) {
        let found = self.call(config, path).await;
        assert!(found.contains(expected), "{path}: expected '{expected}', found '{found}'");
    }
}

async fn id(member: &Member) -> u64 {
    Claim::new(member, 0).await.to
}

async fn put(member: &Member) {
    member.client(WAIT_MAX).put("k", "v", PutOptions::new()).await.unwrap();
}

async fn add_learner(at: &Member, url: &str) -> u64 {
    at.client(WAIT_MAX)
        .member_add(&[url.to_owned()], MemberAddOptions::new().learner())
        .await
        .unwrap()
        .member
        .unwrap()
        .id
}

/// Waits until the row of member `index` in the `/cluster` of `at` has `text` in a field.
async fn wait_for_row(at: &Member, index: usize, field: &str, text: &str) {
    let client = at.client(WAIT_MAX);
    wait_for(text, async || {
        let body = client.fetch(&at.endpoint(), "/cluster").await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        body["members"][index][field].to_string().contains(text).then_some(())
    })
    .await;
}

/// Starts or restarts a member with other peer URLs to listen on. It advertises the first one.
fn start_at(member: &mut Member, urls: &[&str]) {
    if member.process.is_some() {
        assert!(member.stop().success());
    }
    let mut arguments: Vec<_> = member.command().get_args().map(ToOwned::to_owned).collect();
    let all = urls.join(",");
    for (flag, value) in [("--listen-peer-urls", &*all), ("--initial-advertise-peer-urls", urls[0])]
    {
        let position = arguments.iter().position(|argument| argument == flag).unwrap();
        arguments[position + 1] = value.into();
    }
    member.process = Some(Process::spawn(quorate(&[]).args(arguments)));
}

/// Returns the settings that the peer port must refuse.
fn invalid_settings(pki: &Pki) -> Vec<TlsConfig> {
    let TlsConfig { cert_file, key_file, .. } = pki.client("root");
    let client = changed(pki.peer("n2"), |tls| {
        tls.cert_file = cert_file;
        tls.key_file = key_file;
    });
    pki.refused(Port::Peer).into_iter().map(|(_, config)| config).chain([client]).collect()
}

#[tokio::test]
async fn invalid_certificates_are_refused_with_the_reason() {
    let cluster = Cluster::start_tls(1);
    let pki = cluster.pki();
    let member = &cluster.members[0];
    let claim = Claim::new(member, 2).await;
    claim.expect(&pki.peer("n2"), LIST, "admitted").await;

    let reasons = ["require", "expired", "revoked", "CA", "CA"];
    for (config, reason) in invalid_settings(&pki).iter().zip(reasons) {
        claim.expect(config, LIST, reason).await;
    }

    // Two certificates fail for the same reason, which is logged once.
    member.process.as_ref().unwrap().stderr.wait_for_times(REJECTED, 4);
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_reports_the_refusal_of_its_certificate() {
    let etcdctl = require_etcdctl();
    let cluster = Cluster::start_tls(1);

    let mut runs = Vec::new();
    for config in invalid_settings(&cluster.pki()) {
        let mut command = Command::new(&etcdctl);
        command.args(flags(&config)).args(["--endpoints", &cluster.members[0].peer_url()]);
        command.args(["--command-timeout=2s", "get", "k"]);
        runs.push(std::thread::spawn(move || run_command(&mut command)));
    }

    for run in runs {
        let outcome = run.join().unwrap();
        assert!(outcome.code != Some(0) && outcome.stderr.contains("tls: "), "{outcome:?}");
    }
}

#[tokio::test]
async fn every_method_checks_the_cluster_the_member_and_its_certificate() {
    let cluster = Cluster::start_tls(3);
    let pki = cluster.pki();
    let members = &cluster.members;
    let claim = Claim::new(&members[0], id(&members[1]).await).await;
    let client = pki.issue(Port::Peer, &Subject::client("app"), Validity::from_now(LIFETIME));
    let methods = METHODS.iter().filter(|method| method.service.starts_with("quorate.peer."));
    let paths: Vec<_> = methods.map(|m| format!("/{}/{}", m.service, m.name)).collect();
    assert!(paths.len() >= 6, "{paths:?}");
    let own = pki.peer("n2");
    let other = pki.peer("n3");
    let non_member = pki.peer("n9");
    for path in &paths {
        claim.expect(&client, path, "not valid for the caller's peer URL").await;
        // A joining member knows neither its id nor that of the cluster. A survivor also asks
        // members that its log does not list.
        if path != LIST && !path.ends_with("/Survey") {
            Claim { cluster: 9, ..claim }.expect(&own, path, "bootstrap a second cluster").await;
            Claim { to: 9, ..claim }.expect(&own, path, "not member 9").await;
            Claim { from: 9, ..claim }.expect(&non_member, path, "9 is not a member").await;
            claim.expect(&other, path, "belongs to member n3, not to member n2").await;
            claim.expect(&non_member, path, "belongs to member n9, not to member n2").await;
        }
    }
    for path in &paths {
        claim.expect(&own, path, "admitted").await;
    }
    put(&members[1]).await;
}

#[tokio::test]
async fn hosts_bind_the_certificates_of_an_existing_pki() {
    let mut cluster = Cluster::start_tls(1);
    let pki = cluster.pki();
    let member = &mut cluster.members[0];
    let with = |hosts: &[&str]| {
        let subject = Subject { member_name: None, ..Subject::peer("etcd", hosts) };
        pki.issue(Port::Peer, &subject, Validity::from_now(LIFETIME))
    };
    let second = add_learner(member, "https://127.0.0.2:1").await;
    add_learner(member, "https://127.0.0.3:1").await;
    let claim = Claim::new(member, second).await;
    for (hosts, expected) in [
        (&["127.0.0.1", "127.0.0.2", "127.0.0.3"][..], "admitted"),
        (&["127.0.0.2", "localhost"], "admitted"),
        (&["127.0.0.3", "localhost"], "belongs to member"),
        (&["127.0.0.2"], "address 127.0.0.1 matches no host"),
        (&[], "not valid for the caller's peer URL"),
    ] {
        claim.expect(&with(hosts), CALL, expected).await;
    }
    let named = Subject::peer("n1", &["127.0.0.2"]);
    let named = pki.issue(Port::Peer, &named, Validity::from_now(LIFETIME));
    claim.expect(&named, CALL, "belongs to member n1").await;

    member.kill();
    member.flags.push("--peer-skip-client-san-verification".into());
    member.flags.push("--peer-cert-allowed-cn=etcd".into());
    member.start();
    member.wait_until_ready();
    let claim = Claim::new(member, second).await;
    claim.expect(&with(&["127.0.0.2"]), CALL, "admitted").await;
    claim.expect(&with(&[]), CALL, "admitted").await;
    claim.expect(&with(&["127.0.0.3"]), CALL, "belongs to member").await;
    claim.expect(&pki.peer("n2"), LIST, "certificate").await;
}

#[tokio::test]
async fn a_member_sends_nothing_to_a_peer_with_the_certificate_of_another() {
    let mut cluster = Cluster::new_tls(2);
    let impostor = Tls::load(cluster.pki().peer("n3")).unwrap();
    let address = ("127.0.0.1", cluster.members[1].peer_port);
    let listener = TcpListener::bind(address).await.unwrap();
    cluster.members[0].start();
    let log = &cluster.members[0].process().stderr;
    while !log.text().contains("belongs to member n3, not to member n2") {
        let (stream, _) = timeout(WAIT_MAX, listener.accept()).await.unwrap().unwrap();
        if let Ok(mut stream) = impostor.accept(stream).await {
            stream.read_u8().await.expect_err("the member closes the connection");
        }
    }
}

#[tokio::test]
async fn a_member_joins_with_a_snapshot_and_is_disconnected_once_revoked() {
    let mut cluster = Cluster::new_tls(2);
    let pki = cluster.pki();
    let [first, second] = &mut cluster.members[..] else { panic!("there are two members") };
    first.initial_cluster = format!("n1={}", first.peer_url());
    first.flags =
        ["--snapshot-log-bytes=1048576", "--snapshot-trailing-bytes=0"].map(Into::into).into();
    first.start();
    first.wait_until_ready();
    // Compaction removes whole log segments of 32 MiB, up to the older of two snapshots.
    let client = first.client(WAIT_MAX);
    let value = vec![7; 1 << 20];
    let snapshots =
        |member: &mut Member| member.process().stderr.text().matches("wrote a checkpoint").count();
    for _ in 0..34 {
        client.put("k", value.clone(), PutOptions::new()).await.unwrap();
    }
    let enough = snapshots(first) + 3;
    wait_for("more snapshots", async || {
        client.put("k", value.clone(), PutOptions::new()).await.unwrap();
        (enough <= snapshots(first)).then_some(())
    })
    .await;
    add_learner(first, &second.peer_url()).await;
    second.flags.push("--initial-cluster-state=existing".into());
    second.start();
    second.process().stderr.wait_for("installed a peer's checkpoint");
    wait_for_row(first, 1, "status", "Follower").await;
    wait_for_row(second, 0, "status", "Leader").await;

    pki.revoke("n2");
    wait_for_row(first, 1, "error", "revoked").await;
    second.process().stderr.wait_for("lost the connection to a peer");
    put(first).await;
}

#[test]
fn a_member_does_not_start_with_the_certificate_of_another() {
    let cluster = Cluster::new_tls(2);
    let pki = cluster.pki();
    fs::remove_dir_all(pki.folder("n1")).unwrap();
    fs::rename(pki.folder("n2"), pki.folder("n1")).unwrap();
    let outcome = run_command(&mut cluster.members[0].command());
    assert!(outcome.stderr.contains("belongs to member n2, but --name is n1"), "{outcome:?}");
}

#[tokio::test]
async fn a_member_with_the_name_of_a_removed_one_is_elected_after_a_restart() {
    let mut cluster = Cluster::start_tls(3);
    let [first, second, third] = &mut cluster.members[..] else { panic!("there are three") };
    let client = first.client(WAIT_MAX);
    let removed = id(third).await;
    let urls = [third.peer_url()];
    third.stop();
    wait_for("the removal", async || client.member_remove(removed).await.ok()).await;
    wait_for("the addition", async || client.member_add(&urls, MemberAddOptions::new()).await.ok())
        .await;
    fs::remove_dir_all(&third.data_dir).unwrap();
    third.flags.push("--initial-cluster-state=existing".into());
    third.start();
    third.wait_until_ready();
    third.votes().await;
    put(first).await;
    // The first member misses an entry, so only the third one can win the next election.
    first.stop();
    put(third).await;
    second.kill();
    third.kill();
    first.start();
    third.start();
    first.wait_until_ready();
    put(first).await;
}

fn add_certificate(member: &mut Member, pki: &Pki) {
    for (flag, file) in [("cert", "peer.crt"), ("key", "peer.key"), ("trusted-ca", "peer-ca.crt")] {
        let path = pki.folder(&member.name).join(file);
        member.flags.push(format!("--peer-{flag}-file={}", path.display()));
    }
    member.flags.push("--peer-client-cert-auth".into());
}

fn secure_url(member: &Member) -> String {
    member.peer_url().replace("http:", "https:")
}

async fn update_to_tls(member: &Member) {
    let id = id(member).await;
    let client = member.client(WAIT_MAX);
    let urls = [secure_url(member)];
    wait_for("the update", async || client.member_update(id, &urls).await.ok()).await;
}

/// Restarts one member with a TLS listener. All members that run must serve writes throughout.
async fn restart_with_tls(cluster: &mut Cluster, index: usize) {
    assert!(cluster.members[index].stop().success());
    cluster.members[index].process = None;
    for other in cluster.members.iter().filter(|member| member.process.is_some()) {
        put(other).await;
    }
    let member = &mut cluster.members[index];
    start_at(member, &[&secure_url(member)]);
    member.wait_until_ready();
    for member in &cluster.members {
        put(member).await;
    }
}

/// Restarts each member with a certificate, but with its `http://` URLs.
fn add_certificates(cluster: &mut Cluster, pki: &Pki) {
    for member in &mut cluster.members {
        add_certificate(member, pki);
        start_at(member, &[&member.peer_url()]);
        member.wait_until_ready();
    }
}

#[tokio::test]
async fn a_running_cluster_moves_to_tls_step_by_step() {
    let mut cluster = Cluster::start(3);
    let pki = Pki::new(3);
    add_certificates(&mut cluster, &pki);
    for member in &cluster.members {
        update_to_tls(member).await;
    }
    for index in 0..3 {
        restart_with_tls(&mut cluster, index).await;
    }
}

#[tokio::test]
async fn a_running_cluster_moves_to_tls_member_by_member() {
    let mut cluster = Cluster::start(3);
    let pki = Pki::new(3);
    add_certificates(&mut cluster, &pki);
    for index in 0..3 {
        update_to_tls(&cluster.members[index]).await;
        restart_with_tls(&mut cluster, index).await;
        let claim = Claim::new(&cluster.members[index], id(&cluster.members[2]).await).await;
        claim.expect(&pki.peer("n3"), CALL, "requires TLS").await;
    }
}

#[tokio::test]
async fn a_clear_peer_url_receives_no_clear_text_and_is_explained() {
    let mut cluster = Cluster::start_tls(1);
    let member = &mut cluster.members[0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    add_learner(member, &format!("http://{}", listener.local_addr().unwrap())).await;

    let (mut stream, _) = timeout(WAIT_MAX, listener.accept()).await.unwrap().unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), quorate_tls::HANDSHAKE_RECORD);

    drop((stream, listener));
    member.process().stderr.wait_for("but this member requires peer certificates");
}

#[tokio::test]
async fn members_whose_hosts_end_in_a_number_form_a_cluster() {
    // Like `etcd.0`, this host is no IP address for TLS. The resolver turns it into 127.0.0.1.
    let host = "0x7f.1";
    let pki = Pki::new(0);
    let mut cluster = Cluster::new(3);
    let secure = |text: &str| text.replace("http://127.0.0.1", &format!("https://{host}"));
    for member in &mut cluster.members {
        let subject = Subject { member_name: None, ..Subject::peer(&member.name, &[host]) };
        let config = pki.issue(Port::Peer, &subject, Validity::from_now(LIFETIME));
        let TlsConfig { cert_file, key_file, trusted_ca_file, .. } = config;
        for (flag, file) in
            [("cert", cert_file), ("key", key_file), ("trusted-ca", trusted_ca_file)]
        {
            member.flags.push(format!("--peer-{flag}-file={}", file.unwrap().display()));
        }
        member.initial_cluster = secure(&member.initial_cluster);
        start_at(member, &[&secure(&member.peer_url())]);
    }
    for member in &cluster.members {
        member.wait_until_ready();
        put(member).await;
    }
}

#[tokio::test]
async fn auto_tls_needs_no_files() {
    let mut cluster = Cluster::new(2);
    for member in &mut cluster.members {
        member.initial_cluster = member.initial_cluster.replace("http:", "https:");
        member.flags.push("--peer-auto-tls".into());
        start_at(member, &[&member.peer_url().replace("http:", "https:")]);
    }
    cluster.members[0].wait_until_ready();
    put(&cluster.members[0]).await;
}

/// Sends `bytes`, and returns a future that waits until the connection ends.
async fn stall(port: u16, bytes: &[u8]) -> impl Future<Output = ()> + use<> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(bytes).await.ok();
    async move { drop(copy(&mut stream, &mut sink()).await) }
}

#[tokio::test]
async fn stalled_handshakes_are_closed_and_lock_no_member_out() {
    let mut cluster = Cluster::start_tls(2);
    cluster.members[1].kill();
    let stalled = FuturesUnordered::new();
    for _ in 0..300 {
        stalled.push(stall(cluster.members[0].peer_port, &[22, 3, 1]).await);
    }
    cluster.members[1].start();
    cluster.members[1].wait_until_ready();
    timeout(WAIT_MAX, stalled.count()).await.expect("all are closed");
    let log = cluster.members[0].process().stderr.text();
    assert!(log.contains("too many handshakes") && log.matches(REJECTED).count() < 100, "{log}");
}

#[tokio::test]
async fn unidentified_connections_are_limited_in_number_and_size() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    // The time limit grows with the election timeout, so it closes no connection in this test.
    member.timing = Some(Timing { election_ms: 40_000, ..Timing::USUAL });
    member.start();
    member.wait_until_ready();
    let ignored_frames = b"\0\0\0\xff\0\0\0\0\0".repeat(8 * 1024);
    let noisy = stall(member.peer_port, &[OPENING, &ignored_frames].concat()).await;
    timeout(WAIT_MAX, noisy).await.expect("the size is limited");
    let stalled = FuturesUnordered::new();
    for _ in 0..150 {
        stalled.push(stall(member.peer_port, OPENING).await);
    }
    timeout(WAIT_MAX, stalled.take(150 - 128).count()).await.expect("the number is limited");
}

#[tokio::test]
async fn an_unidentified_connection_is_limited_in_time() {
    let cluster = Cluster::start(1);
    let stalled = stall(cluster.members[0].peer_port, &OPENING[..1]).await;
    timeout(WAIT_MAX, stalled).await.expect("it is closed");
}

#[test]
fn a_loose_data_directory_works_with_a_warning() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    assert!(!member.process().stderr.text().contains("other users"));
    member.stop();
    let files = fs::read_dir(member.files()).unwrap().map(|entry| entry.unwrap().path());
    for path in files.chain(member.files().ancestors().take(4).map(Into::into)) {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
    fs::set_permissions(member.files(), Permissions::from_mode(0o770)).unwrap();
    member.start();
    member.wait_until_ready();
    member
        .process()
        .stderr
        .wait_for("other users can access the data directory, which has mode 0770");
}
