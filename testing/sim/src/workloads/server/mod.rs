//! The workload of `cargo sim`: the store and, in some runs, message topics.
//!
//! Either [`StoreWorkload`] or [`requests`] generates and checks the operations on the store.
//! [`checker`] checks the operations on topics.

mod checker;
mod state_machine;
mod topics;

use bytes::Bytes;
use quorate_store::CommandLimits;

use crate::history;
use crate::runner::Mark;
use crate::schedule::{Limits, Random, Settings};
use crate::workload::{
    History, Operation, Outcome, Request, Response, StoreAccess, Turn, Workload,
};
use crate::workloads::requests::{self, Generator};
use crate::workloads::store::{Change, StoreMachine, StoreWorkload};

use checker::{Call, Exchange};
use state_machine::{Reply, ServerMachine, TAG_RAW};

/// The server's state machine and its clients.
#[derive(Clone, Debug, Default)]
pub struct ServerWorkload {
    store: StoreWorkload,
    /// The generator and the limits in a run that uses every option of the KV API.
    requests: Option<(Generator, Limits)>,
    /// The percentage of operations on topics, chosen at the first operation.
    topics: Option<u64>,
}

/// A command for the store or the topics.
#[derive(Clone, Debug)]
pub enum Command {
    /// A command for the store.
    Store(Change),
    /// A command for the topics.
    Topics(quorate_queue::Command),
    /// A command for the store that the history checkers cannot express.
    Raw(Box<quorate_store::Command>),
}

/// A query to the store or the topics.
#[derive(Clone, Debug)]
pub enum Query {
    /// A query to the store.
    Store(history::Request),
    /// A query to the topics.
    Topics(topics::Query),
    /// A query to the store that the history checkers cannot express.
    Raw(Box<requests::Query>),
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// An answer from the store.
    Store(history::Response),
    /// An answer from the topics.
    Topics(topics::Answer),
    /// The store's own answer.
    Raw(Box<requests::Answer>),
}

impl From<Command> for Bytes {
    fn from(command: Command) -> Self {
        match command {
            Command::Store(change) => change.into(),
            Command::Topics(command) => command.encode(),
            Command::Raw(command) => [&[TAG_RAW], &command.encode()[..]].concat().into(),
        }
    }
}

impl Workload for ServerWorkload {
    type Machine = ServerMachine;
    type Command = Command;
    type Query = Query;
    type Answer = Answer;

    const STORE: Option<StoreAccess<Self>> = Some(StoreAccess {
        store: |machine| &mut machine.store.store,
        command: |command| Command::Raw(Box::new(command)),
        reply: |reply| match reply {
            Reply::Raw(reply) => Some(reply),
            Reply::Store(_) | Reply::Topics(_) => None,
        },
    });

    fn prepare(&mut self, settings: &Settings) {
        let is_used = settings.all_requests && !settings.coordination;
        self.requests = is_used.then(|| (Generator::default(), settings.limits));
    }

    fn check_idle(&self, machine: &ServerMachine) -> Result<(), String> {
        machine.store.check_idle()
    }

    fn machine(&self) -> ServerMachine {
        let Limits { txn_keys: keys_max, reply_bytes: reply_bytes_max, .. } = *self.limits();
        ServerMachine::new(StoreMachine::new(CommandLimits { keys_max, reply_bytes_max }))
    }

    fn next(&mut self, turn: Turn<'_>) -> Request<Command, Query> {
        let Turn { random, client, operation, settings } = turn;
        let share = *self.topics.get_or_insert_with(|| share(random));
        let is_of_topics = share > 0 && random.below(100) < share;
        let turn = Turn { random, client, operation, settings };
        if is_of_topics {
            match topics::next(turn) {
                Request::Command(command) => Request::Command(Command::Topics(command)),
                Request::Query(query) => Request::Query(Query::Topics(query)),
                Request::LocalQuery(query) => Request::LocalQuery(Query::Topics(query)),
            }
        } else if let Some((generator, _)) = &mut self.requests {
            match generator.next(turn.random, settings) {
                Request::Command(command) => Request::Command(Command::Raw(command.into())),
                Request::Query(query) => Request::Query(Query::Raw(query.into())),
                Request::LocalQuery(query) => Request::LocalQuery(Query::Raw(query.into())),
            }
        } else {
            match self.store.next(turn) {
                Request::Command(change) => Request::Command(Command::Store(change)),
                Request::Query(query) => Request::Query(Query::Store(query)),
                Request::LocalQuery(query) => Request::LocalQuery(Query::Store(query)),
            }
        }
    }

    fn query(&self, machine: &ServerMachine, query: &Query) -> Answer {
        match query {
            Query::Store(query) => Answer::Store(self.store.query(&machine.store, query)),
            Query::Topics(query) => Answer::Topics(machine.query(query)),
            Query::Raw(query) => {
                Answer::Raw(requests::answer(&machine.store.store, query, self.limits()).into())
            }
        }
    }

    fn on_response(&mut self, operation: &Operation<Self>) {
        if let Some((generator, _)) = &mut self.requests {
            match of_requests(operation) {
                Some(requests::Exchange::Command(_, reply)) => generator.on_reply(reply),
                Some(requests::Exchange::Query(_, answer)) => generator.on_answer(answer),
                None => {}
            }
        } else if let Some(operation) = of_store(operation) {
            self.store.on_response(&operation);
        }
    }

    fn check(&self, history: History<Self>) -> Result<(), String> {
        let History { operations, applied } = history;
        let topic_operations: Vec<_> = operations.iter().filter_map(of_topics).collect();
        checker::check(&topic_operations)?;
        if let Some((_, limits)) = &self.requests {
            let mut order: Vec<_> = operations.iter().filter(|it| it.index.is_some()).collect();
            order.sort_by_key(|it| (it.index, !matches!(it.request, Request::Command(_))));
            return requests::check(order.into_iter().filter_map(of_requests), limits);
        }
        let operations = operations.iter().filter_map(of_store).collect();
        // `applied` contains positions in the unfiltered history, so it does not match
        // `operations`. The store's check does not use it.
        drop(applied);
        self.store.check(History { operations, applied: Vec::new() })
    }

    fn mark(
        &self,
        request: &Request<Command, Query>,
        response: &Response<Reply, Answer>,
    ) -> Option<Mark> {
        if let Response::Answer(Answer::Raw(answer)) = response
            && let requests::Answer::Error(error) = **answer
        {
            return requests::mark_of(error);
        }
        if let Response::Reply(Reply::Raw(reply)) = response
            && let quorate_store::Reply::Txn(Err(error)) = **reply
        {
            return requests::mark_of(error);
        }
        self.store.mark(&request_of_store(request)?, &response_of_store(response)?)
    }
}

impl ServerWorkload {
    fn limits(&self) -> &Limits {
        self.requests.as_ref().map_or(&Limits::STANDARD, |(_, limits)| limits)
    }
}

/// Returns a raw operation with its result, if that is known.
fn of_requests(operation: &Operation<ServerWorkload>) -> Option<requests::Exchange<'_>> {
    match (&operation.request, &operation.outcome) {
        (
            Request::Command(Command::Raw(command)),
            Outcome::Returned { response: Response::Reply(Reply::Raw(reply)), .. }
            | Outcome::Unknown { reply: Some(Reply::Raw(reply)) },
        ) => Some(requests::Exchange::Command(command, reply)),
        (
            Request::Query(Query::Raw(query)) | Request::LocalQuery(Query::Raw(query)),
            Outcome::Returned { response: Response::Answer(Answer::Raw(answer)), .. },
        ) => Some(requests::Exchange::Query(query, answer)),
        _ => None,
    }
}

/// Returns the percentage of operations on topics for a run. It is 0 in two thirds of the runs,
/// which keeps the full load on the store.
fn share(random: &mut Random) -> u64 {
    match random.below(3) {
        0 => random.between(10, 90),
        _ => 0,
    }
}

/// Converts an operation on the store. Returns `None` for other operations.
fn of_store(operation: &Operation<ServerWorkload>) -> Option<Operation<StoreWorkload>> {
    let outcome = match &operation.outcome {
        Outcome::Returned { at, response } => {
            Outcome::Returned { at: *at, response: response_of_store(response)? }
        }
        Outcome::Unknown { reply: None } => Outcome::Unknown { reply: None },
        Outcome::Unknown { reply: Some(Reply::Store(reply)) } => {
            Outcome::Unknown { reply: Some(reply.clone()) }
        }
        Outcome::Unknown { reply: Some(Reply::Topics(_) | Reply::Raw(_)) } => return None,
        Outcome::Rejected => Outcome::Rejected,
    };
    let request = request_of_store(&operation.request)?;
    let Operation { client, invoked, index, .. } = *operation;
    Some(Operation { client, invoked, request, outcome, index })
}

fn request_of_store(
    request: &Request<Command, Query>,
) -> Option<Request<Change, history::Request>> {
    match request {
        Request::Command(Command::Store(change)) => Some(Request::Command(change.clone())),
        Request::Query(Query::Store(query)) => Some(Request::Query(query.clone())),
        Request::LocalQuery(Query::Store(query)) => Some(Request::LocalQuery(query.clone())),
        Request::Command(Command::Topics(_) | Command::Raw(_))
        | Request::Query(Query::Topics(_) | Query::Raw(_))
        | Request::LocalQuery(Query::Topics(_) | Query::Raw(_)) => None,
    }
}

type ResponseOfStore =
    Response<crate::workload::Reply<StoreWorkload>, <StoreWorkload as Workload>::Answer>;

fn response_of_store(response: &Response<Reply, Answer>) -> Option<ResponseOfStore> {
    match response {
        Response::Reply(Reply::Store(reply)) => Some(Response::Reply(reply.clone())),
        Response::Answer(Answer::Store(answer)) => Some(Response::Answer(answer.clone())),
        Response::Reply(Reply::Topics(_) | Reply::Raw(_))
        | Response::Answer(Answer::Topics(_) | Answer::Raw(_)) => None,
    }
}

/// Converts an operation on topics. Returns `None` for other operations and for rejected ones.
fn of_topics(operation: &Operation<ServerWorkload>) -> Option<Call> {
    let (reply, answer) = match &operation.outcome {
        Outcome::Returned { response: Response::Reply(Reply::Topics(reply)), .. }
        | Outcome::Unknown { reply: Some(Reply::Topics(reply)) } => (Some(reply.clone()), None),
        Outcome::Returned { response: Response::Answer(Answer::Topics(answer)), .. } => {
            (None, Some(answer.clone()))
        }
        Outcome::Unknown { reply: None } => (None, None),
        Outcome::Returned { .. } | Outcome::Unknown { .. } | Outcome::Rejected => return None,
    };
    let exchange = match &operation.request {
        Request::Command(Command::Topics(command)) => Exchange::Command(command.clone(), reply),
        Request::Query(Query::Topics(query)) | Request::LocalQuery(Query::Topics(query)) => {
            Exchange::Query(query.clone(), answer)
        }
        Request::Command(Command::Store(_) | Command::Raw(_))
        | Request::Query(Query::Store(_) | Query::Raw(_))
        | Request::LocalQuery(Query::Store(_) | Query::Raw(_)) => return None,
    };
    let (invoked, returned, index) = (operation.invoked, operation.returned(), operation.index);
    Some(Call { invoked, returned, index, exchange })
}
