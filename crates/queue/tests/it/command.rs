//! The commands of the queue as values, and the helpers that all tests share.

use std::io::{Cursor, Read};

use bytes::Bytes;
use prost::Message;
use quorate_proto::v1::{
    self, AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, ExtendRequest, ExtendResponse,
    NackRequest, NackResponse, PurgeRequest, PurgeResponse, Redelivery, RedriveRequest,
    RedriveResponse, TakeRequest, TakeResponse, TopicSettings, TransactRequest, UpdateTopicRequest,
    UpdateTopicResponse,
};
use quorate_queue::{
    Caller, Error, MAGIC, Proposal, ReplyMode, RestoreError, Snapshot, Topics, load,
};

use crate::model::Model;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    CreateTopic(CreateTopicRequest),
    UpdateTopic(UpdateTopicRequest),
    DeleteTopic(DeleteTopicRequest),
    Append(AppendRequest),
    Take(TakeRequest),
    Ack(AckRequest),
    Extend(ExtendRequest),
    Nack(NackRequest),
    Redrive(RedriveRequest),
    Purge(PurgeRequest),
    Transact { request: TransactRequest, has_succeeded: bool },
    Redeliver(Redelivery),
    Tick,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    CreateTopic(Result<CreateTopicResponse, Error>),
    UpdateTopic(Result<UpdateTopicResponse, Error>),
    DeleteTopic(Result<DeleteTopicResponse, Error>),
    Append(Result<AppendResponse, Error>),
    Take(Result<TakeResponse, Error>),
    Ack(Result<AckResponse, Error>),
    Extend(Result<ExtendResponse, Error>),
    Nack(Result<NackResponse, Error>),
    Redrive(Result<RedriveResponse, Error>),
    Purge(Result<PurgeResponse, Error>),
    Transact { appends: Result<Vec<AppendResponse>, Error>, has_reached_keys: bool },
    Done,
}

impl Command {
    /// Applies the command as a server does. Returns the reply if the caller requested it.
    pub(crate) fn apply(
        &self,
        topics: &mut Topics,
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Option<Reply> {
        let caller = Caller::Anyone;
        let reply = match self {
            Self::CreateTopic(request) => Reply::CreateTopic(topics.create(request, caller)),
            Self::UpdateTopic(request) => Reply::UpdateTopic(topics.update(request, caller)),
            Self::DeleteTopic(request) => Reply::DeleteTopic(topics.delete(request, caller)),
            Self::Append(request) => Reply::Append(topics.append(request, proposal)),
            Self::Take(request) => Reply::Take(topics.take(request, proposal, reply_mode)),
            Self::Ack(request) => Reply::Ack(topics.ack(request)),
            Self::Extend(request) => Reply::Extend(topics.extend(request, proposal)),
            Self::Nack(request) => Reply::Nack(topics.nack(request, proposal)),
            Self::Redrive(request) => Reply::Redrive(topics.redrive(request, proposal)),
            Self::Purge(request) => Reply::Purge(topics.purge(request)),
            Self::Transact { request, has_succeeded } => {
                let mut has_reached_keys = false;
                let appends = topics.transact(request, proposal, || {
                    has_reached_keys = true;
                    Ok(*has_succeeded)
                });
                Reply::Transact { appends, has_reached_keys }
            }
            Self::Redeliver(request) => {
                topics.redeliver(&request.deliveries, proposal);
                Reply::Done
            }
            Self::Tick => {
                topics.tick(proposal);
                Reply::Done
            }
        };
        (reply_mode == ReplyMode::Reply).then_some(reply)
    }

    /// Applies the command to the model, and returns the expected reply.
    pub(crate) fn predict(&self, model: &mut Model, proposal: Proposal) -> Reply {
        model.proposal = proposal;
        match self {
            Self::CreateTopic(request) => Reply::CreateTopic(model.create(request)),
            Self::UpdateTopic(request) => Reply::UpdateTopic(model.update(request)),
            Self::DeleteTopic(request) => Reply::DeleteTopic(model.delete(&request.topic)),
            Self::Append(request) => Reply::Append(model.append(request)),
            Self::Take(request) => Reply::Take(model.take(request)),
            Self::Ack(request) => Reply::Ack(model.ack(request)),
            Self::Extend(request) => Reply::Extend(model.extend(request)),
            Self::Nack(request) => Reply::Nack(model.nack(request)),
            Self::Redrive(request) => Reply::Redrive(model.redrive(request)),
            Self::Purge(request) => Reply::Purge(model.purge(request)),
            Self::Transact { request, has_succeeded } => {
                let has_reached_keys = model.can_transact(request);
                let appends = model.transact(request, *has_succeeded);
                Reply::Transact { appends, has_reached_keys }
            }
            Self::Redeliver(request) => {
                model.redeliver(&request.deliveries);
                Reply::Done
            }
            Self::Tick => {
                model.tick();
                Reply::Done
            }
        }
    }

    /// Flips one bit of the encoded request. Returns `None` if the result cannot be decoded.
    pub(crate) fn damaged(&self, bit: usize) -> Option<Self> {
        fn damaged<M: Message + Default>(request: &M, bit: usize) -> Option<M> {
            let mut bytes = request.encode_to_vec();
            let offset = (bit / 8).checked_rem(bytes.len())?;
            bytes[offset] ^= 1 << (bit % 8);
            M::decode(&bytes[..]).ok()
        }

        Some(match self {
            Self::CreateTopic(request) => Self::CreateTopic(damaged(request, bit)?),
            Self::UpdateTopic(request) => Self::UpdateTopic(damaged(request, bit)?),
            Self::DeleteTopic(request) => Self::DeleteTopic(damaged(request, bit)?),
            Self::Append(request) => Self::Append(damaged(request, bit)?),
            Self::Take(request) => Self::Take(damaged(request, bit)?),
            Self::Ack(request) => Self::Ack(damaged(request, bit)?),
            Self::Extend(request) => Self::Extend(damaged(request, bit)?),
            Self::Nack(request) => Self::Nack(damaged(request, bit)?),
            Self::Redrive(request) => Self::Redrive(damaged(request, bit)?),
            Self::Purge(request) => Self::Purge(damaged(request, bit)?),
            Self::Transact { request, has_succeeded } => {
                Self::Transact { request: damaged(request, bit)?, has_succeeded: *has_succeeded }
            }
            Self::Redeliver(request) => Self::Redeliver(damaged(request, bit)?),
            Self::Tick => Self::Tick,
        })
    }
}

/// Returns a state machine with the topic `t`.
pub(crate) fn with_topic(settings: TopicSettings) -> Topics {
    let mut topics = Topics::new();
    let request = CreateTopicRequest { topic: "t".into(), settings: Some(settings) };
    topics.create(&request, Caller::Anyone).unwrap();
    topics
}

pub(crate) fn with_deliveries(max_deliveries: u32) -> TopicSettings {
    TopicSettings { max_deliveries: Some(max_deliveries), ..TopicSettings::default() }
}

/// Returns a proposal with a time, and with unlimited space.
pub(crate) const fn at(time_ms: u64) -> Proposal {
    Proposal { time_ms, is_time_estimated: false, usage_max: None }
}

/// Returns a request that appends `count` messages of `bytes` each.
pub(crate) fn batch(topic: &str, count: usize, bytes: usize) -> AppendRequest {
    let messages = vec![Bytes::from(vec![7; bytes]); count];
    AppendRequest { topic: topic.into(), messages, delay_ms: 0 }
}

/// Appends `count` messages of one byte to the topic `t`.
pub(crate) fn send(topics: &mut Topics, count: usize, delay_ms: u64) {
    let request = AppendRequest { delay_ms, ..batch("t", count, 1) };
    topics.append(&request, Proposal::default()).unwrap();
}

/// Returns a take from the topic `t`, for an acknowledgement within 9 ms.
pub(crate) fn take_of(max: u32) -> TakeRequest {
    TakeRequest { topic: "t".into(), max, ack_within_ms: 9, is_shared: false }
}

pub(crate) fn nack_of(delivery: u64, error: &str) -> NackRequest {
    let deliveries = vec![delivery];
    NackRequest { topic: "t".into(), deliveries, error: error.into(), ..NackRequest::default() }
}

pub(crate) fn deliver(topics: &mut Topics, max: u32) -> Vec<v1::Message> {
    topics.take(&take_of(max), at(0), ReplyMode::Reply).unwrap().messages
}

/// Lets all deliveries expire.
pub(crate) fn expire(topics: &mut Topics) {
    let timers = topics.reader().timers_after(0);
    topics.redeliver(&Vec::from_iter(timers.iter().map(|(timer, _)| *timer)), at(0));
}

pub(crate) fn written(snapshot: &Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot.write_to(&mut bytes).unwrap();
    bytes
}

pub(crate) fn bytes_of(topics: &Topics) -> Vec<u8> {
    written(&topics.snapshot())
}

pub(crate) fn head_of(topics: &Topics) -> Vec<u8> {
    let mut bytes = Vec::new();
    topics.snapshot().write_head(&mut bytes).unwrap();
    bytes
}

pub(crate) fn delta_of(topics: &Topics, after: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    topics.snapshot().write_delta(after, &mut bytes).unwrap();
    bytes
}

pub(crate) fn load_whole(bytes: &[u8]) -> Result<Topics, RestoreError> {
    load_checkpoint(bytes, &[])
}

/// Returns a state machine with the default rules, and the content of a checkpoint.
pub(crate) fn load_checkpoint(head: &[u8], deltas: &[Vec<u8>]) -> Result<Topics, RestoreError> {
    let open = |delta: &Vec<u8>| -> Box<dyn Read + Send> { Box::new(Cursor::new(delta.clone())) };
    let mut rest = head.strip_prefix(&MAGIC).ok_or(RestoreError::Truncated)?;

    let mut topics = Topics::new();
    topics.replace(load(&mut rest, deltas.iter().map(open).collect())?);
    Ok(topics)
}
