//! The likely mistakes of a person with curl. Each error names its cause, and shows what to type.
//!
//! The routes and their fields come from the OpenAPI document, so the tests cover a new one too.

use quorate_harness::clients::gateway::Call;
use quorate_harness::clients::http::{Answer, Request};
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::client::{ask, fields_of, send_line};

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Bodies that no route accepts, each with a fragment of its error.
const BODIES: &[(&[u8], &str)] = &[
    (b"7", "expected an object"),
    (b"\"text\"", "invalid type: string, expected an object"),
    (b"[1]", "expected an object"),
    (b" ", "EOF while parsing"),
    (b"body.json", "expected value at line 1 column 1"),
    (b"{\n'value':7}", "key must be a string at line 2 column 1"),
    (b"{", "EOF while parsing"),
    (b"\xff\xfe{\0}\0", "expected value"),
];

/// A documented route that takes a body.
struct Route {
    verb: String,
    /// The path with its required parameters.
    target: String,
    /// The names of the body's fields.
    fields: Vec<String>,
    /// A valid body, or `null`.
    example: Value,
}

impl Route {
    async fn all(member: &Member) -> Vec<Self> {
        let document = ask(member, "GET", "/openapi.json", None).await.json();

        let mut routes = Vec::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (verb, operation) in item.as_object().unwrap() {
                let Some(body) = operation.get("requestBody") else { continue };
                let content = &body["content"]["application/json"];

                let listed = &content["schema"];
                let shared = listed["$ref"].as_str().and_then(|to| document.pointer(&to[1..]));
                let properties = shared.unwrap_or(listed)["properties"].as_object();

                let query = if path.starts_with("/lock/") { "?lease=1" } else { "" };
                routes.push(Self {
                    verb: verb.to_uppercase(),
                    target: path.replace(['{', '}'], "") + query,
                    fields: properties.into_iter().flat_map(|all| all.keys().cloned()).collect(),
                    example: content["example"].clone(),
                });
            }
        }

        assert!(routes.len() >= 19, "{}", routes.len());
        routes
    }

    async fn send(&self, member: &Member, body: impl Into<Vec<u8>>) -> Answer {
        member.send(&Request::new(&self.verb, &self.target).body(body)).await
    }
}

/// Returns the text of an error, or an empty one if the response has none.
fn error_of(answer: &Answer) -> String {
    answer.json()["error"].as_str().unwrap_or_default().to_owned()
}

/// Returns true if an error shows a JSON object to send.
fn has_example(error: &str) -> bool {
    error.split_once("; send ").is_some_and(|(_, rest)| rest.contains("{\""))
}

#[test]
fn the_check_refuses_a_missing_example() {
    assert!(has_example(r#"expected an object; send {"value":7}"#));
    assert!(!has_example("expected an object"));
}

#[tokio::test(start_paused = true)]
async fn every_route_names_the_mistake_in_its_body() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for route in Route::all(member).await {
        for &(body, cause) in BODIES {
            let answer = route.send(member, body).await;
            let error = error_of(&answer);
            assert!(answer.status == 400 && has_example(&error), "{}: {answer:?}", route.target);

            // A login has one text for all mistakes, so that it never quotes a password.
            let names_cause = error.contains(cause) || route.target == "/login";
            assert!(names_cause, "{}: {error} lacks {cause:?}", route.target);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_wrong_field_begins_with_its_path() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let values = json!([null, true, -1, 1.5, "x", [5], ["x"], [{"x": 1}], [{"put": 5}], {"x": 1}]);

    let mut rejected = 0;
    for route in Route::all(member).await {
        for field in &route.fields {
            for value in values.as_array().unwrap() {
                let mut body = route.example.clone();
                body[field] = value.clone();

                // Some of these values are valid for the field.
                let error = error_of(&route.send(member, body.to_string()).await);
                if error.contains("invalid JSON") && !error.contains("missing field") {
                    let has_path = error.starts_with(field) || route.target == "/login";
                    assert!(has_path && has_example(&error), "{} {body}: {error}", route.target);
                    rejected += 1;
                }
            }
        }
    }
    assert!(rejected > 300, "{rejected}");
}

#[tokio::test(start_paused = true)]
async fn an_error_names_the_field_or_the_request_to_use() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for (call, expected) in [
        (r#"POST /take {"max":"2"}"#, r#"max: invalid JSON: invalid type: string "2", expected"#),
        (r#"PUT /topic {"topic":"t","settings":{"discard_dead":1}}"#, "settings.discard_dead: "),
        (r#"POST /ack {"topic":"t","deliveries":[1,-2]}"#, "deliveries[1]: invalid JSON"),
        (r#"PUT /messages?encoding=text {"topic":"t","messages":["a",2]}"#, "messages[1]: with"),
        (r#"POST /purge {"topic":"t","state":5}"#, "expected the name of a state"),
        (r#"POST /purge {"topic":"t","state":"old"}"#, "`old`, expected one of `waiting`"),
        (r#"POST /purge {"topic":"t"}"#, r#""all":true"#),
        (r#"PUT /kv/k {"value":blue}"#, "value: invalid JSON: expected value at line 1 column 10"),
        (r#"PUT /kv {"a":1,"b":blue}"#, "b: invalid JSON: expected value"),
        (
            r#"POST /lease {"ttl":9000000001}"#,
            "too large lease TTL; use a ttl of at most 9000000000",
        ),
        (r#"PUT /kv/k?ttl=9000000001 {"value":1}"#, "at most 9000000000 seconds"),
        (r#"POST /kv/k {"value":1}"#, "curl -X PUT HOST:PORT/kv/KEY -d JSON"),
        ("PUT /topic/jobs", "curl -X PUT HOST:PORT/topic -d JSON"),
        ("GET /topics", "try: curl HOST:PORT/topic or curl HOST:PORT/topic/TOPIC"),
        ("GET /take/jobs", "try: curl -X POST HOST:PORT/take -d"),
    ] {
        let error = error_of(&send_line(member, call).await);
        assert!(error.contains(expected), "{call}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_in_a_transaction_has_the_whole_path() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    let get = json!({ "get": { "key": "a" } });
    for (body, path) in [
        (json!({ "then": [get, get, { "put": { "ttl": "1s" } }] }), "then[2].put.ttl"),
        (json!({ "then": [{ "put": { "key": "a", "value": 7 } }] }), "then[0].put.value"),
        (json!({ "else": [get, { "increment": {} }] }), "else[1].increment"),
        (json!({ "else": [{ "get": { "key_base64": "*" } }] }), "else[0].get.key_base64"),
        (json!({ "if": [{ "key": "a", "is": 1 }] }), "if[0].is"),
        (json!({ "if": [{ "key": "a", "is": "<", "value": 1.5 }] }), "if[0].value"),
        (json!({ "ack": [{ "delivery": -1 }] }), "ack[0].delivery"),
        (json!({ "send": [{ "topic": "t", "message": 7 }] }), "send[0].message"),
    ] {
        let answer = send_line(member, &format!("POST /txn?encoding=text {body}")).await;
        assert!(error_of(&answer).starts_with(&format!("{path}: ")), "{body}: {answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_quotes_no_data_and_does_not_grow_with_the_request() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for call in [
        r#"PUT /kv/k "{\"value\":\"secret\"}""#,
        r#"PUT /kv "secret""#,
        r#"PUT /kv/k?encoding=text {"value":{"token":"secret"}}"#,
        r#"PUT /messages {"topic":"t","messages":"secret"}"#,
        r#"POST /login {"name":"root","secret"}"#,
    ] {
        let answer = send_line(member, call).await;
        assert!(answer.status == 400 && !answer.body.contains("secret"), "{call}: {answer:?}");
    }

    for call in [
        r#"POST /take {"LONG":1}"#,
        r#"POST /take {"max":"LONG"}"#,
        r#"POST /purge {"topic":"t","ids":["LONG"]}"#,
        r#"PUT /kv {"LONG":1,"LONG":2}"#,
        r#"PUT /kv?encoding=text {"LONG":1}"#,
        "GET /kv/k?encoding=LONG",
    ] {
        let answer = send_line(member, &call.replace("LONG", &"x".repeat(5_000))).await;
        assert!(answer.status == 400 && answer.body.len() < 400, "{call}: {answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_method_shows_the_right_command() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    for Route { verb, target, .. } in Route::all(member).await {
        let answer = ask(member, "BREW", &target, None).await;
        assert_eq!(answer.status, 405, "{target}");

        let error = error_of(&answer);
        assert!(error.contains(&format!("curl -X {verb} ")), "{target}: {error}");
        assert!(!error.contains("DELETE"), "{target}: {error}");
        assert!(error.contains("-d JSON"), "{target}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_byte_order_mark_makes_no_difference() {
    let mut statuses = Vec::new();

    for mark in ["", BYTE_ORDER_MARK] {
        let cluster = Cluster::start(1).await;
        let member = &cluster.members[0];

        let mut of_cluster = Vec::new();
        for route in Route::all(member).await {
            let answer = route.send(member, format!("{mark}{}\r\n", route.example)).await;
            of_cluster.push((route.target, answer.status, error_of(&answer)));
        }
        statuses.push(of_cluster);

        // The gateway has one parser for single requests, and another for streams.
        let url = &member.client_url();
        for (path, body) in
            [("kv/put", r#"{"key":"YQ=="}"#), ("watch", r#"{"create_request":{"key":"YQ=="}}"#)]
        {
            let body = format!("{mark}{body}");
            assert_eq!(Call::post(url, path, &[], &body).await.status().await, 200, "{path}");
        }

        // A mark inside a value is data.
        fields_of(member, &format!(r#"PUT /kv/k {mark}{{"value":"{BYTE_ORDER_MARK}"}}"#)).await;
        assert_eq!(fields_of(member, "GET /kv/k").await["value"], BYTE_ORDER_MARK);
    }

    assert_eq!(statuses[0], statuses[1]);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_head_has_no_body_in_http2() {
    let mut cluster = Cluster::new(1);
    let client_socket = cluster.members[0].socket.clone();
    let metrics_socket = client_socket.with_extension("metrics");
    let flag = format!("--listen-metrics-urls=unix://{}", metrics_socket.display());
    cluster.members[0].flags.push(flag);
    cluster.start_all().await;

    for (socket, path, status) in [
        (&client_socket, "/v3/kv/range", 405),
        (&client_socket, "/nowhere", 404),
        (&metrics_socket, "/kv/k", 404),
    ] {
        let stream = UnixStream::connect(socket).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);

        let request = hyper::Request::head(format!("http://localhost{path}")).body(()).unwrap();
        let (response, _) = sender.send_request(request, true).unwrap();
        let mut response = response.await.unwrap();
        assert_eq!(response.status(), status, "{path}");

        while let Some(data) = response.body_mut().data().await {
            assert!(data.unwrap().is_empty(), "{path}");
        }
    }
}
