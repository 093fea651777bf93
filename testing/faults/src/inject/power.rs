//! Losses of power. The file system of each affected member drops all that was not synced.

use anyhow::Result;
use rustix::process::Signal;

use super::Active;
use crate::cluster::launch::is_stopped;
use crate::run::Run;

impl Run<'_> {
    /// Cuts the power of one member, which stays down while the others serve.
    pub(super) async fn power_loss(&mut self, active: Active) -> Result<String> {
        self.cut_power(&[active.member]).await?;
        let ack = self.hold(active).await?;
        self.cluster.start(active.member)?;
        Ok(format!("lost its unsynced writes, and the others reached revision {}", ack.revision))
    }

    /// Cuts the power of all running members at once, and starts them again.
    pub(super) async fn power_loss_all(&mut self) -> Result<String> {
        let members = self.cluster.started();
        self.cut_power(&members).await?;
        members.iter().try_for_each(|member| self.cluster.start(*member))?;
        Ok(format!("all {} members lost their unsynced writes", members.len()))
    }

    /// Kills `members`, and returns their disks to the state of their last syncs.
    pub(super) async fn cut_power(&mut self, members: &[usize]) -> Result<()> {
        // A running member would see the errors of its disk, which no real loss of power shows.
        for &member in members {
            self.cluster.process(member).signal(Signal::STOP);
        }
        for &member in members {
            let has_stopped = async |run: &mut Self| {
                // A removed member may have exited by itself.
                let process = run.cluster.process(member);
                Ok((process.has_ended().is_some() || is_stopped(process.pid())?).then_some(()))
            };
            self.wait_for("the process to stop", has_stopped).await?;
        }

        for &member in members {
            self.volume(member)?.cut_power()?;
        }
        self.kill_members(members).await?;
        for &member in members {
            self.volume(member)?.restore_power()?;
        }

        self.disruptions.power_losses += 1;
        Ok(())
    }
}
