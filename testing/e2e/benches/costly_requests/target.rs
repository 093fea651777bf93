//! A cluster with the data set, and the member that is attacked.

use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::Page;
use quorate_harness::costly::{Attacker, DataSet, Sender};
use quorate_harness::{Member, ports, wait_for};
use quorate_net::Connector;
use tokio::net::TcpStream;

use crate::support::{Cluster, Outcome, Server, number, temporary_directory};

/// The time without a response after which an attacker leaves a watch or a wait for a lock.
const IDLE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Target {
    pub(crate) cluster: Cluster,
    /// The resident memory that each member may use.
    pub(crate) memory_bytes_max: u64,
    /// The index of the attacked member.
    leader: usize,
    /// The port of each member's metrics URL.
    metrics_ports: Vec<u16>,
}

impl Target {
    /// Starts the members for a flood, and loads the data.
    pub(crate) async fn start(server: &Server, data: &DataSet) -> Outcome<Self> {
        let count = usize::try_from(number("BENCH_MEMBERS", 1)?)?;
        Self::start_with(server, data, count, |_| {}).await
    }

    /// Starts `count` members with further settings, and loads the data.
    pub(crate) async fn start_with(
        server: &Server,
        data: &DataSet,
        count: usize,
        configure: fn(&mut Member),
    ) -> Outcome<Self> {
        let memory_bytes_max = number("BENCH_MEMORY_MB", 4096)? << 20;
        let mut local = quorate_harness::Cluster::new_owning(temporary_directory()?, count)
            .with_memory_limit(memory_bytes_max);

        let mut metrics_ports = Vec::new();
        for member in &mut local.members {
            let port = ports::free();
            metrics_ports.push(port);

            server.configure(member);
            configure(member);
            member.flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
        }

        let cluster = Cluster::start_configured(local).await?;
        let leader = cluster.leader().await?;
        let target = Self { cluster, memory_bytes_max, leader, metrics_ports };
        data.load(target.anonymous().channel).await;
        Ok(target)
    }

    /// Restarts the only member with a further flag, once it has values in a file.
    pub(crate) async fn restart_with(&mut self, flag: &str) -> Outcome<()> {
        let has_files = async || {
            let page = Page::of(&self.cluster.members()[0]);
            (0.0 < page.value("quorate_value_files")).then_some(())
        };
        wait_for("a value file", has_files).await;

        self.cluster.kill(0);
        self.cluster.members_mut()[0].flags.push(flag.to_owned());
        self.cluster.start_again(0)?;

        // With users, a put cannot serve as the probe.
        let is_ready = async || self.is_ready().await.ok().filter(|&is_ready| is_ready);
        wait_for("the restart", is_ready).await;
        Ok(())
    }

    async fn is_ready(&self) -> Outcome<bool> {
        let connection = TcpStream::connect(("127.0.0.1", self.client_port())).await?;
        let answer = Request::to("localhost", "GET", "/readyz").send_over(connection).await?;
        Ok(answer.status == 200)
    }

    pub(crate) fn client_port(&self) -> u16 {
        self.cluster.members()[self.leader].client_port
    }

    pub(crate) fn metrics_port(&self) -> u16 {
        self.metrics_ports[self.leader]
    }

    /// Returns a caller without credentials, on a new connection.
    pub(crate) fn anonymous(&self) -> Caller {
        Caller::new(self.cluster.members()[self.leader].channel())
    }

    pub(crate) async fn login(&self, attacker: Attacker) -> Caller {
        attacker.login(&self.anonymous()).await
    }

    /// Returns a sender with the credentials of `caller`, on a new connection.
    pub(crate) fn sender(&self, caller: &Caller) -> Sender {
        Sender::new(&self.cluster.urls[self.leader], Connector::new(None), caller, IDLE_MAX)
    }
}
