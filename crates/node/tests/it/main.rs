//! Integration tests of embedded nodes and of the examples.

// Cargo builds an example either as a program or as a test, and `examples` needs the programs.
#[path = "../../examples/counter.rs"]
#[expect(dead_code, reason = "only its tests run here")]
mod counter;
mod diverged;
mod examples;
mod membership;
mod node;
#[path = "../../examples/sqlite.rs"]
#[expect(dead_code, reason = "only its tests run here")]
mod sqlite;
mod typed;
mod upgrade;

use quorate_node::{LeadershipTransferError, RawNode, RawStateMachine, TransferError};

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
