//! The result of an entry, and its encoding in a session as the message `Reply` of `entry.proto`.

use prost::Message;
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
    #[error("quorate: cannot decode the command")]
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
    /// An alarm is active, and the operation adds data. A session saves this reply, or else a
    /// delayed attempt could be applied after the client has seen the rejection.
    #[error("etcdserver: mvcc: database space exceeded")]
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
            Err(error) => failure(*error).map_or(0, |failure| failure.encoded_len()),
        }
    }

    fn save(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Ok(response) => response.encode(out),
            Err(error) => failure(*error).into_iter().for_each(|failure| failure.encode(out)),
        }
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        let proto::Reply { response, failure } = Message::decode(bytes).ok()?;
        match (response, failure) {
            (Some(response), None) => Some(Self(Ok(response))),
            (None, Some(failure)) => Some(Self(Err(error(failure)?))),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }

    fn is_final(&self) -> bool {
        !matches!(&self.0, Ok(Response::TakeWait(taken)) if taken.messages.is_empty())
    }
}

/// Converts an error for a session. Returns `None` for the errors that no operation returns.
fn failure(error: Error) -> Option<Failure> {
    fn number<E: PartialEq>(all: &[E], error: &E) -> Option<u32> {
        all.iter().position(|known| known == error)?.try_into().ok()
    }
    match error {
        Error::Store(error) => number(&quorate_store::Error::ALL, &error).map(Failure::Store),
        Error::Queue(error) => number(&quorate_queue::Error::ALL, &error).map(Failure::Queue),
        Error::Auth(error) => number(&quorate_auth::Error::ALL, &error).map(Failure::Auth),
        Error::Denied(error) => number(&quorate_auth::Error::ALL, &error).map(Failure::Denied),
        Error::NoSpace => Some(Failure::NoSpace(Empty {})),
        Error::Malformed | Error::Unknown | Error::Session(_) => None,
    }
}

fn error(failure: Failure) -> Option<Error> {
    fn at<E: Copy>(all: &[E], number: u32) -> Option<E> {
        all.get(usize::try_from(number).ok()?).copied()
    }
    match failure {
        Failure::Store(number) => at(&quorate_store::Error::ALL, number).map(Error::Store),
        Failure::Queue(number) => at(&quorate_queue::Error::ALL, number).map(Error::Queue),
        Failure::Auth(number) => at(&quorate_auth::Error::ALL, number).map(Error::Auth),
        Failure::Denied(number) => at(&quorate_auth::Error::ALL, number).map(Error::Denied),
        Failure::NoSpace(_) => Some(Error::NoSpace),
    }
}
