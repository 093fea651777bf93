//! A cluster under load, with the setup and final checks of the fault tests.

use std::fmt::{self, Write};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use quorate_client::{Client, RangeOptions};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, ELECTION_MS};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::history::{Action, Content, History, Outcome};
use super::load::{self, COUNTERS, Load, counter};

/// The request timeout of the load clients. It exceeds the time for which a member is paused.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Acknowledged writes between two faults.
pub(crate) const ACKS_BETWEEN: u64 = 200;

/// The limit for the median failover time: three election timeouts. An election starts within two
/// timeouts, which leaves one timeout for the vote and a write.
const FAILOVER_USUAL: Duration = Duration::from_millis(3 * ELECTION_MS);

/// The limit for any failover. It allows for repeated split votes and a busy machine.
const FAILOVER_WORST: Duration = Duration::from_millis(20 * ELECTION_MS);

/// A cluster, its clients and their history.
pub(crate) struct Scenario {
    // Declared first, so that the clients stop before the members.
    load: Option<Load>,
    pub(crate) clients: Vec<Client>,
    pub(crate) history: Arc<History>,
    pub(crate) cluster: Cluster,
    pub(crate) runtime: Runtime,
    begun: Instant,
    _guard: MutexGuard<'static, ()>,
}

impl Scenario {
    /// Starts the members and the load.
    pub(crate) fn begin(seed: u64) -> Self {
        Self::begin_with(seed, &[])
    }

    /// Starts the members with additional flags, and the load.
    pub(crate) fn begin_with(seed: u64, flags: &[&str]) -> Self {
        let scenario = Self::prepare(seed, flags, Cluster::start_all);
        scenario.work(ACKS_BETWEEN);
        scenario
    }

    /// Starts the members with a long election timeout, and the load.
    pub(crate) fn begin_slow(seed: u64) -> Self {
        let scenario = Self::prepare(seed, &[], Cluster::start_all_slow);
        scenario.work(ACKS_BETWEEN);
        scenario
    }

    /// Starts the load before any member runs.
    pub(crate) fn before_founding(seed: u64) -> Self {
        Self::prepare(seed, &[], |_| {})
    }

    fn prepare(seed: u64, flags: &[&str], start: impl FnOnce(&mut Cluster)) -> Self {
        let guard = quorate_cluster::exclusive();
        let begun = Instant::now();
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let mut cluster = Cluster::new(3);
        for member in &mut cluster.members {
            member.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        }
        start(&mut cluster);
        let history = Arc::new(History::new());
        let (clients, load) = runtime.block_on(async {
            let clients = cluster.clients(CLIENT_TIMEOUT);
            let load = Load::start(&clients, &history, seed);
            (clients, load)
        });
        Self { load: Some(load), clients, history, cluster, runtime, begun, _guard: guard }
    }

    pub(crate) fn leader(&self) -> usize {
        self.runtime.block_on(self.cluster.leader())
    }

    /// Waits until `acks` more writes are acknowledged.
    pub(crate) fn work(&self, acks: u64) {
        self.runtime.block_on(async {
            let acks = tokio::time::timeout(WAIT_MAX, self.history.more_acks(acks));
            acks.await.expect("the cluster serves");
        });
    }

    /// Returns the time until a member other than `dead` acknowledges a write.
    pub(crate) fn failover(&self, dead: usize, round: usize) -> Duration {
        let begun = Instant::now();
        let mut writes = JoinSet::new();
        for survivor in (0..3).filter(|survivor| *survivor != dead) {
            let client = self.cluster.members[survivor].client(WAIT_MAX);
            let history = self.history.clone();
            let key = format!("failover/{round}/{survivor}");
            let write = async move { load::put(&history, &client, survivor, &key, 1).await };
            writes.spawn_on(write, self.runtime.handle());
        }
        self.runtime.block_on(async {
            while let Some(outcome) = writes.join_next().await {
                if matches!(outcome.unwrap(), Outcome::Acked(_)) {
                    return begun.elapsed();
                }
            }
            panic!("neither survivor acknowledged a write")
        })
    }

    /// Stops the load and checks the history.
    pub(crate) fn end(&mut self, what: &str) {
        let load = self.load.take().expect("the load runs");
        self.runtime.block_on(load.stop());
        let (revision, content) = self.converge();
        for key in self.history.keys() {
            let seen = content.get(&key).copied();
            self.history.record(0, Instant::now(), Action::Read { key, seen, revision });
        }
        self.history.check();
        for key in (0..COUNTERS).map(counter) {
            let value = content.get(&key).map_or(0, |(value, _)| *value);
            let (acked, unknown) = self.history.writes_of(&key);
            let possible = acked..=acked + unknown;
            assert!(possible.contains(&value), "{key} is {value}, must be in {possible:?}");
        }
        println!("{}", self.describe(what));
    }

    /// Waits until all members are at the same revision, and asserts that their data is equal.
    /// Writes that timed out may still be applied for a while.
    fn converge(&self) -> (i64, Content) {
        let begun = Instant::now();
        loop {
            let contents: Vec<_> = (0..3).map(|member| self.content_of(member)).collect();
            let first = &contents[0];
            let same_revision: Vec<_> = contents.iter().filter(|(at, _)| *at == first.0).collect();
            for (_, content) in &same_revision {
                let differing = content.iter().find(|(key, seen)| first.1.get(*key) != Some(seen));
                assert_eq!(differing, None, "members differ at revision {}", first.0);
                assert_eq!(content.len(), first.1.len(), "members differ at revision {}", first.0);
            }
            if same_revision.len() == 3 {
                return contents.into_iter().next().unwrap();
            }
            assert!(begun.elapsed() < WAIT_MAX, "the members did not converge on one revision");
        }
    }

    /// Returns the revision and data of a member after it has caught up.
    fn content_of(&self, member: usize) -> (i64, Content) {
        let client = self.cluster.members[member].client(WAIT_MAX);
        self.runtime.block_on(async {
            client.get("any", RangeOptions::new()).await.expect("the member serves");
            let everything = RangeOptions::new().from_key().serializable();
            let answer = client.get("\0", everything).await.expect("the member serves");
            (answer.header.as_ref().unwrap().revision, load::content(&answer))
        })
    }

    fn describe(&self, what: &str) -> String {
        let summary = self.history.summary();
        let mut text = format!("{what}, in {:.1} s", self.begun.elapsed().as_secs_f64());
        write!(
            text,
            "\n  writes: {} acknowledged, {} unknown, {} failed; reads: {}, {} unanswered",
            summary.acked, summary.unknown, summary.failed, summary.reads, summary.unanswered
        )
        .unwrap();
        text
    }
}

/// Statistics of failover times.
pub(crate) struct Failovers {
    median: Duration,
    worst: Duration,
}

impl Failovers {
    pub(crate) fn of(all: &[Duration]) -> Self {
        let mut all = all.to_vec();
        all.sort();
        Self { median: all[all.len() / 2], worst: all[all.len() - 1] }
    }

    pub(crate) fn are_in_time(&self) {
        assert!(self.median <= FAILOVER_USUAL, "too slow: {self}");
        assert!(self.worst <= FAILOVER_WORST, "too slow: {self}");
    }
}

impl fmt::Display for Failovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { median, worst } = self;
        write!(f, "a survivor writes after {median:.0?} (median), {worst:.0?} (worst)")
    }
}

/// Returns `QUORATE_FAULT_ROUNDS` divided by `share`, but at least 1.
pub(crate) fn rounds(share: usize) -> usize {
    let setting = std::env::var("QUORATE_FAULT_ROUNDS").ok();
    let rounds = setting.map_or(20, |text| text.parse().expect("a number of rounds"));
    (rounds / share).max(1)
}
