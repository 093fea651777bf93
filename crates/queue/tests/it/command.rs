//! The commands of the queue as values, and the helpers that all tests share.

use std::io::{Cursor, Read};

use bytes::Bytes;
use prost::Message;
use quorate_proto::v1::{
    self, AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, ExtendRequest, ExtendResponse,
    NackRequest, NackResponse, Redelivery, RedriveRequest, RedriveResponse, TakeRequest,
    TakeResponse, Tick, TopicSettings, TransactRequest, UpdateTopicRequest, UpdateTopicResponse,
};
use quorate_queue::{
    Error, MAGIC, Proposal, ReplyMode, RestoreError, Schedule, Snapshot, Topics, load,
};

use crate::model::Model;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    CreateTopic(CreateTopicRequest),
    UpdateTopic(UpdateTopicRequest),
    DeleteTopic(DeleteTopicRequest),
    Append(AppendRequest, Proposal),
    Take(TakeRequest),
    Ack(AckRequest),
    Extend(ExtendRequest),
    Nack(NackRequest),
    Redrive(RedriveRequest),
    Transact { request: TransactRequest, proposal: Proposal, has_succeeded: bool },
    Redeliver(Redelivery),
    Tick(Tick),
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
    Transact { appends: Result<Vec<AppendResponse>, Error>, has_reached_keys: bool },
    Done,
}

impl Command {
    /// Applies the command as a server does. Returns the reply if the caller requested it.
    pub(crate) fn apply(&self, topics: &mut Topics, reply_mode: ReplyMode) -> Option<Reply> {
        let reply = match self {
            Self::CreateTopic(request) => Reply::CreateTopic(topics.create(request)),
            Self::UpdateTopic(request) => Reply::UpdateTopic(topics.update(request)),
            Self::DeleteTopic(request) => Reply::DeleteTopic(topics.delete(request)),
            Self::Append(request, proposal) => Reply::Append(topics.append(request, *proposal)),
            Self::Take(request) => Reply::Take(topics.take(request, reply_mode)),
            Self::Ack(request) => Reply::Ack(topics.ack(request)),
            Self::Extend(request) => Reply::Extend(topics.extend(request)),
            Self::Nack(request) => Reply::Nack(topics.nack(request)),
            Self::Redrive(request) => Reply::Redrive(topics.redrive(request)),
            Self::Transact { request, proposal, has_succeeded } => {
                let mut has_reached_keys = false;
                let appends = topics.transact(request, *proposal, || {
                    has_reached_keys = true;
                    Ok(*has_succeeded)
                });
                Reply::Transact { appends, has_reached_keys }
            }
            Self::Redeliver(request) => {
                topics.redeliver(&request.deliveries);
                Reply::Done
            }
            Self::Tick(tick) => {
                topics.tick(*tick);
                Reply::Done
            }
        };
        (reply_mode == ReplyMode::Reply).then_some(reply)
    }

    /// Applies the command to the model, and returns the expected reply.
    pub(crate) fn predict(&self, model: &mut Model) -> Reply {
        match self {
            Self::CreateTopic(request) => Reply::CreateTopic(model.create(request)),
            Self::UpdateTopic(request) => Reply::UpdateTopic(model.update(request)),
            Self::DeleteTopic(request) => Reply::DeleteTopic(model.delete(&request.topic)),
            Self::Append(request, proposal) => {
                model.proposal = *proposal;
                Reply::Append(model.append(request))
            }
            Self::Take(request) => Reply::Take(model.take(request)),
            Self::Ack(request) => Reply::Ack(model.ack(request)),
            Self::Extend(request) => Reply::Extend(model.extend(request)),
            Self::Nack(request) => Reply::Nack(model.nack(request)),
            Self::Redrive(request) => Reply::Redrive(model.redrive(request)),
            Self::Transact { request, proposal, has_succeeded } => {
                model.proposal = *proposal;
                let has_reached_keys = model.can_transact(request);
                let appends = model.transact(request, *has_succeeded);
                Reply::Transact { appends, has_reached_keys }
            }
            Self::Redeliver(request) => {
                model.redeliver(&request.deliveries);
                Reply::Done
            }
            Self::Tick(tick) => {
                model.tick(*tick);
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
            Self::Append(request, proposal) => Self::Append(damaged(request, bit)?, *proposal),
            Self::Take(request) => Self::Take(damaged(request, bit)?),
            Self::Ack(request) => Self::Ack(damaged(request, bit)?),
            Self::Extend(request) => Self::Extend(damaged(request, bit)?),
            Self::Nack(request) => Self::Nack(damaged(request, bit)?),
            Self::Redrive(request) => Self::Redrive(damaged(request, bit)?),
            Self::Transact { request, proposal, has_succeeded } => Self::Transact {
                request: damaged(request, bit)?,
                proposal: *proposal,
                has_succeeded: *has_succeeded,
            },
            Self::Redeliver(request) => Self::Redeliver(damaged(request, bit)?),
            Self::Tick(tick) => Self::Tick(damaged(tick, bit)?),
        })
    }
}

/// Returns a state machine with the topic `t`.
pub(crate) fn with_topic(settings: TopicSettings) -> Topics {
    let mut topics = Topics::new();
    topics.create(&CreateTopicRequest { topic: "t".into(), settings: Some(settings) }).unwrap();
    topics
}

/// Returns settings with the dead-letter topic `d`.
pub(crate) fn with_dead_letters(max_deliveries: u32) -> TopicSettings {
    TopicSettings {
        max_deliveries: Some(max_deliveries),
        dead_letter_topic: Some("d".into()),
        ..TopicSettings::default()
    }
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

/// Takes messages from the topic `t` for an acknowledgement within 9 ms.
pub(crate) fn deliver(topics: &mut Topics, max: u32) -> Vec<v1::Message> {
    let take = TakeRequest { topic: "t".into(), max, ack_within_ms: 9 };
    topics.take(&take, ReplyMode::Reply).unwrap().messages
}

/// Advances the clock to `clock`, as a leader of term 2 that has seen all commands.
pub(crate) fn tick(topics: &mut Topics, clock: u64) {
    let Schedule { clock: previous, revision, .. } = topics.reader().schedule();
    topics.tick(Tick { previous: previous.ms, clock, revision, term: 2 });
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
