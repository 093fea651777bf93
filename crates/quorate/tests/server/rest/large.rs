//! Responses that are sent in pieces, by REST and by the gateway.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use h2::RecvStream;
use quorate_client::PutOptions;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::rest::{connect, open};
use quorate_harness::in_time;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::Cluster;
use serde_json::{Value, json};

use super::client::ask;

/// Reads a response up to its end, or up to the end of a number of lines.
async fn read(body: &mut RecvStream, mut lines: usize) -> String {
    let mut text = Vec::new();
    while 0 < lines
        && let Some(data) = in_time(body.data()).await.transpose().unwrap()
    {
        body.flow_control().release_capacity(data.len()).unwrap();
        lines -= data.iter().filter(|byte| **byte == b'\n').count();
        text.extend(data);
    }

    String::from_utf8(text).unwrap()
}

#[tokio::test(start_paused = true)]
async fn long_keys_and_values_arrive_unchanged() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let http2 = connect(member.connect().await, 1000).await;

    let text = String::from_iter(('\0'..'\u{900}').cycle().take(20_000));
    let quoted = json!(text);
    let base64 = STANDARD.encode(&text);
    let long_key = format!("k{}", "é".repeat(500));
    let array = format!("[{}1]", "1,\r\n".repeat(9000));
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
        let answer = ask(member, parts.next().unwrap(), parts.next().unwrap(), parts.next()).await;
        assert!(answer.body == expected, "{call}");
    }

    let length = ask(member, "GET", "/kv/k", None).await.body.len().to_string();
    assert_eq!(ask(member, "HEAD", "/kv/k", None).await.header("content-length"), Some(&*length));

    let (status, mut body) = open(&http2, "DELETE /kv/k").await;
    assert!(status == 412 && read(&mut body, 1).await.ends_with(&format!(",{pair}}}\n")));

    let next = ask(member, "GET", "/kv?limit=2", None).await.json()["next"].take();
    let page =
        ask(member, "GET", &format!("/kv?page={}", next.as_str().unwrap()), None).await.json();
    assert_eq!(page["pairs"][0]["key_base64"], "a/8=");

    let events = [pair, long_pair.replace(['\r', '\n'], " "), binary].into_iter().zip(2..);
    let lines = events.map(|(pair, at)| format!("{{\"type\":\"put\",{pair},\"revision\":{at}}}\n"));
    let watched =
        read(&mut open(&http2, "GET /watch?revision=2&heartbeat_ms=60000").await.1, 4).await;
    assert!(watched.split_once('\n').unwrap().1 == String::from_iter(lines));

    let range = read(&mut open(&http2, r#"POST /v3/kv/range {"key":"aw=="}"#).await.1, 1).await;
    assert!(range == ask(member, "POST", "/v3/kv/range", Some(r#"{"key":"aw=="}"#)).await.body);
    assert!(range.parse::<Value>().unwrap()["kvs"][0]["value"] == base64);

    let watch = r#"POST /v3/watch {"create_request":{"key":"aw==","start_revision":2}}"#;
    let watched = read(&mut open(&http2, watch).await.1, 2).await;
    let line: Value = watched.lines().last().unwrap().parse().unwrap();
    assert!(line["result"]["events"][0]["kv"]["value"] == base64);
}

#[tokio::test(start_paused = true)]
async fn an_error_quotes_only_the_ends_of_a_long_input() {
    let cluster = Cluster::start(1).await;
    let body = format!(r#"{{"command":"GET {}"}}"#, "é\u{7f}".repeat(10_000));
    let request = Request::new("POST", "/executeCommand").body(body);
    let answer = cluster.members[0].send(&request).await;
    assert!(answer.body.len() < 2000 && answer.body.contains("not found"), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_serves_more_than_a_thousand_watches() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let mut watches = Vec::new();
    for _ in 0..2 {
        let http2 = connect(member.connect().await, 1000).await;
        watches.extend(
            join_all((0..550).map(|_| open(&http2, "GET /watch?heartbeat_ms=60000"))).await,
        );
    }

    member.client(WAIT_MAX).put("k", "v", PutOptions::new()).await.unwrap();
    for (status, mut body) in watches {
        assert!(status == 200 && read(&mut body, 2).await.contains(r#""key":"k""#));
    }
}
