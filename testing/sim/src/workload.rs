//! The interface for running your own state machine in the simulator.
//!
//! A [`Workload`] creates the state machine, generates client requests and answers queries. The
//! simulator provides the members, the faults and the checkers. The checkers assume only that the
//! state machine is deterministic (see [`check`](crate::check())).

use std::fmt::Debug;

use bytes::Bytes;
use quorate_replica::{RawStateMachine, Release};

use crate::runner::Mark;
use crate::schedule::{Random, Settings};
#[doc(hidden)]
pub use crate::world::Database;

/// A state machine and the behaviour of its clients. See [`check`](crate::check()) for an example.
///
/// Each run uses its own clone, so [`Self::next`] and [`Self::on_response`] may keep state. They
/// must not depend on a clock, a hash order, or any randomness except [`Turn::random`]. Otherwise a
/// seed does not reproduce its run.
pub trait Workload: Clone + Debug + Sync {
    /// The state machine, exactly as it is in production.
    type Machine: RawStateMachine<Reply: Clone + Debug + PartialEq>;

    /// A client's command. The state machine receives it as bytes.
    type Command: Clone + Debug + Into<Bytes>;

    /// A client's read-only query. Use `()` if there is at most one kind of query.
    type Query: Clone + Debug;

    /// The answer to a query.
    type Answer: Clone + Debug + PartialEq;

    /// The access to the server's state for watchers, leases and locks. Only the built-in workload
    /// has one.
    #[cfg(feature = "server")]
    #[doc(hidden)]
    const SERVER: Option<ServerAccess<Self>> = None;

    /// The function that opens a state on a member's simulated database. Only the workload of the
    /// profile `on-disk` has one.
    #[doc(hidden)]
    const ON_DISK: Option<fn(Database) -> Self::Machine> = None;

    /// Adapts the workload to the settings of a run. Only the built-in workload uses this.
    #[doc(hidden)]
    fn prepare(&mut self, _settings: &Settings, _seed: u64) {}

    /// Checks that an idle state machine has freed its garbage. Only the built-in workload uses
    /// this.
    #[doc(hidden)]
    fn check_idle(&self, _machine: &Self::Machine) -> Result<(), String> {
        Ok(())
    }

    /// Answers a query at a member with a damaged disk. After `None`, its client tries another
    /// member. Only the built-in workload uses this.
    #[doc(hidden)]
    fn try_query(&self, machine: &Self::Machine, query: &Self::Query) -> Option<Self::Answer> {
        Some(self.query(machine, query))
    }

    /// Returns a state machine in its initial state. Called each time a member starts.
    fn machine(&self) -> Self::Machine;

    /// Returns a client's next request.
    fn next(&mut self, turn: Turn<'_>) -> Request<Self::Command, Self::Query>;

    /// Answers a query from the state of `machine`.
    fn query(&self, machine: &Self::Machine, query: &Self::Query) -> Self::Answer;

    /// Describes a state with one field on each line. A report quotes the lines that a snapshot
    /// loses.
    fn describe(&self, _machine: &Self::Machine) -> String {
        String::new()
    }

    /// Observes a response that a client received. Implement this if requests depend on earlier
    /// responses.
    fn on_response(&mut self, _operation: &Operation<Self>) {}

    /// Checks a run's history against the workload's own rules, for example that no lock had two
    /// holders. The generic checks have already passed (see [`check`](crate::check())).
    ///
    /// # Errors
    /// Returns a one-line description of the violation, which fails the run.
    fn check(&self, _history: History<Self>) -> Result<(), String> {
        Ok(())
    }

    /// Returns the coverage mark for a response. Only the built-in workload uses this.
    #[doc(hidden)]
    fn mark(
        &self,
        _request: &Request<Self::Command, Self::Query>,
        _response: &Response<Reply<Self>, Self::Answer>,
    ) -> Option<Mark> {
        None
    }
}

/// The conversions between a workload and the server's state inside it.
#[cfg(feature = "server")]
#[doc(hidden)]
#[derive(Debug)]
pub struct ServerAccess<W: Workload> {
    pub(crate) machine: fn(quorate_store::Store) -> W::Machine,
    pub(crate) state: fn(&W::Machine) -> &quorate_state::ServerState,
    pub(crate) command: fn(quorate_state::Entry) -> W::Command,
    pub(crate) reply: fn(&Reply<W>) -> &quorate_state::Reply,
}

/// The reply type of a workload's state machine.
pub type Reply<W> = <<W as Workload>::Machine as RawStateMachine>::Reply;

/// The context for generating a client's next request.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The only permitted source of randomness.
    pub random: &'a mut Random,
    /// The client's number, starting at 0.
    pub client: usize,
    /// The operation's number, which starts at 0 and is unique within the run.
    pub operation: u64,
    /// The version of the state machine that the cluster has reached. A command must not need a
    /// higher one. Some runs begin one below [`RawStateMachine::version`], and then upgrade.
    pub version: u32,
    /// The release that the cluster has reached. Only the built-in workload uses this.
    #[doc(hidden)]
    pub release: Release,
    /// The settings of the run. `keys` and `value_bytes` are intended for workloads.
    pub settings: &'a Settings,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<C, Q> {
    /// A command, which is replicated through the log and applied at most once.
    Command(C),
    /// A linearizable query. Its answer is at least as recent as every earlier response to any
    /// client.
    Query(Q),
    /// A query that a member answers from its local state, which may be stale.
    LocalQuery(Q),
}

impl<C, Q> Request<C, Q> {
    /// Converts the command or the query.
    pub(crate) fn map<D, R>(
        self,
        command: impl FnOnce(C) -> D,
        query: impl FnOnce(Q) -> R,
    ) -> Request<D, R> {
        match self {
            Self::Command(it) => Request::Command(command(it)),
            Self::Query(it) => Request::Query(query(it)),
            Self::LocalQuery(it) => Request::LocalQuery(query(it)),
        }
    }
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response<R, A> {
    /// The state machine's reply to a command.
    Reply(R),
    /// The answer to a query.
    Answer(A),
}

/// One operation of a client.
#[derive(Clone, Debug)]
pub struct Operation<W: Workload> {
    /// The client's number, starting at 0.
    pub client: usize,
    /// The time of the invocation, in microseconds since the start of the run.
    pub invoked: u64,
    /// The request.
    pub request: Request<W::Command, W::Query>,
    /// The outcome, as known to the client.
    pub outcome: Outcome<W>,
    /// The log index of an applied command, or the applied index at which a query was answered.
    pub index: Option<u64>,
}

/// The outcome of an operation.
#[derive(Clone, Debug)]
pub enum Outcome<W: Workload> {
    /// The operation was answered.
    Returned {
        /// The time of the response, in microseconds since the start of the run.
        at: u64,
        /// The response.
        response: Response<Reply<W>, W::Answer>,
    },
    /// No answer arrived. A command may have been applied at any time after its invocation, or
    /// never.
    Unknown {
        /// The undelivered reply, if the command was applied.
        reply: Option<Reply<W>>,
    },
    /// The operation was rejected and had no effect.
    Rejected,
}

/// All client operations of a run.
#[derive(Clone, Debug)]
pub struct History<W: Workload> {
    /// The operations in order of invocation, indexed by operation number.
    pub operations: Vec<Operation<W>>,
    /// The numbers of the operations whose commands were applied, in the order of the log.
    pub applied: Vec<usize>,
}

impl<W: Workload> Operation<W> {
    /// Returns the time of the response, if one arrived.
    pub(crate) fn returned(&self) -> Option<u64> {
        match &self.outcome {
            Outcome::Returned { at, .. } => Some(*at),
            Outcome::Unknown { .. } | Outcome::Rejected => None,
        }
    }
}
