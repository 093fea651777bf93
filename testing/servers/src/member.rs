//! One server inside the test, and the ways to reach it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::data_dir::files;
use quorate_backup::initial_cluster::InitialMember;
use quorate_client::message::StatusResponse;
use quorate_client::{Client, Endpoint, Error, Options, SnapshotFormat};
use quorate_config::{Configuration, Environment, Invocation};
use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::clients::metrics::Page;
use quorate_harness::ports;
use quorate_harness::process::WAIT_MAX;
use quorate_log::MemDisk;
use quorate_net::{Address, Connector};
use quorate_node::Halted;
use quorate_node::internal::testing::{MemoryHost, Network};
use quorate_server::{Host, Memory, Server, ServerConfig, ServerError, Volume};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::TOKEN;

/// The settings of a member, and its server while it runs. Changes apply at the next start.
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The id that clients see.
    pub id: u64,
    /// The flags of `quorate serve`. A later flag overrides an earlier one.
    pub flags: Vec<String>,
    /// The memory limit in bytes.
    pub memory_limit: u64,
    /// The volume of the data directory. The disk in memory does not enforce it.
    pub volume: Volume,
    /// The limit on file descriptors, from which the limit on connections follows.
    pub descriptors: usize,
    /// The path of the socket for clients.
    pub socket: PathBuf,
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// The disk and the peer network.
    pub platform: MemoryHost,
    /// The change of the configuration for settings whose flags need the program or real files.
    pub configure: fn(&mut ServerConfig),
    host: Option<Host>,
    server: Option<Server>,
}

impl Member {
    pub(crate) fn new(
        founder: &InitialMember,
        initial_cluster: &str,
        directory: &Path,
        network: &Network,
    ) -> Self {
        let data_dir = directory.join(&founder.name);
        let socket = data_dir.with_extension("socket");
        let flags = vec![
            format!("--name={}", founder.name),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-client-urls=unix://{}", socket.display()),
            format!("--listen-peer-urls={}", founder.peer_urls[0]),
            format!("--initial-cluster={initial_cluster}"),
            format!("--initial-cluster-token={TOKEN}"),
            "--bcrypt-cost=4".to_owned(),
        ];

        Self {
            name: founder.name.clone(),
            id: founder.id,
            flags,
            memory_limit: 8 << 30,
            volume: Volume::UNLIMITED,
            descriptors: 20_000,
            socket,
            data_dir,
            platform: MemoryHost { network: network.clone(), root: network.disk_of(founder.id) },
            configure: |_| {},
            host: None,
            server: None,
        }
    }

    /// Adds a TCP listener for the next start, and returns its port. Send only small requests.
    pub fn listen_on_loopback(&mut self) -> u16 {
        let port = ports::free();
        let urls = format!("{},http://127.0.0.1:{port}", self.client_url());
        self.flags.push(format!("--listen-client-urls={urls}"));
        port
    }

    /// Starts the member from its disk, without waiting until it is ready.
    pub async fn start(&mut self) {
        self.try_start().await.unwrap();
    }

    /// Starts the member from its disk, and returns the error of a refused start.
    pub async fn try_start(&mut self) -> Result<(), ServerError> {
        let memory = Memory::new(self.memory_limit).expect("the limit is at least 128 MiB");
        let host = Host::in_memory(self.platform.clone(), memory, self.descriptors);

        self.host = Some(host.clone());
        self.resize();
        self.start_on(host).await
    }

    /// Returns the directory of the log and the checkpoints.
    pub fn disk(&self) -> MemDisk {
        self.platform.open_dir(&files(&self.data_dir)).unwrap()
    }

    /// Applies the memory limit and the volume while the member runs.
    pub fn resize(&self) {
        let memory = Memory::new(self.memory_limit).expect("the limit is at least 128 MiB");
        self.host.as_ref().expect("the member has started").resize(memory, self.volume);
    }

    /// Changes the resident memory that the running member measures.
    pub fn set_resident_bytes(&self, bytes: u64) {
        self.host.as_ref().expect("the member has started").set_resident_bytes(bytes);
    }

    /// Returns the names and the sizes of the complete checkpoint files that begin with `prefix`.
    pub fn checkpoint_files(&self, prefix: &str) -> Vec<(String, u64)> {
        let mut files = self.disk().files();
        files.retain(|(name, _)| name.starts_with(prefix) && name.ends_with(".snap"));
        files
    }

    /// Returns the names and the sizes of the member's value files, oldest revisions first.
    pub fn value_files(&self) -> Vec<(String, u64)> {
        let mut files = self.checkpoint_files("values-");

        // The last part of a name is the file's last revision.
        files.sort_by(|(one, _), (other, _)| one.rsplit('-').cmp(other.rsplit('-')));
        files
    }

    /// Limits the further growth of the member's files, in bytes.
    pub fn limit_space(&self, bytes: Option<u64>) {
        self.platform.root.limit_space(bytes);
    }

    /// Flips a bit in a file of the member.
    pub fn rot(&self, name: &str, offset: u64) {
        assert!(self.disk().rot(name, offset, 1));
    }

    /// Starts the member on a given host. A real one needs the real clock.
    pub async fn start_on(&mut self, host: Host) -> Result<(), ServerError> {
        assert!(!self.is_running(), "{} runs already", self.name);
        self.server = Some(Server::start(self.config(), host).await?);
        Ok(())
    }

    /// Reads the flags as `quorate serve` does, and binds the sockets for clients.
    pub fn config(&self) -> ServerConfig {
        let mut arguments: Vec<OsString> = vec!["quorate".into(), "serve".into()];
        arguments.extend(self.flags.iter().map(OsString::from));
        let Invocation::Member(line) = Invocation::of(arguments).unwrap() else {
            panic!("a flag is unknown: {:?}", self.flags);
        };

        // The variables in the environment of the test must not configure its members.
        let environment = Environment::new();
        let mut plan = Configuration::read(line, &environment).unwrap().plan().unwrap();
        plan.peer_urls.clear();
        plan.bind().unwrap();

        let mut config = plan.load().unwrap();
        (self.configure)(&mut config);
        config
    }

    /// Waits until the member has caught up and serves.
    pub async fn wait_until_ready(&self) {
        let is_ready = timeout(WAIT_MAX, self.server().ready()).await;
        assert_eq!(is_ready, Ok(true), "{} is not ready", self.name);
    }

    /// Stops the member at once, without a transfer of its leadership. Its active calls fail.
    pub async fn stop(&mut self) {
        assert_eq!(self.halt().await, Some(Halted::Requested));
    }

    /// Stops the member if it has started, and returns the reason, which may be an earlier one.
    pub async fn halt(&mut self) -> Option<Halted> {
        Some(self.server.take()?.stop().await)
    }

    /// Stops the member, and gives it an empty disk.
    pub async fn lose_disk(&mut self) {
        self.halt().await;
        self.platform.root = MemDisk::unrecorded();
    }

    /// Returns the server of a running member.
    pub fn server(&self) -> &Server {
        self.server.as_ref().expect("the member runs")
    }

    /// Returns true if the member has started and was not stopped.
    pub fn is_running(&self) -> bool {
        self.server.is_some()
    }

    /// Returns true if the member is the leader, and a majority confirms that.
    pub(crate) async fn is_confirmed_leader(&self) -> bool {
        let Some(server) = self.server.as_ref().filter(|server| server.is_leader()) else {
            return false;
        };
        let is_ready = timeout(Duration::from_millis(100), server.ready()).await;
        is_ready == Ok(true) && server.is_leader()
    }

    /// Returns the URL for clients.
    pub fn client_url(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Returns the URL for clients as an endpoint.
    pub fn endpoint(&self) -> Endpoint {
        self.client_url().parse().unwrap()
    }

    /// Returns a client that connects only to this member.
    pub fn client(&self, timeout: Duration) -> Client {
        let options = Options::new().connect_timeout(timeout).request_timeout(timeout);
        Client::connect([self.client_url()], options).unwrap()
    }

    /// Returns a gRPC channel with its own connection, for calls without retries.
    pub fn channel(&self) -> Channel {
        Channel::from_static("http://localhost").connect_with_connector_lazy(self.connector())
    }

    /// Returns a connector that reaches this member, whatever the URL.
    pub fn connector(&self) -> Connector {
        Connector::new(None).at(Address::Unix(self.socket.to_str().unwrap()))
    }

    /// Opens a connection for raw bytes.
    pub async fn connect(&self) -> UnixStream {
        UnixStream::connect(&self.socket).await.unwrap()
    }

    /// Sends an HTTP/1 request on a new connection, and returns the response.
    pub async fn send(&self, request: &Request) -> Answer {
        let answer = request.send_over(self.connect().await).await;
        answer.unwrap_or_else(|error| panic!("{} sent no response: {error}", self.name))
    }

    /// Sends etcd's `Status` request.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.client(Duration::from_secs(1)).status(&self.endpoint()).await
    }

    /// Downloads a backup, and returns its bytes.
    pub async fn backup(&self, format: SnapshotFormat) -> Vec<u8> {
        let client = self.client(WAIT_MAX);
        let mut download = client.snapshot(&self.endpoint(), format).await.unwrap();

        let mut file = Vec::new();
        while let Some(chunk) = download.next().await.unwrap() {
            file.extend_from_slice(&chunk.blob);
        }
        file
    }

    /// Returns the page `/metrics`.
    pub async fn metrics(&self) -> Page {
        let answer = self.send(&Request::new("GET", "/metrics")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        Page::parse(&answer.body)
    }

    /// Polls the metrics until a condition holds.
    pub async fn metrics_where(&self, what: &str, holds: impl Fn(&Page) -> bool) -> Page {
        quorate_harness::wait_for(what, async || Some(self.metrics().await).filter(&holds)).await
    }
}
