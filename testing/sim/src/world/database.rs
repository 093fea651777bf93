//! The database of a state on disk. A power failure undoes some of its unsynced changes.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Buf, BufMut, Bytes};
use quorate_replica::WriteSnapshot;
use quorate_replica::typed::{OnDiskStateMachine, Record};

use crate::schedule::{Random, mix};

/// The size of a snapshot's filler, which gives a transfer several parts.
const FILLER_BYTES: u64 = 4096;

/// A hash of all applied commands. A clone is another handle to the same database.
#[derive(Clone, Debug, Default)]
pub struct Database(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    /// The content that the process sees, with its open transaction.
    current: Content,
    written: Written,
    /// The number of operations that still reach `written`, if the power is about to fail.
    power_left: Option<u64>,
}

/// The data that the operating system has received.
#[derive(Clone, Debug, Default)]
struct Written {
    synced: Content,
    unsynced: Vec<Change>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    hash: u64,
    records: BTreeMap<u64, Bytes>,
}

/// An atomic change of the content.
#[derive(Clone, Debug)]
enum Change {
    Commit {
        hash: u64,
        key: u64,
        value: Bytes,
        first_needed: u64,
    },
    /// A restore. Without `records`, the database keeps its own.
    Restore {
        hash: u64,
        records: Option<BTreeMap<u64, Bytes>>,
    },
}

impl Database {
    /// Returns the hash of the applied commands.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.shared().current.hash
    }

    /// Lets only the next `operations` have a lasting effect.
    pub(crate) fn cut_power_after(&self, operations: u64) {
        self.shared().power_left = Some(operations);
    }

    /// Returns the database after its process was killed. The unsynced changes stay unsynced.
    pub(crate) fn fork(&self) -> Self {
        Self::of(self.shared().written.clone())
    }

    /// Returns the database after a power failure, which a prefix of the unsynced changes survives.
    pub(crate) fn crash(&self, seed: u64) -> Self {
        let random = &mut Random::new(seed, 84);
        let all = self.shared().written.unsynced.len();
        self.keep([0, all, random.index(all + 1)][random.index(3)])
    }

    /// Returns the database after a power failure that loses all unsynced changes.
    pub(crate) fn synced(&self) -> Self {
        self.keep(0)
    }

    fn keep(&self, count: usize) -> Self {
        let mut written = self.shared().written.clone();
        written.unsynced.truncate(count);
        written.sync();
        Self::of(written)
    }

    fn of(written: Written) -> Self {
        let mut current = written.synced.clone();
        written.unsynced.iter().for_each(|change| current.change(change));
        Self(Arc::new(Mutex::new(Shared { current, written, power_left: None })))
    }

    fn change(&self, change: Change) {
        let mut shared = self.shared();
        shared.current.change(&change);
        if shared.use_power() {
            shared.written.unsynced.push(change);
        }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().expect("no code panics while it has the lock")
    }
}

impl OnDiskStateMachine for Database {
    type Command = String;
    type Reply = u64;
    type Transaction = ();
    type Error = io::Error;

    fn begin(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn apply(&mut self, (): &mut (), command: String) -> io::Result<u64> {
        let number: u64 = command.trim().parse().map_err(io::Error::other)?;
        let hash = &mut self.shared().current.hash;
        *hash = mix(*hash ^ number);
        Ok(*hash)
    }

    fn commit(&mut self, (): (), record: Record<'_>) -> io::Result<()> {
        let hash = self.hash();
        let Record { key, value, first_needed, .. } = record;
        self.change(Change::Commit { hash, key, value: value.to_vec().into(), first_needed });
        Ok(())
    }

    fn records(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.shared().current.records.values().rev().map(|value| value.to_vec()).collect())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut shared = self.shared();
        if shared.use_power() {
            shared.written.sync();
        }
        Ok(())
    }

    /// Includes the records in every other snapshot, as a copy of a whole file would.
    fn snapshot(&self) -> io::Result<WriteSnapshot> {
        let Content { hash, records } = &self.shared().current;

        let mut bytes = Vec::new();
        (0..FILLER_BYTES / 8).for_each(|number| bytes.put_u64_le(mix(hash ^ number)));
        bytes.put_u64_le(*hash);

        let records = records.iter().filter(|_| has_records(*hash));
        bytes.put_u64_le(records.clone().count() as u64);
        for (key, value) in records {
            bytes.put_u64_le(*key);
            bytes.put_u64_le(value.len() as u64);
            bytes.put_slice(value);
        }
        Ok(Box::new(move |out| out.write_all(&bytes)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;

        let unread = &mut Bytes::from(bytes);
        take(unread, FILLER_BYTES)?;
        let hash = unread.try_get_u64_le()?;

        let mut records = BTreeMap::new();
        for _ in 0..unread.try_get_u64_le()? {
            let key = unread.try_get_u64_le()?;
            let length = unread.try_get_u64_le()?;
            records.insert(key, take(unread, length)?);
        }

        self.change(Change::Restore { hash, records: has_records(hash).then_some(records) });
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.hash() | 1
    }
}

impl Shared {
    /// Counts an operation. Returns whether the power lasts for it.
    fn use_power(&mut self) -> bool {
        let has_power = self.power_left != Some(0);
        self.power_left = self.power_left.map(|left| left.saturating_sub(1));
        has_power
    }
}

impl Written {
    fn sync(&mut self) {
        self.unsynced.drain(..).for_each(|change| self.synced.change(&change));
    }
}

impl Content {
    fn change(&mut self, change: &Change) {
        match change {
            Change::Commit { hash, key, value, first_needed } => {
                self.hash = *hash;
                self.records.insert(*key, value.clone());
                self.records = self.records.split_off(first_needed);
            }
            Change::Restore { hash, records } => {
                self.hash = *hash;
                if let Some(records) = records {
                    self.records.clone_from(records);
                }
            }
        }
    }
}

/// Returns whether the snapshot of the state with this hash includes the records.
const fn has_records(hash: u64) -> bool {
    hash & 2 == 0
}

fn take(unread: &mut Bytes, length: u64) -> io::Result<Bytes> {
    let length = usize::try_from(length).ok().filter(|length| *length <= unread.len());
    Ok(unread.split_to(length.ok_or(io::ErrorKind::UnexpectedEof)?))
}
