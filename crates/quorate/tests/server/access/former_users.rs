//! A revocation after each operation of a user. Afterwards, nothing of the shop reaches that user,
//! and nothing from that user reaches the shop's topic.
//!
//! The operations are those of [`super::sweep`], whose tables must have every method and route.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::tenants::{BAD_TOKEN, DENIED, SHOP, close_shop};
use quorate_proto::authpb::permission::Type;
use quorate_proto::v1::Message;
use serde_json::json;
use tokio::time::timeout;

use super::World;
use super::sweep::{Case, GRPC, REST, cases, fill};

/// The data that the shop receives after the revocation.
const SECRET: &str = "confidential";

/// A pause of the test. The paused clock advances only once the member has nothing more to do.
const MOMENT: Duration = Duration::from_millis(20);

/// The time after which all short delays, ages and deliveries have ended.
const TIMERS_END: Duration = Duration::from_millis(2500);

/// The operations that still wait, or whose timers still run, at the revocation.
const LASTING: &str = r#"
waits TakeWait - {"topic":"$","wait_ms":60000}
waits POST /take {"topic":"$","wait_ms":60000,"ack_within_ms":1000,"first_attempt":true}
waits POST /wait {"topic":"$","wait_ms":60000}
waits GET /message/{topic}?wait_ms=60000
owner Append - {"topic":"$","messages":["m"],"delay_ms":1000}
owner Take - {"topic":"$","ack_within_ms":1000,"is_shared":true}
owner Nack - {"topic":"$","deliveries":[1],"delay_ms":1000,"error":"failed"}
owner UpdateTopic - {"topic":"$","settings":{"max_age_ms":1000,"max_deliveries":1}}
owner CreateTopic - {"topic":"$","settings":{"max_age_ms":1000}}
user UpdateTopic - {"topic":"own","settings":{"max_age_ms":1000,"discard_dead":true}}"#;

/// The attempts to reach the topic, also through the deliveries that alice still holds.
const ATTACKS: &str = r#"
owner Append - {"topic":"$","messages":["forged"]}
owner Take - {"topic":"$"}
owner Ack - {"topic":"$","deliveries":[1,2]}
owner Extend - {"topic":"$","deliveries":[1,2],"ack_within_ms":1}
owner Nack - {"topic":"$","deliveries":[1,2],"error":"forged"}
owner Transact - {"acks":[{"topic":"$","deliveries":[2]}]}
user Ack - {"topic":"own","deliveries":[1]}
user Nack - {"topic":"own","deliveries":[2],"error":"forged"}
user Append - {"topic":"own","messages":["forged"]}"#;

/// The thing that root removes.
#[derive(Clone, Copy, Debug)]
enum Revoked {
    /// Alice keeps her login and her own topic.
    Permissions,
    Role,
    User,
}

#[tokio::test(start_paused = true)]
async fn no_grpc_call_outlives_a_revocation() {
    revoke_after_each(GRPC, Revoked::Permissions).await;
}

#[tokio::test(start_paused = true)]
async fn no_rest_request_outlives_a_revocation() {
    revoke_after_each(REST, Revoked::Permissions).await;
}

#[tokio::test(start_paused = true)]
async fn no_wait_timer_or_setting_outlives_any_kind_of_revocation() {
    for revoked in [Revoked::Permissions, Revoked::Role, Revoked::User] {
        revoke_after_each(LASTING, revoked).await;
    }
}

async fn revoke_after_each(table: &'static str, revoked: Revoked) {
    for case in cases(table).filter(|case| !matches!(case[0], "all" | "root" | "root!")) {
        println!("{revoked:?} after {case:?}");
        let mut world = World::start().await;
        prepare(&world, case).await;
        revoke_after(&world, case, revoked).await;
        world.cluster.members[0].stop().await;
    }
}

/// Gives the operation something to act on. Alice holds the deliveries 1 and 2, one message is
/// dead, and one waits.
async fn prepare(world: &World, case: Case) {
    let alice = &world.alice;
    world.permit(Type::Readwrite, "own").await;
    alice.ok("CreateTopic", json!({"topic": "own"})).await;
    alice.ok("Append", json!({"topic": "shop", "messages": ["1", "2", "3", "4"]})).await;
    alice.ok("Take", json!({"topic": "shop", "max": 3, "ack_within_ms": 600_000})).await;
    alice.ok("Nack", json!({"topic": "shop", "deliveries": [3], "is_permanent": true})).await;

    let (name, request) = match case {
        ["waits", ..] => ("Take", json!({"topic": "shop"})),
        [_, "CreateTopic", ..] | [_, "PUT", "/topic", _] => {
            ("DeleteTopic", json!({"topic": "shop"}))
        }
        [_, "POST", "/lock/{name}?lease=1" | "/increment/{key}?ttl=600", _] => {
            ("DeleteRange", json!({"key": "shop/k"}))
        }
        [_, "DELETE", "/lock/{name}?lease=1", _] => ("Put", json!({"key": "shop/1"})),
        _ => return,
    };
    alice.ok(name, request).await;
}

async fn revoke_after(world: &World, case: Case, revoked: Revoked) {
    let World { alice, root, .. } = world;
    let session = alice.with("quorate-request", "a-1");
    let received = Received::default();
    let mut call = pin!(received.listen(&session, case));

    timeout(MOMENT, &mut call).await.unwrap_err();
    let expected = (case[0] != "waits").then_some(true);
    assert!(received.is_ok.get() == expected || case[0].ends_with('!'), "{received:?}");

    revoke(root, revoked).await;

    // The operation may have deleted the topic.
    root.call("CreateTopic", json!({"topic": "shop"})).await.ok();
    root.ok("Append", json!({"topic": "shop", "messages": [SECRET]})).await;
    root.ok("Put", json!({"key": "shop/k", "value": SECRET})).await;
    let before = world.messages("shop").await;

    // The session has saved the reply, but must not return it to a retry.
    attempt(&session, case).await;
    for attack in cases(ATTACKS) {
        attempt(alice, attack).await;
    }

    timeout(TIMERS_END, &mut call).await.unwrap_err();
    assert!(!received.contains(SECRET), "{received:?}");
    assert!(case[0] != "waits" || received.contains(DENIED), "{received:?}");
    assert!(world.messages("own").await.iter().all(|message| message.body == "forged"));

    // Timers may change the state of a message, but nothing else.
    let after = world.messages("shop").await;
    let content = |message: &Message| (message.id, message.body.clone(), message.delivery_count);
    assert!(after.iter().map(content).eq(before.iter().map(content)), "{before:?}\n{after:?}");
    assert!(after.iter().all(|message| message.last_error != "forged"), "{after:?}");

    let secret = after.last().unwrap();
    assert!(secret.body == SECRET && secret.delivery_count == 0, "{secret:?}");
}

async fn revoke(root: &Caller, revoked: Revoked) {
    let (name, request) = match revoked {
        Revoked::Permissions => {
            close_shop(root).await;
            ("RoleRevokePermission", json!({"role": "shop", "key": "/quorate/topics/shop"}))
        }
        Revoked::Role => ("UserRevokeRole", json!({"name": "alice", "role": "shop"})),
        Revoked::User => ("UserDelete", json!({"name": "alice"})),
    };
    root.ok(name, request).await;
}

/// Makes a call after the revocation. It must reveal nothing, and be denied if it names the topic.
async fn attempt(caller: &Caller, case: Case) {
    let received = Received::default();
    timeout(MOMENT, received.listen(caller, case)).await.unwrap_err();
    assert!(!received.contains(SECRET), "{case:?}: {received:?}");

    let [.., path, body] = case;
    let names_topic = path.contains("{topic}") || body.contains(r#""topic":"$""#);
    let is_denied = received.contains(DENIED) || received.contains(BAD_TOKEN);
    assert!(is_denied || !names_topic, "{case:?}: {received:?}");
}

/// The responses to one call so far.
#[derive(Debug, Default)]
struct Received {
    /// The outcome of the first response, once that has arrived.
    is_ok: Cell<Option<bool>>,
    text: RefCell<String>,
}

impl Received {
    /// Makes a call, and records its responses. It never returns, even if the call ends.
    async fn listen(&self, caller: &Caller, [_, method, path, body]: Case) {
        let body = fill(body, SHOP);

        if path.starts_with('/') {
            let mut reply = caller.http(&format!("{method} {}", fill(path, SHOP)), body).await;
            loop {
                let line = reply.line().await;
                self.record(reply.status == 200, &line);
                if line.is_empty() {
                    break;
                }
            }
        } else {
            let mut reply = caller.open(method, vec![body.parse().unwrap()]).await;
            let status = loop {
                match reply.message().await {
                    Ok(bytes) => self.record(true, &String::from_utf8_lossy(&bytes)),
                    Err(status) => break status,
                }
            };
            self.record(false, status.message());
        }

        pending::<()>().await;
    }

    fn record(&self, is_ok: bool, text: &str) {
        self.is_ok.update(|first| first.or(Some(is_ok)));
        self.text.borrow_mut().push_str(text);
    }

    fn contains(&self, text: &str) -> bool {
        self.text.borrow().contains(text)
    }
}
