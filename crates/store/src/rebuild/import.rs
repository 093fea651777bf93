//! Building a store from the records of an etcd database.
//!
//! The records pass through the snapshot format. An imported state is therefore always one that a
//! member can write to a checkpoint and load again.
//!
//! The records arrive in revision order, which is also the order of value files. The large values
//! can therefore be written to a spool as they arrive.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use quorate_codec::{Pages, ValueFile};

use super::estimate::{Estimate, Estimator};
use crate::hash::StateHash;
use crate::lease::Lease;
use crate::limits::NUMBER_MAX;
use crate::mvcc::history::Position;
use crate::mvcc::leaf::Revisions;
use crate::mvcc::version::{Fields, Version};
use crate::shared::load::read_uncached;
use crate::snapshot::Preamble;
use crate::snapshot::write::{Encoder, Filled};
use crate::values::format::new_file;
use crate::{MemorySpool, Record, RestoreError, Spool, Store, ValueFiles, ValueLimits};

/// A store under construction. Equal calls produce stores with equal state hashes.
#[derive(Debug)]
pub struct Import {
    compacted: i64,
    /// The position of the last record.
    last: Position,
    hash: StateHash,
    versions: Vec<Version>,
    leases: BTreeMap<i64, Lease>,
    limits: ValueLimits,
    spool: Arc<dyn Spool>,
    /// The versions whose large values are in no file yet, and the length of those values.
    unflushed: Vec<Version>,
    unflushed_bytes: u64,
    files: Vec<ValueFile>,
    /// The estimator of a dry run, which measures the versions instead of keeping them.
    estimator: Option<Estimator>,
}

/// The reason for rejecting imported data.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The numbers in a record are out of range, or contradict each other.
    #[error("a change at revision {0} is invalid")]
    Invalid(i64),
    /// The uncompacted history is incomplete.
    #[error("a change at or before revision {0} is missing")]
    Missing(i64),
    /// A version does not continue the history of its key.
    #[error("the history of the key that changed at revision {0} has a gap")]
    Gap(i64),
    /// A deadline belongs to no lease.
    #[error("the lease {0:x} has a deadline, but does not exist")]
    MissingLease(i64),
    /// The spool has failed.
    #[error("cannot write the values to a temporary file: {0}")]
    Spool(#[from] io::Error),
    /// The data violates another rule of the store.
    #[error(transparent)]
    Rejected(#[from] RestoreError),
}

impl Import {
    /// Starts an import. `compacted` is -1 if the history was never compacted.
    pub fn new(compacted: i64) -> Self {
        let mut hash = StateHash::new();
        hash.compact(compacted);

        Self {
            compacted,
            // The empty store has revision 1, so every record must follow that revision.
            last: Position { revision: 1, sub: i64::MAX },
            hash,
            versions: Vec::new(),
            leases: BTreeMap::new(),
            limits: ValueLimits::STANDARD,
            spool: Arc::new(MemorySpool),
            unflushed: Vec::new(),
            unflushed_bytes: 0,
            files: Vec::new(),
            estimator: None,
        }
    }

    /// Sets the spool for the large values, which otherwise stay in memory, and the limits of the
    /// new store. Call this before the first record.
    #[must_use]
    pub fn with_spool(self, spool: Arc<dyn Spool>, limits: ValueLimits) -> Self {
        Self { limits, spool, ..self }
    }

    /// Starts an import that retains no versions, and ends with [`Self::estimate`].
    pub fn dry_run(compacted: i64) -> Self {
        Self { estimator: Some(Estimator::default()), ..Self::new(compacted) }
    }

    /// Returns the result of a dry run, or `None` for a real import.
    pub fn estimate(&self) -> Option<Estimate> {
        Some(self.estimator.as_ref()?.finish(self.leases.len(), self.compacted))
    }

    /// Adds a lease with its time to live in seconds.
    pub fn add_lease(&mut self, id: i64, ttl: i64) {
        self.hash.grant(id, ttl);
        self.leases.insert(
            id,
            Lease {
                ttl,
                remaining: ttl,
                deadline_ms: None,
                generation: self.hash.value(),
                needs_keys: false,
                user: None,
            },
        );
    }

    /// Gives a lease its deadline, in milliseconds since 1970.
    ///
    /// # Errors
    /// Fails if the lease has not been added.
    pub fn add_deadline(&mut self, id: i64, deadline_ms: NonZeroU64) -> Result<(), ImportError> {
        let lease = self.leases.get_mut(&id).ok_or(ImportError::MissingLease(id))?;
        lease.deadline_ms = Some(deadline_ms);
        self.hash.deadline(id, deadline_ms.get());
        Ok(())
    }

    /// Adds the next record in revision order. The record may be compacted already, because etcd
    /// removes compacted records only in the background.
    ///
    /// # Errors
    /// Fails if the record is invalid or does not follow the previous one, or if the spool fails.
    pub fn add(&mut self, record: &Record) -> Result<(), ImportError> {
        let Record { revision, sub, is_tombstone, ref pair } = *record;
        self.check_record(record)?;

        // End a full file only when a new revision begins. A read finds its file by the revision,
        // so one revision must not span two files.
        let is_file_full = self.limits.unflushed_bytes_max <= self.unflushed_bytes;
        let begins_revision = self.last.revision < revision;
        if is_file_full && begins_revision {
            self.flush()?;
        }

        self.last = Position { revision, sub };
        let version = if is_tombstone {
            self.hash.remove((revision, sub), &pair.key);
            Version::tombstone(revision, sub, &pair.key)
        } else {
            self.hash.set((revision, sub), &pair.key, &pair.value, pair.lease);
            let fields = Fields {
                create_revision: pair.create_revision,
                version: pair.version,
                lease: pair.lease,
                value: &pair.value,
            };
            Version::set(revision, sub, &pair.key, fields)
        };

        self.keep(version, record);
        Ok(())
    }

    /// Keeps the `version` of a `record` for the new store. A dry run only measures it.
    fn keep(&mut self, version: Version, Record { pair, .. }: &Record) {
        // A large value goes to the spool, so that the database need not fit into the memory.
        let is_large = version.is_large(self.limits.inline_bytes_max);
        let stored = if is_large { version.to_stub() } else { version.clone() };
        if let Some(estimator) = &mut self.estimator {
            estimator.add(&stored, pair, self.compacted);
            return;
        }

        self.versions.push(stored);
        if is_large {
            self.unflushed_bytes += pair.value.len() as u64;
            self.unflushed.push(version);
        }
    }

    /// Checks that a record is valid, and can follow the last one.
    fn check_record(&self, record: &Record) -> Result<(), ImportError> {
        let Record { revision, sub, .. } = *record;
        let is_ascending = self.last < Position { revision, sub };
        if !is_ascending || !is_valid(record) {
            return Err(ImportError::Invalid(revision));
        }

        // After the compacted revision, each record must directly follow the previous one.
        // Otherwise watchers would silently miss events.
        let continues_revision = revision == self.last.revision && sub - 1 == self.last.sub;
        let begins_revision = revision - 1 == self.revision() && sub == 0;
        let is_next = continues_revision || begins_revision;
        if self.compacted < revision && !is_next {
            return Err(ImportError::Missing(revision));
        }
        Ok(())
    }

    /// Writes any waiting large values to a file.
    fn flush(&mut self) -> io::Result<()> {
        let versions = std::mem::take(&mut self.unflushed);
        let Some(through) = versions.last().map(Version::revision) else { return Ok(()) };
        self.unflushed_bytes = 0;

        let after = self.files.last().map_or(0, |file| file.through.cast_signed());
        let file = new_file(after, through, versions.into_iter().map(Ok), self.limits.block_bytes);
        self.files.push(self.spool.write(file)?);
        Ok(())
    }

    /// Returns the store, and the live keys whose lease was missing. Such a key never expires in
    /// etcd, so it is stored without a lease.
    ///
    /// # Errors
    /// Fails if no sequence of commands could have produced the data.
    pub fn finish(mut self) -> Result<(Store, Vec<Bytes>), ImportError> {
        self.flush()?;
        let through = self.revision();
        if NUMBER_MAX < through {
            return Err(ImportError::Invalid(through));
        }

        let Self { compacted, hash, mut versions, leases, limits, spool, files, .. } = self;
        let files = ValueFiles::open(files)?;

        // The sort is stable, so the versions of each key stay in order.
        versions.sort_by(|one, other| one.key_bytes().cmp(other.key_bytes()));

        let mut counts = Vec::new();
        let mut detached = Vec::new();
        for history in versions.chunk_by_mut(|one, other| one.key_bytes() == other.key_bytes()) {
            // Omit the versions that the compaction makes obsolete. etcd removes them in the
            // background, so its database may still have some, and loading a snapshot with them
            // would fail.
            let obsolete = count_obsolete(history, compacted);
            check_history(&history[obsolete..], compacted)?;
            counts.push(VersionCounts { total: history.len(), obsolete });

            // A live key must not refer to a lease that the store lacks.
            let newest = history.last_mut().expect("a key has a version");
            let lease = newest.metadata().lease;
            if lease != 0 && !leases.contains_key(&lease) {
                *newest = without_lease(newest, &files, &limits)?;
                detached.push(newest.key());
            }
        }

        // Loading the state from a snapshot proves that a member can load it from a checkpoint too.
        let revisions = Revisions { after: 0, through, compacted };
        let preamble = Preamble { revisions, hash, checksum: None };
        let leases: Vec<_> = leases.into_iter().collect();
        let encoder = Encoder::new(&preamble, &leases, limits.inline_bytes_max);
        let mut pages = encode(encoder, versions, counts);

        let mut store = Store::with_value_limits(limits).with_spool(spool);
        store.restore_spooled(files, &mut pages)?;
        Ok((store, detached))
    }

    /// Returns the current revision, whose changes a compaction may have removed.
    fn revision(&self) -> i64 {
        self.last.revision.max(self.compacted)
    }
}

/// The numbers of versions of one key.
pub(super) struct VersionCounts {
    pub(super) total: usize,
    /// The number of oldest versions that the snapshot omits.
    pub(super) obsolete: usize,
}

/// Returns a snapshot of `versions`, which are sorted by key. `counts` has one item for each key.
pub(super) fn encode(
    encoder: Encoder,
    versions: Vec<Version>,
    counts: Vec<VersionCounts>,
) -> Pages {
    // Each key is freed once it is encoded. Otherwise the memory would hold the state twice.
    let mut counts = counts.into_iter();
    let mut versions = versions.into_iter();

    encoder.into_pages(move |encoder| {
        let Some(VersionCounts { total, obsolete }) = counts.next() else { return Ok(Filled::End) };
        let history: Vec<_> = versions.by_ref().take(total).collect();
        if obsolete < total {
            encoder.history(history[0].key_bytes(), &history[obsolete..]);
        }
        Ok(Filled::More)
    })
}

/// Returns whether a record has a key, and numbers that are in range and agree with each other.
fn is_valid(record: &Record) -> bool {
    let Record { revision, sub, is_tombstone, ref pair } = *record;
    if NUMBER_MAX < revision || sub < 0 || pair.key.is_empty() {
        return false;
    }
    if is_tombstone {
        return true;
    }

    pair.mod_revision == revision
        && (1..=NUMBER_MAX).contains(&pair.version)
        && (1..=revision).contains(&pair.create_revision)
        && (pair.version != 1 || pair.create_revision == revision)
}

/// Returns the number of a key's oldest versions that a complete compaction removes.
pub(super) fn count_obsolete(history: &[Version], compacted: i64) -> usize {
    let (before, rest) =
        history.split_at(history.partition_point(|one| one.revision() < compacted));

    // The last version before the compacted revision stays if it is a put that no change at that
    // revision has replaced.
    let is_readable = before.last().is_some_and(|last| !last.is_tombstone())
        && rest.first().is_none_or(|next| compacted < next.revision());
    before.len() - usize::from(is_readable)
}

/// Checks that each version continues the previous one, which the encoder relies on.
pub(super) fn check_history(history: &[Version], compacted: i64) -> Result<(), ImportError> {
    let mut last = None;
    for (at, version) in history.iter().enumerate() {
        let metadata = version.metadata();
        let next =
            (!version.is_tombstone()).then_some((metadata.create_revision, metadata.version));

        // After a put comes a tombstone, or the next put of the same key. Otherwise a put must
        // create the key, unless a compaction may have removed the earlier versions.
        let follows = match last {
            Some((created, count)) => next.is_none_or(|next| next == (created, count + 1)),
            None if at == 0 && version.revision() <= compacted => true,
            None => next == Some((version.revision(), 1)),
        };

        if !follows {
            return Err(ImportError::Gap(version.revision()));
        }
        last = next;
    }

    Ok(())
}

/// Returns a copy of a put without its lease. This loads the value, because the checksum must be
/// computed again.
fn without_lease(put: &Version, files: &ValueFiles, limits: &ValueLimits) -> io::Result<Version> {
    let whole = read_uncached(files, put)?;
    let metadata = whole.metadata();
    let fields = Fields { lease: 0, ..metadata.fields(whole.value(&metadata)) };

    let detached = Version::set(put.revision(), metadata.sub, put.key_bytes(), fields);
    Ok(if detached.is_large(limits.inline_bytes_max) { detached.to_stub() } else { detached })
}
