//! The servers of the comparisons with etcd and etcdctl, all with the same settings.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use quorate_harness::pki::Pki;
use quorate_harness::process::{Process, without_settings};
use quorate_harness::{Cluster, Member, Server, Timing};
use tonic::transport::{Channel, Endpoint};

/// The name of the first member of each cluster.
pub(crate) const FIRST_NAME: &str = "n1";

/// Long timeouts prevent spurious elections on a machine with few cores.
const TIMING: Timing = Timing { heartbeat_ms: 200, election_ms: 2000 };

const PROGRESS_INTERVAL: &str = "--watch-progress-notify-interval=200ms";
const PASSWORD_COST: &str = "--bcrypt-cost=4";

/// A cluster in which every member serves.
pub(crate) struct Servers {
    /// The client URLs.
    pub(crate) urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    cluster: Cluster,
}

impl Servers {
    pub(crate) async fn quorate(count: usize) -> Self {
        Self::start(cluster(count), quorate).await
    }

    pub(crate) async fn quorate_with_tls(count: usize, pki: &Arc<Pki>) -> Self {
        Self::start(cluster(count).with_tls(pki), quorate).await
    }

    /// Starts one etcd member.
    pub(crate) async fn etcd(program: &Path) -> Self {
        Self::start(cluster(1), |member| {
            member.server = Server::Etcd(program.to_owned());
            let mut command = member.command();
            command.args([
                PROGRESS_INTERVAL,
                PASSWORD_COST,
                "--log-level=error",
                "--unsafe-no-fsync",
            ]);
            // These settings save processor time with one sequential client.
            command.envs([("GOMAXPROCS", "1"), ("GOGC", "400")]);
            command
        })
        .await
    }

    /// Starts any release of either server. `prepare` receives the flags that a member shares with
    /// `snapshot restore`, and returns the server's command.
    pub(crate) async fn prepared(count: usize, prepare: impl Fn(&[String]) -> Command) -> Self {
        Self::start(cluster(count), |member| {
            member.timing = Some(Timing::USUAL);
            let mut command = prepare(&member.identity());
            without_settings(&mut command).stdin(Stdio::null()).args(member.arguments());
            command.args(["--advertise-client-urls", &member.client_url()]);
            command
        })
        .await
    }

    async fn start(mut cluster: Cluster, command: impl Fn(&mut Member) -> Command) -> Self {
        for member in &mut cluster.members {
            member.timing = Some(TIMING);
            member.process = Some(Process::spawn(&mut command(member)));
        }
        for member in &mut cluster.members {
            member.wait_until_serving().await;
        }
        let urls = cluster.members.iter().map(Member::client_url).collect();
        let peer_urls = cluster.members.iter().map(Member::peer_url).collect();
        Self { urls, peer_urls, cluster }
    }

    /// Panics if any server has exited.
    pub(crate) fn check(&mut self) {
        self.cluster.members.iter_mut().for_each(Member::assert_running);
    }
}

fn quorate(member: &mut Member) -> Command {
    member.flags = [PROGRESS_INTERVAL, PASSWORD_COST, "--log-level=warn"].map(String::from).into();
    member.command()
}

/// Configures members in memory, if possible. These tests do not need durability.
fn cluster(count: usize) -> Cluster {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    Cluster::new_owning(directory.unwrap(), count)
}

/// Connects to a server.
pub(crate) async fn channel(url: &str) -> Result<Channel, tonic::transport::Error> {
    Endpoint::from_shared(url.to_owned()).unwrap().connect().await
}
