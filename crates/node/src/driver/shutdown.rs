//! The shutdown of the driver.

use quorate_replica::OpenError;
use quorate_replica::marker::{self, REMOVED};
use quorate_replica::start::{FirstStart, discard, is_empty};

use super::Driver;
use super::inbox::Event;
use super::replies::Reader;
use crate::error::{Error, Halted};
use crate::storage::Storage;

impl Driver {
    /// Fails all pending requests and, after a clean stop, closes the log. Returns the final stop
    /// reason.
    pub(super) fn halt(mut self, mut reason: Halted) -> Halted {
        let late = self.shared.inbox.close();
        self.input.proposers.extend(late.proposers);
        self.input.readers.extend(late.readers);
        for event in late.events {
            self.on_late_event(event, &mut reason);
        }

        if let Halted::Failed(reason) = &reason {
            tracing::error!(reason = &**reason, "stopping after a fatal error");
            // Reads from the failed round may have seen a wrong state, so discard their results.
            self.answers.fail_reads();
        }

        // Fail the requests that the replica has accepted, and then those that never reached it.
        self.pending.reject_all(&mut self.answers);
        for proposer in self.input.proposers {
            self.answers.add_reply(proposer.waiter, Err(Error::Stopped));
        }
        for reader in self.input.readers {
            reader.reject(Error::Stopped, &mut self.answers);
        }
        self.answers.complete();

        if reason == Halted::Requested
            && let Err(error) = self.replica.save_upgrade_delay(self.clock.now())
        {
            tracing::warn!(%error, "cannot save the upgrade's delay; the next start resets it");
        }

        if matches!(reason, Halted::Failed(_)) {
            return reason;
        }

        let authenticates_peers = self.replica.authenticates_peers();
        if let Err(error) = self.replica.into_log().close() {
            tracing::warn!(error = error.to_string(), "unclean shutdown: the log was not closed");
        }

        // Record the reason for the next start. If that fails, the next run learns the reason from
        // its peers again.
        if let Err(error) = prepare_next_start(&self.disk, &reason, authenticates_peers) {
            tracing::warn!(%error, "cannot record why the member has stopped");
        }
        reason
    }

    /// Handles an event that was still queued when the loop ended. Collects the callers that
    /// [`Self::halt`] must fail, and replaces `reason` if the event shows the root cause of a
    /// failure.
    fn on_late_event(&mut self, event: Event, reason: &mut Halted) {
        match event {
            Event::ReadWithin(_, waiter) => {
                self.input.readers.push(Reader::Confirm(waiter));
            }
            Event::StaleQuery(query) | Event::ShortQuery(query) => {
                self.input.readers.push(Reader::Query(query));
            }

            // Report a failed sync instead of the failure that stopped the driver, because the
            // sync is the root cause.
            Event::Synced(Err(failure)) if matches!(reason, Halted::Failed(_)) => {
                *reason = Halted::Failed(failure.to_string().into());
            }

            // Dropping these events closes their reply channels, which ends their callers' wait.
            Event::TransferLeadership(..)
            | Event::Members(_)
            | Event::Peer(_)
            | Event::Detail(..)
            | Event::Change(..)
            | Event::Flush(_)
            | Event::Queried(_)
            | Event::Deltas(_)
            | Event::Backup(_)
            | Event::ReadLog(..) => {}

            // No caller waits for these events.
            Event::Abandon(_)
            | Event::Failed(_)
            | Event::Listed(..)
            | Event::Synced(_)
            | Event::CheckpointDone(_)
            | Event::Applied(_)
            | Event::AppendRead(_)
            | Event::Panicked(_)
            | Event::TakeCheckpoint
            | Event::Impair(_)
            | Event::Stop => {}
            #[cfg(feature = "testing")]
            Event::Crash => {}
        }
    }
}

/// Stores the facts that the next start needs after a stop for `reason`.
fn prepare_next_start(
    disk: &Storage,
    reason: &Halted,
    authenticates_peers: bool,
) -> Result<(), OpenError> {
    if *reason == Halted::Removed {
        return marker::write(disk, REMOVED, "").map_err(marker::failed(disk, REMOVED));
    }

    // Store the URLs of the peer that told this member to rejoin, but only if peers are
    // authenticated. Every later start joins through these URLs, so an attacker must not be able to
    // choose them.
    if let Halted::MustRejoin { urls } = reason
        && authenticates_peers
    {
        let first_start = FirstStart::read(disk)?.unwrap_or_default();
        FirstStart { contacts: urls.clone(), ..first_start }.write(disk)?;
    }

    // Discard the empty log of a member that wrongly started as a founder. With that log, its next
    // start would try to found the cluster again.
    if matches!(reason, Halted::NotAFounder | Halted::MustRejoin { .. }) && is_empty(disk) {
        discard(disk)?;
    }
    Ok(())
}
