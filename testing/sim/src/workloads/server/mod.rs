//! The workload of `cargo sim`: the server's own state machine, and its clients.
//!
//! The settings of a run select the clients of the store: [`store`] or [`requests`]. Some runs add
//! [`topics`] and [`users`]. At the end, a [`Model`] must give the same replies in log order.

mod machine;
mod model;
#[cfg(test)]
mod releases;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_auth::Access;
use quorate_state::{Cause, Entry, Error, Principal, Reply, ServerState};
use quorate_store::{Store, ValueLimits};

use super::{is_unavailable, requests, store, topics, users};
use crate::history;
use crate::runner::Mark;
use crate::schedule::{Limits, Random, Settings};
use crate::workload::{
    History, Operation, Outcome, Request, Response, ServerAccess, Turn, Workload,
};

use machine::CheckedState;
use model::Model;

/// The server's state machine and its clients.
#[derive(Clone, Debug, Default)]
pub struct ServerWorkload {
    store: store::Generator,
    /// The generator and the limits in a run that uses every option of the KV API.
    requests: Option<(requests::Generator, Limits)>,
    topics: topics::Generator,
    /// The percentage of operations on topics, chosen at the first operation.
    topics_share: Option<u64>,
    users: Option<users::Generator>,
    /// True in a run with jobs, whose own checks follow the log.
    has_jobs: bool,
    /// The limits of the stores that belong to no member.
    value_limits: ValueLimits,
}

/// A log entry of the server.
#[derive(Clone, Debug)]
pub enum Command {
    /// A write that the history checkers understand.
    Simple(store::Change),
    /// Any other entry.
    Entry(Box<Entry>),
}

/// A read of the server's state.
#[derive(Clone, Debug)]
pub enum Query {
    /// A read that the history checkers understand.
    Simple(history::Request),
    /// Any other read of the store.
    Store(Principal, Box<requests::Query>),
    /// A read of the topics.
    Topics(Principal, topics::Query),
    /// A read of the alarms and of the status of access control.
    Status,
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The answer for the history checkers.
    Simple(history::Response),
    /// The store's own answer.
    Store(Box<requests::Answer>),
    /// An answer from the topics.
    Topics(topics::Answer),
    /// The status of access control, and the alarms by member.
    Status {
        /// True if access control is enabled.
        is_enabled: bool,
        /// The revision of the users and roles.
        revision: u64,
        /// The alarms, each with the id of its member.
        alarms: Vec<(u64, Cause)>,
    },
    /// The caller may not read.
    Denied(quorate_auth::Error),
}

impl From<Command> for Bytes {
    fn from(command: Command) -> Self {
        match command {
            Command::Simple(change) => Entry::from(change.operation()).encode(),
            Command::Entry(entry) => entry.encode(),
        }
    }
}

impl From<Entry> for Command {
    fn from(entry: Entry) -> Self {
        Self::Entry(Box::new(entry))
    }
}

impl Workload for ServerWorkload {
    type Machine = CheckedState;
    type Command = Command;
    type Query = Query;
    type Answer = Answer;

    const SERVER: Option<ServerAccess<Self>> = Some(ServerAccess {
        machine: CheckedState::new,
        state: |machine| &machine.state,
        command: Command::from,
        reply: |reply| reply,
    });

    fn prepare(&mut self, settings: &Settings, seed: u64) {
        self.has_jobs = settings.coordination && settings.jobs;
        self.value_limits = settings.value_limits(&mut Random::new(seed, 76));

        let is_used = settings.all_requests && !settings.coordination;
        self.requests = is_used.then(|| (requests::Generator::default(), settings.limits));

        if is_used && settings.users {
            let mut random = Random::new(seed, 53);
            self.users = Some(users::Generator::new(&mut random));
            self.topics_share = Some(random.between(10, 50));
        }
    }

    fn check_idle(&self, machine: &CheckedState) -> Result<(), String> {
        machine.check_idle()
    }

    fn machine(&self) -> CheckedState {
        CheckedState::new(Store::with_value_limits(self.value_limits))
    }

    fn try_query(&self, machine: &CheckedState, query: &Query) -> Option<Answer> {
        let store = machine.state.store();
        if store.status().is_discarded {
            return None;
        }

        // A trial read would prove nothing, because it can evict a damaged value from the cache.
        if let Query::Simple(query) = query {
            return store::try_answer(store, query).map(Answer::Simple);
        }

        let answer = self.query(machine, query);
        let error = if let Answer::Store(answer) = &answer { answer.error() } else { None };
        (!error.as_ref().is_some_and(is_unavailable)).then_some(answer)
    }

    fn next(&mut self, mut turn: Turn<'_>) -> Request<Command, Query> {
        let mut principal = Principal::Anonymous;
        if let Some(users) = &mut self.users {
            if let Some(entry) = users.maybe_next(&mut turn) {
                return Request::Command(entry.into());
            } else if turn.random.below(16) == 0 {
                return Request::Query(Query::Status);
            }
            principal = users.principal(turn.random);
        }

        let share = *self.topics_share.get_or_insert_with(|| topics_share(turn.random));
        let request = if share > 0 && turn.random.below(100) < share {
            self.topics.next(&mut turn).map(|it| it, |it| Query::Topics(principal.clone(), it))
        } else if let Some((generator, _)) = &mut self.requests {
            let request = generator.next(&mut turn);
            request.map(|it| it, |it| Query::Store(principal.clone(), Box::new(it)))
        } else {
            return self.store.next(&mut turn).map(Command::Simple, Query::Simple);
        };

        let entry = |operation| {
            let entry = match &mut self.users {
                Some(users) => users.entry(principal, operation, &mut turn),
                None => Entry::from(operation),
            };
            requests::with_lease_fields(entry, turn.release, turn.random).into()
        };
        request.map(entry, |it| it)
    }

    fn query(&self, CheckedState { state, .. }: &CheckedState, query: &Query) -> Answer {
        let answer = match query {
            Query::Simple(query) => Ok(Answer::Simple(store::answer(state.store(), query))),
            Query::Store(principal, query) => {
                authorize(state, principal, query.access()).map(|()| {
                    Answer::Store(requests::answer(state.store(), query, self.limits()).into())
                })
            }
            Query::Topics(principal, query) => authorize(
                state,
                principal,
                query.topic().map_or(Access::AnyUser, Access::ReadTopic),
            )
            .map(|()| Answer::Topics(topics::answer(state.topics(), query))),
            Query::Status => {
                let view = state.auth().view();
                let alarms = state.alarms().iter().collect();
                Ok(Answer::Status {
                    is_enabled: view.is_enabled(),
                    revision: view.revision(),
                    alarms,
                })
            }
        };

        answer.unwrap_or_else(Answer::Denied)
    }

    fn on_response(&mut self, operation: &Operation<Self>) {
        let Outcome::Returned { response, .. } = &operation.outcome else { return };
        if let Some((request, response)) = simple(&operation.request, response) {
            return self.store.on_response(request, &response);
        }

        let requests = self.requests.as_mut().map(|(generator, _)| generator);
        match (response, requests, &mut self.users) {
            (Response::Reply(Ok(response)), requests, _) => {
                requests.into_iter().for_each(|generator| generator.on_response(response));
                if let Request::Command(Command::Entry(entry)) = &operation.request {
                    self.topics.on_response(&entry.operation, response);
                }
            }
            (Response::Answer(Answer::Store(answer)), Some(requests), _) => {
                requests.on_answer(answer)
            }
            (Response::Answer(Answer::Status { revision, .. }), _, Some(users)) => {
                users.on_revision(*revision);
            }
            (Response::Reply(Err(_)) | Response::Answer(_), ..) => {}
        }
    }

    fn check(&self, History { operations, .. }: History<Self>) -> Result<(), String> {
        if self.has_jobs {
            return Ok(());
        }

        topics::check_ledger(operations.iter().filter_map(of_topics))?;
        if self.requests.is_none() {
            store::check(&operations.iter().filter_map(of_store).collect::<Vec<_>>());
        }

        let mut order: Vec<_> = operations.iter().filter(|it| it.index.is_some()).collect();
        order.sort_by_key(|it| (it.index, !matches!(it.request, Request::Command(_))));
        let mut model = Model::new(self.requests.as_ref().map(|(_, it)| requests::Model::new(*it)));

        for operation in order {
            self.compare(&mut model, operation)?;
        }
        Ok(())
    }

    fn mark(
        &self,
        request: &Request<Command, Query>,
        response: &Response<Reply, Answer>,
    ) -> Option<Mark> {
        if let Some((request, response)) = simple(request, response) {
            return self.store.mark(request, &response);
        }

        match response {
            Response::Reply(Ok(response)) => topics::mark_of(response),
            Response::Reply(Err(Error::NoSpace)) => Some(Mark::RejectedByAlarm),
            Response::Reply(Err(Error::Denied(error))) => users::mark_of(*error),
            Response::Reply(Err(Error::Store(error))) => requests::mark_of(*error),
            Response::Answer(Answer::Store(answer)) => answer.error().and_then(requests::mark_of),
            Response::Answer(Answer::Denied(_)) => Some(Mark::ReadDenied),
            Response::Reply(Err(_)) | Response::Answer(_) => None,
        }
    }
}

impl ServerWorkload {
    fn limits(&self) -> &Limits {
        self.requests.as_ref().map_or(&Limits::STANDARD, |(_, limits)| limits)
    }

    /// Passes the next operation in log order to the model, and compares their results.
    fn compare(&self, model: &mut Model, operation: &Operation<Self>) -> Result<(), String> {
        let Operation { request, outcome, index, .. } = operation;
        let expected = match request {
            Request::Command(Command::Simple(_)) => None,
            Request::Command(Command::Entry(entry)) => {
                if self.requests.is_some() {
                    requests::check_accepted(&entry.operation, self.limits())?;
                }
                model.apply(entry).map(Response::Reply)
            }
            Request::Query(query) | Request::LocalQuery(query) => {
                model.answer(query).map(Response::Answer)
            }
        };

        let is_same = match (&expected, outcome) {
            (Some(expected), Outcome::Returned { response, .. }) => expected == response,
            (Some(Response::Reply(expected)), Outcome::Unknown { reply: Some(reply) }) => {
                expected == reply
            }
            (None, _) | (_, Outcome::Unknown { .. } | Outcome::Rejected) => true,
        };
        if is_same {
            return Ok(());
        }

        let expected = format!("{expected:?}");
        let index = index.unwrap_or_default();
        Err(format!("at {index} the model expects {expected:.2000} for {request:?}: {outcome:?}"))
    }
}

/// Checks the rights for a read against a member's own state, as a server does.
fn authorize(
    state: &ServerState,
    principal: &Principal,
    access: Access<'_>,
) -> Result<(), quorate_auth::Error> {
    let identity = match principal {
        Principal::System => return Ok(()),
        Principal::Anonymous => None,
        Principal::User(identity) => Some(identity),
    };

    let lease_key = |lease, from: &[u8]| state.store().reader().lease_key_from(lease, from);
    state.auth().view().check(identity, access, lease_key)
}

/// Returns the percentage of operations on topics for a run. It is 0 in two thirds of the runs,
/// which keeps the full load on the store.
fn topics_share(random: &mut Random) -> u64 {
    match random.below(3) {
        0 => random.between(10, 90),
        _ => 0,
    }
}

/// Returns a request, if the history checkers understand it.
fn simple_request(request: &Request<Command, Query>) -> Option<&history::Request> {
    match request {
        Request::Command(Command::Simple(change)) => Some(&change.request),
        Request::Query(Query::Simple(query)) | Request::LocalQuery(Query::Simple(query)) => {
            Some(query)
        }
        Request::Command(Command::Entry(_)) | Request::Query(_) | Request::LocalQuery(_) => None,
    }
}

/// Returns a request and its response, if the history checkers understand them.
fn simple<'a>(
    request: &'a Request<Command, Query>,
    response: &Response<Reply, Answer>,
) -> Option<(&'a history::Request, history::Response)> {
    let request = simple_request(request)?;
    match response {
        Response::Reply(reply) => Some((request, store::response_of(reply))),
        Response::Answer(Answer::Simple(answer)) => Some((request, answer.clone())),
        Response::Answer(_) => None,
    }
}

/// Converts an operation for the history checkers, if they understand it.
fn of_store(operation: &Operation<ServerWorkload>) -> Option<history::Operation> {
    let Operation { client, invoked, request, outcome, .. } = operation;
    let simple_request = simple_request(request)?.clone();
    let outcome = match outcome {
        Outcome::Returned { at, response } => {
            history::Outcome::Returned { at: *at, response: simple(request, response)?.1 }
        }
        Outcome::Unknown { reply } => {
            history::Outcome::Unknown { effect: reply.as_ref().and_then(store::revision_made) }
        }
        Outcome::Rejected => history::Outcome::Rejected,
    };

    let client = u32::try_from(*client).expect("clients are few");
    Some(history::Operation { client, invoked: *invoked, request: simple_request, outcome })
}

/// Converts a command for the ledger of messages.
fn of_topics(operation: &Operation<ServerWorkload>) -> Option<topics::Call<'_>> {
    let Request::Command(Command::Entry(entry)) = &operation.request else { return None };
    let reply = match &operation.outcome {
        Outcome::Returned { response: Response::Reply(reply), .. } => Some(reply),
        Outcome::Unknown { reply } => reply.as_ref(),
        Outcome::Returned { response: Response::Answer(_), .. } | Outcome::Rejected => return None,
    };

    Some(topics::Call {
        invoked: operation.invoked,
        returned: operation.returned(),
        operation: &entry.operation,
        // A session repeats its reply for each retry.
        response: reply.and_then(|reply| reply.as_ref().ok()).filter(|_| entry.session.is_none()),
    })
}
