//! The shutdown of the driver.

use quorate_log::{RealDisk, remove_blank};

use super::inbox::Event;
use super::replies::Reader;
use super::{Driver, Machine};
use crate::error::{Error, Halted};

impl<M: Machine> Driver<M> {
    /// Fails all pending requests and, after a clean stop, closes the log. Returns the final stop
    /// reason.
    pub(super) fn halt(mut self, mut reason: Halted) -> Halted {
        for event in self.shared.inbox.close() {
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
                    reason = Halted::Failed(failure.to_string());
                }
                Event::Message(_)
                | Event::Abandon(_)
                | Event::Contacted(..)
                | Event::Expected(..)
                | Event::Unlisted(..)
                | Event::Listed(..)
                | Event::EtcdCalled(_)
                | Event::Failed(_)
                | Event::Connected(..)
                | Event::Disconnected(_)
                | Event::Synced(_)
                | Event::SnapshotDone(_)
                | Event::Applied(_)
                | Event::AppendRead(_)
                | Event::Panicked(_)
                // Dropping these events closes their reply channels, if any.
                | Event::TransferLeadership(..)
                | Event::Members(_)
                | Event::Deltas(_)
                | Event::Backup(_)
                | Event::ReadLog(..)
                | Event::TakeSnapshot
                | Event::Detail(..)
                | Event::Change(..)
                | Event::Rejected
                | Event::Removed(_)
                | Event::Flush(_)
                | Event::Impair(_)
                | Event::Survey(_)
                | Event::Stop => {}
            }
        }
        if let Halted::Failed(reason) = &reason {
            tracing::error!(reason, "stopping after a fatal error");
            // Reads from the failed round may have seen a wrong state, so discard their results.
            // Dropping a query closes its reply channel, which its caller sees as `Error::Stopped`.
            self.answers.reads.iter_mut().for_each(|(_, answer)| *answer = Err(Error::Stopped));
            self.answers.queries.clear();
        }
        self.pending.reject_all(&mut self.answers);
        for proposer in self.proposers {
            self.answers.replies.push((proposer.waiter, Err(Error::Stopped)));
        }
        for reader in self.readers {
            reader.reject(Error::Stopped, &mut self.answers);
        }
        self.answers.is_last = true;
        self.shared.outbox.deliver(&mut self.answers);
        if matches!(reason, Halted::Failed(_)) {
            return reason;
        }
        let closed = self.replica.into_log().close().map_err(|error| error.to_string());
        if let Err(error) = closed {
            tracing::warn!(error, "unclean shutdown: the log was not closed");
        } else if matches!(reason, Halted::NotAFounder | Halted::MustRejoin)
            && let Ok(disk) = RealDisk::at(&self.data_dir)
            && let Err(error) = remove_blank(&disk)
        {
            let path = self.data_dir.display();
            tracing::warn!(%error, "cannot empty the data directory {path}; delete it manually");
        }
        reason
    }
}
