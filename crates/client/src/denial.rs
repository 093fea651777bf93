//! The recognition of the errors with which a member denies access.

use quorate_proto::ErrorKind;
use tonic::{Code, Status};

/// The errors for a missing, invalid or outdated token.
const TOKEN_ERRORS: [ErrorKind; 3] =
    [ErrorKind::UserEmpty, ErrorKind::InvalidToken, ErrorKind::OldAuthRevision];

/// The errors for a wrong user name or password.
const LOGIN_ERRORS: [ErrorKind; 2] = [ErrorKind::AuthFailed, ErrorKind::NoPasswordUser];

/// Returns whether a status reports an error of this kind.
pub(crate) fn has_kind(status: &Status, kind: ErrorKind) -> bool {
    ErrorKind::of(status.message()) == Some(kind)
}

/// Returns whether an error reports a missing, invalid or outdated token.
pub(crate) fn is_token_error(message: &str) -> bool {
    ErrorKind::of(message).is_some_and(|kind| TOKEN_ERRORS.contains(&kind))
}

/// Returns whether an error rejects the credentials or reports a missing permission.
pub(crate) fn is_denial(code: Code, message: &str) -> bool {
    if matches!(code, Code::PermissionDenied | Code::Unauthenticated) {
        return true;
    }

    let Some(kind) = ErrorKind::of(message) else { return false };
    TOKEN_ERRORS.contains(&kind) || LOGIN_ERRORS.contains(&kind)
}

/// Converts the reason for a rejected watch into the status that a unary call would return.
pub(crate) fn cancel_status(reason: &str) -> Status {
    // The protocol has only a text for the reason. For a denial, that text is a status as Go prints
    // it: `rpc error: code = CODE desc = MESSAGE`.
    let message = reason.split_once(" desc = ").map_or(reason, |(_, message)| message);

    match ErrorKind::of(message) {
        Some(ErrorKind::PermissionDenied) => Status::permission_denied(message),
        Some(ErrorKind::InvalidToken) => Status::unauthenticated(message),
        Some(_) | None => Status::invalid_argument(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_a_rejected_watch_is_recognised() {
        let status = |text| cancel_status(&format!("rpc error: code = Any desc = {text}"));
        assert_eq!(status(ErrorKind::PermissionDenied).code(), Code::PermissionDenied);
        assert!(is_token_error(status(ErrorKind::OldAuthRevision).message()));

        let other = cancel_status("mvcc: watcher range is empty");
        assert!(!is_denial(other.code(), other.message()));
    }
}
