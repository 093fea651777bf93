//! The error of a request, in every layer and for every protocol.
//!
//! Its text is the one that gRPC clients receive. Each text that a program must recognise
//! comes from the table of [`ErrorKind`].

use quorate_node::Error as NodeError;
use quorate_node::internal::Impairment;
use quorate_proto::ErrorKind;
use quorate_replica::EnqueueError;
use quorate_replica::sessions::{RequestHeader, SessionError};

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Store(#[from] quorate_store::Error),
    #[error(transparent)]
    Queue(#[from] quorate_queue::Error),
    /// The caller may not make the request, or a change to the users and roles failed.
    #[error(transparent)]
    Auth(#[from] quorate_auth::Error),
    /// The client's session rejected the request.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The client's session has saved this error, so every retry receives it.
    #[error(transparent)]
    Saved(Box<Self>),

    /// A replicated alarm rejected the write.
    #[error("{}", ErrorKind::NoSpace)]
    QuotaExceeded,
    /// A full disk rejected the write. It may affect only one member.
    #[error("{}", ErrorKind::NoSpace)]
    DiskFull,
    /// This member is about to exceed its memory limit, and has refused the write.
    #[error("{}", ErrorKind::NoSpace)]
    MemoryFull,
    /// The request was not proposed, because it is too large.
    #[error("{}", ErrorKind::RequestTooLarge)]
    TooLarge,
    /// The request exceeds a limit on concurrency or memory.
    #[error("{}", ErrorKind::TooManyRequests)]
    TooManyRequests,
    /// The outcome is unknown. A write may still be applied.
    #[error("{}", ErrorKind::TimedOut)]
    TimedOut,
    #[error("{}", ErrorKind::Stopped)]
    Stopped,
    /// The request requires a known leader.
    #[error("{}", ErrorKind::NoLeader)]
    NoLeader,
    /// A draining member ended the call. A write may have been applied.
    #[error("{}", cannot_serve(*.0))]
    CannotServe(Impairment),
    /// A draining member did not begin the call. Any other member may execute it.
    #[error("{}", cannot_serve(*.0))]
    Draining(Impairment),
    /// This member has only the public key for tokens.
    #[error("{}", ErrorKind::CannotSignToken)]
    CannotSign,

    /// The message is too large to be decoded.
    #[error("{}", ErrorKind::TooLargeToReceive.text_with(&[.bytes, .limit]))]
    MessageTooLarge { bytes: usize, limit: usize },
    #[error(
        "the request stalled after {received} bytes, and others need its memory; send it again"
    )]
    TooSlow { received: usize },
    /// A request on a stream exceeds the memory budget.
    #[error("{}", ErrorKind::TooManyRequests)]
    StreamOverloaded,
    #[error(
        "quorate: snapshot download aborted: the client stopped reading, or the snapshot retained \
         more history than the quota allows; retry over a faster connection"
    )]
    SnapshotAborted,
    /// Go's client would retry a stream with the store's own error for ever.
    #[error(
        "quorate: snapshot download aborted: a value is unreadable on this member's disk \
         ({0}); use another member, or save the rest with 'quorate snapshot save --allow-partial'"
    )]
    SnapshotUnreadable(String),
    #[error("the reply type does not match the request; please report this bug")]
    Mismatch,

    // The remaining variants are for errors that only one operation returns.
    /// An error with the text and the code of its kind. Each later variant has a text of its own.
    #[error("{0}")]
    Kind(ErrorKind),
    /// The request is invalid regardless of the state.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// The state does not allow the request.
    #[error("{0}")]
    Conflict(String),
    /// The request exceeds a limit.
    #[error("{0}")]
    Exhausted(String),
    /// The request may succeed later, or at another member.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Unsupported(String),
    /// etcd assigns no code to the error.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Converts the rejection of an entry.
    pub(crate) fn of_apply(
        rejection: quorate_state::Error,
        session: Option<RequestHeader>,
    ) -> Self {
        use quorate_state::Error as Rejection;

        match rejection {
            // The write was applied, and only its reply is lost. It must not look rejected.
            Rejection::Store(error @ quorate_store::Error::Unreadable) => error.into(),
            Rejection::Store(error) => Self::Store(error).saved_in(session),
            // No session saves this error, so a retry may succeed.
            Rejection::Queue(error @ quorate_queue::Error::NoAgreedTime) => error.into(),
            Rejection::Queue(error) => Self::Queue(error).saved_in(session),
            Rejection::NoSpace => Self::QuotaExceeded.saved_in(session),
            Rejection::Auth(error) | Rejection::Denied(error) => error.into(),
            Rejection::Session(error) => error.into(),
            Rejection::LargeSavedReply { .. } => Self::TooManyRequests,
            Rejection::Malformed | Rejection::Unknown => quorate_store::Error::Malformed.into(),
        }
    }

    /// Marks an error from apply as [`Self::Saved`], if its request has a session.
    pub(crate) fn saved_in(self, session: Option<RequestHeader>) -> Self {
        if session.is_some() { Self::Saved(Box::new(self)) } else { self }
    }

    /// Returns true if this is `cause`, whether or not a session has saved it.
    pub(crate) fn is(&self, cause: impl Into<Self>) -> bool {
        let cause: Self = cause.into();
        if let Self::Saved(saved) = self {
            return **saved == cause;
        }
        *self == cause
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Rejected(EnqueueError::Overloaded) => Self::TooManyRequests,
            NodeError::Rejected(EnqueueError::DiskFull) => Self::DiskFull,
            NodeError::Unknown => Self::TimedOut,
            NodeError::TooLarge { .. } => Self::TooLarge,
            // Only a typed node has these errors.
            NodeError::Encoding(_) | NodeError::ReplyLost | NodeError::TooMany => {
                Self::Invalid(error.to_string())
            }
            NodeError::NeedsUpgrade { .. } => {
                Self::Conflict(format!("quorate: {error} with 'quorate upgrade finalize'"))
            }
            NodeError::Stopped => Self::Stopped,
            NodeError::Rejected(_) | _ => Self::Unavailable(error.to_string()),
        }
    }
}

/// Returns the text for a member that cannot serve. It must not be that of [`Error::NoLeader`],
/// after which etcd's clients do not resume a watch.
fn cannot_serve(impairment: Impairment) -> String {
    if impairment == Impairment::Stopping {
        return ErrorKind::Stopped.to_string();
    }
    format!("quorate: this member cannot serve, because {impairment}; use another member")
}
