//! The wrapper in which a simulated member runs the state machine under test.
//!
//! A command in the log consists of an optional session header, the workload's command, and an
//! 8-byte operation number. The number makes each operation unique, so a duplicate is always
//! detected. The session layer is the production code. The inner state machine receives only the
//! workload's command.
//!
//! The wrapper also stands for the program's support of versions. Its digest and its snapshots
//! depend on the cluster version, and a restore forgets that version.

use std::cell::RefCell;
use std::fmt::Debug;
use std::io::{self, Read};
use std::rc::Rc;

use bytes::Bytes;
use quorate_raft::Index;
use quorate_replica::sessions::{Limits, RequestHeader, SessionError, Sessions, plain};
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, LocalCopies, OnDiskStatus, RawStateMachine, Release,
    ReplyMode, ResourceStatus, ValueFile, ValueStore, Version, WriteSnapshot,
};

use crate::checkers::{AppliedLog, ApplyReport, ensure};
use crate::clients::Token;

/// The size of an encoded operation number.
const NUMBER_BYTES: usize = 8;

/// A state machine whose replies can be compared.
pub(crate) trait Tested: RawStateMachine<Reply: Clone + Debug + PartialEq> {}

impl<M: RawStateMachine<Reply: Clone + Debug + PartialEq>> Tested for M {}

/// The state machine of one incarnation of a member.
#[derive(Debug)]
pub(crate) struct Machine<M: Tested> {
    member: usize,
    sessions: Sessions<Inner<M>>,
    applied_log: Rc<RefCell<AppliedLog<M::Reply>>>,
    /// The index of the first command applied since the start or the last restore.
    first: Option<u64>,
    /// True if snapshots begin with their cluster version.
    has_stamps: bool,
    /// True if a state on disk survives a restart. A user's state on disk is new at each start, so
    /// it runs like one in memory.
    pub(crate) keeps_database: bool,
    /// A reusable buffer for the response to one command.
    responses: Vec<Result<Token, SessionError>>,
}

/// A member's response to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandResponse {
    /// The operation that the reply belongs to, or the session error.
    pub(crate) result: Result<u64, SessionError>,
    pub(crate) source: ReplySource,
}

/// The source of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplySource {
    /// The command was applied or rejected just now.
    New,
    /// The command was a retry, and its reply was cached.
    Repeated,
    /// The command was a retry, and its cached reply came from a snapshot.
    FromSnapshot,
}

impl<M: Tested> Machine<M> {
    pub(crate) fn new(
        member: usize,
        machine: M,
        limits: Limits,
        applied_log: Rc<RefCell<AppliedLog<M::Reply>>>,
        supported: Version,
        has_stamps: bool,
    ) -> Self {
        let inner = Inner {
            member,
            machine,
            applied_log: Rc::clone(&applied_log),
            supported,
            version: Version::FIRST,
            effects: 0,
            replies: Vec::new(),
        };
        let sessions = Sessions::with_limits(inner, limits);
        Self {
            member,
            sessions,
            applied_log,
            first: None,
            has_stamps,
            keeps_database: false,
            responses: Vec::new(),
        }
    }

    /// Returns the workload's state machine.
    pub(crate) fn inner(&self) -> &M {
        &self.sessions.machine().machine
    }

    /// Returns the last version that the state machine has received since its start or restore.
    pub(crate) fn cluster_version(&self) -> Version {
        self.sessions.machine().version
    }

    /// Returns the digest of the sessions and the workload's state, without the version. Returns
    /// `None` if a state on disk includes commands after `applied`.
    pub(crate) fn state_digest(&self, applied: Index) -> Option<u64> {
        let is_ahead = self.on_disk().is_some_and(|state| applied < state.last_index);
        (!is_ahead).then(|| self.sessions.full_digest())
    }

    fn stamped(&self, write: WriteSnapshot) -> WriteSnapshot {
        if !self.has_stamps {
            return write;
        }

        let stamp = self.cluster_version().to_number().to_le_bytes();
        Box::new(move |out| out.write_all(&stamp).and_then(|()| write(out)))
    }

    fn source(&self, operation: u64, took_effect: bool) -> ReplySource {
        if took_effect {
            return ReplySource::New;
        }

        let number = usize::try_from(operation).expect("operations are few");
        if self.applied_log.borrow().index_of(number) < self.first {
            ReplySource::FromSnapshot
        } else {
            ReplySource::Repeated
        }
    }
}

/// Limits a cluster version to the versions that really exist for `machine`. Simulated programs
/// support higher ones.
pub(crate) fn known_part(version: Version, machine: &impl RawStateMachine) -> Version {
    let release = version.release.min(Release::CURRENT);
    Version { release, machine: version.machine.min(machine.version()) }
}

/// Encodes an operation for the log.
pub(crate) fn encode_command(head: Option<&RequestHeader>, operation: u64, body: &Bytes) -> Bytes {
    let command = numbered(operation, body);
    match head {
        Some(head) => head.encode(&command),
        None => plain(command.into()),
    }
}

/// Returns the body of an operation, followed by its number.
pub(crate) fn numbered(operation: u64, body: &[u8]) -> Vec<u8> {
    [body, &operation.to_le_bytes()].concat()
}

/// Splits a command into its body and its operation number.
pub(crate) fn split_command(bytes: &Bytes) -> (Bytes, u64) {
    let end = bytes.len().saturating_sub(NUMBER_BYTES);
    let number = bytes.last_chunk().copied();
    (bytes.slice(..end), u64::from_le_bytes(number.unwrap_or_default()))
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl<M: Tested> RawStateMachine for Machine<M> {
    type Reply = CommandResponse;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<CommandResponse>) {
        for command in commands {
            let (_, operation) = split_command(&command.body);
            let effects = self.sessions.machine().effects;
            self.sessions.apply(std::slice::from_ref(command), &mut self.responses);
            if self.failure().is_some() {
                return self.responses.clear();
            }
            let took_effect = effects < self.sessions.machine().effects;

            let is_wanted = command.reply_mode == ReplyMode::Reply;
            ensure!(
                self.responses.len() == usize::from(is_wanted),
                AtMostOnce,
                "the state machine of member {} returned {} replies to operation {operation}, \
                 expected {}",
                self.member,
                self.responses.len(),
                usize::from(is_wanted)
            );

            let response =
                self.responses.pop().map(|response| response.map(|token| token.operation));
            self.applied_log.borrow_mut().on_applied(&ApplyReport {
                member: self.member,
                command,
                operation,
                took_effect,
                response,
                version: self.cluster_version(),
                digest: self.state_digest(command.index),
            });

            self.first.get_or_insert(command.index.value());
            if let Some(result) = response {
                let source = match result {
                    Ok(operation) => self.source(operation, took_effect),
                    Err(_) => ReplySource::New,
                };
                replies.push(CommandResponse { result, source });
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.stamped(self.sessions.snapshot())
    }

    fn version(&self) -> u32 {
        self.sessions.version()
    }

    fn set_version(&mut self, version: Version) {
        self.sessions.set_version(version);
    }

    fn open(&mut self) -> io::Result<()> {
        if self.keeps_database { self.sessions.open() } else { Ok(()) }
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.sessions.on_disk()
    }

    fn commit(&mut self, first_checkpoint: Index) {
        self.sessions.commit(first_checkpoint);
    }

    /// Returns true for most commands, so that the simulation covers both kinds of jobs.
    fn is_short(&self, command: &Bytes) -> bool {
        !split_command(command).1.is_multiple_of(3)
    }

    fn maintain(&mut self) -> bool {
        self.sessions.maintain()
    }

    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        let Checkpoint { head, chains, values } = self.sessions.checkpoint(stored);
        Checkpoint { head: self.stamped(head), chains, values }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        let mut stamp = Version::FIRST.to_number().to_le_bytes();
        if self.has_stamps {
            from.read_exact(&mut stamp)?;
        }

        self.sessions.restore_checkpoint(chains, values, from)?;
        let version = Version::from_number(u64::from_le_bytes(stamp));
        self.sessions.machine().check_supported(version, "a snapshot");

        self.first = None;
        Ok(())
    }

    fn fork_command(&self) -> Option<Bytes> {
        self.sessions.fork_command()
    }

    fn resource_status(&self) -> ResourceStatus {
        self.sessions.resource_status()
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        self.sessions.values()
    }

    fn failure(&self) -> Option<Failure> {
        self.sessions.failure()
    }

    fn discard(&mut self) -> bool {
        self.sessions.discard()
    }

    fn digest(&self) -> u64 {
        // A state on disk has no digest while it is ahead of its log.
        if self.keeps_database && self.sessions.digest() == 0 {
            return 0;
        }

        // An odd factor keeps the digests distinct.
        let distance = self.cluster_version().to_number() ^ Version::FIRST.to_number();
        self.sessions.full_digest().wrapping_mul(distance << 1 | 1)
    }
}

/// The state machine inside the session layer.
#[derive(Debug)]
struct Inner<M: Tested> {
    member: usize,
    machine: M,
    applied_log: Rc<RefCell<AppliedLog<M::Reply>>>,
    /// The highest version that the member's program supports.
    supported: Version,
    /// The cluster version.
    version: Version,
    /// The number of commands that reached `machine`.
    effects: u64,
    /// A reusable buffer for the replies to one command.
    replies: Vec<M::Reply>,
}

impl<M: Tested> Inner<M> {
    fn check_supported(&self, version: Version, what: &str) {
        ensure!(
            self.supported.covers(version),
            Version,
            "member {} supports version {}, but has applied {what} of version {version}",
            self.member,
            self.supported
        );
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl<M: Tested> RawStateMachine for Inner<M> {
    type Reply = Token;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Token>) {
        for command in commands {
            let (body, operation) = split_command(&command.body);
            let index = command.index;
            let reply_mode = command.reply_mode;
            self.machine.apply(&[Command { body, ..*command }], &mut self.replies);
            if self.failure().is_some() {
                return;
            }
            self.effects += 1;

            let wanted = usize::from(reply_mode == ReplyMode::Reply);
            ensure!(
                self.replies.len() == wanted,
                AtMostOnce,
                "the state machine of member {} returned {} replies to operation {operation}, \
                 expected {wanted}",
                self.member,
                self.replies.len()
            );

            let reply = self.replies.pop();
            let mut applied_log = self.applied_log.borrow_mut();
            applied_log.on_effect(self.member, index.value(), operation, reply.as_ref());
            replies.extend(reply.map(|_| Token { operation }));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.machine.snapshot()
    }

    fn version(&self) -> u32 {
        self.supported.machine
    }

    fn set_version(&mut self, version: Version) {
        self.check_supported(version, "an entry");
        let before = std::mem::replace(&mut self.version, version);
        ensure!(
            version.covers(before),
            Version,
            "the version of member {} fell from {before} to {version}",
            self.member
        );

        self.machine.set_version(known_part(version, &self.machine));
    }

    fn open(&mut self) -> io::Result<()> {
        self.machine.open()
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.machine.on_disk()
    }

    fn commit(&mut self, first_checkpoint: Index) {
        self.machine.commit(first_checkpoint);
    }

    fn maintain(&mut self) -> bool {
        self.machine.maintain()
    }

    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        self.machine.checkpoint(stored)
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        self.machine.restore_checkpoint(chains, values, from)?;
        self.version = Version::FIRST;
        Ok(())
    }

    /// Drops the workload's command, because the checkers know only the operations of clients.
    fn fork_command(&self) -> Option<Bytes> {
        None
    }

    fn is_short(&self, command: &Bytes) -> bool {
        self.machine.is_short(&split_command(command).0)
    }

    fn resource_status(&self) -> ResourceStatus {
        self.machine.resource_status()
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        let has_values = self.machine.values().is_some();
        if has_values { Some(self) } else { None }
    }

    fn failure(&self) -> Option<Failure> {
        self.machine.failure()
    }

    fn discard(&mut self) -> bool {
        self.machine.discard()
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }
}

impl<M: Tested> ValueStore for Inner<M> {
    fn adopt(&mut self, files: Vec<ValueFile>, spares: Vec<ValueFile>) {
        let Some(values) = self.machine.values() else { return };
        values.adopt(files, spares);
    }

    fn set_sole_member(&mut self, is_sole_member: bool) {
        let Some(values) = self.machine.values() else { return };
        values.set_sole_member(is_sole_member);
    }

    fn search_copies(&mut self, copies: LocalCopies<'_>) {
        let Some(values) = self.machine.values() else { return };
        let commands = &mut copies.commands.map(|command| split_command(&command).0);
        values.search_copies(LocalCopies { files: copies.files, commands });
    }

    fn load_values(&mut self, command: &Bytes) -> io::Result<()> {
        let Some(values) = self.machine.values() else { return Ok(()) };
        values.load_values(&split_command(command).0)
    }
}
