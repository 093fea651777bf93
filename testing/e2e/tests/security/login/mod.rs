//! Logins, simple tokens and the first password of root. `compat/etcdctl/users.rs` tests JWT.

mod dashboard;

use std::sync::Barrier;
use std::thread;

use quorate_cluster::clients::http::{Answer, Request, retry};
use quorate_cluster::process::run_command;
use quorate_cluster::{Cluster, Member, wait_for};
use rustix::process::Signal;
use serde_json::{Value, json};

const PASSWORD: &str = "first secret";

/// Configures members that enable users at their first start.
fn configure(count: usize, password: &str) -> Cluster {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        let file = member.data_dir.with_extension("password");
        std::fs::write(&file, password).unwrap();
        member.flags.push(format!("--root-password-file={}", file.display()));
        member.flags.push("--bcrypt-cost=4".into());
    }
    cluster
}

fn start(count: usize) -> Cluster {
    let mut cluster = configure(count, PASSWORD);
    cluster.start_all();
    cluster
}

fn login(name: &str, password: &str) -> Request {
    Request::new("POST", "/login").body(json!({ "name": name, "password": password }).to_string())
}

fn token(member: &Member, name: &str, password: &str) -> String {
    let answer = login(name, password).send(member.client_port).unwrap();
    assert_eq!(answer.header("cache-control"), Some("no-store"), "{answer:?}");
    format!("Bearer {}", answer.json()["token"].as_str().unwrap())
}

/// Returns the status of a linearizable read that every user may make.
fn status(member: &Member, token: &str) -> u16 {
    ask(member, Request::new("GET", "/topic").header("authorization", token)).status
}

fn ask(member: &Member, request: Request) -> Answer {
    request.send(member.client_port).unwrap()
}

/// Calls the Auth service through the gateway.
fn call(member: &Member, token: &str, path: &str, body: &Value) -> Value {
    let request = Request::new("POST", &format!("/v3/auth/{path}")).header("authorization", token);
    ask(member, request.body(body.to_string())).json()
}

fn change(member: &Member, token: &str, path: &str, body: &Value) {
    let answer = call(member, token, path, body);
    assert!(answer["header"].is_object(), "{path}: {answer}");
}

#[tokio::test]
async fn a_token_works_at_a_lagging_member_and_after_a_failover() {
    let mut cluster = start(3);
    let first = token(&cluster.members[0], "root", PASSWORD);
    let state = call(&cluster.members[1], &first, "status", &json!({}));
    assert_eq!(state["authRevision"], "4", "root was not created exactly once: {state}");
    let is_leader = |member: &Member| {
        let request = Request::new("GET", "/status").header("authorization", &first);
        ask(member, request).json()["role"] == "Leader"
    };
    let leader = wait_for("a leader", async || cluster.members.iter().position(is_leader)).await;
    cluster.members.swap(0, leader);
    let [leader, lagging, other] = &mut cluster.members[..] else { unreachable!() };
    lagging.process().signal(Signal::STOP);
    let second = token(leader, "root", PASSWORD);
    leader.kill();
    lagging.process().signal(Signal::CONT);
    assert_eq!([status(lagging, &second), status(other, &second)], [200, 200]);

    let logout = Request::new("POST", "/logout").header("authorization", &second);
    assert_eq!(ask(other, logout).status, 200);
    leader.start();
    leader.wait_until_ready();
    for member in &cluster.members {
        assert_eq!([status(member, &first), status(member, &second)], [200, 401]);
    }
}

#[test]
fn a_new_password_a_deletion_and_disabling_invalidate_tokens() {
    let cluster = start(1);
    let member = &cluster.members[0];
    let root = token(member, "root", PASSWORD);
    let ann = json!({ "name": "ann", "password": "short" });
    change(member, &root, "user/add", &ann);
    member.process.as_ref().unwrap().stderr.wait_for("the new password is short");
    for paths in [&["user/changepw"][..], &["user/delete", "user/add"], &["disable", "enable"]] {
        let old = token(member, "ann", "short");
        assert_eq!(status(member, &old), 200);
        for path in paths {
            change(member, &root, path, &ann);
        }
        assert_eq!(status(member, &old), 401, "{paths:?}");
        assert!(call(member, &old, "authenticate", &ann)["token"].is_string());
    }
}

#[test]
fn the_root_password_applies_once_and_before_the_first_request() {
    let mut cluster = configure(1, PASSWORD);
    let member = &mut cluster.members[0];
    member.start();
    let put = Request::new("PUT", "/kv/early").body(r#"{"value":1}"#);
    assert_eq!(retry(&[member.client_port], 0, &put).status, 401);
    let second = json!({ "name": "root", "password": "second secret" });
    change(member, &token(member, "root", PASSWORD), "user/changepw", &second);
    member.kill();
    member.start();
    assert_eq!(retry(&[member.client_port], 0, &login("root", PASSWORD)).status, 401);
    change(member, &token(member, "root", "second secret"), "disable", &json!({}));
    member.kill();
    member.start();
    member.process().stderr.wait_for("users are disabled");
    assert_eq!(ask(member, put).status, 200);

    let outcome = run_command(&mut configure(1, &"x".repeat(73)).members[0].command());
    assert!(outcome.stderr.contains("72 bytes"), "{}", outcome.stderr);
}

#[test]
fn wrong_passwords_are_logged_and_do_not_lock_out_a_fleet() {
    let cluster = start(1);
    let member = &cluster.members[0];
    let (port, barrier) = (member.client_port, &Barrier::new(100));
    thread::scope(|scope| {
        for number in 0..100 {
            let (password, status) =
                if number < 12 { ("bad secret", 401) } else { (PASSWORD, 200) };
            scope.spawn(move || {
                barrier.wait();
                assert_eq!(login("root", password).send(port).unwrap().status, status);
            });
        }
    });
    let body = |name| ask(member, login(name, "")).body;
    assert_eq!(body("root"), body("misplaced secret"));
    let log = &member.process.as_ref().unwrap().stderr;
    log.wait_for("the user does not exist");
    assert_eq!(log.text().matches("the password is wrong").count(), 13);
    let line = log.wait_for("the password is wrong");
    assert!(line.contains("root") && line.contains("127.0.0.1"), "{line}");
    assert!(!log.text().contains("secret"), "{}", log.text());
}

#[test]
fn logins_reject_other_pages_and_never_quote_a_body() {
    let cluster = start(1);
    let member = &cluster.members[0];
    // The pairs are `root:first secret` and `root:`.
    let basic = "Basic cm9vdDpmaXJzdCBzZWNyZXQ=";
    let statuses = [basic, "Basic cm9vdDo=", "Basic !"].map(|pair| status(member, pair));
    assert_eq!(statuses, [200, 401, 401]);
    for (method, path) in [
        ("GET", "/login"),
        ("POST", "/login"),
        ("POST", "/logout"),
        ("POST", "/v3/auth/authenticate"),
        ("GET", "/dashboard/login.js"),
    ] {
        let status = |(host, origin)| {
            let request = Request::to(host, method, path).header("origin", origin);
            let body = json!({ "name": "root", "password": PASSWORD }).to_string();
            ask(member, request.header("authorization", basic).body(body)).status
        };
        let other = "http://other.example";
        let pages = [("test", "http://test"), ("test", other), ("other.example", other)];
        assert_eq!(pages.map(status), [200, 403, 421], "{method} {path}");
    }
    for path in ["/login", "/v3/auth/authenticate"] {
        let send = |body: &str| ask(member, Request::new("POST", path).body(body));
        for body in [r#"{"name":"a","password":271828}"#, r#""{\"password\":\"271828\"}""#] {
            let answer = send(body);
            assert!(answer.status == 400 && !answer.body.contains("271828"), "{answer:?}");
        }
        let answer = send(&json!({ "name": "a", "password": "x".repeat(9000) }).to_string());
        assert!(answer.body.contains("8192"), "{answer:?}");
    }
}

#[test]
fn a_user_who_is_added_with_a_hash_has_no_empty_password() {
    let cluster = start(1);
    let member = &cluster.members[0];
    let root = token(member, "root", PASSWORD);
    let ann = |hash| json!({ "name": "ann", "hashedPassword": hash });
    for hash in ["eA==", "!"] {
        let answer = call(member, &root, "user/add", &ann(hash)).to_string();
        assert!(answer.contains("hashedPassword is invalid"), "{answer}");
    }
    let hash = "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXV1S2F5SktOVGFCdXRyUVBReDVTSjIzOWJFd3Nhc0Jx";
    change(member, &root, "user/add", &ann(hash));
    let statuses = ["", PASSWORD].map(|password| ask(member, login("ann", password)).status);
    assert_eq!(statuses, [401, 200]);
}
