//! A continuous backup to a real S3 server survives crashes of the members and of that server, and
//! then the loss of all disks.
//!
//! `QUORATE_FAULT_ROUNDS=50` raises the number of crashes and of restores from 4 to 20.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use quorate_client::{PutOptions, RangeOptions};
use quorate_cluster::clients::http::Request;
use quorate_cluster::process::{Process, WAIT_MAX, quorate, run_command};
use quorate_cluster::{Cluster, Member, exclusive, ports, programs, wait_for};
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::rounds;

/// The age from which a write must be in the archive.
const LOSS_MAX: Duration = Duration::from_secs(5);

/// The users of the S3 server. The test creates the bucket without a signature.
const USERS: &str = r#"{"identities": [
    {"name": "anonymous", "actions": ["Admin"]},
    {"name": "member", "actions": ["Read", "Write", "List"],
     "credentials": [{"accessKey": "member", "secretKey": "secret"}]}]}"#;

/// A SeaweedFS server with the bucket `backups`.
struct S3 {
    command: Command,
    process: Process,
    port: u16,
    key_file: PathBuf,
}

impl S3 {
    fn start(weed: &Path, directory: &Path) -> Self {
        let port = ports::free();
        let key_file = directory.join("key");
        fs::write(&key_file, [7; 32]).unwrap();
        fs::write(directory.join("users.json"), USERS).unwrap();
        let mut command = Command::new(weed);
        command.args(["server", "-ip=127.0.0.1", "-dir=.", "-s3", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.args([
            "-s3.config=users.json",
            "-master.telemetry=false",
            &format!("-s3.port={port}"),
        ]);
        for name in ["master.port", "volume.port", "filer.port"] {
            command.arg(format!("-{name}={}", ports::free()));
        }
        for service in ["master", "volume", "filer", "s3"] {
            command.arg(format!("-{service}.port.grpc={}", ports::free()));
        }
        command.current_dir(directory).env("TMPDIR", directory).stdin(Stdio::null());
        Self { process: Process::spawn(&mut command), command, port, key_file }
    }

    fn variables(&self) -> [String; 5] {
        [
            format!("AWS_ENDPOINT_URL=http://127.0.0.1:{}", self.port),
            "AWS_ACCESS_KEY_ID=member".to_owned(),
            "AWS_SECRET_ACCESS_KEY=secret".to_owned(),
            "NO_PROXY=127.0.0.1".to_owned(),
            format!("QUORATE_BACKUP_KEY_FILE={}", self.key_file.display()),
        ]
    }

    /// Runs a command that must succeed, and returns its output.
    fn succeeds(&self, line: &str) -> String {
        let mut command = quorate(&Vec::from_iter(line.split_whitespace()));
        command.envs(self.variables().iter().filter_map(|it| it.split_once('=')));
        let outcome = run_command(&mut command);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    fn restore(&self, member: &Member, at: &str) {
        let Member { name, data_dir, initial_cluster, token, .. } = member;
        self.succeeds(&format!(
            "snapshot restore s3://backups/test {at} --bump-revision 0 --name {name} \
             --initial-cluster {initial_cluster} --initial-cluster-token {token} --data-dir {}",
            data_dir.display()
        ));
    }
}

/// Waits until the archive has a write that is not older than this call.
async fn wait_for_upload(cluster: &Cluster) {
    let status = |member: &Member| {
        Some(Request::new("GET", "/status").send(member.client_port).ok()?.json())
    };
    let revisions = cluster.members.iter().filter_map(|it| status(it)?["revision"].as_i64());
    let revision = revisions.max().max(Some(1));
    wait_for("an upload", async || {
        let uploaded =
            cluster.members.iter().filter_map(|it| status(it)?["backup"]["revision"].as_i64());
        (revision <= uploaded.max()).then_some(())
    })
    .await;
}

async fn hash(member: &Member, revision: i64) -> u32 {
    member.client(WAIT_MAX).get("k", RangeOptions::new()).await.unwrap();
    let hash = MaintenanceClient::new(member.channel()).hash_kv(HashKvRequest { revision }).await;
    hash.unwrap().into_inner().hash
}

/// Kills the S3 server or a member, mostly the leader, and restarts it.
async fn crash(cluster: &mut Cluster, s3: &mut S3, round: usize, random: &mut Rng) {
    sleep(Duration::from_millis(random.u64(..1500))).await;
    if round % 4 == 1 {
        s3.process.kill();
        s3.process = Process::spawn(&mut s3.command);
        return;
    }
    let index = if round % 4 == 3 { random.usize(..3) } else { cluster.leader().await };
    cluster.members[index].kill();
    sleep(Duration::from_millis(random.u64(..1500))).await;
    cluster.members[index].start();
    cluster.members[index].wait_until_serving().await;
    if round % 4 == 3 {
        wait_for("the S3 server", async || TcpStream::connect(("127.0.0.1", s3.port)).ok()).await;
        wait_for_upload(cluster).await;
    }
}

/// Creates the bucket, starts the members, and waits for their first upload.
fn start_with_backup(cluster: &mut Cluster, s3: &S3, runtime: &Runtime) {
    let create =
        || Request::new("PUT", "/backups").send(s3.port).ok().filter(|it| it.parts().0 == 200);
    runtime.block_on(wait_for("the bucket", async || create()));

    for member in &mut cluster.members {
        member.wrapper = ["env".to_owned()].into_iter().chain(s3.variables()).collect();
        member.flags.push("--backup-url=s3://backups/test".into());
    }
    cluster.start_all_slow();
    runtime.block_on(wait_for_upload(cluster));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn an_archive_in_s3_outlives_crashes_and_all_disks() {
    let weed = programs::require("QUORATE_TEST_SEAWEEDFS", &["weed"], "install SeaweedFS");
    let _exclusive = exclusive();
    let runtime = Runtime::new().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let _guard = runtime.enter();
    let mut s3 = S3::start(&weed, directory.path());
    let mut cluster = Cluster::new(3);
    start_with_backup(&mut cluster, &s3, &runtime);
    let count = 4 * rounds(10);
    let mut random = Rng::new();
    let is_done = AtomicBool::new(false);
    let clients = cluster.clients(Duration::from_secs(1));
    let written = Mutex::new(Vec::new());
    let write = async || {
        for number in (0_usize..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let put =
                clients[number / 50 % 3].put(format!("k{number}"), vec![1; 500], PutOptions::new());
            if let Ok(response) = put.await {
                written.lock().unwrap().push((
                    Instant::now(),
                    response.header.unwrap().revision,
                    number,
                ));
            }
        }
    };
    let (mut hashes, lost_at) = std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| runtime.block_on(write()));
        runtime.block_on(async {
            for round in 0..count {
                crash(&mut cluster, &mut s3, round, &mut random).await;
            }
            let last = written.lock().unwrap().last().unwrap().1;
            let mut hashes = Vec::new();
            for revision in (0..count).map(|_| random.i64(2..=last)) {
                hashes.push((revision, hash(&cluster.members[0], revision).await));
            }
            // The load continues, so that only the regular uploads can meet the limit.
            sleep(LOSS_MAX + Duration::from_millis(random.u64(..2000))).await;
            cluster.members.iter_mut().for_each(Member::kill);
            (hashes, Instant::now())
        })
    });
    println!("{}", s3.succeeds("snapshot status s3://backups/test"));
    for (revision, expected) in hashes.drain(..) {
        let mut single = Cluster::new(1);
        s3.restore(&single.members[0], &format!("--at {revision}"));
        single.start_all();
        assert_eq!(runtime.block_on(hash(&single.members[0], 0)), expected, "at {revision}");
    }
    for member in &cluster.members {
        fs::remove_dir_all(&member.data_dir).unwrap();
        s3.restore(member, "");
    }
    cluster.start_all_slow();
    let client = cluster.members[0].client(WAIT_MAX);
    let all = RangeOptions::new().prefix().keys_only();
    let found = runtime.block_on(client.get("k", all)).unwrap().kvs;
    let has = |number| {
        found.binary_search_by(|it| it.key[..].cmp(format!("k{number}").as_bytes())).is_ok()
    };
    let written = written.into_inner().unwrap();
    let loss =
        written.iter().find(|it| !has(it.2)).map(|it| lost_at.saturating_duration_since(it.0));
    println!(
        "{count} crashes, {} writes; the oldest lost write had the age {loss:?}",
        written.len()
    );
    assert!(loss < Some(LOSS_MAX), "{loss:?}");
}

/// A guard that ends the writer, even after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
