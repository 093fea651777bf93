//! Building a store from the intact pages of deltas, and from the puts that value files contain.
//!
//! A page contains every change to a range of keys within a range of revisions. The pages may come
//! from several checkpoints. The keys and revisions that no page covers form a [`Gap`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_codec::{Page, ValueFile};

use super::import::{VersionCounts, check_history, count_obsolete, encode};
use crate::hash::StateHash;
use crate::lease::{LEASE_TTL_MAX, Lease};
use crate::limits::NUMBER_MAX;
use crate::mvcc::leaf::Revisions;
use crate::mvcc::version::Version;
use crate::snapshot::budget::MemoryBudget;
use crate::snapshot::read::{BatchEnd, Boundary, Decoder, Delta};
use crate::snapshot::write::Encoder;
use crate::snapshot::{Loaded, Preamble, load};
use crate::values::salvage::{chain, stubs};
use crate::{RestoreError, Store, ValueFiles};

/// The `through` of a version that only a value file has. It is lower than that of any delta.
const IN_VALUE_FILE: i64 = 0;

/// The changes of some keys that are lost. Each of these keys may be missing, may have an older
/// value, or may exist although it was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first key, which is empty for the start of the key space.
    pub key: Vec<u8>,
    /// The key after the last one, or `None` for the end of the key space.
    pub range_end: Option<Vec<u8>>,
    /// The revision before the first lost change.
    pub after: i64,
    /// The revision of the last lost change, or `None` if the store's last revision is unknown.
    pub through: Option<i64>,
}

/// The intact parts of a store.
#[derive(Debug)]
pub struct Remains {
    versions: Vec<Found>,
    runs: Vec<Run>,
    /// The preamble of the part that follows all deltas.
    last: Option<Preamble>,
    /// The last revision of the store. It is known if any page of the last part is intact.
    revision: Option<i64>,
    leases: BTreeMap<i64, Lease>,
    files: Vec<ValueFile>,
    /// The memory that remains for versions and gaps.
    budget: MemoryBudget,
}

/// The result of [`Remains::finish`].
#[derive(Debug)]
pub struct Salvaged {
    /// The salvaged store. If there is any gap, it has only the live version of each key, and no
    /// history.
    pub loaded: Loaded,
    /// The lost changes.
    pub gaps: Vec<Gap>,
    /// The number of keys that were found only in a value file. Such a file has no metadata, so
    /// each of these keys gets the version 1 and no lease.
    pub rebuilt_keys: usize,
    /// The ids of the leases that were recreated from their keys, or `None` if the list of leases
    /// is intact. These leases have the longest time to live, because a shorter one could delete
    /// keys too early.
    pub unknown_leases: Option<Vec<i64>>,
}

#[derive(Debug)]
struct Found {
    version: Version,
    /// The last revision of the delta in which the version was found, or [`IN_VALUE_FILE`].
    through: i64,
}

/// The revisions of a [`Gap`].
#[derive(Clone, Copy, Debug)]
struct LostRevisions {
    after: i64,
    through: Option<i64>,
}

/// Consecutive intact pages of one delta.
#[derive(Debug)]
struct Run {
    after: i64,
    through: i64,
    start: Boundary,
    /// `None` if the run reaches the end of its delta.
    end: Option<Boundary>,
}

impl Remains {
    /// Begins without any part, and with the [limit](Store::with_load_limit) of `store`.
    pub fn new(store: &Store) -> Self {
        Self {
            versions: Vec::new(),
            runs: Vec::new(),
            last: None,
            revision: None,
            leases: BTreeMap::new(),
            files: Vec::new(),
            budget: store.load_budget,
        }
    }

    /// Adds a page of a delta. The pages of each delta must arrive in their order.
    ///
    /// # Errors
    /// Fails if the page is invalid, has an unknown format, or exceeds the store's limit.
    pub fn add_delta_page(&mut self, page: &Page) -> Result<(), RestoreError> {
        let mut decoder = if page.context.is_empty() {
            Delta::open(&page.data[..])?.batches
        } else {
            Decoder::resume(page)?
        };

        let Revisions { after, through, .. } = decoder.revisions;
        let start = decoder.boundary().unwrap_or_default();
        let page_end =
            BatchEnd { offset: page.data.len() as u64, memory: self.budget.bytes_left() };
        let batch = decoder.read_through(page_end)?;
        let end = decoder.boundary();

        // If the budget has ended the batch before the end of the page, one of these charges fails.
        for decoded in batch.versions {
            self.budget.charge_version(&decoded.version)?;
            self.versions.push(Found { version: decoded.version, through });
        }

        let run = Run { after, through, start, end };
        match self.runs.last_mut() {
            Some(previous) if previous.precedes(&run) => previous.end = run.end,
            Some(_) | None => self.runs.push(run),
        }
        Ok(())
    }

    /// Adds a page of the part that follows all deltas. Only that part has the leases.
    ///
    /// # Errors
    /// Fails like [`Self::add_delta_page`].
    pub fn add_last_page(&mut self, page: &Page) -> Result<(), RestoreError> {
        if page.context.is_empty() {
            let delta = Delta::open(&page.data[..])?;
            self.last = Some(delta.preamble);
            self.leases = delta.leases.into_iter().collect();
        }

        self.add_delta_page(page)?;
        self.revision = self.runs.last().map(|run| run.through);
        Ok(())
    }

    /// Adds a value file, which may be damaged. If two files cover the same revision, the one that
    /// was added first is preferred.
    pub fn add_value_file(&mut self, file: ValueFile) {
        if file.after < file.through && file.through <= NUMBER_MAX.cast_unsigned() {
            self.files.push(file);
        }
    }

    /// Builds the state for [`Store::replace`] on `store`.
    ///
    /// # Errors
    /// Fails if the spool fails, if the pages are not those of one history, or if the state exceeds
    /// the store's limit.
    pub fn finish(mut self, store: &Store) -> io::Result<Salvaged> {
        let revision = self.revision.unwrap_or_else(|| self.highest_revision());
        let gaps = self.find_gaps()?;
        self.add_stubs_within(&gaps)?;
        self.sort_versions(revision);

        // If anything is lost, keep only the newest version of each key. The store cannot represent
        // a history with a gap.
        let complete = self.last.filter(|_| gaps.is_empty());
        let mut preamble = complete.unwrap_or_else(|| self.drop_history(revision));
        preamble.revisions.after = 0;

        let unknown_leases = self.add_unknown_leases();
        let rebuilt_keys =
            self.versions.iter().filter(|found| found.through == IN_VALUE_FILE).count();
        let loaded = self.load(&preamble, store)?;
        Ok(Salvaged { loaded, gaps, rebuilt_keys, unknown_leases })
    }

    fn highest_revision(&self) -> i64 {
        let of_files = self.files.iter().map(|file| file.through.cast_signed());
        self.runs.iter().map(|run| run.through).chain(of_files).max().unwrap_or(1)
    }

    /// Returns the keys and revisions that no run covers.
    fn find_gaps(&mut self) -> Result<Vec<Gap>, RestoreError> {
        // Split the key space at the first key and at the end of each run. All keys between two
        // neighbouring bounds are then covered by the same runs.
        let mut bounds = BTreeSet::from([Vec::new()]);
        for run in &self.runs {
            bounds.insert(run.first_key());
            bounds.extend(run.range_end());
        }

        let mut gaps: Vec<Gap> = Vec::new();
        let mut bounds = bounds.into_iter().peekable();
        while let Some(key) = bounds.next() {
            for LostRevisions { after, through } in self.lost_revisions(&key) {
                // Each gap copies its bounds, and one range of keys may have a gap for each run.
                let gap =
                    Gap { key: key.clone(), range_end: bounds.peek().cloned(), after, through };
                self.budget.charge(gap.memory())?;

                match gaps.iter_mut().find(|earlier| earlier.precedes(&gap)) {
                    Some(earlier) => earlier.range_end = gap.range_end,
                    None => gaps.push(gap),
                }
            }
        }
        Ok(gaps)
    }

    /// Returns the revisions for which no run has the changes of a key.
    fn lost_revisions(&self, key: &[u8]) -> Vec<LostRevisions> {
        let mut runs = Vec::from_iter(self.runs.iter().filter(|run| run.has_key(key)));
        runs.sort_by_key(|run| run.after);

        // The empty store has revision 1, so no change has that revision.
        let mut covered = 1;
        let mut lost = Vec::new();
        for run in runs {
            if covered < run.after {
                lost.push(LostRevisions { after: covered, through: Some(run.after) });
            }
            covered = covered.max(run.through);
        }

        if self.revision.is_none_or(|revision| covered < revision) {
            lost.push(LostRevisions { after: covered, through: self.revision });
        }
        lost
    }

    /// Adds the puts that lie in a gap but have a large value. A value file stores the key with
    /// each value, so these puts can be rebuilt.
    fn add_stubs_within(&mut self, gaps: &[Gap]) -> Result<(), RestoreError> {
        for file in &self.files {
            if !gaps.iter().any(|gap| gap.overlaps(file)) {
                continue;
            }

            for version in stubs(&*file.body) {
                if gaps.iter().any(|gap| gap.contains(version.key_bytes(), version.revision())) {
                    self.budget.charge_version(&version)?;
                    self.versions.push(Found { version, through: IN_VALUE_FILE });
                }
            }
        }
        Ok(())
    }

    /// Orders the versions by key and position. Drops duplicates, and those that were compacted.
    fn sort_versions(&mut self, revision: i64) {
        self.versions.sort_by(|one, other| one.rank().cmp(&other.rank()));
        self.versions.dedup_by(|one, other| one.version.position() == other.version.position());

        // Drop each version that a later delta covers but does not contain. A compaction has
        // removed it there, perhaps together with its tombstone, so keeping it could bring back a
        // deleted key.
        let runs = &self.runs;
        self.versions.retain(|found| {
            found.version.revision() <= revision && !runs.iter().any(|run| run.omits(found))
        });
    }

    /// Keeps only the live version of each key. Returns the preamble of a store that has these
    /// versions, and is compacted at `revision`.
    fn drop_history(&mut self, revision: i64) -> Preamble {
        self.versions.reverse();
        self.versions.dedup_by(|one, other| one.version.key_bytes() == other.version.key_bytes());
        self.versions.retain(|found| !found.version.is_tombstone());
        self.versions.reverse();

        // Derive a new state hash from the surviving versions. Members that have lost different
        // parts then have different hashes, and cannot found one cluster.
        let mut hash = StateHash::new();
        for Found { version, .. } in &self.versions {
            let checksum = version.checksum().to_le_bytes();
            hash.set((version.revision(), 0), version.key_bytes(), &checksum, 0);
        }

        // If the list of leases is intact, drop the keys whose lease is not in it. The end of that
        // lease has deleted them, although the deletions may be lost.
        if self.last.is_some() {
            let leases = &self.leases;
            self.versions.retain(|found| found.lease().is_none_or(|id| leases.contains_key(&id)));
        }

        let revisions = Revisions { after: 0, through: revision, compacted: revision };
        Preamble { revisions, hash, checksum: None }
    }

    /// Recreates the leases from their keys if the list of leases is lost, and returns their ids.
    fn add_unknown_leases(&mut self) -> Option<Vec<i64>> {
        if self.last.is_some() {
            return None;
        }

        let ttl = LEASE_TTL_MAX;
        let lease = Lease {
            ttl,
            remaining: ttl,
            deadline_ms: None,
            generation: 0,
            needs_keys: false,
            user: None,
        };
        let ids = self.versions.iter().filter_map(Found::lease);
        self.leases = ids.map(|id| (id, lease)).collect();
        Some(self.leases.keys().copied().collect())
    }

    /// Passes the versions through the snapshot format, which checks all rules of a store.
    fn load(self, preamble: &Preamble, store: &Store) -> io::Result<Loaded> {
        let Revisions { through, compacted, .. } = preamble.revisions;
        let versions = Vec::from_iter(self.versions.into_iter().map(|found| found.version));

        let mut counts = Vec::new();
        for history in versions.chunk_by(|one, other| one.key_bytes() == other.key_bytes()) {
            let obsolete = count_obsolete(history, compacted);
            check_history(&history[obsolete..], compacted).map_err(io::Error::other)?;
            counts.push(VersionCounts { total: history.len(), obsolete });
        }

        let mut files = self.files;
        files.retain(|file| file.through <= through.cast_unsigned());
        let last_stub = versions.iter().filter(|one| one.is_stub()).map(Version::revision).max();
        let files = chain(&files, last_stub.unwrap_or(0).cast_unsigned(), &*store.spool())?;
        let values = store.values_in(ValueFiles::open(files)?, false);

        let leases = Vec::from_iter(self.leases);
        let encoder = Encoder::new(preamble, &leases, values.inline_bytes_max);
        let no_deltas = Vec::<Delta<std::iter::Empty<_>>>::new();
        Ok(load(no_deltas, &mut encode(encoder, versions, counts), values)?)
    }
}

impl Found {
    /// Returns the sort key. Of two copies of a version, the one from the later delta is first.
    fn rank(&self) -> impl Ord {
        (self.version.key_bytes(), self.version.position(), Reverse(self.through))
    }

    fn lease(&self) -> Option<i64> {
        Some(self.version.metadata().lease).filter(|id| *id != 0)
    }
}

impl Run {
    fn precedes(&self, next: &Self) -> bool {
        let is_same_delta = self.after == next.after && self.through == next.through;
        is_same_delta && self.end.as_ref() == Some(&next.start)
    }

    /// Returns the first key of which the run has all versions.
    fn first_key(&self) -> Vec<u8> {
        self.start.key.as_deref().map(successor).unwrap_or_default()
    }

    /// Returns the key after the last one of which the run has all versions.
    fn range_end(&self) -> Option<Vec<u8>> {
        let Boundary { key, unread } = self.end.as_ref()?;
        let key = key.as_deref().unwrap_or_default();
        Some(if *unread == 0 { successor(key) } else { key.to_vec() })
    }

    /// Returns whether the run has all versions of a key.
    fn has_key(&self, key: &[u8]) -> bool {
        let key = Some(key);
        let is_before_end = |end: &Boundary| match end.unread {
            0 => key <= end.key.as_deref(),
            _ => key < end.key.as_deref(),
        };
        self.start.key.as_deref() < key && self.end.as_ref().is_none_or(is_before_end)
    }

    /// Returns whether a version from an earlier delta lies within this run's keys and revisions.
    /// The run would contain that version unless it was compacted.
    fn omits(&self, Found { version, through }: &Found) -> bool {
        let has_revision = (self.after + 1..=self.through).contains(&version.revision());
        has_revision && *through < self.through && self.has_key(version.key_bytes())
    }
}

impl Gap {
    /// Returns whether the gap covers the change of a key at a revision.
    #[must_use]
    pub fn contains(&self, key: &[u8], revision: i64) -> bool {
        let has_key = *self.key <= *key && self.range_end.as_deref().is_none_or(|end| key < end);
        has_key && self.after < revision && self.through.is_none_or(|last| revision <= last)
    }

    fn memory(&self) -> u64 {
        (size_of::<Self>() + self.key.len() + self.range_end.as_ref().map_or(0, Vec::len)) as u64
    }

    fn overlaps(&self, file: &ValueFile) -> bool {
        self.after < file.through.cast_signed()
            && self.through.is_none_or(|last| file.after.cast_signed() < last)
    }

    fn precedes(&self, next: &Self) -> bool {
        let has_same_revisions = self.after == next.after && self.through == next.through;
        has_same_revisions && self.range_end.as_ref() == Some(&next.key)
    }
}

/// Returns the smallest key above `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}
