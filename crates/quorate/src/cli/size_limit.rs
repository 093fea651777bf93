//! The refusals after which a command sends smaller batches. Only the members know their limits.

use quorate_client::{Error, ErrorKind};

/// The errors with which etcd and quorate reject a request for its size.
const LIMIT_ERRORS: [ErrorKind; 5] = [
    ErrorKind::TooManyOps,
    ErrorKind::RequestTooLarge,
    ErrorKind::TooLargeToReceive,
    ErrorKind::TooLargeToSend,
    ErrorKind::TooLargeToForward,
];

/// Returns true if a smaller request could succeed.
pub(super) fn exceeds_limit(error: &Error) -> bool {
    error.kind().is_some_and(|kind| LIMIT_ERRORS.contains(&kind))
}
