//! Producers and consumers of topics, with and without acknowledgements.
//!
//! Two independent checks show that topics lose no message, deliver none twice, and preserve the
//! order: the [`ledger`] and the [`Model`]. The operations that need timers or keys have their own
//! clients, in `coordination/jobs`.

mod ledger;
mod model;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_proto::entry::Empty;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, Message, Redelivery,
    TakeRequest, Topic, TransactResponse,
};
use quorate_queue::{Error, Topics};
use quorate_state::{Operation, Response};

use crate::operations::{on_cluster, on_keys, on_leases};
use crate::runner::Mark;
use crate::schedule::Random;
use crate::workload::{Request, Turn};

pub(super) use ledger::{Call, check_ledger};
pub(crate) use model::{DeliveryState, Model, Wait, WaitKind, all_messages};

/// A query about topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Lists the topics.
    Topics,
    /// Returns the number of messages in a topic.
    Length {
        /// The name of the topic.
        topic: String,
    },
    /// Returns the first messages of a topic.
    Peek {
        /// The name of the topic.
        topic: String,
        /// The maximum number of messages.
        max: u32,
    },
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The topics, in order of creation.
    Topics(Vec<Topic>),
    /// The number of messages.
    Length(Result<u64, Error>),
    /// The first messages.
    Peek(Result<Vec<Message>, Error>),
}

/// The number of topic names. It is small, so that clients contend. Topics are created in random
/// order.
const NAMES: u64 = 4;

/// The maximum number of messages in a batch.
const BATCH_MAX: u64 = 5;

/// The number of deliveries that the consumers remember.
const DELIVERIES_MAX: usize = 24;

/// The consumers' knowledge about the topics.
#[derive(Clone, Debug, Default)]
pub(super) struct Generator {
    /// Recent deliveries with their topics. Many have already been acknowledged or returned.
    deliveries: Vec<(String, u64)>,
}

impl Generator {
    /// Returns a client's next request. Topics are created occasionally and deleted rarely.
    /// Consumers are frequent enough that topics run empty.
    pub(super) fn next(&self, turn: &mut Turn<'_>) -> Request<Operation, Query> {
        let random = &mut *turn.random;
        let topic = format!("t{}", random.below(NAMES));
        let max = u32::try_from(random.below(BATCH_MAX)).expect("small");
        let ack_within_ms = random.below(2) * random.between(1, 1000);
        let is_shared = max > 1;

        Request::Command(match random.below(100) {
            0..7 => Operation::CreateTopic(CreateTopicRequest { topic, settings: None }),
            7..9 => Operation::DeleteTopic(DeleteTopicRequest { topic }),
            9..38 => {
                let message =
                    |position| message(turn.operation, position, turn.settings.value_bytes);
                let messages = (0..random.between(1, BATCH_MAX)).map(message).collect();
                Operation::Append(AppendRequest { topic, messages, delay_ms: 0 })
            }
            38..62 => Operation::Take(TakeRequest { topic, max, ack_within_ms, is_shared }),
            62..71 => Operation::TakeWait(TakeRequest { topic, max, ack_within_ms, is_shared }),
            71..79 => {
                let (own, deliveries) = self.some_deliveries(random);
                Operation::Ack(AckRequest { topic: own.unwrap_or(topic), deliveries })
            }
            79..84 => {
                Operation::Redeliver(Redelivery { deliveries: self.some_deliveries(random).1 })
            }
            84..88 => return Request::Query(Query::Topics),
            88..91 => return Request::Query(Query::Length { topic }),
            91..95 => return Request::Query(Query::Peek { topic, max }),
            95..98 => return Request::LocalQuery(Query::Peek { topic, max }),
            _ => return Request::LocalQuery(Query::Topics),
        })
    }

    pub(super) fn on_response(&mut self, operation: &Operation, response: &Response) {
        if let Operation::Take(request) | Operation::TakeWait(request) = operation
            && let Response::Take(taken) | Response::TakeWait(taken) = response
        {
            for message in taken.messages.iter().filter(|message| message.delivery > 0) {
                self.deliveries.truncate(DELIVERIES_MAX - 1);
                self.deliveries.insert(0, (request.topic.clone(), message.delivery));
            }
        }
    }

    /// Returns some deliveries, and the topic of the first. The others may belong to any topic.
    fn some_deliveries(&self, random: &mut Random) -> (Option<String>, Vec<u64>) {
        let count = random.between(1, BATCH_MAX);
        let pick = |_| self.deliveries.get(random.index(self.deliveries.len()));
        let picked: Vec<_> = (0..count).map(pick).collect();

        let numbers = picked.iter().map(|known| known.map_or(1, |(_, delivery)| *delivery));
        (picked[0].map(|(topic, _)| topic.clone()), numbers.collect())
    }
}

impl Query {
    /// Returns the name of the topic, if the query concerns only one.
    pub(super) fn topic(&self) -> Option<&str> {
        match self {
            Self::Topics => None,
            Self::Length { topic } | Self::Peek { topic, .. } => Some(topic),
        }
    }
}

/// Answers a query from the current state.
pub(super) fn answer(topics: &Topics, query: &Query) -> Answer {
    let reader = topics.reader();
    match query {
        Query::Topics => Answer::Topics(reader.topics()),
        Query::Length { topic } => Answer::Length(reader.length(topic)),
        Query::Peek { topic, max } => Answer::Peek(reader.peek(topic, *max)),
    }
}

/// Returns the model's answer to a query.
pub(super) fn expected_answer(model: &Model, query: &Query) -> Answer {
    match query {
        Query::Topics => Answer::Topics(model.topics()),
        Query::Length { topic } => Answer::Length(model.length(topic)),
        Query::Peek { topic, max } => Answer::Peek(model.peek(topic, *max)),
    }
}

/// Applies an operation to the model. `has_succeeded` is the result of the comparisons of a
/// transaction, whose response lacks the part about keys.
pub(crate) fn apply(
    model: &mut Model,
    operation: &Operation,
    has_succeeded: bool,
) -> Result<Response, Error> {
    Ok(match operation {
        Operation::CreateTopic(request) => Response::CreateTopic(model.create(request)?),
        Operation::UpdateTopic(request) => Response::UpdateTopic(model.update(request)?),
        Operation::DeleteTopic(request) => Response::DeleteTopic(model.delete(&request.topic)?),
        Operation::Append(request) => Response::Append(model.append(request)?),
        Operation::Take(request) => Response::Take(model.take(request)?),
        Operation::TakeWait(request) => Response::TakeWait(model.take(request)?),
        Operation::Ack(request) => Response::Ack(model.ack(request)?),
        Operation::AckAndTake(both) => Response::AckAndTake(model.ack_and_take(both)?),
        Operation::Extend(request) => Response::Extend(model.extend(request)?),
        Operation::Nack(request) => Response::Nack(model.nack(request)?),
        Operation::Redrive(request) => Response::Redrive(model.redrive(request)?),
        Operation::Purge(request) => Response::Purge(model.purge(request)?),
        Operation::Transact(request) => {
            let appends = model.transact(request, has_succeeded)?;
            Response::Transact(TransactResponse { txn: None, appends })
        }
        Operation::Redeliver(request) => {
            model.redeliver(&request.deliveries);
            Response::Done(Empty {})
        }
        Operation::Tick(_) => {
            model.tick();
            Response::Done(Empty {})
        }
        on_keys!() | on_leases!() | on_cluster!() => {
            unreachable!("{operation:?} concerns no topic")
        }
    })
}

/// Returns the coverage mark for a response.
pub(super) fn mark_of(response: &Response) -> Option<Mark> {
    if let Response::Ack(acked) = response {
        return Some(if acked.unknown.is_empty() { Mark::Acknowledged } else { Mark::AckTooLate });
    }

    let (Response::Take(taken) | Response::TakeWait(taken)) = response else { return None };
    taken.messages.iter().any(|message| message.delivery_count > 1).then_some(Mark::DeliveredAgain)
}

/// Returns a message that is unique to an operation and a position in its batch.
fn message(operation: u64, position: u64, length: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(length.max(16));
    bytes.put_u64_le(operation);
    bytes.put_u64_le(position);
    bytes.resize(length.max(16), 0x5a);
    bytes.freeze()
}
