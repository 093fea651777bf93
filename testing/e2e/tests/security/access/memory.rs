//! One user opens 1,000 calls of each method and route, and never reads or never finishes them.
//!
//! The member's anonymous memory must stay under 90 % of its limit, and the member must keep
//! serving another user.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt, stream};
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use hyper::{Request, Response};
use procfs::process::Process;
use quorate_harness::clients::caller::{Caller, PASSWORD, framed, gateway_body};
use quorate_harness::memory::Anonymous;
use quorate_harness::{Cluster, Timing};
use quorate_server::Route;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::World;

const LIMIT: u64 = 512 << 20;
const CALLS: usize = 1000;

/// The number of times that the other user is served while the member still works on the calls.
const ROUNDS_MAX: usize = 50;

/// The request with which each gRPC method holds the most, also through the gateway.
///
/// `$` is a text of 700 kB. After `!`, the call may fail: its success would hold no more, or
/// a refused call ends the wait of the others with the same lease.
const GRPC: &str = r#"
Range {"key":"large/","range_end":"large0"}
Range {"key":"small/","range_end":"small0","sort_order":2,"sort_target":3}
RangeStream {"key":"large/","range_end":"large0"}
Watch {"create_request":{"key":"a","range_end":"z","start_revision":1,"prev_kv":true}}
Watch {"create_request":{"key":"shop/large","prev_kv":true}}
Watch {"create_request":{"key":"$","range_end":"$z"}}
Txn {"success":[{"request_range":{"key":"a","range_end":"z"}}]}
Txn {"success":[{"request_range":{"key":"a","range_end":"z"}},{"request_put":{"key":"a"}}]}
Put {"key":"large/0","ignore_value":true,"prev_kv":true}
DeleteRange {"key":"large/1","range_end":"large/2","prev_kv":true}
Increment {"key":"counter","by":1,"ttl":6000}
Compact! {"revision":1000000000}
LeaseGrant {"TTL":6000}
LeaseRevoke! {"ID":9}
LeaseKeepAlive {"ID":2}
LeaseTimeToLive {"ID":2,"keys":true}
LeaseLeases {}
Lock! {"name":"$","lease":2}
Unlock {"key":"none"}
Campaign! {"name":"held","lease":2,"value":"$$"}
Proclaim! {"leader":{"key":"none"}}
Leader {"name":"large"}
Observe {"name":"large"}
Observe {"name":"$free"}
Resign {"leader":{"key":"none"}}
CreateTopic! {"topic":"large"}
ListTopics {}
DeleteTopic! {"topic":"none"}
Append {"topic":"bank","messages":["m"]}
Peek {"topic":"large","max":1}
Take {"topic":"large","ack_within_ms":1}
TakeWait {"topic":"large","wait_ms":60000,"ack_within_ms":1}
TakeWait {"topic":"shop","wait_ms":60000}
Ack {"topic":"bank","deliveries":[1]}
AckAndTake {"topic":"large","deliveries":[1],"ack_within_ms":1}
Extend {"topic":"bank","deliveries":[1],"ack_within_ms":1}
Nack {"topic":"bank","deliveries":[1]}
Redrive {"topic":"bank"}
Purge {"topic":"bank","ids":[1]}
Run {"txn":{"success":[{"request_increment":{"key":"counter","by":1,"ttl":6000}}]}}
Transact {"txn":{"success":[{"request_range":{"key":"a","range_end":"z"}}]}}
UpdateTopic {"topic":"bank"}
Len {"topic":"large"}
MemberList {}
MemberAdd! {"peerURLs":["none"]}
MemberRemove! {"ID":1}
MemberUpdate! {"ID":1}
MemberPromote! {"ID":1}
Status {}
Alarm {}
Defragment {}
Hash {}
HashKV {}
Snapshot {}
MoveLeader! {"targetID":1}
Downgrade {"action":2}
Finalize {}
List {"prefix":"small/"}
Usage {"prefix":"small/","limit":1000}
Top {}
Locks {}
Times {}
Authenticate {"name":"root","password":"PASSWORD"}
AuthStatus {}
UserGet {"name":"large"}
UserList {}
RoleGet {"role":"large"}
RoleList {}
UserAdd! {"name":"alice","options":{"no_password":true}}
UserDelete! {"name":"none"}
UserChangePassword! {"name":"none","password":"PASSWORD"}
UserGrantRole! {"user":"none"}
UserRevokeRole! {"name":"none"}
RoleAdd! {"name":"shop"}
RoleDelete! {"role":"none"}
RoleGrantPermission! {"name":"none","perm":{"key":"a"}}
RoleRevokePermission! {"role":"none"}
AuthEnable {}
AuthDisable {}"#;

/// The same for the other routes: the route, the request's path, and its body or its condition.
const HTTP: &str = r#"
GET /kv/{*key} /kv/large/0
PUT /kv/{*key}! /kv/large/0 If-Match {"value":1}
DELETE /kv/{*key}! /kv/large/0 If-Match
GET /kv /kv?prefix=large/
GET /kv /kv?prefix=small/&limit=10000
GET /watch /watch?revision=1
GET /watch /watch?prefix=shop/
PUT /kv /kv {"a":1}
DELETE /kv /kv?prefix=none
POST /increment/{*key} /increment/counter?ttl=6000 {"by":1}
GET /topic /topic
PUT /topic! /topic {"topic":"large"}
GET /topic/{*topic} /topic/large
PUT /message /message {"topic":"bank","message":1}
GET /message/{*topic} /message/large?wait_ms=60000&ack_within_ms=1
PATCH /topic/{*topic} /topic/bank {}
DELETE /topic/{*topic}! /topic/none
PUT /messages /messages {"topic":"bank","messages":[1]}
GET /messages/{*topic} /messages/large?all_states=true
POST /take /take {"topic":"large","wait_ms":60000,"ack_within_ms":1}
POST /wait /wait {"topic":"large","wait_ms":60000}
POST /ack! /ack {"topic":"bank","delivery":1}
POST /extend /extend {"topic":"bank","deliveries":[1],"ack_within_ms":1}
POST /nack /nack {"topic":"bank","deliveries":[1]}
POST /redrive /redrive {"topic":"bank"}
POST /purge /purge {"topic":"bank","ids":[1]}
POST /txn /txn {"then":[{"get":{"prefix":"small/"}}]}
POST /txn /txn {"then":[{"get":{"prefix":"small/"}}],"send":[{"topic":"bank","message":1}]}
GET /lease /lease
POST /lease /lease {"ttl":6000}
GET /lease/{id} /lease/2?keys=true
DELETE /lease/{id}! /lease/9
POST /lease/{id}/keep-alive /lease/2/keep-alive
GET /lock/{*name} /lock/large
POST /lock/{*name} /lock/held?lease=2&wait_ms=60000 {"value":"$$"}
DELETE /lock/{*name}! /lock/none?lease=2
POST /executeCommand /executeCommand {"command":"GET large/0"}
POST /login /login {"name":"root","password":"PASSWORD"}
GET /login /login
GET /status /status
GET /cluster /cluster
GET /events /events
GET /figures /figures?span=86400
GET /version /version
GET /health /health
GET /metrics /metrics
GET /livez /livez?verbose
GET /livez/{check} /livez/serializable_read
GET /readyz /readyz?verbose
GET /readyz/{check} /readyz/serializable_read
GET /openapi.json /openapi.json
GET / /
GET /dashboard/{file} /dashboard/app.js
POST /logout! /logout"#;

/// One request, which is sent [`CALLS`] times.
#[derive(Clone)]
struct Case {
    route: Route,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    is_finished: bool,
    may_fail: bool,
}

fn fill(text: &str) -> String {
    text.replace('$', &"x".repeat(700_000)).replace("PASSWORD", PASSWORD)
}

/// Returns the cases whose responses are never read, in the order of the tables.
fn unread_cases() -> Vec<Case> {
    let routes = Route::all();
    let mut cases = Vec::new();
    let case = |route: &Route, path: &str, headers, body: Vec<u8>, name: &str| Case {
        route: route.clone(),
        path: path.to_owned(),
        headers,
        body: body.into(),
        is_finished: true,
        may_fail: name.ends_with('!'),
    };
    for line in GRPC.trim().lines() {
        let (name, request) = line.split_once(' ').unwrap();
        let method = name.trim_end_matches('!');
        let request = fill(request);
        for route in routes.iter().filter(|route| route.method == Some(method)) {
            let request = request.parse().unwrap();
            let (headers, body) = match route.is_grpc {
                true => {
                    (vec![("content-type", "application/grpc".into())], framed(method, request))
                }
                false => (Vec::new(), gateway_body(method, request).into()),
            };
            cases.push(case(route, &route.path, headers, body, name));
        }
    }
    for line in HTTP.trim().lines() {
        let mut columns = line.splitn(4, ' ');
        let [verb, name, path, rest] = [(); 4].map(|()| columns.next().unwrap_or_default());
        let is_named = |it: &&Route| it.verb == verb && it.path == name.trim_end_matches('!');
        let route = routes.iter().find(is_named).expect(line);
        let (headers, body) = match rest.strip_prefix("If-Match") {
            Some(body) => (vec![("if-match", "\"1\"".into())], body),
            None => (Vec::new(), rest),
        };
        cases.push(case(route, path, headers, fill(body).into(), name));
    }
    cases
}

impl Case {
    /// Returns the same call with the largest request, whose last byte never arrives.
    fn unfinished(mut self) -> Self {
        let length = self.route.request_bytes_max;
        let mut body = vec![b' '; length - 1];
        if self.route.is_grpc {
            body.splice(..0, [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat());
        } else {
            self.headers.push(("content-length", length.to_string()));
        }
        Self { body: body.into(), is_finished: false, may_fail: true, ..self }
    }

    fn name(&self) -> String {
        let start = String::from_utf8_lossy(&self.body[..self.body.len().min(60)]);
        format!("{} {} {:?}", self.route.verb, self.path, start.trim())
    }
}

/// A request body that counts the bytes that were sent.
struct Counted(Bytes, Arc<AtomicUsize>);

impl Buf for Counted {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.0
    }

    fn advance(&mut self, count: usize) {
        self.1.fetch_add(count, Ordering::Relaxed);
        self.0.advance(count);
    }
}

/// The open calls of one case. The connection accepts only the headers of responses.
struct Calls {
    connection: JoinHandle<Result<(), h2::Error>>,
    sent: Arc<AtomicUsize>,
    _requests: Vec<SendStream<Counted>>,
    waiting: Vec<ResponseFuture>,
    answered: Vec<Response<RecvStream>>,
}

impl Calls {
    async fn open(port: u16, caller: &Caller, case: &Case) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake(socket);
        let (mut client, connection) = handshake.await.unwrap();
        let connection = tokio::spawn(connection);
        let sent = Arc::<AtomicUsize>::default();
        let mut waiting = Vec::new();
        let mut requests = Vec::new();
        for _ in 0..CALLS {
            let uri = format!("http://127.0.0.1{}", case.path);
            let request = Request::builder().method(case.route.verb).uri(uri);
            let headers = caller.headers.iter().chain(&case.headers);
            let request = headers.fold(request, |request, it| request.header(it.0, &it.1));
            client = client.ready().await.unwrap();
            let (response, mut body) =
                client.send_request(request.body(()).unwrap(), false).unwrap();
            body.send_data(Counted(case.body.clone(), sent.clone()), case.is_finished).unwrap();
            waiting.push(response);
            requests.push(body);
        }
        Self { connection, sent, _requests: requests, waiting, answered: Vec::new() }
    }

    /// Returns numbers that change as long as the calls proceed.
    fn progress(&mut self) -> [usize; 2] {
        self.waiting.retain_mut(|response| {
            match response.now_or_never() {
                None => return true,
                Some(Ok(response)) => self.answered.push(response),
                Some(Err(error)) => assert!(!error.is_library(), "the client gave up: {error}"),
            }
            false
        });
        [self.sent.load(Ordering::Relaxed), self.waiting.len()]
    }

    /// Returns the first error that is no sign of an overload.
    fn error(&self) -> Option<String> {
        self.answered.iter().find_map(|response| {
            let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code());
            let is_expected = matches!(response.status().as_u16(), 200 | 429 | 503)
                && matches!(code, Code::Ok | Code::ResourceExhausted | Code::Unavailable);
            let is_lock_overload = format!("{response:?}").contains("too many requests");
            (!is_expected && !is_lock_overload).then(|| format!("{response:?}"))
        })
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// Starts a member whose responses are large, for each method that has such responses.
async fn start() -> World {
    let mut cluster = Cluster::new(1);
    cluster.members[0].wrapper = vec!["env".into(), format!("QUORATE_MEMORY_LIMIT={LIMIT}")];
    cluster.members[0].timing = Some(Timing::SLOW);
    let world = World::start_with(cluster, &[]).await;
    // JSON needs six bytes for each of these.
    let large = "\u{1}".repeat(1_000_000);
    let name = "n".repeat(30_000);
    let mut requests = vec![
        ("CreateTopic", json!({"topic": "large"})),
        ("RoleAdd", json!({"name": "large"})),
        ("UserAdd", json!({"name": "large", "options": {"no_password": true}})),
        ("Lock", json!({"name": "held", "lease": 1})),
        ("Lock", json!({"name": fill("$"), "lease": 1})),
    ];
    for at in 0..20 {
        let name = format!("{name}{at}");
        let no_password = json!({"no_password": true});
        requests.extend([
            ("Put", json!({"key": format!("large/{at}"), "value": large})),
            ("Append", json!({"topic": "large", "messages": [large]})),
            ("UserAdd", json!({"name": name, "options": no_password})),
            ("RoleAdd", json!({"name": name})),
            ("UserGrantRole", json!({"user": "large", "role": name})),
            ("RoleGrantPermission", json!({"name": "large", "perm": {"key": name}})),
        ]);
    }
    for (method, request) in requests {
        world.root.ok(method, request).await;
    }
    let put = |at: usize| json!({"request_put": {"key": format!("small/{at:050}"), "lease": 2}});
    let txn = |at: usize| json!({"success": Vec::from_iter((100 * at..100 * (at + 1)).map(put))});
    let txns = (0..150).map(|at| ("Txn", txn(at)));
    let topics = (0..2000).map(|at| ("CreateTopic", json!({"topic": format!("{at:0255}")})));
    let send = async |(method, request): (_, Value)| drop(world.root.ok(method, request).await);
    stream::iter(txns.chain(topics)).for_each_concurrent(64, send).await;
    world
}

/// Runs the cases one after the other. Each one lasts until the member has nothing left to do.
async fn run(cases: impl Iterator<Item = Case>) {
    let World { cluster, nobody, alice, .. } = start().await;
    let member = &cluster.members[0];
    let process = Process::new(member.process.as_ref().unwrap().id().cast_signed()).unwrap();
    let ticks = || process.stat().map(|stat| stat.utime + stat.stime).unwrap();
    let large = json!({"key": "shop/large", "value": "v".repeat(1_000_000)});
    for case in cases {
        let started = Instant::now();
        let name = case.name();
        let root = nobody.login("root").await;
        root.ok("LeaseKeepAlive", json!({"ID": 1})).await;
        root.ok("LeaseKeepAlive", json!({"ID": 2})).await;
        let mut calls = Calls::open(member.client_port, &root, &case).await;
        let what = format!("the member, during {name},");
        let checked_memory = || Anonymous::checked(member.process.as_ref().unwrap(), LIMIT, &what);
        let serve = async |method, request| {
            let result = alice.call(method, request).await;
            result.unwrap_or_else(|status| panic!("{method} failed during {name}: {status}"));
            checked_memory();
        };
        for _ in 0..ROUNDS_MAX {
            serve("Put", json!({"key": "shop/small"})).await;
            serve("Range", json!({"key": "shop/small"})).await;
            let before = (calls.progress(), ticks());
            sleep(Duration::from_millis(100)).await;
            if calls.progress() == before.0 && ticks() <= before.1 + 1 {
                break;
            }
        }
        serve("Put", large.clone()).await;
        serve("Range", json!({"key": "shop/large"})).await;
        assert_eq!(calls.error().filter(|_| !case.may_fail), None, "{name} is no valid call");
        let resident = checked_memory().resident >> 20;
        let answered = calls.answered.len();
        let waiting = calls.waiting.len();
        let time = started.elapsed();
        eprintln!(
            "{resident:3} MiB, {answered:4} answered, {waiting:4} waiting, {time:.1?}: {name}"
        );
    }
}

#[test]
fn each_method_and_route_has_a_case() {
    let covered = BTreeSet::from_iter(unread_cases().into_iter().map(|case| case.route));
    let missing = Vec::from_iter(Route::all().into_iter().filter(|it| !covered.contains(it)));
    assert_eq!(missing, []);
}

fn is_gateway(case: &Case) -> bool {
    !case.route.is_grpc && case.route.method.is_some()
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn unread_grpc_responses_stay_within_the_limit() {
    run(unread_cases().into_iter().filter(|case| case.route.is_grpc)).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn unread_gateway_responses_stay_within_the_limit() {
    run(unread_cases().into_iter().filter(is_gateway)).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn unread_http_responses_stay_within_the_limit() {
    run(unread_cases().into_iter().filter(|case| case.route.method.is_none())).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn unfinished_requests_stay_within_the_limit() {
    let mut cases = unread_cases();
    let mut seen = BTreeSet::new();
    cases.retain(|case| seen.insert(case.route.clone()));
    run(cases.into_iter().map(Case::unfinished)).await;
}
