//! Logins, simple tokens and the first password of root.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, Options, PutOptions};
use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::clients::login::{auth_call, bearer, login, read};
use quorate_servers::{Cluster, Member, logs, reserve_sockets};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::sleep;

const PASSWORD: &str = "first secret";

/// Configures members that enable users at their first start.
fn configure(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        let file = member.socket.with_extension("password");
        std::fs::write(&file, PASSWORD).unwrap();
        member.flags.push(format!("--root-password-file={}", file.display()));
    }
    cluster
}

async fn start(count: usize) -> Cluster {
    let mut cluster = configure(count);
    cluster.start_all().await;
    cluster
}

/// Sends a request over TCP, so that it has a source address.
async fn send_to(port: u16, request: &Request) -> Answer {
    let connection = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    request.send_over(connection).await.unwrap()
}

async fn token(member: &Member, name: &str, password: &str) -> String {
    bearer(&member.send(&login(name, password)).await)
}

async fn status(member: &Member, token: &str) -> u16 {
    member.send(&read(token)).await.status
}

async fn call(member: &Member, token: &str, path: &str, body: &Value) -> Value {
    member.send(&auth_call(token, path, body)).await.json()
}

async fn change(member: &Member, token: &str, path: &str, body: &Value) {
    let answer = call(member, token, path, body).await;
    assert!(answer["header"].is_object(), "{path}: {answer}");
}

#[tokio::test(start_paused = true)]
async fn a_token_works_at_a_lagging_member_and_after_a_failover() {
    let mut cluster = start(3).await;
    let first = token(&cluster.members[0], "root", PASSWORD).await;
    let state = call(&cluster.members[1], &first, "status", &json!({})).await;
    assert_eq!(state["authRevision"], "4", "root was not created exactly once: {state}");

    let leader = cluster.leader().await;
    cluster.members.swap(0, leader);
    cluster.partition(&[1]);
    let second = token(&cluster.members[0], "root", PASSWORD).await;
    cluster.members[0].stop().await;
    cluster.heal();
    let [leader, lagging, other] = &mut cluster.members[..] else { unreachable!() };
    assert_eq!([status(lagging, &second).await, status(other, &second).await], [200, 200]);

    let logout = Request::new("POST", "/logout").header("authorization", &second);
    assert_eq!(other.send(&logout).await.status, 200);
    leader.start().await;
    leader.wait_until_ready().await;
    for member in &cluster.members {
        assert_eq!([status(member, &first).await, status(member, &second).await], [200, 401]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_password_a_deletion_and_disabling_invalidate_tokens() {
    let cluster = start(1).await;
    let member = &cluster.members[0];
    let root = token(member, "root", PASSWORD).await;
    let ann = json!({ "name": "ann", "password": "short" });
    change(member, &root, "user/add", &ann).await;
    logs::wait_for("the new password is short").await;

    for paths in [&["user/changepw"][..], &["user/delete", "user/add"], &["disable", "enable"]] {
        let old = token(member, "ann", "short").await;
        assert_eq!(status(member, &old).await, 200);

        for path in paths {
            change(member, &root, path, &ann).await;
        }
        assert_eq!(status(member, &old).await, 401, "{paths:?}");
        assert!(call(member, &old, "authenticate", &ann).await["token"].is_string());
    }
}

#[tokio::test(start_paused = true)]
async fn the_root_password_applies_once_and_before_the_first_request() {
    let mut cluster = configure(1);
    let member = &mut cluster.members[0];
    member.start().await;
    let put = Request::new("PUT", "/kv/early").body(r#"{"value":1}"#);
    assert_eq!(member.send(&put).await.status, 401);

    let second = json!({ "name": "root", "password": "second secret" });
    change(member, &token(member, "root", PASSWORD).await, "user/changepw", &second).await;

    member.stop().await;
    member.start().await;
    assert_eq!(member.send(&login("root", PASSWORD)).await.status, 401);
    change(member, &token(member, "root", "second secret").await, "disable", &json!({})).await;

    member.stop().await;
    member.start().await;
    logs::wait_for("users are disabled").await;
    assert_eq!(member.send(&put).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn the_creation_of_root_is_one_event_that_names_no_client() {
    let cluster = start(3).await;
    let member = &cluster.members[0];
    let token = token(member, "root", PASSWORD).await;

    let events = member.send(&Request::new("GET", "/events").header("authorization", &token)).await;
    assert_eq!(events.body.matches("The cluster created user root").count(), 1, "{events:?}");
    assert!(!events.body.contains("client"), "{events:?}");
}

#[tokio::test(start_paused = true)]
async fn wrong_passwords_are_logged_and_do_not_lock_out_a_fleet() {
    let _sockets = reserve_sockets().await;
    let mut cluster = configure(1);
    let port = cluster.members[0].listen_on_loopback();
    cluster.start_all().await;
    let member = &cluster.members[0];

    let fleet = (0..100).map(async |number| {
        let (password, status) = if number < 12 { ("bad secret", 401) } else { (PASSWORD, 200) };
        assert_eq!(member.send(&login("root", password)).await.status, status);
    });
    join_all(fleet).await;

    let known = send_to(port, &login("root", "")).await;
    let unknown = send_to(port, &login("misplaced secret", "")).await;
    assert_eq!(known.body, unknown.body);

    logs::wait_for("the user does not exist").await;
    let log = logs::text();
    assert_eq!(log.matches("the password is wrong").count(), 13);
    let line = log.lines().rfind(|line| line.contains("the password is wrong")).unwrap();
    assert!(line.contains("root") && line.contains("127.0.0.1"), "{line}");
    assert!(!log.contains("secret"), "{log}");
}

#[tokio::test(start_paused = true)]
async fn logins_reject_other_pages_and_never_quote_a_body() {
    let mut cluster = configure(1);
    let port = cluster.members[0].listen_on_loopback();
    cluster.start_all().await;
    let member = &cluster.members[0];

    // The pairs are `root:first secret` and `root:`.
    let basic = "Basic cm9vdDpmaXJzdCBzZWNyZXQ=";
    for (pair, expected) in [(basic, 200), ("Basic cm9vdDo=", 401), ("Basic !", 401)] {
        assert_eq!(status(member, pair).await, expected, "{pair}");
    }

    let other = "http://other.example";
    let pages = [("test", "http://test", 200), ("test", other, 403), ("other.example", other, 421)];
    for (method, path) in [
        ("GET", "/login"),
        ("POST", "/login"),
        ("POST", "/logout"),
        ("POST", "/v3/auth/authenticate"),
        ("GET", "/dashboard/login.js"),
    ] {
        for (host, origin, expected) in pages {
            let request = Request::to(host, method, path).header("origin", origin);
            let body = json!({ "name": "root", "password": PASSWORD }).to_string();
            let is_login = method == "POST" && path != "/logout";
            let body = if is_login { body } else { String::new() };
            let request = request.header("authorization", basic).body(body);
            assert_eq!(send_to(port, &request).await.status, expected, "{request:?}");
        }
    }

    for path in ["/login", "/v3/auth/authenticate"] {
        let send = async |body: &str| member.send(&Request::new("POST", path).body(body)).await;
        for body in [r#"{"name":"a","password":271828}"#, r#""{\"password\":\"271828\"}""#] {
            let answer = send(body).await;
            assert!(answer.status == 400 && !answer.body.contains("271828"), "{answer:?}");
        }
        let answer = send(&json!({ "name": "a", "password": "x".repeat(9000) }).to_string()).await;
        assert!(answer.body.contains("8192"), "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_who_is_added_with_a_hash_has_no_empty_password() {
    let cluster = start(1).await;
    let member = &cluster.members[0];
    let root = token(member, "root", PASSWORD).await;
    let ann = |hash| json!({ "name": "ann", "hashedPassword": hash });
    for hash in ["eA==", "!"] {
        let answer = call(member, &root, "user/add", &ann(hash)).await.to_string();
        assert!(answer.contains("hashedPassword is invalid"), "{answer}");
    }

    let hash = "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXV1S2F5SktOVGFCdXRyUVBReDVTSjIzOWJFd3Nhc0Jx";
    change(member, &root, "user/add", &ann(hash)).await;
    assert_eq!(member.send(&login("ann", "")).await.status, 401);
    assert_eq!(member.send(&login("ann", PASSWORD)).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn an_unused_token_expires_and_a_client_logs_in_again() {
    let mut cluster = configure(1).with_flags(&["--auth-token-ttl=2"]);
    cluster.start_all().await;
    let member = &cluster.members[0];
    let client =
        Client::connect([member.client_url()], Options::new().user("root", PASSWORD)).unwrap();
    client.put("k", "1", PutOptions::new()).await.unwrap();

    // Each use restarts the time to live.
    let root = token(member, "root", PASSWORD).await;
    for (idle_ms, expected) in [(1900, 200), (1900, 200), (2000, 401)] {
        sleep(Duration::from_millis(idle_ms)).await;
        assert_eq!(status(member, &root).await, expected);
    }

    client.put("k", "2", PutOptions::new()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_password_fails_for_a_user_that_cannot_have_one() {
    let cluster = start(1).await;
    let member = &cluster.members[0];
    let root = token(member, "root", PASSWORD).await;
    let robot = json!({ "name": "robot", "options": { "no_password": true } });
    change(member, &root, "user/add", &robot).await;

    let request = json!({ "name": "robot", "password": PASSWORD });
    let answer = call(member, &root, "user/changepw", &request).await;
    assert!(answer["error"].to_string().contains("was added with --no-password"), "{answer}");
}
