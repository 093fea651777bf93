//! The course of a run with one server: the start, the steps, and the checks after each step.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use fastrand::Rng;
use quorate_client::Options;
use quorate_harness::Server;
use quorate_harness::pki::Pki;
use quorate_net::Connector;
use quorate_tls::pki::LIFETIME;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;

use super::admin::Admin;
use super::clients::{Clients, REQUEST_TIMEOUT};
use super::host::{Host, Site, client_url};
use super::network::{Network, address, host_name};
use super::readiness::{Probes, is_ready};
use super::shares::{Outcome, Shares};
use super::{MEMBERS, Plan, Step};
use crate::check::archive;
use crate::cluster::{excerpt, name};
use crate::load::services::Topics;
use crate::load::{Credentials, Load};
use crate::report::{Verdict, progress};
use crate::run::interrupted;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time after a fault in which requests still count, so that a slow recovery lowers the share.
const AFTERMATH: Duration = Duration::from_secs(3);

/// A cluster on its hosts. The module `inject` has the methods for the faults.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) site: Site<'a>,
    pub(super) hosts: Vec<Host>,
    pub(super) admins: Vec<Admin>,
    pub(super) random: Rng,
    shares: BTreeMap<String, Shares>,
    failures: Vec<String>,
}

/// The running clients.
#[derive(Debug)]
struct Traffic {
    clients: Rc<Clients>,
    probes: Rc<Probes>,
    /// The clients of expiring leases, users, topics and counters.
    services: Rc<Load>,
    _tasks: JoinSet<()>,
}

/// Runs a plan with one server. Only the directory of a failed run remains afterwards.
pub(super) async fn run(plan: &Plan, network: &Network, server: Server) -> Result<Outcome> {
    let interrupted = interrupted()?;
    let mut directory = tempfile::Builder::new().prefix("quorate-faults-").tempdir()?;
    let pki = Pki::new(0);
    for member in 0..MEMBERS {
        let hosts = [host_name(member), address(member).to_string()];
        pki.directory.add_member(&name(member), &hosts, LIFETIME)?;
    }

    let path = directory.path().to_owned();
    let mut run = Run::new(Site { plan, network, server: &server, pki: &pki, directory: &path })?;
    progress(format_args!("seed {}: {server:?} in {}", plan.seed, path.display()));
    let verdict = tokio::select! {
        result = run.run_steps() => match result {
            Ok(()) => Verdict::Passed,
            Err(error) => {
                run.failures.push(format!("{error:#}"));
                Verdict::Failed
            }
        },
        () = interrupted => Verdict::Interrupted,
    };

    let Run { hosts, shares, failures, .. } = run;
    drop(hosts);
    directory.disable_cleanup(verdict == Verdict::Failed);
    let directory = (verdict == Verdict::Failed).then_some(path);
    Ok(Outcome { verdict, shares, failures, directory })
}

impl<'a> Run<'a> {
    fn new(site: Site<'a>) -> Result<Self> {
        let connect = |member| {
            let connector = Connector::new(Some(site.pki.root.clone()));
            Ok(Admin(
                Channel::from_shared(client_url(member))?.connect_with_connector_lazy(connector),
            ))
        };
        Ok(Self {
            site,
            hosts: (0..MEMBERS).map(|member| Host::new(site, member)).collect::<Result<_>>()?,
            admins: (0..MEMBERS).map(connect).collect::<Result<_>>()?,
            random: Rng::with_seed(site.plan.seed),
            shares: BTreeMap::new(),
            failures: Vec::new(),
        })
    }

    pub(super) const fn is_etcd(&self) -> bool {
        matches!(self.site.server, Server::Etcd(_))
    }

    async fn run_steps(&mut self) -> Result<()> {
        let traffic = self.start().await.context("the cluster did not start")?;

        let steps = &self.site.plan.steps;
        for (index, step) in steps.iter().enumerate() {
            progress(format_args!("[{}/{}] {step}", index + 1, steps.len()));
            let shares = self.run_step(&traffic, *step).await.with_context(|| step.to_string())?;
            self.shares.insert(step.to_string(), shares);
        }

        let Server::Quorate(program) = self.site.server else { return Ok(()) };
        self.finish_counters(&traffic.services).await?;

        drop(traffic);
        let cluster = self.admins[0].0.clone();
        archive::check(program, self.site.directory, cluster).await.context("the backup")
    }

    async fn start(&mut self) -> Result<Traffic> {
        self.hosts.iter_mut().try_for_each(Host::start)?;
        self.wait_for("the users", async |run| run.admins[0].prepare().await).await?;
        for megabyte in 0..self.site.plan.options.data {
            let store = async |run: &mut Self| run.admins[0].store_megabyte(megabyte).await;
            self.wait_for("a put of the data", store).await?;
        }

        let mut tasks = JoinSet::new();
        let clients = Clients::start(&Connector::new(Some(self.site.pki.root.clone())), &mut tasks);
        let probes = Rc::new(Probes::default());
        for member in 0..MEMBERS {
            tasks.spawn_local(probes.clone().run(member));
        }

        let channels = self.admins.iter().map(|admin| admin.0.clone());
        let services = Load::over(channels, Credentials::Anonymous);
        services
            .start_services(&mut tasks, if self.is_etcd() { Topics::Absent } else { Topics::Used });
        if !self.is_etcd() {
            let urls: Vec<_> = (0..MEMBERS).map(client_url).collect();
            let options = Options::new().tls(self.site.pki.root.clone());
            services.start_counters(&mut tasks, &urls, options)?;
        }

        let traffic = Traffic { clients, probes, services, _tasks: tasks };
        self.recover(&traffic).await?;
        Ok(traffic)
    }

    /// Lets the last increments end, and checks the sums.
    async fn finish_counters(&mut self, load: &Load) -> Result<()> {
        let has_stopped = async |_: &mut Self| {
            ensure!(load.stop_counters(), "an increment is still pending");
            Ok(())
        };
        self.wait_for("the counters to stop", has_stopped).await?;

        load.services.check()?;
        let count = load.counters.count();
        ensure!(0 < count, "{}: no increment has succeeded", load.counters.describe());

        // Only the read is repeated, and a wrong sum fails at once.
        let check = async |_: &mut Self| Ok(load.check_counters().await);
        self.wait_for("the counters", check).await??;

        progress(format_args!("all {count} increments have counted once"));
        Ok(())
    }

    async fn run_step(&mut self, traffic: &Traffic, step: Step) -> Result<Shares> {
        let member = (self.leader().await? + step.target) % MEMBERS;
        traffic.clients.calls.take();
        traffic.clients.errors.take();

        let begun = Instant::now();
        let effect = self.inject(step.kind, member).await?;
        self.pass(AFTERMATH).await?;
        let ended = Instant::now();

        // Each request that counts has ended after this time.
        self.pass(REQUEST_TIMEOUT + POLL_INTERVAL).await?;
        let calls = traffic.clients.calls.borrow().clone();
        let counted = calls.iter().copied().filter(|call| (begun..ended).contains(&call.begun));
        let shares = Shares::of(counted, step.kind.has_target().then_some(member));
        progress(format_args!("    {effect}; {shares}"));
        for (error, count) in traffic.clients.errors.take() {
            progress(format_args!("        {count} times with all endpoints: {error}"));
        }

        self.recover(traffic).await?;
        let violation = traffic.clients.violation.take().map(|violation| anyhow!(violation));
        let mut failures = Vec::from_iter(violation);
        failures.extend(traffic.probes.check(&calls).err());
        failures.extend(traffic.services.services.check().err().filter(|_| !self.is_etcd()));
        for failure in failures {
            self.fail(failure.context(step))?;
        }
        Ok(shares)
    }

    /// Waits until all clients work, and checks that each member has all acknowledged keys.
    async fn recover(&mut self, Traffic { clients, .. }: &Traffic) -> Result<()> {
        let since = Instant::now();
        let revision = clients.revision.get();
        let are_recovered = async |_: &mut Self| match clients.unrecovered(since, revision) {
            Some(missing) => bail!("still waiting for {missing}"),
            None => Ok(()),
        };
        self.wait_for("the clients", are_recovered).await?;

        let acknowledged = clients.acknowledged.take();
        for member in 0..MEMBERS {
            self.wait_until_ready(member).await?;
            let keys =
                self.wait_for("the keys", async |run| run.admins[member].keys().await).await?;
            if let Some(lost) = acknowledged.difference(&keys).next() {
                self.fail(anyhow!("{} has lost the acknowledged key {lost:?}", name(member)))?;
            }

            let count = async |run: &mut Self| run.admins[member].megabytes().await;
            let megabytes = self.wait_for("the data", count).await?;
            let expected = i64::from(self.site.plan.options.data);
            ensure!(megabytes == expected, "{} has only {megabytes} MB of the data", name(member));
        }

        // No pending put is older than the oldest key, by more than its timeout.
        let Some(end) = acknowledged.first().filter(|_| 0 < revision) else { return Ok(()) };
        let free = async |run: &mut Self| run.admins[0].free_space(end.clone(), revision).await;
        self.wait_for("a compaction", free).await
    }

    pub(super) async fn wait_until_ready(&mut self, member: usize) -> Result<()> {
        let log = self.hosts[member].log.clone();
        let probe = async |_: &mut Self| {
            ensure!(is_ready(member).await, "{} is not ready", name(member));
            Ok(())
        };
        self.wait_for("/readyz", probe).await.map_err(|error| anyhow!("{error:#}{}", excerpt(&log)))
    }

    async fn leader(&mut self) -> Result<usize> {
        let find = async |run: &mut Self| {
            for (member, admin) in run.admins.iter().enumerate() {
                if admin.is_leader().await? {
                    return Ok(member);
                }
            }
            bail!("no member leads")
        };
        self.wait_for("a leader", find).await
    }

    /// Repeats `attempt` until it succeeds. After the timeout, it returns the last error.
    pub(super) async fn wait_for<T>(
        &mut self,
        event: &str,
        mut attempt: impl AsyncFnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let seconds = self.site.plan.options.timeout;
        let deadline = Instant::now() + Duration::from_secs(seconds.into());

        let mut last = anyhow!("the attempt did not end");
        while Instant::now() < deadline {
            match timeout_at(deadline, attempt(self)).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => last = error,
                Err(_) => break,
            }
            self.pass(POLL_INTERVAL).await?;
        }
        Err(last.context(format!("waited {seconds} s in vain for {event}")))
    }

    /// Lets time pass. An exit of quorate fails the run. etcd is started again, as by systemd.
    pub(super) async fn pass(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            sleep(POLL_INTERVAL).await;
            for member in 0..MEMBERS {
                let host = &mut self.hosts[member];
                let Some(status) = host.process.as_mut().and_then(|it| it.has_ended()) else {
                    continue;
                };

                // The collector needs a moment for the last lines.
                sleep(5 * POLL_INTERVAL).await;
                let log = excerpt(&host.log);
                self.fail(anyhow!("{} ended unexpectedly with {status}{log}", name(member)))?;
                self.hosts[member].start()?;
            }
        }
        Ok(())
    }

    /// Ends the run of quorate. etcd only provides the shares, so its failures are just recorded.
    fn fail(&mut self, failure: anyhow::Error) -> Result<()> {
        if !self.is_etcd() {
            return Err(failure);
        }
        let failure = format!("{failure:#}");
        let headline = failure.split(';').next().unwrap_or_default().to_owned();
        if !self.failures.contains(&headline) {
            self.failures.push(headline);
        }
        Ok(())
    }
}
