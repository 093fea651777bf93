//! `quorate dev`: a durable cluster in one process, for experiments and development.

mod controls;

use std::future::pending;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use futures_util::future::select_all;
use quorate::duration;
use quorate::settings::{BindError, CompactionMode, Plan, Retention, Settings, address_of};
use quorate_node::{Halted, StoredIdentity};
use quorate_server::{Cluster, Host, Server, ServerConfig};
use quorate_tls::pki::{Directory, LIFETIME, ROOT};
use tokio::sync::mpsc::Receiver;

use self::controls::{Request, State};
use crate::{output, supervisor};

/// The token of the cluster, from which its ids are derived.
const TOKEN: &str = "quorate-dev";

/// The line of the banner in a build without optimisation.
const UNOPTIMISED: &str =
    "This build is unoptimised and slow. For an optimised one, run: cargo run --release -- dev\n";

/// Run a durable cluster in this process.
#[derive(Args, Debug)]
#[command(after_help = "\
The members listen for clients on 127.0.0.1:2379, :22379, :32379, … Each peer port is one higher.
The data is kept across restarts. If you remove a member, the others keep running.
The dashboard can stop, start and isolate each member.

Examples:
  quorate dev
  quorate dev --members 1 --data-dir /tmp/scratch
  quorate dev --election-timeout 5s --heartbeat-interval 1s
  quorate dev --certs dev-certs --data-dir quorate-dev-tls

Exit status: 0 after Ctrl-C, 1 if a member fails, 2 for a usage error.")]
pub(crate) struct Dev {
    /// Number of members
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=6))]
    members: u16,

    /// Data directory; created if missing
    #[arg(long, value_name = "DIR", default_value = "quorate-dev", env = "QUORATE_DATA_DIR")]
    data_dir: PathBuf,

    /// Client ports, one per member; each member's peer port is its client port plus one
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    client_ports: Vec<u16>,

    /// Time between the leader's heartbeats [default: 100ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL",
          value_parser = duration::parse_millis)]
    heartbeat_interval: Option<u64>,

    /// Minimum time without a leader before a member starts an election [default: 1s]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT",
          value_parser = duration::parse_millis)]
    election_timeout: Option<u64>,

    /// Maximum election timeout [default: twice --election-timeout]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX",
          value_parser = duration::parse_millis)]
    election_timeout_max: Option<u64>,

    /// Unit of --auto-compaction-retention [default: periodic]
    #[arg(long, value_enum, value_name = "MODE", env = "QUORATE_AUTO_COMPACTION_MODE")]
    auto_compaction_mode: Option<CompactionMode>,

    /// History to retain: a duration or a number of hours, or in revision mode a number of
    /// revisions; 0 disables automatic compaction [default: 1h, or less if the quota fills]
    #[arg(long, value_name = "AMOUNT", env = "QUORATE_AUTO_COMPACTION_RETENTION")]
    auto_compaction_retention: Option<Retention>,

    /// Time between progress notifications to idle watchers that request them [default: 10m]
    #[arg(long, value_name = "DURATION", env = "QUORATE_WATCH_PROGRESS_NOTIFY_INTERVAL",
          alias = "experimental-watch-progress-notify-interval",
          value_parser = duration::parse_millis)]
    watch_progress_notify_interval: Option<u64>,

    /// Directory or s3://BUCKET/PATH that receives a continuous backup
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,

    /// Host names allowed in HTTP requests, comma-separated; * allows all. IP addresses and private
    /// names are always allowed
    #[arg(long, value_name = "HOSTS", env = "QUORATE_HOST_WHITELIST")]
    host_whitelist: Option<String>,

    /// Origins allowed to send cross-origin HTTP requests, comma-separated, such as
    /// http://localhost:3000; * allows all [default: none]
    #[arg(long, value_name = "ORIGINS", env = "QUORATE_CORS")]
    cors: Option<String>,

    /// Directory of 'quorate certs' with the members dev1, dev2, …; enables mutual TLS. Created if
    /// missing
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,

    #[arg(skip)]
    controls_url: Option<String>,

    #[arg(skip = Instant::now())]
    begun: Instant,
}

/// The name and addresses of one member.
#[derive(Clone)]
struct Member {
    name: String,
    /// The client port. The peer port is one higher.
    port: u16,
    client_url: String,
    peer_url: String,
    state: State,
}

impl Dev {
    /// Runs the cluster until a shutdown signal arrives.
    pub(crate) async fn run(mut self) -> Result<()> {
        let all = self.members()?;
        let mut members = all.clone();
        members.retain(|member| !self.removed_dir(member).exists());
        self.ensure_any(&members)?;
        self.check_peer_urls(&members[0], &all)?;
        let (url, requests) = controls::listen().await?;
        self.controls_url = Some(url);
        let host = Host::detect(all.len())?;
        let mut servers = self.start(&host, &members, &all).await?;
        output::print(self.banner(&members, &servers))?;
        let signal = self.serve(&host, &mut members, &mut servers, requests).await?;
        tracing::info!(signal, "stopping");
        supervisor::notify("STOPPING=1");
        stop(servers).await?;
        // The leading newline ends the line on which the terminal echoed `^C`.
        output::print(format!("\nstopped; data kept in {}\n", self.data_dir.display()))?;
        Ok(())
    }

    async fn start(&self, host: &Host, members: &[Member], all: &[Member]) -> Result<Vec<Server>> {
        let mut servers = Vec::new();
        for config in self.configs(members, all)? {
            let directory = config.data_dir.display().to_string();
            let server = Server::start(config, host.clone()).await;
            servers
                .push(server.with_context(|| format!("cannot start the member in {directory}"))?);
        }
        Ok(servers)
    }

    /// Serves until a signal arrives, and returns the name of the signal. The members with a server
    /// come first, in the order of `servers`.
    async fn serve(
        &self,
        host: &Host,
        members: &mut Vec<Member>,
        servers: &mut Vec<Server>,
        mut requests: Receiver<Request>,
    ) -> Result<&'static str> {
        let (mut signal, mut is_ready) = (pin!(supervisor::shutdown_signal()), false);
        loop {
            tokio::select! {
                () = all_ready(servers), if !is_ready => {
                    is_ready = true;
                    supervisor::notify("READY=1");
                    let certs = self.certs.as_deref();
                    output::print(advice(members, servers, self.begun.elapsed(), certs))?;
                }
                (position, halted) = first_to_stop(servers) => {
                    let is_removed = matches!(halted, Halted::Removed | Halted::NotAFounder);
                    ensure!(is_removed, "a member stopped: {halted}");
                    servers.remove(position).stop().await;
                    self.on_removed(&members.remove(position), members)?;
                }
                Some(Request { change, reply }) = requests.recv(), if is_ready => {
                    reply.send(self.control(host, members, servers, change).await).ok();
                }
                signal = &mut signal => return Ok(signal?),
            }
        }
    }

    /// Changes the state of a member for the dashboard, and returns the states of all members.
    async fn control(
        &self,
        host: &Host,
        members: &mut [Member],
        servers: &mut Vec<Server>,
        change: Option<(String, State)>,
    ) -> Result<Vec<(String, State)>> {
        if let Some((name, state)) = change {
            let position = members.iter().position(|member| member.name == name);
            let mut position = position.with_context(|| format!("there is no member {name}"))?;
            if state != State::Stopped && servers.len() <= position {
                let started =
                    self.start(host, &members[position..=position], &self.members()?).await?;
                members.swap(position, servers.len());
                position = servers.len();
                servers.extend(started);
            }
            members[position].state = state;
            if state != State::Stopped {
                servers[position].set_isolated(state == State::Isolated);
            } else if position < servers.len() {
                members[position..].rotate_left(1);
                stop(vec![servers.remove(position)]).await?;
            }
        }
        let mut states = Vec::from_iter(members.iter().map(|it| (it.name.clone(), it.state)));
        states.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(states)
    }

    /// Renames the directory of a removed member, so that later runs omit that member. If the
    /// process ends first, the member learns of its removal again in the next run.
    fn on_removed(&self, member: &Member, others: &[Member]) -> Result<()> {
        let (from, to) = (self.data_dir.join(&member.name), self.removed_dir(member));
        std::fs::rename(&from, &to)
            .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))?;
        self.ensure_any(others)?;
        let urls: Vec<_> = others.iter().map(|other| other.client_url.as_str()).collect();
        output::print(format!(
            "\n{} was removed from the cluster, and has stopped. Its data is now in {}.\n\
             Still running: {}\n",
            member.name,
            to.display(),
            urls.join(","),
        ))?;
        Ok(())
    }

    fn removed_dir(&self, member: &Member) -> PathBuf {
        self.data_dir.join(format!("{}.removed", member.name))
    }

    fn ensure_any(&self, members: &[Member]) -> Result<()> {
        ensure!(
            !members.is_empty(),
            "all members in {} were removed; for a new cluster, change --data-dir",
            self.data_dir.display(),
        );
        Ok(())
    }

    /// Returns the URL scheme of the members, and the other scheme.
    fn schemes(&self) -> [&'static str; 2] {
        if self.certs.is_some() { ["https", "http"] } else { ["http", "https"] }
    }

    /// Rejects the data of `member` if its stored peer URLs have the other scheme. Other ports
    /// cause only a warning, because `member update` may have changed the membership to match.
    fn check_peer_urls(&self, member: &Member, all: &[Member]) -> Result<()> {
        let [own, other] =
            self.schemes().map(|it| Cluster::parse(&initial_cluster(all, it), TOKEN));
        let (own, other) = (own?.id, other?.id);
        let files = quorate_server::data_dir::files(&self.data_dir.join(&member.name));
        let stored = StoredIdentity::load(&files, Some(own));
        let Ok(Some(stored)) = stored else { return Ok(()) };
        ensure!(
            stored.cluster != other,
            "the cluster in {} was created {} --certs; start it that way, or change --data-dir",
            self.data_dir.display(),
            if self.certs.is_some() { "without" } else { "with" },
        );
        if stored.cluster != own && 1 < all.len() {
            tracing::warn!(
                "the cluster in {} was created with other ports or members, and may elect no \
                 leader; start it as before, or change --data-dir",
                self.data_dir.display(),
            );
        }
        Ok(())
    }

    fn members(&self) -> Result<Vec<Member>> {
        let ports: Vec<u16> = if self.client_ports.is_empty() {
            let port = |i| if i == 0 { 2379 } else { (i + 1) * 10_000 + 2379 };
            (0..self.members).map(port).collect()
        } else {
            self.client_ports.clone()
        };
        ensure!(
            ports.len() == usize::from(self.members),
            "--client-ports lists {} ports for {} members; specify one per member",
            ports.len(),
            self.members,
        );
        for port in &ports {
            let peer = port.saturating_add(1);
            ensure!(
                !ports.contains(&peer) && ports.iter().filter(|other| *other == port).count() == 1,
                "--client-ports: {port} and {peer} are the client and peer ports of one member; \
                 choose client ports that are at least 2 apart",
            );
        }
        let [scheme, _] = self.schemes();
        let member = |(i, port): (usize, u16)| {
            let peer = port.checked_add(1).context("a client port must be below 65535")?;
            Ok(Member {
                name: format!("dev{}", i + 1),
                port,
                client_url: format!("{scheme}://127.0.0.1:{port}"),
                peer_url: format!("{scheme}://127.0.0.1:{peer}"),
                state: State::Running,
            })
        };
        ports.into_iter().enumerate().map(member).collect()
    }

    /// Returns the configurations of the `members` that have not been removed from `all`.
    fn configs(&self, members: &[Member], all: &[Member]) -> Result<Vec<ServerConfig>> {
        // Bind all ports first, so that nothing is written if one is in use.
        let mut plans = Vec::new();
        for member in members {
            let mut plan = self.settings(member, all).plan()?;
            plan.config.controls_url.clone_from(&self.controls_url);
            plan.bind().map_err(|error| explain(&error, all))?;
            plans.push(plan);
        }
        if let Some(certs) = &self.certs {
            prepare_certs(certs, members)?;
        }
        plans.into_iter().map(Plan::load).collect()
    }

    /// Returns the settings with which `quorate serve` would run a member.
    fn settings(&self, member: &Member, all: &[Member]) -> Settings {
        // Without a leader, a restarted member has not yet learned the origins of the dashboards.
        let origins = all.iter().map(|it| it.client_url.as_str()).chain(self.cors.as_deref());
        Settings {
            name: Some(member.name.clone()),
            data_dir: Some(self.data_dir.join(&member.name)),
            listen_client_urls: Some(member.client_url.clone()),
            listen_peer_urls: Some(member.peer_url.clone()),
            initial_cluster: Some(initial_cluster(all, self.schemes()[0])),
            initial_cluster_token: Some(TOKEN.to_owned()),
            heartbeat_interval: self.heartbeat_interval,
            election_timeout: self.election_timeout,
            election_timeout_max: self.election_timeout_max,
            auto_compaction_mode: self.auto_compaction_mode,
            auto_compaction_retention: self.auto_compaction_retention,
            watch_progress_notify_interval: self.watch_progress_notify_interval,
            backup_url: self.backup_url.clone(),
            host_whitelist: self.host_whitelist.clone(),
            cors: Some(Vec::from_iter(origins).join(",")),
            certs: self.certs.as_ref().map(|certs| certs.join(&member.name)),
            ..Settings::default()
        }
    }

    fn banner(&self, members: &[Member], servers: &[Server]) -> String {
        let (count, data_dir) = (members.len(), self.data_dir.display());
        let noun = if count == 1 { "member" } else { "members" };
        let mut text = format!("quorate dev: {count} {noun} in this process, data in {data_dir}\n");
        if cfg!(debug_assertions) {
            text += UNOPTIMISED;
        }
        text += &format!("\n  {:<8} {:<24} {:<24} id\n", "member", "clients", "peers");
        for (member, server) in members.iter().zip(servers) {
            let Member { name, client_url, peer_url, .. } = member;
            let id = server.id();
            text += &format!("  {name:<8} {client_url:<24} {peer_url:<24} {id:x}\n");
        }
        text
    }
}

/// Returns the value of `--initial-cluster`.
fn initial_cluster(members: &[Member], scheme: &str) -> String {
    let pair = |it: &Member| format!("{}={scheme}://{}", it.name, address_of(&it.peer_url));
    Vec::from_iter(members.iter().map(pair)).join(",")
}

/// Creates `certs` if it does not exist, and checks that it has a folder for each member.
fn prepare_certs(certs: &Path, members: &[Member]) -> Result<()> {
    if !certs.exists() {
        let hosts = members.iter().map(|it| (it.name.clone(), vec!["127.0.0.1".to_owned()]));
        Directory::create(certs, &Vec::from_iter(hosts), LIFETIME)?;
    }
    for folder in members.iter().map(|member| certs.join(&member.name)) {
        ensure!(
            folder.is_dir(),
            "{} does not exist; add that member with 'quorate certs', or name a new directory",
            folder.display()
        );
    }
    Ok(())
}

fn advice(members: &[Member], servers: &[Server], took: Duration, certs: Option<&Path>) -> String {
    let leader = members.iter().zip(servers).find(|(_, server)| server.is_leader());
    let leader = leader.map_or("a member", |(member, _)| &member.name);
    let program = std::env::args().next().unwrap_or_else(|| "quorate".into());
    let (program, browser) = match certs {
        // A browser has neither the CA nor a client certificate.
        Some(certs) => (format!("{program} --certs {}", certs.join(ROOT).display()), String::new()),
        None => (program, format!("open {}/ in a browser, or ", members[0].client_url)),
    };
    let all: Vec<_> =
        members.iter().map(|member| member.client_url.trim_start_matches("http://")).collect();
    let (first, last) = (all[0], all[all.len() - 1]);
    format!(
        "\nready after {:.2} s; {leader} is the leader. In another terminal:\n\n  \
         {program} put greeting hello --endpoints {first}\n  \
         {program} get greeting --endpoints {last}\n  \
         {program} status --endpoints {}\n\n\
         To monitor the cluster, {browser}run\n  \
         {program} status --watch --endpoints {first}\n\n\
         Press Ctrl-C to stop the cluster. Its data is kept.\n",
        took.as_secs_f64(),
        all.join(","),
    )
}

/// Waits until any member stops, and returns its position and the reason.
async fn first_to_stop(servers: &[Server]) -> (usize, Halted) {
    if servers.is_empty() {
        return pending().await;
    }
    let (halted, position, _) = select_all(servers.iter().map(|it| Box::pin(it.stopped()))).await;
    (position, halted)
}

/// Waits until all members are ready. Never returns if one has stopped.
async fn all_ready(servers: &[Server]) {
    for server in servers {
        if !server.ready().await {
            return pending().await;
        }
    }
}

/// Stops the members. The leader stops last, so that the followers do not log its loss.
async fn stop(mut servers: Vec<Server>) -> Result<()> {
    servers.sort_by_key(Server::is_leader);
    if let Some(leader) = servers.last() {
        leader.flush_backup().await;
    }
    for server in servers {
        if let failed @ Halted::Failed(_) = server.stop().await {
            bail!("unclean shutdown: {failed}");
        }
    }
    Ok(())
}

/// Describes a failure to bind a port. If the port is in use, the error suggests other ports.
fn explain(BindError { url, cause, .. }: &BindError, all: &[Member]) -> anyhow::Error {
    let port = url.rsplit(':').next().unwrap_or_default();
    if cause.kind() != ErrorKind::AddrInUse {
        return anyhow!("cannot listen on port {port}: {cause}; see --client-ports");
    }
    let others = Vec::from_iter(all.iter().map(|it| another(it.port).to_string())).join(",");
    anyhow!(
        "port {port} is already in use; stop the process that uses it (another 'quorate dev'?), or \
         choose other ports: quorate dev --client-ports {others}"
    )
}

/// Returns an alternative to suggest for `port`.
fn another(port: u16) -> u16 {
    const DISTANCE: u16 = 1000;
    if port < u16::MAX - DISTANCE { port + DISTANCE } else { port - DISTANCE }
}
