//! The members of a run: their processes, files and links.

pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod process;

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::disk::Volume;
use self::network::Network;
use self::process::Process;
use crate::Plan;
use crate::schedule::Kind;

/// Settings for quick elections and frequent checkpoints. They are variables, so that flags can
/// override them, and older versions ignore the unknown ones.
const SETTINGS: [(&str, &str); 6] = [
    ("QUORATE_HEARTBEAT_INTERVAL", "30"),
    ("QUORATE_ELECTION_TIMEOUT", "300"),
    ("QUORATE_SNAPSHOT_LOG_BYTES", "65536"),
    ("QUORATE_SNAPSHOT_TRAILING_BYTES", "0"),
    // The history must contain every compaction.
    ("QUORATE_AUTO_COMPACTION_RETENTION", "0"),
    ("NO_COLOR", "1"),
];

/// The number of log lines in an error message.
const EXCERPT_LINES: usize = 4;

/// Returns the name of the member at an index.
pub(crate) fn name(member: usize) -> String {
    format!("n{}", member + 1)
}

/// Returns the URL of a local port.
pub(crate) fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// All members. Dropping the cluster ends its processes and mounts.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    pub(crate) network: Rc<Network>,
    flags: Vec<String>,
    _proxies: JoinSet<()>,
}

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) binary: PathBuf,
    pub(crate) client_port: u16,
    /// The advertised peer port, on which the proxy listens.
    proxy_port: u16,
    peer_port: u16,
    data_dir: PathBuf,
    /// The log of all its processes.
    pub(crate) log: PathBuf,
    /// The process, while it is expected to run.
    process: Option<Process>,
    /// The file system of the data directory, if the run fills disks.
    pub(crate) volume: Option<Volume>,
}

impl Cluster {
    /// Prepares the members in `directory`, without starting them.
    pub(crate) async fn new(plan: &Plan, directory: &Path) -> Result<Self> {
        let count = usize::from(plan.options.members);
        let has_volumes = plan.steps.iter().any(|step| step.kind() == Some(Kind::FullDisk));
        let (network, mut proxies, mut members) = (Network::new(count), JoinSet::new(), Vec::new());
        for index in 0..count {
            let [client_port, proxy_port, peer_port] = [(); 3].map(|()| quorate_ports::free());
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, proxy_port)).await?;
            proxies.spawn_local(network.clone().serve(listener, index, peer_port));
            let folder = directory.join(name(index));
            fs::create_dir(&folder)?;
            members.push(Member {
                binary: plan.binaries[0].clone(),
                client_port,
                proxy_port,
                peer_port,
                data_dir: folder.join("data"),
                log: folder.with_extension("log"),
                process: None,
                volume: has_volumes.then(|| Volume::mount(&folder)).transpose()?,
            });
        }
        Ok(Self { members, network, flags: plan.options.flags.clone(), _proxies: proxies })
    }

    /// Starts a member, without waiting until it serves.
    pub(crate) fn start(&mut self, index: usize) -> Result<()> {
        let peer =
            |(index, it): (usize, &Member)| format!("{}={}", name(index), url(it.proxy_port));
        let peers: Vec<_> = self.members.iter().enumerate().map(peer).collect();
        let member = &mut self.members[index];
        let mut command = process::command(&member.binary);
        for (variable, _) in std::env::vars_os() {
            let text = variable.to_string_lossy();
            if text.starts_with("QUORATE_") || text.starts_with("ETCD") {
                command.env_remove(&variable);
            }
        }
        command.envs(SETTINGS).args(["serve", "--name", &name(index)]);
        command.arg("--data-dir").arg(&member.data_dir);
        command.args(["--listen-client-urls", &url(member.client_port)]);
        command.args(["--listen-peer-urls", &url(member.peer_port)]);
        command.args(["--initial-advertise-peer-urls", &url(member.proxy_port)]);
        command.args(["--initial-cluster", &peers.join(",")]).args(&self.flags);
        let log = File::options().create(true).append(true).open(&member.log)?;
        let process = Process::spawn(command.stdout(log.try_clone()?).stderr(log))?;
        self.network.on_started(index, process.pid());
        member.process = Some(process);
        Ok(())
    }

    pub(crate) fn process(&mut self, member: usize) -> &mut Process {
        self.members[member].process.as_mut().expect("the member was started")
    }

    /// Returns the process of a member, whose exit is expected from now on.
    pub(crate) fn release(&mut self, member: usize) -> Process {
        self.members[member].process.take().expect("the member was started")
    }

    /// Fails if a member has exited unexpectedly.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        for (index, member) in self.members.iter_mut().enumerate() {
            if let Some(process) = &mut member.process
                && let Some(status) = process.exit_status()?
            {
                member.process = None;
                bail!("{} ended unexpectedly with {status}{}", name(index), member.excerpt());
            }
        }
        Ok(())
    }

    /// Returns true if a majority of the members is running.
    pub(crate) fn has_majority(&mut self) -> bool {
        let count = self.members.len();
        let processes = self.members.iter_mut().filter_map(|member| member.process.as_mut());
        let running = processes.filter_map(|it| it.exit_status().ok()).filter(Option::is_none);
        count < 2 * running.count()
    }

    /// Kills all members, and copies the data directories out of their volumes.
    pub(crate) fn preserve(&mut self) -> Result<()> {
        self.members.iter_mut().for_each(|member| member.process = None);
        for member in &self.members {
            if member.volume.is_some() && member.data_dir.exists() {
                let copy = member.log.with_extension("data");
                process::execute(Command::new("cp").arg("-R").args([&member.data_dir, &copy]))?;
            }
        }
        Ok(())
    }
}

impl Member {
    /// Returns the last lines of the log, as the end of an error message.
    pub(crate) fn excerpt(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        // Every fault causes slow requests, so these lines explain nothing.
        let lines: Vec<_> = log.lines().filter(|line| !line.contains("slow request")).collect();
        let last = &lines[lines.len().saturating_sub(EXCERPT_LINES)..];
        format!("; its log ends with:\n{}", last.join("\n"))
    }

    /// Returns the newest segment of the Raft log.
    pub(crate) fn newest_segment(&self) -> Result<PathBuf> {
        let paths = fs::read_dir(&self.data_dir)?.flatten().map(|entry| entry.path());
        let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "seg")).max();
        newest.with_context(|| format!("{} has no log segment", self.data_dir.display()))
    }

    /// Returns the value of a counter without labels.
    pub(crate) async fn metric(&self, metric: &str) -> Result<u64> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.client_port)).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let value =
            response.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse().ok());
        value.with_context(|| format!("the member does not report {metric}"))
    }
}
