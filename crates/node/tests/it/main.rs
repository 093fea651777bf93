//! Integration tests of embedded nodes and of the examples.

mod diverged;
mod examples;
mod membership;
mod node;

use quorate_node::{LeadershipTransferError, Node, NodeId, StateMachine, TransferError};

/// Transfers leadership as soon as the target has caught up after its start.
async fn transfer<M: StateMachine<Reply = usize> + Send + 'static>(
    leader: &Node<M>,
    to: NodeId,
) -> Result<NodeId, LeadershipTransferError> {
    loop {
        match leader.transfer_leadership(Some(to)).await {
            Err(LeadershipTransferError::Rejected(TransferError::Impaired)) => {}
            result => return result,
        }
    }
}
