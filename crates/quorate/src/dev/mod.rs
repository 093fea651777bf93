//! `quorate dev`: a durable cluster in one process, for experiments and development.

mod all_stopped;
mod controls;
mod dashboard;
mod fault;
mod free_ports;
mod local_cluster;

use std::future::pending;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use futures_util::future::{select_all, try_join_all};
use quorate_backup::initial_cluster::Cluster;
use quorate_config::help::{self, ShowDefault};
use quorate_config::{BindError, CompactionMode, Plan, Retention, Settings, address_of, duration};
use quorate_node::{Halted, Timing};
use quorate_server::{
    AutoCompaction, DevUrls, FirstStartError, Host, MemberSettings, Server, ServerConfig,
    ServerError, explain_halt,
};
use quorate_tls::pki::{Directory, LIFETIME, ROOT};
use tokio::sync::mpsc::Receiver;

use self::all_stopped::Notice;
use self::controls::{Change, Failure, MemberState, Request, State};
use self::dashboard::Dashboard;
use self::fault::Fault;
use self::free_ports::FreePorts;
use self::local_cluster::LocalCluster;
use crate::output;
use crate::supervisor::{self, ShutdownSignals};

/// The token of the cluster, from which its ids are derived.
const TOKEN: &str = "quorate-dev";

const DATA_DIR_DEFAULT: &str = "quorate-dev";

/// The default client port of the first member, which is also etcd's.
const CLIENT_PORT_FIRST: u16 = 2379;

/// The port of the dashboard, if the members have their default ports.
const DASHBOARD_PORT: u16 = 2378;

/// The factor of a member's number in its default client port: `dev2` gets 22379.
const CLIENT_PORT_FACTOR: u16 = 10_000;

/// The line of the banner in a build without optimisation.
const UNOPTIMISED: &str =
    "This build is unoptimised. For a fast one, run: cargo run --release -p quorate -- dev\n";

/// The variable that the image sets.
const CONTAINER_VARIABLE: &str = "QUORATE_IN_CONTAINER";

/// The lines of the banner in a container, where a published port does not reach 127.0.0.1.
const IN_CONTAINER: &str = "
To reach these URLs from outside the container, run it with --network host.
Publishing ports with -p does not work, because the members listen only on 127.0.0.1.
";

/// Run a durable Raft cluster in this process.
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
The members listen for clients on 127.0.0.1:2379, :22379, :32379, … Each peer port is one higher.
The data is kept across restarts. If you remove a member, the others keep running.
The commands above, and the dashboard, can stop, start and isolate each member.

Examples:
  quorate dev
  quorate dev --members 1 --data-dir /tmp/scratch
  quorate dev --free-ports --data-dir \"$(mktemp -d)\"
  quorate dev --election-timeout 5s --heartbeat-interval 1s
  quorate dev --certs dev-certs --data-dir quorate-dev-tls
  quorate dev --lease-duration 800ms
  quorate dev stop leader             in another terminal; then: quorate dev start

Exit status: 0 after Ctrl-C, 1 if a member fails, 2 for a usage error."
)]
pub(crate) struct Dev {
    #[command(subcommand)]
    fault: Option<Fault>,

    /// Number of members
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=6))]
    members: u16,

    /// Data directory; created if missing
    #[arg(long, value_name = "DIR", default_value = DATA_DIR_DEFAULT, env = "QUORATE_DATA_DIR")]
    #[arg(global = true)]
    data_dir: PathBuf,

    /// Client ports, one per member; each member's peer port is its client port plus one
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    client_ports: Vec<u16>,

    /// Choose free ports, if possible those of the last run with this data; the line
    /// 'export QUORATE_ENDPOINTS=…' names them once the cluster is ready
    #[arg(long, conflicts_with = "client_ports")]
    free_ports: bool,

    /// Time between the leader's heartbeats
    #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL",
          value_parser = duration::parse_millis)]
    #[arg(show_default = help::duration(Timing::default().heartbeat_interval))]
    heartbeat_interval: Option<u64>,

    /// Minimum time without a leader before a member starts an election
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT",
          value_parser = duration::parse_millis)]
    #[arg(show_default = help::duration(Timing::default().election_timeout))]
    election_timeout: Option<u64>,

    /// Maximum election timeout [default: twice --election-timeout]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX",
          value_parser = duration::parse_millis)]
    election_timeout_max: Option<u64>,

    /// Let the leader serve reads locally for this long after a heartbeat that a quorum
    /// acknowledged (a leader lease); must be below --election-timeout [default: off]
    #[arg(long, value_name = "DURATION", env = "QUORATE_LEASE_DURATION",
          value_parser = duration::parse_millis)]
    lease_duration: Option<u64>,

    /// Maximum difference between the members' clock rates, in thousandths; used with
    /// --lease-duration
    #[arg(long, value_name = "THOUSANDTHS", env = "QUORATE_CLOCK_DRIFT_MAX")]
    #[arg(show_default = Settings::CLOCK_DRIFT_DEFAULT)]
    clock_drift_max: Option<u32>,

    /// Unit of --auto-compaction-retention
    #[arg(long, value_enum, value_name = "MODE", env = "QUORATE_AUTO_COMPACTION_MODE")]
    #[arg(show_default = help::choice(CompactionMode::default()))]
    auto_compaction_mode: Option<CompactionMode>,

    /// History to retain: a duration or a number of hours, or in revision mode a number of
    /// revisions; 0 disables automatic compaction
    #[arg(long, value_name = "AMOUNT", env = "QUORATE_AUTO_COMPACTION_RETENTION")]
    #[arg(show_default = help::retention(AutoCompaction::default()))]
    auto_compaction_retention: Option<Retention>,

    /// Time between progress notifications to idle watchers that request them
    #[arg(long, value_name = "DURATION", env = "QUORATE_WATCH_PROGRESS_NOTIFY_INTERVAL",
          alias = "experimental-watch-progress-notify-interval",
          value_parser = duration::parse_go_millis)]
    #[arg(show_default = help::duration(MemberSettings::default().watch_progress_interval))]
    watch_progress_notify_interval: Option<u64>,

    /// Directory or s3://BUCKET/PATH that receives a continuous backup
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,

    /// Bootstrap a cluster even if --backup-url holds another cluster's archive
    #[arg(long, requires = "backup_url")]
    backup_new_archive: bool,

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
    controls_url: String,

    #[arg(skip)]
    dashboard_url: String,

    #[arg(skip = Instant::now())]
    begun: Instant,
}

/// The name, the addresses and the state of one member.
#[derive(Clone)]
struct Member {
    name: String,
    /// The client port. The peer port is one higher.
    port: u16,
    client_url: String,
    peer_url: String,
    state: State,
}

/// A server that has stopped by itself.
struct StoppedServer {
    /// The position in [`LocalCluster::servers`].
    position: usize,
    halted: Halted,
}

impl Dev {
    /// Runs the cluster until a shutdown signal arrives, or changes a cluster that already runs.
    pub(crate) async fn run(mut self) -> Result<()> {
        if let Some(fault) = self.fault.take() {
            return fault.run(&self.data_dir).await;
        }

        // A signal during the start takes effect once all members can be stopped in order.
        let signals = ShutdownSignals::catch()?;

        let reserve = || FreePorts::reserve(self.members, &self.data_dir);
        let free_ports = self.free_ports.then(reserve).transpose()?;
        if let Some(free_ports) = &free_ports {
            self.client_ports = free_ports.client_ports();
        }

        // Removed members do not start. They stay in `--initial-cluster`, which determines the ids.
        let founders = self.founders()?;
        let mut members = founders.clone();
        members.retain(|member| !self.removed_dir(member).exists());
        self.ensure_any(&members)?;
        self.check_layout(&members)?;
        self.check_founders(&members, &founders)?;

        // The members report these URLs, so both must be known before they start.
        let dashboard = self.listen_for_dashboard().await?;
        self.dashboard_url = format!("{}://{}/", self.scheme(), dashboard.address);
        let controls = controls::listen().await?;
        self.controls_url.clone_from(&controls.page_url);

        let host = Host::detect(founders.len())?;

        // Until here, the system could have given one of these ports to the listeners above.
        drop(free_ports);
        let servers = self.start(&host, &members, &founders).await?;

        if self.free_ports {
            free_ports::save(&self.client_ports, &self.data_dir)?;
        }
        let _lock = controls::store_url(&self.data_dir, &controls.terminal_url)?;
        if !self.client_ports.is_empty() {
            dashboard.save_port(&self.data_dir)?;
        }
        output::print(self.banner(&members, &servers))?;

        let mut cluster = LocalCluster {
            servers,
            members,
            host,
            dashboard,
            had_users: false,
            stopped_index_max: 0,
        };
        let signal = self.serve(&mut cluster, controls.requests, signals).await?;

        tracing::info!(signal, "stopping");
        supervisor::notify("STOPPING=1");
        stop(cluster.servers).await?;

        // The leading newline ends the line on which the terminal echoed `^C`.
        output::print(format!("\nstopped; data kept in {}\n", self.data_dir.display()))?;
        Ok(())
    }

    /// Opens the dashboard's port. If possible, it is that of the last run, where a page may wait.
    async fn listen_for_dashboard(&self) -> Result<Dashboard> {
        let port = if self.client_ports.is_empty() {
            DASHBOARD_PORT
        } else {
            // Each member needs its client port and the one above it.
            let is_taken = |port: &u16| {
                self.client_ports.contains(port)
                    || self.client_ports.contains(&port.saturating_sub(1))
            };
            Dashboard::last_port(&self.data_dir).filter(|port| !is_taken(port)).unwrap_or(0)
        };

        // Only a member has a certificate, so with TLS the port cannot answer by itself.
        let notice = self.certs.is_none().then(|| Notice { start_command: self.start_command() });
        Dashboard::listen(port, notice).await
    }

    /// Returns the command that starts all members from any working directory.
    fn start_command(&self) -> String {
        let absolute = std::path::absolute(&self.data_dir);
        let path = absolute.as_deref().unwrap_or(&self.data_dir).display().to_string();

        let is_plain = path.chars().all(|sign| sign.is_alphanumeric() || "/._-".contains(sign));
        let word = if is_plain { path } else { format!("'{}'", path.replace('\'', r"'\''")) };
        format!("quorate dev start --data-dir {word}")
    }

    /// Starts a server for each of `members`, and returns the servers in the same order.
    async fn start(
        &self,
        host: &Host,
        members: &[Member],
        founders: &[Member],
    ) -> Result<Vec<Server>> {
        let start = async |config: ServerConfig| {
            let directory = config.data_dir.display().to_string();
            let started = Server::start(config, host.clone()).await;

            // The server's advice names a flag that only `serve` has.
            ensure!(
                !matches!(started, Err(ServerError::FirstStart(FirstStartError::Archive(_)))),
                "{directory} has no data, but --backup-url already has a continuous backup. To \
                 restore it, pass that URL to 'quorate serve --initial-restore'. For an empty \
                 cluster, choose another --backup-url, or add --backup-new-archive"
            );
            started.with_context(|| format!("cannot start the member in {directory}"))
        };

        // An empty member may need the answers of the others, so all start together.
        try_join_all(self.configs(members, founders)?.into_iter().map(start)).await
    }

    /// Announces readiness, and handles stopped members and the requests to the controls. Returns
    /// the name of the signal that ends it.
    async fn serve(
        &self,
        cluster: &mut LocalCluster,
        mut requests: Receiver<Request>,
        mut signals: ShutdownSignals,
    ) -> Result<&'static str> {
        let mut is_ready = false;

        loop {
            // Each branch below may change the running members.
            cluster.connect_dashboard();

            tokio::select! {
                () = all_ready(&cluster.servers), if !is_ready => {
                    is_ready = true;
                    supervisor::notify("READY=1");
                    output::print(self.advice(cluster))?;
                }
                stopped = first_to_stop(&cluster.servers) => {
                    self.on_stopped(cluster, stopped).await?;
                }
                Some(Request { change, reply }) = requests.recv(), if is_ready => {
                    let states = self.control(cluster, change).await;
                    // The browser may have closed the connection.
                    reply.send(states).ok();
                }
                signal = signals.next() => return Ok(signal),
            }
        }
    }

    /// Applies the requested change, if any, and returns the states of all members.
    async fn control(
        &self,
        cluster: &mut LocalCluster,
        change: Option<Change>,
    ) -> Result<Vec<MemberState>, Failure> {
        let Some(Change { wanted, origin }) = change else { return Ok(cluster.states()) };
        let checked = cluster.check(&origin).await;
        checked.map_err(|refusal| Failure::of_refusal(refusal, &self.start_command()))?;

        let MemberState { name, state } = wanted;
        let mut position = cluster.position_of(&name)?;

        match state {
            State::Stopped => cluster.stop_member(position).await?,
            State::Running | State::Isolated => {
                // A restart moves the member, because the running ones come first in the list.
                if !cluster.has_server(position) {
                    position = self.restart(cluster, position).await?;
                }

                cluster.members[position].state = state;
                cluster.servers[position].set_isolated(state == State::Isolated);
            }
        }

        Ok(cluster.states())
    }

    /// Starts the stopped member at `position`, and returns its new position.
    async fn restart(&self, cluster: &mut LocalCluster, position: usize) -> Result<usize> {
        let founders = self.founders()?;
        let member = &cluster.members[position..=position];
        let started = self.start(&cluster.host, member, &founders).await?;

        // The new server comes last, and its member must have the same position.
        let new_position = cluster.servers.len();
        cluster.members.swap(position, new_position);
        cluster.servers.extend(started);
        Ok(new_position)
    }

    /// Continues without a member that was removed. Fails if it stopped for any other reason.
    async fn on_stopped(&self, cluster: &mut LocalCluster, stopped: StoppedServer) -> Result<()> {
        let StoppedServer { position, halted } = stopped;
        let is_removed = matches!(halted, Halted::Removed | Halted::NotAFounder);
        let directory = self.data_dir.join(&cluster.members[position].name);
        let reason = explain_halt(&halted);
        ensure!(is_removed, "the member in {} stopped: {reason}", directory.display());

        cluster.servers.remove(position).stop().await;
        let member = cluster.members.remove(position);
        self.on_removed(&member, &cluster.members)
    }

    /// Renames the directory of a removed member, so that later runs omit that member. If the
    /// process ends first, the member learns of its removal again in the next run.
    fn on_removed(&self, member: &Member, others: &[Member]) -> Result<()> {
        let from = self.data_dir.join(&member.name);
        let to = self.removed_dir(member);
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

    /// Returns the directory that has a member's data after its removal.
    fn removed_dir(&self, member: &Member) -> PathBuf {
        self.data_dir.join(format!("{}.removed", member.name))
    }

    /// Fails if no member is left.
    fn ensure_any(&self, members: &[Member]) -> Result<()> {
        ensure!(
            !members.is_empty(),
            "all members in {} were removed; for a new cluster, change --data-dir",
            self.data_dir.display(),
        );
        Ok(())
    }

    /// Refuses to found an empty cluster in the directory of one member, such as a restored one.
    fn check_layout(&self, members: &[Member]) -> Result<()> {
        let has_own_data = members.iter().any(|member| self.data_dir.join(&member.name).exists());
        let has_member_data = quorate_backup::data_dir::files(&self.data_dir).exists();
        ensure!(
            has_own_data || !has_member_data,
            "{0} has the data of a single member, which 'dev' would ignore; \
             run 'quorate serve --data-dir {0}', or change --data-dir",
            self.data_dir.display(),
        );
        Ok(())
    }

    /// Returns the scheme of the members' URLs.
    fn scheme(&self) -> &'static str {
        if self.certs.is_some() { "https" } else { "http" }
    }

    /// Fails if the data belongs to a cluster that these `founders` cannot continue. Other ports
    /// are allowed, because members with data find each other at the addresses in their settings.
    fn check_founders(&self, members: &[Member], founders: &[Member]) -> Result<()> {
        let mut stored_ids = Vec::new();
        for member in members {
            let files = quorate_backup::data_dir::files(&self.data_dir.join(&member.name));
            let owner = quorate_node::internal::start::owner(&files).map_err(ServerError::from)?;
            stored_ids.extend(owner.map(|owner| owner.cluster));
        }

        // A cluster's id is derived from its first peer URLs, so the stored id reveals the scheme.
        let other_scheme = if self.certs.is_some() { "http" } else { "https" };
        ensure!(
            !stored_ids.contains(&cluster_id(founders, other_scheme)?),
            "the cluster in {} was created {} --certs; start it that way, or change --data-dir",
            self.data_dir.display(),
            if self.certs.is_some() { "without" } else { "with" },
        );

        // An empty member would wait for a second founding, and too few would elect no leader.
        let own_id = cluster_id(founders, self.scheme())?;
        let omits_member = self.data_dir.join(format!("dev{}", founders.len() + 1)).exists();
        let has_same_members = stored_ids.len() == members.len() && !omits_member;
        ensure!(
            has_same_members || stored_ids.iter().all(|id| *id == own_id),
            "the cluster in {} was created with other --members or ports; start it as before, or \
             choose a new directory for this one, such as --data-dir quorate-dev-{}",
            self.data_dir.display(),
            founders.len(),
        );

        Ok(())
    }

    /// Returns the initial members of the cluster, including those that were removed since.
    fn founders(&self) -> Result<Vec<Member>> {
        let scheme = self.scheme();

        let mut founders = Vec::new();
        for (position, port) in self.ports()?.into_iter().enumerate() {
            let peer_port = port.checked_add(1).context("a client port must be below 65535")?;
            founders.push(Member {
                name: format!("dev{}", position + 1),
                port,
                client_url: format!("{scheme}://127.0.0.1:{port}"),
                peer_url: format!("{scheme}://127.0.0.1:{peer_port}"),
                state: State::Running,
            });
        }

        Ok(founders)
    }

    /// Returns the client port of each founder. Fails if two members would share any port.
    fn ports(&self) -> Result<Vec<u16>> {
        let ports: Vec<u16> = if self.client_ports.is_empty() {
            (1..=self.members).map(default_client_port).collect()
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
            let peer_port = port.saturating_add(1);
            let is_unique = ports.iter().filter(|other| *other == port).count() == 1;
            ensure!(
                is_unique && !ports.contains(&peer_port),
                "--client-ports: {port} and {peer_port} are the client and peer ports of one \
                 member; choose client ports that are at least 2 apart",
            );
        }

        Ok(ports)
    }

    /// Binds the ports of `members`, and returns their configurations.
    fn configs(&self, members: &[Member], founders: &[Member]) -> Result<Vec<ServerConfig>> {
        // Bind all ports first, so that nothing is written if one is in use.
        let mut plans = Vec::new();
        for member in members {
            let mut plan = self.settings(member, founders).plan()?;
            plan.config.member.dev_urls = Some(DevUrls {
                member: member.client_url.clone(),
                dashboard: self.dashboard_url.clone(),
                controls: self.controls_url.clone(),
                start_command: self.start_command(),
            });
            plan.bind().map_err(|error| explain_bind_error(&error, founders))?;
            plans.push(plan);
        }

        if let Some(certs) = &self.certs {
            prepare_certs(certs, members)?;
        }

        let configs: Result<_, _> = plans.into_iter().map(Plan::load).collect();
        Ok(configs?)
    }

    /// Returns the settings with which `quorate serve` would run a member.
    fn settings(&self, member: &Member, founders: &[Member]) -> Settings {
        Settings {
            name: Some(member.name.clone()),
            data_dir: Some(self.data_dir.join(&member.name)),
            listen_client_urls: Some(member.client_url.clone()),
            listen_peer_urls: Some(member.peer_url.clone()),
            initial_cluster: Some(initial_cluster(founders, self.scheme())),
            initial_cluster_token: Some(TOKEN.to_owned()),
            heartbeat_interval: self.heartbeat_interval,
            election_timeout: self.election_timeout,
            election_timeout_max: self.election_timeout_max,
            lease_duration: self.lease_duration,
            clock_drift_max: self.clock_drift_max,
            auto_compaction_mode: self.auto_compaction_mode,
            auto_compaction_retention: self.auto_compaction_retention,
            watch_progress_notify_interval: self.watch_progress_notify_interval,
            backup_url: self.backup_url.clone(),
            backup_new_archive: Some(self.backup_new_archive),
            host_whitelist: self.host_whitelist.clone(),
            cors: self.cors.clone(),
            certs: self.certs.as_ref().map(|certs| certs.join(&member.name)),
            ..Settings::default()
        }
    }

    /// Returns the text that lists the members after their start.
    fn banner(&self, members: &[Member], servers: &[Server]) -> String {
        let count = members.len();
        let noun = if count == 1 { "member" } else { "members" };
        let data_dir = self.data_dir.display();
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
        if std::env::var_os(CONTAINER_VARIABLE).is_some() {
            text += IN_CONTAINER;
        }

        text
    }

    /// Returns the text that suggests the first commands, once the cluster is ready.
    fn advice(&self, cluster: &LocalCluster) -> String {
        let LocalCluster { members, servers, .. } = cluster;
        let seconds = self.begun.elapsed().as_secs_f64();
        let leader = match servers.iter().position(Server::is_leader) {
            Some(position) => members[position].name.as_str(),
            None => "a member",
        };

        let mut program = std::env::args().next().unwrap_or_else(|| "quorate".into());
        let mut stop_leader = format!("{program} dev stop leader");
        if self.data_dir != Path::new(DATA_DIR_DEFAULT) {
            stop_leader += &format!(" --data-dir {}", self.data_dir.display());
        }
        if let Some(certs) = &self.certs {
            program += &format!(" --certs {}", certs.join(ROOT).display());
        }

        // A browser has neither the CA nor a client certificate.
        let browser = if self.certs.is_some() {
            String::new()
        } else {
            format!("open {} in a browser, or ", self.dashboard_url)
        };

        let endpoints: Vec<_> =
            members.iter().map(|member| member.client_url.trim_start_matches("http://")).collect();

        // With all endpoints, the commands still work after the user has stopped a member.
        let all = endpoints.join(",");

        // A smaller cluster has no majority without its leader.
        let failover = if members.len() >= 3 {
            format!("To see an election, run\n  {stop_leader}\n\n")
        } else {
            String::new()
        };

        format!(
            "\nready after {seconds:.2} s; {leader} is the leader. In another terminal:\n\n  \
             export QUORATE_ENDPOINTS={all}\n  \
             {program} put greeting hello\n  \
             {program} get greeting\n  \
             {program} status\n\n\
             {failover}\
             To monitor the cluster, {browser}run\n  \
             {program} status --watch\n\n\
             Press Ctrl-C to stop the cluster. Its data is kept.\n"
        )
    }
}

/// Returns the default client port of a member. The first member has the number 1.
fn default_client_port(number: u16) -> u16 {
    if number == 1 { CLIENT_PORT_FIRST } else { number * CLIENT_PORT_FACTOR + CLIENT_PORT_FIRST }
}

/// Returns the id that the cluster gets if the peer URLs of its founders have this scheme.
fn cluster_id(founders: &[Member], scheme: &str) -> Result<u64> {
    let cluster = Cluster::parse(&initial_cluster(founders, scheme), TOKEN)?;
    Ok(cluster.id)
}

/// Returns the value of `--initial-cluster`.
fn initial_cluster(founders: &[Member], scheme: &str) -> String {
    let entries: Vec<_> = founders
        .iter()
        .map(|founder| format!("{}={scheme}://{}", founder.name, address_of(&founder.peer_url)))
        .collect();
    entries.join(",")
}

/// Creates `certs` if it does not exist, and checks that it has a folder for each member.
fn prepare_certs(certs: &Path, members: &[Member]) -> Result<()> {
    if !certs.exists() {
        let hosts: Vec<_> = members
            .iter()
            .map(|member| (member.name.clone(), vec!["127.0.0.1".to_owned()]))
            .collect();
        Directory::create(certs, &hosts, LIFETIME)?;
    }

    for member in members {
        let folder = certs.join(&member.name);
        ensure!(
            folder.is_dir(),
            "{} does not exist; add that member with 'quorate certs', or name a new directory",
            folder.display()
        );
    }

    Ok(())
}

/// Waits until any server stops. Never returns if there is no server.
async fn first_to_stop(servers: &[Server]) -> StoppedServer {
    // The dashboard can stop all members, and `select_all` panics without a future.
    if servers.is_empty() {
        return pending().await;
    }

    let stops = servers.iter().map(|server| Box::pin(server.stopped()));
    let (halted, position, _) = select_all(stops).await;
    StoppedServer { position, halted }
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
            bail!("unclean shutdown: {}", explain_halt(&failed));
        }
    }

    Ok(())
}

/// Describes a failure to bind a port. If the port is in use, the error suggests other ports.
fn explain_bind_error(error: &BindError, founders: &[Member]) -> anyhow::Error {
    let BindError { url, cause, .. } = error;
    let port = url.rsplit(':').next().unwrap_or_default();
    if cause.kind() != ErrorKind::AddrInUse {
        return anyhow!("cannot listen on port {port}: {cause}; see --client-ports");
    }

    let alternatives: Vec<_> =
        founders.iter().map(|founder| alternative_port(founder.port).to_string()).collect();
    anyhow!(
        "port {port} is already in use; stop the process that uses it (another 'quorate dev'?), or \
         choose other ports: quorate dev --client-ports {}, or --free-ports",
        alternatives.join(","),
    )
}

/// Returns an alternative to suggest for `port`.
fn alternative_port(port: u16) -> u16 {
    const DISTANCE: u16 = 1000;

    if port < u16::MAX - DISTANCE { port + DISTANCE } else { port - DISTANCE }
}
