//! Responses that are sent in pieces, by REST and by the gateway.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::join_all;
use h2::RecvStream;
use h2::client::SendRequest;
use quorate_client::PutOptions;
use quorate_cluster::clients::http::Request;
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, Member};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::client::ask;

/// Opens an HTTP/2 connection that accepts `window` unread bytes of each response.
async fn connect(member: &Member, window: u32) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(("127.0.0.1", member.client_port)).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(window).initial_connection_window_size(1 << 30);
    let (client, connection) = builder.handshake(socket).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Sends a method, a path and a body. Waits for the head of the response.
async fn open(client: &SendRequest<Bytes>, call: &str) -> (u16, RecvStream) {
    let mut parts = call.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let request = hyper::Request::builder().method(method).uri(format!("http://localhost{path}"));
    let request = request.header("if-none-match", "*").body(()).unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut sender) = client.send_request(request, body.is_empty()).unwrap();
    if !body.is_empty() {
        sender.send_data(body.to_owned().into(), true).unwrap();
    }
    let response = response.await.unwrap();
    (response.status().as_u16(), response.into_body())
}

/// Reads a response up to its end, or up to the end of a number of lines.
async fn read(body: &mut RecvStream, mut lines: usize) -> String {
    let mut text = Vec::new();
    while 0 < lines
        && let Some(data) = body.data().await.transpose().unwrap()
    {
        body.flow_control().release_capacity(data.len()).unwrap();
        lines -= data.iter().filter(|byte| **byte == b'\n').count();
        text.extend(data);
    }
    String::from_utf8(text).unwrap()
}

#[tokio::test]
async fn long_keys_and_values_arrive_unchanged() {
    let cluster = Cluster::start(1);
    let (member, port) = (&cluster.members[0], cluster.members[0].client_port);
    let (client, http2) = (member.client(WAIT_MAX), connect(member, 1000).await);
    let text = String::from_iter(('\0'..'\u{900}').cycle().take(20_000));
    let (quoted, base64) = (json!(text), STANDARD.encode(&text));
    let (long_key, array) =
        (format!("k{}", "é".repeat(500)), format!("[{}1]", "1,\r\n".repeat(9000)));
    client.put("k", text.clone(), PutOptions::new()).await.unwrap();
    client.put(long_key.clone(), array.clone(), PutOptions::new()).await.unwrap();
    client.put(vec![b'k', 255], vec![255; 20_000], PutOptions::new()).await.unwrap();

    let pair = format!(r#""key":"k","value":{quoted}"#);
    let long_pair = format!(r#""key":"{long_key}","value":{array}"#);
    let binary =
        format!(r#""key_base64":"a/8=","value_base64":"{}""#, STANDARD.encode([255; 20_000]));
    let pairs = format!(
        r#"{{{pair},"revision":2}},{{{long_pair},"revision":3}},{{{binary},"revision":4}}"#
    );
    for (call, fields) in [
        ("GET /kv/k", pair.clone()),
        ("GET /kv/k?encoding=base64", format!(r#""key":"k","value":"{base64}""#)),
        ("GET /kv", format!(r#""revision":4,"count":3,"more":false,"pairs":[{pairs}]"#)),
        (r#"POST /executeCommand {"command":"GET k"}"#, format!(r#""result":{quoted}"#)),
    ] {
        let expected = format!("{{\"success\":true,{fields}}}\n");
        assert!(read(&mut open(&http2, call).await.1, usize::MAX).await == expected, "{call}");
        let mut parts = call.splitn(3, ' ');
        let answer = ask(port, parts.next().unwrap(), parts.next().unwrap(), parts.next());
        assert!(answer.body == expected, "{call}");
    }
    let length = ask(port, "GET", "/kv/k", None).body.len().to_string();
    assert_eq!(ask(port, "HEAD", "/kv/k", None).header("content-length"), Some(&*length));
    let (status, mut body) = open(&http2, "DELETE /kv/k").await;
    assert!(status == 412 && read(&mut body, 1).await.ends_with(&format!(",{pair}}}\n")));
    let next = ask(port, "GET", "/kv?limit=2", None).json()["next"].take();
    let page = ask(port, "GET", &format!("/kv?page={}", next.as_str().unwrap()), None).json();
    assert_eq!(page["pairs"][0]["key_base64"], "a/8=");

    let events = [pair, long_pair.replace(['\r', '\n'], " "), binary].into_iter().zip(2..);
    let lines = events.map(|(pair, at)| format!("{{\"type\":\"put\",{pair},\"revision\":{at}}}\n"));
    let watched =
        read(&mut open(&http2, "GET /watch?revision=2&heartbeat_ms=60000").await.1, 4).await;
    assert!(watched.split_once('\n').unwrap().1 == String::from_iter(lines));

    let range = read(&mut open(&http2, r#"POST /v3/kv/range {"key":"aw=="}"#).await.1, 1).await;
    assert!(range == ask(port, "POST", "/v3/kv/range", Some(r#"{"key":"aw=="}"#)).body);
    assert!(range.parse::<Value>().unwrap()["kvs"][0]["value"] == base64);
    let watch = r#"POST /v3/watch {"create_request":{"key":"aw==","start_revision":2}}"#;
    let watched = read(&mut open(&http2, watch).await.1, 2).await;
    let line: Value = watched.lines().last().unwrap().parse().unwrap();
    assert!(line["result"]["events"][0]["kv"]["value"] == base64);
}

#[test]
fn an_error_quotes_only_the_ends_of_a_long_input() {
    let cluster = Cluster::start(1);
    let body = format!(r#"{{"command":"GET {}"}}"#, "é\u{7f}".repeat(10_000));
    let request = Request::new("POST", "/executeCommand").body(body);
    let answer = request.send(cluster.members[0].client_port).unwrap();
    assert!(answer.body.len() < 2000 && answer.body.contains("not found"), "{answer:?}");
}

/// The JSON of each response has at least 1.3 MB, so each kind would need more than 130 MB.
#[tokio::test]
async fn unread_responses_are_not_encoded() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    member.client(WAIT_MAX).put("k", vec![1; 1_000_000], PutOptions::new()).await.unwrap();
    let process =
        procfs::process::Process::new(member.process.as_ref().unwrap().id().cast_signed());
    let peak_kib = || process.as_ref().unwrap().status().unwrap().vmhwm.unwrap();
    let (before, http2, mut unread) = (peak_kib(), connect(member, 100).await, Vec::new());
    for (call, expected) in [
        ("DELETE /kv/k?encoding=base64", 412),
        ("GET /kv?encoding=text", 200),
        ("GET /watch?revision=2&encoding=text", 200),
        (r#"POST /v3/kv/range {"key":"aw=="}"#, 200),
        (r#"POST /v3/watch {"create_request":{"key":"aw==","start_revision":2}}"#, 200),
    ] {
        for (status, body) in join_all((0..100).map(|_| open(&http2, call))).await {
            assert_eq!(status, expected, "{call}");
            unread.push(body);
        }
    }
    assert_eq!(ask(member.client_port, "PUT", "/kv/other", Some(r#"{"value":1}"#)).status, 200);
    let growth = peak_kib() - before;
    assert!(growth < 80_000, "the member grew by {growth} KiB");
}

#[tokio::test]
async fn a_member_serves_more_than_a_thousand_watches() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let mut watches = Vec::new();
    for _ in 0..2 {
        let http2 = connect(member, 1000).await;
        watches.extend(
            join_all((0..550).map(|_| open(&http2, "GET /watch?heartbeat_ms=60000"))).await,
        );
    }
    member.client(WAIT_MAX).put("k", "v", PutOptions::new()).await.unwrap();
    for (status, mut body) in watches {
        assert!(status == 200 && read(&mut body, 2).await.contains(r#""key":"k""#));
    }
}
