//! Every call, at all members in turn, and its body to the byte.

use std::cell::Cell;

use serde_json::{Value, json};

use crate::ask::{DONE, ask, leader, ports, says};
use crate::support::cluster::Cluster;
use crate::support::http::{Answer, Request};

#[test]
fn with_one_member() {
    tour(&Cluster::start(1));
}

#[test]
fn with_three_members() {
    tour(&Cluster::start(3));
}

#[test]
fn with_five_members() {
    tour(&Cluster::start(5));
}

/// The next call goes to the next member.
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
    fn says(&self, call: &str, body: impl Into<Option<&'static str>>, expected: (u16, &str)) {
        says(self.port(), call, body.into(), expected);
    }

    /// A refusal with a reason.
    #[track_caller]
    fn refuses(&self, call: &str, body: impl Into<Option<&'static str>>, status: u16, error: &str) {
        let (method, path) = call.split_once(' ').unwrap();
        let answer = ask(self.port(), method, path, body.into());
        assert_eq!(answer.status, status, "{call}: {answer:?}");
        let said = answer.json();
        assert_eq!(said["success"], false);
        let text = said["error"].as_str().expect("a reason");
        assert!(text.contains(error), "{call}: {text}");
    }

    fn get(&self, path: &str) -> Answer {
        ask(self.port(), "GET", path, None)
    }
}

fn tour(cluster: &Cluster) {
    let round = Round { ports: ports(cluster), next: Cell::new(0) };
    topics(&round);
    messages(&round);
    keys(&round);
    encodings(&round);
    commands(&round);
    probes(&round);
    status(cluster, &round);
}

const REFUSED: &str = r#"{"success":false}"#;

fn topics(round: &Round) {
    round.says("GET /topic", None, (200, r#"{"success":true,"topics":[]}"#));
    round.says("PUT /topic", r#"{"topic":"zeta"}"#, DONE);
    round.says("PUT /topic", r#"{"topic":"zeta"}"#, (409, REFUSED));
    round.says("PUT /topic", r#"{"topic":"alpha and more"}"#, DONE);
    round.says("PUT /topic", r#"{"topic":"ключ/1"}"#, DONE);
    let all = r#"{"success":true,"topics":["zeta","alpha and more","ключ/1"]}"#;
    round.says("GET /topic", None, (200, all));
}

fn messages(round: &Round) {
    round.says("PUT /message", r#"{"topic":"none","message":"m"}"#, (404, REFUSED));
    round.says("GET /message/none", None, (404, REFUSED));
    round.says("GET /message/zeta", None, (404, REFUSED));
    // Whatever JSON: it comes back as it was sent.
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
        says(round.port(), "PUT /message", Some(&body), DONE);
    }
    round.says("PUT /message", r#"{"message":"other","topic":"ключ/1"}"#, DONE);
    for message in messages {
        let taken = format!(r#"{{"success":true,"message":{message}}}"#);
        round.says("GET /message/zeta", None, (200, &taken));
    }
    round.says("GET /message/zeta", None, (404, REFUSED));
    let other = (200, r#"{"success":true,"message":"other"}"#);
    round.says("GET /message/%D0%BA%D0%BB%D1%8E%D1%87/1", None, other);
    // A look at the head takes nothing.
    round.says("PUT /message", r#"{"topic":"zeta","message":"kept"}"#, DONE);
    let looked = Request::new("HEAD", "/message/zeta").send(round.port()).unwrap();
    assert_eq!((looked.status, looked.header("allow")), (405, Some("GET")));
    round.says("GET /message/zeta", None, (200, r#"{"success":true,"message":"kept"}"#));
}

fn keys(round: &Round) {
    let pairs = r#"{"y":7,"name":"Ada","o":{"a": [1, 2.50]},"t":true,"z":null,"e":""}"#;
    round.says("PUT /kv", pairs, DONE);
    for (key, value) in [
        ("y", "7"),
        ("name", r#""Ada""#),
        ("o", r#"{"a": [1, 2.50]}"#),
        ("t", "true"),
        ("z", "null"),
        ("e", r#""""#),
    ] {
        let found = format!(r#"{{"success":true,"key":"{key}","value":{value}}}"#);
        round.says(&format!("GET /kv/{key}"), None, (200, &found));
    }
    round.says("PUT /kv/y", r#"{"value":[8]}"#, DONE);
    round.says("GET /kv/y", None, (200, r#"{"success":true,"key":"y","value":[8]}"#));
    // Slashes and all that a URL cannot have as it is.
    round.says("PUT /kv/a/b%20c", r#"{"value":"d"}"#, DONE);
    let found = (200, r#"{"success":true,"key":"a/b c","value":"d"}"#);
    round.says("GET /kv/a%2Fb%20c", None, found);
    round.says("DELETE /kv/a/b%20c", None, DONE);
    round.refuses("DELETE /kv/a/b%20c", None, 404, "key \"a/b c\" not found");
    round.refuses("GET /kv/a/b%20c", None, 404, "\" not found");
    // All of them or none.
    round.refuses("PUT /kv", r#"{"all":1,"":2}"#, 400, "a key is empty");
    round.refuses("GET /kv/all", None, 404, "\" not found");
}

fn encodings(round: &Round) {
    // The same bytes, whichever way they came.
    round.says("PUT /kv/seven", r#"{"value":"7"}"#, DONE);
    round.says("GET /kv/seven", None, (200, r#"{"success":true,"key":"seven","value":7}"#));
    let text = (200, r#"{"success":true,"key":"seven","value":"7"}"#);
    round.says("GET /kv/seven?encoding=text", None, text);
    round.says("PUT /kv/bytes?encoding=base64", r#"{"value":"AP8="}"#, DONE);
    let base64 = (200, r#"{"success":true,"key":"bytes","value":"AP8="}"#);
    round.says("GET /kv/bytes?encoding=base64", None, base64);
    round.refuses("GET /kv/bytes", None, 406, "?encoding=base64");
    round.refuses("GET /kv/bytes?encoding=hex", None, 400, "encoding=json, text or base64");
    round.refuses("PUT /kv?encoding=base64", r#"{"a":"QQ==","b":7}"#, 400, "must be a string");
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
        says(round.port(), "POST /executeCommand", Some(&body), (status, &result));
    }
    round.says("GET /kv/x", None, (200, r#"{"success":true,"key":"x","value":1}"#));
    let call = "POST /executeCommand";
    round.refuses(call, r#"{"command":"GET nothing"}"#, 404, "key \"nothing\" not found");
    round.refuses(call, r#"{"command":"POP jobs"}"#, 404, "no message");
    round.refuses(call, r#"{"command":"POP none"}"#, 404, "no message");
    round.refuses(call, r#"{"command":"APPEND none m"}"#, 404, "create it with CREATE");
    round.refuses(call, r#"{"command":"CREATE jobs"}"#, 409, "already");
    round.refuses(call, r#"{"command":"GET bytes"}"#, 406, "not UTF-8");
    round.refuses(call, r#"{"command":"FLY"}"#, 400, "type HELP for a list");
    round.refuses(call, r#"{"command":"SET x"}"#, 400, "Usage: SET KEY VALUE");
}

fn probes(round: &Round) {
    assert_eq!(round.get("/version").json()["etcdserver"], "3.6.4");
    assert_eq!(round.get("/health").json(), json!({ "health": "true", "reason": "" }));
    assert_eq!(round.get("/livez").said(), (200, "ok"));
    assert_eq!(round.get("/readyz").said(), (200, "ok"));
    let verbose = (200, "[+]running ok\n[+]leader ok\n[+]caught_up ok\n[+]space ok\nok");
    assert_eq!(round.get("/readyz?verbose").said(), verbose);
}

fn status(cluster: &Cluster, round: &Round) {
    let count = cluster.members.len();
    let leader = leader(cluster);
    // Sees that the last entry is committed and applied wherever it is looked at.
    round.says("PUT /kv/last", r#"{"value":1}"#, DONE);
    let of = |place: usize| -> Value {
        // A linearizable read, so that the member has applied it.
        let port = cluster.members[place].client_port;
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
    for (place, member) in cluster.members.iter().enumerate() {
        let status = of(place);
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
        if place != leader {
            assert_eq!((&status["role"], &status["peers"]), (&json!("Follower"), &json!([])));
            let timer = &status["election_timer"];
            assert!(timer["elapsed_ms"].as_u64() <= timer["limit_ms"].as_u64(), "{timer}");
            assert!(timer["limit_ms"].as_u64() >= Some(300), "{timer}");
        }
    }
}
