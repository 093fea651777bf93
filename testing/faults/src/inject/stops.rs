//! The stops that interrupt a change of the members.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::changes::{Cause, Moment, Phase, Stop, StopSignal, Victim};
use crate::cluster::name;
use crate::report::progress;
use crate::run::Run;

/// The time between two listings of a directory. A phase may last only a few milliseconds.
const LIST_INTERVAL: Duration = Duration::from_millis(1);

impl Run<'_> {
    /// Waits for the moment of a stop, ends its victim, and starts it with the same command.
    /// `member` is the changing member.
    pub(super) async fn interrupt(&mut self, member: usize, stop: Stop) -> Result<()> {
        let files = self.cluster.members[member].files();
        match stop.moment {
            Moment::After(delay) => sleep(delay).await,
            Moment::At(phase) => {
                let event = format!("{} to have {phase}", name(member));
                let has_reached =
                    async |_: &mut Self| Ok((phase <= phase_of(&files)).then_some(()));
                self.poll_every(LIST_INTERVAL, &event, has_reached).await?;
            }
        }

        let victims = match stop.cause {
            Cause::Signal(victim, _) | Cause::PowerLoss(victim) => {
                vec![self.choose_victim(victim, member).await?]
            }
            Cause::PowerLossAll => self.cluster.started(),
        };
        let cause = self.end(&victims, stop.cause).await?;

        // The member may have passed the intended phase before it was stopped.
        let phase = phase_of(&files);
        self.disruptions.stops += 1;
        if victims.contains(&member) && matches!(phase, Phase::Download | Phase::ValueDownload) {
            self.disruptions.stops_during_download += 1;
        }

        let names = Vec::from_iter(victims.iter().copied().map(name)).join(", ");
        progress(format_args!("    {cause} for {names}; {} has {phase}", name(member)));
        victims.into_iter().try_for_each(|victim| self.cluster.start(victim))
    }

    async fn choose_victim(&mut self, victim: Victim, changing: usize) -> Result<usize> {
        match victim {
            Victim::Member if self.cluster.is_started(changing) => Ok(changing),
            Victim::Member | Victim::Leader => self.first_leader().await,
        }
    }

    /// Ends the processes of `victims`, and returns the name of the means.
    async fn end(&mut self, victims: &[usize], cause: Cause) -> Result<String> {
        let signal = match cause {
            Cause::Signal(_, signal) => signal,
            Cause::PowerLoss(_) | Cause::PowerLossAll if self.plan.cuts_power => {
                self.cut_power(victims).await?;
                return Ok("a loss of power".to_owned());
            }
            Cause::PowerLoss(_) | Cause::PowerLossAll => StopSignal::Kill,
        };

        for &victim in victims {
            self.stop(victim, signal).await?;
        }
        Ok(signal.to_string())
    }

    /// Sends a signal to a member, and waits for its exit.
    pub(super) async fn stop(&mut self, member: usize, signal: StopSignal) -> Result<()> {
        let signal = match signal {
            StopSignal::Kill => Signal::KILL,
            StopSignal::Terminate => Signal::TERM,
        };

        self.cluster.check_running()?;
        let mut process = self.cluster.release(member);
        process.signal(signal);
        let status = self.wait_for_exit(&mut process).await?;

        // SIGTERM also kills a process that has not installed its handler yet. A member whose
        // removal came before the signal has exited with status 0.
        let is_clean = status.success() || status.signal() == Some(signal.as_raw());
        ensure!(is_clean, "{} ended with {status}{}", name(member), self.cluster.excerpt(member));
        Ok(())
    }

    /// Returns the first member that claims to lead. A starting member does not answer, so a wait
    /// for all answers would miss the moment of the stop.
    async fn first_leader(&mut self) -> Result<usize> {
        let load = self.load.clone();
        let claim = async |member: usize| {
            let status = load.status(member).await?;
            (status.header?.member_id == status.leader).then_some(member)
        };

        let find = async |_: &mut Self| {
            let mut claims: FuturesUnordered<_> = (0..load.members()).map(&claim).collect();
            while let Some(leader) = claims.next().await {
                if leader.is_some() {
                    return Ok(leader);
                }
            }
            Ok(None)
        };
        self.wait_for("a leader", find).await
    }
}

/// Returns the latest phase of which a directory has a file.
fn phase_of(directory: &Path) -> Phase {
    let Ok(entries) = fs::read_dir(directory) else { return Phase::Empty };
    let phases = entries.flatten().map(|entry| phase_of_file(&entry.file_name().to_string_lossy()));
    phases.max().unwrap_or(Phase::Empty)
}

/// Returns the phase that a file proves (`docs/internals/snapshots.md`, "Transfer").
fn phase_of_file(file: &str) -> Phase {
    if file.starts_with("snapshot-") && file.ends_with(".snap") {
        Phase::Checkpoint
    } else if file.starts_with("values-") {
        Phase::ValueDownload
    } else if file.starts_with("delta-") || file.ends_with(".part") {
        Phase::Download
    } else {
        Phase::FirstFiles
    }
}
