//! Measures a counter on three members in one process, with logs in memory and on one thread.
//!
//!     OPENRAFT_BENCH=/path/to/bench cargo bench -p quorate-node --bench in_memory
//!
//! The variable is optional. It names the program of `benchmarks/minimal` in openraft's repository,
//! which then runs in turn. The table has the medians of nine rounds, in commands per second.
#![expect(clippy::print_stdout, reason = "it prints its results")]

use std::io::{self, Read};
use std::time::Instant;

use quorate_node::internal::testing::Network;
use quorate_node::internal::{Command, RawStateMachine, ReplyMode, StartRaw};
use quorate_node::{Bytes, StateMachine};
use quorate_node::{Snapshot, WriteSnapshot};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const ROUNDS: usize = 9;

/// The numbers of clients, each with its total number of commands.
const LOADS: [(u32, u32); 3] = [(1, 20_000), (256, 1 << 20), (4096, 1 << 20)];

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;
    const IS_SHORT: bool = true;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[derive(Default)]
struct RawCounter(Counter);

impl RawStateMachine for RawCounter {
    type Reply = u64;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<u64>) {
        for command in commands {
            let sum = self.0.apply(command.body[..].try_into().map_or(0, u64::from_be_bytes));
            replies.extend((command.reply_mode == ReplyMode::Reply).then_some(sum));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }

    fn is_short(&self, _: &Bytes) -> bool {
        true
    }
}

/// Defines a function that starts three members, and measures calls of `$propose` at the leader.
macro_rules! measurement {
    ($name:ident, $start:ident($machine:expr), |$node:ident| $handle:expr, $propose:expr) => {
        async fn $name(clients: u32, commands: u32) -> Result<f64> {
            let network = Network::new(3);
            let mut nodes = Vec::new();
            for id in 1..=3 {
                nodes.push(network.builder(id).$start($machine).await?);
            }
            let $node = {
                nodes[0].linearize().await?;
                let leader = nodes[0].status().leader.ok_or("the leader is lost")?;
                let $node = &nodes[usize::try_from(leader - 1)?];
                $handle
            };
            let mut tasks = JoinSet::new();
            let begun = Instant::now();
            for _ in 0..clients {
                let $node = $node.clone();
                tasks.spawn(async move {
                    for _ in 0..commands / clients {
                        $propose.await.expect("the cluster is healthy");
                    }
                });
            }
            tasks.join_all().await;
            Ok(f64::from(commands) / begun.elapsed().as_secs_f64())
        }
    };
}

measurement!(
    raw,
    start_raw(RawCounter::default()),
    |node| node,
    node.propose(1_u64.to_be_bytes().to_vec())
);
measurement!(client, start(Counter::default()), |node| node.client(), node.propose(1));

/// Returns the result of openraft with the better of one and two server threads.
fn openraft(clients: u32, commands: u32) -> Result<f64> {
    let Some(program) = std::env::var_os("OPENRAFT_BENCH") else { return Ok(f64::NAN) };
    let mut best = 0.0_f64;
    for threads in [1, 2] {
        let arguments = format!("-c {clients} -n {commands} --server-workers {threads}");
        let output = std::process::Command::new(&program).args(arguments.split(' ')).output()?;
        let text = String::from_utf8(output.stdout)?;
        let nanos = text.split("ns/op: ").nth(1).and_then(|rest| rest.split(',').next());
        best = best.max(1e9 / nanos.ok_or("openraft printed no result")?.parse::<f64>()?);
    }
    Ok(best)
}

fn run(measurement: impl Future<Output = Result<f64>>) -> Result<f64> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(measurement)
}

fn main() -> Result<()> {
    println!("| clients | `RawNode` | `Client` | openraft |\n|--:|--:|--:|--:|");
    for (clients, commands) in LOADS {
        let mut columns = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            columns[0].push(run(raw(clients, commands))?);
            columns[1].push(run(client(clients, commands))?);
            columns[2].push(openraft(clients, commands)?);
        }
        let medians = columns.map(|mut column| {
            column.sort_by(f64::total_cmp);
            format!("{:.0}", column[ROUNDS / 2])
        });
        println!("| {clients} | {} |", medians.join(" | "));
    }
    Ok(())
}
