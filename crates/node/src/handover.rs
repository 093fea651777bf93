//! Those who wait: for the leadership to be handed over, and for what came before them.

use quorate_raft::{NodeId, Status, TransferError};
use tokio::sync::oneshot;

use crate::error::LeadershipTransferError;
use crate::transport::member_number;

/// A caller that waits for a leadership transfer.
pub(crate) type TransferWaiter = oneshot::Sender<Result<NodeId, LeadershipTransferError>>;

/// The callers that wait for a leadership transfer, each with its target.
#[derive(Debug, Default)]
pub(crate) struct PendingTransfers(Vec<(NodeId, TransferWaiter)>);

impl PendingTransfers {
    /// Registers the caller of a transfer that has started, or returns the rejection to it.
    pub(crate) fn add(&mut self, begun: Result<NodeId, TransferError>, waiter: TransferWaiter) {
        match begun {
            Ok(to) => self.0.push((to, waiter)),
            Err(mut rejected) => {
                if let TransferError::NotLeader { leader: Some(leader) } = &mut rejected {
                    *leader = member_number(*leader);
                }
                waiter.send(Err(LeadershipTransferError::Rejected(rejected))).ok();
            }
        }
    }

    /// Answers the callers whose transfer has ended. `transferring` is the target of the transfer
    /// in progress.
    pub(crate) fn answer(&mut self, status: &Status, transferring: Option<NodeId>) {
        for (to, waiter) in self.0.extract_if(.., |(to, _)| is_over(*to, status, transferring)) {
            let outcome = match status.leader {
                Some(leader) if leader == to => Ok(member_number(to)),
                Some(_) | None => {
                    Err(LeadershipTransferError::NotElected { to: member_number(to) })
                }
            };
            waiter.send(outcome).ok();
        }
    }
}

/// Returns whether the transfer to `to` has ended. While there is no leader, the election is still
/// running.
fn is_over(to: NodeId, status: &Status, transferring: Option<NodeId>) -> bool {
    match status.leader {
        Some(leader) if leader == to => true,
        Some(leader) if leader == status.id => transferring != Some(to),
        Some(_) => true,
        None => false,
    }
}
