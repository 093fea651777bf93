//! Watches, leases, locks, elections and transactions, on the command line and in the Rust client.

mod commands;
mod failover;

use std::process::Command;

use quorate_client::{Client, Options, RangeOptions, WatchOptions};
use quorate_harness::process::{Outcome, Process, WAIT_MAX, quorate, run_command};
use quorate_harness::{Cluster, Timing, in_time};

/// A cluster whose first endpoint is its initial leader.
struct Fixture {
    cluster: Cluster,
    endpoints: Vec<String>,
    client: Client,
}

impl Fixture {
    async fn start(count: usize) -> Self {
        // A frozen leader must be replaced well within the time to live of a lease.
        let mut cluster = Cluster::new(count).with_timing(Timing::FAST);
        cluster.start_all();

        let leader = cluster.leader().await;
        cluster.members.swap(0, leader);
        let endpoints: Vec<_> = cluster.members.iter().map(|member| member.client_url()).collect();
        let options = Options::new().request_timeout(WAIT_MAX);
        // This client prefers a follower, which survives the faults.
        let client = Client::connect(endpoints.iter().rev(), options).unwrap();
        Self { cluster, endpoints, client }
    }

    /// Returns the command for a line, which may contain quotes.
    fn command(&self, line: &str) -> Command {
        let mut command = quorate(&[]);
        command.args(quorate_command::words(line).unwrap());
        command.env("QUORATE_ENDPOINTS", self.endpoints.join(","));
        command
    }

    fn spawn(&self, line: &str) -> Process {
        Process::spawn(&mut self.command(line))
    }

    #[track_caller]
    fn exits_with(&self, code: i32, line: &str) -> Outcome {
        let outcome = run_command(&mut self.command(line));
        assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
        outcome
    }

    #[track_caller]
    fn output(&self, line: &str) -> String {
        self.exits_with(0, line).stdout
    }

    /// Grants a lease and returns its id.
    fn grant(&self, ttl: u32) -> String {
        self.output(&format!("lease grant {ttl}")).split(' ').nth(1).unwrap().to_owned()
    }

    async fn count(&self, prefix: &'static str) -> i64 {
        self.client.get(prefix, RangeOptions::new().prefix()).await.unwrap().count
    }

    async fn wait_for_count(&self, prefix: &'static str, count: i64) {
        let mut watch = self.client.watch(prefix, WatchOptions::new().prefix()).await.unwrap();
        while self.count(prefix).await != count {
            in_time(watch.next()).await.unwrap();
        }
    }
}

/// Waits for a process and for all descendants that share its output.
#[track_caller]
fn assert_exit(process: &mut Process, code: i32) {
    assert_eq!(process.wait(WAIT_MAX).code(), Some(code), "{}", process.stderr.text());
}
