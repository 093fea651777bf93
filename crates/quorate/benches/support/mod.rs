//! Shared benchmark code: a local three-member cluster of quorate or etcd.
#![allow(
    clippy::allow_attributes,
    reason = "`expect(dead_code)` would fail in a benchmark that uses everything"
)]
#![allow(dead_code, reason = "each benchmark uses a different subset")]

pub(crate) mod load;

use std::error::Error;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{PutRequest, StatusRequest};
use tonic::transport::{Channel, Endpoint};

pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) const VALUE_BYTES: usize = 256;
/// Clock ticks per second in /proc, on every Linux target that Rust supports.
const TICKS: f64 = 100.0;
/// The maximum time until a cluster serves requests.
const START_MAX: Duration = Duration::from_secs(180);
/// The pause between two readiness probes.
const PROBE_PAUSE: Duration = Duration::from_millis(2);

pub(crate) fn print_line(line: &str) -> Outcome<()> {
    Ok(writeln!(std::io::stdout().lock(), "{line}")?)
}

/// Reads a number from an environment variable.
pub(crate) fn number(name: &str, default: u64) -> Outcome<u64> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse::<u64>())?)
}

/// Returns the servers to measure, with quorate last.
pub(crate) fn servers() -> Outcome<Vec<Server>> {
    let mut servers = vec![Server::Quorate];
    match std::env::var_os("QUORATE_TEST_ETCD") {
        Some(path) => servers.insert(0, Server::Etcd(path.into())),
        None => print_line("QUORATE_TEST_ETCD is not set: measuring only quorate")?,
    }
    Ok(servers)
}

pub(crate) enum Server {
    Quorate,
    Etcd(PathBuf),
}

impl Server {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Etcd(_) => "etcd",
        }
    }

    fn command(&self) -> Command {
        match self {
            Self::Quorate => {
                let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
                command.arg("serve");
                command
            }
            Self::Etcd(path) => Command::new(path),
        }
    }
}

/// Three local members, which are killed on drop.
pub(crate) struct Cluster {
    commands: Vec<Command>,
    pub(crate) members: Vec<Child>,
    pub(crate) urls: Vec<String>,
    data: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            kill(member);
        }
    }
}

/// Kills a process. Errors are ignored, because it may already have exited.
fn kill(member: &mut Child) {
    drop(member.kill());
    drop(member.wait());
}

impl Cluster {
    /// Starts a cluster and waits until it serves requests. `flags` apply only to quorate.
    pub(crate) async fn start(server: &Server, flags: &[&str]) -> Outcome<Self> {
        let data = tempfile::tempdir_in(Path::new(env!("CARGO_TARGET_TMPDIR")))?;
        let ports: Vec<_> = (0..6).map(|_| quorate_ports::free()).collect();
        let (client, peer) = ports.split_at(3);
        let url = |port: &u16| format!("http://127.0.0.1:{port}");
        let pairs: Vec<_> =
            peer.iter().enumerate().map(|(i, port)| format!("n{i}={}", url(port))).collect();
        let mut commands = Vec::new();
        for i in 0..3 {
            let (client, peer) = (url(&client[i]), url(&peer[i]));
            let mut command = server.command();
            command
                .args(["--name", &format!("n{i}"), "--log-level", "error"])
                .arg("--data-dir")
                .arg(data.path().join(format!("n{i}")))
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &pairs.join(",")])
                .stdout(Stdio::null());
            match server {
                Server::Quorate => drop(command.args(flags)),
                Server::Etcd(_) => drop(command.args(["--quota-backend-bytes", "8589934592"])),
            }
            commands.push(command);
        }
        let urls = client.iter().map(url).collect();
        let mut cluster = Self { commands, members: Vec::new(), urls, data };
        cluster.spawn()?;
        cluster.wait_for_put(&[0]).await?;
        Ok(cluster)
    }

    fn spawn(&mut self) -> Outcome<()> {
        self.members =
            self.commands.iter_mut().map(Command::spawn).collect::<std::io::Result<_>>()?;
        Ok(())
    }

    pub(crate) fn kill(&mut self, member: usize) {
        kill(&mut self.members[member]);
    }

    /// Restarts a killed member.
    pub(crate) fn start_again(&mut self, member: usize) -> Outcome<()> {
        self.members[member] = self.commands[member].spawn()?;
        Ok(())
    }

    /// Kills and restarts all members. Returns the time from the start until a put succeeds.
    pub(crate) async fn restart(&mut self) -> Outcome<Duration> {
        for member in &mut self.members {
            kill(member);
        }
        let begun = Instant::now();
        self.spawn()?;
        self.wait_for_put(&[0, 1, 2]).await?;
        Ok(begun.elapsed())
    }

    /// Waits until a put succeeds through one of these members.
    pub(crate) async fn wait_for_put(&self, through: &[usize]) -> Outcome<()> {
        let mut clients = Vec::new();
        for member in through {
            clients.push(KvClient::new(self.lazy(*member)?));
        }
        let give_up = Instant::now() + START_MAX;
        loop {
            for client in &mut clients {
                let mut request = tonic::Request::new(put(0));
                request.set_timeout(PROBE_MAX);
                match client.put(request).await {
                    Ok(_) => return Ok(()),
                    Err(error) if give_up < Instant::now() => return Err(error.into()),
                    Err(_) => {}
                }
            }
            tokio::time::sleep(PROBE_PAUSE).await;
        }
    }

    /// Returns a channel to a member that connects and reconnects on demand.
    pub(crate) fn lazy(&self, member: usize) -> Outcome<Channel> {
        let endpoint = Endpoint::from_shared(self.urls[member].clone())?.tcp_nodelay(true);
        Ok(endpoint.connect_timeout(PROBE_MAX).connect_lazy())
    }

    /// Returns the index of the leader.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        for (at, url) in self.urls.iter().enumerate() {
            let channel = Endpoint::from_shared(url.clone())?.connect().await?;
            let mut client = MaintenanceClient::new(channel);
            let status = client.status(StatusRequest {}).await?.into_inner();
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(at);
            }
        }
        Err("no member leads".into())
    }

    /// Returns the total CPU time of all members.
    pub(crate) fn cpu_seconds(&self) -> Outcome<f64> {
        let mut ticks = 0;
        for member in &self.members {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", member.id()))?;
            // Skip the process name, which is in parentheses and may contain any character.
            let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            for field in fields.skip(11).take(2) {
                ticks += field.parse::<u64>()?;
            }
        }
        Ok(ticks as f64 / TICKS)
    }

    /// Returns the largest resident set size of any member, in bytes.
    pub(crate) fn memory(&self) -> Outcome<u64> {
        let mut most = 0;
        for member in &self.members {
            let status = std::fs::read_to_string(format!("/proc/{}/status", member.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            let kib = line.and_then(|line| line.split_whitespace().next()).ok_or("no VmRSS")?;
            most = most.max(kib.parse::<u64>()? * 1024);
        }
        Ok(most)
    }

    /// Returns the disk usage of the first member's data directory, in bytes.
    pub(crate) fn disk(&self) -> Outcome<u64> {
        occupied(&self.data.path().join("n0"))
    }
}

/// Returns the allocated bytes of all files below a directory.
fn occupied(path: &Path) -> Outcome<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += match metadata.is_dir() {
            true => occupied(&entry.path())?,
            false => metadata.blocks() * 512,
        };
    }
    Ok(bytes)
}

/// The timeout of one probe. A member that is not ready must not delay the next probe.
const PROBE_MAX: Duration = Duration::from_millis(250);

pub(crate) fn put(key: u64) -> PutRequest {
    let value = vec![b'v'; VALUE_BYTES].into();
    PutRequest { key: key_bytes(key).into(), value, ..Default::default() }
}

pub(crate) fn key_bytes(key: u64) -> String {
    format!("k{key:015}")
}
