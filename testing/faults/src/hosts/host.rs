//! The host of one member: its process, its disk, its clock and the collector of its log.

use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use quorate_harness::Server;
use quorate_harness::pki::Pki;
use quorate_harness::process::{Process, without_settings};

use super::network::{Network, address, host_name};
use super::{Kind, MEMBERS, Plan};
use crate::cluster::disk::Volume;
use crate::cluster::{launch, name};

pub(super) const PEER_PORT: u16 = 2380;

/// The port of `/readyz`.
pub(super) const PROBE_PORT: u16 = 2381;

/// The quota without the values of `--data`. The clients would fill it in about half an hour.
const QUOTA_MB: u64 = 64;

/// The size of a disk without those values. etcd reserves 128 MB for its log.
const DISK_MB: u64 = 512;

pub(super) fn client_url(member: usize) -> String {
    format!("https://{}:2379", address(member))
}

pub(super) fn peer_url(member: usize) -> String {
    format!("https://{}:{PEER_PORT}", host_name(member))
}

/// Returns the library that changes the wall clock of a process.
pub(super) fn libfaketime() -> Result<PathBuf> {
    quorate_harness::clock::library().context("cannot change a clock; install libfaketime")
}

/// The fields are dropped in order, so the process ends before its disk is unmounted.
#[derive(Debug)]
pub(super) struct Host {
    /// The member, while it is expected to run.
    pub(super) process: Option<Process>,
    /// The process that copies the member's output to [`Self::log`].
    pub(super) collector: Process,
    /// The pipe to the collector.
    pub(super) output: PipeWriter,
    pub(super) volume: Option<Volume>,
    pub(super) data_dir: PathBuf,
    pub(super) log: PathBuf,
    /// The value of `--initial-cluster-state`.
    pub(super) cluster_state: &'static str,
    /// The file from which the member reads the offset of its clock.
    clock: PathBuf,
    command: Vec<String>,
    variables: Vec<(&'static str, String)>,
}

/// The parts that all hosts of a run share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site<'a> {
    pub(super) plan: &'a Plan,
    pub(super) network: &'a Network,
    pub(super) server: &'a Server,
    pub(super) pki: &'a Pki,
    pub(super) directory: &'a Path,
}

impl Host {
    /// Prepares a host, without starting its member.
    pub(super) fn new(site: Site<'_>, member: usize) -> Result<Self> {
        let disk = site.directory.join(name(member));
        fs::create_dir(&disk)?;
        let megabytes = DISK_MB + 6 * u64::from(site.plan.options.data);
        let volume = match (site.plan.uses(Kind::PowerLoss), site.plan.uses(Kind::FullDisk)) {
            (true, _) => Some(Volume::mount_image(&disk, megabytes)?),
            (false, true) => Some(Volume::mount(&disk, megabytes)?),
            (false, false) => None,
        };

        let log = disk.with_extension("log");
        let (input, output) = io::pipe()?;
        let mut collector = wrapped(&["cat".to_owned()]);
        collector.stdin(input).stdout(File::create(&log)?);

        let data_dir = disk.join("data");
        let mut command = site.network.wrapper(member).to_vec();
        command.extend(arguments(site, member, &data_dir));
        let mut host = Self {
            process: None,
            collector: Process::try_spawn(&mut collector)?,
            output,
            volume,
            data_dir,
            log,
            cluster_state: "new",
            clock: disk.with_extension("clock"),
            command,
            variables: Vec::new(),
        };

        // Go programs bypass the C library, so etcd always has the right time.
        if site.plan.uses(Kind::WrongClock) && matches!(site.server, Server::Quorate(_)) {
            host.use_own_clock()?;
        }
        Ok(host)
    }

    /// Starts the member, without waiting until it serves.
    pub(super) fn start(&mut self) -> Result<()> {
        let mut command = wrapped(&self.command);
        command.args(["--initial-cluster-state", self.cluster_state]);
        without_settings(&mut command).envs(self.variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(self.output.try_clone()?);
        command.stderr(self.output.try_clone()?);

        self.process = Some(Process::try_spawn(&mut command).context("cannot start a member")?);
        Ok(())
    }

    /// Ends the member with SIGKILL.
    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.kill();
        self.start()
    }

    pub(super) fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("the member does not run")
    }

    pub(super) fn volume(&self) -> Result<&Volume> {
        self.volume.as_ref().context("the member has no volume")
    }

    /// Sets the wall clock to the right time plus `seconds`. The member follows within a second.
    pub(super) fn set_clock(&self, seconds: i64) -> Result<()> {
        Ok(quorate_harness::clock::set(&self.clock, seconds)?)
    }

    fn use_own_clock(&mut self) -> Result<()> {
        self.variables = quorate_harness::clock::variables(&libfaketime()?, &self.clock);
        self.set_clock(0)
    }
}

/// Returns a command whose process ends with this program, and does not receive Ctrl-C.
fn wrapped(words: &[String]) -> Command {
    let wrapper = launch::wrapper();
    let mut command = Command::new(&wrapper[0]);
    command.args(&wrapper[1..]).args(words).process_group(0);
    command
}

/// Returns the program and its flags. Both servers keep their default timers.
fn arguments(site: Site<'_>, member: usize, data_dir: &Path) -> Vec<String> {
    let peers = (0..MEMBERS).map(|peer| format!("{}={}", name(peer), peer_url(peer)));
    let quota = (QUOTA_MB + 2 * u64::from(site.plan.options.data)) << 20;
    let own = address(member);
    let mut flags = vec![
        format!("--name={}", name(member)),
        format!("--data-dir={}", data_dir.display()),
        format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(",")),
        format!("--initial-advertise-peer-urls={}", peer_url(member)),
        format!("--advertise-client-urls={}", client_url(member)),
        format!("--listen-client-urls={}", client_url(member)),
        format!("--listen-peer-urls=https://{own}:{PEER_PORT}"),
        format!("--listen-metrics-urls=http://{own}:{PROBE_PORT}"),
        format!("--quota-backend-bytes={quota}"),
        "--bcrypt-cost=4".to_owned(),
    ];

    let folder = site.pki.folder(&name(member));
    let folder = folder.display();
    for (prefix, stem) in [("", "server"), ("peer-", "peer")] {
        flags.extend([
            format!("--{prefix}cert-file={folder}/{stem}.crt"),
            format!("--{prefix}key-file={folder}/{stem}.key"),
            format!("--{prefix}trusted-ca-file={folder}/{prefix}ca.crt"),
            format!("--{prefix}client-cert-auth"),
        ]);
    }

    let program = match site.server {
        Server::Etcd(program) => vec![program.display().to_string()],
        Server::Quorate(program) => vec![
            program.display().to_string(),
            "serve".to_owned(),
            format!(
                "--backup-url={}",
                site.directory.join(crate::check::archive::FOLDER).display()
            ),
            // Checkpoints and new segments then occur during most faults.
            format!("--snapshot-log-bytes={}", (1 + u64::from(site.plan.options.data)) << 18),
        ],
    };
    [program, flags].concat()
}
