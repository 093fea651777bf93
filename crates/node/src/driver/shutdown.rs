//! The shutdown of the driver.

use std::path::Path;

use quorate_log::{Log, RealDisk, remove_blank};

use super::inbox::Event;
use super::replies::Reader;
use super::{Driver, Machine};
use crate::Storage;
use crate::error::{Error, Halted};

impl<M: Machine> Driver<M> {
    /// Fails all pending requests and, after a clean stop, closes the log. Returns the final stop
    /// reason.
    pub(super) fn halt(mut self, mut reason: Halted) -> Halted {
        for event in self.shared.inbox.close() {
            self.on_late_event(event, &mut reason);
        }

        if let Halted::Failed(reason) = &reason {
            tracing::error!(reason, "stopping after a fatal error");
            // Reads from the failed round may have seen a wrong state, so discard their results.
            self.answers.fail_reads();
        }

        // Fail the requests that the replica has accepted, and then those that never reached it.
        self.pending.reject_all(&mut self.answers);
        for proposer in self.proposers {
            self.answers.add_reply(proposer.waiter, Err(Error::Stopped));
        }
        for reader in self.readers {
            reader.reject(Error::Stopped, &mut self.answers);
        }

        // The last batch also ends the task of the outbox.
        self.answers.is_last = true;
        self.shared.outbox.deliver(&mut self.answers);

        if reason == Halted::Requested
            && let Err(error) = self.replica.save_upgrade_delay(self.clock.now())
        {
            tracing::warn!(%error, "cannot save the upgrade's delay; the next start resets it");
        }

        if !matches!(reason, Halted::Failed(_)) {
            close_log(self.replica.into_log(), &self.data_dir, &reason);
        }
        reason
    }

    /// Handles an event that was still queued when the loop ended. Collects the callers that
    /// [`Self::halt`] must fail, and corrects `reason` if the event shows its cause.
    fn on_late_event(&mut self, event: Event<M>, reason: &mut Halted) {
        match event {
            Event::Propose(_, proposer) => self.proposers.push(proposer),
            Event::Read(waiter) | Event::ReadWithin(_, waiter) => {
                self.readers.push(Reader::Confirm(waiter));
            }
            Event::Query(query) | Event::StaleQuery(query) => {
                self.readers.push(Reader::Query(query));
            }

            // Report a failed sync instead of the failure that stopped the driver, because the
            // sync is the root cause.
            Event::Synced(Err(failure)) if matches!(reason, Halted::Failed(_)) => {
                *reason = Halted::Failed(failure.to_string());
            }

            // Dropping these events closes their reply channels, which ends their callers' wait.
            Event::TransferLeadership(..)
            | Event::Members(_)
            | Event::Survey(_)
            | Event::Detail(..)
            | Event::Change(..)
            | Event::Flush(_)
            | Event::Deltas(_)
            | Event::Backup(_)
            | Event::ReadLog(..) => {}

            // No caller waits for these events.
            Event::Abandon(_)
            | Event::Rejected
            | Event::Removed(_)
            | Event::Message(_)
            | Event::Contacted(..)
            | Event::Expected(..)
            | Event::Unlisted(..)
            | Event::EtcdCalled(..)
            | Event::Failed(_)
            | Event::Listed(..)
            | Event::Connected(..)
            | Event::Disconnected(_)
            | Event::Synced(_)
            | Event::SnapshotDone(_)
            | Event::Applied(_)
            | Event::AppendRead(_)
            | Event::Panicked(_)
            | Event::TakeSnapshot
            | Event::Impair(_)
            | Event::Stop => {}
        }
    }
}

/// Closes the log after a clean stop. Errors are only logged.
fn close_log(log: Log<Storage>, data_dir: &Path, reason: &Halted) {
    if let Err(error) = log.close() {
        tracing::warn!(error = error.to_string(), "unclean shutdown: the log was not closed");
        return;
    }

    // These members wrongly started as founders. They need an empty directory to join the cluster.
    if !matches!(reason, Halted::NotAFounder | Halted::MustRejoin { .. }) {
        return;
    }

    let Ok(disk) = RealDisk::at(data_dir) else { return };
    if let Err(error) = remove_blank(&disk) {
        let path = data_dir.display();
        tracing::warn!(%error, "cannot empty the data directory {path}; delete it manually");
    }
}
