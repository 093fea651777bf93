//! The probes, and the other user's puts and leases.
//!
//! Each one starts on schedule, even if earlier ones are pending, and its wait begins with that
//! schedule. They have their own thread, so that the attacker's client cannot delay them.

use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::costly::BYSTANDER;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::transport::Endpoint;

use crate::support::{Outcome, VALUE_BYTES, number};
use crate::target::Target;

/// The time after which a probe or a put fails.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const LEASE_INTERVAL: Duration = Duration::from_millis(250);
/// The time to live of each lease, which is the shortest that a member grants.
const LEASE_TTL: Duration = Duration::from_secs(2);
/// The pause between two reads of a key whose lease should have ended.
const EXPIRY_PAUSE: Duration = Duration::from_millis(20);

/// One probe, put or expiry.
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
    /// The ends of leases. Each is due when its time to live is over.
    pub(crate) expiries: Vec<Sample>,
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
                let user = Caller { channel: endpoint.connect_lazy(), headers };

                let (client_probes, metrics_probes, puts, mut expiries) = tokio::join!(
                    pace(PROBE_INTERVAL, &stopped, || probe(client_port)),
                    pace(PROBE_INTERVAL, &stopped, || probe(metrics_port)),
                    pace(put_interval, &stopped, || put(user.clone(), "key".into(), 0)),
                    pace(LEASE_INTERVAL, &stopped, || outlive_lease(user.clone())),
                );

                for expiry in &mut expiries {
                    expiry.due += LEASE_TTL;
                    expiry.wait = expiry.wait.saturating_sub(LEASE_TTL);
                }
                Ok(Waits { client_probes, metrics_probes, puts, expiries })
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

async fn put(user: Caller, name: String, lease: i64) -> Outcome<()> {
    let key = format!("{BYSTANDER}/{name}").into();
    let value = vec![b'v'; VALUE_BYTES].into();
    let request = request_of(&user, PutRequest { key, value, lease, ..PutRequest::default() })?;

    KvClient::new(user.channel).put(request).await.map_err(text_of)?;
    Ok(())
}

/// Puts a key with a new lease, and waits until that key is gone.
async fn outlive_lease(user: Caller) -> Outcome<()> {
    let end = Instant::now() + LEASE_TTL;
    let grant =
        request_of(&user, LeaseGrantRequest { id: 0, ttl: LEASE_TTL.as_secs().try_into()? })?;
    let granted = LeaseClient::new(user.channel.clone()).lease_grant(grant).await;
    let lease = granted.map_err(text_of)?.into_inner().id;

    put(user.clone(), lease.to_string(), lease).await?;
    sleep_until(end).await;

    let read = RangeRequest { key: format!("{BYSTANDER}/{lease}").into(), ..Default::default() };
    let mut client = KvClient::new(user.channel.clone());
    while client.range(request_of(&user, read.clone())?).await.map_err(text_of)?.get_ref().count > 0
    {
        sleep(EXPIRY_PAUSE).await;
    }
    Ok(())
}

/// Adds the user's credentials to a message.
fn request_of<T>(user: &Caller, message: T) -> Outcome<tonic::Request<T>> {
    let mut request = tonic::Request::new(message);
    for (name, value) in &user.headers {
        request.metadata_mut().insert(*name, value.parse()?);
    }
    Ok(request)
}

/// Returns the part of an error that equal failures share.
fn text_of(status: tonic::Status) -> String {
    status.message().to_owned()
}
