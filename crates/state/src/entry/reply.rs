//! The result of an entry, and its encoding in a session as the message `Reply` of `entry.proto`.

use prost::Message;
use quorate_proto::ErrorKind;
use quorate_proto::entry::reply::Failure;
use quorate_proto::entry::{self as proto, Empty};
use quorate_replica::sessions::{SavedReply, SessionError};

use crate::Response;

/// The result of an entry. A response header has only the revision; the server adds the rest.
pub type Reply = Result<Response, Error>;

/// The reason for rejecting an entry. Its operation changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The entry cannot be decoded.
    #[error("{}", ErrorKind::MalformedCommand)]
    Malformed,
    /// The entry has a field or an operation of a later release. Apply stops at such an entry.
    #[error("the entry has an operation or a field that this release does not know")]
    Unknown,
    /// The caller may not run the operation.
    #[error(transparent)]
    Denied(quorate_auth::Error),
    /// The client's session rejected the request.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The request was already applied, and its saved reply exceeds
    /// [`Entry::saved_bytes_max`](crate::Entry::saved_bytes_max). The proposer reserves more memory
    /// and retries, so no client receives this error.
    #[error("the saved reply has {bytes} bytes, which is more than its proposer has reserved")]
    LargeSavedReply {
        /// The encoded size of the reply.
        bytes: u64,
    },
    /// An alarm is active, and the operation adds data. A session saves this reply, or else a
    /// delayed attempt could be applied after the client has seen the rejection.
    #[error("{}", ErrorKind::NoSpace)]
    NoSpace,
    /// The store rejected the operation.
    #[error(transparent)]
    Store(#[from] quorate_store::Error),
    /// The topics rejected the operation.
    #[error(transparent)]
    Queue(#[from] quorate_queue::Error),
    /// The users and roles rejected the operation.
    #[error(transparent)]
    Auth(quorate_auth::Error),
}

/// A reply that a session can save.
#[derive(Clone, Debug, PartialEq)]
pub struct Saved(pub Reply);

impl SavedReply for Saved {
    fn saved_len(&self) -> usize {
        match &self.0 {
            Ok(response) => response.encoded_len(),
            Err(error) => to_failure(*error).map_or(0, |failure| failure.encoded_len()),
        }
    }

    fn save(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Ok(response) => response.encode(out),
            Err(error) => {
                if let Some(failure) = to_failure(*error) {
                    failure.encode(out);
                }
            }
        }
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        let proto::Reply { response, failure } = Message::decode(bytes).ok()?;
        let reply = match (response, failure) {
            (Some(response), None) => Ok(response),
            (None, Some(failure)) => Err(to_error(failure)?),
            (Some(_), Some(_)) | (None, None) => return None,
        };
        Some(Self(reply))
    }

    fn is_final(&self) -> bool {
        // A waiting consumer repeats its request until the topic has a message.
        let must_wait =
            matches!(&self.0, Ok(Response::TakeWait(taken)) if taken.messages.is_empty());

        // The proposer repeats this transaction with a larger reservation.
        let is_underestimated =
            matches!(self.0, Err(Error::Store(quorate_store::Error::Underestimated)));

        // The same request succeeds once the clocks agree, or at a member that knows the time.
        let lacks_time = matches!(self.0, Err(Error::Queue(quorate_queue::Error::NoAgreedTime)));
        !must_wait && !is_underestimated && !lacks_time
    }
}

/// The result of an operation on this member.
#[derive(Debug)]
pub(crate) enum Executed {
    Complete(Saved),
    /// The operation was applied, but its reply of this size has needed a lost value.
    ///
    /// A session saves that many zeros, which are no valid reply. Its evictions and its digest
    /// depend only on the size, so they equal those of a replay that has the value.
    Incomplete {
        bytes: usize,
    },
}

impl Executed {
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Complete(Saved(reply)) => reply,
            Self::Incomplete { .. } => Err(quorate_store::Error::Unreadable.into()),
        }
    }
}

impl SavedReply for Executed {
    fn saved_len(&self) -> usize {
        match self {
            Self::Complete(saved) => saved.saved_len(),
            Self::Incomplete { bytes } => *bytes,
        }
    }

    fn save(&self, out: &mut Vec<u8>) {
        match self {
            Self::Complete(saved) => saved.save(out),
            Self::Incomplete { bytes } => out.resize(out.len() + bytes, 0),
        }
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        if bytes.starts_with(&[0]) {
            return Some(Self::Incomplete { bytes: bytes.len() });
        }
        Saved::load(bytes).map(Self::Complete)
    }

    fn is_final(&self) -> bool {
        match self {
            Self::Complete(saved) => saved.is_final(),
            Self::Incomplete { .. } => true,
        }
    }
}

/// Converts an error for a session. Returns `None` for the errors that no operation returns.
fn to_failure(error: Error) -> Option<Failure> {
    match error {
        Error::Store(error) => number_of(&quorate_store::Error::ALL, &error).map(Failure::Store),
        Error::Queue(error) => number_of(&quorate_queue::Error::ALL, &error).map(Failure::Queue),
        Error::Auth(error) => number_of(&quorate_auth::Error::ALL, &error).map(Failure::Auth),
        Error::Denied(error) => number_of(&quorate_auth::Error::ALL, &error).map(Failure::Denied),
        Error::NoSpace => Some(Failure::NoSpace(Empty {})),
        Error::Malformed | Error::Unknown | Error::Session(_) | Error::LargeSavedReply { .. } => {
            None
        }
    }
}

/// Reverses [`to_failure`]. Returns `None` if the number of the error is unknown.
fn to_error(failure: Failure) -> Option<Error> {
    match failure {
        Failure::Store(number) => error_at(&quorate_store::Error::ALL, number).map(Error::Store),
        Failure::Queue(number) => error_at(&quorate_queue::Error::ALL, number).map(Error::Queue),
        Failure::Auth(number) => error_at(&quorate_auth::Error::ALL, number).map(Error::Auth),
        Failure::Denied(number) => error_at(&quorate_auth::Error::ALL, number).map(Error::Denied),
        Failure::NoSpace(_) => Some(Error::NoSpace),
    }
}

/// Returns the number under which an error is saved, which is its position among `all` errors.
fn number_of<E: PartialEq>(all: &[E], error: &E) -> Option<u32> {
    let position = all.iter().position(|known| known == error)?;
    u32::try_from(position).ok()
}

/// Reverses [`number_of`].
fn error_at<E: Copy>(all: &[E], number: u32) -> Option<E> {
    let position = usize::try_from(number).ok()?;
    all.get(position).copied()
}
