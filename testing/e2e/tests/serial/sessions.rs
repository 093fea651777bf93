//! End-to-end tests of exactly-once requests. While leaders are killed, every request is applied
//! once and gets a response. A stored reply survives a restart of all members.
//!
//! The number of killed leaders is half of `QUORATE_FAULT_ROUNDS`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::{Client, Error, Operation, Options, PutOptions, RangeOptions, Txn};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, Member, exclusive};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, PutResponse};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use crate::rounds;

const WRITERS: usize = 8;

/// The number of responses between two faults.
const ANSWERS_BETWEEN: u64 = 200;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("the setup succeeds")
}

/// Returns a client of all members that tries member `first` first.
fn client(cluster: &Cluster, first: usize, options: Options) -> Client {
    let count = cluster.members.len();
    let endpoints = (0..count).map(|n| cluster.members[(first + n) % count].client_url());
    let options = options.connect_timeout(Duration::from_secs(1)).request_timeout(WAIT_MAX);
    Client::connect(endpoints, options).expect("the setup succeeds")
}

/// Repeatedly puts a key, so that its version equals the number of applied puts. Returns the
/// numbers of acknowledged requests and of unknown outcomes.
async fn write(
    client: Client,
    key: String,
    stopping: Arc<AtomicBool>,
    answered: watch::Sender<u64>,
) -> (i64, i64) {
    let mut done = 0;
    let mut unknown = 0;
    let mut last = 0;
    while !stopping.load(Ordering::Relaxed) {
        let put = || PutOptions::new().prev_kv();
        let header = match done % 2 {
            0 => client.put(key.clone(), "v", put()).await.map(|answer| answer.header),
            _ => {
                let put = Operation::put(key.clone(), "v", put());
                client.txn(Txn::new().and_then([put])).await.map(|answer| answer.header)
            }
        };
        match header {
            Ok(header) => {
                let revision = header.expect("a response has a header").revision;
                assert!(last < revision, "the answer of another request: {last}, {revision}");
                last = revision;
                done += 1;
                answered.send_modify(|count| *count += 1);
            }
            Err(Error::OutcomeUnknown { .. }) => unknown += 1,
            Err(Error::NotConnected { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{key}: {error}"),
        }
    }
    (done, unknown)
}

#[test]
fn leaders_die_and_each_request_is_applied_once_and_answered() {
    let _guard = exclusive();
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let stopping = Arc::new(AtomicBool::new(false));
    let (answered, mut answers) = watch::channel(0_u64);
    let mut writers = JoinSet::new();
    // Half of the writers share a client, so that requests of one session are reordered.
    let shared = client(&cluster, 0, Options::new());
    for writer in 0..WRITERS {
        let client = match writer % 2 {
            0 => shared.clone(),
            _ => client(&cluster, writer, Options::new()),
        };
        let key = format!("numbered/{writer}");
        let write = write(client, key.clone(), stopping.clone(), answered.clone());
        writers.spawn_on(async move { (key, write.await) }, runtime.handle());
    }
    let mut work = || {
        let goal = *answers.borrow() + ANSWERS_BETWEEN;
        let waited = runtime.block_on(async {
            tokio::time::timeout(WAIT_MAX, answers.wait_for(|count| *count >= goal)).await.is_ok()
        });
        assert!(waited, "the cluster serves");
    };
    work();
    for _ in 0..rounds(2) {
        let leader = runtime.block_on(cluster.leader());
        cluster.members[leader].kill();
        work();
        cluster.members[leader].start();
        cluster.members[leader].wait_until_ready();
        work();
    }
    stopping.store(true, Ordering::Relaxed);
    let ended = runtime.block_on(writers.join_all());
    let reader = client(&cluster, 0, Options::new());
    for (key, (done, unknown)) in ended {
        assert_eq!(unknown, 0, "{key}: a request was left without an answer");
        let answer = runtime.block_on(reader.get(key.clone(), RangeOptions::new())).unwrap();
        assert_eq!(answer.kvs[0].version, done, "{key}: applied more or less often than asked");
    }
}

/// Sends a put with a plain gRPC client and an optional session header.
async fn put(
    member: &Member,
    request: PutRequest,
    number: Option<&'static str>,
) -> Result<Response<PutResponse>, Status> {
    let endpoint = Endpoint::from_shared(member.client_url()).expect("the setup succeeds");
    let mut kv = KvClient::new(endpoint.connect().await.expect("the member runs"));
    let mut request = Request::new(request);
    if let Some(number) = number {
        request.metadata_mut().insert("quorate-request", MetadataValue::from_static(number));
    }
    kv.put(request).await
}

fn set(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), prev_kv: true, ..PutRequest::default() }
}

#[test]
fn the_first_reply_outlives_all_members() {
    let _guard = exclusive();
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let first = Some("00c0ffee-1");
    let ask = |cluster: &Cluster, index: usize, request: PutRequest, number| {
        runtime.block_on(put(&cluster.members[index], request, number))
    };
    let revision = |answer: Result<Response<PutResponse>, Status>| {
        let answer = answer.expect("the request succeeds").into_inner();
        assert_eq!(answer.prev_kv, None, "the first reply has no earlier value");
        answer.header.expect("a response has a header").revision
    };
    let leader = runtime.block_on(cluster.leader());
    let stored = revision(ask(&cluster, leader, set("once"), first));
    // A rejection that depends on the state is stored like any other reply.
    let keep = || PutRequest { ignore_value: true, value: "".into(), ..set("missing") };
    let second = Some("00c0ffee-2");
    let rejected = ask(&cluster, leader, keep(), second).unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
    assert_eq!(rejected.metadata().get("quorate-session").unwrap(), "decided");
    ask(&cluster, leader, set("missing"), None).unwrap();
    let same = |cluster: &Cluster, index: usize| {
        assert_eq!(revision(ask(cluster, index, set("once"), first)), stored);
        let again = ask(cluster, index, keep(), second).unwrap_err();
        assert_eq!(again.message(), rejected.message());
    };
    (0..3).for_each(|index| same(&cluster, index));
    cluster.members[leader].kill();
    same(&cluster, (leader + 1) % 3);
    for other in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.members[other].kill();
    }
    cluster.start_all();
    (0..3).for_each(|index| same(&cluster, index));
    let reader = client(&cluster, 0, Options::new());
    let answer = runtime.block_on(reader.get("once", RangeOptions::new())).unwrap();
    assert_eq!(answer.kvs[0].version, 1);
    numbers_that_are_wrong(|request, number| ask(&cluster, 1, request, Some(number)));
    let after = runtime.block_on(reader.get("wrong", RangeOptions::new())).unwrap();
    assert_eq!(after.kvs, [], "a rejected request changed the store");
}

/// Asserts that each invalid session header gets a specific error.
fn numbers_that_are_wrong(
    ask: impl Fn(PutRequest, &'static str) -> Result<Response<PutResponse>, Status>,
) {
    let ahead = "00c0ffee-9-8";
    ask(set("ahead"), ahead).expect("the setup succeeds");
    let back = ask(set("wrong"), "00c0ffee-3").expect_err("it is refused");
    assert_eq!(back.code(), Code::FailedPrecondition);
    assert_eq!(
        back.message(),
        "quorate: session: sequence 3 is too old: all up to 8 are acknowledged; use a higher \
         sequence for each new request"
    );
    let reused = ask(set("wrong"), ahead).expect_err("it is refused");
    assert_eq!(reused.code(), Code::FailedPrecondition);
    assert!(reused.message().contains("sequence 9 was used by another request"), "{reused}");
    for (number, text) in [
        ("00c0ffee", "quorate: quorate-request: the sequence is missing; use CLIENT-SEQUENCE-"),
        ("00c0ffee-x", "quorate: quorate-request: the sequence must be a number"),
        ("me-1", "quorate: quorate-request: the client must be 1 to 32"),
    ] {
        let status = ask(set("wrong"), number).expect_err("it is refused");
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().starts_with(text), "{status}");
    }
}
