//! The faults of a disk that a member survives: the disk is full, hung or slow.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Active;
use crate::cluster::disk::{HANG, SYNCS, Tracer, Volume, WRITES};
use crate::run::Run;
use crate::schedule::Kind;

/// The time between two requests that fill the log.
const PAD_INTERVAL: Duration = Duration::from_millis(10);

/// The number of those requests that exceed the reserve of a log.
const RESERVE_PADS: usize = 3;

const DISK_FULL: &str = "quorate_disk_full";

/// A disk whose fault has affected its member.
#[derive(Debug)]
pub(crate) enum BrokenDisk {
    Full { member: usize },
    Hung(Tracer),
    Slow(Tracer, Duration),
}

impl Run<'_> {
    /// Injects one of [`Kind::DISK`], and returns as soon as it affects the member.
    pub(crate) async fn break_disk(&mut self, active: Active) -> Result<BrokenDisk> {
        let Active { fault, member, .. } = active;
        if fault.kind == Kind::FullDisk {
            self.fill_disk(active).await?;
            return Ok(BrokenDisk::Full { member });
        }
        let is_hung = fault.kind == Kind::HungDisk;
        let (calls, delay) = if is_hung { (WRITES, HANG) } else { (SYNCS, fault.delay * 5) };
        let tracer = self.trace(member, calls, &format!("delay_enter={}", delay.as_micros()))?;
        let has_begun = async |_: &mut Self| Ok((0 < tracer.begun()?).then_some(()));
        self.wait_for("strace to delay a call", has_begun).await?;
        Ok(if is_hung { BrokenDisk::Hung(tracer) } else { BrokenDisk::Slow(tracer, delay) })
    }

    /// Fills the reserve of a member whose disk is full. Until then, it still stores entries.
    pub(crate) async fn use_reserve(&mut self, active: Active, disk: &BrokenDisk) -> Result<()> {
        if let BrokenDisk::Full { .. } = disk {
            for _ in 0..RESERVE_PADS {
                let pad = async |run: &mut Self| {
                    run.keep_broken(disk)?;
                    Ok(run.load.pad(active.other).await.then_some(()))
                };
                self.wait_for("the others to store a large entry", pad).await?;
            }
        }
        Ok(())
    }

    /// Takes the space that the member of a full disk has freed.
    pub(crate) fn keep_broken(&self, disk: &BrokenDisk) -> Result<()> {
        match disk {
            BrokenDisk::Full { member } => self.volume(*member)?.fill(),
            BrokenDisk::Hung(_) | BrokenDisk::Slow(..) => Ok(()),
        }
    }

    /// Removes the fault, and returns the proof of its effect.
    pub(crate) async fn repair_disk(&mut self, disk: &mut BrokenDisk) -> Result<String> {
        let (tracer, effect) = match disk {
            BrokenDisk::Full { member } => {
                self.volume(*member)?.free()?;
                return Ok("reported a full disk".to_owned());
            }
            BrokenDisk::Hung(tracer) => {
                let begun = tracer.begun()?;
                let ended = tracer.injected()?;
                ensure!(ended == 0, "the fault had no effect: {ended} calls returned");
                (tracer, format!("hung in {begun} of its calls"))
            }
            BrokenDisk::Slow(tracer, delay) => {
                let delayed =
                    async |_: &mut Self| Ok(Some(tracer.injected()?).filter(|it| 0 < *it));
                let syncs = self.wait_for("a delayed sync to end", delayed).await?;
                (tracer, format!("waited {delay:?} for each of {syncs} syncs"))
            }
        };
        tracer.process.signal(Signal::TERM);
        self.wait_for_exit(&mut tracer.process).await?;
        Ok(effect)
    }

    /// Fills the disk and the log. The member notices the fault only after it has used its
    /// preallocated space.
    async fn fill_disk(&mut self, Active { member, other, .. }: Active) -> Result<()> {
        let load = self.load.clone();
        let mut padding = JoinSet::new();
        padding.spawn_local(async move {
            loop {
                load.pad(other).await;
                sleep(PAD_INTERVAL).await;
            }
        });
        let is_full = async |run: &mut Self| {
            run.volume(member)?.fill()?;
            Ok((run.cluster.metric(member, DISK_FULL).await? == 1).then_some(()))
        };
        self.wait_for("the member to report a full disk", is_full).await
    }

    pub(super) fn volume(&self, member: usize) -> Result<&Volume> {
        self.cluster.volumes.get(member).context("the member has no volume")
    }
}
