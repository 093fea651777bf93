//! Request errors, grouped by how the caller can react.

use bytes::Bytes;
use quorate_proto::ErrorKind;
use tonic::Code;

use crate::denial::is_denial;
use crate::endpoint::{Endpoint, EndpointError};

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An endpoint is invalid.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// No connection could be made, so nothing was sent and nothing has changed.
    #[error("cannot connect to any endpoint: {}", joined(.attempts))]
    NotConnected {
        /// The failed connection attempts, in order.
        attempts: Vec<Attempt>,
    },
    /// The server rejected the request; nothing has changed.
    #[error("{endpoint}: {message} ({code:?}){}", explanation(.cause.as_deref()))]
    Rejected {
        /// The endpoint that rejected the request.
        endpoint: Endpoint,
        /// The gRPC status code.
        code: Code,
        /// The server's own text. Use [`Error::kind`] to recognise it.
        message: String,
        /// The details that etcd's fixed text omits, such as the permission that a user lacks.
        cause: Option<String>,
    },
    /// No endpoint answered a read before its deadline.
    #[error("{endpoint}: {message} ({code:?})")]
    NoAnswer {
        /// The last endpoint tried.
        endpoint: Endpoint,
        /// The gRPC status code.
        code: Code,
        /// The error message of the server or the transport.
        message: String,
    },
    /// A write was sent, but no endpoint reported its result. It may or may not have been applied.
    ///
    /// If the kind is [`ErrorKind::ReplyLost`], the write was applied, and only its result is lost.
    #[error("{endpoint}: {message} ({code:?}){}", uncertainty(.message))]
    OutcomeUnknown {
        /// The last endpoint that the write was sent to.
        endpoint: Endpoint,
        /// The gRPC status code.
        code: Code,
        /// The error message of the server or the transport.
        message: String,
    },
    /// A watch cannot continue, because a compaction has discarded its next revision.
    #[error(
        "revision {revision} has been compacted; the history begins at revision {compact_revision}"
    )]
    Compacted {
        /// The first revision that the watch has not reported.
        revision: i64,
        /// The oldest revision at which a watch can start.
        compact_revision: i64,
    },
    /// A watch cannot continue, because the cluster has lost revisions that it once had. As after a
    /// compaction, the kind is [`ErrorKind::Compacted`].
    #[error(
        "the cluster's revision went back from {reached} to {revision}, so its data was replaced; \
         read the keys again, and watch from their revision"
    )]
    RevisionWentBack {
        /// The highest revision that the cluster is known to have reached.
        reached: i64,
        /// The cluster's current revision.
        revision: i64,
    },
    /// A lease, a lock or a leadership is lost.
    #[error(transparent)]
    Lost(#[from] Loss),
    /// An ordinary key is in the queue of a lock or an election. No contender would release it.
    #[error(
        "the key '{}' blocks the lock or election, because it is below that name and belongs to no \
         contender; choose a name that is not a prefix of your keys, or delete that key",
        .key.escape_ascii()
    )]
    Blocked {
        /// The ordinary key.
        key: Bytes,
    },
}

fn explanation(cause: Option<&str>) -> String {
    cause.map(|cause| format!(": {cause}")).unwrap_or_default()
}

/// Returns the warning about an unknown outcome, unless the server has confirmed the write.
fn uncertainty(message: &str) -> &'static str {
    if ErrorKind::of(message) == Some(ErrorKind::ReplyLost) {
        return "";
    }

    ": the outcome is unknown, the write may or may not have been applied"
}

/// The reason why a lease, a lock or a leadership is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// The server has reported that the lease does not exist.
    #[error("the lease has expired or was revoked")]
    LeaseEnded,
    /// No renewal has succeeded in time. The lease may still exist.
    #[error("no member has renewed the lease in time")]
    NotRenewed,
    /// The key of a lock or a candidate no longer exists.
    #[error("the key was deleted, or its lease has ended")]
    KeyDeleted,
    /// The client has lost the access that it needs. The lease may still exist.
    #[error("the cluster has rejected the client's certificate, credentials or permissions")]
    AccessDenied,
}

impl Error {
    /// Returns the cause that the server has reported, if it is a known one.
    ///
    /// Most kinds do not reveal whether a write was applied; see [`Self::is_outcome_unknown`].
    ///
    /// ```no_run
    /// # use quorate_client::{Client, Error, ErrorKind};
    /// # async fn example(client: Client, lease: i64) -> Result<(), Error> {
    /// match client.lease_revoke(lease).await {
    ///     Ok(_) => println!("revoked"),
    ///     Err(error) if error.kind() == Some(ErrorKind::LeaseNotFound) => println!("expired"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn kind(&self) -> Option<ErrorKind> {
        if matches!(self, Self::Compacted { .. } | Self::RevisionWentBack { .. }) {
            return Some(ErrorKind::Compacted);
        }

        ErrorKind::of(self.message()?)
    }

    /// Returns the gRPC status code, if any.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Endpoint(_)
            | Self::Compacted { .. }
            | Self::RevisionWentBack { .. }
            | Self::Lost(_)
            | Self::Blocked { .. } => None,
            Self::NotConnected { .. } => Some(Code::Unavailable),
            Self::Rejected { code, .. }
            | Self::NoAnswer { code, .. }
            | Self::OutcomeUnknown { code, .. } => Some(*code),
        }
    }

    /// Returns the error message of the server or the transport, if any.
    pub fn message(&self) -> Option<&str> {
        match self {
            Self::Endpoint(_)
            | Self::Compacted { .. }
            | Self::RevisionWentBack { .. }
            | Self::Lost(_)
            | Self::Blocked { .. }
            | Self::NotConnected { .. } => None,
            Self::Rejected { message, .. }
            | Self::NoAnswer { message, .. }
            | Self::OutcomeUnknown { message, .. } => Some(message),
        }
    }

    /// Returns the endpoint that the error refers to, if any.
    pub fn endpoint(&self) -> Option<&Endpoint> {
        match self {
            Self::Endpoint(_)
            | Self::Compacted { .. }
            | Self::RevisionWentBack { .. }
            | Self::Lost(_)
            | Self::Blocked { .. } => None,
            Self::NotConnected { attempts } => attempts.last().map(|attempt| &attempt.endpoint),
            Self::Rejected { endpoint, .. }
            | Self::NoAnswer { endpoint, .. }
            | Self::OutcomeUnknown { endpoint, .. } => Some(endpoint),
        }
    }

    /// Returns whether the cause is a refused certificate, wrong credentials or a missing
    /// permission. A retry fails too, until that cause is corrected.
    pub fn is_access_denied(&self) -> bool {
        match self {
            Self::NotConnected { attempts } => {
                !attempts.is_empty() && attempts.iter().all(|attempt| attempt.is_tls_failure)
            }
            Self::Rejected { code, message, .. } => is_denial(*code, message),
            Self::Lost(loss) => *loss == Loss::AccessDenied,
            Self::Endpoint(_)
            | Self::Compacted { .. }
            | Self::RevisionWentBack { .. }
            | Self::Blocked { .. }
            | Self::NoAnswer { .. }
            | Self::OutcomeUnknown { .. } => false,
        }
    }

    /// Returns whether the request may have been applied despite the error.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. })
    }
}

/// A failed connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{endpoint}: {cause}")]
#[non_exhaustive]
pub struct Attempt {
    /// The endpoint that was tried.
    pub endpoint: Endpoint,
    /// The cause of the failure.
    pub cause: String,
    /// True if either side refused the other's certificate or protocol.
    pub is_tls_failure: bool,
}

fn joined(attempts: &[Attempt]) -> String {
    let describe = |same: &[Attempt]| {
        let endpoints = Vec::from_iter(same.iter().map(|attempt| attempt.endpoint.to_string()));
        format!("{}: {}", endpoints.join(" and "), same[0].cause)
    };
    Vec::from_iter(attempts.chunk_by(|a, b| a.cause == b.cause).map(describe)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(code: Code, message: &str) -> Error {
        let endpoint = "n1:2379".parse().unwrap();
        Error::Rejected { endpoint, code, message: message.to_owned(), cause: None }
    }

    #[test]
    fn the_kind_depends_on_the_text_and_not_on_the_code() {
        for code in [Code::NotFound, Code::Unknown] {
            let error = rejected(code, "etcdserver: requested lease not found");
            assert_eq!(error.kind(), Some(ErrorKind::LeaseNotFound));
        }

        assert_eq!(rejected(Code::NotFound, "something else").kind(), None);
    }

    #[test]
    fn a_compacted_watch_has_the_kind_of_a_compacted_read() {
        let error = Error::Compacted { revision: 1, compact_revision: 2 };
        assert_eq!(error.kind(), Some(ErrorKind::Compacted));
    }
}
