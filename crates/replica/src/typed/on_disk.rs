//! State machines that keep their state in a database, like dragonboat's `IOnDiskStateMachine`.

use std::fmt::{self, Display};
use std::io::{self, Read};
use std::ops::Deref;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Position, Snapshot, StateMachine};
use crate::state_machine::WriteSnapshot;

/// A state machine whose state is in a database, and survives a restart. Wrap it in [`OnDisk`].
///
/// The library applies each batch of commands in one transaction, and gives you a [`Record`] to
/// store in it. The records contain the applied index and the recent replies. After a restart, the
/// library reads them, and applies only the commands that the database lacks.
///
/// The database needs two properties:
/// - A crash never leaves a part of a transaction. It may undo the newest transactions.
/// - No crash undoes a transaction that precedes a call of [`Self::sync`].
///
/// The rules of [`StateMachine::apply`] hold here too, and only these methods may change the data.
/// To change the schema, add a command.
///
/// # The database and the data directory
///
/// Each start compares the records with the log. A database that is empty, an old copy or another
/// cluster's is rebuilt from the log or from a peer's snapshot. If all members have an old copy,
/// none serves, so restore a backup of the node instead of copies of the database.
///
/// The start fails, and leaves the database unchanged, if the database has records but the data
/// directory is empty, or if it has data but no records. Whenever an error advises an empty data
/// directory, and before a restore, move the database away too.
pub trait OnDiskStateMachine: Send + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The result of a command. It is stored to answer a retry.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// An open transaction. Use `()` if the connection itself keeps track of it.
    ///
    /// If your database's transaction borrows it or is not `Send`, use a map of the pending writes.
    /// `apply` then looks there first, and `commit` writes them all.
    type Transaction: Send;

    /// A failure of the local database, such as a full disk. It stops the member, unless it comes
    /// from [`Self::snapshot`] or [`Self::restore`]. A refusal of a command is a reply instead.
    type Error: Display;

    /// The highest version that this program supports. See [`StateMachine::VERSION`].
    const VERSION: u32 = 0;

    /// Begins a transaction for a batch of commands.
    fn begin(&mut self) -> Result<Self::Transaction, Self::Error>;

    /// Applies a committed command. It must see the earlier commands of its transaction.
    ///
    /// Members form different batches, so the effect must not depend on where a transaction ends.
    /// Implement either this method or [`Self::apply_at`].
    fn apply(
        &mut self,
        _transaction: &mut Self::Transaction,
        _command: Self::Command,
    ) -> Result<Self::Reply, Self::Error> {
        const { panic!("a state machine must implement `apply` or `apply_at`") }
    }

    /// Like [`Self::apply`], for a state machine that needs the command's place in the log.
    fn apply_at(
        &mut self,
        transaction: &mut Self::Transaction,
        _position: Position,
        command: Self::Command,
    ) -> Result<Self::Reply, Self::Error> {
        self.apply(transaction, command)
    }

    /// Stores `record`, deletes the obsolete records, and commits the transaction. It need not
    /// sync, because the log has the commands.
    fn commit(
        &mut self,
        transaction: Self::Transaction,
        record: Record<'_>,
    ) -> Result<(), Self::Error>;

    /// Returns the values of all stored records, in any order. A new database has none.
    fn records(&self) -> Result<Vec<Vec<u8>>, Self::Error>;

    /// Returns whether the database has any data that a new one lacks. Ignore the tables and rows
    /// that your program creates when it opens a database.
    ///
    /// A start calls this if there are no records, and fails if it returns true. No command has
    /// written such data, so the members would differ, and a peer's snapshot could overwrite it.
    /// The default is false, which disables this check.
    fn has_data(&self) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// Makes all committed transactions durable. The library then shortens the log.
    fn sync(&mut self) -> Result<(), Self::Error>;

    /// Captures the whole state for a peer or a backup, for example in a read transaction. Returns
    /// a function that writes it on another thread, while further commands are applied.
    ///
    /// The snapshot may include the records or omit them.
    ///
    /// An open snapshot must not block [`Self::commit`]. If readers block the writer, copy the file
    /// here instead. Both members keep the snapshot in their data directories for a while, so leave
    /// space for one more copy of the state.
    fn snapshot(&self) -> Result<WriteSnapshot, Self::Error>;

    /// Replaces the whole state with a snapshot, in one transaction or by renaming a file. It need
    /// not sync. Read `from` to its end before the change takes effect, because a read may fail.
    fn restore(&mut self, from: &mut dyn Read) -> Result<(), Self::Error>;

    /// Returns a cheap hash of the state. See [`StateMachine::digest`].
    fn digest(&self) -> u64 {
        0
    }

    /// Returns the version that introduced a command. See [`StateMachine::version_of`].
    fn version_of(_command: &Self::Command) -> u32 {
        0
    }
}

/// The library's data for one transaction. Keep the records in a table of their own.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Record<'a> {
    /// The key of the record. It is above the key of each stored record, and below 2^63.
    pub key: u64,
    /// The bytes that [`OnDiskStateMachine::records`] must return.
    pub value: &'a [u8],
    /// The lowest key that is still needed. Delete all records with a lower one.
    pub first_needed: u64,
}

/// The adapter that runs an [`OnDiskStateMachine`] wherever a [`StateMachine`] is expected.
///
/// It dereferences to your type, so a query uses that type directly.
pub struct OnDisk<M: OnDiskStateMachine> {
    machine: M,
    transaction: Option<M::Transaction>,
}

impl<M: OnDiskStateMachine> OnDisk<M> {
    /// Wraps a database that is new, or that this member has used before.
    pub const fn new(machine: M) -> Self {
        Self { machine, transaction: None }
    }

    /// Returns the open transaction, or begins one.
    fn take_transaction(&mut self) -> M::Transaction {
        self.transaction.take().unwrap_or_else(|| or_stop("begin", self.machine.begin()))
    }

    /// Applies a command in the open transaction.
    fn in_transaction(
        &mut self,
        apply: impl FnOnce(&mut M, &mut M::Transaction) -> Result<M::Reply, M::Error>,
    ) -> M::Reply {
        let mut transaction = self.take_transaction();
        let reply = or_stop("apply", apply(&mut self.machine, &mut transaction));
        self.transaction = Some(transaction);
        reply
    }
}

impl<M: OnDiskStateMachine> StateMachine for OnDisk<M> {
    type Command = M::Command;
    type Reply = M::Reply;
    const VERSION: u32 = M::VERSION;

    fn apply(&mut self, command: M::Command) -> M::Reply {
        self.in_transaction(|machine, transaction| machine.apply(transaction, command))
    }

    fn apply_at(&mut self, position: Position, command: M::Command) -> M::Reply {
        self.in_transaction(|machine, transaction| machine.apply_at(transaction, position, command))
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }

    fn version_of(command: &M::Command) -> u32 {
        M::version_of(command)
    }
}

impl<M: OnDiskStateMachine> Snapshot for OnDisk<M> {
    fn snapshot(&self) -> WriteSnapshot {
        match self.machine.snapshot().map_err(io_error) {
            Ok(write) => write,
            Err(error) => Box::new(|_| Err(error)),
        }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.machine.restore(from).map_err(io_error)
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }
}

/// The part of an [`OnDiskStateMachine`] that does not depend on its types.
#[doc(hidden)]
pub trait Database {
    /// Stores a record, and commits. Panics after a failure.
    fn commit(&mut self, record: Record<'_>);

    /// Returns the values of the stored records.
    fn records(&self) -> io::Result<Vec<Vec<u8>>>;

    /// Returns whether the database has any data that a new one lacks.
    fn has_data(&self) -> io::Result<bool>;

    /// Makes the commits durable. Panics after a failure.
    fn sync(&mut self);
}

impl<M: OnDiskStateMachine> Database for OnDisk<M> {
    fn commit(&mut self, record: Record<'_>) {
        let transaction = self.take_transaction();
        or_stop("commit", self.machine.commit(transaction, record));
    }

    fn records(&self) -> io::Result<Vec<Vec<u8>>> {
        self.machine.records().map_err(io_error)
    }

    fn has_data(&self) -> io::Result<bool> {
        self.machine.has_data().map_err(io_error)
    }

    fn sync(&mut self) {
        // Stop instead of retrying. A later sync might succeed although the failed one has lost its
        // writes.
        or_stop("sync", self.machine.sync());
    }
}

impl<M: OnDiskStateMachine> Deref for OnDisk<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

impl<M: OnDiskStateMachine + fmt::Debug> fmt::Debug for OnDisk<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.machine.fmt(f)
    }
}

/// Stops the member if its database has failed. A committed command cannot be skipped, and the node
/// reports the panic as the reason of its stop.
fn or_stop<T>(method: &str, result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|error| {
        panic!(
            "`{method}` of the state on disk has failed: {error}. Remove the cause, and start the \
             member again"
        )
    })
}

fn io_error(error: impl Display) -> io::Error {
    io::Error::other(error.to_string())
}
