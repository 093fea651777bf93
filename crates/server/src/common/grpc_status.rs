//! The gRPC status of each [`Error`]. The codes are etcd's, because clients match on them.
//!
//! The gRPC adapters, the gateway and the metered bodies all send statuses, so this is below them.

use quorate_proto::ErrorKind;
use quorate_replica::sessions::SessionError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::{Error, session};

/// The metadata that distinguishes an alarm from a full disk.
const ALARM: &str = "quorate-alarm";

/// The metadata of a call that a draining member has not executed.
const DRAINING: &str = "quorate-draining";

impl From<Error> for Status {
    /// Converts an error into the code, the text and the metadata that a gRPC client receives.
    fn from(error: Error) -> Self {
        let status = |code| Self::new(code, error.to_string());
        let of_kind = |kind: ErrorKind| status(Code::from_i32(kind.code().number()));

        match &error {
            Error::Store(error) => of_kind(error.kind()),
            Error::Queue(error) => of_kind(error.kind()),
            Error::Auth(error) => of_kind(error.kind()),
            Error::Session(error) => of_session(*error),

            // These errors carry metadata for quorate's own clients.
            Error::Saved(saved) => {
                let cause = Self::from(saved.as_ref().clone());
                with_metadata(cause, session::OUTCOME, "decided")
            }
            Error::QuotaExceeded => with_metadata(of_kind(ErrorKind::NoSpace), ALARM, "NOSPACE"),
            Error::Draining(_) => with_metadata(status(Code::Unavailable), DRAINING, "true"),

            Error::Kind(kind) => of_kind(*kind),
            Error::DiskFull | Error::MemoryFull => of_kind(ErrorKind::NoSpace),
            Error::TooLarge => of_kind(ErrorKind::RequestTooLarge),
            Error::MessageTooLarge { .. } => of_kind(ErrorKind::TooLargeToReceive),
            Error::TooManyRequests => of_kind(ErrorKind::TooManyRequests),
            Error::TimedOut => of_kind(ErrorKind::TimedOut),
            Error::Stopped => of_kind(ErrorKind::Stopped),
            Error::NoLeader => of_kind(ErrorKind::NoLeader),
            Error::CannotSign => of_kind(ErrorKind::CannotSignToken),

            // Clients resume their watchers only after this code. It also leaves open whether a
            // write was applied.
            Error::CannotServe(_) | Error::StreamOverloaded | Error::Unavailable(_) => {
                status(Code::Unavailable)
            }

            Error::Invalid(_) => status(Code::InvalidArgument),
            Error::Exhausted(_) => status(Code::ResourceExhausted),
            Error::TooSlow { .. } => status(Code::DeadlineExceeded),
            Error::SnapshotAborted | Error::SnapshotUnreadable(_) => status(Code::Aborted),
            Error::NotFound(_) => status(Code::NotFound),
            Error::Conflict(_) => status(Code::FailedPrecondition),
            Error::Unsupported(_) => status(Code::Unimplemented),
            Error::Other(_) => status(Code::Unknown),
            Error::Mismatch => status(Code::Internal),
        }
    }
}

/// Returns the status of a call that the HTTP server has rejected, or could not read.
pub(crate) fn status_of(error: quorate_http::Error) -> Status {
    use quorate_http::Error as Http;

    match error {
        Http::Overloaded => Error::TooManyRequests.into(),
        Http::StreamOverloaded => Error::StreamOverloaded.into(),
        Http::TooLarge { bytes, limit } => Error::MessageTooLarge { bytes, limit }.into(),
        Http::TooSlow { received } => Error::TooSlow { received }.into(),
        Http::Body(status) => status,
    }
}

/// Returns the status of a session's rejection, whose metadata names the outcome.
fn of_session(error: SessionError) -> Status {
    let code = match error {
        SessionError::Malformed => Code::Internal,
        SessionError::Full => Code::ResourceExhausted,
        SessionError::WentBack { .. }
        | SessionError::Expired { .. }
        | SessionError::Reused { .. }
        | SessionError::ReplyTooLarge { .. } => Code::FailedPrecondition,
    };

    let mut status = Status::new(code, error.to_string());
    if let SessionError::Expired { at } = error {
        status.metadata_mut().insert(session::INDEX, at.value().into());
    }
    with_metadata(status, session::OUTCOME, session::outcome(&error))
}

fn with_metadata(mut status: Status, name: &'static str, value: &'static str) -> Status {
    status.metadata_mut().insert(name, MetadataValue::from_static(value));
    status
}

#[cfg(test)]
mod tests {
    use quorate_proto::ErrorKind;
    use quorate_raft::Index;

    use super::*;

    #[test]
    fn session_errors_carry_their_outcome() {
        let expired = of_session(SessionError::Expired { at: Index::new(7) });
        assert_eq!(expired.code(), Code::FailedPrecondition);
        assert_eq!(expired.metadata().get(session::OUTCOME).unwrap(), "expired");
        assert_eq!(expired.metadata().get(session::INDEX).unwrap(), "7");

        let back = of_session(SessionError::WentBack { sequence: 1, acknowledged: 2 });
        assert_eq!(back.code(), Code::FailedPrecondition);
        assert_eq!(back.metadata().get(session::OUTCOME).unwrap(), "went-back");
    }

    #[test]
    fn a_client_can_recognise_a_lost_reply() {
        let lost = of_session(SessionError::ReplyTooLarge { sequence: 12 });
        assert_eq!(ErrorKind::of(lost.message()), Some(ErrorKind::ReplyLost));
    }

    #[test]
    fn a_saved_error_keeps_its_code_text_and_metadata() {
        let saved = Status::from(Error::Saved(Box::new(Error::QuotaExceeded)));
        assert_eq!(saved.code(), Code::ResourceExhausted);
        assert_eq!(saved.message(), "etcdserver: mvcc: database space exceeded");
        assert_eq!(saved.metadata().get(ALARM).unwrap(), "NOSPACE");
        assert_eq!(saved.metadata().get(session::OUTCOME).unwrap(), "decided");
        assert!(Status::from(Error::DiskFull).metadata().is_empty());
    }
}
