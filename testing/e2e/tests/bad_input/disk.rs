//! Disks that are full, and disks that fail.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_client::{Client, Code, Error, PutOptions, RangeOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::{WAIT_MAX, run_command};
use quorate_harness::programs::require_success;
use quorate_harness::{Cluster, Member, wait_for};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// A small file system on a loop device.
struct SmallDisk {
    mount: PathBuf,
    _directory: TempDir,
}

impl SmallDisk {
    /// Mounts a new file system.
    fn mount(megabytes: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("image");
        let mount = directory.path().join("mount");
        fs::create_dir(&mount).unwrap();
        fs::File::create(&image).unwrap().set_len(megabytes * 1024 * 1024).unwrap();

        let need = "mkfs.ext4; install the package e2fsprogs";
        require_success(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image), need);

        let need = "loop devices; run it as root, outside a container or in a privileged one";
        require_success(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&mount), need);
        Self { mount, _directory: directory }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg(&self.mount).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{:?} stays", self.mount);
    }
}

/// If all disks fill up, writes fail with etcd's error while reads continue. Writes resume
/// automatically once space is freed.
#[test]
#[ignore = "needs root and loop devices"]
fn that_is_full() {
    let disks = (0..3).map(|_| SmallDisk::mount(64)).collect::<Vec<_>>();
    // Each member needs its own disk. On a shared disk, the faster members would leave no space for
    // a slow one to catch up.
    let ballasts: Vec<_> = disks.iter().map(|disk| disk.mount.join("ballast")).collect();
    let mut cluster = Cluster::new(3);
    for (member, disk) in cluster.members.iter_mut().zip(&disks) {
        member.data_dir = disk.mount.join("data");
    }
    for ballast in &ballasts {
        fs::write(ballast, vec![0x5a; 28 * 1024 * 1024]).unwrap();
    }
    cluster.start_all();
    let runtime = runtime();
    runtime.block_on(async {
        let clients = cluster.clients(Duration::from_secs(10));
        let leader = cluster.leader().await;
        let kept = fill(&clients[leader]).await;
        for client in &clients {
            is_rejected(client).await;
            reads(client, kept).await;
        }
        let mut errors = Vec::new();
        for member in &cluster.members {
            errors.extend(member.status().await.unwrap().errors);
        }
        assert!(errors.iter().any(|error| error.contains("alarm:NOSPACE")), "{errors:?}");
        for ballast in &ballasts {
            fs::remove_file(ballast).unwrap();
        }
        for client in &clients {
            writes_again(client, b"all".to_vec()).await;
            reads(client, kept).await;
        }
    });
    let mut output = String::new();
    for member in &mut cluster.members {
        output += &member.process().stderr.text();
        assert!(member.stop().success());
    }
    assert!(output.contains("the disk is full"), "the full disk was not logged: {output}");
    drop(cluster);
    drop(disks);
}

fn is_space_exceeded(error: &Error) -> bool {
    error.code() == Some(Code::ResourceExhausted)
        && error.message() == Some("etcdserver: mvcc: database space exceeded")
}

/// Writes until the disk is full, and returns the number of keys that begin with `fill`.
async fn fill(client: &Client) -> usize {
    const KEYS: usize = 10;
    for key in 0..KEYS {
        client.put(format!("fill{key}"), vec![b'v'; 1000], PutOptions::new()).await.unwrap();
    }

    // New keys would reach the quota first. Overwrites fill only the log.
    let value = vec![b'v'; 128 * 1024];
    for _ in 0..800 {
        if let Err(error) = client.put("hot", value.clone(), PutOptions::new()).await {
            assert!(is_space_exceeded(&error), "{error}");
            return KEYS;
        }
    }
    panic!("the disk does not fill up");
}

/// Returns true if the outcome of a write is unknown, because it was accepted and is still pending.
fn is_unknown(error: &Error) -> bool {
    error.code() == Some(Code::Unavailable)
}

/// Asserts that writes are rejected. The first may time out instead, if a follower forwards it
/// before learning that the leader's disk is full.
async fn is_rejected(client: &Client) {
    let value = vec![b'v'; 512 * 1024];
    let put = || client.put("one more", value.clone(), PutOptions::new());
    let mut error = put().await.expect_err("there is no space");
    if is_unknown(&error) {
        error = put().await.expect_err("there is no space");
    }
    assert!(is_space_exceeded(&error), "{error}");
}

async fn reads(client: &Client, kept: usize) {
    let options = RangeOptions::new().prefix().count_only();
    let answer = client.get("fill", options).await.expect("reads still work");
    assert_eq!(usize::try_from(answer.count).unwrap(), kept);
}

/// Retries a write until it succeeds. The cluster needs a moment to detect freed space or to
/// transfer leadership away from a full member.
async fn writes_again(client: &Client, value: Vec<u8>) {
    wait_for("a write succeeds again", async || {
        let result = client.put("after", value.clone(), PutOptions::new()).await;
        result.inspect_err(|error| assert!(is_space_exceeded(error), "{error}")).ok()
    })
    .await;
}

/// If only the leader's disk fills up, another member becomes the leader and writes continue.
#[test]
#[ignore = "needs root and loop devices"]
fn that_is_full_only_on_the_leader() {
    let disks = (0..3).map(|_| SmallDisk::mount(96)).collect::<Vec<_>>();
    let mut cluster = Cluster::new(3);
    for (member, disk) in cluster.members.iter_mut().zip(&disks) {
        member.data_dir = disk.mount.join("data");
    }
    cluster.start_all();
    runtime().block_on(async {
        let leader = cluster.leader().await;
        fs::write(disks[leader].mount.join("ballast"), vec![0x5a; 60 * 1024 * 1024]).unwrap();
        let client = cluster.members[(leader + 1) % 3].client(WAIT_MAX);
        for _ in 0..50 {
            writes_again(&client, vec![b'v'; 512 * 1024]).await;
        }
        let successor = cluster.leader().await;
        assert_ne!(successor, leader, "more was written than it has space for");
        let client = cluster.members[successor].client(WAIT_MAX);
        let indexes = [leader, 3 - leader - successor];
        let [full, third] = cluster.members.get_disjoint_mut(indexes).unwrap();
        asks_the_leader_about_users(full, third, &client).await;
    });
    drop(cluster);
    drop(disks);
}

/// Checks the calls that bypass the log of a full member, which cannot learn about users from it.
/// That member keeps its clients only while the `third` member is down.
async fn asks_the_leader_about_users(full: &mut Member, third: &mut Member, other: &Client) {
    let id = full.status().await.unwrap().header.unwrap().member_id;
    let lease = r#"{"ID":1}"#;
    let promotion = format!(r#"{{"ID":"{id}"}}"#);
    full.kill();
    full.flags.push("--client-timeout=500".to_owned());
    full.start();
    let answers = |path, body: &str, text| {
        let answer = Request::new("POST", path).body(body).send(full.client_port);
        answer.ok().filter(|answer| answer.parts().1.contains(text)).map(drop)
    };
    let calls = [
        ("/lease/1/keep-alive", "", "lease not found"),
        ("/v3/lease/timetolive", lease, "TTL"),
        ("/v3/cluster/member/promote", &promotion, "can only promote a learner"),
    ];
    wait_for("the member drains", async || answers(calls[0].0, "", "cannot serve")).await;
    third.kill();
    for (path, body, text) in calls {
        wait_for(path, async || answers(path, body, text)).await;
    }
    third.start();
    third.wait_until_ready();
    other.user_add("root", None).await.unwrap();
    other.user_grant_role("root", "root").await.unwrap();
    other.auth_enable().await.unwrap();
    wait_for("the member drains", async || answers(calls[0].0, "", "cannot serve")).await;
    third.kill();
    wait_for("the member stops draining", async || {
        let status = Request::new("GET", "/health?exclude=NOSPACE").send(full.client_port).ok()?;
        status.body.contains("timed out").then_some(())
    })
    .await;
    for (path, body, _) in calls {
        answers(path, body, "timed out").expect(path);
    }
}

/// Writes that were accepted before the disk filled up wait for space. They are unacknowledged, so
/// a shutdown does not wait for them.
#[test]
#[ignore = "needs root and loop devices"]
fn that_is_full_during_shutdown() {
    let disk = SmallDisk::mount(24);
    let mut cluster = Cluster::new_in(&disk.mount, 1);
    cluster.start_all();
    let member = &mut cluster.members[0];
    runtime().block_on(async {
        let client = member.client(Duration::from_secs(1));
        let value = vec![b'v'; 1_400_000];
        let mut writes = JoinSet::new();
        for key in 0..20 {
            let client = client.clone();
            let value = value.clone();
            writes
                .spawn(async move { client.put(key.to_string(), value, PutOptions::new()).await });
        }
        let outcomes = writes.join_all().await;
        assert!(outcomes.iter().any(Result::is_err), "the disk does not fill up");
    });
    let mut process = member.process.take().unwrap();
    process.signal(Signal::TERM);
    process.wait(WAIT_MAX);
}

/// After one failed sync, the member acknowledges nothing more and exits with an error. All
/// acknowledged writes survive the restart.
#[test]
#[ignore = "needs strace and ptrace"]
fn that_fails_to_sync() {
    let need = "strace; install it, and allow ptrace in a container";
    require_success(
        Command::new("strace").args(["-e", "inject=fdatasync:error=EIO", "true"]),
        need,
    );

    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let inject = "inject=fdatasync:error=EIO:when=30";
    let tracer = ["strace", "-D", "-f", "-o", "/dev/null", "-e", "trace=fdatasync", "-e"];
    member.wrapper = tracer.into_iter().chain([inject]).map(str::to_owned).collect();
    member.start();
    member.wait_until_ready();
    let acked = runtime().block_on(async {
        let client = member.client(Duration::from_secs(10));
        let mut acked = 0;
        while client.put(format!("key{acked:03}"), "v", PutOptions::new()).await.is_ok() {
            acked += 1;
            assert!(acked < 1000, "no sync failed");
        }
        for _ in 0..3 {
            client.put("late", "v", PutOptions::new()).await.expect_err("nothing is acknowledged");
        }
        acked
    });
    let mut process = member.process.take().unwrap();
    let status = process.wait(WAIT_MAX);
    let output = process.stderr.text();
    assert_eq!(status.code(), Some(1), "{output}");
    let last = output.lines().last().unwrap_or_default();
    let segment = member.files().join("log-0000000000000001.seg").display().to_string();
    // Each C library has its own words for EIO, so the test looks for its number.
    for text in ["Error: ", &segment, "could not be made durable", "os error 5", "check the disk"] {
        assert!(last.contains(text), "'{text}' is missing: {last}");
    }
    member.wrapper.clear();
    member.start();
    member.wait_until_ready();
    let keys = runtime().block_on(async {
        let client = member.client(WAIT_MAX);
        client.get("key", RangeOptions::new().prefix().count_only()).await.unwrap().count
    });
    // The failed write was not acknowledged, so it may or may not be present.
    assert!(keys == acked || keys == acked + 1, "{acked} acknowledged, {keys} there");
}

/// If the data directory cannot be created, the error has its path, and there is no panic.
#[test]
#[ignore = "needs root and loop devices"]
fn that_is_read_only() {
    let disk = SmallDisk::mount(16);
    let remount = |mount: &Path, how: &str| {
        let status = Command::new("mount").args(["-o", how]).arg(mount).status();
        assert!(status.is_ok_and(|status| status.success()));
    };
    remount(&disk.mount, "remount,ro");
    let cluster = Cluster::new_in(&disk.mount, 1);
    let outcome = run_command(&mut cluster.members[0].command());
    assert_eq!((outcome.code, outcome.stderr.lines().count()), (Some(1), 1), "{outcome:?}");
    let directory = cluster.members[0].data_dir.display().to_string();
    for text in [directory.as_str(), "Read-only file system"] {
        assert!(outcome.stderr.contains(text), "'{text}' is missing: {outcome:?}");
    }
}
