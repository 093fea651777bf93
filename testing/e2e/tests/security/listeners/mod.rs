//! The client listeners with TLS, and their settings.

mod hostile;
mod settings;
mod sockets;

use std::io;

use quorate_harness::clients::http::{Answer, Request, read_answer};
use quorate_harness::clients::metrics::Page;
use quorate_harness::pki::Port;
use quorate_harness::{Cluster, Member, ports};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_tls::Tls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Channel;

const HOST: &str = "127.0.0.1";

/// Starts one member with mutual TLS and these flags.
fn start(flags: &str) -> Cluster {
    let mut cluster = Cluster::new_tls(1);
    cluster.members[0].flags = flags.split_whitespace().map(str::to_owned).collect();
    cluster.start_all();
    cluster
}

async fn send(tls: &Tls, port: u16, request: Request) -> io::Result<Answer> {
    let mut stream = tls.connect_http1(HOST, TcpStream::connect((HOST, port)).await?).await?;
    stream.write_all(&request.bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    read_answer(&mut &response[..], false)
}

/// Fetches a document as root.
async fn get(member: &Member, path: &str) -> Answer {
    let root = &member.pki.as_ref().unwrap().root;
    send(root, member.client_port, Request::new("GET", path)).await.unwrap()
}

async fn metrics(member: &Member) -> Page {
    Page::parse(&get(member, "/metrics").await.body)
}

fn range() -> tonic::Request<RangeRequest> {
    tonic::Request::new(RangeRequest { key: "k".into(), ..RangeRequest::default() })
}

#[tokio::test]
async fn metrics_name_topics_only_for_a_client_with_a_certificate() {
    let clear = ports::free();
    let cluster = start(&format!("--listen-metrics-urls http://{HOST}:{clear}"));
    let member = &cluster.members[0];
    let create = Request::new("PUT", "/topic").body(r#"{"topic":"private-topic"}"#);
    send(&cluster.pki().root, member.client_port, create).await.unwrap();

    assert!(get(member, "/metrics").await.body.contains("private-topic"));

    let open = Request::new("GET", "/metrics").send(clear).unwrap().body;
    assert_eq!(Page::parse(&open).value("quorate_queue_topics"), 1.0);
    assert!(!open.contains("private-topic"));
}

#[tokio::test]
async fn only_an_http_metrics_url_serves_clients_without_a_certificate() {
    let clear = ports::free();
    let secure = ports::free();
    let cluster =
        start(&format!("--listen-metrics-urls http://{HOST}:{clear},https://{HOST}:{secure}"));
    let pki = cluster.pki();
    let member = &cluster.members[0];
    let put = Request::new("POST", "/v3/kv/put").body(r#"{"key":"aw==","value":"dg=="}"#);
    assert_eq!(send(&pki.root, member.client_port, put).await.unwrap().status, 200);
    assert_eq!(get(member, "/kv/k").await.json()["value"], "v");
    for (path, status) in [("/readyz", 200), ("/livez", 200), ("/metrics", 200), ("/kv/k", 404)] {
        let request = Request::new("GET", path);
        assert_eq!(request.send(clear).unwrap().status, status, "{path}");
        assert_eq!(send(&pki.root, secure, request).await.unwrap().status, status, "{path}");
    }
    for (label, config) in pki.refused(Port::Client) {
        let tls = Tls::load(config).unwrap();
        for port in [member.client_port, secure] {
            let error = send(&tls, port, Request::new("GET", "/livez")).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{label}: {error}");
        }
    }
}

#[tokio::test]
async fn http2_works_without_being_negotiated() {
    let cluster = start("");
    let connector = Connector::new(Some(cluster.pki().root.clone())).http1();
    let endpoint = Channel::from_shared(cluster.members[0].client_url()).unwrap();
    KvClient::new(endpoint.connect_with_connector_lazy(connector)).range(range()).await.unwrap();
}

#[tokio::test]
async fn a_foreign_page_cannot_use_the_certificate_of_a_browser() {
    let cluster = start("--cors https://app.example");
    let pki = cluster.pki();
    let member = &cluster.members[0];
    for (host, origin, status) in [
        ("localhost", "https://localhost", 200),
        ("localhost", "https://app.example", 200),
        ("localhost", "https://evil.example", 403),
        ("localhost", "http://localhost", 403),
        ("evil.example", "https://evil.example", 421),
    ] {
        let rest = Request::to(host, "GET", "/status").header("origin", origin);
        let answer = send(&pki.root, member.client_port, rest).await.unwrap();
        assert_eq!(answer.status, status, "{origin}");
        // This call sets only `:authority`. The connection goes to loopback.
        let endpoint = Channel::from_shared(member.client_url()).unwrap();
        let endpoint = endpoint.origin(format!("https://{host}").parse().unwrap());
        let channel = endpoint.connect_with_connector_lazy(Connector::new(Some(pki.root.clone())));
        let mut request = range();
        request.metadata_mut().insert("origin", origin.parse().unwrap());
        let error = KvClient::new(channel).range(request).await.err();
        let code = (status != 200).then_some(Code::PermissionDenied);
        assert_eq!(error.as_ref().map(tonic::Status::code), code, "{origin}: {error:?}");
    }
}
