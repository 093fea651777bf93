//! The response type of each request that a member can propose.

use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, TakeRequest, TakeResponse,
};
use quorate_store::LeasedTxnResponse;

use crate::common::Error;
use crate::state_machine::alarms::QuotaCommand;
use crate::state_machine::{Encode, Reply};

/// A request that changes the replicated state.
pub(crate) trait Request {
    type Command: Encode;
    type Response;

    fn into_command(self) -> Self::Command;
    fn response(reply: Reply) -> Result<Self::Response, Error>;
}

pub(crate) struct TakeWait(pub(crate) TakeRequest);

pub(crate) struct NewLease {
    pub(crate) ttl: i64,
    pub(crate) random: u64,
}

pub(crate) struct LeasedTxn {
    pub(crate) ttl: i64,
    pub(crate) txn: Option<TxnRequest>,
    pub(crate) random: u64,
}

pub(crate) struct ActivateAlarm {
    pub(crate) member: u64,
}

pub(crate) struct DeactivateAlarm {
    pub(crate) member: u64,
}

macro_rules! requests {
    ($part:ident in $home:ident: $($request:ty => $reply:ident($response:ty), $command:expr;)*) => {
        $(impl Request for $request {
            type Command = $home::Command;
            type Response = $response;

            fn into_command(self) -> Self::Command {
                use $home::Command;
                let command: fn(Self) -> Command = $command;
                command(self)
            }

            fn response(reply: Reply) -> Result<$response, Error> {
                let Reply::$part($home::Reply::$reply(result)) = reply else {
                    return Err(Error::Mismatch);
                };
                Ok(result?)
            }
        })*
    };
}

requests! {
    Store in quorate_store:
    PutRequest => Put(PutResponse), Command::Put;
    DeleteRangeRequest => DeleteRange(DeleteRangeResponse), Command::DeleteRange;
    TxnRequest => Txn(TxnResponse), Command::Txn;
    CompactionRequest => Compact(CompactionResponse), Command::Compact;
    LeaseGrantRequest => LeaseGrant(LeaseGrantResponse), Command::LeaseGrant;
    LeaseRevokeRequest => LeaseRevoke(LeaseRevokeResponse), Command::LeaseRevoke;
    NewLease => LeaseGrant(LeaseGrantResponse), |NewLease { ttl, random }| {
        Command::NewLease(quorate_store::NewLease { ttl, txn: None, random })
    };
    LeasedTxn => LeasedTxn(LeasedTxnResponse), |LeasedTxn { ttl, txn, random }| {
        Command::NewLease(quorate_store::NewLease { ttl, txn, random })
    };
}

requests! {
    Queue in quorate_queue:
    CreateTopicRequest => CreateTopic(CreateTopicResponse), Command::CreateTopic;
    DeleteTopicRequest => DeleteTopic(DeleteTopicResponse), Command::DeleteTopic;
    AppendRequest => Append(AppendResponse), Command::Append;
    TakeRequest => Take(TakeResponse), Command::Take;
    TakeWait => TakeWait(TakeResponse), |TakeWait(take)| Command::TakeWait(take);
    AckRequest => Ack(AckResponse), Command::Ack;
}

impl Request for quorate_auth::Command {
    type Command = Self;
    type Response = ();

    fn into_command(self) -> Self {
        self
    }

    fn response(reply: Reply) -> Result<(), Error> {
        let Reply::Auth(result) = reply else { return Err(Error::Mismatch) };
        Ok(result?)
    }
}

impl Request for ActivateAlarm {
    type Command = QuotaCommand;
    type Response = ();

    fn into_command(self) -> QuotaCommand {
        QuotaCommand::Activate { member: self.member }
    }

    fn response(_: Reply) -> Result<(), Error> {
        Ok(())
    }
}

impl Request for DeactivateAlarm {
    type Command = QuotaCommand;
    type Response = ();

    fn into_command(self) -> QuotaCommand {
        QuotaCommand::Deactivate { member: self.member }
    }

    fn response(_: Reply) -> Result<(), Error> {
        Ok(())
    }
}
