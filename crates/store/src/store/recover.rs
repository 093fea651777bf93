//! The search for other local copies of unreadable values: the cache, older files and the log.
//!
//! The copies go to the store's spool, and stand in for the damaged blocks until a checkpoint
//! replaces their file.
//!
//! **Invariant.** A copy is used only if it has the key, the length and the checksum of its stub.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_codec::ValueFile;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};

use crate::mvcc::version::Version;
use crate::ops::compare;
use crate::snapshot::value_files::Sources;
use crate::values::files::File;
use crate::values::format::new_file;
use crate::values::spool::Spool;
use crate::{SearchScope, Store, View, Write};

/// The number of failed comparisons for one key after which the search compares each value only
/// with the key's next lost version, instead of all of them.
///
/// Comparing each put of a busy key with each of its lost versions would take quadratic time, and
/// would eventually find a wrong value with the right checksum.
const MISMATCHES_MAX: usize = 4096;

/// A search for copies of a store's unreadable values.
#[derive(Debug)]
#[must_use = "the last copies become readable only with `finish`"]
pub struct Recovery {
    view: View,
    spool: Arc<dyn Spool>,
    lost: BTreeMap<Bytes, LostVersions>,
    /// The copies that are not in the spool yet.
    found: Vec<Version>,
    found_bytes: u64,
}

/// The stubs of one key whose values are still lost.
#[derive(Debug, Default)]
struct LostVersions {
    /// The stubs in revision order. The list is rotated, so that it begins after the last stub that
    /// was found.
    stubs: VecDeque<Version>,
    mismatches: usize,
}

impl Store {
    /// Finds the unreadable values, and looks for them in the cache and in `spares`.
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn begin_recovery(
        &self,
        scope: SearchScope,
        spares: Vec<ValueFile>,
    ) -> io::Result<Recovery> {
        let mut recovery = Recovery {
            view: self.reader().view(),
            spool: self.spool(),
            lost: BTreeMap::new(),
            found: Vec::new(),
            found_bytes: 0,
        };

        let stubs = recovery.view.unreadable_stubs(scope);
        let (Some(first), Some(last)) = (stubs.first(), stubs.last()) else { return Ok(recovery) };
        let mut sources = Sources::overlapping(spares, first.revision() - 1, last.revision());

        for stub in stubs {
            match self.shared.cache.get(&stub).or_else(|| sources.load(&stub)) {
                Some(copy) => recovery.add(copy)?,
                None => recovery.lost.entry(stub.key()).or_default().stubs.push_back(stub),
            }
        }
        Ok(recovery)
    }
}

impl Recovery {
    /// Returns whether each unreadable value has a copy.
    pub fn is_complete(&self) -> bool {
        self.lost.is_empty()
    }

    /// Looks for lost values among those that a write puts or compares. Pass the writes in the
    /// order of the log.
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn search(&mut self, write: Write<'_>) -> io::Result<()> {
        match write {
            Write::Put(PutRequest { key, value, .. }) => self.try_value(key, value),
            Write::Txn(txn) => self.search_txn(txn),
            Write::DeleteRange(_) | Write::Increment(_) => Ok(()),
        }
    }

    /// Makes all copies readable.
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_found()
    }

    fn search_txn(&mut self, txn: &TxnRequest) -> io::Result<()> {
        for comparison in &txn.compare {
            self.try_value(&comparison.key, compare::value(comparison))?;
        }

        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => self.try_value(&put.key, &put.value)?,
                Some(Request::RequestExpiringPut(put)) => self.try_value(&put.key, &put.value)?,
                Some(Request::RequestTxn(nested)) => self.search_txn(nested)?,
                Some(
                    Request::RequestRange(_)
                    | Request::RequestIncrement(_)
                    | Request::RequestDeleteRange(_),
                )
                | None => {}
            }
        }
        Ok(())
    }

    /// Recovers the lost versions of `key` that have this value.
    fn try_value(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let Some(versions) = self.lost.get_mut(key) else { return Ok(()) };
        versions.seek(value);

        // Restore all consecutive versions that have this value. A put with `ignore_value` creates
        // a version without repeating the value in the log.
        while let Some(copy) = self.take_next(key, value) {
            self.add(copy)?;
        }
        Ok(())
    }

    /// Removes the next lost version of a key, if it has this value.
    fn take_next(&mut self, key: &[u8], value: &[u8]) -> Option<Version> {
        let stubs = &mut self.lost.get_mut(key)?.stubs;
        let copy = stubs.front()?.with_value(value)?;

        stubs.pop_front();
        if stubs.is_empty() {
            self.lost.remove(key);
        }
        Some(copy)
    }

    /// Adds a recovered copy, and writes all waiting copies to the spool once they fill a flush.
    fn add(&mut self, copy: Version) -> io::Result<()> {
        self.found_bytes += copy.value_len() as u64;
        self.found.push(copy);

        let bytes_max = self.view.context().shared.value_limits().unflushed_bytes_max;
        if self.found_bytes < bytes_max { Ok(()) } else { self.write_found() }
    }

    /// Moves the found copies into one file, and redirects their reads to it.
    fn write_found(&mut self) -> io::Result<()> {
        let mut found = std::mem::take(&mut self.found);
        self.found_bytes = 0;
        if found.is_empty() {
            return Ok(());
        }

        found.sort_unstable_by_key(Version::position);
        let positions: Vec<_> = found.iter().map(Version::position).collect();

        let context = self.view.context();
        let block_bytes = context.shared.value_limits().block_bytes;
        let content = new_file(0, self.view.revision(), found.into_iter().map(Ok), block_bytes);
        let copies = Arc::new(File::open(self.spool.write(content)?));

        let files = context.files();
        for position in positions {
            let damaged = files.find(position.revision).expect("the search has read that file");
            damaged.redirect(position, &copies);
        }
        Ok(())
    }
}

impl LostVersions {
    /// Rotates the stubs until the first one with this value is at the front. The earlier stubs may
    /// never match, because the log may no longer have their puts.
    fn seek(&mut self, value: &[u8]) {
        if MISMATCHES_MAX <= self.mismatches {
            return;
        }

        let position = self.stubs.iter().position(|stub| stub.with_value(value).is_some());
        self.mismatches += position.unwrap_or(self.stubs.len());
        self.stubs.rotate_left(position.unwrap_or(0));
    }
}
