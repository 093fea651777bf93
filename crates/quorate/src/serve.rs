//! `quorate serve`: one member of a cluster.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use clap::{ArgMatches, Args};
use quorate::settings::etcd::Compatibility;
use quorate::settings::{Plan, Settings, Sources, address_of};
use quorate_node::log_texts::{CAPABILITIES, READY, SERVING, TRAFFIC};
use quorate_node::{Halted, has_lost_entries};
use quorate_server::{API_VERSION, Host, Scope, Server, ServerConfig, data_dir};

use crate::supervisor;

/// The file from which a start script learns that the cluster has removed this member.
const REMOVED_FILE: &str = "removed";

/// Run one member of a cluster.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  A single-member cluster, with its data in ./default.quorate:
    quorate serve

  The same with mutual TLS, from a folder of 'quorate certs' (docs/operating/tls.md):
    quorate serve --name n1 --certs certs/n1

  The first of three members (run the same with n2 and n3, each on its own host):
    quorate serve --name n1 --data-dir /var/lib/quorate \\
      --listen-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380 \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

  A fourth member, after 'quorate member add n4 --peer-urls …':
    quorate serve --name n4 --data-dir /var/lib/quorate \\
      --listen-client-urls http://10.0.0.4:2379 --listen-peer-urls http://10.0.0.4:2380 \\
      --initial-cluster n1=http://10.0.0.1:2380,n4=http://10.0.0.4:2380 \\
      --initial-cluster-state existing

  After the permanent loss of all other members; keeps this member's data:
    quorate serve --name n1 --data-dir /var/lib/quorate --initial-cluster … --force-new-cluster

  With a configuration file, whose keys are the flag names:
    quorate serve --config quorate.toml

  With a cluster file that all hosts share (docs/operating/configuration.md):
    quorate serve --config cluster.toml --member n1

  In place of etcd, with its flags, ETCD_* variables or YAML file (docs/operating/configuration.md):
    quorate --config-file etcd.conf.yml

Exit status: 0 after a shutdown by signal or a removal from the cluster, 1 if the member fails or
was removed before it started, 2 for a usage error.")]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) sources: Sources,
}

impl Serve {
    /// Validates the settings. `flags` are the matches of this command.
    pub(crate) fn plan(self, flags: &ArgMatches, compatibility: Compatibility) -> Result<Planned> {
        let Compatibility { has_etcd_defaults, wal_dir, warnings } = compatibility;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        let settings = self.sources.read(flags)?;
        let plan = Settings { has_etcd_defaults, etcd_wal_dir: wal_dir, ..settings }.plan()?;
        for warning in plan.warnings() {
            tracing::warn!("{warning}");
        }
        Ok(Planned { plan, has_etcd_defaults })
    }
}

/// A member with valid settings.
pub(crate) struct Planned {
    plan: Plan,
    has_etcd_defaults: bool,
}

impl Planned {
    /// Runs the member until a shutdown signal arrives.
    pub(crate) async fn run(self) -> Result<()> {
        let Self { mut plan, has_etcd_defaults } = self;
        plan.bind()?;
        let config = plan.load()?;
        if config.force_new_cluster {
            tracing::warn!(
                "started with --force-new-cluster: remove this flag before the next start"
            );
        }
        warn_of_unspecified(&config.advertise_client_urls);
        let name = config.name.clone();
        let urls = config.advertise_client_urls.join(",");
        let files = data_dir::files(&config.data_dir);
        let listeners = listeners(&config);
        let manner = if config.client_tls.is_some() { "securely" } else { "insecurely" };
        let server = Server::start(config, Host::detect(1)?).await?;
        // A forced new cluster makes the data valid again.
        fs::remove_file(files.join(REMOVED_FILE)).ok();
        for (serves, address) in listeners {
            tracing::info!(serves, %address, "listening");
        }
        let (id, cluster) = (format!("{:x}", server.id()), format!("{:x}", server.cluster()));
        tracing::info!(name, id, cluster, version = env!("CARGO_PKG_VERSION"), "member started");
        let was_ready = Cell::new(false);
        let ready = async {
            if server.ready().await {
                was_ready.set(true);
                if has_etcd_defaults {
                    tracing::info!("{CAPABILITIES} {API_VERSION}");
                    tracing::info!("{TRAFFIC} {manner}");
                }
                tracing::info!(urls, status = SERVING, "{READY}");
                supervisor::notify("READY=1");
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = ready => {}
            halted = server.stopped() => {
                if halted == Halted::MustRejoin || has_lost_entries(&files) {
                    tracing::warn!("restarting to rejoin the cluster");
                    let error = supervisor::restart();
                    tracing::error!(%error, "cannot restart; start this member again");
                }
                if halted == Halted::Removed {
                    // If this fails, the next start finds the removal again.
                    fs::write(files.join(REMOVED_FILE), "").ok();
                }
                return ended(&halted, was_ready.get());
            }
            signal = supervisor::shutdown_signal() => tracing::info!(signal = signal?, "stopping"),
        }
        supervisor::notify("STOPPING=1");
        server.prepare_stop().await;
        if let failed @ Halted::Failed(_) = server.stop().await {
            bail!("unclean shutdown: {failed}");
        }
        tracing::info!("stopped");
        Ok(())
    }
}

/// Returns the purpose and the address of each TCP listener, with the port chosen for port 0.
fn listeners(config: &ServerConfig) -> Vec<(&'static str, SocketAddr)> {
    let clients = config.client_listeners.iter().map(|listener| {
        (if listener.scope == Scope::Probes { "metrics" } else { "clients" }, &listener.socket)
    });
    let peers = config.peer_listeners.iter().chain(&config.peer_tls_listeners);
    let all = clients.chain(peers.map(|socket| ("peers", socket)));
    all.filter_map(|(serves, socket)| Some((serves, socket.tcp_address()?))).collect()
}

/// Warns if an advertised URL has a wildcard address, which clients on other hosts cannot use.
fn warn_of_unspecified(urls: &[String]) {
    let is_unspecified = |url: &&String| {
        let host = address_of(url).rsplit_once(':').map_or("", |(host, _)| host);
        ["0.0.0.0", "[::]"].contains(&host)
    };
    if let Some(url) = urls.iter().find(is_unspecified) {
        tracing::warn!(
            "the advertised client URL {url} works only on this host; set --advertise-client-urls \
             to an address that clients can reach"
        );
    }
}

/// Returns the command's result for a member that stopped without a signal. If the member was
/// removed from the cluster while serving, the command succeeds, so that a supervisor does not
/// restart it. If the member was removed before it became ready, the command fails.
fn ended(halted: &Halted, was_ready: bool) -> Result<()> {
    ensure!(*halted == Halted::Removed && was_ready, "the member stopped: {halted}");
    tracing::warn!("{halted}");
    Ok(())
}
