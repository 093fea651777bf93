//! The commands for leases, locks and elections.

pub(super) mod elect;
pub(super) mod launcher;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod locks;
mod process;

use quorate_client::message::KeyValue;
use quorate_client::{LockGuard, Loss};
use serde::Serialize;

use super::failure::Failure;
use super::output::{Report, Style, json, line, pair};
use super::signals::Signals;

/// The exit code after the loss of a lock or a leadership.
const LOST: u8 = 125;

/// The holder of a lock, or the leader of an election.
enum Holder {
    Lock(KeyValue),
    Leader(KeyValue),
}

impl Report for Holder {
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        match self {
            Self::Lock(kv) => line(out, &kv.key, style),
            Self::Leader(kv) => pair(out, kv, style),
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        let (Self::Lock(kv) | Self::Leader(kv)) = self;
        json::pair(kv)
    }
}

/// Returns the guard's key without a value. Its `create_revision` is the fencing token.
fn pair_of(guard: &LockGuard) -> KeyValue {
    KeyValue {
        key: guard.key().clone(),
        create_revision: guard.token(),
        lease: guard.lease().id(),
        ..KeyValue::default()
    }
}

/// Waits for a signal while the guard holds its lock.
async fn hold(guard: &LockGuard, signals: &mut Signals) -> Result<(), Loss> {
    tokio::select! {
        loss = guard.lost() => Err(loss),
        _ = signals.next() => Ok(()),
    }
}

/// Returns the failure for the loss of the `subject`, which is a lock or a leadership.
fn lost(subject: &str, loss: Loss) -> Failure {
    Failure::new(format!("the {subject} was lost: {loss}")).with_code(LOST)
}
