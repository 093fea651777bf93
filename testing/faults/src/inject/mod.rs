//! The faults, the changes of the members, and the steps of an upgrade.
//!
//! Each method applies its fault, proves that it had an effect, and removes it. It returns the
//! proof as a text. A fault without an effect fails the run.

mod changes;
mod disk;
mod power;
mod stops;
mod upgrade;

use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use quorate_harness::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::cluster::disk::{SYNCS, Tracer};
use crate::cluster::launch::is_stopped;
use crate::cluster::name;
use crate::cluster::network::Condition;
use crate::load::history::Ack;
use crate::run::Run;
use crate::schedule::{Fault, Kind, Meanwhile};

pub(crate) use self::changes::Changing;

const SNAPSHOTS_INSTALLED: &str = "quorate_snapshots_installed_total";

/// The number of writes of 1 MiB after which a compaction is due. They fill four log segments.
const COMPACTION_PADS: usize = 128;

/// The time for which a slow process runs between two stops.
const RUN_INTERVAL: Duration = Duration::from_millis(20);

/// A fault with its members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Active {
    fault: Fault,
    pub(crate) member: usize,
    other: usize,
}

impl Run<'_> {
    pub(crate) fn choose_members(&self, fault: Fault, leader: usize) -> Result<Active> {
        let member = self.cluster.voter_after(leader, fault.target)?;
        let other = self.cluster.voter_after(member, fault.other)?;
        Ok(Active { fault, member, other })
    }

    /// Injects a fault and removes it. Then completes the change that has begun during the fault.
    pub(crate) async fn inject(&mut self, fault: Fault) -> Result<String> {
        let leader = self.leader().await?;
        let active = self.choose_members(fault, leader)?;

        // A faulty member may not answer, so the change learns the ids before the fault.
        if let Meanwhile::Change(change) = fault.meanwhile {
            self.changing = Some(self.plan_change(change, leader).await?);
        }
        let effect = self.apply_fault(active).await?;

        let Some(changing) = self.changing.take() else { return Ok(effect) };
        let change = self.finish_change(changing).await?;
        Ok(format!("{effect}; {change}"))
    }

    async fn apply_fault(&mut self, active: Active) -> Result<String> {
        let Active { fault, member, .. } = active;

        // These faults leave no member that could begin a change, so they hit one that has begun.
        if fault.kind.affects_all() && self.maybe_begin_change(active).await? {
            sleep(fault.delay).await;
        }

        let effect = match fault.kind {
            Kind::KillAll => return self.kill_all().await,
            Kind::PowerLossAll => return self.power_loss_all().await,
            Kind::Kill => self.kill(active).await,
            Kind::PowerLoss => self.power_loss(active).await,
            Kind::Pause => self.pause(active).await,
            Kind::Isolate => self.isolate(active).await,
            Kind::CutLink => self.cut_link(active).await,
            Kind::FallBehind => self.fall_behind(active).await,
            Kind::SlowProcess => self.slow_process(active).await,
            Kind::SlowNetwork => self.slow_network(active).await,
            Kind::SlowDisk | Kind::HungDisk | Kind::FullDisk => self.broken_disk(active).await,
            Kind::FailingSync => self.failing_disk(active, SYNCS).await,
            Kind::FailingWrite => self.failing_disk(active, "pwrite64").await,
        };
        Ok(format!("{} {}", name(member), effect.with_context(|| format!("at {}", name(member)))?))
    }

    /// Begins the planned change through a healthy member. Returns false if none is planned.
    async fn maybe_begin_change(&mut self, active: Active) -> Result<bool> {
        let Some(mut changing) = self.changing.take() else { return Ok(false) };
        self.begin_change(&mut changing, &self.other_voters(active.member)).await?;
        self.changing = Some(changing);
        Ok(true)
    }

    async fn kill(&mut self, active: Active) -> Result<String> {
        self.kill_members(&[active.member]).await?;
        let ack = self.hold(active).await?;
        self.cluster.start(active.member)?;
        Ok(format!("died of SIGKILL, and the others reached revision {}", ack.revision))
    }

    async fn kill_all(&mut self) -> Result<String> {
        let members = self.cluster.started();
        self.kill_members(&members).await?;
        members.iter().try_for_each(|member| self.cluster.start(*member))?;
        Ok(format!("all {} members died of SIGKILL", members.len()))
    }

    async fn pause(&mut self, active: Active) -> Result<String> {
        let member = active.member;
        let load = self.load.clone();
        let pid = self.cluster.process(member).pid();
        self.cluster.process(member).signal(Signal::STOP);
        self.wait_for("the process to stop", async |_| Ok(is_stopped(pid)?.then_some(()))).await?;
        let ack = self.hold(active).await?;
        ensure!(is_stopped(pid)?, "the fault had no effect: the process runs");
        // These reads wait in the socket. A former leader must not answer them from its old state.
        let reads = join_all((0..4).map(|_| load.read(member, false)));
        let resume = async {
            sleep(RUN_INTERVAL).await;
            self.cluster.process(member).signal(Signal::CONT);
        };
        tokio::join!(reads, resume);
        Ok(format!("was stopped while the others reached revision {}", ack.revision))
    }

    async fn isolate(&mut self, active: Active) -> Result<String> {
        self.cluster.network.set(Condition::Isolated(active.member));
        let others = self.hold(active).await?.revision;
        let read = async |run: &mut Self| Ok(run.load.read(active.member, true).await);
        let own = self.wait_for("the isolated member to serve a serializable read", read).await?;
        ensure!(own < others, "the fault had no effect: the member received revision {others}");
        self.cluster.network.set(Condition::Healthy);
        Ok(format!("stayed at revision {own} while the others reached {others}"))
    }

    async fn cut_link(&mut self, active: Active) -> Result<String> {
        let network = self.cluster.network.clone();
        network.set(Condition::Cut(active.member, active.other));
        self.hold(active).await?;
        let held = async |_: &mut Self| Ok(Some(network.held_bytes()).filter(|bytes| 0 < *bytes));
        let bytes = self.wait_for("traffic on the cut link", held).await?;
        network.set(Condition::Healthy);
        Ok(format!("and {} could not exchange {bytes} bytes", name(active.other)))
    }

    async fn fall_behind(&mut self, active: Active) -> Result<String> {
        let member = active.member;
        let count = async |run: &mut Self| run.cluster.metric(member, SNAPSHOTS_INSTALLED).await;
        let before = self.wait_for("the metrics", async |run| count(run).await.map(Some)).await?;
        self.cluster.network.set(Condition::Isolated(member));
        self.wait_for_others(member).await?;
        self.compact_logs(&self.other_voters(member), active.other).await?;
        self.hold(active).await?;
        self.cluster.network.set(Condition::Healthy);
        self.wait_for_ack(member, self.load.now()).await?;
        let installed = async |run: &mut Self| Ok((before < count(run).await?).then_some(()));
        self.wait_for("the member to install a snapshot", installed).await?;
        Ok("installed a snapshot".to_owned())
    }

    fn other_voters(&self, member: usize) -> Vec<usize> {
        self.cluster.voters.iter().copied().filter(|voter| *voter != member).collect()
    }

    /// Sends writes to `receiver` until `members` have deleted their present log segments.
    async fn compact_logs(&mut self, members: &[usize], receiver: usize) -> Result<()> {
        let segments = members.iter().map(|member| self.cluster.newest_segment(*member));
        let segments = segments.collect::<Result<Vec<_>>>()?;
        let is_compacted = || segments.iter().all(|segment| !segment.exists());

        // A compaction depends on bytes, not on time. So each write has its own timeout.
        for _ in 0..COMPACTION_PADS {
            if is_compacted() {
                return Ok(());
            }
            let pad = async |run: &mut Self| Ok(run.load.pad(receiver).await.then_some(()));
            self.wait_for("a write of 1 MiB", pad).await?;
        }

        let pad = async |run: &mut Self| {
            run.load.pad(receiver).await;
            Ok(is_compacted().then_some(()))
        };
        self.wait_for("the compaction of the logs", pad).await
    }

    async fn slow_process(&mut self, active: Active) -> Result<String> {
        let pid = self.cluster.process(active.member).pid();
        // Some of these stops are shorter than the election timeout, and some are longer.
        let stop = active.fault.delay * 5;
        let stops = Cell::new(0);
        let hold = async {
            self.hold(active).await?;
            self.wait_for("two stops", async |_| Ok((2 <= stops.get()).then_some(()))).await
        };
        tokio::select! {
            result = hold => result?,
            result = throttle(pid, stop, &stops) => result?,
        }
        self.cluster.process(active.member).signal(Signal::CONT);
        Ok(format!("was stopped {} times for {} ms", stops.get(), stop.as_millis()))
    }

    async fn slow_network(&mut self, active: Active) -> Result<String> {
        let member = active.member;
        let delay = active.fault.delay;
        self.cluster.network.set(Condition::Slow(member, delay));
        let since = self.load.now();
        self.hold(active).await?;
        let ack = self.wait_for_ack(member, since).await?;
        // A write needs a round trip, at a leader as at a follower.
        let latency = Duration::from_micros(ack.returned - ack.invoked);
        ensure!(2 * delay <= latency, "the fault had no effect: a write needed {latency:?}");
        self.cluster.network.set(Condition::Healthy);
        Ok(format!("needed {latency:.0?} for a write, with a delay of {delay:?} each way"))
    }

    async fn broken_disk(&mut self, active: Active) -> Result<String> {
        let mut disk = self.break_disk(active).await?;
        self.use_reserve(active, &disk).await?;
        let ack = self.hold(active).await?;
        let effect = self.repair_disk(&mut disk).await?;
        Ok(format!("{effect}, and the others reached revision {}", ack.revision))
    }

    /// Fails the system calls in the list `calls`. The member must exit with an error.
    async fn failing_disk(&mut self, active: Active, calls: &str) -> Result<String> {
        let mut tracer = self.trace(active.member, calls, "error=EIO")?;
        let mut process = self.cluster.release(active.member);
        let status = self.wait_for_exit(&mut process).await?;
        self.wait_for_exit(&mut tracer.process).await?;
        let failed = tracer.injected()?;
        let log = self.cluster.excerpt(active.member);
        ensure!(
            0 < failed && status.code() == Some(1),
            "the member ended with {status} after {failed} failed calls{log}"
        );
        self.hold(active).await?;
        self.cluster.start(active.member)?;
        Ok(format!("exited with status 1 after EIO in {failed} of its calls"))
    }

    /// Lets a fault continue. The other members must serve, also after one of them has restarted.
    async fn hold(&mut self, active: Active) -> Result<Ack> {
        let Active { fault, member, other } = active;
        let ack = self.wait_for_others(member).await?;
        self.check_diagnosis(fault.kind, member, other).await?;

        // A change may cost the quorum, so no member has to serve again until the fault ends.
        self.maybe_begin_change(active).await?;
        sleep(fault.duration).await;
        if fault.meanwhile != Meanwhile::KillOther {
            return Ok(ack);
        }

        self.kill_members(&[other]).await?;
        self.cluster.start(other)?;
        self.wait_for_others(member).await
    }

    /// Waits until a member other than `member` acknowledges a new write.
    async fn wait_for_others(&mut self, member: usize) -> Result<Ack> {
        let since = self.load.now();
        let ack = async |run: &mut Self| Ok(run.load.ack_of_others(member, since));
        self.wait_for("another member to acknowledge a write", ack).await
    }

    async fn kill_members(&mut self, members: &[usize]) -> Result<()> {
        self.cluster.check_running()?;
        let mut processes: Vec<_> = members.iter().map(|it| self.cluster.release(*it)).collect();
        processes.iter_mut().for_each(|process| process.signal(Signal::KILL));
        for (member, process) in members.iter().zip(&mut processes) {
            let status = self.wait_for_exit(process).await?;
            let is_killed = status.signal() == Some(Signal::KILL.as_raw());
            let may_exit = self.cluster.leaving == Some(*member);
            ensure!(
                is_killed || may_exit,
                "{} ended with {status} before it was killed",
                name(*member)
            );
        }
        Ok(())
    }

    async fn wait_for_exit(&mut self, process: &mut Process) -> Result<ExitStatus> {
        self.wait_for("the process to exit", async |_| Ok(process.has_ended())).await
    }

    fn trace(&mut self, member: usize, calls: &str, action: &str) -> Result<Tracer> {
        let output = self.cluster.log(member).with_extension("strace");
        Tracer::attach(self.cluster.process(member).pid(), calls, action, output)
    }

    /// Returns the member that leads the highest term.
    pub(crate) async fn leader(&mut self) -> Result<usize> {
        let find = async |run: &mut Self| {
            let states = join_all((0..run.load.members()).map(|it| run.load.status(it))).await;
            let leaders = states.into_iter().enumerate().filter_map(|(member, status)| {
                let status = status?;
                (status.header?.member_id == status.leader).then_some((status.raft_term, member))
            });
            Ok(leaders.max().map(|(_, member)| member))
        };
        self.wait_for("a leader", find).await
    }
}

/// Stops and resumes a process repeatedly, and increments `stops`. It returns only after an error.
async fn throttle(pid: Pid, stop: Duration, stops: &Cell<u32>) -> Result<()> {
    loop {
        kill_process(pid, Signal::STOP)?;
        sleep(stop).await;
        stops.set(stops.get() + u32::from(is_stopped(pid)?));
        kill_process(pid, Signal::CONT)?;
        sleep(RUN_INTERVAL).await;
    }
}
