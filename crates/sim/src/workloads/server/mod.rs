//! The workload of `quorate sim`: the store and, in some runs, message topics.
//!
//! [`StoreWorkload`] generates and checks the operations on the store. [`checker`] checks the
//! operations on topics.

mod checker;
mod state_machine;
mod topics;

use bytes::Bytes;

use crate::history;
use crate::runner::Mark;
use crate::schedule::Random;
use crate::workload::{
    History, Operation, Outcome, Request, Response, StoreAccess, Turn, Workload,
};
use crate::workloads::store::{Change, StoreWorkload};

use checker::{Call, Exchange};
use state_machine::{Reply, ServerMachine, TAG_COORDINATION};

/// The server's state machine and its clients.
#[derive(Clone, Debug, Default)]
pub struct ServerWorkload {
    store: StoreWorkload,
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
    /// A command for the store in the `coordination` profile, which has its own checkers.
    Coordination(Box<quorate_store::Command>),
}

/// A query to the store or the topics.
#[derive(Clone, Debug)]
pub enum Query {
    /// A query to the store.
    Store(history::Request),
    /// A query to the topics.
    Topics(topics::Query),
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// An answer from the store.
    Store(history::Response),
    /// An answer from the topics.
    Topics(topics::Answer),
}

impl From<Command> for Bytes {
    fn from(command: Command) -> Self {
        match command {
            Command::Store(change) => change.into(),
            Command::Topics(command) => command.encode(),
            Command::Coordination(command) => {
                [&[TAG_COORDINATION], &command.encode()[..]].concat().into()
            }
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
        command: |command| Command::Coordination(Box::new(command)),
        reply: |reply| match reply {
            Reply::Coordination(reply) => Some(reply),
            Reply::Store(_) | Reply::Topics(_) => None,
        },
    });

    fn machine(&self) -> ServerMachine {
        ServerMachine::new(self.store.machine())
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
        }
    }

    fn on_response(&mut self, operation: &Operation<Self>) {
        if let Some(operation) = of_store(operation) {
            self.store.on_response(&operation);
        }
    }

    fn check(&self, history: History<Self>) -> Result<(), String> {
        let History { operations, applied } = history;
        let topic_operations: Vec<_> = operations.iter().filter_map(of_topics).collect();
        checker::check(&topic_operations)?;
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
        self.store.mark(&request_of_store(request)?, &response_of_store(response)?)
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
        Outcome::Unknown { reply: Some(Reply::Topics(_) | Reply::Coordination(_)) } => return None,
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
        Request::Command(Command::Topics(_) | Command::Coordination(_))
        | Request::Query(Query::Topics(_))
        | Request::LocalQuery(Query::Topics(_)) => None,
    }
}

type ResponseOfStore =
    Response<crate::workload::Reply<StoreWorkload>, <StoreWorkload as Workload>::Answer>;

fn response_of_store(response: &Response<Reply, Answer>) -> Option<ResponseOfStore> {
    match response {
        Response::Reply(Reply::Store(reply)) => Some(Response::Reply(reply.clone())),
        Response::Answer(Answer::Store(answer)) => Some(Response::Answer(answer.clone())),
        Response::Reply(Reply::Topics(_) | Reply::Coordination(_))
        | Response::Answer(Answer::Topics(_)) => None,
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
        Request::Command(Command::Store(_) | Command::Coordination(_))
        | Request::Query(Query::Store(_))
        | Request::LocalQuery(Query::Store(_)) => return None,
    };
    let (invoked, returned, index) = (operation.invoked, operation.returned(), operation.index);
    Some(Call { invoked, returned, index, exchange })
}
