//! Checks that topics lose no message, deliver none twice, and preserve the order.
//!
//! There are two independent checks. A [`Ledger`] compares the appended messages with the delivered
//! ones, without trusting the log or the state machine. A naive [`Model`] applies the commands in
//! log order and must produce the same replies and answers.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_proto::v1::{
    AppendRequest, AppendResponse, CreateTopicResponse, DeleteTopicResponse, Message, TakeRequest,
    TakeResponse, Topic,
};
use quorate_queue::{Command, Error, Reply};

use super::topics::{Answer, Query};

/// An operation on topics.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) invoked: u64,
    /// The time of the response, if one arrived.
    pub(super) returned: Option<u64>,
    /// The log index of a command, or the applied index at which a query was answered.
    pub(super) index: Option<u64>,
    pub(super) exchange: Exchange,
}

#[derive(Clone, Debug)]
pub(super) enum Exchange {
    /// A command and its reply, if known.
    Command(Command, Option<Reply>),
    /// A query and its answer, if known.
    Query(Query, Option<Answer>),
}

/// Checks a history. An error describes the violation in one line.
pub(super) fn check(calls: &[Call]) -> Result<(), String> {
    Ledger::default().check(calls)?;
    let mut order: Vec<_> =
        calls.iter().filter_map(|call| Some((call.position()?, call))).collect();
    order.sort_by_key(|(position, _)| *position);
    let mut model = Model::default();
    for (_, call) in order {
        model.compare(call)?;
    }
    let never = calls.iter().find(|call| call.returned.is_some() && call.index.is_none());
    never.map_or(Ok(()), |call| Err(format!("{:?} was answered but never applied", call.exchange)))
}

impl Call {
    /// Returns the operation's position in log order.
    fn position(&self) -> Option<(u64, bool)> {
        let is_query = matches!(self.exchange, Exchange::Query(..));
        self.index.map(|index| (index, is_query))
    }
}

/// The appended and the delivered messages.
#[derive(Debug, Default)]
struct Ledger {
    /// The invocation time of each message's append.
    appended: BTreeMap<Bytes, u64>,
    delivered: BTreeMap<Bytes, usize>,
}

impl Ledger {
    fn check(&mut self, calls: &[Call]) -> Result<(), String> {
        for call in calls {
            if let Exchange::Command(Command::Append(append), _) = &call.exchange {
                for message in &append.messages {
                    self.appended.insert(message.clone(), call.invoked);
                }
            }
        }
        for (number, call) in calls.iter().enumerate() {
            let Exchange::Command(_, Some(Reply::Take(Ok(taken)) | Reply::TakeWait(Ok(taken)))) =
                &call.exchange
            else {
                continue;
            };
            for message in &taken.messages {
                self.deliver(number, call, message)?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, number: usize, call: &Call, message: &Message) -> Result<(), String> {
        let label = describe(message);
        let Some(appended) = self.appended.get(&message.body) else {
            return Err(format!("{label} was taken but never appended"));
        };
        if call.returned.is_some_and(|returned| returned < *appended) {
            return Err(format!("{label} was taken before it was appended"));
        }
        match self.delivered.insert(message.body.clone(), number) {
            None => Ok(()),
            Some(before) => Err(format!("{label} was taken twice, by {before} and {number}")),
        }
    }
}

/// Describes a message by the operation that appended it.
fn describe(message: &Message) -> String {
    let number = |at: usize| {
        let bytes = message.body.get(at..at + 8).and_then(|bytes| bytes.first_chunk::<8>());
        bytes.map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes))
    };
    format!("message {} (of operation {}, position {})", message.id, number(0), number(8))
}

/// A naive model of the topics in creation order. Each has its creation number, name, remaining
/// messages and last message id.
#[derive(Debug, Default)]
struct Model {
    made: u64,
    topics: Vec<(u64, String, VecDeque<Message>, u64)>,
}

impl Model {
    fn compare(&mut self, call: &Call) -> Result<(), String> {
        match &call.exchange {
            Exchange::Command(command, reply) => {
                let expected = self.apply(command);
                match reply {
                    Some(reply) if *reply != expected => Err(format!(
                        "{command:?} at {:?} was answered {reply:?}; the model expects \
                         {expected:?}",
                        call.index
                    )),
                    Some(_) | None => Ok(()),
                }
            }
            Exchange::Query(query, answer) => {
                let expected = self.query(query);
                match answer {
                    Some(answer) if *answer != expected => Err(format!(
                        "{query:?} after {:?} was answered {answer:?}; the model expects \
                         {expected:?}",
                        call.index
                    )),
                    Some(_) | None => Ok(()),
                }
            }
        }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        match command {
            Command::CreateTopic(request) => Reply::CreateTopic(self.create(&request.topic)),
            Command::DeleteTopic(request) => Reply::DeleteTopic(self.delete(&request.topic)),
            Command::Append(request) => Reply::Append(self.append(request)),
            Command::Take(request) => Reply::Take(self.take(request)),
            Command::TakeWait(request) => Reply::TakeWait(self.take(request)),
            Command::Ack(_) | Command::Redeliver(_) => {
                unreachable!("the workload sends no acknowledgements")
            }
        }
    }

    fn find(&mut self, name: &str) -> Result<&mut (u64, String, VecDeque<Message>, u64), Error> {
        self.topics.iter_mut().find(|topic| topic.1 == name).ok_or(Error::NotFound)
    }

    fn create(&mut self, name: &str) -> Result<CreateTopicResponse, Error> {
        if self.find(name).is_ok() {
            return Err(Error::Exists);
        }
        self.made += 1;
        self.topics.push((self.made, name.to_owned(), VecDeque::new(), 0));
        Ok(CreateTopicResponse { created: self.made })
    }

    fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let deleted = number(self.find(name)?.2.len());
        self.topics.retain(|topic| topic.1 != name);
        Ok(DeleteTopicResponse { deleted })
    }

    fn append(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        let (_, _, messages, ever) = self.find(&request.topic)?;
        let first_id = *ever + 1;
        for body in &request.messages {
            *ever += 1;
            messages.push_back(Message { id: *ever, body: body.clone(), ..Message::default() });
        }
        Ok(AppendResponse { first_id })
    }

    fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        let messages = self.peek(&request.topic, request.max)?;
        self.find(&request.topic)?.2.drain(..messages.len());
        Ok(TakeResponse { messages })
    }

    fn peek(&mut self, name: &str, max: u32) -> Result<Vec<Message>, Error> {
        let max = usize::try_from(max).unwrap_or(usize::MAX).max(1);
        Ok(self.find(name)?.2.iter().take(max).cloned().collect())
    }

    fn query(&mut self, query: &Query) -> Answer {
        match query {
            Query::Topics => {
                let topic =
                    |(created, name, messages, _): &(u64, String, VecDeque<Message>, u64)| {
                        let bytes = messages.iter().map(|message| number(message.body.len())).sum();
                        let (name, length) = (name.clone(), number(messages.len()));
                        Topic { name, created: *created, length, bytes, in_flight: 0 }
                    };
                Answer::Topics(self.topics.iter().map(topic).collect())
            }
            Query::Length { topic } => {
                Answer::Length(self.find(topic).map(|topic| number(topic.2.len())))
            }
            Query::Peek { topic, max } => Answer::Peek(self.peek(topic, *max)),
        }
    }
}

fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::CreateTopicRequest;

    use super::*;

    /// Returns a command that is applied at index `at` and overlaps no other.
    fn done(at: u64, command: Command, reply: Reply) -> Call {
        let exchange = Exchange::Command(command, Some(reply));
        Call { invoked: at * 10, returned: Some(at * 10 + 5), index: Some(at), exchange }
    }

    fn create(at: u64) -> Call {
        let command = Command::CreateTopic(CreateTopicRequest { topic: "t".into() });
        done(at, command, Reply::CreateTopic(Ok(CreateTopicResponse { created: 1 })))
    }

    fn append(at: u64, first_id: u64, messages: &[&'static str]) -> Call {
        let messages = messages.iter().map(|message| (*message).into()).collect();
        let command = Command::Append(AppendRequest { topic: "t".into(), messages });
        done(at, command, Reply::Append(Ok(AppendResponse { first_id })))
    }

    fn take(at: u64, max: u32, messages: &[(u64, &'static str)]) -> Call {
        let message = |(id, body): &(u64, &'static str)| Message {
            id: *id,
            body: (*body).into(),
            ..Message::default()
        };
        let messages = messages.iter().map(message).collect();
        let command = Command::Take(TakeRequest { topic: "t".into(), max, ack_within_ms: 0 });
        done(at, command, Reply::Take(Ok(TakeResponse { messages })))
    }

    #[track_caller]
    fn is_wrong(calls: &[Call], part: &str) {
        let error = check(calls).expect_err("it is wrong");
        assert!(error.contains(part), "{error}");
    }

    #[test]
    fn a_valid_history_is_accepted() {
        let mut unknown = take(4, 1, &[]);
        unknown.returned = None;
        unknown.exchange = Exchange::Command(
            Command::Take(TakeRequest { topic: "t".into(), max: 1, ack_within_ms: 0 }),
            None,
        );
        let calls = [
            create(1),
            append(2, 1, &["a", "b", "c"]),
            take(3, 1, &[(1, "a")]),
            unknown,
            take(5, 9, &[(3, "c")]),
            take(6, 1, &[]),
        ];
        assert_eq!(check(&calls), Ok(()));
    }

    #[test]
    fn a_message_that_is_taken_twice_is_seen_without_the_log() {
        let mut calls =
            [create(1), append(2, 1, &["a"]), take(3, 1, &[(1, "a")]), take(4, 1, &[(1, "a")])];
        is_wrong(&calls, "taken twice, by 2 and 3");
        calls[3].index = None;
        is_wrong(&calls, "taken twice, by 2 and 3");
    }

    #[test]
    fn a_take_without_an_earlier_append_is_detected() {
        is_wrong(&[create(1), take(2, 1, &[(1, "x")])], "never appended");
        let early = [create(1), take(2, 1, &[(1, "a")]), append(3, 1, &["a"])];
        is_wrong(&early, "before it was appended");
    }

    #[test]
    fn lost_and_reordered_messages_are_detected() {
        let appended = || [create(1), append(2, 1, &["a", "b"])].to_vec();
        let with = |taken: &[Call]| [appended(), taken.to_vec()].concat();
        is_wrong(&with(&[take(3, 1, &[(2, "b")])]), "the model expects");
        is_wrong(&with(&[take(3, 2, &[(1, "b"), (2, "a")])]), "the model expects");
        is_wrong(&with(&[take(3, 1, &[])]), "the model expects");
        is_wrong(&[create(1), append(2, 2, &["a"])], "the model expects");
        let (query, answer) = (Query::Topics, Some(Answer::Topics(vec![])));
        let exchange = Exchange::Query(query, answer);
        let list = Call { invoked: 30, returned: Some(35), index: Some(2), exchange };
        is_wrong(&with(&[list]), "Topics after Some(2) was answered");
        let mut never = take(3, 1, &[(1, "a")]);
        never.index = None;
        is_wrong(&with(&[never]), "was answered but never applied");
    }
}
