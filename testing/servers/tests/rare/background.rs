//! The rule that background work delays only the writers that cause its backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_client::{Client, LeaseOptions, PutOptions, RangeOptions};
use quorate_harness::wait_for;
use quorate_node::internal::testing::Checkpoints;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, RequestOp, SnapshotRequest, TxnRequest,
};
use quorate_servers::values::value;
use quorate_servers::{Cluster, Member, logs};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, advance, sleep, timeout};

/// The time for which the background work hangs.
const HANG: Duration = Duration::from_mins(1);

/// The time on the paused clock after which a request has waited for more than its messages.
const PROMPT: Duration = Duration::from_millis(250);

/// The pause between two rounds of small requests. It is shorter than any delay by a backup.
const PROBE_INTERVAL: Duration = Duration::from_millis(700);

/// The timeout of all clients, which outlasts a hang.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A memory limit whose flushes have 4 MiB, or 42 large values.
const MEMORY_LIMIT: u64 = 128 << 20;
const FLUSH_VALUES: u64 = 42;

async fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(3).with_flags(flags).with_memory_limit(MEMORY_LIMIT);
    cluster.start_all().await;
    cluster
}

/// Clients that overwrite large values. None of their puts may fail.
struct LargeWriters {
    puts: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

impl LargeWriters {
    /// Starts one writer for each client, with a pause after each put, in which the clock can run.
    fn start(clients: impl IntoIterator<Item = Client>, pause: Duration) -> Self {
        let puts = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for client in clients {
            let puts = puts.clone();
            tasks.spawn(async move {
                let value = value(0);
                loop {
                    client.put("large", value.clone(), PutOptions::new()).await.unwrap();
                    puts.fetch_add(1, Ordering::Relaxed);
                    sleep(pause).await;
                }
            });
        }
        Self { puts, _tasks: tasks }
    }

    fn puts(&self) -> u64 {
        self.puts.load(Ordering::Relaxed)
    }
}

async fn assert_prompt<T, E: std::fmt::Debug>(
    what: &str,
    request: impl Future<Output = Result<T, E>>,
) -> T {
    timeout(PROMPT, request).await.unwrap_or_else(|_| panic!("{what} waits")).expect(what)
}

/// Renews a lease at one member, and returns its time to live.
async fn renew(member: &Member, id: i64) -> Result<i64, tonic::Status> {
    let requests = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
    let responses = LeaseClient::new(member.channel()).lease_keep_alive(requests).await?;
    Ok(responses.into_inner().message().await?.expect("a response").ttl)
}

/// Sends each kind of small request to the members in turn, for `duration`.
async fn assert_small_requests_are_prompt(
    cluster: &Cluster,
    clients: &[Client],
    duration: Duration,
) {
    let lease = assert_prompt("a grant", clients[0].lease_grant(5, LeaseOptions::new())).await.id;

    let end = Instant::now() + duration;
    for (member, client) in cluster.members.iter().zip(clients).cycle() {
        assert_prompt("a small put", client.put("small", "1", PutOptions::new())).await;
        assert_prompt("a read", client.get("small", RangeOptions::new())).await;
        assert_eq!(assert_prompt("a renewal", renew(member, lease)).await, 5);

        // Kubernetes elects its leaders with such a value. It goes to a file, but is no burden.
        assert_prompt("a short value", client.put("short", vec![0; 700], PutOptions::new())).await;

        if end <= Instant::now() {
            return;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Checks the rule while the checkpoints of all members hang.
async fn assert_only_large_writers_wait(cluster: &Cluster) {
    // The writers share their connections, and so their budgets, with the small requests.
    let clients = cluster.clients(TIMEOUT);
    let writers =
        LargeWriters::start(clients.iter().cycle().take(12).cloned(), Duration::from_millis(20));
    assert_small_requests_are_prompt(cluster, &clients, HANG).await;

    let puts = writers.puts();
    assert!(cluster.checkpoints().iter().all(Checkpoints::is_hanging));
    assert!(puts < 3 * FLUSH_VALUES, "{puts} values are in memory");

    cluster.checkpoints().iter().for_each(Checkpoints::resume);
    let has_resumed = async || (puts + FLUSH_VALUES < writers.puts()).then_some(());
    wait_for("the large writes continue", has_resumed).await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_delays_only_large_writes() {
    let cluster = start(&[]).await;
    cluster.checkpoints().iter().for_each(Checkpoints::hang_next);
    assert_only_large_writers_wait(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_at_the_quota_delays_only_large_writes() {
    let cluster = start(&["--quota-backend-bytes=1500000", "--snapshot-log-bytes=500000"]).await;
    cluster.checkpoints().iter().for_each(Checkpoints::hang_next);
    assert_only_large_writers_wait(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn delayed_writes_leave_memory_for_small_requests() {
    let cluster = start(&[]).await;
    cluster.checkpoints().iter().for_each(Checkpoints::hang_next);

    // Ever smaller writes fill each gap in their client's share of the memory for requests.
    let client = cluster.members[0].client(TIMEOUT);
    let mut writers = JoinSet::new();
    for (count, bytes) in [(30, 500_000), (10, 60_000), (10, 8000), (4, 2500)] {
        for _ in 0..count {
            let client = client.clone();
            writers.spawn(async move { client.put("k", vec![0; bytes], PutOptions::new()).await });
        }
        sleep(Duration::from_secs(1)).await;
    }

    assert_prompt("a read", client.get(vec![1; 3000], RangeOptions::new())).await;
}

#[tokio::test(start_paused = true)]
async fn a_merge_delays_only_large_writes() {
    let cluster = start(&["--snapshot-log-bytes=10000"]).await;
    let checkpoints = cluster.checkpoints();
    checkpoints.iter().for_each(Checkpoints::hang_next_merge);

    // Only a first delta that exceeds all later ones makes a merge cheaper than a rewrite.
    let put = |number: u8| PutRequest {
        key: vec![number].into(),
        value: vec![0; 500].into(),
        ..PutRequest::default()
    };
    let puts = (1..100).map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) });
    let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
    KvClient::new(cluster.members[0].channel()).txn(txn).await.unwrap();

    let client = cluster.client(0);
    wait_for("all members merge", async || {
        client.put("filler", vec![0; 10_000], PutOptions::new()).await.unwrap();
        checkpoints.iter().all(Checkpoints::is_hanging).then_some(())
    })
    .await;

    assert_only_large_writers_wait(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_delays_only_large_writes() {
    const DOWNLOADS: u32 = 6;

    // The backup must exceed the buffers of its connection, and leave little space for history.
    let cluster = Cluster::start_with(3, &["--quota-backend-bytes=6000000"]).await;
    let clients = cluster.clients(TIMEOUT);
    for number in 0..50 {
        clients[0].put(format!("k{number}"), value(number), PutOptions::new()).await.unwrap();
    }
    let follower = &cluster.members[(cluster.leader().await + 1) % 3];
    let _writers = LargeWriters::start(clients.clone(), Duration::from_secs(1));

    // The member aborts a download that keeps delaying writes, so each one has a successor.
    for _ in 0..DOWNLOADS {
        let mut maintenance = MaintenanceClient::new(follower.channel());
        let mut download = maintenance.snapshot(SnapshotRequest {}).await.unwrap();
        download.get_mut().message().await.unwrap();

        tokio::select! {
            () = assert_small_requests_are_prompt(&cluster, &clients, HANG / DOWNLOADS) => {}
            () = drive_clock() => {}
        }
    }

    let aborts = logs::text().matches("the history that it retains exceeds the quota").count();
    assert_eq!(aborts, DOWNLOADS as usize, "each download has delayed the large writes");
}

/// Advances the clock, which stands still while a backup occupies a blocking thread.
async fn drive_clock() {
    loop {
        advance(Duration::from_millis(2)).await;
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_checkpoint_hangs_delays_no_write_at_the_others() {
    for is_leader in [false, true] {
        let cluster =
            start(&["--quota-backend-bytes=2000000", "--snapshot-log-bytes=500000"]).await;
        let slow = (cluster.leader().await + usize::from(!is_leader)) % 3;
        let checkpoints = &cluster.checkpoints()[slow];
        checkpoints.hang_next();

        let healthy = cluster.members[(slow + 1) % 3].client(TIMEOUT);
        let lease = healthy.lease_grant(5, LeaseOptions::new()).await.unwrap().id;
        let _holder = healthy.keep_alive(lease).await.unwrap();

        // The slow member passes its quota, and then the limit of its backlog.
        let large = value(0);
        for number in 0..10 * FLUSH_VALUES {
            // Until then, it serves its own clients, although the others have used up its margin.
            if number == 5 * FLUSH_VALUES {
                assert_prompt(
                    "a grant",
                    cluster.members[slow].client(TIMEOUT).lease_grant(5, LeaseOptions::new()),
                )
                .await;
            }
            assert_prompt("a large put", healthy.put("large", large.clone(), PutOptions::new()))
                .await;
        }
        sleep(Duration::from_secs(10)).await;

        let put =
            assert_prompt("a later put", healthy.put("large", large, PutOptions::new())).await;
        assert!(
            0 < assert_prompt("a renewal", renew(&cluster.members[(slow + 1) % 3], lease)).await
        );
        let revision = put.header.unwrap().revision;

        let applied = async || {
            cluster.members[slow].metrics().await.value("etcd_debugging_mvcc_current_revision")
        };
        assert!(applied().await < revision as f64 - 10.0, "its memory is bounded");

        checkpoints.resume();
        wait_for("it catches up", async || (applied().await == revision as f64).then_some(()))
            .await;
    }
}
