//! The commands of the queue as values, for generators and models.

use prost::Message;
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, Redelivery, TakeRequest,
    TakeResponse,
};
use quorate_queue::{Error, ReplyMode, Topics};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    CreateTopic(CreateTopicRequest),
    DeleteTopic(DeleteTopicRequest),
    Append(AppendRequest),
    Take(TakeRequest),
    Ack(AckRequest),
    Redeliver(Redelivery),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    CreateTopic(Result<CreateTopicResponse, Error>),
    DeleteTopic(Result<DeleteTopicResponse, Error>),
    Append(Result<AppendResponse, Error>),
    Take(Result<TakeResponse, Error>),
    Ack(Result<AckResponse, Error>),
    Redeliver,
}

impl Command {
    /// Applies the command as a server does. Returns the reply if the caller requested it.
    pub(crate) fn apply(&self, topics: &mut Topics, reply_mode: ReplyMode) -> Option<Reply> {
        let reply = match self {
            Self::CreateTopic(request) => Reply::CreateTopic(topics.create(request)),
            Self::DeleteTopic(request) => Reply::DeleteTopic(topics.delete(request)),
            Self::Append(request) => Reply::Append(topics.append(request)),
            Self::Take(request) => Reply::Take(topics.take(request, reply_mode)),
            Self::Ack(request) => Reply::Ack(topics.ack(request)),
            Self::Redeliver(request) => {
                topics.redeliver(&request.deliveries);
                Reply::Redeliver
            }
        };
        (reply_mode == ReplyMode::Reply).then_some(reply)
    }

    /// Flips one bit of the encoded request. Returns `None` if the result cannot be decoded.
    pub(crate) fn damaged(&self, bit: usize) -> Option<Self> {
        fn damaged<M: Message + Default>(request: &M, bit: usize) -> Option<M> {
            let mut bytes = request.encode_to_vec();
            let offset = (bit / 8).checked_rem(bytes.len())?;
            bytes[offset] ^= 1 << (bit % 8);
            M::decode(&bytes[..]).ok()
        }
        match self {
            Self::CreateTopic(request) => damaged(request, bit).map(Self::CreateTopic),
            Self::DeleteTopic(request) => damaged(request, bit).map(Self::DeleteTopic),
            Self::Append(request) => damaged(request, bit).map(Self::Append),
            Self::Take(request) => damaged(request, bit).map(Self::Take),
            Self::Ack(request) => damaged(request, bit).map(Self::Ack),
            Self::Redeliver(request) => damaged(request, bit).map(Self::Redeliver),
        }
    }
}
