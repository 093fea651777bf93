//! Integration tests of embedded nodes.

mod audit;
mod damaged_log;
mod diverged;
mod lifetime;
mod membership;
mod migration;
mod mistakes;
mod node;
mod on_disk;
mod positions;
mod retries;
mod status;
mod typed;
mod upgrade;

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use quorate_node::internal::{OpenError, RawNode, RawStateMachine};
use quorate_node::{LeadershipTransferError, StartError, TransferError};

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

/// Runs a test that must panic, and returns the text of its panic.
async fn failure_of(test: impl Future<Output = ()>) -> String {
    let outcome = AssertUnwindSafe(test).catch_unwind().await;
    let panic = outcome.expect_err("the test fails");
    *panic.downcast().expect("the panic has a formatted text")
}

/// Returns the replica's reason for a failed start. Panics if the start has failed otherwise.
fn open_error(error: &StartError) -> &OpenError {
    let StartError::Open(cause) = error else { panic!("{error}") };
    cause.of_replica()
}
