//! The type of the response to each kind of request.

use prost::Message;
use quorate_proto::entry::{self, AuthCommand};
use quorate_proto::{etcdserverpb as etcd, lessor, v1};

use crate::{Error, Operation, Response};

/// A request that a member can propose.
pub trait Request {
    /// The result of the request, if it succeeds.
    type Response;

    /// Returns the encoded size in bytes, to which the limit on requests applies.
    fn size(&self) -> usize;

    /// Wraps the request for an [`Entry`](crate::Entry).
    fn into_operation(self) -> Operation;

    /// Unwraps the response to the request.
    ///
    /// # Errors
    /// Returns [`Error::Malformed`] for the response to another kind of request. A session returns
    /// one only if the fingerprints of two requests collide.
    fn response(response: Response) -> Result<Self::Response, Error>;
}

/// A take request from a waiting consumer. If the topic is empty, no session saves the reply, so
/// the consumer can repeat the request with the same sequence number.
#[derive(Clone, Debug, PartialEq)]
pub struct TakeWait(pub v1::TakeRequest);

/// Implements [`Request`] for messages. Each row names the variants that hold the request and its
/// response. A row without a response stands for [`Response::Done`].
macro_rules! requests {
    ($($operation:ident($request:ty) $(-> $variant:ident($response:ty))?;)*) => {$(
        impl Request for $request {
            fn size(&self) -> usize {
                self.encoded_len()
            }

            fn into_operation(self) -> Operation {
                Operation::$operation(self)
            }

            response!($($variant($response))?);
        }
    )*};
}

/// Declares the response of a [`Request`].
macro_rules! response {
    () => {
        type Response = ();

        fn response(response: Response) -> Result<(), Error> {
            if let Response::Done(_) = response { Ok(()) } else { Err(Error::Malformed) }
        }
    };
    ($variant:ident($response:ty)) => {
        type Response = $response;

        fn response(response: Response) -> Result<$response, Error> {
            if let Response::$variant(inner) = response { Ok(inner) } else { Err(Error::Malformed) }
        }
    };
}

requests! {
    Put(etcd::PutRequest) -> Put(etcd::PutResponse);
    DeleteRange(etcd::DeleteRangeRequest) -> DeleteRange(etcd::DeleteRangeResponse);
    Txn(etcd::TxnRequest) -> Txn(etcd::TxnResponse);
    Increment(entry::Increment) -> Increment(v1::IncrementResponse);
    Compact(etcd::CompactionRequest) -> Compact(etcd::CompactionResponse);

    LeaseGrant(etcd::LeaseGrantRequest) -> LeaseGrant(etcd::LeaseGrantResponse);
    NewLease(entry::NewLease) -> LeaseGrant(etcd::LeaseGrantResponse);
    LeasedTxn(entry::LeasedTxn) -> LeasedTxn(entry::LeasedTxnResponse);
    LeaseRevoke(etcd::LeaseRevokeRequest) -> LeaseRevoke(etcd::LeaseRevokeResponse);
    Expire(lessor::Expiry);

    CreateTopic(v1::CreateTopicRequest) -> CreateTopic(v1::CreateTopicResponse);
    DeleteTopic(v1::DeleteTopicRequest) -> DeleteTopic(v1::DeleteTopicResponse);
    Append(v1::AppendRequest) -> Append(v1::AppendResponse);
    Take(v1::TakeRequest) -> Take(v1::TakeResponse);
    Ack(v1::AckRequest) -> Ack(v1::AckResponse);
    AckAndTake(entry::AckAndTake) -> AckAndTake(v1::AckAndTakeResponse);
    Redeliver(v1::Redelivery);
    UpdateTopic(v1::UpdateTopicRequest) -> UpdateTopic(v1::UpdateTopicResponse);
    Extend(v1::ExtendRequest) -> Extend(v1::ExtendResponse);
    Nack(v1::NackRequest) -> Nack(v1::NackResponse);
    Redrive(v1::RedriveRequest) -> Redrive(v1::RedriveResponse);
    Purge(v1::PurgeRequest) -> Purge(v1::PurgeResponse);
    Transact(v1::TransactRequest) -> Transact(v1::TransactResponse);
    Tick(v1::Tick);

    Publish(entry::Publish);
    RaiseAlarm(entry::RaiseAlarm);
    ClearAlarm(entry::ClearAlarm);
    ActivateAlarm(entry::ActivateAlarm);
    DeactivateAlarm(entry::DeactivateAlarm);

    TrimSessions(entry::TrimSessions);
    BackupSettings(entry::BackupSettings);
    BackupProgress(entry::BackupProgress);
    BumpRevision(entry::BumpRevision);
}

/// Any operation, for a proposer that chooses it at run time.
impl Request for Operation {
    type Response = Response;

    fn size(&self) -> usize {
        self.encoded_len()
    }

    fn into_operation(self) -> Self {
        self
    }

    fn response(response: Response) -> Result<Response, Error> {
        Ok(response)
    }
}

impl Request for TakeWait {
    fn size(&self) -> usize {
        self.0.encoded_len()
    }

    fn into_operation(self) -> Operation {
        Operation::TakeWait(self.0)
    }

    response!(TakeWait(v1::TakeResponse));
}

impl Request for quorate_auth::Command {
    fn size(&self) -> usize {
        AuthCommand::from(self.clone()).encoded_len()
    }

    fn into_operation(self) -> Operation {
        Operation::Auth(self.into())
    }

    response!();
}
