//! The steps of an upgrade.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_harness::Server;
use rustix::process::Signal;
use tonic::Code;

use super::Active;
use crate::check::archive::Point;
use crate::cluster::name;
use crate::load::counters::Counting;
use crate::run::Run;
use crate::schedule::{Binary, Fault, Kind, Meanwhile, Upgrade};

impl Run<'_> {
    pub(crate) async fn upgrade(&mut self, step: Upgrade) -> Result<String> {
        match step {
            Upgrade::Replace(member, binary) => self.replace(member, binary).await,
            Upgrade::Snapshot(member) => self.send_snapshot(member).await,
            Upgrade::Lead(member) => self.lead(member).await,
            Upgrade::MarkBackup(binary) => self.mark_backup(binary).await,
            Upgrade::FinalizeEarly => self.finalize_early().await,
            Upgrade::Finalize => self.finalize().await,
            Upgrade::RollBackLate(member) => self.roll_back_late(member).await,
        }
    }

    async fn replace(&mut self, member: usize, binary: Binary) -> Result<String> {
        self.terminate(member).await?;
        self.start_with(member, binary)?;
        self.wait_for_ack(member, self.load.now()).await?;

        self.write_lasting_key(member).await?;
        if binary == Binary::New {
            let refuses =
                async |run: &mut Self| Ok(run.load.refuses_increment(member).await?.then_some(()));
            self.wait_for("the refusal of an increment", refuses).await?;
        }

        let pid = self.cluster.process(member).pid().as_raw_pid();
        let program = fs::read_link(format!("/proc/{pid}/exe"))?;
        Ok(format!("{} serves with {}", name(member), program.display()))
    }

    async fn write_lasting_key(&mut self, member: usize) -> Result<()> {
        let write =
            async |run: &mut Self| Ok(run.load.write_lasting_key(member).await?.then_some(()));
        self.wait_for(&format!("{} to store a key with a TTL", name(member)), write).await
    }

    async fn mark_backup(&mut self, binary: Binary) -> Result<String> {
        let cluster = self.cluster.members[0].channel();
        let point = Point::latest(self.program(binary), &self.cluster.directory, &cluster).await?;

        let effect = format!("it restores {point}");
        self.points.push(point);
        Ok(effect)
    }

    async fn send_snapshot(&mut self, member: usize) -> Result<String> {
        let fault = Fault {
            kind: Kind::FallBehind,
            target: 0,
            other: 1,
            duration: Duration::ZERO,
            delay: Duration::ZERO,
            meanwhile: Meanwhile::Nothing,
        };
        let other = (member + 1) % self.load.members();
        let effect = self.fall_behind(Active { fault, member, other }).await?;
        Ok(format!("{} {effect}", name(member)))
    }

    async fn lead(&mut self, member: usize) -> Result<String> {
        let transfer = async |run: &mut Self| {
            let leader = run.leader().await?;
            if leader != member {
                run.load.move_leader(leader, member).await;
            }
            Ok((leader == member).then_some(()))
        };
        self.wait_for("the transfer of the leadership", transfer).await?;
        Ok(format!("{} leads", name(member)))
    }

    /// Waits until the leader describes the upgrade with a text that satisfies `is_expected`.
    async fn wait_for_state(&mut self, is_expected: impl Fn(&str) -> bool) -> Result<()> {
        let reports = async |run: &mut Self| {
            let leader = run.leader().await?;
            Ok(run.load.status(leader).await.filter(|it| is_expected(&it.quorate_upgrade)))
        };
        self.wait_for("the leader to report the state of the upgrade", reports).await.map(drop)
    }

    async fn finalize_early(&mut self) -> Result<String> {
        let waits = format!("waits for {}.", name(self.load.members() - 1));
        self.wait_for_state(|state| state.contains(&waits)).await?;
        let finalize = async |run: &mut Self| Ok(run.load.finalize_upgrade().await);
        match self.wait_for("an answer", finalize).await? {
            Err(status) if status.code() == Code::FailedPrecondition => {
                Ok(format!("rejected with '{}'", status.message()))
            }
            Err(status) => Err(status.into()),
            Ok(version) => bail!(
                "it succeeded with the cluster version {version}; check that the new binary \
                 supports a higher version than the old one"
            ),
        }
    }

    async fn finalize(&mut self) -> Result<String> {
        let status = async |run: &mut Self| Ok(run.load.status(0).await);
        let old = self.wait_for("the status of n1", status).await?.quorate_cluster_version;
        self.wait_for_state(|state| state.contains("'quorate upgrade finalize'")).await?;
        self.wait_for_services("a key to expire", |counts| counts.expired_keys).await?;

        // An increment may succeed before the response to the request arrives.
        self.load.counters.phase.set(Counting::Allowed);

        // The leader rejects the request while a member seems to be down.
        let finalize =
            async |run: &mut Self| Ok(run.load.finalize_upgrade().await.and_then(Result::ok));
        let new = self.wait_for("the leader to accept the request", finalize).await?;
        ensure!(old != new, "the cluster version was already {new}");
        for member in 0..self.load.members() {
            let has_applied = async |run: &mut Self| {
                Ok(run.load.status(member).await.filter(|it| it.quorate_cluster_version == new))
            };
            self.wait_for(&format!("{} to report {new}", name(member)), has_applied).await?;
            self.write_lasting_key(member).await?;
        }
        self.wait_for_state(str::is_empty).await?;

        // Each later brief key has an exact time to live.
        self.wait_for_services("a key to expire", |counts| counts.expired_keys).await?;
        Ok(format!("the cluster version rose from {old} to {new}"))
    }

    async fn roll_back_late(&mut self, member: usize) -> Result<String> {
        let status = async |run: &mut Self| Ok(run.load.status(member).await);
        let version = self.wait_for("the status", status).await?.quorate_cluster_version;
        self.terminate(member).await?;
        self.start_with(member, Binary::Old)?;
        let mut process = self.cluster.release(member);
        let status = self.wait_for_exit(&mut process).await.context("the old binary still runs")?;
        let refusal = format!("the cluster version is {version}, but this program supports only");
        ensure!(
            status.code() == Some(1) && self.cluster.logged(member, &refusal).is_some(),
            "the old binary ended with {status}, but must name the cluster version{}",
            self.cluster.excerpt(member)
        );
        self.start_with(member, Binary::New)?;
        Ok(format!("the old binary refused version {version}, and the new one has replaced it"))
    }

    /// Stops a member with SIGTERM, and waits until the others serve without it.
    async fn terminate(&mut self, member: usize) -> Result<()> {
        let mut process = self.cluster.release(member);
        process.signal(Signal::TERM);
        let status = self.wait_for_exit(&mut process).await?;
        let log = self.cluster.excerpt(member);
        ensure!(status.success(), "{} ended with {status}{log}", name(member));
        self.wait_for_others(member).await.map(drop)
    }

    fn start_with(&mut self, member: usize, binary: Binary) -> Result<()> {
        self.cluster.members[member].server = Server::Quorate(self.program(binary).to_owned());
        self.cluster.start(member)
    }

    fn program(&self, binary: Binary) -> &Path {
        &self.plan.binaries[usize::from(binary == Binary::New)]
    }
}
