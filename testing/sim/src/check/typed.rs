//! The workload of a typed state machine.

use std::fmt::{self, Debug};

use bytes::Bytes;
use quorate_replica::Release;
use quorate_replica::sessions::SavedReply;
use quorate_replica::typed::{Reply, StateMachine, Typed};

use super::{Options, cause, check};
use crate::runner::Summary;
use crate::schedule::Random;
use crate::workload::{History, Outcome, Request, Response, Turn, Workload};

/// The number of commands that are applied both to the state and to its restored copy.
const AUDITED_COMMANDS: usize = 500;

/// Runs a state machine through crashes, partitions and damaged disks, with five seeds.
///
/// `new` returns the initial state, and `command` generates a command. `query` returns the part of
/// the state that your program reads. [`check`] lists the checks, and [`Options::simulate`] runs
/// more seeds. In addition, the whole state is [compared](Typed::audited) with a restored copy.
///
/// If [`StateMachine::VERSION`] is above 0, some seeds also upgrade from the previous version.
///
/// ```
/// use quorate_replica::typed::StateMachine;
///
/// #[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
/// struct Sum(u64);
///
/// impl StateMachine for Sum {
///     type Command = u64;
///     type Reply = ();
///
///     fn apply(&mut self, amount: u64) {
///         self.0 += amount;
///     }
/// }
///
/// quorate_sim::simulate(Sum::default, |random| random.below(10), |sum| sum.0);
/// ```
///
/// # Panics
/// Panics if a seed fails. The message names the likely cause, and the options that repeat the run.
#[track_caller]
pub fn simulate<M, A>(
    new: impl Fn() -> M + Sync,
    command: impl Fn(&mut Random) -> M::Command + Sync,
    query: impl Fn(&M) -> A + Sync,
) -> Summary
where
    M: StateMachine<Command: Debug, Reply: Clone + Debug + PartialEq> + Debug,
    A: Clone + Debug + PartialEq,
{
    Options::seeds(5).seconds(4).simulate(new, command, query)
}

impl Options {
    /// Runs [`simulate`] with these options.
    ///
    /// # Panics
    /// Panics if a seed fails.
    #[track_caller]
    pub fn simulate<M, A>(
        self,
        new: impl Fn() -> M + Sync,
        command: impl Fn(&mut Random) -> M::Command + Sync,
        query: impl Fn(&M) -> A + Sync,
    ) -> Summary
    where
        M: StateMachine<Command: Debug, Reply: Clone + Debug + PartialEq> + Debug,
        A: Clone + Debug + PartialEq,
    {
        let closures = Closures { new: &new, command: &command, query: &query };
        let summary = check(closures.clone(), self);
        closures.audit();
        summary
    }
}

struct Closures<'a, M: StateMachine, A> {
    new: &'a (dyn Fn() -> M + Sync),
    command: &'a (dyn Fn(&mut Random) -> M::Command + Sync),
    query: &'a (dyn Fn(&M) -> A + Sync),
}

impl<M: StateMachine<Command: Debug>, A> Closures<'_, M, A> {
    /// Panics if the state diverges from its restored copy, even where no reply or query shows it.
    fn audit(&self) {
        let mut machine = Typed::audited((self.new)(), ());

        let mut random = Random::new(0, 0);
        for operation in 0..AUDITED_COMMANDS {
            let command = Encoded::of::<M>(&(self.command)(&mut random));
            cause::apply(&mut machine, operation, &command);
        }
    }
}

impl<M, A> Workload for Closures<'_, M, A>
where
    M: StateMachine<Command: Debug, Reply: Clone + Debug + PartialEq> + Debug,
    A: Clone + Debug + PartialEq,
{
    type Machine = Typed<M>;
    type Command = Encoded;
    type Query = ();
    type Answer = A;

    fn machine(&self) -> Typed<M> {
        Typed::new((self.new)())
    }

    fn next(&mut self, turn: Turn<'_>) -> Request<Encoded, ()> {
        if turn.random.below(4) == 0 {
            return Request::Query(());
        }

        let command = (self.command)(turn.random);
        if turn.version < M::version_of(&command) {
            // A member would reject the proposal.
            return Request::Query(());
        }

        Request::Command(Encoded::of::<M>(&command))
    }

    fn query(&self, machine: &Typed<M>, (): &()) -> A {
        (self.query)(machine.machine())
    }

    /// Checks that a retry would receive each reply unchanged.
    fn check(&self, history: History<Self>) -> Result<(), String> {
        for operation in history.operations {
            let Outcome::Returned { response: Response::Reply(reply), .. } = operation.outcome
            else {
                continue;
            };

            let mut bytes = Vec::new();
            let is_saved = reply.save_within(u64::MAX, &mut bytes);
            if !is_saved || Reply::load(&bytes).as_ref() != Some(&reply) {
                return Err(format!(
                    "a retry cannot receive {reply:?}, because serde changes it; avoid skipped \
                     fields, and `untagged` variants that overlap"
                ));
            }
        }

        Ok(())
    }

    fn describe(&self, machine: &Typed<M>) -> String {
        format!("{:#?}", machine.machine())
    }
}

impl<M: StateMachine, A> Clone for Closures<'_, M, A> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<M: StateMachine, A> Debug for Closures<'_, M, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::any::type_name::<M>())
    }
}

/// A command, which reports show as the user's type.
#[derive(Clone)]
struct Encoded {
    bytes: Bytes,
    text: String,
}

impl Encoded {
    fn of<M: StateMachine<Command: Debug>>(command: &M::Command) -> Self {
        let bytes = Typed::<M>::encode(command, Release::CURRENT).unwrap_or_else(|reason| {
            panic!("{command:?} cannot be encoded and decoded ({reason}); change its type")
        });
        Self { bytes: bytes.into(), text: format!("{command:?}") }
    }
}

impl From<Encoded> for Bytes {
    fn from(command: Encoded) -> Self {
        command.bytes
    }
}

impl Debug for Encoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
