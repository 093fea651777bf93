//! Generates client requests for topics.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_proto::v1::{
    AppendRequest, CreateTopicRequest, DeleteTopicRequest, Message, TakeRequest, Topic,
};
use quorate_queue::{Command, Error};

use crate::workload::{Request, Turn};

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

/// Returns a client's next request. Topics are created occasionally and deleted rarely. Consumers
/// are frequent enough that topics run empty.
pub(super) fn next(turn: Turn<'_>) -> Request<Command, Query> {
    let Turn { random, operation, settings, client: _ } = turn;
    let topic = format!("t{}", random.below(NAMES));
    let max = u32::try_from(random.below(BATCH_MAX)).expect("small");
    match random.below(100) {
        0..8 => Request::Command(Command::CreateTopic(CreateTopicRequest { topic })),
        8..10 => Request::Command(Command::DeleteTopic(DeleteTopicRequest { topic })),
        10..46 => {
            let count = random.between(1, BATCH_MAX);
            let message = |position| message(operation, position, settings.value_bytes);
            let messages = (0..count).map(message).collect();
            Request::Command(Command::Append(AppendRequest { topic, messages }))
        }
        46..72 => Request::Command(Command::Take(TakeRequest { topic, max, ack_within_ms: 0 })),
        72..82 => Request::Command(Command::TakeWait(TakeRequest { topic, max, ack_within_ms: 0 })),
        82..86 => Request::Query(Query::Topics),
        86..90 => Request::Query(Query::Length { topic }),
        90..95 => Request::Query(Query::Peek { topic, max }),
        95..98 => Request::LocalQuery(Query::Peek { topic, max }),
        _ => Request::LocalQuery(Query::Topics),
    }
}

/// Returns a message that is unique to an operation and a position in its batch.
fn message(operation: u64, position: u64, length: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(length.max(16));
    bytes.put_u64_le(operation);
    bytes.put_u64_le(position);
    bytes.resize(length.max(16), 0x5a);
    bytes.freeze()
}
