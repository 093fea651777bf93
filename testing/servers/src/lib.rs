//! Whole servers as tasks of a test: the real settings, listeners, router, limits and tasks.
//!
//! The logs and the network between the members are in memory. Clients connect through Unix
//! sockets. The kernel copies their bytes at once, whereas TCP has timers that follow the real
//! clock.
//!
//! Use `#[tokio::test(start_paused = true)]`. Time then passes only while all tasks wait, so a
//! timeout costs almost no real time, and a busy machine causes none. Two rules follow:
//! - Never block the thread, because the members run on it.
//! - The clock stands still during `spawn_blocking`. A backup occupies such a thread until its
//!   client has read it, so a test that stalls a backup must advance the clock itself.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(missing_debug_implementations, reason = "a failed test prints the log instead")]

pub mod capacity;
pub mod logs;
mod member;
mod panics;
pub mod values;
mod watchdog;

use std::time::Duration;

use quorate_client::{Client, Options};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::wait_for;
use quorate_node::internal::testing::{Checkpoints, Network};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use self::member::Member;
use self::panics::PanicCheck;
use self::watchdog::Watchdog;

/// The longest time that bytes stay in a socket before their receiver runs.
const LATENCY: Duration = Duration::from_millis(1);

/// The value of `--initial-cluster-token`.
const TOKEN: &str = "test";

/// The members `n1`, `n2`, … of one cluster.
pub struct Cluster {
    /// The members, in the order of their names.
    pub members: Vec<Member>,
    network: Network,
    _clock: JoinSet<()>,
    _panics: PanicCheck,
    _watchdog: Watchdog,
    /// The directory of the sockets, and of the files that a server reads by their paths.
    _directory: TempDir,
}

impl Cluster {
    /// Starts a cluster with the default settings, and waits until it is ready.
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, &[]).await
    }

    /// Starts a cluster with further flags of `quorate serve`, and waits until it is ready.
    pub async fn start_with(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(size).with_flags(flags);
        cluster.start_all().await;
        cluster
    }

    /// Starts a member that also listens on loopback, where the `Host` header is checked strictly.
    pub async fn start_on_loopback(flags: &[&str]) -> (Self, u16) {
        let mut cluster = Self::new(1).with_flags(flags);
        let port = cluster.members[0].listen_on_loopback();
        cluster.start_all().await;
        (cluster, port)
    }

    /// Configures the members without starting them.
    pub fn new(size: usize) -> Self {
        logs::capture();

        // The peer URLs only determine the ids of the members.
        let pairs = (1..=size).map(|number| format!("n{number}=http://127.0.0.1:{number}"));
        let initial_cluster = Vec::from_iter(pairs).join(",");
        let founders =
            quorate_backup::initial_cluster::Cluster::parse(&initial_cluster, TOKEN).unwrap();
        let network = Network::with_members(founders.members.iter().map(|member| member.id));

        // The path of a socket has at most 107 bytes, and `TMPDIR` may be longer.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let mut members = Vec::new();
        for number in 1..=size {
            let founder = founders.member(&format!("n{number}")).unwrap();
            members.push(Member::new(founder, &initial_cluster, directory.path(), &network));
        }

        let mut clock = JoinSet::new();
        clock.spawn(limit_clock_steps());
        Self {
            members,
            network,
            _clock: clock,
            _panics: PanicCheck::new(),
            _watchdog: Watchdog::start(),
            _directory: directory,
        }
    }

    /// Adds flags of `quorate serve` for the next start of each member.
    pub fn with_flags(mut self, flags: &[&str]) -> Self {
        for member in &mut self.members {
            member.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        }
        self
    }

    /// Sets the memory limit that each member assumes at its next start.
    pub fn with_memory_limit(mut self, bytes: u64) -> Self {
        for member in &mut self.members {
            member.memory_limit = bytes;
        }
        self
    }

    /// Starts all members, and waits until they are ready.
    pub async fn start_all(&mut self) {
        for member in &mut self.members {
            member.start().await;
        }
        for member in &self.members {
            member.wait_until_ready().await;
        }
    }

    /// Stops all members, starts them again, and waits until they are ready.
    pub async fn restart_all(&mut self) {
        for member in &mut self.members {
            member.stop().await;
        }
        self.start_all().await;
    }

    /// Begins an empty log and a new time limit, for a test with many independent cases.
    pub fn begin_case(&mut self) {
        logs::capture();
        self._watchdog = Watchdog::start();
    }

    /// Returns the members that have started and not stopped.
    pub fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_running())
    }

    /// Returns a client of all members that tries the member at index `first` first.
    pub fn client(&self, first: usize) -> Client {
        let mut urls = Vec::from_iter(self.members.iter().map(Member::client_url));
        urls.rotate_left(first);
        Client::connect(urls, Options::new().request_timeout(WAIT_MAX)).unwrap()
    }

    /// Returns one single-endpoint client for each member.
    pub fn clients(&self, timeout: Duration) -> Vec<Client> {
        self.members.iter().map(|member| member.client(timeout)).collect()
    }

    /// Waits for a leader that a majority follows, and returns its index.
    pub async fn leader(&self) -> usize {
        wait_for("a leader", async || {
            for (index, member) in self.members.iter().enumerate() {
                if member.is_confirmed_leader().await {
                    return Some(index);
                }
            }
            None
        })
        .await
    }

    /// Separates the members at these indexes from the others. Clients still reach all members.
    pub fn partition(&self, group: &[usize]) {
        self.network.partition(group.iter().map(|&index| self.members[index].id));
    }

    /// Returns the control of each member's checkpoints.
    pub fn checkpoints(&self) -> Vec<Checkpoints> {
        self.members.iter().map(|member| self.network.checkpoints_of(member.id)).collect()
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.partition(&[]);
    }
}

/// Waits until this test may open up to 300 sockets. All tests together may have only 1,024.
///
/// Call this before the cluster exists, because its clock would run during the wait.
pub async fn reserve_sockets() -> MutexGuard<'static, ()> {
    static SOCKETS: Mutex<()> = Mutex::const_new(());
    SOCKETS.lock().await
}

/// Keeps a timer due within [`LATENCY`].
///
/// If no task can run, tokio polls the sockets and then jumps to the next timer, even if a socket
/// has become ready. Without this timer, a request could time out while its reply is in the socket.
async fn limit_clock_steps() {
    loop {
        sleep(LATENCY).await;
    }
}
