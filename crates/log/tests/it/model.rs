//! A naive model of the log, and a workload to run against both the model and the real log.

use std::ops::RangeInclusive;

use quorate_log::{
    Block, BlockBuilder, Disk, EntryKind, Identity, Log, MemDisk, OpenError, Options, Recovered,
    SyncFailure,
};
use quorate_raft::{EntryId, HardState, Index, NodeId, Term};

pub const IDENTITY: Identity = Identity { cluster: 0xc1, member: 0x11, directory: 0xd1 };

/// Small sizes, so that a few records fill a segment.
pub const SMALL: Options =
    Options { segment_bytes: 2048, cache_bytes: 512, ahead_bytes: 1024, reserve_bytes: 256 };

/// A change of the log: one record on the disk.
#[derive(Clone, Debug)]
pub enum Change {
    /// A term and vote.
    State(HardState),
    /// A reset to a new base.
    Reset(EntryId),
    Entries(Block),
}

/// An entry of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainEntry {
    pub id: EntryId,
    pub kind: EntryKind,
    pub incarnation: u64,
    pub sequence: u64,
    pub body: Vec<u8>,
}

/// The contents of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The term and vote.
    pub hard_state: HardState,
    /// The entry before the first one.
    pub base: EntryId,
    /// The entries after the base.
    pub entries: Vec<PlainEntry>,
}

impl Contents {
    /// Returns the contents after `changes`.
    pub fn after(changes: &[Change]) -> Self {
        let mut contents = Self::default();

        for change in changes {
            contents.apply(change);
        }

        contents
    }

    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::State(state) => self.hard_state = *state,
            Change::Reset(base) => {
                self.base = *base;
                self.entries.clear();
            }
            Change::Entries(block) => {
                let kept = block.first().previous().since(self.base.index);
                self.entries.truncate(usize::try_from(kept).unwrap());
                self.add(block);
            }
        }
    }

    /// Returns the contents without the entries up to `base`, or `None` if `base` is unknown.
    pub fn compacted_to(&self, base: EntryId) -> Option<Self> {
        if base == self.base {
            return Some(self.clone());
        }
        let at = self.entries.iter().position(|entry| entry.id == base)?;
        Some(Self { base, entries: self.entries[at + 1..].to_vec(), ..*self })
    }

    /// Reads the whole log at once.
    pub fn of<D: Disk>(log: &Log<D>) -> Self {
        Self::read_in_pieces(log, u64::MAX)
    }

    /// Reads the whole log in pieces of `bytes_max`.
    pub fn read_in_pieces<D: Disk>(log: &Log<D>, bytes_max: u64) -> Self {
        let base = log.base();
        let mut contents = Self { hard_state: log.hard_state(), base, entries: Vec::new() };
        let mut next = base.index.next();

        while next <= log.last().index {
            let blocks =
                log.read(next, log.last().index.next(), bytes_max).expect("the log is valid");
            assert!(!blocks.is_empty(), "a read returns something");

            for block in &blocks {
                assert_eq!(block.first(), next, "blocks follow one another");

                contents.add(block);
                next = block.next();
            }
        }

        contents
    }

    fn add(&mut self, block: &Block) {
        for entry in block.entries() {
            self.entries.push(PlainEntry {
                id: entry.id,
                kind: entry.kind,
                incarnation: entry.incarnation,
                sequence: entry.sequence,
                body: entry.body.to_vec(),
            });
        }
    }
}

/// Describes the entry at `index`, in term 1.
pub fn entry(index: u64) -> TestEntries {
    entries_from(index, 1)
}

/// Describes the entries at `indexes`, in term 1.
pub fn entries(indexes: RangeInclusive<u64>) -> TestEntries {
    let (first, last) = indexes.into_inner();
    entries_from(first, last + 1 - first)
}

/// Describes `count` entries that start at the index `first`, in term 1.
pub fn entries_from(first: u64, count: u64) -> TestEntries {
    TestEntries { first, count, term: 1, seed: first }
}

/// A builder for a block, as in `entries(4..=5).term(2).of_bytes(100)`.
#[derive(Clone, Copy, Debug)]
pub struct TestEntries {
    first: u64,
    count: u64,
    term: u64,
    seed: u64,
}

impl TestEntries {
    pub fn term(self, term: u64) -> Self {
        Self { term, ..self }
    }

    /// Sets the number from which the bodies and the kinds are derived. It is also stored as the
    /// incarnation of each entry. The default is the first index.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Returns the id of the first entry.
    pub fn id(self) -> EntryId {
        EntryId::new(Term::new(self.term), Index::new(self.first))
    }

    /// Returns the block, in which the body of each entry has `body_bytes` bytes.
    pub fn of_bytes(self, body_bytes: usize) -> Block {
        let mut builder = BlockBuilder::new();

        for position in 0..self.count {
            // Start each body with a unique tag, so that a test notices if entries are mixed up.
            let mut body = vec![u8::try_from(self.seed % 251).unwrap(); body_bytes];
            let tag = (self.seed << 8 | position).to_le_bytes();
            let tag_bytes = body.len().min(tag.len());
            body[..tag_bytes].copy_from_slice(&tag[..tag_bytes]);

            let kind = match (self.seed + position) % 5 {
                0 => EntryKind::NoOp,
                1 => EntryKind::Membership,
                _ => EntryKind::Command,
            };
            builder.push(kind, self.seed, position, &body);
        }

        builder.finish(Index::new(self.first), Term::new(self.term))
    }
}

/// Describes a vote. Only members with odd numbers have a directory id, so that the tests cover
/// both encodings of a vote.
pub fn vote_for(member: u64) -> Vote {
    let directory = if member % 2 == 1 { u64::MAX } else { 0 };
    Vote(NodeId::new(member).in_directory(directory))
}

/// A builder for a hard state, as in `vote_for(1).in_term(2)`.
pub struct Vote(NodeId);

impl Vote {
    pub fn in_term(self, term: u64) -> HardState {
        HardState { term: Term::new(term), voted_for: Some(self.0) }
    }
}

pub fn term_without_vote(term: u64) -> HardState {
    HardState { term: Term::new(term), voted_for: None }
}

/// A step of a workload.
#[derive(Clone, Debug)]
pub enum Step {
    /// One append with these changes: at most one state, then at most one reset, then entries.
    Append(Vec<Change>),
    /// A compaction up to a durable index.
    Compact(u64),
    /// A sync of all pending changes.
    Sync,
    /// The log is dropped and reopened. Unsynced writes stay in the page cache.
    Reopen,
    /// The log is closed cleanly and reopened.
    Close,
}

/// The changes made to a log before the power failed.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All changes appended.
    pub changes: Vec<Change>,
    /// The number of changes reported as durable.
    pub acknowledged: usize,
    /// The highest index passed to a compaction or reset.
    pub covered: Index,
}

/// Opens the log of `IDENTITY`.
pub fn open(disk: &MemDisk) -> Result<(Log<MemDisk>, Recovered), OpenError> {
    Log::open(disk.clone(), IDENTITY, SMALL)
}

/// Returns an empty log and its disk.
pub fn new_log(options: Options) -> (Log<MemDisk>, MemDisk) {
    let disk = MemDisk::new();
    let (log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();
    (log, disk)
}

/// Returns an empty log that reads all durable entries from its disk.
pub fn uncached_log() -> (Log<MemDisk>, MemDisk) {
    new_log(Options { cache_bytes: 0, ..SMALL })
}

/// Appends the changes of one [`Step::Append`].
pub fn append<D: Disk>(log: &mut Log<D>, changes: &[Change]) {
    let mut hard_state = None;
    let mut reset = None;
    let mut blocks = Vec::new();
    for change in changes {
        match change {
            Change::State(state) => hard_state = Some(*state),
            Change::Reset(base) => reset = Some(*base),
            Change::Entries(block) => blocks.push(block),
        }
    }

    if let Some(base) = reset {
        log.append(hard_state, []);
        log.reset(base);
        log.append(None, blocks);
    } else {
        log.append(hard_state, blocks);
    }
}

/// Persists all pending changes. Panics if the disk fails.
#[track_caller]
pub fn sync<D: Disk>(log: &mut Log<D>) {
    try_sync(log).unwrap();
}

/// Persists all pending changes, unless the disk fails.
pub fn try_sync<D: Disk>(log: &mut Log<D>) -> Result<(), SyncFailure<D>> {
    let Some(job) = log.begin_sync() else { return Ok(()) };
    let sequence = job.sequence();

    let durable = log.finish_sync(job.run()?);
    assert_eq!(durable, sequence, "a job persists its whole batch");
    Ok(())
}

/// Runs a workload on a disk until it ends or the power fails.
pub fn run(disk: &MemDisk, steps: &[Step]) -> History {
    let mut history = History::default();
    let Ok((mut log, _)) = open(disk) else { return history };

    for step in steps {
        match step {
            Step::Append(changes) => {
                append(&mut log, changes);
                history.changes.extend_from_slice(changes);

                for change in changes {
                    if let Change::Reset(base) = change {
                        history.covered = history.covered.max(base.index);
                    }
                }
            }
            Step::Compact(through) => {
                history.covered = history.covered.max(Index::new(*through));
                log.compact(Index::new(*through));
            }
            Step::Sync => {
                if try_sync(&mut log).is_err() {
                    return history;
                }
                history.acknowledged = history.changes.len();
            }
            Step::Reopen | Step::Close => {
                if matches!(step, Step::Close) {
                    if log.close().is_err() {
                        return history;
                    }
                    history.acknowledged = history.changes.len();
                } else {
                    drop(log);

                    // Pending changes are lost when the process exits.
                    history.changes.truncate(history.acknowledged);
                }
                match open(disk) {
                    Ok((opened, _)) => log = opened,
                    Err(_) => return history,
                }
            }
        }
    }

    history
}

/// Returns a workload with conflicts, segment rotations, small and large blocks, and restarts.
pub fn workload() -> Vec<Step> {
    use Change::{Entries, State};
    use Step::{Append, Close, Reopen, Sync};

    vec![
        Append(vec![State(vote_for(1).in_term(1))]),
        Sync,
        Append(vec![State(vote_for(2).in_term(1)), Entries(entry(1).of_bytes(0))]),
        Append(vec![Entries(entries(2..=4).of_bytes(40))]),
        Sync,
        // Replaces the end of a block, then the middle of another.
        Append(vec![
            State(term_without_vote(2)),
            Entries(entries(4..=5).term(2).seed(3).of_bytes(100)),
        ]),
        Append(vec![Entries(entries(6..=9).term(2).seed(4).of_bytes(50))]),
        Append(vec![State(vote_for(3).in_term(3)), Entries(entry(7).term(3).seed(5).of_bytes(10))]),
        Sync,
        Reopen,
        // The first of these blocks is larger than a sector, and the later ones continue into a new
        // segment.
        Append(vec![Entries(entries(8..=9).term(3).seed(6).of_bytes(500))]),
        Sync,
        Append(vec![
            Entries(entry(10).term(3).seed(7).of_bytes(300)),
            Entries(entry(11).term(3).seed(8).of_bytes(300)),
        ]),
        Append(vec![Entries(entry(12).term(3).seed(9).of_bytes(900))]),
        Sync,
        Close,
        Append(vec![State(vote_for(1).in_term(5)), Entries(entry(3).term(5).seed(10).of_bytes(5))]),
        Sync,
        // This block is larger than a segment.
        Append(vec![Entries(entries(4..=6).term(5).seed(11).of_bytes(800))]),
        Sync,
        Append(vec![Entries(entry(7).term(5).seed(12).of_bytes(20))]),
        Append(vec![State(term_without_vote(6))]),
        Sync,
        Append(vec![
            Entries(entry(8).term(6).seed(13).of_bytes(20)),
            Entries(entry(9).term(6).seed(14).of_bytes(20)),
            Entries(entries(9..=10).term(6).seed(15).of_bytes(9)),
        ]),
    ]
}
