//! A cluster of `quorate serve` processes on this machine, each of which can be killed, paused and
//! started again.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::message::StatusResponse;
use quorate_client::{Client, Endpoint, Error, Options};
use quorate_tls::{Connector, Tls, TlsConfig};
use rustix::process::Signal;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::pki::Pki;
use super::process::{PROGRAM, Process, WAIT_MAX, quorate};

/// The log message of a member that is ready.
pub(crate) const READY: &str = "ready to serve client requests";

/// Timers fast enough for a test, slow enough for a busy machine.
pub(crate) const HEARTBEAT_MS: u64 = 30;
/// See [`HEARTBEAT_MS`].
pub(crate) const ELECTION_MS: u64 = 300;

/// The members of one cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    _directory: Option<TempDir>,
}

/// The settings of a member, and its process while it runs.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) client_port: u16,
    /// The advertised peer port.
    pub(crate) peer_port: u16,
    /// The peer port to listen on. It equals `peer_port` unless a test changes it.
    pub(crate) peer_listener_port: u16,
    pub(crate) data_dir: PathBuf,
    pub(crate) initial_cluster: String,
    pub(crate) token: String,
    pub(crate) process: Option<Process>,
    /// A command prefix, such as a tracer.
    pub(crate) wrapper: Vec<String>,
    /// Additional flags.
    pub(crate) flags: Vec<String>,
    /// The certificates, if both ports use mutual TLS.
    pub(crate) pki: Option<Arc<Pki>>,
}

impl Cluster {
    /// Configures members in a temporary directory, without starting them.
    pub(crate) fn new(count: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let members = Self::new_in(directory.path(), count).members;
        Self { members, _directory: Some(directory) }
    }

    /// Configures members in `directory`, without starting them.
    pub(crate) fn new_in(directory: &Path, count: usize) -> Self {
        let ports: Vec<_> =
            (0..count).map(|_| (quorate_ports::free(), quorate_ports::free())).collect();
        let name = |index: usize| format!("n{}", index + 1);
        let pairs: Vec<_> = (ports.iter().enumerate())
            .map(|(index, (_, peer))| format!("{}=http://127.0.0.1:{peer}", name(index)))
            .collect();
        let member = |(index, &(client_port, peer_port))| Member {
            name: name(index),
            client_port,
            peer_port,
            peer_listener_port: peer_port,
            data_dir: directory.join(name(index)),
            initial_cluster: pairs.join(","),
            token: "fault-tests".into(),
            process: None,
            wrapper: Vec::new(),
            flags: Vec::new(),
            pki: None,
        };
        let members = ports.iter().enumerate().map(member).collect();
        Self { members, _directory: None }
    }

    /// Configures members with mutual TLS, without starting them. Their clients act as `root`.
    pub(crate) fn new_tls(count: usize) -> Self {
        let (mut cluster, pki) = (Self::new(count), Arc::new(Pki::new(count)));
        for member in &mut cluster.members {
            member.initial_cluster = member.initial_cluster.replace("http://", "https://");
            member.pki = Some(pki.clone());
        }
        cluster
    }

    /// Starts a cluster with mutual TLS and waits until it is ready.
    pub(crate) fn start_tls(count: usize) -> Self {
        let mut cluster = Self::new_tls(count);
        cluster.start_all();
        cluster
    }

    pub(crate) fn pki(&self) -> Arc<Pki> {
        self.members[0].pki.clone().expect("the cluster uses TLS")
    }

    /// Starts a cluster and waits until it is ready.
    pub(crate) fn start(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster with a long election timeout, so that a test can observe it without a
    /// leader.
    pub(crate) fn start_slow(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.start_all_slow();
        cluster
    }

    /// Starts all members with a long election timeout, and waits until they are ready.
    pub(crate) fn start_all_slow(&mut self) {
        self.members.iter_mut().for_each(Member::start_slow);
        self.members.iter().for_each(Member::wait_until_ready);
    }

    /// Starts all members and waits until they are ready.
    pub(crate) fn start_all(&mut self) {
        for member in &mut self.members {
            member.start();
        }
        for member in &self.members {
            member.wait_until_ready();
        }
    }

    /// Returns one single-endpoint client per member.
    pub(crate) fn clients(&self, timeout: Duration) -> Vec<Client> {
        self.members.iter().map(|member| member.client(timeout)).collect()
    }

    /// Waits until the running members agree that one of them is the leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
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

impl Member {
    fn url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.pki.is_some() { "https" } else { "http" })
    }

    pub(crate) fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    pub(crate) fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        self.client_url().parse().unwrap()
    }

    /// Returns the command that starts the member.
    pub(crate) fn command(&self) -> Command {
        let data_dir = self.data_dir.display().to_string();
        let (client, peer) = (self.client_url(), self.peer_url());
        let listener = self.url(self.peer_listener_port);
        let (heartbeat, election) = (HEARTBEAT_MS.to_string(), ELECTION_MS.to_string());
        let serve = [
            "serve",
            "--name",
            &self.name,
            "--data-dir",
            &data_dir,
            "--listen-client-urls",
            &client,
            "--listen-peer-urls",
            &listener,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &self.initial_cluster,
            "--initial-cluster-token",
            &self.token,
            "--heartbeat-interval",
            &heartbeat,
            "--election-timeout",
            &election,
        ];
        let mut command = quorate(&serve);
        if let Some((tracer, options)) = self.wrapper.split_first() {
            let mut traced = Command::new(tracer);
            traced.args(options).arg(PROGRAM).args(serve).env("NO_COLOR", "1");
            command = traced;
        }
        if let Some(pki) = &self.pki {
            command.arg("--certs").arg(pki.folder(&self.name));
        }
        command.args(&self.flags);
        command
    }

    /// Starts the member without waiting until it is ready.
    pub(crate) fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        self.process = Some(Process::spawn(&mut self.command()));
    }

    /// Starts the member with a long election timeout, within which even busy peers call it.
    pub(crate) fn start_slow(&mut self) {
        let (usual, command) = (ELECTION_MS.to_string(), self.command());
        let slow = command.get_args().map(|it| if *it == *usual { "2000".as_ref() } else { it });
        self.process = Some(Process::spawn(quorate(&[]).args(slow)));
    }

    pub(crate) fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member runs")
    }

    pub(crate) fn wait_until_ready(&self) {
        self.process.as_ref().expect("the member runs").stderr.wait_for(READY);
    }

    /// Kills the member with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.take().expect("the member runs").kill();
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.process().signal(Signal::TERM);
        self.ended()
    }

    /// Waits until the process exits.
    pub(crate) fn ended(&mut self) -> ExitStatus {
        self.process.take().expect("the member runs").wait(WAIT_MAX)
    }

    /// Returns a client that connects only to this member.
    pub(crate) fn client(&self, timeout: Duration) -> Client {
        let mut options = Options::new().connect_timeout(timeout).request_timeout(timeout);
        if let Some(pki) = &self.pki {
            options = options.tls(pki.root.clone());
        }
        Client::connect([self.client_url()], options).unwrap()
    }

    /// Returns a gRPC channel to this member, for calls without retries.
    pub(crate) fn channel(&self) -> Channel {
        self.channel_over(self.pki.as_ref().map(|pki| pki.root.clone()))
    }

    /// Returns a gRPC channel with other TLS settings than those of `root`.
    pub(crate) fn channel_with(&self, config: TlsConfig) -> Channel {
        self.channel_over(Some(Tls::load(config).unwrap()))
    }

    fn channel_over(&self, tls: Option<Tls>) -> Channel {
        let endpoint = Channel::from_shared(self.client_url()).unwrap();
        endpoint.connect_with_connector_lazy(Connector::new(tls))
    }

    /// Waits until the member is a voter and no membership change is in progress. This includes
    /// regaining the vote after the loss of the data directory.
    pub(crate) async fn votes(&self) {
        let client = self.client(WAIT_MAX);
        let voting = async {
            loop {
                if let Ok(status) = self.status().await
                    && !status.is_learner
                    && let Some(header) = status.header
                    // This no-op update is rejected while another change is in progress.
                    && client.member_update(header.member_id, &[self.peer_url()]).await.is_ok()
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, voting).await.expect("it gets its vote");
    }

    pub(crate) async fn status(&self) -> Result<StatusResponse, Error> {
        self.client(Duration::from_secs(1)).status(&self.endpoint()).await
    }
}
