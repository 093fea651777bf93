//! Integration tests of embedded nodes.

mod audit;
mod diverged;
mod membership;
mod mistakes;
mod node;
mod on_disk;
mod typed;
mod upgrade;

use quorate_node::internal::{RawNode, RawStateMachine};
use quorate_node::{LeadershipTransferError, TransferError};

/// Transfers leadership as soon as the target has caught up after its start.
async fn transfer<M: RawStateMachine<Reply = usize> + Send + 'static>(
    leader: &RawNode<M>,
    to: u64,
) -> Result<u64, LeadershipTransferError> {
    loop {
        match leader.transfer_leadership(Some(to)).await {
            Err(LeadershipTransferError::Rejected(TransferError::Impaired)) => {}
            result => return result,
        }
    }
}
