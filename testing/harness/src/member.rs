//! One member, which can be killed, paused and started again.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_client::message::StatusResponse;
use quorate_client::{Client, Endpoint, Error, Options};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_tls::{Tls, TlsConfig};
use rustix::process::Signal;
use tonic::transport::Channel;

use crate::pki::Pki;
use crate::ports;
use crate::process::{Process, WAIT_MAX, without_settings};
use crate::programs::program;

/// The log message of a member that is ready.
pub const READY: &str = "ready to serve client requests";

/// The timeout of one read that tests whether a member serves.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The program that a member runs.
#[derive(Clone, Debug)]
pub enum Server {
    /// A build of quorate.
    Quorate(PathBuf),
    /// A build of etcd.
    Etcd(PathBuf),
}

/// The timers of a member.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The election timeout.
    pub election_ms: u64,
}

impl Timing {
    /// Timers with which a busy machine causes no election. The first election, and the one after a
    /// kill, need only about a heartbeat interval.
    pub const USUAL: Self = Self { heartbeat_ms: 100, election_ms: 1000 };
    /// Timers for a test that waits for election timeouts, and tolerates further elections.
    pub const FAST: Self = Self { heartbeat_ms: 50, election_ms: 300 };
    /// An election timeout within which even busy peers call a member.
    pub const SLOW: Self = Self { election_ms: 2000, ..Self::USUAL };
}

/// The settings of a member, and its process while it runs.
#[derive(Debug)]
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The program.
    pub server: Server,
    /// The timers, or `None` for the defaults of the server.
    pub timing: Option<Timing>,
    /// The client port.
    pub client_port: u16,
    /// The advertised peer port.
    pub peer_port: u16,
    /// The peer port to listen on. It equals `peer_port` unless a test changes it.
    pub peer_listener_port: u16,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The value of `--initial-cluster`. If it is empty, the flag is omitted.
    pub initial_cluster: String,
    /// The value of `--initial-cluster-token`.
    pub token: String,
    /// The process, while it is expected to run.
    pub process: Option<Process>,
    /// A command prefix, such as a tracer.
    pub wrapper: Vec<String>,
    /// Additional flags.
    pub flags: Vec<String>,
    /// The certificates, if both ports use mutual TLS.
    pub pki: Option<Arc<Pki>>,
}

impl Member {
    /// Configures a member of the program under test, with its data directory in `directory`. The
    /// caller sets [`Self::initial_cluster`].
    pub fn new(name: &str, directory: &Path) -> Self {
        let client_port = ports::free();
        let peer_port = ports::free();
        Self {
            name: name.to_owned(),
            server: Server::Quorate(program().into()),
            timing: Some(Timing::USUAL),
            client_port,
            peer_port,
            peer_listener_port: peer_port,
            data_dir: directory.join(name),
            initial_cluster: String::new(),
            token: "fault-tests".into(),
            process: None,
            wrapper: Vec::new(),
            flags: Vec::new(),
            pki: None,
        }
    }

    fn url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.pki.is_some() { "https" } else { "http" })
    }

    /// Returns the directory with the log and the checkpoints.
    pub fn files(&self) -> PathBuf {
        self.data_dir.join("member/snap/db")
    }

    /// Returns the URL for clients.
    pub fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    /// Returns the advertised URL for peers.
    pub fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    /// Returns the URL for clients as an endpoint.
    pub fn endpoint(&self) -> Endpoint {
        self.client_url().parse().unwrap()
    }

    /// Returns the command that starts the member.
    pub fn command(&self) -> Command {
        let (Server::Quorate(program) | Server::Etcd(program)) = &self.server;
        let mut command = match self.wrapper.split_first() {
            Some((wrapper, options)) => {
                let mut command = Command::new(wrapper);
                command.args(options).arg(program);
                command
            }
            None => Command::new(program),
        };
        match self.server {
            Server::Quorate(_) => command.arg("serve"),
            Server::Etcd(_) => command.args(["--advertise-client-urls", &self.client_url()]),
        };
        without_settings(&mut command).args(self.arguments()).stdin(Stdio::null());
        command
    }

    /// Returns the flags that the member shares with `snapshot restore`, for etcd as for quorate.
    pub fn identity(&self) -> Vec<String> {
        let data_dir = self.data_dir.display().to_string();
        let peer_url = self.peer_url();
        let pairs = [
            ["--name", &self.name],
            ["--data-dir", &data_dir],
            ["--initial-advertise-peer-urls", &peer_url],
            ["--initial-cluster", &self.initial_cluster],
            ["--initial-cluster-token", &self.token],
        ];
        let given = pairs.into_iter().filter(|[_, value]| !value.is_empty());
        given.flatten().map(str::to_owned).collect()
    }

    /// Returns all flags of the member.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = self.identity();
        let mut add = |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
        add("--listen-client-urls", self.client_url());
        add("--listen-peer-urls", self.url(self.peer_listener_port));
        if let Some(Timing { heartbeat_ms, election_ms }) = self.timing {
            add("--heartbeat-interval", heartbeat_ms.to_string());
            add("--election-timeout", election_ms.to_string());
        }
        match (self.pki.as_ref().map(|pki| pki.folder(&self.name)), &self.server) {
            (Some(folder), Server::Quorate(_)) => add("--certs", folder.display().to_string()),
            (Some(folder), Server::Etcd(_)) => {
                let path = |name: String| folder.join(name).display().to_string();
                for (prefix, stem) in [("", "server"), ("peer-", "peer")] {
                    add(&format!("--{prefix}cert-file"), path(format!("{stem}.crt")));
                    add(&format!("--{prefix}key-file"), path(format!("{stem}.key")));
                    add(&format!("--{prefix}trusted-ca-file"), path(format!("{prefix}ca.crt")));
                }
            }
            (None, _) => {}
        }
        arguments.extend_from_slice(&self.flags);
        arguments
    }

    /// Starts the member without waiting until it is ready.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        self.process = Some(Process::spawn(&mut self.command()));
    }

    /// Starts the member with [`Timing::SLOW`]. Later starts use its own timers again.
    pub fn start_slow(&mut self) {
        let usual = self.timing.replace(Timing::SLOW);
        self.process = Some(Process::spawn(&mut self.command()));
        self.timing = usual;
    }

    /// Returns the process of a running member.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member runs")
    }

    /// Waits until the member logs [`READY`].
    pub fn wait_until_ready(&self) {
        self.process.as_ref().expect("the member runs").stderr.wait_for(READY);
    }

    /// Waits until the member serves a linearizable read. This works at any log level.
    pub async fn wait_until_serving(&mut self) {
        let begun = Instant::now();
        while let Err(reason) = self.probe().await {
            self.assert_running();
            assert!(begun.elapsed() < WAIT_MAX, "{} does not serve: {reason}", self.name);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn probe(&self) -> Result<(), String> {
        let mut client = KvClient::new(self.channel());
        let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
        let answer = tokio::time::timeout(PROBE_TIMEOUT, client.range(request)).await;
        match answer.map_err(|_| "no answer".to_owned())? {
            // A server with users denies this anonymous read.
            Err(status) if !status.message().ends_with("user name is empty") => {
                Err(status.to_string())
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Panics if the process has exited.
    pub fn assert_running(&mut self) {
        if let Some(status) = self.process().has_ended() {
            panic!("{} has ended with {status}", self.name);
        }
    }

    /// Kills the member with SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("the member runs").kill();
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.process().signal(Signal::TERM);
        self.ended()
    }

    /// Waits until the process exits.
    pub fn ended(&mut self) -> ExitStatus {
        self.process.take().expect("the member runs").wait(WAIT_MAX)
    }

    /// Returns a client that connects only to this member.
    pub fn client(&self, timeout: Duration) -> Client {
        let mut options = Options::new().connect_timeout(timeout).request_timeout(timeout);
        if let Some(pki) = &self.pki {
            options = options.tls(pki.root.clone());
        }
        Client::connect([self.client_url()], options).unwrap()
    }

    /// Returns a gRPC channel to this member, for calls without retries.
    pub fn channel(&self) -> Channel {
        self.channel_over(self.pki.as_ref().map(|pki| pki.root.clone()))
    }

    /// Returns a gRPC channel with other TLS settings than those of `root`.
    pub fn channel_with(&self, config: TlsConfig) -> Channel {
        self.channel_over(Some(Tls::load(config).unwrap()))
    }

    fn channel_over(&self, tls: Option<Tls>) -> Channel {
        let endpoint = Channel::from_shared(self.client_url()).unwrap();
        endpoint.connect_with_connector_lazy(Connector::new(tls))
    }

    /// Waits until the member is a voter and no membership change is in progress. This includes
    /// regaining the vote after the loss of the data directory.
    pub async fn votes(&self) {
        let client = self.client(WAIT_MAX);
        let voting = async {
            loop {
                if let Ok(status) = self.status().await
                    && !status.is_learner
                    && let Some(header) = status.header
                    // This no-op update waits while another change is in progress.
                    && client.member_update(header.member_id, &[self.peer_url()]).await.is_ok()
                    // An empty member learns only from the log that it has lost its vote.
                    && self.status().await.is_ok_and(|status| !status.is_learner)
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, voting).await.expect("it gets its vote");
    }

    /// Returns the member's status.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.client(Duration::from_secs(1)).status(&self.endpoint()).await
    }
}
