//! Session errors.

use quorate_raft::Index;

/// The reason why a session command has no reply from the state machine. All members return the
/// same error, and the command does not change the inner state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The envelope cannot be decoded.
    #[error("quorate: session: cannot decode the command")]
    Malformed,
    /// The client has already acknowledged this sequence number.
    #[error(
        "quorate: session: sequence {sequence} is too old: all up to {acknowledged} are \
         acknowledged; use a higher sequence for each new request"
    )]
    WentBack {
        /// The sequence number of the request.
        sequence: u64,
        /// The highest acknowledged sequence number.
        acknowledged: u64,
    },
    /// The session may have been evicted since the request was first sent. This attempt was not
    /// applied, but an earlier one may have been.
    #[error(
        "quorate: session: expired: an earlier attempt may have been applied; check the data \
         before you send a new request"
    )]
    Expired {
        /// The index of the rejected command. A new request can use it as
        /// [`RequestHeader::since`](super::RequestHeader::since).
        at: Index,
    },
    /// The client has too many unacknowledged replies.
    #[error(
        "quorate: session: too many replies are unacknowledged; raise the acknowledged sequence"
    )]
    Full,
    /// A different request has already used this sequence number.
    #[error(
        "quorate: session: sequence {sequence} was used by another request; use a higher \
         sequence for each new request"
    )]
    Reused {
        /// The reused sequence number.
        sequence: u64,
    },
    /// The request was already applied, but its reply is unavailable. The reply was too large to
    /// cache, cannot be decoded, or was evicted.
    #[error(
        "quorate: session: sequence {sequence} was applied once, but its reply was not kept; read \
         the data to see the result"
    )]
    ReplyTooLarge {
        /// The sequence number of the request.
        sequence: u64,
    },
}
