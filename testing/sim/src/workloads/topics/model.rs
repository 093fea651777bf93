//! A naive model of the topics. It shares only the message types with `quorate-queue`.

use std::collections::BTreeMap;

use quorate_proto::entry::Empty;
use quorate_proto::v1::{
    self, AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicResponse,
    DeleteTopicResponse, Message, TakeRequest, TakeResponse,
};
use quorate_queue::Error;
use quorate_state::{Operation, Response};

use super::{Answer, Query};
use crate::schedule::wide;

/// The topics, in order of creation.
#[derive(Debug, Default)]
pub(crate) struct Model {
    topics: Vec<Topic>,
    last_created: u64,
    last_delivery: u64,
}

#[derive(Debug, Default)]
struct Topic {
    name: String,
    created: u64,
    last_id: u64,
    /// The messages that consumers can take, by id.
    available: BTreeMap<u64, Message>,
    /// The messages that await an acknowledgement, by delivery number.
    in_flight: BTreeMap<u64, Message>,
}

impl Model {
    pub(crate) fn apply(&mut self, operation: &Operation) -> Result<Response, Error> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern no topic")]
        match operation {
            Operation::CreateTopic(request) => {
                self.create(&request.topic).map(Response::CreateTopic)
            }
            Operation::DeleteTopic(request) => {
                self.delete(&request.topic).map(Response::DeleteTopic)
            }
            Operation::Append(request) => self.append(request).map(Response::Append),
            Operation::Take(request) => self.take(request).map(Response::Take),
            Operation::TakeWait(request) => self.take(request).map(Response::TakeWait),
            Operation::Ack(request) => self.ack(request).map(Response::Ack),
            Operation::Redeliver(request) => {
                self.topics.iter_mut().for_each(|topic| topic.redeliver(&request.deliveries));
                Ok(Response::Done(Empty {}))
            }
            _ => unreachable!("{operation:?} concerns no topic"),
        }
    }

    pub(crate) fn answer(&mut self, query: &Query) -> Answer {
        match query {
            Query::Topics => Answer::Topics(self.topics.iter().map(Topic::describe).collect()),
            Query::Length { topic } => {
                Answer::Length(self.find(topic).map(|topic| wide(topic.available.len())))
            }
            Query::Peek { topic, max } => Answer::Peek(self.find(topic).map(|it| it.peek(*max))),
        }
    }

    fn find(&mut self, name: &str) -> Result<&mut Topic, Error> {
        self.topics.iter_mut().find(|topic| topic.name == name).ok_or(Error::NotFound)
    }

    fn create(&mut self, name: &str) -> Result<CreateTopicResponse, Error> {
        if self.find(name).is_ok() {
            return Err(Error::Exists);
        }

        self.last_created += 1;
        let created = self.last_created;
        self.topics.push(Topic { name: name.to_owned(), created, ..Topic::default() });
        Ok(CreateTopicResponse { created })
    }

    fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let topic = self.find(name)?;
        let deleted = wide(topic.available.len() + topic.in_flight.len());
        self.topics.retain(|topic| topic.name != name);
        Ok(DeleteTopicResponse { deleted })
    }

    fn append(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        let topic = self.find(&request.topic)?;
        let first_id = topic.last_id + 1;
        for (id, body) in (first_id..).zip(&request.messages) {
            topic.available.insert(id, Message { id, body: body.clone(), ..Message::default() });
            topic.last_id = id;
        }

        Ok(AppendResponse { first_id })
    }

    fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        let mut delivery = self.last_delivery;
        let topic = self.find(&request.topic)?;
        let mut messages = topic.peek(request.max);

        for message in &mut messages {
            let (_, taken) = topic.available.pop_first().expect("it was peeked");
            if request.ack_within_ms > 0 {
                delivery += 1;
                *message = Message { delivery, delivery_count: taken.delivery_count + 1, ..taken };
                topic.in_flight.insert(delivery, message.clone());
            }
        }

        self.last_delivery = delivery;
        Ok(TakeResponse { messages })
    }

    fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        let Topic { in_flight, .. } = self.find(&request.topic)?;
        let mut unknown = request.deliveries.clone();
        unknown.retain(|delivery| !in_flight.contains_key(delivery));
        in_flight.retain(|delivery, _| !request.deliveries.contains(delivery));
        Ok(AckResponse { unknown })
    }
}

impl Topic {
    /// Returns the first messages, without their earlier deliveries.
    fn peek(&self, max: u32) -> Vec<Message> {
        let first = self.available.values().take(usize::try_from(max.max(1)).expect("small"));
        first.map(|message| Message { delivery: 0, delivery_count: 0, ..message.clone() }).collect()
    }

    fn redeliver(&mut self, deliveries: &[u64]) {
        let due = deliveries.iter().filter_map(|delivery| self.in_flight.remove(delivery));
        self.available.extend(due.map(|message| (message.id, message)));
    }

    fn describe(&self) -> v1::Topic {
        v1::Topic {
            name: self.name.clone(),
            created: self.created,
            length: wide(self.available.len()),
            bytes: self.available.values().map(|message| wide(message.body.len())).sum(),
            in_flight: wide(self.in_flight.len()),
        }
    }
}
