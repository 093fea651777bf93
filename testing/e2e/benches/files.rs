//! Measures `send --lines` and `import`, beside batches of the same size over gRPC.
//!
//!     cargo bench -p quorate-e2e --bench files
//!
//! - `BENCH_LINES` (1000000): the number of messages, and that of keys.
//! - `BENCH_ROUNDS` (3): the rounds. Each run has a new cluster.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.

mod support;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_client::{Client, Operation, Options, PutOptions, TopicOptions, Txn};
use quorate_harness::process::{Process, quorate};
use support::statistics::{median, spread};
use support::{Cluster, MIB, Outcome, Server, number, print_line, process_field};
use tokio::time::sleep;

const TOPIC: &str = "jobs";

/// The interval at which the command's end and its memory are read.
const POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
enum Load {
    Messages,
    Keys,
}

impl Load {
    fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Messages => &["send", TOPIC, "--lines"],
            Self::Keys => &["import", "-", "--lines"],
        }
    }

    fn line(self, number: u64) -> String {
        match self {
            Self::Messages => value(number),
            Self::Keys => format!(r#"{{"key": "{}", "value": "{}"}}"#, key(number), value(number)),
        }
    }

    /// Returns the number of items in a request of the command.
    fn batch_length(self) -> usize {
        match self {
            Self::Messages => 10_000,
            Self::Keys => 100,
        }
    }
}

fn key(number: u64) -> String {
    format!("users/{number:08}")
}

fn value(number: u64) -> String {
    format!("https://example.com/{number:030}")
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let count = number("BENCH_LINES", 1_000_000)?;
    let directory = support::temporary_directory()?;
    let path = directory.path().join("input");

    print_line("| command | lines/s | gRPC, items/s | ratio | peak MiB |\n|---|--:|--:|--:|--:|")?;
    for load in [Load::Messages, Load::Keys] {
        let mut file = BufWriter::new(File::create(&path)?);
        (0..count).try_for_each(|number| writeln!(file, "{}", load.line(number)))?;
        file.flush()?;

        let mut command_rates = Vec::new();
        let mut grpc_rates = Vec::new();
        let mut peak_bytes = 0;
        for _ in 0..number("BENCH_ROUNDS", 3)? {
            let run = run_command(load, &path).await?;
            command_rates.push(count as f64 / run.seconds);
            peak_bytes = peak_bytes.max(run.peak_bytes);
            grpc_rates.push(count as f64 / grpc_seconds(load, count).await?);
        }

        let pairs = command_rates.iter().zip(&grpc_rates);
        let ratios = Vec::from_iter(pairs.map(|(command, grpc)| command / grpc));
        print_line(&format!(
            "| {} | {:.0} | {:.0} | {} | {:.0} |",
            load.arguments().join(" "),
            median(&command_rates),
            median(&grpc_rates),
            spread(&ratios),
            peak_bytes as f64 / MIB,
        ))?;
    }
    Ok(())
}

/// Starts three members with a topic, and returns a client for them.
async fn start() -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(&Server::Quorate, &[]).await?;
    let client = Client::connect(cluster.urls.clone(), Options::new())?;
    client.create_topic(TOPIC, TopicOptions::new()).await?;
    Ok((cluster, client))
}

/// The measurements of one command.
struct Run {
    seconds: f64,
    peak_bytes: u64,
}

async fn run_command(load: Load, input: &Path) -> Outcome<Run> {
    let (cluster, _client) = start().await?;
    let mut command = quorate(load.arguments());
    command.arg("--endpoints").arg(cluster.urls.join(","));
    command.stdin(File::open(input)?).stdout(Stdio::null());

    let begun = Instant::now();
    let mut process = Process::try_spawn(&mut command)?;
    let mut peak_bytes = 0;
    loop {
        // A process that has ended no longer reports its memory.
        if let Ok(kibibytes) = process_field(process.id(), "status", "VmHWM:") {
            peak_bytes = kibibytes * 1024;
        }

        match process.has_ended() {
            Some(status) if status.success() => break,
            Some(status) => return Err(format!("the command has failed: {status}").into()),
            None => sleep(POLL).await,
        }
    }
    Ok(Run { seconds: begun.elapsed().as_secs_f64(), peak_bytes })
}

/// Sends one batch at a time. Unlike those of an import, its puts have no conditions.
async fn grpc_seconds(load: Load, count: u64) -> Outcome<f64> {
    let (_cluster, client) = start().await?;

    let begun = Instant::now();
    for first in (0..count).step_by(load.batch_length()) {
        let numbers = (first..count).take(load.batch_length());
        match load {
            Load::Messages => {
                client.append(TOPIC, numbers.map(value)).await?;
            }
            Load::Keys => {
                let put = |number| Operation::put(key(number), value(number), PutOptions::new());
                client.txn(Txn::new().and_then(numbers.map(put))).await?;
            }
        }
    }
    Ok(begun.elapsed().as_secs_f64())
}
