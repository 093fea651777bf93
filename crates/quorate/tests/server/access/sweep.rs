//! Every method and route of the schemas, as an anonymous caller, a user and an administrator.
//!
//! In the tables, `$` is a tenant's name and `@` is its lease. The first column names the permitted
//! callers: `all`, any `user`, the tenant's `owner` or `root`. After `!`, the permitted call fails
//! for another reason.

use std::collections::BTreeSet;
use std::pin::pin;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use quorate_harness::clients::caller::{Caller, PASSWORD, methods, silence};
use quorate_harness::tenants::{ANONYMOUS, BAD_TOKEN, BANK, DENIED, SHOP};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tonic::body::Body;

use super::World;

/// The callers, the method, its path in the gateway, and the request.
pub(super) const GRPC: &str = r#"
owner Range kv/range {"key":"$/","range_end":"$0"}
owner Range kv/range {"key":"$/k","serializable":true,"count_only":true}
owner RangeStream kv/rangestream {"key":"$/k"}
owner Put kv/put {"key":"$/a"}
owner Put kv/put {"key":"shop/a","lease":@}
owner Increment - {"key":"$/n","by":1}
owner Increment - {"key":"$/t","by":1,"ttl":600}
owner DeleteRange kv/deleterange {"key":"$/a"}
owner Txn kv/txn {"compare":[{"key":"$/k"}]}
owner Txn kv/txn {"failure":[{"request_put":{"key":"$/a"}}]}
root Compact kv/compaction {"revision":1}
owner Watch watch {"create_request":{"key":"$/k"}}
user LeaseGrant lease/grant {"TTL":600}
owner LeaseKeepAlive lease/keepalive {"ID":@}
user LeaseTimeToLive lease/timetolive {"ID":@}
owner LeaseTimeToLive lease/timetolive {"ID":@,"keys":true}
root LeaseLeases lease/leases {}
owner Lock lock/lock {"name":"$/l","lease":1}
root Lock lock/lock {"name":"write/l"}
owner Unlock lock/unlock {"key":"$/l/1"}
owner Campaign election/campaign {"name":"$/e","lease":1}
owner Proclaim election/proclaim {"leader":{"key":"$/p","lease":1}}
owner Leader election/leader {"name":"$"}
owner Observe election/observe {"name":"$"}
owner Resign election/resign {"leader":{"key":"$/k"}}
owner LeaseRevoke lease/revoke {"ID":@}
user List inspect/list {}
user Usage inspect/usage {"depth":9}
user Top inspect/top {}
user Locks inspect/locks {}
user Times inspect/times {}
user ListTopics - {}
owner Append - {"topic":"$","messages":["m"]}
owner Peek - {"topic":"$"}
owner Len - {"topic":"$"}
owner Take - {"topic":"$"}
owner TakeWait - {"topic":"$"}
owner Ack - {"topic":"$","deliveries":[1]}
owner AckAndTake - {"topic":"$","deliveries":[1],"ack_within_ms":1}
owner Extend - {"topic":"$","deliveries":[1],"ack_within_ms":1}
owner Nack - {"topic":"$","deliveries":[1]}
owner Redrive - {"topic":"$"}
owner Purge - {"topic":"$","all":true}
owner Transact - {"txn":{"compare":[{"key":"$/k"}]}}
owner Transact - {"appends":[{"topic":"shop","messages":["m"]},{"topic":"$","messages":["m"]}]}
owner Run - {"txn":{"compare":[{"key":"$/n","counter":{"min":0}}]}}
owner Run - {"txn":{"success":[{"request_increment":{"key":"$/n","by":1}}]}}
owner Run - {"txn":{"failure":[{"request_expiring_put":{"key":"$/t2","ttl":600}}]}}
owner! Transact - {"acks":[{"topic":"$","deliveries":[1]}]}
owner UpdateTopic - {"topic":"$","settings":{"max_bytes":1000}}
owner DeleteTopic - {"topic":"$"}
owner CreateTopic - {"topic":"$"}
user MemberList cluster/member/list {}
root MemberAdd cluster/member/add {"peerURLs":["http://127.0.0.1:8"],"isLearner":true}
root! MemberRemove cluster/member/remove {"ID":1}
root! MemberUpdate cluster/member/update {"ID":1,"peerURLs":["http://127.0.0.1:9"]}
root! MemberPromote cluster/member/promote {"ID":1}
user Status maintenance/status {}
user Alarm maintenance/alarm {}
root Alarm maintenance/alarm {"action":1,"memberID":1,"alarm":1}
root Alarm maintenance/alarm {"action":2,"memberID":1,"alarm":1}
root Defragment maintenance/defragment {}
root Hash maintenance/hash {}
root HashKV maintenance/hashkv {}
root Snapshot maintenance/snapshot {}
root! MoveLeader maintenance/transfer-leadership {"targetID":1}
root Finalize - {}
root Downgrade maintenance/downgrade {"action":2}
all Authenticate auth/authenticate {"name":"alice","password":"PASSWORD"}
all AuthStatus auth/status {}
root AuthEnable auth/enable {}
root UserAdd auth/user/add {"name":"bob","password":"PASSWORD"}
user UserGet auth/user/get {"name":"alice"}
root UserGet auth/user/get {"name":"root"}
root UserList auth/user/list {}
root UserChangePassword auth/user/changepw {"name":"bob","password":"PASSWORD"}
root UserGrantRole auth/user/grant {"user":"alice","role":"root"}
root UserRevokeRole auth/user/revoke {"name":"alice","role":"root"}
root UserDelete auth/user/delete {"name":"bob"}
root RoleAdd auth/role/add {"name":"r"}
owner RoleGet auth/role/get {"role":"$"}
root RoleList auth/role/list {}
root RoleGrantPermission auth/role/grant {"name":"shop","perm":{"key":"a"}}
root RoleRevokePermission auth/role/revoke {"role":"shop","key":"a"}
root RoleDelete auth/role/delete {"role":"r"}
root AuthDisable auth/disable {}"#;

/// The callers, the method, the route with its query, and the body.
pub(super) const REST: &str = r#"
owner GET /kv/{key}
owner GET /kv?prefix=$/
owner GET /kv?prefix=$/&revision=1
owner! GET /kv/{key}?revision=1
root GET /kv?count_only=true
owner GET /watch?prefix=$/
root GET /watch
owner PUT /kv/{key}?ttl=600 {"value":1}
owner PUT /kv/{key}?keep_ttl=true {"value":1}
owner POST /increment/{key}?ttl=600 {"by":1}
owner PUT /kv {"shop/a":1,"$/b":2}
owner PUT /kv?lease=@ {"shop/a":1}
owner PUT /kv?fence_key=$/k&fence_token=2 {"shop/a":1}
owner POST /txn {"if":[{"key":"$/k","exists":true}]}
owner POST /txn {"then":[{"increment":{"key":"$/n"}}]}
owner POST /txn {"then":[{"get":{"prefix":"$/"}}]}
owner POST /txn {"else":[{"put":{"key":"$/a","value":1}}]}
owner POST /txn?fence_key=$/k&fence_token=2 {"then":[{"put":{"key":"shop/a","value":1}}]}
owner DELETE /kv/{key}
owner DELETE /kv?prefix=$/
owner POST /lock/{name}?lease=1
owner GET /lock/{name}
owner DELETE /lock/{name}?lease=1
user POST /lease {"ttl":600}
root GET /lease
user GET /lease/{id}
owner GET /lease/{id}?keys=true
owner POST /lease/{id}/keep-alive
owner DELETE /lease/{id}
owner! PUT /topic {"topic":"$","settings":{}}
user GET /topic
owner GET /topic/{topic}
owner PUT /message {"topic":"$","message":1}
owner GET /message/{topic}?ack_within_ms=600000
owner! GET /message/{topic}?wait_ms=1
owner POST /ack {"topic":"$","delivery":1}
owner POST /executeCommand {"command":"SET $/k 1"}
owner POST /executeCommand {"command":"GET $/k"}
owner POST /executeCommand {"command":"INCR $/count"}
owner PUT /message {"topic":"$","message":2}
owner POST /executeCommand {"command":"POP $"}
user GET /topic?details=true
owner GET /topic/{topic}?details=true
owner PATCH /topic/{topic} {"max_bytes":1000}
owner PUT /messages {"topic":"$","messages":[3,4]}
owner GET /messages/{topic}?all_states=true
owner POST /take {"topic":"$","ack_within_ms":600000}
owner POST /take {"topic":"$","wait_ms":1}
owner POST /wait {"topic":"$","wait_ms":1}
owner POST /extend {"topic":"$","deliveries":[2],"ack_within_ms":600000}
owner POST /nack {"topic":"$","deliveries":[2]}
owner POST /redrive {"topic":"$"}
owner POST /purge {"topic":"$","all":true}
owner POST /txn {"send":[{"topic":"$","message":5}]}
owner! POST /txn {"ack":[{"topic":"$","delivery":1}]}
owner DELETE /topic/{topic}
user GET /status
user GET /cluster
user GET /events
user GET /figures
all GET /version
all GET /health
all GET /metrics
all GET /livez
all GET /livez/{check}
all GET /readyz
all GET /readyz/{check}
all GET /openapi.json
all POST /login {"name":"alice","password":"PASSWORD"}
user GET /login
user POST /logout"#;

pub(super) type Case = [&'static str; 4];

pub(super) fn cases(table: &'static str) -> impl Iterator<Item = Case> {
    let columns = table.trim().lines().map(|line| line.splitn(4, ' '));
    columns.map(|mut columns| [(); 4].map(|()| columns.next().unwrap_or_default()))
}

pub(super) fn fill(text: &str, (name, lease): (&str, i64)) -> String {
    let replacements = [
        ("{key}", "$/k"),
        ("{name}", "$"),
        ("{topic}", "$"),
        ("{id}", "@"),
        ("{check}", "serializable_read"),
        ("PASSWORD", PASSWORD),
        ("$", name),
        ("@", &lease.to_string()),
    ];
    replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

/// Runs the cases. `send` returns whether a call succeeded, and its response or error.
async fn sweep(
    world: &World,
    cases: Vec<Case>,
    send: impl AsyncFn(&Caller, Case, (&str, i64)) -> (bool, String),
) {
    let World { nobody, root, alice, .. } = world;
    let forger = nobody.with("authorization", "forged.1");
    let state = async || {
        let mut state = Vec::new();
        for name in ["HashKV", "AuthStatus", "MemberList", "Alarm"] {
            state.push(root.ok(name, json!({})).await);
        }

        // The rest of the response is the cluster's time, which changes by itself.
        let listing = root.ok("ListTopics", json!({})).await;
        let listing: quorate_proto::v1::ListTopicsResponse =
            prost::Message::decode(&listing[..]).unwrap();
        (state, listing.topics)
    };

    let before = state().await;
    for &case in cases.iter().filter(|case| case[0] != "all") {
        let others = [(nobody, ANONYMOUS), (&forger, BAD_TOKEN)].into_iter();
        for (caller, error) in others.chain((case[0] != "user").then_some((alice, DENIED))) {
            let (_, text) = send(caller, case, BANK).await;
            assert!(text.contains(error), "{case:?} must fail with {error:?}: {text}");
        }
    }
    assert_eq!(state().await, before);

    for case in cases {
        // This puts a foreign key among the recent log entries.
        root.ok("DeleteRange", json!({"key": "bank/recent"})).await;
        let (caller, tenant) = match case[0].trim_end_matches('!') {
            "all" => (nobody, BANK),
            "user" => (alice, BANK),
            "owner" => (alice, SHOP),
            _ => (root, BANK),
        };

        let (is_ok, text) = send(caller, case, tenant).await;
        let is_denied = [ANONYMOUS, BAD_TOKEN, DENIED].iter().any(|error| text.contains(error));
        assert!(!is_denied && is_ok != case[0].ends_with('!'), "{case:?}: {text}");
        assert!(case[0] == "root" || !text.contains("bank"), "{case:?} reveals a name: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_reaches_nothing_else_through_grpc() {
    let covered = BTreeSet::from_iter(cases(GRPC).map(|case| case[1]));
    assert_eq!(covered, methods().iter().map(|method| method.name()).collect());
    assert_eq!(covered.len(), methods().len(), "two methods share a name");

    let world = World::start().await;
    sweep(&world, cases(GRPC).collect(), async |caller, [_, name, _, body], tenant| {
        let request = fill(body, tenant).parse().unwrap();
        match caller.call(name, request).await {
            Ok(bytes) => (true, String::from_utf8_lossy(&bytes).into_owned()),
            Err(status) => (false, status.message().to_owned()),
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_reaches_nothing_else_through_the_gateway() {
    let cases = cases(GRPC).filter(|case| case[2] != "-").collect();
    sweep(&World::start().await, cases, async |caller, [_, name, path, body], tenant| {
        let mut reply = caller.gateway(name, path, fill(body, tenant).parse().unwrap()).await;
        (reply.status == 200, reply.line().await)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_reaches_nothing_else_through_rest() {
    let world = World::start().await;
    let document = world.nobody.http("GET /openapi.json", "").await.text().await;
    for (route, item) in document.parse::<Value>().unwrap()["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            let covers = |[_, verb, path, _]: Case| {
                verb.eq_ignore_ascii_case(method) && path.split('?').next() == Some(route)
            };
            assert!(cases(REST).any(covers), "{method} {route} has no case");
        }
    }

    world.root.ok("Append", json!({"topic": "bank", "messages": ["m"]})).await;
    sweep(&world, cases(REST).collect(), async |caller, [_, method, path, body], tenant| {
        let line = format!("{method} {}", fill(path, tenant));
        let mut reply = caller.http(&line, fill(body, tenant)).await;
        let status = reply.status;
        let text = if path == "/metrics" { reply.text().await } else { reply.line().await };

        assert_eq!(status == 401, text.contains(ANONYMOUS) || text.contains(BAD_TOKEN), "{text}");
        assert_eq!(status == 403, text.contains(DENIED), "{line}: {text}");

        // A denial names the permission, and quotes the tenant's key or topic from the request.
        if status == 403 {
            assert!(text.contains("the user 'alice' lacks the permission to"), "{line}: {text}");
            let has_name = line.contains("bank") || body.contains('$');
            assert_eq!(text.contains("'bank"), has_name, "{line}: {text}");
        }
        (status == 200, text)
    })
    .await;

    for line in ["GET /status", "GET /cluster"] {
        assert!(world.root.http(line, "").await.text().await.contains("bank/recent"), "{line}");
    }
    assert_eq!(world.root.http("GET /other", "").await.status, 403);
}

#[tokio::test(start_paused = true)]
async fn rest_reveals_nothing_to_a_user_who_may_only_write() {
    let World { alice, root, cluster: _cluster, .. } = World::start().await;
    let body = r#"{"value":1}"#;
    for _retry in 0..2 {
        let once = alice.with("idempotency-key", "0123456789abcdef");
        assert_eq!(once.http("PUT /kv/write/k?ttl=600", body).await.status, 200);
    }

    let leases = root.ok("LeaseLeases", json!({})).await;
    for (caller, line) in [
        (&alice.with("if-none-match", "*"), "PUT /kv/write/k?ttl=600"),
        (&alice.with("if-match", "\"1\""), "DELETE /kv/write/k"),
        (&alice, "DELETE /kv/write/k?previous=true"),
        (&alice, "HEAD /kv/write/k"),
    ] {
        let body = if line.starts_with("PUT") { body } else { "" };
        assert_eq!(caller.http(line, body).await.status, 403, "{line}");
    }
    assert_eq!(root.ok("LeaseLeases", json!({})).await, leases);
}

/// The sum reveals the value, and so does the error for a value that is no integer.
#[tokio::test(start_paused = true)]
async fn an_increment_needs_the_permissions_to_read_and_to_write() {
    let World { alice, root, cluster: _cluster, .. } = World::start().await;
    root.ok("Put", json!({"key": "write/text", "value": "secret"})).await;
    let before = root.ok("HashKV", json!({})).await;

    for key in ["read/n", "write/n", "write/text"] {
        alice.fails("Increment", json!({"key": key, "by": 0}), DENIED).await;

        let success = json!([{"request_increment": {"key": key}}]);
        alice.fails("Run", json!({"txn": {"success": success}}), DENIED).await;

        let command = json!({"command": format!("INCR {key}")}).to_string();
        assert_eq!(alice.http("POST /executeCommand", command).await.status, 403, "{key}");

        let denial = alice.http(&format!("POST /increment/{key}?ttl=600"), "").await.text().await;
        assert!(denial.contains("lacks the permission to read and write"), "{key}: {denial}");
    }

    assert_eq!(root.ok("HashKV", json!({})).await, before);
}

#[tokio::test(start_paused = true)]
async fn every_object_in_a_rest_request_rejects_an_unknown_field() {
    let world = World::start().await;
    let last_index = async || {
        let status = world.root.http("GET /status", "").await.text().await;
        status.parse::<Value>().unwrap()["last_index"].as_u64().unwrap()
    };
    let before = last_index().await;

    for [callers, method, path, body] in cases(REST) {
        // A public page reads no body, and each field of `PUT /kv` is a key.
        let is_public_page = callers == "all" && method == "GET";
        if is_public_page || (method == "PUT" && path.split('?').next() == Some("/kv")) {
            continue;
        }

        let line = format!("{method} {}", fill(path, SHOP));
        let body = fill(if body.is_empty() { "{}" } else { body }, SHOP);
        for (position, _) in body.match_indices('{') {
            let (start, rest) = body.split_at(position + 1);
            let body = format!(r#"{start}"other":1,{rest}"#).replace(",}", "}");

            let mut reply = world.root.http(&line, &body).await;
            let text = reply.line().await;
            assert!(reply.status == 400 && text.contains("unknown field"), "{line} {body}: {text}");
        }
    }

    assert_eq!(last_index().await, before, "nothing was proposed");
    assert_eq!(world.root.http("POST /lease/1/keep-alive", "{}").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_call_is_rejected_before_its_body_arrives() {
    let world = World::start().await;
    let grpc = world.nobody.with("content-type", "application/grpc");
    let mut reply = grpc.send("POST /etcdserverpb.KV/Put", silence()).await;
    assert_eq!(reply.message().await.unwrap_err().message(), ANONYMOUS);

    for line in ["POST /v3/kv/put", "PUT /kv/a"] {
        assert!(world.nobody.send(line, silence()).await.line().await.contains(ANONYMOUS));
    }

    grpc.http("POST /grpc.health.v1.Health/Check", [0; 5]).await.message().await.unwrap();
}

/// An earlier response would reset the stream, and curl 7.88 would then print no error text.
#[tokio::test(start_paused = true)]
async fn a_rejection_waits_for_a_short_body_of_a_known_length() {
    let world = World::start().await;
    let caller = world.nobody.with("content-length", "2");

    for line in ["POST /v3/kv/put", "PUT /kv/a"] {
        let (sender, receiver) = oneshot::channel();
        let body = Body::new(StreamBody::new(stream::once(receiver)));
        let mut reply = pin!(caller.send(line, body));

        // This later request has the same checks, and uses the same connection.
        tokio::select! {
            biased;
            _ = &mut reply => panic!("{line} was rejected before its body arrived"),
            _ = world.nobody.http(line, "{}") => {}
        }

        sender.send(Frame::data(Bytes::from("{}"))).unwrap();
        assert!(reply.await.line().await.contains(ANONYMOUS));
    }
}
