//! The load and the checks of this crate, for tests that script their own faults.

mod clients;

use quorate_harness::Cluster;
use tokio::runtime::{Builder, Runtime};

pub use self::clients::Clients;

/// The flag that every member needs, because the history must contain every compaction.
pub const NO_AUTO_COMPACTION: &str = "--auto-compaction-retention=0";

/// The number of acknowledged writes between two faults.
pub const WRITES_BETWEEN: usize = 30;

/// Three members under load.
#[derive(Debug)]
pub struct Scenario {
    /// The load.
    pub clients: Clients,
    /// The members.
    pub cluster: Cluster,
    /// A runtime for the test's own requests, which must not write keys.
    pub runtime: Runtime,
}

impl Scenario {
    /// Starts the members and the load.
    pub fn begin(seed: u64) -> Self {
        Self::begin_with(seed, Cluster::start_all)
    }

    /// Passes the configured members to `start`, and then starts the load.
    pub fn begin_with(seed: u64, start: impl FnOnce(&mut Cluster)) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let mut cluster = Cluster::new(3);
        for member in &mut cluster.members {
            member.flags.push(NO_AUTO_COMPACTION.to_owned());
        }
        start(&mut cluster);
        let ports = cluster.members.iter().map(|member| member.client_port).collect();
        Self { clients: Clients::start(ports, seed), cluster, runtime }
    }

    /// Waits until the running members agree on a leader, and returns its index.
    pub fn leader(&self) -> usize {
        self.runtime.block_on(self.cluster.leader())
    }

    /// Waits for [`WRITES_BETWEEN`] more writes, and returns the revision of the last one.
    pub fn work(&self) -> i64 {
        self.clients.wait_for_writes(WRITES_BETWEEN)
    }

    /// Stops the load, and checks its history ([`Clients::check`]).
    pub fn end(self) {
        self.clients.check();
    }
}
