//! Overwrites that exceed the quota many times, while the history gives way.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_client::RangeOptions;
use quorate_harness::clients::metrics::Page;
use quorate_harness::process::{Process, WAIT_MAX, quorate};
use quorate_harness::{Cluster, Member, Timing};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use rustix::process::Signal;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const LIMIT: u64 = 2 << 30;

/// The size of a run.
struct Scale {
    value_bytes: usize,
    keys: u64,
    overwrites: u64,
    writers: usize,
    /// The number of events by which the watcher may lag. The writers then wait, so it keeps up.
    lag_max: usize,
    timeout: Duration,
}

/// The clients of a run.
struct Load {
    scale: Scale,
    /// The number of puts that were started.
    puts: Cell<u64>,
    slowest: Cell<Duration>,
    unseen: Semaphore,
    /// True once the snapshot is installed and the backups are saved.
    has_survived: Cell<bool>,
}

impl Load {
    /// Writes the keys in turn, without retries.
    async fn write(&self, member: &Member) {
        let mut client = KvClient::new(member.channel());
        let scale = &self.scale;
        let value = Bytes::from(vec![7; scale.value_bytes]);
        loop {
            self.unseen.acquire().await.unwrap().forget();
            if self.is_finished() {
                return self.unseen.add_permits(1);
            }
            let number = self.puts.replace(self.puts.get() + 1);
            let key = format!("k{:08}", number % scale.keys).into();
            let put = PutRequest { key, value: value.clone(), ..PutRequest::default() };
            let begun = Instant::now();
            client.put(put).await.unwrap_or_else(|status| panic!("put {number}: {status}"));
            self.slowest.set(self.slowest.get().max(begun.elapsed()));
        }
    }

    fn is_finished(&self) -> bool {
        self.has_survived.get() && self.scale.keys + self.scale.overwrites <= self.puts.get()
    }

    /// Expects one event for each put, in the order of the revisions.
    async fn watch(&self, member: &Member) {
        let key = "k".into();
        let range_end = "l".into();
        let create = WatchCreateRequest { key, range_end, start_revision: 2, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(member.channel()).max_decoding_message_size(usize::MAX);
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = client.watch(requests).await.unwrap().into_inner();
        let mut seen = 0;
        while !(self.is_finished() && seen == self.puts.get()) {
            // The run may finish without another event.
            let Ok(response) = timeout(WAIT_MAX / 60, responses.message()).await else { continue };
            let response = response.unwrap().expect("the stream stays open");
            assert!(!response.canceled, "after {seen} events: {response:?}");
            for event in response.events {
                assert_eq!(event.kv.unwrap().mod_revision.cast_unsigned(), seen + 2);
                seen += 1;
                self.unseen.add_permits(1);
            }
        }
    }

    async fn until_eighths(&self, eighths: u64) {
        until(|| self.scale.keys + self.scale.overwrites * eighths / 8 <= self.puts.get()).await;
    }

    /// Makes `lagging` install a snapshot while it holds an old state, and backs up `source`.
    async fn disturb(&self, lagging: &mut Member, source: &Member) {
        self.until_eighths(1).await;
        let client = lagging.client(WAIT_MAX);
        let held = client.get("k", RangeOptions::new().prefix().count_only()).await.unwrap().count;
        assert_eq!(held.cast_unsigned(), self.scale.keys);
        let log = lagging.process().stderr.clone();
        let installs = || log.text().matches("installed a peer's checkpoint").count();
        let before = installs();
        lagging.process().pause();
        self.until_eighths(6).await;
        lagging.process().signal(Signal::CONT);
        let install = until(|| {
            lagging.assert_running();
            before < installs()
        });
        let backups = async {
            back_up(source, "native").await;
            back_up(source, "etcd").await;
        };
        tokio::join!(install, backups);
        self.has_survived.set(true);
    }
}

async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Saves a backup, and verifies all of its content.
async fn back_up(member: &Member, format: &str) {
    let path = member.data_dir.with_extension(format);
    let url = member.client_url();
    let file = path.to_str().unwrap();
    let save = ["snapshot", "save", file, "--format", format, "--endpoints", &url];
    for arguments in [&save[..], &["snapshot", "status", file]] {
        let mut process = Process::spawn(&mut quorate(arguments));
        until(|| process.has_ended().is_some()).await;
        assert!(process.wait(WAIT_MAX).success(), "{format}: {}", process.stderr.text());
    }
    fs::remove_file(path).unwrap();
}

/// Runs the load against three running members.
async fn overwrite(cluster: &mut Cluster, scale: Scale) {
    cluster.members.iter().for_each(Member::wait_until_ready);
    let leader = cluster.leader().await;
    cluster.members.swap(0, leader);
    let (lagging, serving) = cluster.members.split_last_mut().unwrap();
    let load = Load {
        unseen: Semaphore::new(scale.lag_max),
        scale,
        puts: Cell::default(),
        slowest: Cell::default(),
        has_survived: Cell::default(),
    };
    let writers = serving.iter().cycle().take(load.scale.writers).map(|member| load.write(member));
    let run = async {
        tokio::join!(join_all(writers), load.watch(&serving[0]), load.disturb(lagging, &serving[1]))
    };
    let begun = Instant::now();
    timeout(load.scale.timeout, run).await.expect("the install, the backups and the puts finish");
    let puts = load.puts.get();
    let slowest = load.slowest.get();
    eprintln!("{puts} puts in {:.1?}; the slowest needed {slowest:.1?}", begun.elapsed());
    for member in &mut cluster.members {
        member.wait_until_serving().await;
        let revision = member.status().await.unwrap().header.unwrap().revision;
        assert_eq!(revision.cast_unsigned(), puts + 1);
        let status = fs::read_to_string(format!("/proc/{}/status", member.process().id())).unwrap();
        let peak = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
        let peak = 1024 * peak.parse::<u64>().unwrap();
        let retention = Page::of(member).value("quorate_history_retention_seconds");
        eprintln!("{}: peak {} MiB, retention {retention} s", member.name, peak >> 20);
        assert!(peak < LIMIT);
        let log = member.process().stderr.text();
        assert!(!log.contains("NOSPACE"), "{log}");
    }
}

/// A cgroup that limits the memory of one member.
struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a child of the directory `QUORATE_TEST_CGROUP`, or else of this process's cgroup.
    fn create(name: &str) -> Option<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = |marker: &str, mount: &str| {
            let (_, path) = groups.lines().find_map(|line| line.split_once(marker))?;
            Some(Path::new(mount).join(path))
        };
        let parent = (env::var_os("QUORATE_TEST_CGROUP").map(PathBuf::from))
            .or_else(|| own(":memory:/", "/sys/fs/cgroup/memory"))
            .or_else(|| own("0::/", "/sys/fs/cgroup"))?;
        let path = parent.join(format!("quorate-{}-{name}", std::process::id()));
        fs::create_dir(&path).ok()?;
        let group = Self(path);
        let set = |files: [&str; 2], value: u64| {
            let file = files.map(|file| group.0.join(file)).into_iter().find(|it| it.exists())?;
            fs::write(file, value.to_string()).ok()
        };
        // A kernel without swap may lack these files.
        set(["memory.swap.max", "memory.swappiness"], 0);
        set(["memory.max", "memory.limit_in_bytes"], LIMIT).map(|()| group)
    }

    /// Returns the command prefix that runs a program in this cgroup.
    fn wrapper(&self) -> Vec<String> {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, self.0.to_str().unwrap()].map(str::to_owned).into()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn four_gigabytes_of_overwrites_fit_into_two() {
    // The groups are removed after their processes have ended.
    let groups = ["n1", "n2", "n3"].map(Cgroup::create);
    let mut cluster = Cluster::new(3);
    for (member, group) in cluster.members.iter_mut().zip(&groups) {
        member.timing = None;
        member.wrapper = group.as_ref().map_or_else(
            || {
                // The peak is still checked. `.ci/nightly` reports this text as a partial result.
                eprintln!("SKIPPED the cgroup of {}: this host offers no cgroups", member.name);
                vec!["env".into(), format!("QUORATE_MEMORY_LIMIT={LIMIT}")]
            },
            Cgroup::wrapper,
        );
        member.start();
    }
    let keys = 125_000;
    let overwrites = 1_000_000;
    let timeout = 30 * WAIT_MAX;
    let scale = Scale { value_bytes: 4000, keys, overwrites, writers: 128, lag_max: 1024, timeout };
    overwrite(&mut cluster, scale).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overwrites_survive_an_install_and_backups_under_a_small_quota() {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.timing = Some(Timing::SLOW);
        let flags = ["quota-backend-bytes=8000000", "snapshot-log-bytes=2000000"];
        let flags = flags.into_iter().chain(["snapshot-trailing-bytes=0"]);
        member.flags.extend(flags.map(|flag| format!("--{flag}")));
        member.start();
    }
    // The lagging member must miss more than a segment of the log.
    let keys = 64;
    let overwrites = 900;
    let timeout = 3 * WAIT_MAX;
    let scale = Scale { value_bytes: 60_000, keys, overwrites, writers: 4, lag_max: 8, timeout };
    overwrite(&mut cluster, scale).await;
}
