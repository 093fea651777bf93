//! An open-loop load: each put starts on schedule, even if earlier puts are still pending.
//!
//! The load has its own thread and connections, so that receiving a backup does not delay it.

use std::sync::LazyLock;
use std::time::Duration;

use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Outcome, number, open_channel, put, random};

/// The time after which a put fails. It also bounds the number of pending puts.
const PUT_TIMEOUT: Duration = Duration::from_secs(60);

/// The origin of the timestamps in the values.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A running load, which stops on drop.
pub(crate) struct PacedPuts {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Outcome<Samples>>,
}

#[derive(Default)]
pub(crate) struct Samples {
    /// The sorted times from the scheduled start of each put to its success or failure.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) failures: u64,
}

impl PacedPuts {
    pub(crate) fn start(urls: Vec<String>, keys: u64) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(send_puts(urls, keys, stopped))
        });
        Self { stop, thread }
    }

    /// Stops the load and waits for the pending puts.
    pub(crate) async fn finish(self) -> Outcome<Samples> {
        drop(self.stop);
        self.thread.await?
    }
}

/// Returns the time since this load sent `value`.
pub(crate) fn age(value: &[u8]) -> Option<Duration> {
    let sent = Duration::try_from_secs_f64(f64::from_le_bytes(*value.first_chunk()?)).ok()?;
    EPOCH.elapsed().checked_sub(sent)
}

/// Returns a put whose value begins with the current time.
fn stamped_put(key: u64) -> PutRequest {
    let request = put(key);
    let stamp = EPOCH.elapsed().as_secs_f64().to_le_bytes();
    PutRequest { value: [&stamp, &request.value[stamp.len()..]].concat().into(), ..request }
}

async fn send_puts(
    urls: Vec<String>,
    keys: u64,
    mut stopped: oneshot::Receiver<()>,
) -> Outcome<Samples> {
    let interval = Duration::from_secs(1) / u32::try_from(number("BENCH_RATE", 1000)?.max(1))?;
    let mut clients = Vec::new();
    for url in urls {
        clients.push(KvClient::new(open_channel(&url).await?));
    }
    let mut samples = Samples::default();
    let mut record = |(latency, has_failed): (Duration, bool)| {
        samples.latencies.push(latency);
        samples.failures += u64::from(has_failed);
    };
    let mut pending = JoinSet::new();
    let mut due = Instant::now();
    for mut client in clients.into_iter().cycle() {
        if stopped.try_recv() != Err(TryRecvError::Empty) {
            break;
        }
        sleep_until(due).await;
        pending.spawn(async move {
            let reply =
                timeout_at(due + PUT_TIMEOUT, client.put(stamped_put(random() % keys))).await;
            (due.elapsed(), !matches!(reply, Ok(Ok(_))))
        });
        due += interval;
        while let Some(sample) = pending.try_join_next() {
            record(sample?);
        }
    }
    pending.join_all().await.into_iter().for_each(record);
    samples.latencies.sort_unstable();
    Ok(samples)
}
