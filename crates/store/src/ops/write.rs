//! Puts and deletes, both as commands and inside transactions.
//!
//! All changes of a command share the next revision, and have sub-revisions starting at 0. Only the
//! command itself sees them until [`Change::publish`] publishes them atomically. A long command can
//! therefore release the lock between steps.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};
use quorate_proto::mvccpb::KeyValue;

use crate::hash::StateHash;
use crate::lease::{Attachment, Lease, LeaseTable, Terms, check_ttl};
use crate::limits::STEP_BYTES;
use crate::mvcc::history::Position;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::{Fields, Version};
use crate::ops::loads;
use crate::ops::range::header;
use crate::shared::load::Loader;
use crate::shared::{ReadContext, Shared, Status, Versions};
use crate::values::ValueSize;
use crate::{Error, ReplyMode};

/// The steps for adding a version, apart from its bytes.
pub(crate) const WRITE_STEPS: usize = 32;

/// The size of the smallest encoded pair. Loading this many bytes from a file counts as one pair of
/// a reply.
const PAIR_BYTES_MIN: usize = 8;

/// The unpublished changes of one command.
#[derive(Debug)]
pub(crate) struct Change<'c> {
    /// The status after these changes, except that the revision has not been incremented yet.
    status: Status,
    /// The number of changes.
    change_count: i64,
    hash: &'c mut StateHash,
    /// The number of pairs that the reply may still need.
    pub(crate) pairs_left: usize,
    /// True if a value of the reply was unreadable.
    lacks_value: bool,
    /// The leases that exist only for their keys, and have lost the last one. Each ends when the
    /// changes are published, unless the command has attached another key to it.
    unused: Vec<i64>,
    /// The steps of the changes.
    steps: usize,
    /// The versions whose values `ignore_value` copies, if they were in files.
    kept: BTreeMap<Position, Version>,
    loader: Loader,
    shared: &'c Shared,
}

impl<'c> Change<'c> {
    /// Starts an empty change on top of `status`, whose reply needs no pairs.
    pub(crate) fn new(shared: &'c Shared, status: Status, hash: &'c mut StateHash) -> Self {
        Self {
            status,
            change_count: 0,
            hash,
            pairs_left: 0,
            lacks_value: false,
            unused: Vec::new(),
            steps: 0,
            kept: BTreeMap::new(),
            loader: Loader::for_request(),
            shared,
        }
    }

    /// Loads the old value for a put with `ignore_value`, if it is in a file. This can fail, so it
    /// must precede the command's first change.
    pub(crate) fn load_kept(&mut self, request: &PutRequest) -> Result<(), Error> {
        if !request.ignore_value {
            return Ok(());
        }

        let context = self.context(self.shared);
        let old = context.at(&request.key, context.status.revision);
        if let Some(stub) = old.filter(Version::is_stub) {
            let loaded = loads::load(&context, &mut self.loader, &stub)?;
            self.kept.insert(stub.position(), loaded);
        }
        Ok(())
    }

    /// Returns the pair of a version for the reply. The caller must not hold the store's lock.
    ///
    /// If the reply has already used up `pairs_left`, a value in a file is omitted. An unreadable
    /// value is replaced with zeros. The command must not fail for that reason, because it succeeds
    /// on the other members.
    pub(crate) fn reply_pair(&mut self, version: &Version) -> KeyValue {
        let metadata = version.metadata();
        if !version.is_stub() {
            return version.key_value(&metadata);
        }
        if self.pairs_left == 0 {
            return version.key_only(&metadata);
        }

        self.pairs_left = self.pairs_left.saturating_sub(version.value_len() / PAIR_BYTES_MIN);

        // Read no further file after a failed load. No client receives an incomplete reply, so only
        // its size still matters, and a failing disk may be slow.
        let context = self.context(self.shared);
        if !self.lacks_value {
            match loads::load(&context, &mut self.loader, version) {
                Ok(loaded) => return loaded.key_value(&loaded.metadata()),
                Err(_) => self.lacks_value = true,
            }
        }

        self.shared.has_incomplete_reply.store(true, Ordering::Relaxed);
        KeyValue { value: vec![0; version.value_len()].into(), ..version.key_only(&metadata) }
    }

    /// Records that a sort by value has failed. The reply is useless, and needs no further pairs.
    pub(crate) fn on_failed_sort(&mut self) {
        self.shared.has_incomplete_reply.store(true, Ordering::Relaxed);
        self.shared.has_unsorted_reply.store(true, Ordering::Relaxed);
        self.pairs_left = 0;
    }

    /// Returns the store as the command itself sees it.
    pub(crate) fn context<'a>(&self, shared: &'a Shared) -> ReadContext<'a> {
        ReadContext { shared, status: self.visible_status(), pin: None, interrupt: None }
    }

    /// Returns the status as the command sees it. After its first change, the command sees the next
    /// revision.
    pub(crate) fn visible_status(&self) -> Status {
        let revision = self.status.revision + i64::from(self.change_count > 0);
        Status { revision, ..self.status }
    }

    /// Creates a lease for the keys of this command.
    pub(crate) fn grant(
        &mut self,
        versions: &mut Versions,
        id: i64,
        terms: Terms,
    ) -> Result<(), Error> {
        grant(versions, self.hash, id, terms)
    }

    /// Makes the changes visible to readers.
    pub(crate) fn publish(self, versions: &mut Versions) {
        versions.status = self.visible_status();
        self.shared.activity.apply_steps.add(self.steps as u64);
        for id in self.unused {
            maybe_end_unused(versions, self.hash, id);
        }
        versions.hash = *self.hash;
    }

    /// Returns the position of the next change.
    fn position(&self) -> Position {
        Position { revision: self.status.revision + 1, sub: self.change_count }
    }

    /// Returns the version `old` with its value. If it is a stub, [`Self::load_kept`] must have
    /// loaded it.
    fn take_kept(&mut self, old: &Version) -> Version {
        if !old.is_stub() {
            return old.clone();
        }
        self.kept.remove(&old.position()).expect("the value was loaded before the first change")
    }

    /// Moves a key between two leases, where 0 means no lease. Remembers the old lease if it must
    /// now end for lack of keys.
    fn attach(&mut self, leases: &mut LeaseTable, key: &[u8], from: i64, to: i64) {
        if from != to {
            leases.attach(Attachment { key: key.into(), from, to });
            self.unused.extend(leases.is_unused(from).then_some(from));
        }
    }

    /// Updates the totals for a `new` version, which follows `old`.
    fn count(&mut self, old: Option<&Version>, new: &Version) {
        self.change_count += 1;
        self.steps += WRITE_STEPS + new.record_bytes() / STEP_BYTES;
        self.status.checksum ^= old.map_or(0, Version::checksum) ^ new.checksum();

        // Add the new version to the totals of all versions. The old one stays in them until it is
        // compacted.
        self.status.versions += 1;
        self.status.bytes += new.bytes();
        self.status.usage.add(new.key_bytes(), new);
        self.status.usage.add_update(new);

        // Add a large value to the unflushed bytes, which trigger a checkpoint. Only a checkpoint
        // frees its memory.
        let inline_bytes_max = self.shared.inline_bytes_max;
        let large = ValueSize::of(new, inline_bytes_max);
        self.status.large += large;
        self.status.large_live += large;
        if 0 < large.memory {
            self.shared.unflushed_bytes.fetch_add(large.memory, Ordering::Relaxed);
        }

        // Replace the old version with the new one in the totals of the live keys, which exclude
        // tombstones.
        if let Some(old) = old.filter(|old| !old.is_tombstone()) {
            self.status.keys -= 1;
            self.status.bytes_live -= old.bytes();
            self.status.usage_live -= Usage::of(old.key_bytes(), old);
            self.status.large_live -= ValueSize::of(old, inline_bytes_max);
        }
        if !new.is_tombstone() {
            self.status.keys += 1;
            self.status.bytes_live += new.bytes();
            self.status.usage_live += Usage::of(new.key_bytes(), new);
        }
    }
}

/// Creates a lease. The caller must then publish the new `hash`.
pub(crate) fn grant(
    versions: &mut Versions,
    hash: &mut StateHash,
    id: i64,
    terms: Terms,
) -> Result<(), Error> {
    let Terms { ttl, needs_keys, .. } = terms;

    // The id 0 means that a key has no lease.
    if id == 0 {
        return Err(Error::Malformed);
    }
    check_ttl(ttl)?;
    if versions.leases.table.get(id).is_some() {
        return Err(Error::LeaseExists);
    }

    hash.grant(id, ttl);
    if needs_keys {
        hash.needs_keys(id);
    }
    let deadline_ms = terms.deadline_ms();
    if let Some(deadline_ms) = deadline_ms {
        hash.deadline(id, deadline_ms.get());
    }

    // Use the state hash as the lease's generation, which each expiry must repeat. Otherwise a
    // late expiry could end a new lease that reuses the id.
    let generation = hash.value();
    let lease = Lease { ttl, remaining: ttl, deadline_ms, generation, needs_keys, user: None };
    versions.leases.grant(id, lease);
    Ok(())
}

/// Ends a lease that exists only for its keys, if it has none left. Returns whether it has ended.
pub(crate) fn maybe_end_unused(versions: &mut Versions, hash: &mut StateHash, id: i64) -> bool {
    let is_unused = versions.leases.table.is_unused(id);
    if is_unused {
        hash.revoke(id);
        versions.hash = *hash;
        versions.leases.revoke(id);
    }
    is_unused
}

/// Rejects a put whose lease does not exist.
pub(crate) fn check_lease(versions: &Versions, request: &PutRequest) -> Result<(), Error> {
    let is_valid = request.lease == 0 || versions.leases.table.get(request.lease).is_some();
    if is_valid { Ok(()) } else { Err(Error::LeaseNotFound) }
}

/// Rejects a put that uses `ignore_value` or `ignore_lease` on a missing key.
pub(crate) fn check_ignore_flags(
    versions: &Versions,
    revision: i64,
    request: &PutRequest,
) -> Result<(), Error> {
    let needs_old_version = request.ignore_value || request.ignore_lease;
    if needs_old_version && versions.tree.at(&request.key, revision).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// Sets a key. This cannot fail, because the request was validated before the command's first
/// change. If the same transaction has since deleted the key, `ignore_value` and `ignore_lease`
/// have no effect.
///
/// Returns the previous version if the reply needs it, for [`put_response`].
pub(crate) fn put(
    versions: &mut Versions,
    change: &mut Change<'_>,
    request: &PutRequest,
    reply_mode: ReplyMode,
) -> Option<Version> {
    let mut previous = None;
    versions.tree.push(&request.key, |newest| {
        let old = newest.filter(|version| !version.is_tombstone());
        if request.prev_kv && reply_mode == ReplyMode::Reply {
            previous = old.cloned();
        }

        let new = next_version(change, &mut versions.leases.table, request, old);
        change.count(newest, &new);
        versions.history.record(&new, newest);
        new
    });

    previous
}

/// Creates the version that a put adds after the live version `old`. Records it in the hash, and
/// moves the key to its new lease.
fn next_version(
    change: &mut Change<'_>,
    leases: &mut LeaseTable,
    request: &PutRequest,
    old: Option<&Version>,
) -> Version {
    let Position { revision, sub } = change.position();
    let mut fields = Fields {
        create_revision: revision,
        version: 1,
        lease: request.lease,
        value: &request.value,
    };

    let mut old_lease = 0;
    if let Some(metadata) = old.map(Version::metadata) {
        old_lease = metadata.lease;
        fields.create_revision = metadata.create_revision;
        fields.version = metadata.version + 1;
        if request.ignore_lease {
            fields.lease = old_lease;
        }
    }

    // For `ignore_value`, use the old value that was loaded in advance. The caller holds the lock,
    // so no file may be read here.
    let kept = match old {
        Some(old) if request.ignore_value => Some(change.take_kept(old)),
        Some(_) | None => None,
    };
    if let Some(kept) = &kept {
        fields.value = kept.value(&kept.metadata());
    }

    change.attach(leases, &request.key, old_lease, fields.lease);
    change.hash.set((revision, sub), &request.key, fields.value, fields.lease);
    Version::set(revision, sub, &request.key, fields)
}

/// Returns the response to a put that has been made. If `previous` is a stub, the caller must not
/// hold the store's lock.
pub(crate) fn put_response(change: &mut Change<'_>, previous: Option<&Version>) -> PutResponse {
    let prev_kv = previous.map(|previous| change.reply_pair(previous));
    PutResponse { header: header(change.visible_status().revision), prev_kv }
}

/// Deletes a range of keys by adding a tombstone to each.
pub(crate) fn delete_range(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &DeleteRangeRequest,
) -> DeleteRangeResponse {
    shared.activity.deletes.add(1);
    let span = Span::new(&request.key, &request.range_end);
    let before = change.change_count;
    let mut prev_kvs = Vec::new();
    let mut batch = DeleteBatch { versions: Vec::new() };

    loop {
        // Collect the next batch of keys. The scan can start at the beginning each time, because it
        // skips the keys that the earlier batches have deleted.
        let context = change.context(shared);
        context.scan(&span, context.status.revision, &mut batch);

        // The reply may read files, so it is built before the lock is taken.
        if request.prev_kv {
            let pairs = change.pairs_left.min(batch.versions.len());
            prev_kvs.extend(batch.versions[..pairs].iter().map(|old| change.reply_pair(old)));
            change.pairs_left = change.pairs_left.saturating_sub(pairs);
        }

        // Delete the keys in small steps, and release the lock after each. Otherwise readers would
        // wait for the whole deletion.
        for step in batch.versions.chunks(DELETE_STEP) {
            let mut versions = shared.write();
            for old in step {
                delete(&mut versions, change, old.key_bytes());
            }
        }

        if batch.versions.len() < DELETE_BATCH {
            let header = header(change.visible_status().revision);
            return DeleteRangeResponse { header, deleted: change.change_count - before, prev_kvs };
        }
        batch.versions.clear();
    }
}

/// Ends a lease, deletes its keys in order, and publishes both.
pub(crate) fn revoke(shared: &Shared, mut change: Change<'_>, id: i64) -> Result<(), Error> {
    loop {
        let mut versions = shared.write();
        let keys = versions.leases.table.keys(id, b"", DELETE_STEP).ok_or(Error::LeaseNotFound)?;
        for key in &keys {
            delete(&mut versions, &mut change, key);
        }

        // After the last keys, end the lease and publish the deletions under the same lock.
        // Otherwise a snapshot could contain keys whose lease has ended.
        if keys.len() < DELETE_STEP {
            change.hash.revoke(id);
            versions.leases.revoke(id);
            change.publish(&mut versions);
            return Ok(());
        }
    }
}

/// Adds a tombstone to a live key, and detaches the key from its lease.
fn delete(versions: &mut Versions, change: &mut Change<'_>, key: &[u8]) {
    let Position { revision, sub } = change.position();
    versions.tree.push(key, |newest| {
        let lease = newest.map_or(0, |old| old.metadata().lease);
        change.attach(&mut versions.leases.table, key, lease, 0);

        let new = Version::tombstone(revision, sub, key);
        change.hash.remove((revision, sub), key);
        change.count(newest, &new);
        versions.history.record(&new, newest);
        new
    });
}

/// A visitor that collects the next versions to delete.
struct DeleteBatch {
    versions: Vec<Version>,
}

impl Visitor for DeleteBatch {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.versions.push(version.clone());
        if self.versions.len() < DELETE_BATCH {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

/// The number of keys that a deletion collects in one scan.
const DELETE_BATCH: usize = 1024;

/// The number of keys that are deleted before the lock is briefly released.
const DELETE_STEP: usize = 64;
