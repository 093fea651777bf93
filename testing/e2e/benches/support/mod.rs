//! Shared benchmark code: a local cluster of quorate or etcd.
#![allow(
    clippy::allow_attributes,
    reason = "`expect(dead_code)` would fail in a benchmark that uses everything"
)]
#![allow(dead_code, reason = "each benchmark uses a different subset")]

pub(crate) mod control_plane;
pub(crate) mod failover;
pub(crate) mod fill;
pub(crate) mod jobs;
pub(crate) mod leases;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod paced;
pub(crate) mod statistics;
pub(crate) mod table;
pub(crate) mod watches;

use std::error::Error;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_harness::Member;
use quorate_harness::pki::Pki;
use quorate_harness::process::{Process, with_runtime_of_host};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use quorate_tls::Tls;
use tonic::transport::{Channel, Endpoint};

pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) const MIB: f64 = 1024.0 * 1024.0;
pub(crate) const GIB: f64 = 1024.0 * MIB;

pub(crate) const VALUE_BYTES: usize = 256;
/// The threads of a member. The last name stands for all that are not listed.
pub(crate) const THREADS: [&str; 5] = ["driver", "disk", "apply", "snapshot", "clients"];
/// Clock ticks per second in /proc, on every Linux target that Rust supports.
const TICKS: f64 = 100.0;
/// The maximum time until a cluster serves requests.
const START_MAX: Duration = Duration::from_secs(180);
/// The pause between two readiness probes.
const PROBE_PAUSE: Duration = Duration::from_millis(2);
/// The timeout of a read probe, and the pause after it. Both suit a member that is busy.
const READ_PROBE_MAX: Duration = Duration::from_secs(5);
const READ_PROBE_PAUSE: Duration = Duration::from_millis(20);

/// The credentials for `https` URLs.
pub(crate) static CLIENT_TLS: OnceLock<Tls> = OnceLock::new();

fn connector(url: &str) -> Connector {
    Connector::new(CLIENT_TLS.get().filter(|_| url.starts_with("https://")).cloned())
}

/// Connects to a member.
pub(crate) async fn open_channel(url: &str) -> Outcome<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?.connect_with_connector(connector(url)).await?)
}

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
    /// The binary under test: `QUORATE_BINARY`, or else the binary of this tree.
    Quorate,
    /// Another binary of quorate, such as an older one.
    Baseline(PathBuf),
    Etcd(PathBuf),
}

impl Server {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Baseline(_) => "baseline",
            Self::Etcd(_) => "etcd",
        }
    }

    /// Makes a member run this server with its default timers.
    pub(crate) fn configure(&self, member: &mut Member) {
        use quorate_harness::Server::{Etcd, Quorate};
        member.timing = None;
        member.flags = vec!["--log-level=error".into()];
        match self {
            Self::Quorate => member.server = Quorate(quorate_harness::programs::program().into()),
            Self::Baseline(path) => member.server = Quorate(path.clone()),
            Self::Etcd(path) => {
                member.server = Etcd(path.clone());
                member.flags.push("--quota-backend-bytes=8589934592".into());
            }
        }
    }
}

/// Creates a temporary directory in the target directory, because /tmp may be held in memory.
pub(crate) fn temporary_directory() -> Outcome<tempfile::TempDir> {
    Ok(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?)
}

/// Local members, which are killed on drop.
pub(crate) struct Cluster {
    local: quorate_harness::Cluster,
    pub(crate) urls: Vec<String>,
}

impl Cluster {
    /// Starts three members and waits until they serve requests.
    pub(crate) async fn start(server: &Server, flags: &[&str]) -> Outcome<Self> {
        Self::start_members(server, 3, flags).await
    }

    /// Starts `count` members and waits until they serve requests.
    pub(crate) async fn start_members(
        server: &Server,
        count: usize,
        flags: &[&str],
    ) -> Outcome<Self> {
        Self::launch(server, count, flags, None).await
    }

    /// Starts three members of quorate with mutual TLS. [`CLIENT_TLS`] must be set.
    pub(crate) async fn start_tls(pki: &Arc<Pki>, flags: &[&str]) -> Outcome<Self> {
        Self::launch(&Server::Quorate, 3, flags, Some(pki)).await
    }

    /// Starts `count` members, with mutual TLS if there is a `pki`.
    pub(crate) async fn launch(
        server: &Server,
        count: usize,
        flags: &[&str],
        pki: Option<&Arc<Pki>>,
    ) -> Outcome<Self> {
        let mut local = quorate_harness::Cluster::new_owning(temporary_directory()?, count);
        if let Some(pki) = pki {
            local = local.with_tls(pki);
        }
        for member in &mut local.members {
            server.configure(member);
            member.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        }
        Self::start_configured(local).await
    }

    /// Starts members that [`Server::configure`] has prepared, and waits until they serve requests.
    pub(crate) async fn start_configured(local: quorate_harness::Cluster) -> Outcome<Self> {
        let urls = local.members.iter().map(Member::client_url).collect();
        let mut cluster = Self { local, urls };
        (0..cluster.urls.len()).try_for_each(|member| cluster.start_again(member))?;
        cluster.wait_for_put(&[0]).await?;
        Ok(cluster)
    }

    pub(crate) fn members(&self) -> &[Member] {
        &self.local.members
    }

    pub(crate) fn members_mut(&mut self) -> &mut [Member] {
        &mut self.local.members
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.local.members[member].process = None;
    }

    /// Starts a member that does not run. Its errors appear on the terminal.
    pub(crate) fn start_again(&mut self, member: usize) -> Outcome<()> {
        let member = &mut self.local.members[member];
        let mut command = member.command();
        with_runtime_of_host(&mut command).stdout(Stdio::null());
        member.process = Some(Process::try_spawn(&mut command)?);
        Ok(())
    }

    /// Kills and restarts all members. Returns the time from the start until a put succeeds.
    pub(crate) async fn restart(&mut self) -> Outcome<Duration> {
        let all = Vec::from_iter(0..self.urls.len());
        all.iter().for_each(|member| self.kill(*member));
        let begun = Instant::now();
        all.iter().try_for_each(|member| self.start_again(*member))?;
        self.wait_for_put(&all).await?;
        Ok(begun.elapsed())
    }

    /// Returns the processes of the running members.
    pub(crate) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.members().iter().filter_map(|member| member.process.as_ref())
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

    /// Waits until a member answers a linearizable read, which proves that it has caught up.
    pub(crate) async fn wait_for_read(&self, member: usize, timeout: Duration) -> Outcome<()> {
        let mut client = KvClient::new(self.lazy(member)?);
        let give_up = Instant::now() + timeout;
        loop {
            let mut request = tonic::Request::new(range(key_bytes(0)));
            request.set_timeout(READ_PROBE_MAX);
            match client.range(request).await {
                Ok(_) => return Ok(()),
                Err(error) if give_up < Instant::now() => return Err(error.into()),
                Err(_) => tokio::time::sleep(READ_PROBE_PAUSE).await,
            }
        }
    }

    /// Returns a channel to a member that connects and reconnects on demand.
    pub(crate) fn lazy(&self, member: usize) -> Outcome<Channel> {
        let endpoint = Endpoint::from_shared(self.urls[member].clone())?;
        Ok(endpoint
            .connect_timeout(PROBE_MAX)
            .connect_with_connector_lazy(connector(&self.urls[member])))
    }

    /// Returns the index of the leader. Skips members that are not running.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        for (at, url) in self.urls.iter().enumerate() {
            let Ok(channel) = open_channel(url).await else { continue };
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
        cpu_seconds(self.processes())
    }

    /// Returns the processor time of all members for each of the [`THREADS`], in seconds.
    pub(crate) fn thread_seconds(&self) -> Outcome<[f64; THREADS.len()]> {
        let mut seconds = [0.0; THREADS.len()];
        for member in self.processes() {
            for thread in std::fs::read_dir(format!("/proc/{}/task", member.id()))? {
                let path = thread?.path();
                let files = ["comm", "schedstat"].map(|it| std::fs::read_to_string(path.join(it)));
                // The thread may have ended.
                let [Ok(name), Ok(times)] = files else { continue };
                // The system shortens the name.
                let name = name.trim().strip_prefix("quorate-");
                let row = name.and_then(|name| THREADS.iter().position(|it| it.starts_with(name)));
                let nanos: f64 = times.split(' ').next().unwrap_or_default().parse()?;
                seconds[row.unwrap_or(THREADS.len() - 1)] += nanos / 1e9;
            }
        }
        Ok(seconds)
    }

    /// Returns the largest resident set size of any member, in bytes.
    pub(crate) fn memory(&self) -> Outcome<u64> {
        Ok(self.process_field("status", "VmRSS:")?.into_iter().fold(0, u64::max) * 1024)
    }

    /// Returns the most memory of any member that the kernel cannot reclaim, in bytes.
    pub(crate) fn anonymous_memory(&self) -> Outcome<u64> {
        Ok(self.process_field("status", "RssAnon:")?.into_iter().fold(0, u64::max) * 1024)
    }

    /// Returns how often the current threads of each member have slept.
    pub(crate) fn wake_ups(&self) -> Outcome<Vec<f64>> {
        let of_member = |member: &Process| {
            let threads = procfs::process::Process::new(member.id().try_into()?)?.tasks()?;

            // A thread may have ended.
            let statuses = threads.filter_map(|thread| thread.ok()?.status().ok());
            let counts = statuses.filter_map(|status| status.voluntary_ctxt_switches);
            Ok(counts.sum::<u64>() as f64)
        };
        self.processes().map(of_member).collect()
    }

    /// Returns the largest resident set size of any member since its start, in bytes.
    pub(crate) fn memory_peak(&self) -> Outcome<u64> {
        Ok(self.process_field("status", "VmHWM:")?.into_iter().fold(0, u64::max) * 1024)
    }

    /// Returns the bytes that all members wrote to storage. The kernel reports whole pages.
    pub(crate) fn written_bytes(&self) -> Outcome<u64> {
        Ok(self.process_field("io", "write_bytes:")?.into_iter().sum())
    }

    /// Returns the number after `label` in a file of /proc, for each member.
    fn process_field(&self, file: &str, label: &str) -> Outcome<Vec<u64>> {
        self.processes().map(|member| process_field(member.id(), file, label)).collect()
    }

    /// Returns the disk usage of the first member's data directory, in bytes.
    pub(crate) fn disk(&self) -> Outcome<u64> {
        occupied(&self.members()[0].data_dir)
    }
}

/// Returns the number after `label` in a file of /proc, for the process with this id.
pub(crate) fn process_field(id: u32, file: &str, label: &str) -> Outcome<u64> {
    let path = format!("/proc/{id}/{file}");
    let text = std::fs::read_to_string(&path)?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let field = line.and_then(|line| line.split_whitespace().next());
    Ok(field.ok_or_else(|| format!("{path} has no field `{label}`"))?.parse()?)
}

/// Returns the total CPU time of these processes.
pub(crate) fn cpu_seconds<'a>(processes: impl IntoIterator<Item = &'a Process>) -> Outcome<f64> {
    let mut ticks = 0;
    for process in processes {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
        // Skip the process name, which is in parentheses and may contain any character.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        for field in fields.skip(11).take(2) {
            ticks += field.parse::<u64>()?;
        }
    }
    Ok(ticks as f64 / TICKS)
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

/// Returns the next number of a SplitMix64 sequence that all clients share.
pub(crate) fn random() -> u64 {
    static STATE: AtomicU64 = AtomicU64::new(1);
    let mut bits = STATE.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}

/// Returns a put of an incompressible value.
pub(crate) fn put(key: u64) -> PutRequest {
    PutRequest { key: key_bytes(key).into(), value: noise(VALUE_BYTES), ..Default::default() }
}

/// Returns an incompressible value of less than 32 MiB.
pub(crate) fn noise(bytes: usize) -> Bytes {
    static NOISE: LazyLock<Bytes> =
        LazyLock::new(|| (0..4 << 20).flat_map(|_| random().to_le_bytes()).collect());
    NOISE.slice(below(NOISE.len() - bytes)..).slice(..bytes)
}

/// Returns a random number below `end`.
pub(crate) fn below(end: usize) -> usize {
    usize::try_from(random() % end as u64).unwrap_or(0)
}

/// Returns a linearizable read of one key.
pub(crate) fn range(key: String) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

/// Returns a linearizable read of all keys.
pub(crate) fn range_all() -> RangeRequest {
    RangeRequest { range_end: "\0".into(), ..range("\0".into()) }
}

pub(crate) fn key_bytes(key: u64) -> String {
    format!("k{key:015}")
}
