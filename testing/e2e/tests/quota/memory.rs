//! Three members with 512 MiB each survive clients that write without end.
//!
//! The members learn their limit from `QUORATE_MEMORY_LIMIT`, so the test needs no privileges. It
//! demands that the anonymous memory of each process stays under 90 % of the limit.
//! `QUORATE_BINARY` selects another build.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{
    Client, Error, ErrorKind, Operation, PutOptions, RangeOptions, TopicOptions, Txn,
};
use quorate_harness::memory::Anonymous;
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_harness::quota::{RETAIN, delete_and_compact, is_no_space, wait_for_alarm};
use quorate_harness::{Cluster, Member, Timing};
use tokio::time::{sleep, timeout};

const LIMIT: u64 = 512 << 20;
const WRITERS: usize = 192;

/// The number of rejections by the quota after which a writer stops.
const REJECTIONS: u32 = 3;

static VALUE: [u8; 1_400_000] = [7; _];

#[derive(Clone, Copy, Debug)]
enum Load {
    LargeValues,
    TinyKeys,
    Overwrites,
    Messages,
}

impl Load {
    async fn write(self, client: &Client, number: u64) -> Result<(), Error> {
        let options = PutOptions::new;
        match self {
            Self::LargeValues => {
                client.put(format!("k{number}"), &VALUE[..], options()).await.map(drop)
            }
            Self::TinyKeys => {
                let put = |at| Operation::put(format!("k{at:02x}{number:x}"), "", options());
                client.txn(Txn::new().and_then((0..128).map(put))).await.map(drop)
            }
            Self::Overwrites => {
                client.put("k", &VALUE[..16_400], options().prev_kv()).await.map(drop)
            }
            // Topics may use only a part of the quota, so keys fill the rest.
            Self::Messages => match client.append("t", [&VALUE[..1000]; 100]).await {
                Err(error) if error.kind() == Some(ErrorKind::TopicsFull) => {
                    client.put(format!("k{number}"), &VALUE[..100_000], options()).await.map(drop)
                }
                appended => appended.map(drop),
            },
        }
    }

    /// Returns the alarm state of full members, if it is certain. The tombstones of tiny keys lower
    /// the capacity, and their alarm ends as soon as the members have freed some memory.
    fn alarm(self) -> Option<bool> {
        if matches!(self, Self::TinyKeys) { None } else { Some(true) }
    }

    /// Writes until the members are full.
    async fn fill(self, members: &[Member]) {
        self.flood(members).await;

        // Topics may use only about half of the quota, so keys must fill the rest.
        if matches!(self, Self::Messages) {
            Self::LargeValues.flood(members).await;
        }
    }

    /// Writes on many connections until the quota has rejected every writer.
    async fn flood(self, members: &[Member]) {
        let next = AtomicU64::new(0);
        let writers = members.iter().cycle().take(WRITERS).map(async |member| {
            let client = member.client(WAIT_MAX);
            let mut rejections = 0;
            while rejections < REJECTIONS {
                let result = self.write(&client, next.fetch_add(1, Ordering::Relaxed)).await;
                let kind = result.as_ref().err().and_then(Error::kind);
                rejections +=
                    u32::from(is_no_space(&result) || kind == Some(ErrorKind::TopicsFull));
                checked_peak(member);
                if result.is_err() {
                    sleep(Duration::from_millis(200)).await;
                }
            }
        });
        timeout(5 * WAIT_MAX, join_all(writers)).await.expect("the quota rejects every writer");
    }
}

fn spawn(member: &mut Member) {
    member.timing = Some(Timing::SLOW);
    let mut command = member.command();

    // Large values leave the memory, so only this quota ends their flood.
    command.arg(format!("--quota-backend-bytes={}", 160 << 20));
    command.arg(RETAIN).env("QUORATE_MEMORY_LIMIT", LIMIT.to_string());
    member.process = Some(Process::spawn(&mut command));
}

/// Returns the peak of the member's anonymous memory in MiB, after checking it against the limit.
pub(crate) fn checked_peak(member: &Member) -> u64 {
    Anonymous::checked(member.process.as_ref().unwrap(), LIMIT, &member.name).peak >> 20
}

/// Waits until all members have the same keys and the expected alarm state. Prints their peaks.
async fn settle(members: &[Member], alarm: Option<bool>, step: &str) {
    let mut counts = Vec::new();
    for member in members {
        member.wait_until_ready();
        let all = RangeOptions::new().prefix().count_only();
        counts.push(member.client(WAIT_MAX).get("k", all).await.unwrap().count);
        if let Some(is_full) = alarm {
            wait_for_alarm(&member.client_url(), is_full).await;
        }
    }
    assert_eq!(counts, [counts[0]; 3]);
    let used = members[0].status().await.unwrap().db_size >> 20;
    let peaks: Vec<_> = members.iter().map(checked_peak).collect();
    eprintln!("{step}: {} keys, {used} MiB used, peaks {peaks:?} MiB", counts[0]);
}

async fn clear(member: &Member) {
    let client = member.client(WAIT_MAX);
    client.delete_topic("t").await.unwrap();
    delete_and_compact(&client).await;
    wait_for_alarm(&member.client_url(), false).await;
    prepare(member).await;
}

async fn prepare(member: &Member) {
    let client = member.client(WAIT_MAX);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    client.put("k", "", PutOptions::new()).await.unwrap();
}

async fn survives(load: Load) {
    let mut cluster = Cluster::new(3);
    let members = &mut cluster.members;
    members.iter_mut().for_each(spawn);
    settle(members, Some(false), "started").await;
    prepare(&members[0]).await;
    // Tombstones outlast a round, so the peak of tiny keys needs several rounds.
    let rounds = if matches!(load, Load::TinyKeys) { 8 } else { 2 };
    for _ in 0..rounds {
        clear(&members[0]).await;
        load.fill(members).await;
        settle(members, load.alarm(), "filled").await;
    }

    members.iter_mut().for_each(Member::kill);
    members.iter_mut().for_each(spawn);
    settle(members, load.alarm(), "restarted").await;

    // The large values displace the log, so the third member needs a snapshot while it is full.
    members[2].kill();
    for load in [Load::LargeValues, load] {
        clear(&members[0]).await;
        load.fill(&members[..2]).await;
    }
    spawn(&mut members[2]);
    settle(members, load.alarm(), "caught up").await;
    members[2].process().stderr.wait_for("installed");

    members[2].kill();
    fs::remove_dir_all(&members[2].data_dir).unwrap();
    spawn(&mut members[2]);
    settle(members, load.alarm(), "replaced a disk").await;
    clear(&members[0]).await;
    settle(members, Some(false), "cleared").await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn large_values() {
    survives(Load::LargeValues).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn tiny_keys() {
    survives(Load::TinyKeys).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn overwrites() {
    survives(Load::Overwrites).await;
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn messages() {
    survives(Load::Messages).await;
}
