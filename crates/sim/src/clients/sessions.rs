//! The client side of sessions.
//!
//! Members run the production code of `quorate_replica::sessions` around the workload's state
//! machine. A client identifies a request by a sequence number or an idempotency key. It may retry
//! at another member, at two members at once, or long after the answer. It occasionally makes the
//! mistakes that the protocol must detect. `checkers/sessions.rs` predicts the result of each
//! command.

mod asking;
mod caller;

use quorate_replica::sessions::{Limits, SavedReply};

use crate::schedule::Settings;

pub(crate) use asking::RedundantRetry;
pub(crate) use caller::{ClientSessions, Ticket};

/// A session limit that no run reaches.
pub(crate) const SESSIONS_ENOUGH: u64 = 10_000;

/// A limit on cached reply bytes that no run reaches.
pub(crate) const BYTES_ENOUGH: u64 = 64 << 20;

/// Returns the limits of the session table.
pub(crate) fn limits(settings: &Settings) -> Limits {
    Limits {
        sessions_max: settings.sessions_max,
        client_replies_max: settings.session_replies,
        client_bytes_max: settings.session_bytes / 2,
        bytes_max: settings.session_bytes,
        reply_bytes_max: settings.reply_bytes,
        // No run may reach this limit, because a request whose key was evicted can be applied
        // twice.
        keys_max: Limits::STANDARD.keys_max,
        key_bytes_max: settings.session_bytes,
    }
}

/// Returns whether the table may evict a session in this run.
fn may_forget(settings: &Settings) -> bool {
    settings.sessions_max < SESSIONS_ENOUGH || settings.session_bytes < BYTES_ENOUGH
}

/// A stand-in for a reply in the session table.
///
/// A user's replies need not be serializable, so they are kept in [`crate::checkers::applied_log`].
/// The encoded size varies by operation, like that of real replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) operation: u64,
}

/// The minimum size of a token.
const TOKEN_BYTES: usize = 8;

/// The exclusive upper bound on the size of a token.
pub(crate) const TOKEN_BYTES_END: u64 = 41;

impl Token {
    fn length(self) -> usize {
        let more = self.operation % (TOKEN_BYTES_END - 8);
        TOKEN_BYTES + usize::try_from(more).expect("it is small")
    }
}

impl SavedReply for Token {
    fn saved_len(&self) -> usize {
        self.length()
    }

    fn save(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.length();
        out.extend_from_slice(&self.operation.to_le_bytes());
        out.resize(end, 0);
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        let token = Self { operation: u64::from_le_bytes(*bytes.first_chunk()?) };
        (bytes.len() == token.length()).then_some(token)
    }
}
