//! The records with which a state on disk finds its position in the log after a restart.
//!
//! The sessions are in the checkpoint, but the database may have applied later commands. A start
//! therefore *replays* the log from the checkpoint. The database skips the commands that it already
//! has, and the sessions receive their recorded replies.
//!
//! Each record names the last command before and after its transaction, so the records form a
//! chain. Each checkpoint names the last command before it. A database *includes* a checkpoint if
//! that command is in its chain.
//!
//! **Invariants**
//! - The database is synced before a checkpoint refers to it.
//! - It keeps the records after the oldest retained checkpoint, and always the newest record.
//! - During a restore, it includes no checkpoint. After a crash, the restore is then repeated.

use std::collections::VecDeque;
use std::io::{self, Read};

use quorate_raft::{Index, Term};

use super::on_disk::{Database, Record};
use crate::state_machine::{Command, OnDiskStatus};

/// The first byte of a record.
const RECORD_VERSION: u8 = 1;

/// The first byte of a checkpoint's head, if the data stays in the database or follows the head.
const LOCAL: u8 = b'L';
const COMPLETE: u8 = b'C';

/// The identity of a command. The proposer's incarnation is random, so it differs between logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    index: u64,
    term: u64,
    incarnation: u64,
}

impl Position {
    /// The position before the first command.
    const START: Self = Self { index: 0, term: 0, incarnation: 0 };

    /// The position during a restore, which no checkpoint has.
    const UNKNOWN: Self = Self { incarnation: u64::MAX, ..Self::START };

    fn of(command: &Command) -> Self {
        let Command { index, term, incarnation, .. } = *command;
        Self { index: index.value(), term: term.value(), incarnation }
    }

    fn encode(self, out: &mut Vec<u8>) {
        let numbers = [self.index, self.term, self.incarnation];
        out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn read(from: &mut dyn Read) -> io::Result<Self> {
        Ok(Self { index: read_u64(from)?, term: read_u64(from)?, incarnation: read_u64(from)? })
    }
}

/// The start of a checkpoint or a backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    position: Position,
    /// True if the data of the whole state follows.
    pub(super) is_complete: bool,
}

impl Head {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = vec![if self.is_complete { COMPLETE } else { LOCAL }];
        self.position.encode(&mut out);
        out
    }

    pub(super) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let is_complete = match read_array(from)? {
            [COMPLETE] => true,
            [LOCAL] => false,
            [_] => return Err(invalid("the snapshot is not that of a state on disk")),
        };
        Ok(Self { position: Position::read(from)?, is_complete })
    }
}

/// A decoded record.
#[derive(Debug)]
struct Transaction {
    key: u64,
    /// The last command before the transaction.
    previous: Position,
    /// Its own last command.
    last: Position,
    /// The encoded replies by the index of their command, in ascending order.
    replies: VecDeque<(u64, Vec<u8>)>,
}

impl Transaction {
    fn decode(mut bytes: &[u8]) -> io::Result<Self> {
        let from = &mut bytes;
        if read_array(from)? != [RECORD_VERSION] {
            return Err(invalid("a record has an unknown format"));
        }

        let key = read_u64(from)?;
        let previous = Position::read(from)?;
        let last = Position::read(from)?;

        let mut replies = VecDeque::new();
        while !from.is_empty() {
            let index = read_u64(from)?;
            let length = usize::try_from(read_u64(from)?).unwrap_or(usize::MAX);
            let reply = from.split_off(..length).ok_or_else(|| invalid("a record is truncated"))?;
            replies.push_back((index, reply.to_vec()));
        }
        Ok(Self { key, previous, last, replies })
    }
}

/// The key of a stored record, with the index of its last command.
#[derive(Clone, Copy, Debug)]
struct StoredRecord {
    key: u64,
    last_index: u64,
}

/// The library's knowledge of one database.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// The last command of the last committed transaction.
    committed: Position,
    /// The last command of the open transaction, if there is one.
    uncommitted: Option<Position>,
    /// The replies of the open transaction, as a record has them.
    replies: Vec<u8>,
    /// The records that are still needed, oldest first.
    stored: VecDeque<StoredRecord>,
    next_key: u64,
    /// The transactions whose commands the replay has yet to pass, oldest first.
    replay: VecDeque<Transaction>,
    /// True once a start has read the records. A test may use a database without such a start.
    is_open: bool,
    /// True if the replay begins at the restored checkpoint, or else at the start of the log.
    is_usable: bool,
    /// True if the start has found data, but no record.
    had_other_data: bool,
}

impl Journal {
    /// Reads the records of a database.
    pub(super) fn open(database: &dyn Database) -> io::Result<Self> {
        let mut replay = read_records(database)?;
        let next_key = replay.back().map_or(0, |newest| newest.key + 1);
        let had_other_data = replay.is_empty() && database.has_data()?;

        // Keep only the newest records that form a chain without a gap. Older ones remain if the
        // application has missed a deletion, and no replay can use them.
        let is_gap = |at: &usize| replay[at - 1].last != replay[*at].previous;
        let chain_start = (1..replay.len()).rfind(is_gap).unwrap_or(0);
        replay.drain(..chain_start);

        let stored = replay
            .iter()
            .map(|record| StoredRecord { key: record.key, last_index: record.last.index });
        let stored = stored.collect();
        let first = replay.front().map_or(Position::START, |oldest| oldest.previous);
        let committed = replay.back().map_or(Position::START, |newest| newest.last);

        // Do not replay the record of a restore, which has no commands.
        replay.retain(|transaction| transaction.previous != transaction.last);
        Ok(Self {
            committed,
            stored,
            next_key,
            is_open: true,
            is_usable: first == Position::START,
            had_other_data,
            replay,
            ..Self::default()
        })
    }

    /// Returns the status, unless the journal was never opened.
    pub(super) fn status(&self) -> Option<OnDiskStatus> {
        self.is_open.then_some(OnDiskStatus {
            last_index: Index::new(self.committed.index),
            last_term: Term::new(self.committed.term),
            last_incarnation: self.committed.incarnation,
            is_usable: self.is_usable,
            has_other_data: self.had_other_data && self.stored.is_empty(),
        })
    }

    /// Returns whether the database already has the next command.
    pub(super) fn is_replaying(&self) -> bool {
        !self.replay.is_empty()
    }

    /// Skips a command that the database already has. Returns its reply, if that was recorded.
    ///
    /// # Panics
    /// Panics if the database has applied other commands than those of the log.
    pub(super) fn replay(&mut self, command: &Command) -> Option<Vec<u8>> {
        let position = Position::of(command);
        let transaction = self.replay.front_mut().expect("the journal is replaying");
        let last = transaction.last;
        assert!(
            position.index < last.index || position == last,
            "the state on disk has applied another command at index {} than the log has, so the \
             two do not belong together. If other members serve, move the state away, and start \
             this member with an empty one",
            last.index
        );

        let reply = transaction.replies.pop_front_if(|(index, _)| *index == position.index);
        if position == last {
            self.replay.pop_front();
        }
        reply.map(|(_, bytes)| bytes)
    }

    /// Records a command of the open transaction. `reply` is absent if no retry can need it.
    pub(super) fn on_applied(&mut self, command: &Command, reply: Option<&[u8]>) {
        self.uncommitted = Some(Position::of(command));

        if let Some(reply) = reply {
            self.replies.extend_from_slice(&command.index.value().to_le_bytes());
            self.replies.extend_from_slice(&(reply.len() as u64).to_le_bytes());
            self.replies.extend_from_slice(reply);
        }
    }

    /// Commits the open transaction, if there is one. Deletes the records up to `first_checkpoint`,
    /// because no replay begins before that index.
    pub(super) fn commit(&mut self, database: &mut dyn Database, first_checkpoint: Index) {
        let Some(last) = self.uncommitted.take() else { return };

        let obsolete =
            self.stored.partition_point(|old| old.last_index <= first_checkpoint.value());
        self.stored.drain(..obsolete);
        self.write_record(database, last);
    }

    /// Returns the head of a checkpoint or a backup of the current state.
    pub(super) fn head(&self, is_complete: bool) -> Head {
        assert!(self.uncommitted.is_none(), "a state is captured between transactions");
        assert!(!self.is_replaying(), "a state that is ahead of the log is never captured");
        Head { position: self.committed, is_complete }
    }

    /// Lets the replay begin after a checkpoint, if the database includes it. Returns false and
    /// changes nothing if it does not.
    pub(super) fn resume_after(&mut self, head: Head) -> bool {
        if !self.is_open {
            return false;
        }

        let next = self.replay.iter().position(|transaction| transaction.previous == head.position);
        let passed = match next {
            Some(next) => next,
            None if self.committed == head.position => self.replay.len(),
            None => return false,
        };

        self.replay.drain(..passed);
        self.is_usable = true;
        true
    }

    /// Returns the error for a local checkpoint that the database does not include.
    pub(super) fn mismatch(&self, head: Head) -> io::Error {
        let needed = head.position.index;
        let found = self.committed.index;
        invalid(format!(
            "the checkpoint needs the state on disk with the command at index {needed}, but that \
             state does not include it, and ends at index {found}"
        ))
    }

    /// Forgets the position, so that only the restore of a complete checkpoint makes the database
    /// usable again. Its files stay unchanged until then.
    pub(super) fn discard(&mut self) {
        self.replay.clear();
        self.committed = Position::UNKNOWN;
        self.is_usable = false;
    }

    /// Marks the database as unusable before a restore. Otherwise a crash could leave the new data
    /// with the old records.
    pub(super) fn begin_restore(&mut self, database: &mut dyn Database) {
        self.is_usable = false;
        self.reset(database, Position::UNKNOWN);
    }

    /// Records that the database now has the state of a complete checkpoint.
    pub(super) fn finish_restore(
        &mut self,
        database: &mut dyn Database,
        head: Head,
    ) -> io::Result<()> {
        // Continue above the highest stored key. The snapshot may have included its sender's
        // records, and the next record deletes only those with lower keys.
        let newest = read_records(database)?.pop_back();
        self.next_key = self.next_key.max(newest.map_or(0, |newest| newest.key + 1));

        self.reset(database, head.position);
        self.is_usable = true;
        Ok(())
    }

    /// Durably replaces all records with one, whose chain consists only of `position`.
    fn reset(&mut self, database: &mut dyn Database, position: Position) {
        self.replay.clear();
        self.stored.clear();
        self.committed = position;

        self.write_record(database, position);
        database.sync();
    }

    /// Commits a transaction that ends with the command `last`.
    fn write_record(&mut self, database: &mut dyn Database, last: Position) {
        let key = self.next_key;
        self.next_key += 1;
        self.stored.push_back(StoredRecord { key, last_index: last.index });

        let mut value = vec![RECORD_VERSION];
        value.extend_from_slice(&key.to_le_bytes());
        self.committed.encode(&mut value);
        last.encode(&mut value);
        value.append(&mut self.replies);

        database.commit(Record { key, value: &value, first_needed: self.stored[0].key });
        self.committed = last;
    }
}

/// Returns the records of a database, oldest first.
fn read_records(database: &dyn Database) -> io::Result<VecDeque<Transaction>> {
    let mut transactions = Vec::new();
    for value in database.records()? {
        transactions.push(Transaction::decode(&value)?);
    }

    transactions.sort_unstable_by_key(|transaction| transaction.key);
    Ok(transactions.into())
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_u64(from: &mut dyn Read) -> io::Result<u64> {
    read_array(from).map(u64::from_le_bytes)
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::state_machine::ReplyMode;

    /// A database that has only records, and never deletes one.
    #[derive(Default)]
    struct Records(Vec<Vec<u8>>);

    impl Database for Records {
        fn commit(&mut self, record: Record<'_>) {
            self.0.push(record.value.to_vec());
        }

        fn records(&self) -> io::Result<Vec<Vec<u8>>> {
            Ok(self.0.clone())
        }

        fn has_data(&self) -> io::Result<bool> {
            Ok(false)
        }

        fn sync(&mut self) {}
    }

    #[test]
    fn a_reopened_database_reports_its_last_committed_command() {
        let last = OnDiskStatus {
            last_index: Index::new(5),
            last_term: Term::new(2),
            last_incarnation: 9,
            is_usable: true,
            has_other_data: false,
        };
        let mut database = Records::default();
        let mut journal = Journal::open(&database).unwrap();
        for index in [Index::new(4), last.last_index] {
            let command = Command {
                index,
                term: last.last_term,
                incarnation: last.last_incarnation,
                body: Bytes::new(),
                reply_mode: ReplyMode::NoReply,
            };
            journal.on_applied(&command, None);
            journal.commit(&mut database, Index::ZERO);
        }

        let reopened = Journal::open(&database).unwrap();

        assert_eq!(reopened.status(), Some(last));
    }

    /// A database that no member has written to.
    struct Unused {
        has_data: bool,
    }

    impl Database for Unused {
        fn commit(&mut self, _: Record<'_>) {
            panic!("opening a database must not write to it");
        }

        fn records(&self) -> io::Result<Vec<Vec<u8>>> {
            Ok(Vec::new())
        }

        fn has_data(&self) -> io::Result<bool> {
            Ok(self.has_data)
        }

        fn sync(&mut self) {}
    }

    #[test]
    fn a_database_without_records_has_other_data_only_if_it_is_not_empty() {
        for has_data in [false, true] {
            let journal = Journal::open(&Unused { has_data }).unwrap();

            assert_eq!(journal.status().unwrap().has_other_data, has_data);
        }
    }
}
