//! Sends every call to the members in turn, and checks the exact response bodies.

use std::cell::Cell;

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Answer, Request};
use serde_json::{Value, json};

use crate::client::{DONE, ask, check, leader, ports};

#[test]
fn with_one_member() {
    call_everything(&Cluster::start(1));
}

#[test]
fn with_three_members() {
    call_everything(&Cluster::start(3));
}

#[test]
fn with_five_members() {
    call_everything(&Cluster::start(5));
}

/// A round-robin client of all members.
struct Round {
    ports: Vec<u16>,
    next: Cell<usize>,
}

impl Round {
    fn port(&self) -> u16 {
        let next = self.next.get();
        self.next.set(next + 1);
        self.ports[next % self.ports.len()]
    }

    #[track_caller]
    fn check(&self, call: &str, body: impl Into<Option<&'static str>>, expected: (u16, &str)) {
        check(self.port(), call, body.into(), expected);
    }

    /// Asserts that a call fails with this status and error text.
    #[track_caller]
    fn rejects(&self, call: &str, body: impl Into<Option<&'static str>>, status: u16, error: &str) {
        let (method, path) = call.split_once(' ').unwrap();
        let answer = ask(self.port(), method, path, body.into());
        assert_eq!(answer.status, status, "{call}: {answer:?}");
        let output = answer.json();
        assert_eq!(output["success"], false);
        let text = output["error"].as_str().expect("a reason");
        assert!(text.contains(error), "{call}: {text}");
    }

    fn get(&self, path: &str) -> Answer {
        ask(self.port(), "GET", path, None)
    }
}

fn call_everything(cluster: &Cluster) {
    let round = Round { ports: ports(cluster), next: Cell::new(0) };
    topics(&round);
    messages(&round);
    keys(&round);
    encodings(&round);
    commands(&round);
    probes(&round);
    status(cluster, &round);
}

const REJECTED: &str = r#"{"success":false}"#;

fn topics(round: &Round) {
    round.check("GET /topic", None, (200, r#"{"success":true,"topics":[]}"#));
    round.check("PUT /topic", r#"{"topic":"zeta"}"#, DONE);
    round.check("PUT /topic", r#"{"topic":"zeta"}"#, (409, REJECTED));
    round.check("PUT /topic", r#"{"topic":"alpha and more"}"#, DONE);
    round.check("PUT /topic", r#"{"topic":"ключ/1"}"#, DONE);
    let all = r#"{"success":true,"topics":["zeta","alpha and more","ключ/1"]}"#;
    round.check("GET /topic", None, (200, all));
}

fn messages(round: &Round) {
    round.check("PUT /message", r#"{"topic":"none","message":"m"}"#, (404, REJECTED));
    round.check("GET /message/none", None, (404, REJECTED));
    round.check("GET /message/zeta", None, (404, REJECTED));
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
        check(round.port(), "PUT /message", Some(&body), DONE);
    }
    round.check("PUT /message", r#"{"message":"other","topic":"ключ/1"}"#, DONE);
    for message in messages {
        let taken = format!(r#"{{"success":true,"message":{message}}}"#);
        round.check("GET /message/zeta", None, (200, &taken));
    }
    round.check("GET /message/zeta", None, (404, REJECTED));
    let other = (200, r#"{"success":true,"message":"other"}"#);
    round.check("GET /message/%D0%BA%D0%BB%D1%8E%D1%87/1", None, other);
    // A HEAD request must not consume a message.
    round.check("PUT /message", r#"{"topic":"zeta","message":"kept"}"#, DONE);
    let looked = Request::new("HEAD", "/message/zeta").send(round.port()).unwrap();
    assert_eq!((looked.status, looked.header("allow")), (405, Some("GET")));
    round.check("GET /message/zeta", None, (200, r#"{"success":true,"message":"kept"}"#));
}

fn keys(round: &Round) {
    let pairs = r#"{"y":7,"name":"Ada","o":{"a": [1, 2.50]},"t":true,"z":null,"e":""}"#;
    round.check("PUT /kv", pairs, DONE);
    for (key, value) in [
        ("y", "7"),
        ("name", r#""Ada""#),
        ("o", r#"{"a": [1, 2.50]}"#),
        ("t", "true"),
        ("z", "null"),
        ("e", r#""""#),
    ] {
        let found = format!(r#"{{"success":true,"key":"{key}","value":{value}}}"#);
        round.check(&format!("GET /kv/{key}"), None, (200, &found));
    }
    round.check("PUT /kv/y", r#"{"value":[8]}"#, DONE);
    round.check("GET /kv/y", None, (200, r#"{"success":true,"key":"y","value":[8]}"#));
    // Keys may contain slashes and percent-encoded characters.
    round.check("PUT /kv/a/b%20c", r#"{"value":"d"}"#, DONE);
    let found = (200, r#"{"success":true,"key":"a/b c","value":"d"}"#);
    round.check("GET /kv/a%2Fb%20c", None, found);
    round.check("DELETE /kv/a/b%20c", None, DONE);
    round.rejects("DELETE /kv/a/b%20c", None, 404, "key \"a/b c\" not found");
    round.rejects("GET /kv/a/b%20c", None, 404, "\" not found");
    // A multi-key put is atomic.
    round.rejects("PUT /kv", r#"{"all":1,"":2}"#, 400, "a key is empty");
    round.rejects("GET /kv/all", None, 404, "\" not found");
}

fn encodings(round: &Round) {
    // The stored bytes do not depend on the encoding of the request.
    round.check("PUT /kv/seven", r#"{"value":"7"}"#, DONE);
    round.check("GET /kv/seven", None, (200, r#"{"success":true,"key":"seven","value":7}"#));
    let text = (200, r#"{"success":true,"key":"seven","value":"7"}"#);
    round.check("GET /kv/seven?encoding=text", None, text);
    round.check("PUT /kv/bytes?encoding=base64", r#"{"value":"AP8="}"#, DONE);
    let base64 = (200, r#"{"success":true,"key":"bytes","value":"AP8="}"#);
    round.check("GET /kv/bytes?encoding=base64", None, base64);
    round.rejects("GET /kv/bytes", None, 406, "?encoding=base64");
    round.rejects("GET /kv/bytes?encoding=hex", None, 400, "encoding=json, text or base64");
    round.rejects("PUT /kv?encoding=base64", r#"{"a":"QQ==","b":7}"#, 400, "must be a string");
}

fn commands(round: &Round) {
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
        check(round.port(), "POST /executeCommand", Some(&body), (status, &result));
    }
    round.check("GET /kv/x", None, (200, r#"{"success":true,"key":"x","value":1}"#));
    let call = "POST /executeCommand";
    round.rejects(call, r#"{"command":"GET nothing"}"#, 404, "key \"nothing\" not found");
    round.rejects(call, r#"{"command":"POP jobs"}"#, 404, "no message");
    round.rejects(call, r#"{"command":"POP none"}"#, 404, "no message");
    round.rejects(call, r#"{"command":"APPEND none m"}"#, 404, "create it with CREATE");
    round.rejects(call, r#"{"command":"CREATE jobs"}"#, 409, "already");
    round.rejects(call, r#"{"command":"GET bytes"}"#, 406, "not UTF-8");
    round.rejects(call, r#"{"command":"FLY"}"#, 400, "type HELP for a list");
    round.rejects(call, r#"{"command":"SET x"}"#, 400, "Usage: SET KEY VALUE");
}

fn probes(round: &Round) {
    assert_eq!(round.get("/version").json()["etcdserver"], "3.7.5");
    assert_eq!(round.get("/health").json(), json!({ "health": "true", "reason": "" }));
    assert_eq!(round.get("/livez").parts(), (200, "ok"));
    assert_eq!(round.get("/readyz").parts(), (200, "ok"));
    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]non_learner ok\n[+]space ok\n[+]serving ok\nok";
    assert_eq!(round.get("/readyz?verbose").parts(), (200, verbose));
}

fn status(cluster: &Cluster, round: &Round) {
    let count = cluster.members.len();
    let leader = leader(cluster);
    // Every member must report this last entry as committed and applied.
    round.check("PUT /kv/last", r#"{"value":1}"#, DONE);
    let of = |index: usize| -> Value {
        // A linearizable read ensures that the member has applied the entry.
        let port = cluster.members[index].client_port;
        assert_eq!(ask(port, "GET", "/kv/last", None).status, 200);
        ask(port, "GET", "/status", None).json()
    };
    let leading = of(leader);
    assert_eq!(leading["role"], "Leader");
    assert_eq!(leading["election_timer"], Value::Null);
    let peers = leading["peers"].as_array().unwrap();
    assert_eq!(peers.len(), count - 1);
    for peer in peers {
        assert!(peer["match_index"].as_u64() < peer["next_index"].as_u64(), "{peer}");
    }
    for (index, member) in cluster.members.iter().enumerate() {
        let status = of(index);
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
            assert!(timer["limit_ms"].as_u64() >= Some(300), "{timer}");
        }
    }
}
