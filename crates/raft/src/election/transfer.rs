//! Leadership transfer (thesis 3.10). The leader stops accepting proposals, lets the successor
//! catch up, and then sends it `TimeoutNow`.
//!
//! The successor runs a normal election, except that voters may vote for it even while they hear
//! from the leader. The old leader keeps leading until it sees the higher term. If the transfer
//! does not finish within an election timeout, the leader aborts it and accepts proposals again.

use crate::core::Core;
use crate::reads::lease::LeaseUse;
use crate::roles::leader::Leader;
use crate::{Event, Instant, Message, NodeId, TransferError};

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Transfer {
    /// The successor.
    to: NodeId,
    /// The time at which the transfer is aborted.
    until: Instant,
    /// The send time of the last `TimeoutNow`.
    sent_at: Option<Instant>,
}

impl Transfer {
    /// Returns the time at which to resend `TimeoutNow` or to abort.
    pub(crate) fn deadline(&self, core: &Core) -> Instant {
        let again = self.sent_at.map(|sent_at| sent_at.after(core.config.heartbeat_interval));
        again.map_or(self.until, |again| again.min(self.until))
    }
}

impl Leader {
    /// Returns the successor if a transfer is in progress.
    pub(crate) fn transferring(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.to)
    }

    /// Starts a transfer to `to`, or by default to the most up-to-date voter.
    pub(crate) fn begin_transfer(
        &mut self,
        core: &mut Core,
        to: Option<NodeId>,
    ) -> Result<NodeId, TransferError> {
        let to = match to {
            Some(to) if core.membership().incoming.contains(&to) => to,
            Some(_) => return Err(TransferError::NotAVoter),
            // No successor was named. Keep the successor of a transfer in progress, or else choose
            // the most up-to-date voter.
            None => self
                .transferring()
                .or_else(|| self.best_successor(core))
                .ok_or(TransferError::NoSuccessor)?,
        };

        match self.transferring() {
            Some(other) if other != to => return Err(TransferError::InProgress { to: other }),
            Some(_) => return Ok(to),
            None if to == core.id() => return Ok(to),
            None => {}
        }

        let until = core.now.after(core.config.election_timeout_min);
        self.transfer = Some(Transfer { to, until, sent_at: None });

        // Give up the lease before sending `TimeoutNow`. In the successor's election, voters ignore
        // the promises on which the lease relies.
        self.lease_use = LeaseUse::Released;
        core.emit(Event::TransferBegan { to });

        self.continue_transfer(core);
        Ok(to)
    }

    /// Sends `TimeoutNow` once per heartbeat interval after the successor has caught up. Aborts the
    /// transfer at its deadline.
    pub(crate) fn continue_transfer(&mut self, core: &mut Core) {
        let Some(transfer) = self.transfer else { return };
        let Transfer { to, until, sent_at } = transfer;

        // Abort the transfer if its deadline has passed, or if a membership change has removed the
        // successor's vote.
        let slot = self.slot(to).filter(|_| core.membership().incoming.contains(&to));
        let Some(slot) = slot.filter(|_| core.now < until) else {
            self.transfer = None;
            core.emit(Event::TransferFailed { to });
            if core.membership().is_joint() {
                // Continue the membership change. Its final entry may be overdue, because the
                // leader appends nothing during a transfer.
                self.maybe_end_change(core);
            }
            return;
        };

        if self.peers[slot].match_index < core.log_terms.last_index() {
            // Wait for the successor to catch up, and cancel any resend of `TimeoutNow`. The
            // successor can fall behind after the first `TimeoutNow`, because a leader that
            // completes the founding appends an entry even during a transfer. If `sent_at` stayed
            // set, the resend would remain overdue, and `deadline` would keep returning a time in
            // the past.
            self.transfer = Some(Transfer { sent_at: None, ..transfer });
            return;
        }

        let interval = core.config.heartbeat_interval;
        let is_sent = sent_at.is_some_and(|sent_at| core.now.since(sent_at) < interval);
        if !is_sent {
            self.transfer = Some(Transfer { sent_at: Some(core.now), ..transfer });
            core.send(to, Message::TimeoutNow);
        }
    }

    /// Returns the recently active voter with the highest `match_index`.
    fn best_successor(&self, core: &Core) -> Option<NodeId> {
        let timeout = core.config.election_timeout_min;
        let heard = self.peers.iter().filter(|peer| {
            // Skip voters that a membership change is removing or demoting. As the leader, such a
            // voter would soon have to transfer leadership again.
            core.membership().incoming.contains(&peer.id) && core.now.since(peer.heard_at) < timeout
        });
        heard.max_by_key(|peer| (peer.match_index, peer.heard_at)).map(|peer| peer.id)
    }
}
