//! The reasons why a call is not served. The handler chooses their texts and codes.

use tonic::Status;

/// The reason why a call was rejected, or its request was not read.
#[derive(Debug)]
pub enum Error {
    /// The call or its request does not fit the budget.
    Overloaded,
    /// The unread data of an open stream does not fit the budget. The client should open it again.
    StreamOverloaded,
    /// The request exceeds its size limit.
    TooLarge {
        /// The size of the request, or a lower bound of it.
        bytes: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The request has stalled, and another call needs its memory.
    TooSlow {
        /// The number of bytes that have arrived.
        received: usize,
    },
    /// The body has failed, or its framing is invalid.
    Body(Status),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Body(status)
    }
}
