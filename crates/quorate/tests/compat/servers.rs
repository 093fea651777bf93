//! Server processes for the tests against etcd and etcdctl.
//!
//! Each server uses free loopback ports and a temporary data directory. Dropping a handle kills
//! only the processes that it started.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_tls::pki::LIFETIME;
use quorate_tls::{Connector, Tls};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::support::pki::Pki;

/// The maximum time until a server is ready.
const START_MAX: Duration = Duration::from_secs(60);

/// The oldest release of etcd and etcdctl that the tests support.
const VERSION_MIN: [u32; 2] = [3, 7];

/// The name of the first member of each cluster.
pub(crate) const FIRST_NAME: &str = "m1";

/// The running servers of one cluster.
pub(crate) struct Servers {
    /// The client URLs.
    pub(crate) urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    /// The credentials of a client, if the servers use TLS.
    tls: Option<Tls>,
    processes: Vec<Process>,
    /// Declared last, so that it is removed after the processes are killed.
    _directory: TempDir,
}

impl Servers {
    /// Starts a quorate cluster and waits until every member is ready. `QUORATE_BINARY` selects
    /// another build, such as an optimized one.
    pub(crate) async fn quorate(count: usize) -> Self {
        Self::quorate_with(count, None).await
    }

    /// Starts a quorate cluster, with mutual TLS if `pki` is set.
    pub(crate) async fn quorate_with(count: usize, pki: Option<&Pki>) -> Self {
        let tls = pki.map(|pki| pki.root.clone());
        let servers = Self::start("quorate", count, tls, |member, cluster| {
            let program = std::env::var_os("QUORATE_BINARY");
            let mut command = Command::new(program.unwrap_or(env!("CARGO_BIN_EXE_quorate").into()));
            command.args(["--log-level", "warn", "serve"]);
            if let Some(pki) = pki {
                pki.directory.add_member(&member.name, &[], LIFETIME).unwrap();
                command.arg("--certs").arg(pki.folder(&member.name));
            }
            member.arguments(&mut command, cluster);
            command
        });
        servers.ready().await
    }

    /// Starts one etcd member and waits until it is ready.
    pub(crate) async fn etcd(program: &Path) -> Self {
        let servers = Self::start("etcd", 1, None, |member, cluster| {
            let mut command = Command::new(program);
            command.args(["--log-level", "error", "--unsafe-no-fsync"]);
            // These settings save processor time with one sequential client.
            command.envs([("GOMAXPROCS", "1"), ("GOGC", "400")]);
            member.arguments(&mut command, cluster);
            command
        });
        servers.ready().await
    }

    /// Starts any release of either server. `prepare` receives the flags that a member shares with
    /// `snapshot restore`, and returns the server's command.
    pub(crate) async fn prepared(count: usize, prepare: impl Fn(&[&str]) -> Command) -> Self {
        let servers = Self::start("server", count, None, |member, cluster| {
            let shared = [
                ["--name", &member.name],
                ["--initial-cluster", cluster],
                ["--data-dir", member.data.to_str().unwrap()],
                ["--initial-advertise-peer-urls", &member.peer_url],
            ];
            let mut command = prepare(shared.as_flattened());
            command.args(shared.as_flattened()).args(["--listen-peer-urls", &member.peer_url]);
            command.args(["--listen-client-urls", &member.client_url]);
            command.args(["--advertise-client-urls", &member.client_url]);
            command.args(["--heartbeat-interval", "100", "--election-timeout", "1000"]);
            command
        });
        servers.ready().await
    }

    fn start(
        what: &str,
        count: usize,
        tls: Option<Tls>,
        command: impl Fn(&Member, &str) -> Command,
    ) -> Self {
        let directory = directory();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = || format!("{scheme}://{}", quorate_ports::free_address());
        let members: Vec<_> = (1..=count)
            .map(|number| Member {
                name: format!("m{number}"),
                client_url: url(),
                peer_url: url(),
                data: directory.path().join(format!("m{number}")),
            })
            .collect();
        let pairs: Vec<_> = members.iter().map(|p| format!("{}={}", p.name, p.peer_url)).collect();
        let processes = members.iter().map(|member| {
            let name = format!("{what}-{}", member.name);
            Process::start(directory.path(), name, command(member, &pairs.join(",")))
        });
        Self {
            tls,
            processes: processes.collect(),
            urls: members.iter().map(|member| member.client_url.clone()).collect(),
            peer_urls: members.into_iter().map(|member| member.peer_url).collect(),
            _directory: directory,
        }
    }

    /// Waits until each member serves a linearizable read.
    async fn ready(mut self) -> Self {
        let begun = Instant::now();
        for (process, url) in self.processes.iter_mut().zip(&self.urls) {
            while let Err(reason) = probe(url, self.tls.clone()).await {
                process.check();
                let log = process.log();
                assert!(
                    begun.elapsed() < START_MAX,
                    "{} is not ready: {reason}\n{log}",
                    process.name
                );
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        self
    }

    pub(crate) fn kill_last(&mut self) {
        self.processes.pop();
    }

    /// Panics with the log of any server that has exited.
    pub(crate) fn check(&mut self) {
        for process in &mut self.processes {
            process.check();
        }
    }
}

/// Connects to a server.
pub(crate) async fn channel(url: &str) -> Result<Channel, tonic::transport::Error> {
    Endpoint::from_shared(url.to_owned()).unwrap().connect().await
}

async fn probe(url: &str, tls: Option<Tls>) -> Result<(), String> {
    let endpoint = Endpoint::from_shared(url.to_owned()).unwrap();
    let mut client = KvClient::new(endpoint.connect_with_connector_lazy(Connector::new(tls)));
    let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
    let answer = tokio::time::timeout(Duration::from_secs(5), client.range(request)).await;
    match answer.map_err(|_| "no answer".to_owned())? {
        // A server with users denies this anonymous read.
        Err(status) if !status.message().ends_with("user name is empty") => Err(status.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// One member's settings.
struct Member {
    name: String,
    client_url: String,
    peer_url: String,
    data: PathBuf,
}

impl Member {
    /// Adds the flags, which are the same for etcd and quorate.
    fn arguments(&self, command: &mut Command, cluster: &str) {
        command.args(["--name", &self.name, "--initial-cluster", cluster]);
        // Long timeouts prevent spurious elections on a machine with few cores.
        command.args(["--heartbeat-interval", "200", "--election-timeout", "2000"]);
        command.args(["--watch-progress-notify-interval", "200ms"]);
        command.arg("--data-dir").arg(&self.data);
        command.args(["--listen-client-urls", &self.client_url]);
        command.args(["--advertise-client-urls", &self.client_url]);
        command.args(["--listen-peer-urls", &self.peer_url]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url]);
    }
}

/// A process that is killed on drop.
struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    fn start(directory: &Path, name: String, mut command: Command) -> Self {
        let log = directory.join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        without_settings(&mut command);
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap_or_else(|error| panic!("{name}: {error}"));
        Self { name, child, log }
    }

    fn check(&mut self) {
        if let Some(status) = self.child.try_wait().unwrap() {
            panic!("{} has ended, {status}:\n{}", self.name, self.log());
        }
    }

    /// Returns the tail of the log output.
    fn log(&self) -> String {
        let text = fs::read(&self.log).unwrap_or_default();
        let tail = &text[text.len().saturating_sub(4000)..];
        String::from_utf8_lossy(tail).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("log of {}:\n{}", self.name, self.log());
        }
        // Both calls fail only if the process has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Removes inherited etcd and quorate variables from the environment of a command.
pub(crate) fn without_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["ETCD", "QUORATE_"].iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

pub(crate) fn find_etcd() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCD", "etcd", "--version")
}

pub(crate) fn find_etcdctl() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCDCTL", "etcdctl", "version")
}

pub(crate) fn find_etcdutl() -> Option<PathBuf> {
    find_recent("QUORATE_TEST_ETCDUTL", "etcdutl", "version")
}

/// Finds one of etcd's programs. If it is missing or too old, prints the reason and the fix.
fn find_recent(variable: &str, name: &str, version_argument: &str) -> Option<PathBuf> {
    let mut problem = format!("{name} is not installed");
    if let Some(program) = find(variable, name) {
        let output = Command::new(&program).arg(version_argument).output().unwrap();
        // The output begins like "etcd Version: 3.7.5".
        let text = String::from_utf8_lossy(&output.stdout);
        let version = text.split_whitespace().nth(2).unwrap_or("unknown");
        if version.split('.').map_while(|part| part.parse::<u32>().ok()).ge(VERSION_MIN) {
            return Some(program);
        }
        problem = format!("{} has version {version}", program.display());
    }
    let [major, minor] = VERSION_MIN;
    print_line(&format!(
        "SKIPPED: this test needs {name} {major}.{minor} or later, but {problem}. To build it:\n  \
         compat/run build && export {variable}=$PWD/target/etcd/{name}"
    ));
    None
}

/// Returns the program in `variable`, or else the program `name` on the path.
pub(crate) fn find(variable: &str, name: &str) -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "{variable} is {}, which is not a file", path.display());
        return Some(path);
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|program| program.is_file())
}

/// Prints a line that the test harness does not capture.
pub(crate) fn print_line(text: &str) {
    writeln!(io::stderr().lock(), "{text}").unwrap();
}

/// Creates a temporary directory, in memory if possible. These tests do not need durability.
fn directory() -> TempDir {
    let memory = Path::new("/dev/shm");
    let folder = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    tempfile::Builder::new().prefix("quorate-test-").tempdir_in(folder).unwrap()
}
