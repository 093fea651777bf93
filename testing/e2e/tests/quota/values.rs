//! Stores that are larger than the memory of their members (`docs/internals/values.md`).

use std::fs;

use quorate_client::{Client, Operation, PutOptions, RangeOptions, Txn};
use quorate_harness::memory::Anonymous;
use quorate_harness::process::{Process, WAIT_MAX, quorate};
use quorate_harness::{Cluster, Member, Timing, wait_for};

const VALUE_BYTES: usize = 10_000;

/// The number of keys in one transaction, and in one page of a list.
const BATCH: u64 = 100;

/// The size of a run.
#[derive(Clone, Copy)]
struct Scale {
    keys: u64,
    /// The memory limit of each process, in bytes.
    memory: u64,
}

impl Scale {
    fn start(self, member: &mut Member) {
        member.timing = Some(Timing::SLOW);
        let mut command = member.command();
        command.env("QUORATE_MEMORY_LIMIT", self.memory.to_string());
        member.process = Some(Process::spawn(&mut command));
    }

    /// Checks the anonymous memory of a process that may have ended.
    fn check_memory(self, process: &Process) {
        if let Some(memory) = Anonymous::of(process) {
            memory.check(self.memory, "a process");
        }
    }

    fn check_members(self, members: &[Member]) {
        for member in members {
            self.check_memory(member.process.as_ref().unwrap());
        }
    }

    async fn fill(self, members: &[Member]) {
        members.iter().for_each(Member::wait_until_ready);
        let client = members[0].client(WAIT_MAX);
        let put = |number| Operation::put(key(number), value(number), PutOptions::new());

        for first in (0..self.keys / BATCH).map(|batch| batch * BATCH) {
            client.txn(Txn::new().and_then((first..first + BATCH).map(put))).await.unwrap();
            self.check_members(members);
        }
    }

    /// Reads all keys at one member, and compares their values.
    async fn verify(self, member: &mut Member) {
        member.wait_until_serving().await;
        let client = member.client(WAIT_MAX);

        for batch in 0..self.keys / BATCH {
            verify_batch(&client, batch).await;
            self.check_memory(member.process());
        }
    }

    /// Runs a command, which must succeed within the memory limit.
    async fn run(self, arguments: &[&str]) {
        let mut process = Process::spawn(&mut quorate(arguments));
        while process.has_ended().is_none() {
            self.check_memory(&process);
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        assert!(process.wait(WAIT_MAX).success(), "{}", process.stderr.text());
    }

    /// Replaces the data of a sole member with its own backup.
    async fn back_up_and_restore(self, member: &mut Member, format: &str) {
        let path = member.data_dir.with_extension(format);
        let file = path.to_str().unwrap();
        let url = member.client_url();
        self.run(&["snapshot", "save", file, "--format", format, "--endpoints", &url]).await;

        member.kill();
        fs::remove_dir_all(&member.data_dir).unwrap();

        let identity = member.identity();
        let mut restore = vec!["snapshot", "restore", file];
        restore.extend(identity.iter().map(String::as_str));
        self.run(&restore).await;

        fs::remove_file(path).unwrap();
        self.start(member);
    }

    /// Fills a sole member, and passes its data through a crash and through backups.
    async fn survive_backups(self, formats: &[&str]) {
        let mut cluster = Cluster::new(1);
        self.start(&mut cluster.members[0]);
        self.fill(&cluster.members).await;

        let member = &mut cluster.members[0];
        member.kill();
        self.start(member);

        for format in formats {
            member.wait_until_serving().await;
            self.back_up_and_restore(member, format).await;
        }
        self.verify(member).await;
    }
}

fn key(number: u64) -> String {
    format!("k{number:08}")
}

/// Returns a value that does not compress, and differs for each number.
fn value(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(number).fill(&mut bytes);
    bytes
}

async fn verify_batch(client: &Client, batch: u64) {
    let prefix = format!("k{batch:06}");
    let page = client.get(prefix, RangeOptions::new().prefix()).await.unwrap();

    let expected = (batch * BATCH..(batch + 1) * BATCH).map(value);
    assert!(page.kvs.into_iter().map(|pair| pair.value).eq(expected), "batch {batch}");
}

/// Returns the size of a member's log and checkpoints.
fn stored_bytes(member: &Member) -> u64 {
    let Ok(entries) = fs::read_dir(member.files()) else { return 0 };
    let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    files.map(|file| file.len()).sum()
}

/// The size of the nightly runs: 1.5 GB under a limit of 512 MiB.
const NIGHTLY: Scale = Scale { keys: 150_000, memory: 512 << 20 };

#[tokio::test]
async fn a_store_above_the_memory_limit_survives_a_crash_and_a_restore() {
    Scale { keys: 15_000, memory: 128 << 20 }.survive_backups(&["native"]).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn three_times_the_memory_passes_through_both_formats_of_backups() {
    NIGHTLY.survive_backups(&["native", "etcd"]).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn three_times_the_memory_reaches_a_member_that_has_lost_its_disk() {
    let mut cluster = Cluster::new(3);
    cluster.members.iter_mut().for_each(|member| NIGHTLY.start(member));
    NIGHTLY.fill(&cluster.members).await;

    let member = &mut cluster.members[2];
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
    NIGHTLY.start(member);

    // The transfer may need minutes, so each tenth of it has its own time limit.
    let tenth_bytes = NIGHTLY.keys * VALUE_BYTES as u64 / 10;
    for tenths in 1..10 {
        let has_arrived = || tenths * tenth_bytes <= stored_bytes(member);
        wait_for("the transfer", async || has_arrived().then_some(())).await;
    }

    NIGHTLY.verify(member).await;
    NIGHTLY.check_members(&cluster.members);
}
