//! A cluster starts from the data directories of earlier versions, keeps their data and accepts
//! writes. `tests/fixtures/README.md` explains how to create the fixtures.

mod packed;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use quorate_client::{CompactOptions, DeleteOptions, PutOptions, RangeOptions};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use rustix::process::Signal;
use tokio::runtime::{Builder, Runtime};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::support::cluster::Cluster;
use crate::support::exclusive;
use crate::support::http;
use crate::support::process::{PROGRAM, WAIT_MAX};

/// Fixed peer ports, because member ids are derived from peer URLs. They lie between the range that
/// other tests use and the system's ephemeral range.
const PEER_PORTS: [u16; 3] = [30_101, 30_102, 30_103];

/// Three members with the ids of the fixtures.
struct Members {
    cluster: Cluster,
    runtime: Runtime,
    /// A file lock that reserves the fixed ports.
    _ports: File,
}

impl Members {
    fn new() -> Self {
        let ports = File::create(std::env::temp_dir().join("quorate-upgrade-tests.lock")).unwrap();
        ports.lock().unwrap();
        let mut cluster = Cluster::new(3);
        let url = |(number, port)| format!("n{number}=http://127.0.0.1:{port}");
        let all: Vec<_> = (1..).zip(PEER_PORTS).map(url).collect();
        for (member, port) in cluster.members.iter_mut().zip(PEER_PORTS) {
            (member.peer_port, member.peer_listener_port) = (port, port);
            member.initial_cluster = all.join(",");
        }
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        Self { cluster, runtime, _ports: ports }
    }

    /// Starts the members from packed data directories.
    fn start(packed: &[u8]) -> Self {
        let mut members = Self::new();
        packed::unpack(packed, &members.directory());
        members.cluster.start_all();
        members
    }

    /// Starts the members from a fixture.
    fn of(fixture: &str) -> Self {
        Self::start(&fs::read(fixture_path(fixture)).unwrap())
    }

    fn directory(&self) -> PathBuf {
        self.cluster.members[0].data_dir.parent().unwrap().to_owned()
    }

    fn restart(&mut self) {
        self.cluster.members.iter_mut().for_each(|member| member.kill());
        self.cluster.start_all();
    }

    /// Returns a plain gRPC client.
    fn kv(&self, index: usize) -> KvClient<Channel> {
        let endpoint = Endpoint::from_shared(self.cluster.members[index].client_url()).unwrap();
        KvClient::new(self.runtime.block_on(endpoint.connect()).unwrap())
    }

    /// Puts the key `numbered` as the first request of a session. Returns the revision of the
    /// reply.
    fn put_in_session(&self, index: usize) -> i64 {
        let put = PutRequest { key: "numbered".into(), value: "1".into(), ..Default::default() };
        let answer = self.runtime.block_on(self.kv(index).put(in_session(put, "5e55-1")));
        answer.unwrap().into_inner().header.unwrap().revision
    }

    /// Appends a message under an `Idempotency-Key`.
    fn append_with_key(&self, index: usize) {
        let request = http::Request::new("PUT", "/message")
            .header("content-type", "application/json")
            .header("idempotency-key", "7d6f1a52")
            .body(r#"{"topic":"jobs","message":"once"}"#);
        let answer = request.send(self.cluster.members[index].client_port).unwrap();
        assert_eq!(answer.parts(), (200, r#"{"success":true}"#));
    }

    /// Sends a transaction nested `levels` deep, in a session. Returns the error.
    fn nest(&self, index: usize, levels: usize) -> Status {
        let put = PutRequest { key: "deep".into(), value: "1".into(), ..Default::default() };
        let innermost = of_one(Operation::RequestPut(put));
        let txn = (1..levels).fold(innermost, |txn, _| of_one(Operation::RequestTxn(txn)));
        self.runtime.block_on(self.kv(index).txn(in_session(txn, "ff-1"))).unwrap_err()
    }

    /// Checks that every member has the data and the stored replies of [`fill`].
    fn check(&self) {
        for (index, member) in self.cluster.members.iter().enumerate() {
            let client = member.client(WAIT_MAX);
            let get = async |options| client.get("k", options).await.unwrap().kvs[0].clone();
            self.runtime.block_on(async {
                let newest = get(RangeOptions::new()).await;
                assert_eq!((newest.value.as_ref(), newest.version), (&b"3"[..], 3));
                let before = get(RangeOptions::new().revision(newest.mod_revision - 1)).await;
                assert_eq!(before.value, "2");
                let gone = client.get("gone", RangeOptions::new()).await.unwrap();
                assert_eq!(gone.kvs, []);
            });
            let revision = self.put_in_session(index);
            self.append_with_key(index);
            self.runtime.block_on(async {
                let numbered = client.get("numbered", RangeOptions::new()).await.unwrap();
                let numbered = &numbered.kvs[0];
                assert_eq!((numbered.version, numbered.mod_revision), (1, revision));
                let messages = client.peek("jobs", 10).await.unwrap();
                let messages: Vec<_> = messages.iter().map(|message| &message.body[..]).collect();
                assert_eq!(messages, [&b"\"second\""[..], b"\"once\""]);
            });
        }
    }

    /// Checks that the members accept a write and keep it across a restart.
    fn check_writes(&mut self) {
        let client = self.cluster.members[1].client(WAIT_MAX);
        self.runtime.block_on(client.put("new", "1", PutOptions::new())).unwrap();
        self.restart();
        self.check();
        let client = self.cluster.members[2].client(WAIT_MAX);
        let new = self.runtime.block_on(client.get("new", RangeOptions::new())).unwrap();
        assert_eq!(new.kvs[0].version, 1);
    }
}

fn of_one(operation: Operation) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(operation) }], ..Default::default() }
}

fn in_session<T>(message: T, number: &'static str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("quorate-request", MetadataValue::from_static(number));
    request
}

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

#[test]
fn a_log_of_0_1_0_without_a_snapshot_is_opened() {
    let _guard = exclusive();
    let mut members = Members::of("0.1.0/log.packed");
    members.check();
    members.check_writes();
}

#[test]
fn a_snapshot_of_0_1_0_is_opened() {
    let _guard = exclusive();
    let mut members = Members::of("0.1.0/snapshot.packed");
    members.check();
    members.check_writes();
}

/// Version 0.1.0 saved the reply to a deeply nested transaction in its snapshots, but could not
/// decode that reply. All snapshots then became unreadable, so the cluster could not restart. The
/// current version must start from such data.
#[test]
fn a_cluster_with_an_unreadable_snapshot_of_0_1_0_recovers() {
    let _guard = exclusive();
    let mut members = Members::of("0.1.0/unreadable-snapshot.packed");
    members.check();
    // In 0.1.0, a retry of this request crashed the member that received it.
    for levels in [50, 60] {
        for index in 0..3 {
            let error = members.nest(index, levels);
            assert_eq!(error.code(), Code::InvalidArgument, "{error}");
            assert!(error.message().contains("32 levels"), "{error}");
        }
    }
    members.check_writes();
    let client = members.cluster.members[0].client(WAIT_MAX);
    let deep = members.runtime.block_on(client.get("deep", RangeOptions::new())).unwrap();
    assert_eq!(deep.kvs[0].version, 1);
}

/// Writes the data that [`Members::check`] expects, and enough to trigger a consistency check.
fn fill(members: &Members) {
    let client = members.cluster.members[0].client(WAIT_MAX);
    members.runtime.block_on(async {
        client.put("gone", "1", PutOptions::new()).await.unwrap();
        client.delete("gone", DeleteOptions::new()).await.unwrap();
        client.create_topic("jobs").await.unwrap();
        client.append("jobs", ["\"first\"", "\"second\""]).await.unwrap();
        client.take("jobs", 1).await.unwrap();
    });
    members.put_in_session(1);
    members.append_with_key(2);
    members.runtime.block_on(async {
        put_zeros(&client, 2).await;
        for value in ["1", "2", "3"] {
            client.put("k", value, PutOptions::new()).await.unwrap();
        }
    });
}

/// Puts, deletes and compacts a megabyte of zeros, `times` times. Packed files omit the zeros.
async fn put_zeros(client: &quorate_client::Client, times: usize) {
    for _ in 0..times {
        client.put("zeros", vec![0; 1 << 20], PutOptions::new()).await.unwrap();
        let deleted = client.delete("zeros", DeleteOptions::new()).await.unwrap();
        let revision = deleted.header.unwrap().revision;
        client.compact(revision, CompactOptions::new()).await.unwrap();
    }
}

/// Writes zeros until each member has a snapshot that covers all earlier writes.
fn await_snapshot(members: &Members) {
    let member = &members.cluster.members[0];
    let client = member.client(WAIT_MAX);
    let applied = members.runtime.block_on(member.status()).unwrap().raft_applied_index;
    let has_snapshot = |directory: &Path| {
        let names = fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name());
        names.filter_map(|name| name.into_string().ok()).any(|name| {
            let index = name.strip_prefix("snapshot-").and_then(|rest| rest.get(..16));
            let index = index.filter(|_| name.ends_with(".snap"));
            index.is_some_and(|index| u64::from_str_radix(index, 16).unwrap() >= applied)
        })
    };
    while !members.cluster.members.iter().all(|member| has_snapshot(&member.data_dir)) {
        let put = client.put("zeros", vec![0; 1 << 20], PutOptions::new());
        members.runtime.block_on(put).unwrap();
    }
}

/// The definition of a fixture: its name, the flags of the members, and the writes.
type Recipe = (&'static str, &'static [&'static str], fn(&Members));

const RECIPES: [Recipe; 3] = [
    ("log", &[], fill),
    ("snapshot", &SNAPSHOTS, |members| {
        fill(members);
        await_snapshot(members);
    }),
    ("unreadable-snapshot", &SNAPSHOTS, |members| {
        members.nest(0, 50);
        // Compaction removes only whole log segments of 32 MiB.
        let client = members.cluster.members[0].client(WAIT_MAX);
        members.runtime.block_on(put_zeros(&client, 40));
        fill(members);
        await_snapshot(members);
    }),
];

/// Flags for a snapshot every 1.5 MB, with no trailing log.
const SNAPSHOTS: [&str; 4] = ["--snapshot-log-bytes", "1500000", "--snapshot-trailing-bytes", "0"];

/// Runs three members of `program`, calls `write`, and returns their packed data directories.
fn make(program: &str, flags: &[&str], write: fn(&Members)) -> Vec<u8> {
    let mut members = Members::new();
    for member in &mut members.cluster.members {
        // The wrapper replaces its first argument, the program under test, with `program`.
        let run = ["sh", "-c", "program=$0; shift; exec \"$program\" \"$@\"", program];
        member.wrapper = run.map(str::to_owned).to_vec();
        member.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }
    members.cluster.start_all();
    write(&members);
    for member in &mut members.cluster.members {
        member.process().signal(Signal::TERM);
    }
    for member in &mut members.cluster.members {
        assert!(member.ended().success());
    }
    packed::pack(&members.directory())
}

/// Checks that data directories can be opened after packing and unpacking. If `QUORATE_FIXTURES` is
/// the path of an earlier quorate binary, that binary writes the data. The archives are then saved
/// as fixtures for the version in `QUORATE_FIXTURES_VERSION`.
#[test]
fn packed_data_directories_reopen() {
    let _guard = exclusive();
    let old = std::env::var("QUORATE_FIXTURES").ok();
    for (name, flags, write) in RECIPES {
        let packed = make(old.as_deref().unwrap_or(PROGRAM), flags, write);
        if old.is_some() {
            let version = std::env::var("QUORATE_FIXTURES_VERSION").expect("the version is named");
            let path = fixture_path(&format!("{version}/{name}.packed"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, &packed).unwrap();
        }
        Members::start(&packed).check();
    }
}
