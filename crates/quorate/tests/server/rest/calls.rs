//! Sends every call to the members in turn, and checks the exact response bodies.

use std::cell::Cell;

use quorate_harness::clients::http::{Answer, Request};
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};

use super::client::{DONE, ask, check};

#[tokio::test(start_paused = true)]
async fn with_one_member() {
    call_everything(&Cluster::start(1).await).await;
}

#[tokio::test(start_paused = true)]
async fn with_three_members() {
    call_everything(&Cluster::start(3).await).await;
}

#[tokio::test(start_paused = true)]
async fn with_five_members() {
    call_everything(&Cluster::start(5).await).await;
}

/// A round-robin client of all members.
struct Round<'a> {
    members: &'a [Member],
    next: Cell<usize>,
}

impl Round<'_> {
    fn member(&self) -> &Member {
        let next = self.next.get();
        self.next.set(next + 1);
        &self.members[next % self.members.len()]
    }

    async fn check(&self, call: &str, body: impl Into<Option<&str>>, expected: (u16, &str)) {
        check(self.member(), call, body.into(), expected).await;
    }

    /// Asserts that a call fails with this status and error text.
    async fn rejects(&self, call: &str, body: impl Into<Option<&str>>, status: u16, error: &str) {
        let (method, path) = call.split_once(' ').unwrap();
        let answer = ask(self.member(), method, path, body.into()).await;
        assert_eq!(answer.status, status, "{call}: {answer:?}");

        let output = answer.json();
        assert_eq!(output["success"], false);
        let text = output["error"].as_str().expect("a reason");
        assert!(text.contains(error), "{call}: {text}");
    }

    async fn get(&self, path: &str) -> Answer {
        ask(self.member(), "GET", path, None).await
    }
}

async fn call_everything(cluster: &Cluster) {
    let round = Round { members: &cluster.members, next: Cell::new(0) };
    topics(&round).await;
    messages(&round).await;
    keys(&round).await;
    encodings(&round).await;
    commands(&round).await;
    probes(&round).await;
    status(cluster, &round).await;
}

const REJECTED: &str = r#"{"success":false}"#;

async fn topics(round: &Round<'_>) {
    round.check("GET /topic", None, (200, r#"{"success":true,"topics":[]}"#)).await;
    round.check("PUT /topic", r#"{"topic":"zeta"}"#, DONE).await;
    round.check("PUT /topic", r#"{"topic":"zeta"}"#, (409, REJECTED)).await;
    round.check("PUT /topic", r#"{"topic":"alpha and more"}"#, DONE).await;
    round.check("PUT /topic", r#"{"topic":"ключ/1"}"#, DONE).await;
    let all = r#"{"success":true,"topics":["zeta","alpha and more","ключ/1"]}"#;
    round.check("GET /topic", None, (200, all)).await;
}

async fn messages(round: &Round<'_>) {
    round.check("PUT /message", r#"{"topic":"none","message":"m"}"#, (404, REJECTED)).await;
    round.check("GET /message/none", None, (404, REJECTED)).await;
    round.check("GET /message/zeta", None, (404, REJECTED)).await;

    // Any JSON value is returned unchanged.
    let messages = [
        r#""hello""#,
        r#""""#,
        r#""7""#,
        "7",
        "-1.50e3",
        "null",
        r#"{"b": [1,  2.50], "a": {"b": "\u00e9"}}"#,
        r#""\"quoted\"\n""#,
    ];
    for message in messages {
        let body = format!(r#"{{"topic":"zeta","message":{message}}}"#);
        check(round.member(), "PUT /message", Some(&body), DONE).await;
    }

    round.check("PUT /message", r#"{"message":"other","topic":"ключ/1"}"#, DONE).await;
    for message in messages {
        let taken = format!(r#"{{"success":true,"message":{message}}}"#);
        round.check("GET /message/zeta", None, (200, &taken)).await;
    }

    round.check("GET /message/zeta", None, (404, REJECTED)).await;
    let other = (200, r#"{"success":true,"message":"other"}"#);
    round.check("GET /message/%D0%BA%D0%BB%D1%8E%D1%87/1", None, other).await;

    // A HEAD request must not consume a message.
    round.check("PUT /message", r#"{"topic":"zeta","message":"kept"}"#, DONE).await;
    let looked = round.member().send(&Request::new("HEAD", "/message/zeta")).await;
    assert_eq!((looked.status, looked.header("allow")), (405, Some("GET")));
    round.check("GET /message/zeta", None, (200, r#"{"success":true,"message":"kept"}"#)).await;
}

async fn keys(round: &Round<'_>) {
    let pairs = r#"{"y":7,"name":"Ada","o":{"a": [1, 2.50]},"t":true,"z":null,"e":""}"#;
    round.check("PUT /kv", pairs, DONE).await;
    for (key, value) in [
        ("y", "7"),
        ("name", r#""Ada""#),
        ("o", r#"{"a": [1, 2.50]}"#),
        ("t", "true"),
        ("z", "null"),
        ("e", r#""""#),
    ] {
        let found = format!(r#"{{"success":true,"key":"{key}","value":{value}}}"#);
        round.check(&format!("GET /kv/{key}"), None, (200, &found)).await;
    }

    round.check("PUT /kv/y", r#"{"value":[8]}"#, DONE).await;
    round.check("GET /kv/y", None, (200, r#"{"success":true,"key":"y","value":[8]}"#)).await;

    // Keys may contain slashes and percent-encoded characters.
    round.check("PUT /kv/a/b%20c", r#"{"value":"d"}"#, DONE).await;
    let found = (200, r#"{"success":true,"key":"a/b c","value":"d"}"#);
    round.check("GET /kv/a%2Fb%20c", None, found).await;
    round.check("DELETE /kv/a/b%20c", None, DONE).await;
    round.rejects("DELETE /kv/a/b%20c", None, 404, "key \"a/b c\" not found").await;
    round.rejects("GET /kv/a/b%20c", None, 404, "\" not found").await;

    // A multi-key put is atomic.
    round.rejects("PUT /kv", r#"{"all":1,"":2}"#, 400, "a key is empty").await;
    round.rejects("GET /kv/all", None, 404, "\" not found").await;
}

async fn encodings(round: &Round<'_>) {
    // A string stays a string in each encoding, but the plain text 7 is a number in JSON.
    let text = (200, r#"{"success":true,"key":"seven","value":"7"}"#);
    round.check("PUT /kv/seven", r#"{"value":"7"}"#, DONE).await;
    round.check("GET /kv/seven", None, text).await;
    round.check("PUT /kv/seven?encoding=text", r#"{"value":"7"}"#, DONE).await;
    round.check("GET /kv/seven", None, (200, r#"{"success":true,"key":"seven","value":7}"#)).await;
    round.check("GET /kv/seven?encoding=text", None, text).await;
    round.check("PUT /kv/bytes?encoding=base64", r#"{"value":"AP8="}"#, DONE).await;
    let base64 = (200, r#"{"success":true,"key":"bytes","value":"AP8="}"#);
    round.check("GET /kv/bytes?encoding=base64", None, base64).await;
    round.rejects("GET /kv/bytes", None, 406, "?encoding=base64").await;
    round.rejects("GET /kv/bytes?encoding=hex", None, 400, "`json`, `text`, `base64`").await;
    round
        .rejects("PUT /kv?encoding=base64", r#"{"a":"QQ==","b":7}"#, 400, "must be a string")
        .await;
}

async fn commands(round: &Round<'_>) {
    let ran = |result: &str| (200, format!(r#"{{"success":true,"result":"{result}"}}"#));
    for (command, result) in [
        ("SET x 1", "OK"),
        ("get x", "1"),
        ("SET greeting 'hello world'", "OK"),
        ("GET greeting", "hello world"),
        ("DEL greeting", "OK"),
        ("CREATE jobs", "OK"),
        ("APPEND jobs 'first one'", "OK"),
        ("APPEND jobs 2", "OK"),
        ("POP jobs", "first one"),
        ("POP jobs", "2"),
        ("HELP get", "GET KEY: reads the value of the key"),
    ] {
        let body = format!(r#"{{"command":"{command}"}}"#);
        let (status, result) = ran(result);
        check(round.member(), "POST /executeCommand", Some(&body), (status, &result)).await;
    }

    round.check("GET /kv/x", None, (200, r#"{"success":true,"key":"x","value":1}"#)).await;

    let call = "POST /executeCommand";
    round.rejects(call, r#"{"command":"GET nothing"}"#, 404, "key \"nothing\" not found").await;
    round.rejects(call, r#"{"command":"POP jobs"}"#, 404, "no message").await;
    round.rejects(call, r#"{"command":"POP none"}"#, 404, "no message").await;
    round.rejects(call, r#"{"command":"APPEND none m"}"#, 404, "create it with CREATE").await;
    round.rejects(call, r#"{"command":"CREATE jobs"}"#, 409, "already").await;
    round.rejects(call, r#"{"command":"GET bytes"}"#, 406, "not UTF-8").await;
    round.rejects(call, r#"{"command":"FLY"}"#, 400, "type HELP for a list").await;
    round.rejects(call, r#"{"command":"SET x"}"#, 400, "Usage: SET KEY VALUE").await;
}

async fn probes(round: &Round<'_>) {
    assert_eq!(round.get("/version").await.json()["etcdserver"], "3.7.5");
    assert_eq!(round.get("/health").await.json(), json!({ "health": "true", "reason": "" }));
    assert_eq!(round.get("/livez").await.parts(), (200, "ok"));
    assert_eq!(round.get("/readyz").await.parts(), (200, "ok"));
    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]non_learner ok\n[+]space ok\n[+]serving ok\nok";
    assert_eq!(round.get("/readyz?verbose").await.parts(), (200, verbose));
}

async fn status(cluster: &Cluster, round: &Round<'_>) {
    let count = cluster.members.len();
    let leader = cluster.leader().await;

    // Every member must report this last entry as committed and applied.
    round.check("PUT /kv/last", r#"{"value":1}"#, DONE).await;
    let of = async |index: usize| -> Value {
        // A linearizable read ensures that the member has applied the entry.
        let member = &cluster.members[index];
        assert_eq!(ask(member, "GET", "/kv/last", None).await.status, 200);
        ask(member, "GET", "/status", None).await.json()
    };

    let leading = of(leader).await;
    assert_eq!(leading["role"], "Leader");
    assert_eq!(leading["election_timer"], Value::Null);

    let peers = leading["peers"].as_array().unwrap();
    assert_eq!(peers.len(), count - 1);
    for peer in peers {
        assert!(peer["match_index"].as_u64() < peer["next_index"].as_u64(), "{peer}");
    }

    for (index, member) in cluster.members.iter().enumerate() {
        let status = of(index).await;
        assert_eq!(status["name"], member.name.as_str());
        assert_eq!(status["leader"], leading["id"]);
        assert_eq!((&status["term"], &status["cluster"]), (&leading["term"], &leading["cluster"]));
        assert!(status["commit_index"].as_u64() <= status["last_index"].as_u64(), "{status}");
        assert_eq!(status["commit_index"], status["applied_index"], "{status}");

        let last = status["log"].as_array().unwrap().last().unwrap();
        assert_eq!(last["entry"], "put \"last\"", "{status}");
        assert_eq!((&last["committed"], &last["term"]), (&json!(true), &status["term"]));
        assert_eq!(last["index"], status["last_index"]);

        let topics = json!([
            { "topic": "zeta", "length": 0 },
            { "topic": "alpha and more", "length": 0 },
            { "topic": "ключ/1", "length": 0 },
            { "topic": "jobs", "length": 0 },
        ]);
        assert_eq!(status["topics"], topics);

        if index != leader {
            assert_eq!((&status["role"], &status["peers"]), (&json!("Follower"), &json!([])));
            let timer = &status["election_timer"];
            assert!(timer["elapsed_ms"].as_u64() <= timer["limit_ms"].as_u64(), "{timer}");
            assert!(timer["limit_ms"].as_u64() >= Some(1000), "{timer}");
        }
    }
}
