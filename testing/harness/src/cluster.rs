//! The members of one cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::Client;
use tempfile::TempDir;

use crate::member::{Member, Timing};
use crate::pki::Pki;
use crate::process::WAIT_MAX;

/// The members `n1`, `n2`, … of one cluster on this machine.
#[derive(Debug)]
pub struct Cluster {
    /// The members, whether or not they run.
    pub members: Vec<Member>,
    /// Declared last, so that it is removed after the processes are killed.
    _directory: Option<TempDir>,
}

impl Cluster {
    /// Configures members in a temporary directory, without starting them.
    pub fn new(count: usize) -> Self {
        Self::new_owning(tempfile::tempdir().unwrap(), count)
    }

    /// Sets the memory limit that each member assumes at its next start.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: u64) -> Self {
        for member in &mut self.members {
            member.wrapper.extend(["env".into(), format!("QUORATE_MEMORY_LIMIT={bytes}")]);
        }
        self
    }

    /// Configures members in a directory that is removed with the cluster, without starting them.
    pub fn new_owning(directory: TempDir, count: usize) -> Self {
        let members = Self::new_in(directory.path(), count).members;
        Self { members, _directory: Some(directory) }
    }

    /// Configures members in `directory`, without starting them.
    pub fn new_in(directory: &Path, count: usize) -> Self {
        let member = |number| Member::new(&format!("n{number}"), directory);
        let mut members: Vec<_> = (1..=count).map(member).collect();
        let pairs: Vec<_> =
            members.iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
        for member in &mut members {
            member.initial_cluster = pairs.join(",");
        }

        // A single member cannot lose its leadership, but its start waits for an election timeout.
        let timing = if count == 1 { Timing::FAST } else { Timing::USUAL };
        Self { members, _directory: None }.with_timing(timing)
    }

    /// Sets the timers for the next start of each member.
    #[must_use]
    pub fn with_timing(mut self, timing: Timing) -> Self {
        for member in &mut self.members {
            member.timing = Some(timing);
        }
        self
    }

    /// Configures members with mutual TLS, without starting them. Their clients act as `root`.
    pub fn new_tls(count: usize) -> Self {
        Self::new(count).with_tls(&Arc::new(Pki::new(count)))
    }

    /// Configures mutual TLS on both ports. `pki` must have a certificate for each member.
    pub fn with_tls(mut self, pki: &Arc<Pki>) -> Self {
        for member in &mut self.members {
            member.initial_cluster = member.initial_cluster.replace("http://", "https://");
            member.pki = Some(pki.clone());
        }
        self
    }

    /// Starts a cluster with mutual TLS and waits until it is ready.
    pub fn start_tls(count: usize) -> Self {
        let mut cluster = Self::new_tls(count);
        cluster.start_all();
        cluster
    }

    /// Returns the certificates of a cluster that uses TLS.
    pub fn pki(&self) -> Arc<Pki> {
        self.members[0].pki.clone().expect("the cluster uses TLS")
    }

    /// Starts a cluster and waits until it is ready.
    pub fn start(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster with a long election timeout, so that a test can observe it without a
    /// leader.
    pub fn start_slow(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.start_all_slow();
        cluster
    }

    /// Starts all members with a long election timeout, and waits until they are ready.
    pub fn start_all_slow(&mut self) {
        self.members.iter_mut().for_each(Member::start_slow);
        self.members.iter().for_each(Member::wait_until_ready);
    }

    /// Starts all members and waits until they are ready.
    pub fn start_all(&mut self) {
        for member in &mut self.members {
            member.start();
        }
        for member in &self.members {
            member.wait_until_ready();
        }
    }

    /// Returns one single-endpoint client per member.
    pub fn clients(&self, timeout: Duration) -> Vec<Client> {
        self.members.iter().map(|member| member.client(timeout)).collect()
    }

    /// Waits until the running members agree that one of them is the leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let deadline = tokio::time::Instant::now() + WAIT_MAX;
        loop {
            let mut states = Vec::new();
            for member in &self.members {
                if member.process.is_some() {
                    states.push(member.status().await.ok());
                }
            }
            if let Some(Some(first)) = states.first()
                && first.leader != 0
                && states.iter().flatten().filter(|state| state.leader == first.leader).count()
                    == states.len()
                && let Some(index) = self.index_of(first.leader).await
            {
                return index;
            }
            assert!(tokio::time::Instant::now() < deadline, "no leader after {WAIT_MAX:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn index_of(&self, id: u64) -> Option<usize> {
        for (index, member) in self.members.iter().enumerate() {
            if member.process.is_some()
                && let Ok(state) = member.status().await
                && state.header.is_some_and(|header| header.member_id == id)
            {
                return Some(index);
            }
        }
        None
    }
}
