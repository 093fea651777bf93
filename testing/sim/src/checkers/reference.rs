//! Compares the cluster's results with those of a single reference state machine.
//!
//! A state machine is deterministic, so the committed commands determine every reply and every
//! state. The reference applies them in batches of random sizes and requests every reply. It is
//! occasionally restored from its own snapshot, including its sessions. A difference means that a
//! client received a wrong reply, or that the state machine is not deterministic.

use std::cell::RefCell;
use std::io::{self, Read};

use quorate_raft::Index;
use quorate_replica::sessions::{Limits, SessionError, Sessions};
use quorate_replica::{Command, RawStateMachine, ReplyMode, Version, WriteSnapshot};

use crate::checkers::{Applied, Checker, Verdict, ensure, violated};
use crate::clients::Token;
use crate::schedule::Random;
use crate::workload::{Operation, Outcome, Reply, Request, Response, Workload};
use crate::world::{Tested, known_part, split_command};

/// The maximum number of commands in a batch.
const BATCH_MAX: u64 = 64;

/// The base interval between snapshots, in commands. [`SNAPSHOT_BYTES`] lengthens it for large
/// snapshots.
const SNAPSHOT_COMMANDS: u64 = 16;

/// The divisor that makes large snapshots rarer. After a snapshot of `size` bytes, the mean
/// interval is `SNAPSHOT_COMMANDS + size / SNAPSHOT_BYTES` commands.
const SNAPSHOT_BYTES: u64 = 2;

/// The maximum number of commands applied between creating a snapshot and writing it.
const LAG_MAX: u64 = 8;

/// The reference state machine and the history that it checks.
pub(crate) struct Reference<'a, W: Workload> {
    workload: &'a W,
    history: &'a mut [Operation<W>],
    /// The commands in log order, with their results at the members.
    steps: &'a [(u64, Applied)],
    /// The cluster versions in log order, each with its first index.
    versions: &'a [(u64, Version)],
    /// The position in `versions` of the version in effect.
    version: usize,
    limits: Limits,
    /// The answered queries, by descending index.
    queries: Vec<usize>,
    machine: Sessions<Standalone<W::Machine>>,
    /// The number of steps applied.
    at: usize,
    random: Random,
    responses: Vec<Result<Token, SessionError>>,
    snapshot: NextSnapshot,
}

/// The next snapshot.
enum NextSnapshot {
    /// The snapshot is due after this number of steps.
    Due(usize),
    /// The snapshot was created, and will be written after `until` steps.
    Taken { of: Captured, until: usize, write_out: WriteSnapshot },
}

/// The state of the reference when a snapshot was created.
#[derive(Clone, Copy)]
struct Captured {
    at: usize,
    version: usize,
    digest: u64,
}

impl<'a, W: Workload> Reference<'a, W> {
    pub(crate) fn new(
        workload: &'a W,
        history: &'a mut [Operation<W>],
        steps: &'a [(u64, Applied)],
        versions: &'a [(u64, Version)],
        limits: Limits,
        seed: u64,
    ) -> Self {
        let mut queries: Vec<usize> = (0..history.len())
            .filter(|number| match &history[*number].request {
                Request::Query(_) | Request::LocalQuery(_) => true,
                Request::Command(_) => false,
            })
            .filter(|number| history[*number].index.is_some())
            .collect();
        queries.sort_by_key(|number| std::cmp::Reverse(history[*number].index));

        let machine = Sessions::with_limits(Standalone::new(workload.machine()), limits);
        let mut random = Random::new(seed, 10);
        Self {
            workload,
            machine,
            history,
            steps,
            versions,
            version: 0,
            limits,
            queries,
            at: 0,
            snapshot: NextSnapshot::Due(next_snapshot(&mut random, 0, 0)),
            random,
            responses: Vec::new(),
        }
    }

    /// Applies all commands. Completes the history with the log index of each command and with the
    /// replies that clients did not receive.
    pub(crate) fn run(mut self) {
        loop {
            self.check_queries();
            self.maybe_snapshot();
            if self.at == self.steps.len() {
                return;
            }

            self.apply();
        }
    }

    /// Passes the versions up to `index` to the state machine.
    fn reach(&mut self, index: u64) {
        while let Some((_, version)) = self.next_version().filter(|(first, _)| *first <= index) {
            self.machine.set_version(version);
            self.version += 1;
        }
    }

    fn next_version(&self) -> Option<(u64, Version)> {
        self.versions.get(self.version + 1).copied()
    }

    /// Checks the queries that were answered from the current state.
    fn check_queries(&mut self) {
        let next = self.steps.get(self.at).map_or(u64::MAX, |(index, _)| *index);
        while let Some(number) =
            self.queries.pop_if(|number| self.history[*number].index < Some(next))
        {
            self.reach(self.history[number].index.unwrap_or_default());
            let operation = &self.history[number];
            let (Request::Query(query) | Request::LocalQuery(query)) = &operation.request else {
                continue;
            };

            let expected = self.workload.query(&self.machine.machine().machine, query);
            if let Outcome::Returned { response: Response::Answer(answer), .. } = &operation.outcome
            {
                ensure!(
                    *answer == expected,
                    Linearizability,
                    "operation {number}, {query:?}, was answered {answer:?} from the state at {}; \
                     the reference state machine answers {expected:?}",
                    operation.index.unwrap_or_default()
                );
            }
        }
    }

    /// Applies the next batch, which stops at the next query, snapshot or version.
    fn apply(&mut self) {
        self.reach(self.steps[self.at].0);

        let size = usize::try_from(self.random.magnitude(1, BATCH_MAX)).expect("small");
        let stop = match self.snapshot {
            NextSnapshot::Due(at) | NextSnapshot::Taken { until: at, .. } => at,
        };
        let end = self.steps.len().min(self.at + size).min(stop.max(self.at + 1));

        let query_index = self.queries.last().and_then(|number| self.history[*number].index);
        let steps = &self.steps[self.at..end];
        let last = query_index.into_iter().chain(self.next_version().map(|(at, _)| at)).min();
        let count = steps.partition_point(|(index, _)| last.is_none_or(|at| *index <= at));
        let steps = &steps[..count.max(1)];

        let commands: Vec<Command> = steps.iter().map(command).collect();
        self.responses.clear();
        self.machine.apply(&commands, &mut self.responses);
        ensure!(
            self.responses.len() == commands.len(),
            AtMostOnce,
            "the reference state machine returned {} replies to {} commands that each need one",
            self.responses.len(),
            commands.len()
        );

        self.at += steps.len();
        for ((index, applied), response) in steps.iter().zip(&self.responses) {
            let used = applied.version;
            let (_, version) = self.versions[self.version];
            ensure!(
                used == version,
                Version,
                "the members applied the command at {index} with version {used}, but the log has \
                 {version}"
            );
            compare_verdict(*index, applied, response);
        }

        for effect in self.machine.machine().effects.take() {
            self.compare(effect);
        }

        let (index, applied) = &steps[steps.len() - 1];
        let digest = self.machine.full_digest();
        ensure!(
            digest == applied.digest,
            StateMachineSafety,
            "at {index} the members reached digest {:016x}; the reference state machine applied \
             the last {} commands in one batch and reached {digest:016x}",
            applied.digest,
            steps.len()
        );
    }

    /// Compares a reply of the reference with the reply in the history.
    fn compare(&mut self, effect: Effect<Reply<W>>) {
        let Effect { index, operation, reply } = effect;
        let number = usize::try_from(operation).expect("operations are few");
        match self.history.get_mut(number) {
            Some(here) if matches!(here.request, Request::Command(_)) => {
                compare(number, here, index, reply);
            }
            Some(_) | None => violated(
                Checker::AtMostOnce,
                format!("operation {number} was applied at {index}, but is not a client's command"),
            ),
        }
    }

    /// Creates or restores a snapshot, if one is due.
    fn maybe_snapshot(&mut self) {
        if let NextSnapshot::Due(at) = self.snapshot
            && at == self.at
        {
            let lag = usize::try_from(self.random.below(LAG_MAX + 1)).expect("small");
            let until = self.steps.len().min(at + lag);
            let of = Captured { at, version: self.version, digest: self.machine.full_digest() };
            self.snapshot = NextSnapshot::Taken { of, until, write_out: self.machine.snapshot() };
        }

        let never = NextSnapshot::Due(usize::MAX);
        self.snapshot = match std::mem::replace(&mut self.snapshot, never) {
            NextSnapshot::Taken { of, until, write_out } if until == self.at => {
                NextSnapshot::Due(self.restore_from(of, until, write_out))
            }
            waiting @ (NextSnapshot::Due(_) | NextSnapshot::Taken { .. }) => waiting,
        };
    }

    /// Writes a snapshot and restores it. The target is either the current state machine or a new
    /// one. Returns the step at which the next snapshot is due.
    fn restore_from(&mut self, of: Captured, until: usize, write_out: WriteSnapshot) -> usize {
        let Captured { at, version, digest: known } = of;

        let mut bytes = Vec::new();
        if let Err(error) = write_out(&mut bytes) {
            violated(
                Checker::StateMachineSafety,
                format!("cannot write a snapshot to memory: {error}"),
            );
        }

        if self.random.below(2) == 0 {
            let machine = Standalone::new(self.workload.machine());
            self.machine = Sessions::with_limits(machine, self.limits);
        }
        if self.random.below(4) == 0 {
            self.fail_to_restore(&bytes);
        }

        let mut from = TruncatedReader { bytes: &bytes, breaks: false };
        if let Err(error) = self.machine.restore(&mut from) {
            violated(
                Checker::StateMachineSafety,
                format!("cannot restore a snapshot of {} bytes: {error}", bytes.len()),
            );
        }
        ensure!(
            from.bytes.is_empty(),
            StateMachineSafety,
            "a snapshot was restored without the last {} of its {} bytes",
            from.bytes.len(),
            bytes.len()
        );

        self.machine.set_version(self.versions[version].1);
        let digest = self.machine.full_digest();
        ensure!(
            digest == known,
            StateMachineSafety,
            "a snapshot of the state with digest {known:016x}, written {} commands later and \
             restored, has digest {digest:016x}",
            until - at
        );

        self.at = at;
        self.version = version;
        let bytes = u64::try_from(bytes.len()).expect("lengths fit");
        next_snapshot(&mut self.random, until, bytes)
    }

    /// Checks that a restore changes nothing if reading the snapshot fails.
    fn fail_to_restore(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }

        let before = self.machine.full_digest();
        // Prefer failures near the end, where the workload's state is stored. The session table
        // comes first and often fills most of the snapshot.
        let length = u64::try_from(bytes.len()).expect("lengths fit");
        let from_end = if self.random.below(2) == 0 {
            self.random.magnitude(1, length)
        } else {
            self.random.between(1, length)
        };
        let end = bytes.len() - usize::try_from(from_end).expect("it is a length");

        let result =
            self.machine.restore(&mut TruncatedReader { bytes: &bytes[..end], breaks: true });
        let after = self.machine.full_digest();
        ensure!(
            result.is_err() && after == before,
            StateMachineSafety,
            "reading a snapshot failed after {end} of {} bytes: restore must fail and change \
             nothing, but it returned {result:?} and the digest went from {before:016x} to \
             {after:016x}",
            bytes.len()
        );
    }
}

/// Returns the step of the next snapshot.
fn next_snapshot(random: &mut Random, done: usize, bytes: u64) -> usize {
    let mean = SNAPSHOT_COMMANDS + bytes / SNAPSHOT_BYTES;
    done + usize::try_from(random.between(1, 2 * mean)).expect("small")
}

/// Returns a step's command as it was proposed.
fn command((index, applied): &(u64, Applied)) -> Command {
    Command {
        index: Index::new(*index),
        term: applied.term,
        incarnation: 1,
        body: applied.body.clone(),
        reply_mode: ReplyMode::Reply,
    }
}

/// Checks the reference's response against the result that the session model expects. Neither
/// batching nor requesting a reply may change that result.
fn compare_verdict(index: u64, applied: &Applied, response: &Result<Token, SessionError>) {
    let expected = match applied.verdict {
        Verdict::Applied | Verdict::Repeated => Ok(Token { operation: applied.operation }),
        Verdict::Rejected(error) => Err(error),
    };
    ensure!(
        *response == expected,
        AtMostOnce,
        "the reference state machine returned {response:?} for operation {} at {index}; the \
         session model expects {:?}",
        applied.operation,
        applied.verdict
    );
}

/// Compares an operation's recorded reply with the expected `reply`.
fn compare<W: Workload>(number: usize, here: &mut Operation<W>, index: u64, reply: Reply<W>) {
    let response = match &here.outcome {
        Outcome::Returned { response: Response::Reply(response), .. } => Some(response),
        Outcome::Unknown { reply } => reply.as_ref(),
        Outcome::Returned { response: Response::Answer(_), .. } | Outcome::Rejected => None,
    };

    // After restoring a snapshot, the reference applies some commands again. Each must take effect
    // at the same index as before.
    ensure!(
        here.index.is_none_or(|before| before == index),
        AtMostOnce,
        "the reference state machine applied operation {number} at {index}; it had applied it at \
         {:?}",
        here.index
    );
    ensure!(
        response.is_none_or(|response| *response == reply),
        Linearizability,
        "operation {number}, {:?}, applied at {index}, was answered {response:?}; the reference \
         state machine answers {reply:?}",
        here.request
    );

    here.index = Some(index);
    match &mut here.outcome {
        Outcome::Unknown { reply: unknown } => *unknown = Some(reply),
        Outcome::Returned { .. } => {}
        Outcome::Rejected => violated(
            Checker::AtMostOnce,
            format!("operation {number} was rejected, but applied at {index}"),
        ),
    }
}

/// The workload's state machine, without a cluster.
struct Standalone<M: Tested> {
    machine: M,
    /// The effects that have not been compared yet.
    effects: RefCell<Vec<Effect<M::Reply>>>,
    /// A reusable buffer.
    replies: Vec<M::Reply>,
}

/// A command that reached the state machine.
struct Effect<R> {
    index: u64,
    operation: u64,
    reply: R,
}

impl<M: Tested> Standalone<M> {
    fn new(machine: M) -> Self {
        Self { machine, effects: RefCell::default(), replies: Vec::new() }
    }
}

impl<M: Tested> RawStateMachine for Standalone<M> {
    type Reply = Token;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Token>) {
        let whole = commands.iter().map(|command| split_command(&command.body));
        let (bodies, operations): (Vec<_>, Vec<_>) = whole.unzip();
        let given = |(command, body): (&Command, _)| Command { body, ..command.clone() };
        let given: Vec<Command> = commands.iter().zip(bodies).map(given).collect();

        self.machine.apply(&given, &mut self.replies);
        self.machine.commit(Index::ZERO);
        ensure!(
            self.replies.len() == commands.len(),
            AtMostOnce,
            "the reference state machine returned {} replies to {} commands that each need one",
            self.replies.len(),
            commands.len()
        );

        let effects = self.effects.get_mut();
        let numbers = commands.iter().map(|command| command.index.value()).zip(operations);
        for ((index, operation), reply) in numbers.zip(self.replies.drain(..)) {
            effects.push(Effect { index, operation, reply });
            replies.push(Token { operation });
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.machine.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.machine.restore(from)
    }

    fn set_version(&mut self, version: Version) {
        self.machine.set_version(known_part(version, &self.machine));
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }
}

/// A reader of a possibly truncated snapshot.
struct TruncatedReader<'a> {
    bytes: &'a [u8],
    /// If true, reading past the end returns an error.
    breaks: bool,
}

impl Read for TruncatedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.is_empty() && self.breaks && !buffer.is_empty() {
            return Err(io::Error::other("simulated snapshot read error"));
        }
        self.bytes.read(buffer)
    }
}
