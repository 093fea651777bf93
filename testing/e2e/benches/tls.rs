//! Measures the cost of mutual TLS, and the effect of a flood of slow clients, on three members.
//!
//!     cargo bench -p quorate-e2e --bench tls
//!
//! The first part alternates between a cluster in clear text and one with TLS on both ports. The
//! second part floods the leader of a new cluster, between two quiet periods. The hostile clients
//! have valid certificates and reconnect at once. They run at a lower priority, because real
//! ones would not use the members' processors.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `BENCH_PAIRS` | 10 | the pairs of runs in the first part; 0 skips it |
//! | `BENCH_ATTACKERS` | 5000 | the hostile clients of each kind; 0 skips the second part |
//! | `BENCH_SECONDS` | 25 | the duration of each flood |
//! | `BENCH_NICE` | 10 | the niceness of the hostile clients; lower it if `sockets` stays low |
//! | `BENCH_FLOOD` | 0 | the number of the only flood to run; 0 runs all |

mod support;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_harness::clients::flood::{Attack, Attacker};
use quorate_harness::pki::Pki;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_tls::Tls;
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use tokio::runtime::Builder;
use tokio::time::sleep;

use support::load::{Work, connect, measure, measure_until};
use support::paced::PacedPuts;
use support::statistics::{latency_ms, spread};
use support::{CLIENT_TLS, Cluster, Outcome, Server, number, print_line, put};

/// The warm-up time and the measured time of each run in the first part.
const TURN: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// Snapshots would add noise.
const FLAGS: &[&str] = &["--snapshot-log-bytes", "1000000000000"];

/// The port, the stalled clients and the slow clients of each flood.
const FLOODS: [(&str, [Attack; 2]); 9] = [
    ("client", [Attack::Silence, Attack::SlowHello]),
    ("client", [Attack::PartialHello, Attack::SlowHttp1Head]),
    ("client", [Attack::MaximalHello, Attack::SlowHttp1Body]),
    ("client", [Attack::CompleteHello, Attack::SlowHttp2Head]),
    ("client", [Attack::PartialHello, Attack::SlowHttp2Body]),
    ("client", [Attack::CompleteHello, Attack::SlowEstablished]),
    ("peer", [Attack::Silence, Attack::SlowHello]),
    ("peer", [Attack::MaximalHello, Attack::SlowHello]),
    ("peer", [Attack::CompleteHello, Attack::SlowHttp2Head]),
];

fn main() -> Outcome<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let pki = Arc::new(Pki::new(3));
    CLIENT_TLS.get_or_init(|| pki.root.clone());
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        compare_puts(&pki).await?;
        run_floods(&pki).await
    })
}

async fn compare_puts(pki: &Arc<Pki>) -> Outcome<()> {
    let pairs @ 1.. = number("BENCH_PAIRS", 10)? else { return Ok(()) };
    print_line("puts with TLS / in clear text: the median of the pairs, and the quartiles\n")?;
    print_line("| clients | CPU (goal: at most 1.15) | ops/s | p50 |\n|---|---|---|---|")?;
    for clients in [1, 256] {
        let clear = Cluster::start(&Server::Quorate, FLAGS).await?;
        let secure = Cluster::start_tls(pki, FLAGS).await?;
        let mut ratios: [Vec<f64>; 3] = Default::default();
        for pair in 0..pairs {
            let mut order = [&clear, &secure];
            let mut figures = Vec::new();
            order.rotate_left(usize::from(pair % 2 == 1));
            for cluster in order {
                let figure = measure(cluster, Work::Put, clients, TURN).await?;
                figures.push([figure.cpu, figure.ops, figure.p50]);
            }
            figures.rotate_left(usize::from(pair % 2 == 1));
            for (part, ratios) in ratios.iter_mut().enumerate() {
                ratios.push(figures[1][part] / figures[0][part]);
            }
        }
        print_line(&format!("| {clients} | {} |", ratios.map(|it| spread(&it)).join(" | ")))?;
    }
    Ok(())
}

async fn run_floods(pki: &Arc<Pki>) -> Outcome<()> {
    let count @ 1.. = number("BENCH_ATTACKERS", 5000)? else { return Ok(()) };
    let duration = Duration::from_secs(number("BENCH_SECONDS", 25)?);
    let only = number("BENCH_FLOOD", 0)?;
    print_line("\nlatencies in ms, flooded / quiet (goal: at most 2, 128 MiB, no election)\n")?;
    print_line(
        "| flood | sockets | MiB | elections | get p50 | get p99 | put p50 | put p99 | \
         failed puts | slowest new client, s | failed new clients |\n\
         |---|---|---|---|---|---|---|---|---|---|---|",
    )?;
    for (row, (port, attacks)) in (1..).zip(FLOODS).filter(|(row, _)| [0, *row].contains(&only)) {
        let cluster = Cluster::start_tls(pki, FLAGS).await?;
        let leader = cluster.leader().await?;
        let url = &cluster.urls[leader];
        let (target, config) = match port {
            "peer" => (cluster.members()[leader].peer_port, pki.peer("n1")),
            _ => (cluster.members()[leader].client_port, pki.client("root")),
        };
        let attacker = Arc::new(Attacker::new(Tls::load(config)?).await?);
        let quiet = async || {
            admit_new_clients(url, duration / 4).await;
            Ok(())
        };
        let (before, _) = latencies(&cluster, url, quiet()).await?;
        let memory = cluster.memory()?;
        let term = put_as_new_client(url).await?;
        let mut slowest = 0.0;
        let mut refused = 0;
        let mut sockets = 0;
        let count_sockets = async {
            sleep(duration * 9 / 10).await;
            let process = cluster.members()[leader].process.as_ref().expect("the leader runs");
            let folder = format!("/proc/{}/fd", process.id());
            tokio::task::spawn_blocking(|| std::fs::read_dir(folder).map(Iterator::count)).await?
        };
        let flooded = async {
            let attacks = (0..count).flat_map(move |_| attacks);
            let thread = std::thread::spawn(move || flood(&attacker, attacks, target, duration));
            let (admitted, counted) = tokio::join!(admit_new_clients(url, duration), count_sockets);
            (slowest, refused) = admitted;
            sockets = counted?;
            tokio::task::spawn_blocking(|| thread.join().map_err(|_| "the flood panicked")?).await?
        };
        let (during, failures) = latencies(&cluster, url, flooded).await?;
        let growth = cluster.memory_peak()?.saturating_sub(memory) >> 20;
        let elections = put_as_new_client(url).await? - term;
        let (after, _) = latencies(&cluster, url, quiet()).await?;
        let cells = [0, 1, 2, 3].map(|part| {
            let flooded = during[part];
            let quiet = before[part].midpoint(after[part]);
            format!("{flooded:.2} / {quiet:.2} = {:.2}", flooded / quiet)
        });
        print_line(&format!(
            "| {row}. {port} {attacks:?} | {sockets} | {growth} | {elections} | {} | \
             {failures} | {slowest:.2} | {refused} |",
            cells.join(" | ")
        ))?;
    }
    Ok(())
}

/// Returns p50 and p99 of consecutive gets and of paced puts, and the number of failed puts.
async fn latencies(
    cluster: &Cluster,
    url: &str,
    period: impl Future<Output = Outcome<()>>,
) -> Outcome<([f64; 4], u64)> {
    let puts = PacedPuts::start(vec![url.to_owned()], 1000);
    let gets = measure_until(cluster, Work::Get, 1, TURN.0, period).await?;
    let puts = puts.finish().await?;
    let [p50, p99] = [500, 990].map(|per_mille| latency_ms(&puts.latencies, per_mille));
    Ok(([gets.p50, gets.p99, p50, p99], puts.failures))
}

/// Connects one client after another. Returns the slowest one's seconds, and the failures.
async fn admit_new_clients(url: &str, duration: Duration) -> (f64, u64) {
    let end = Instant::now() + duration;
    let mut slowest = 0.0;
    let mut failures = 0;
    while Instant::now() < end {
        let begun = Instant::now();
        failures += u64::from(put_as_new_client(url).await.is_err());
        slowest = begun.elapsed().as_secs_f64().max(slowest);
        sleep(Duration::from_millis(250)).await;
    }
    (slowest, failures)
}

/// Puts a key through a new connection, and returns the term.
async fn put_as_new_client(url: &str) -> Outcome<u64> {
    let channel = connect(&[url.to_owned()], 1).await?.remove(0);
    let response = KvClient::new(channel).put(put(0)).await?.into_inner();
    Ok(response.header.ok_or("the response has no header")?.raft_term)
}

/// Runs one hostile client for each attack on this thread.
fn flood(
    attacker: &Arc<Attacker>,
    attacks: impl Iterator<Item = Attack>,
    port: u16,
    duration: Duration,
) -> Outcome<()> {
    // On Linux, each thread has its own priority.
    setpriority_process(None, number("BENCH_NICE", 10)?.try_into()?)?;
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let end = tokio::time::Instant::now() + duration;
        for attack in attacks.take_while(|_| tokio::time::Instant::now() < end) {
            let attacker = attacker.clone();
            tokio::spawn(async move {
                loop {
                    drop(attacker.attack(attack, port).await);
                    tokio::task::yield_now().await;
                }
            });
            tokio::task::yield_now().await;
        }
        tokio::time::sleep_until(end).await;
    });
    Ok(())
}
