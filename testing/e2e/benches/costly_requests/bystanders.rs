//! The probes and the other user's puts.
//!
//! Each one starts on schedule, even if earlier ones are pending, and its wait begins with that
//! schedule. They have their own thread, so that the attacker's client cannot delay them.

use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::costly::BYSTANDER;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::transport::{Channel, Endpoint};

use crate::support::{Outcome, VALUE_BYTES, number};
use crate::target::Target;

/// The time after which a probe or a put fails.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// One probe or put.
pub(crate) struct Sample {
    /// The scheduled start.
    pub(crate) due: Instant,
    /// The time from the scheduled start to the success or failure.
    pub(crate) wait: Duration,
    pub(crate) failure: Option<String>,
}

/// The samples of one attack.
pub(crate) struct Waits {
    /// The probes of `/livez` at the client port.
    pub(crate) client_probes: Vec<Sample>,
    /// The probes of `/livez` at the metrics URL.
    pub(crate) metrics_probes: Vec<Sample>,
    pub(crate) puts: Vec<Sample>,
}

/// The running probes and puts, which stop on drop.
pub(crate) struct Bystanders {
    running: watch::Sender<()>,
    thread: JoinHandle<Outcome<Waits>>,
}

impl Bystanders {
    pub(crate) async fn start(target: &Target) -> Outcome<Self> {
        let put_interval =
            Duration::from_secs(1) / u32::try_from(number("BENCH_RATE", 50)?.max(1))?;
        let Caller { headers, .. } = target.anonymous().login(BYSTANDER).await;
        let client_port = target.client_port();
        let metrics_port = target.metrics_port();
        let (running, stopped) = watch::channel(());
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{client_port}"))?;

        let thread = spawn_blocking(move || -> Outcome<Waits> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                // A channel runs on the runtime that creates it.
                let channel = endpoint.connect_lazy();

                let (client_probes, metrics_probes, puts) = tokio::join!(
                    pace(PROBE_INTERVAL, &stopped, || probe(client_port)),
                    pace(PROBE_INTERVAL, &stopped, || probe(metrics_port)),
                    pace(put_interval, &stopped, || put(channel.clone(), headers.clone())),
                );
                Ok(Waits { client_probes, metrics_probes, puts })
            })
        });

        Ok(Self { running, thread })
    }

    /// Starts no further probes or puts, and returns a future for the pending ones.
    pub(crate) fn finish(self) -> impl Future<Output = Outcome<Waits>> {
        let Self { running, thread } = self;
        drop(running);
        async move { thread.await? }
    }
}

/// Starts an attempt at each interval, until the sender of `stopped` is dropped.
async fn pace<F>(
    interval: Duration,
    stopped: &watch::Receiver<()>,
    attempt: impl Fn() -> F,
) -> Vec<Sample>
where
    F: Future<Output = Outcome<()>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    let mut due = Instant::now();

    while stopped.has_changed().is_ok() {
        let attempt = attempt();
        attempts.spawn(async move {
            let failure = match timeout_at(due + WAIT_MAX, attempt).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some(format!("no answer in {WAIT_MAX:?}")),
            };
            Sample { due, wait: due.elapsed(), failure }
        });

        due += interval;
        sleep_until(due).await;
    }

    attempts.join_all().await
}

/// Requests `/livez` on a new connection, as the kubelet does.
async fn probe(port: u16) -> Outcome<()> {
    let connection = TcpStream::connect(("127.0.0.1", port)).await?;
    let answer = Request::to("localhost", "GET", "/livez").send_over(connection).await?;

    if answer.status != 200 {
        return Err(format!("status {}", answer.status).into());
    }
    Ok(())
}

async fn put(channel: Channel, credentials: Vec<(&'static str, String)>) -> Outcome<()> {
    let key = format!("{BYSTANDER}/key").into();
    let value = vec![b'v'; VALUE_BYTES].into();
    let mut request = tonic::Request::new(PutRequest { key, value, ..PutRequest::default() });
    for (name, value) in credentials {
        request.metadata_mut().insert(name, value.parse()?);
    }

    match KvClient::new(channel).put(request).await {
        Ok(_) => Ok(()),
        Err(status) => Err(status.message().into()),
    }
}
