//! The commands that a member puts into its shared sessions, as it does for the library's `Client`.
//!
//! The client sends such a command once. The member retries it if a snapshot covers it, so it must
//! get a reply unless the member stops. The liveness check counts it as pending until then.

use quorate_replica::sessions::SessionError;

use crate::checkers::ensure;
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{CommandResponse, World};

/// The stage of a command in a shared session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shared {
    Proposed,
    Retried,
    /// The client of this attempt has left during a retry, which may still be applied.
    AbandonedRetry {
        attempt: usize,
    },
}

impl<W: Workload> World<W> {
    /// Returns whether a command without a session of its own gets a shared one.
    pub(crate) fn uses_shared_session(&self, attempt: usize) -> bool {
        let is_plain = self.clients.head_of(attempt).is_none();
        let is_selected = !self.clients.operation_of(attempt).is_multiple_of(5);
        let settings = &self.schedule.settings;

        // After the healing, other checks count the bytes of each command.
        settings.shared_sessions && self.now < settings.duration && is_plain && is_selected
    }

    /// Checks the response to a command in a shared session. Repeats a call that has expired before
    /// it was applied.
    pub(crate) fn on_shared_reply(
        &mut self,
        operation: usize,
        stage: Shared,
        response: CommandResponse,
    ) {
        let is_retry = stage != Shared::Proposed;
        let index = self.applied_log.borrow().index_of(operation);

        let is_right = match response.result {
            Ok(_) => true,
            Err(SessionError::Expired { .. }) => is_retry || index.is_none(),
            Err(SessionError::ReplyTooLarge { .. }) => is_retry && index.is_some(),
            Err(
                SessionError::Malformed
                | SessionError::WentBack { .. }
                | SessionError::Full
                | SessionError::Reused { .. },
            ) => false,
        };
        ensure!(
            is_right,
            AtMostOnce,
            "operation {operation} in a shared session is {stage:?}, and took effect at {index:?}, \
             but its response is {response:?}"
        );

        if is_retry {
            self.marks.hit(Mark::SharedRetried);
        } else if response.result.is_err() && self.clients.is_open(operation) {
            self.send_attempt(operation);
        }
    }
}
