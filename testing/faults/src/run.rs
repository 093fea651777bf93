//! The course of a run: the start, the recovery after each step, and the final checks.
//!
//! A run waits for events, and fails only after a long timeout. Only a failover is timed.

use std::fs;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use fastrand::Rng;
use quorate_client::Options;
use quorate_harness::Member;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Plan;
use crate::check::archive::{self, Point};
use crate::cluster::{Cluster, name};
use crate::inject::Changing;
use crate::load::counters::Counting;
use crate::load::history::Ack;
use crate::load::services::{Counts, Topics};
use crate::load::transfers::Phase;
use crate::load::{Credentials, Load, ROOT_PASSWORD};
use crate::report::{Completed, Disruptions, Report, Verdict, progress};
use crate::schedule::Step;

/// The time between two tests of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster under load. The modules `inject` and `failover` have the methods for the steps.
#[derive(Debug)]
pub(crate) struct Run<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) cluster: Cluster,
    pub(crate) load: Rc<Load>,
    /// The change that accompanies the present fault.
    pub(crate) changing: Option<Changing>,
    pub(crate) disruptions: Disruptions,
    /// The states during an upgrade that the backup must restore at the end.
    pub(crate) points: Vec<Point>,
    completed: Vec<Completed>,
}

/// Runs a plan. Only the directory of a failed run remains afterwards.
pub(crate) async fn run(plan: &Plan) -> Result<Report> {
    let interrupted = interrupted()?;
    let mut directory = tempfile::Builder::new().prefix("quorate-faults-").tempdir()?;
    let cluster = Cluster::new(plan, directory.path()).await?;
    let ports: Vec<_> = cluster.members.iter().map(|member| member.client_port).collect();
    let credentials = if plan.options.upgrade { Credentials::Root } else { Credentials::Anonymous };
    let load = Load::new(&ports, credentials)?;
    let mut run = Run {
        plan,
        cluster,
        load,
        changing: None,
        disruptions: Disruptions::default(),
        points: Vec::new(),
        completed: Vec::new(),
    };
    let seed = plan.seed;
    let steps = plan.steps.len();
    progress(format_args!("seed {seed}: {steps} steps in {}", directory.path().display()));
    let (verdict, failures) = tokio::select! {
        failures = run.run_and_check() => {
            (if failures.is_empty() { Verdict::Passed } else { Verdict::Failed }, failures)
        }
        () = interrupted => (Verdict::Interrupted, Vec::new()),
    };
    let report = Report {
        verdict,
        seed,
        seconds: Duration::from_micros(run.load.now()).as_secs_f64(),
        steps: std::mem::take(&mut run.completed),
        skipped: plan.skipped.clone(),
        totals: run.load.history.borrow().totals(),
        services: plan.options.upgrade.then(|| *run.load.services.counts.borrow()),
        transfers: run.load.transfers.sent.get(),
        increments: run.load.counters.count(),
        disruptions: run.disruptions,
        failures: failures.iter().map(|error| format!("{error:#}")).collect(),
        directory: (verdict == Verdict::Failed).then(|| directory.path().to_owned()),
    };
    if let Some(path) = &report.directory {
        directory.disable_cleanup(true);
        let saved = run.cluster.preserve().and_then(|()| {
            run.load.history.borrow().save(path)?;
            Ok(fs::write(path.join("report.json"), serde_json::to_vec_pretty(&report)?)?)
        });
        if let Err(error) = saved {
            progress(format_args!("cannot save all files in {}: {error:#}", path.display()));
        }
    }
    Ok(report)
}

/// Returns a future that ends at the next signal to stop this program.
pub(crate) fn interrupted() -> Result<impl Future<Output = ()>> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = kinds.map(signal).into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(async move {
        futures_util::future::select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))).await;
    })
}

impl Run<'_> {
    /// Runs all steps, and returns the failures.
    async fn run_and_check(&mut self) -> Vec<anyhow::Error> {
        let steps = &self.plan.steps;
        let (loaded, failovers) =
            steps.split_at(steps.partition_point(|step| !matches!(step, Step::Failover(_))));
        let mut failures = Vec::from_iter(self.run_under_load(loaded).await.err());
        // A wrong answer often explains why a step failed, so the history is checked in any case.
        if self.resolve_all().await {
            failures.extend(self.load.history.borrow_mut().check().err());
        } else {
            failures.push(anyhow!("the history was not checked, because no member serves reads"));
        }
        failures.extend(self.load.history.borrow().check_responses().err());
        if failures.is_empty() {
            failures.extend(self.run_steps(failovers).await.err());
        }
        if failures.is_empty() {
            failures.extend(self.check_archive().await.context("the backup").err());
        }
        failures.extend(self.cluster.check_digests().err());
        failures.extend(self.cluster.check_no_damage().err());
        failures
    }

    async fn check_archive(&self) -> Result<()> {
        let program = self.plan.binaries.last().expect("a run has a binary");
        let voter = &self.cluster.members[self.cluster.voters[0]];
        archive::check(program, &self.cluster.directory, voter.channel()).await?;

        for point in &self.points {
            point.check(program, &self.cluster.directory).await?;
        }
        Ok(())
    }

    async fn run_under_load(&mut self, steps: &[Step]) -> Result<()> {
        let plan = self.plan;
        let mut random = Rng::with_seed(self.plan.seed);
        for member in self.cluster.voters.clone() {
            self.cluster.start(member)?;
        }
        let mut clients = self.load.start_clients(&mut random, plan.options.rate);
        let mut watchers = self.load.start_watchers(&mut random);
        self.load.start_transfers(&mut clients);
        self.start_counters(&mut clients)?;
        if plan.options.upgrade {
            self.load.start_services(&mut clients, Topics::Used);
            self.load.start_brief_keys(&mut clients);
            self.load.start_deliveries(&mut clients);
        }
        self.recover().await.context("the cluster did not start")?;
        if plan.changes_members() {
            self.prepare_changes().await?;
        }
        self.run_steps(steps).await?;
        self.wait_for_services("a lease to expire", |counts| counts.expired_leases).await?;
        self.wait_for_services("a key to expire", |counts| counts.expired_keys).await?;
        self.finish_transfers().await.context("the transfers")?;
        self.finish_counters().await?;
        if plan.options.upgrade {
            let check = async |run: &mut Self| run.load.check_held_messages().await.map(Some);
            self.wait_for("the held messages", check).await.context("the held messages")?;

            let check = async |run: &mut Self| run.load.check_lasting_keys().await.map(Some);
            self.wait_for("the keys with a TTL", check).await?;
        }
        clients.shutdown().await;
        let converge =
            async |run: &mut Self| Ok(run.load.common_revision(&run.cluster.voters).await);
        let revision = self.wait_for("all members to reach the same revision", converge).await?;
        self.wait_for_watchers(revision).await?;
        watchers.shutdown().await;
        self.cluster.check_running()
    }

    fn start_counters(&self, clients: &mut JoinSet<()>) -> Result<()> {
        let mut options = Options::new();
        if self.plan.options.upgrade {
            options = options.user("root", ROOT_PASSWORD);
            self.load.counters.phase.set(Counting::Refused);
        }

        let urls: Vec<_> = self.cluster.members.iter().map(Member::client_url).collect();
        self.load.start_counters(clients, &urls, options)
    }

    /// Lets the last increments end, and checks the sums.
    async fn finish_counters(&mut self) -> Result<()> {
        let has_stopped = async |run: &mut Self| Ok(run.load.stop_counters().then_some(()));
        self.wait_for("the last increments to end", has_stopped).await?;

        let check = async |run: &mut Self| run.load.check_counters().await.map(Some);
        self.wait_for("the counters", check).await
    }

    /// Waits until a member acknowledges a further increment.
    async fn wait_for_increment(&mut self) -> Result<()> {
        let before = self.load.counters.count();
        let has_risen =
            async |run: &mut Self| Ok((before < run.load.counters.count()).then_some(()));
        match self.wait_for("an increment", has_risen).await {
            Err(error) if error.is::<Timeout>() => {
                Err(error.context(self.load.counters.describe()))
            }
            result => result,
        }
    }

    /// Stops the producer, lets the workers finish, and checks the accounts.
    async fn finish_transfers(&mut self) -> Result<()> {
        // The check must not pass only because the transfers have not begun.
        self.wait_for_transfer().await?;
        self.load.transfers.phase.set(Phase::Stopping);
        let has_finished =
            async |run: &mut Self| Ok(run.load.has_finished_transfers().await?.then_some(()));
        self.wait_for("the workers to finish all jobs", has_finished).await?;

        let check = async |run: &mut Self| run.load.check_transfers().await.map(Some);
        self.wait_for("the accounts", check).await
    }

    /// Waits until a member confirms a further transfer.
    async fn wait_for_transfer(&mut self) -> Result<()> {
        let before = self.load.transfers.confirmed.get();
        let has_risen =
            async |run: &mut Self| Ok((before < run.load.transfers.confirmed.get()).then_some(()));
        self.wait_for("a worker to apply a transfer", has_risen).await
    }

    async fn run_steps(&mut self, steps: &[Step]) -> Result<()> {
        for step in steps {
            let number = self.completed.len() + 1;
            let begun = self.load.now();
            progress(format_args!("[{number}/{}] {step}", self.plan.steps.len()));
            let effect = self.run_step(step).await;
            let effect = effect.with_context(|| format!("step {number} ({step})"))?;
            let microseconds = [begun, self.load.now()];
            let seconds = Duration::from_micros(microseconds[1] - begun).as_secs_f32();
            progress(format_args!("    {effect}; recovered after {seconds:.1} s in total"));
            self.completed.push(Completed { step: step.to_string(), effect, microseconds });
        }
        Ok(())
    }

    async fn run_step(&mut self, step: &Step) -> Result<String> {
        let effect = match *step {
            Step::Fault(fault) => self.inject(fault).await?,
            Step::Failover(fault) => return self.check_failover(fault).await,
            Step::Upgrade(step) => self.upgrade(step).await?,
            Step::Change(change) => self.change(change).await?,
        };
        self.recover().await?;
        self.check_no_findings().await?;
        Ok(effect)
    }

    /// Waits until each member has acknowledged a new write, and its watcher has caught up.
    pub(crate) async fn recover(&mut self) -> Result<()> {
        let since = self.load.now();
        for member in self.cluster.voters.clone() {
            self.wait_for_ack(member, since).await?;
        }
        let reader = self.cluster.voters[0];
        let event = format!("{} to serve historical reads", name(reader));
        let resolve = async |run: &mut Self| Ok(run.load.resolve(reader).await);
        let revision = self.wait_for(&event, resolve).await?;
        self.wait_for_watchers(revision).await?;
        self.wait_for_transfer().await?;
        self.wait_for_increment().await?;
        self.wait_for_services("each message to return", |counts| counts.delivery_rounds).await?;
        self.wait_for_services("the check of a lease", |counts| counts.lease_checks).await?;
        self.wait_for_services("a message in the topic", |counts| counts.messages).await?;
        self.wait_for_services("a user to log in and read", |counts| counts.users).await
    }

    /// Waits until a counter increases, if the run uses leases, topics and users.
    pub(crate) async fn wait_for_services(
        &mut self,
        event: &str,
        count: fn(&Counts) -> u64,
    ) -> Result<()> {
        let count = |run: &Self| count(&run.load.services.counts.borrow());
        let before = count(self);
        let is_unused = !self.plan.options.upgrade;
        self.wait_for(event, async |run| Ok((is_unused || before < count(run)).then_some(()))).await
    }

    /// Waits until `member` acknowledges a write that was invoked after `since`.
    pub(crate) async fn wait_for_ack(&mut self, member: usize, since: u64) -> Result<Ack> {
        let event = format!("{} to acknowledge a write", name(member));
        let ack = self.wait_for(&event, async |run| Ok(run.load.ack(member, since))).await;
        ack.map_err(|error| match error.is::<Timeout>() {
            true => anyhow!("{error}{}", self.cluster.excerpt(member)),
            false => error,
        })
    }

    async fn wait_for_watchers(&mut self, revision: i64) -> Result<()> {
        for member in self.cluster.voters.clone() {
            let event = format!("the watcher at {} to receive revision {revision}", name(member));
            let has_watched = |run: &Self| run.load.history.borrow().has_watched(member, revision);
            self.wait_for(&event, async |run| Ok(has_watched(run).then_some(()))).await?;
        }
        Ok(())
    }

    /// Completes the history after the clients have stopped. Returns false if that is impossible.
    async fn resolve_all(&mut self) -> bool {
        let deadline = self.deadline();
        for member in (0..self.load.members()).cycle() {
            if self.load.resolve(member).await.is_some() && self.load.is_resolved() {
                return true;
            }
            if deadline <= Instant::now() || !self.cluster.has_majority() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Repeats `poll` until it returns a value. Fails if a member exits, or after the timeout.
    pub(crate) async fn wait_for<T>(
        &mut self,
        event: &str,
        poll: impl AsyncFnMut(&mut Self) -> Result<Option<T>>,
    ) -> Result<T> {
        self.poll_every(POLL_INTERVAL, event, poll).await
    }

    /// Waits like [`Self::wait_for`], with a pause of `interval` between two calls of `poll`.
    pub(crate) async fn poll_every<T>(
        &mut self,
        interval: Duration,
        event: &str,
        mut poll: impl AsyncFnMut(&mut Self) -> Result<Option<T>>,
    ) -> Result<T> {
        let deadline = self.deadline();
        while Instant::now() < deadline {
            self.cluster.check_running()?;
            self.load.services.check()?;
            let Ok(result) = timeout_at(deadline, poll(self)).await else { break };
            if let Some(value) = result? {
                return Ok(value);
            }
            sleep(interval).await;
        }
        bail!(Timeout(format!("waited {} s in vain for {event}", self.plan.options.timeout)))
    }

    fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_secs(self.plan.options.timeout.into())
    }
}

/// The error of a wait that ended without its event.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Timeout(String);
