//! The members of a run: their processes, files and links.

pub(crate) mod binaries;
pub(crate) mod disk;
pub(crate) mod launch;
pub(crate) mod network;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, bail};
use quorate_harness::process::Process;
use quorate_harness::{Member, Server, ports};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::disk::Volume;
use self::network::Network;
use crate::Plan;
use crate::changes::GROWTH_MAX;
use crate::check::archive;
use crate::load::ROOT_PASSWORD;
use crate::schedule::Kind;

/// Settings for quick elections and frequent checkpoints. They are variables, so that flags can
/// override them, and older versions ignore the unknown ones.
const SETTINGS: [(&str, &str); 5] = [
    ("QUORATE_HEARTBEAT_INTERVAL", "30"),
    ("QUORATE_ELECTION_TIMEOUT", "300"),
    ("QUORATE_SNAPSHOT_LOG_BYTES", "65536"),
    ("QUORATE_SNAPSHOT_TRAILING_BYTES", "0"),
    // The history must contain every compaction.
    ("QUORATE_AUTO_COMPACTION_RETENTION", "0"),
];

/// The additional settings for an upgrade. They enable users, and only the run finalizes.
const UPGRADE_SETTINGS: [(&str, &str); 3] = [
    ("QUORATE_UPGRADE_DELAY", "never"),
    ("QUORATE_ROOT_PASSWORD", ROOT_PASSWORD),
    ("QUORATE_BCRYPT_COST", "4"),
];

/// The setting that overrides [`SETTINGS`] with `--changes`. Each checkpoint adds files, and a
/// download syncs each of them.
const CHANGE_SETTING: (&str, &str) = ("QUORATE_SNAPSHOT_LOG_BYTES", "1048576");

/// The warning about digests that differ. Without a majority for one of them, no member stops.
const STATES_DIFFER: &str = "the members' states differ";

/// A word in the reports of a damaged log or checkpoint.
const DAMAGED: &str = "damaged";

/// The size of a volume. It leaves space for several log segments and checkpoints.
const VOLUME_MB: u64 = 256;

/// The size of a volume that can lose its power. Its journal and its tables need the difference.
const IMAGE_MB: u64 = 320;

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

/// Returns the last lines of a log, as the end of an error message.
pub(crate) fn excerpt(log: &Path) -> String {
    let log = fs::read(log).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);

    // Every fault causes slow requests, so these lines explain nothing.
    let is_telling = |line: &&str| !line.is_empty() && !line.contains("slow request");
    let lines: Vec<_> = log.lines().filter(is_telling).collect();
    let last = &lines[lines.len().saturating_sub(EXCERPT_LINES)..];
    format!("; its log ends with:\n{}", last.join("\n"))
}

/// All members. Dropping the cluster ends its processes and mounts.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The founders, followed by the members that a change may add.
    pub(crate) members: Vec<Member>,
    /// The indexes of the members that belong to the cluster now.
    pub(crate) voters: Vec<usize>,
    /// The member that may exit at any time, because its removal was requested.
    pub(crate) leaving: Option<usize>,
    pub(crate) network: Rc<Network>,
    /// The file system of each data directory, if the run fills disks or cuts their power.
    pub(crate) volumes: Vec<Volume>,
    pub(crate) directory: PathBuf,
    settings: Vec<(&'static str, &'static str)>,
    /// The proxy in front of each peer port, if the run has faults.
    proxies: BTreeMap<usize, JoinSet<()>>,
}

impl Cluster {
    /// Prepares the members in `directory`, without starting them.
    pub(crate) async fn new(plan: &Plan, directory: &Path) -> Result<Self> {
        let count = usize::from(plan.options.members);
        let fills_disks = plan.steps.iter().any(|step| step.kind() == Some(Kind::FullDisk));
        let slots = if plan.changes_members() { count + GROWTH_MAX } else { count };
        let mut volumes = Vec::new();
        let mut members = quorate_harness::Cluster::new_in(directory, count).members;
        members.extend((count..slots).map(|index| Member::new(&name(index), directory)));

        for member in &mut members {
            fs::create_dir(&member.data_dir)?;
            if plan.cuts_power {
                volumes.push(Volume::mount_image(&member.data_dir, IMAGE_MB)?);
            } else if fills_disks {
                volumes.push(Volume::mount(&member.data_dir, VOLUME_MB)?);
            }

            member.data_dir.push("data");
            member.server = Server::Quorate(plan.binaries[0].clone());
            member.timing = None;
            member.wrapper = launch::wrapper();
            member.flags.clone_from(&plan.options.flags);
        }

        let mut settings = SETTINGS.to_vec();
        if plan.options.upgrade {
            settings.extend(UPGRADE_SETTINGS);
        }
        if plan.options.changes.is_some() {
            settings.push(CHANGE_SETTING);
        }

        let mut cluster = Self {
            members,
            voters: (0..count).collect(),
            leaving: None,
            network: Network::new(slots),
            volumes,
            directory: directory.into(),
            settings,
            proxies: BTreeMap::new(),
        };

        // Only the faults need the proxies.
        if plan.options.changes.is_none() {
            for index in 0..slots {
                cluster.start_proxy(index).await?;
            }
        }
        Ok(cluster)
    }

    /// Puts a proxy on the advertised peer port of a member, and ends its earlier one.
    async fn start_proxy(&mut self, index: usize) -> Result<()> {
        let member = &mut self.members[index];
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, member.peer_port)).await?;
        member.peer_listener_port = ports::free();

        let mut proxy = JoinSet::new();
        proxy.spawn_local(self.network.clone().serve(listener, index, member.peer_listener_port));
        self.proxies.insert(index, proxy);
        Ok(())
    }

    /// Gives a stopped member another peer port. Nobody answers at its former one.
    pub(crate) async fn move_peer_port(&mut self, index: usize, port: u16) -> Result<()> {
        let member = &mut self.members[index];
        member.initial_cluster = member.initial_cluster.replace(&member.peer_url(), &url(port));
        member.peer_port = port;
        member.peer_listener_port = port;

        if self.proxies.contains_key(&index) {
            self.start_proxy(index).await?;
        }
        Ok(())
    }

    /// Deletes the data directory of a stopped member.
    pub(crate) fn remove_data(&self, member: usize) -> Result<()> {
        let data_dir = &self.members[member].data_dir;
        fs::remove_dir_all(data_dir)?;

        // Otherwise a loss of power could bring some of the files back.
        let parent = data_dir.parent().expect("it lies in the member's folder");
        Ok(File::open(parent)?.sync_all()?)
    }

    /// Returns the voter that follows `voter` at this distance, in the list of voters.
    pub(crate) fn voter_after(&self, voter: usize, distance: usize) -> Result<usize> {
        let position = self.voters.iter().position(|other| *other == voter);
        let position = position.with_context(|| format!("{} leads without a vote", name(voter)))?;
        Ok(self.voters[(position + distance) % self.voters.len()])
    }

    /// Returns true if a member was started, and was not stopped since then.
    pub(crate) fn is_started(&self, member: usize) -> bool {
        self.members[member].process.is_some()
    }

    /// Returns the members that were started, including one that does not vote yet.
    pub(crate) fn started(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|member| self.is_started(*member)).collect()
    }

    /// Starts a member, without waiting until it serves.
    pub(crate) fn start(&mut self, index: usize) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log(index))?;
        let mut command = self.members[index].command();
        command.env("QUORATE_BACKUP_URL", self.directory.join(archive::FOLDER));
        let process = launch::spawn(command.envs(self.settings.iter().copied()), log)?;
        self.network.on_started(index, process.pid());
        self.members[index].process = Some(process);
        Ok(())
    }

    /// Returns the path of the log that all processes of a member share.
    pub(crate) fn log(&self, member: usize) -> PathBuf {
        self.directory.join(name(member)).with_extension("log")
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
            if self.leaving != Some(index)
                && let Some(process) = &mut member.process
                && let Some(status) = process.has_ended()
            {
                member.process = None;
                bail!("{} ended unexpectedly with {status}{}", name(index), self.excerpt(index));
            }
        }
        Ok(())
    }

    /// Fails if a consistency check has found different digests.
    pub(crate) fn check_digests(&self) -> Result<()> {
        let warning = (0..self.members.len()).find_map(|it| self.logged(it, STATES_DIFFER));
        warning.map_or(Ok(()), |line| bail!("the digests differ: {line}"))
    }

    /// Fails if a member has reported a damaged file.
    pub(crate) fn check_no_damage(&self) -> Result<()> {
        for member in 0..self.members.len() {
            if let Some(line) = self.logged(member, DAMAGED) {
                bail!("{} reports damage that no step has caused: {line}", name(member));
            }
        }
        Ok(())
    }

    /// Returns the first line of a member's log that contains `text`.
    pub(crate) fn logged(&self, member: usize, text: &str) -> Option<String> {
        let log = fs::read(self.log(member)).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().find(|line| line.contains(text)).map(str::to_owned)
    }

    /// Returns true if a majority of the members is running.
    pub(crate) fn has_majority(&mut self) -> bool {
        let count = self.voters.len();
        let processes = self.members.iter_mut().filter_map(|member| member.process.as_mut());
        let running = processes.map(Process::has_ended).filter(Option::is_none);
        count < 2 * running.count()
    }

    /// Kills all members, and copies the data directories out of their volumes.
    pub(crate) fn preserve(&mut self) -> Result<()> {
        self.members.iter_mut().for_each(|member| member.process = None);
        for (index, member) in self.members.iter().enumerate() {
            if !self.volumes.is_empty() && member.data_dir.exists() {
                let copy = self.log(index).with_extension("data");
                launch::execute(Command::new("cp").arg("-R").args([&member.data_dir, &copy]))?;
            }
        }
        Ok(())
    }

    /// Returns the last lines of a log, as the end of an error message.
    pub(crate) fn excerpt(&self, member: usize) -> String {
        excerpt(&self.log(member))
    }

    /// Returns the newest segment of the Raft log.
    pub(crate) fn newest_segment(&self, member: usize) -> Result<PathBuf> {
        let files = self.members[member].files();
        let paths = fs::read_dir(&files)?.flatten().map(|entry| entry.path());
        let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "seg")).max();
        newest.with_context(|| format!("{} has no log segment", files.display()))
    }

    /// Returns the value of a counter without labels.
    pub(crate) async fn metric(&self, member: usize, metric: &str) -> Result<u64> {
        let page = self.get(member, "/metrics").await?;
        let value = page.lines().find_map(|line| line.strip_prefix(metric)?.trim().parse().ok());
        value.with_context(|| format!("the member does not report {metric}"))
    }

    /// Returns the body of a member's response to a `GET` request.
    pub(crate) async fn get(&self, member: usize, path: &str) -> Result<String> {
        let port = self.members[member].client_port;
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (_, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
        Ok(body.to_owned())
    }
}
