//! `quorate serve`: one member of a cluster.

mod preparation;

use std::cell::Cell;
use std::env;
use std::future::pending;
use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use clap::Args;
use quorate_config::{Configuration, Plan, Problems, ServeFlags, address_of};
use quorate_node::Halted;
use quorate_node::internal::log_texts::{CAPABILITIES, READY, SERVING, TRAFFIC};
use quorate_server::{API_VERSION, Host, Scope, Server, ServerConfig, explain_halt};

pub(crate) use self::preparation::Refusal;
use self::preparation::{Preparation, check_writable};
use crate::supervisor::{self, ShutdownSignals};

/// The variable that carries [`quorate_server::StartSettings::rejoin_urls`] across a [`restart`].
/// Unlike a file, it ends with the process, so a forged URL affects no later start.
const REJOIN_VARIABLE: &str = "_QUORATE_REJOIN_URLS";

/// Run one member of a Raft cluster.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  A single-member cluster, with its data in ./default.quorate:
    quorate serve

  The same with mutual TLS, from a folder of 'quorate certs' (docs/operating/security.md):
    quorate serve --name n1 --certs certs/n1

  The first of three members (run the same with n2 and n3, each on its own host):
    quorate serve --name n1 --data-dir /var/lib/quorate/data \\
      --listen-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380 \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

  A fourth member, which adds itself:
    quorate serve --name n4 --data-dir /var/lib/quorate/data \\
      --listen-client-urls http://10.0.0.4:2379 --listen-peer-urls http://10.0.0.4:2380 \\
      --join http://10.0.0.1:2379,http://10.0.0.2:2379

  The same with mutual TLS, as the client root (with a password: QUORATE_USER, QUORATE_PASSWORD):
    QUORATE_CLIENT_CERTS=certs/root quorate serve --name n4 --certs certs/n4 … --join https://…

  After the permanent loss of all other members; keeps this member's data:
    quorate serve --name n1 --data-dir /var/lib/quorate/data … --force-new-cluster

  With a cluster file that all hosts share (docs/reference/configuration.md):
    quorate serve --config cluster.toml --member n1

  In place of etcd, with its flags, ETCD_* variables or YAML file (docs/reference/etcd.md#settings):
    quorate --config-file etcd.conf.yml

Exit status: 0 after a shutdown by signal or a removal from the cluster, 1 if the member fails or
was removed before it started, 2 for a usage error.")]
pub(crate) struct Serve {
    #[command(flatten)]
    flags: ServeFlags,
}

/// The purpose of a peer listener, in the log.
const PEERS: &str = "peers";

/// A member with valid settings.
pub(crate) struct Planned {
    plan: Plan,
    preparation: Preparation,
    has_etcd_defaults: bool,
}

impl Planned {
    /// Validates the settings, and logs the warnings about them.
    pub(crate) fn new(configuration: Configuration) -> Result<Self, Problems> {
        for warning in &configuration.warnings {
            tracing::warn!("{warning}");
        }

        let settings = configuration.flags.settings.clone();
        let has_etcd_defaults = settings.has_etcd_defaults;
        let plan = configuration.plan()?;
        for warning in plan.warnings() {
            tracing::warn!("{warning}");
        }

        let preparation = Preparation { settings, join_urls: plan.join_urls.clone() };
        Ok(Self { plan, preparation, has_etcd_defaults })
    }

    /// Starts the member, announces its readiness, and runs it until it halts or a shutdown signal
    /// arrives.
    pub(crate) async fn run(self) -> Result<()> {
        let mut signals = ShutdownSignals::catch()?;

        let Self { mut plan, preparation, has_etcd_defaults } = self;
        check_writable(&plan.config.data_dir)?;
        plan.bind()?;
        let mut config = plan.load()?;
        config.start.rejoin_urls = inherited_rejoin_urls();
        warn_of_risky_settings(&config);

        let summary = Summary::new(&config, has_etcd_defaults);
        let members_in_process = 1;
        let host = Host::detect(members_in_process)?;

        // A start can wait long for other members. Each of its steps is safe against a crash, so it
        // may end at any point.
        let server = tokio::select! {
            biased;
            started = preparation.start(config, host) => started?,
            signal = signals.next() => {
                tracing::info!(signal, "stopping before the start is complete");
                return Ok(());
            }
        };

        summary.log_started(&server);

        // This future never completes, so only a halt or a signal ends the `select!`.
        let was_ready = Cell::new(false);
        let announce_readiness = async {
            let is_ready = server.ready().await;
            if is_ready {
                was_ready.set(true);
                if let Some(warning) = server.missing_backup() {
                    tracing::warn!("{warning}");
                }
                summary.log_ready();
                supervisor::notify("READY=1");
            }
            pending::<()>().await;
        };

        tokio::select! {
            () = announce_readiness => {}
            halted = server.stopped() => return on_halted(&halted, was_ready.get()),
            signal = signals.next() => tracing::info!(signal, "stopping"),
            () = server.restore_is_obsolete() => {
                server.stop().await;
                restart("the cluster runs without the restored data; restarting to join it", &[]);
                bail!("the member must start again");
            }
        }

        stop(server).await
    }
}

/// The facts that a member logs while it starts. They outlive the configuration, which
/// [`Server::start`] consumes.
struct Summary {
    name: String,
    /// The advertised client URLs, separated by commas.
    client_urls: String,
    listeners: Vec<ListenAddress>,
    has_client_tls: bool,
    leader_lease_ms: Option<u128>,
    has_etcd_defaults: bool,
}

impl Summary {
    fn new(config: &ServerConfig, has_etcd_defaults: bool) -> Self {
        Self {
            name: config.name.clone(),
            client_urls: config.clients.advertise_urls.join(","),
            listeners: listen_addresses(config),
            has_client_tls: config.clients.http.tls.is_some(),
            leader_lease_ms: config.node.lease.map(|lease| lease.duration.as_millis()),
            has_etcd_defaults,
        }
    }

    /// Logs the addresses, the leader lease and the ids of a member that has started.
    fn log_started(&self, server: &Server) {
        for &ListenAddress { serves, address } in &self.listeners {
            if serves != PEERS || server.listens_for_peers() {
                tracing::info!(serves, %address, "listening");
            }
        }
        if !server.listens_for_peers() {
            tracing::info!("the peer port is closed, because no peer or peer URL is known");
        }

        if let Some(duration_ms) = self.leader_lease_ms {
            tracing::info!(duration_ms, "leader leases are on");
        } else {
            tracing::info!("leader leases are off");
        }

        let name = self.name.as_str();
        let id = format!("{:x}", server.id());
        let cluster = format!("{:x}", server.cluster());
        tracing::info!(name, id, cluster, version = env!("CARGO_PKG_VERSION"), "member started");
    }

    /// Logs that the member serves clients, with the texts that scripts wait for in etcd's log.
    fn log_ready(&self) {
        if self.has_etcd_defaults {
            let manner = if self.has_client_tls { "securely" } else { "insecurely" };
            tracing::info!("{CAPABILITIES} {API_VERSION}");
            tracing::info!("{TRAFFIC} {manner}");
        }

        let urls = self.client_urls.as_str();
        tracing::info!(urls, status = SERVING, "{READY}");
    }
}

/// The purpose and the address of a TCP listener.
struct ListenAddress {
    /// The purpose: `clients`, `metrics` or `peers`.
    serves: &'static str,
    /// The address, with the port that the system chose for port 0.
    address: SocketAddr,
}

/// Returns the addresses of all listeners, except for Unix sockets.
fn listen_addresses(config: &ServerConfig) -> Vec<ListenAddress> {
    let mut addresses = Vec::new();

    for listener in &config.clients.listeners {
        let serves = if listener.scope == Scope::Probes { "metrics" } else { "clients" };
        if let Some(address) = listener.socket.tcp_address() {
            addresses.push(ListenAddress { serves, address });
        }
    }

    for socket in config.node.listeners.iter().chain(&config.node.tls_listeners) {
        if let Some(address) = socket.tcp_address() {
            addresses.push(ListenAddress { serves: PEERS, address });
        }
    }

    addresses
}

/// Warns of settings that work now, but can cause harm later or on other hosts.
fn warn_of_risky_settings(config: &ServerConfig) {
    if config.start.begins_new_archive {
        tracing::warn!(
            "started with --backup-new-archive: remove this flag once the cluster runs, or a \
             member without its disk may bootstrap another cluster"
        );
    }

    if config.node.force_new_cluster {
        tracing::warn!("started with --force-new-cluster: remove this flag before the next start");
    } else if config.start.keeps_revision {
        tracing::warn!("--bump-revision has no effect without --force-new-cluster; remove it");
    }

    if let Some(url) = config.clients.advertise_urls.iter().find(|url| has_wildcard_host(url)) {
        tracing::warn!(
            "the advertised client URL {url} works only on this host; set --advertise-client-urls \
             to an address that clients can reach"
        );
    }
}

/// Returns whether a URL has a wildcard address, which clients on other hosts cannot use.
fn has_wildcard_host(url: &str) -> bool {
    matches!(address_of(url).rsplit_once(':'), Some(("0.0.0.0" | "[::]", _)))
}

/// Stops the member after a shutdown signal.
async fn stop(server: Server) -> Result<()> {
    supervisor::notify("STOPPING=1");

    server.prepare_stop().await;
    if let failed @ Halted::Failed(_) = server.stop().await {
        bail!("unclean shutdown: {}", explain_halt(&failed));
    }

    tracing::info!("stopped");
    Ok(())
}

/// Logs `message`, and replaces the process by a new one. Returns only if that fails.
fn restart(message: &str, rejoin_urls: &[String]) {
    tracing::warn!("{message}");
    let error = supervisor::restart(REJOIN_VARIABLE, &rejoin_urls.join(","));
    tracing::error!(%error, "cannot restart; start this member again");
}

/// Returns the URLs that this process has passed to [`restart`], if any.
fn inherited_rejoin_urls() -> Vec<String> {
    let urls = env::var(REJOIN_VARIABLE).unwrap_or_default();
    urls.split_terminator(',').map(str::to_owned).collect()
}

/// Returns the command's result for a member that stopped without a signal. If the member can
/// recover at its next start, this restarts the program instead.
fn on_halted(halted: &Halted, was_ready: bool) -> Result<()> {
    if let Halted::MustRejoin { urls } = halted {
        let message = format!(
            "restarting to rejoin the cluster that called this member from {}; to bootstrap a new \
             cluster instead, stop that cluster and empty the data directory",
            urls.join(",")
        );
        restart(&message, urls);
    }

    // A removal while serving is a success, so that a supervisor does not restart the member.
    // A member that was removed before it became ready has failed to start.
    let reason = explain_halt(halted);
    ensure!(*halted == Halted::Removed && was_ready, "the member stopped: {reason}");
    tracing::warn!("{reason}");
    Ok(())
}
