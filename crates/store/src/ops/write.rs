//! Puts and deletes, both as commands and inside transactions.
//!
//! All changes of a command share the next revision, and have sub-revisions starting at 0. Only the
//! command itself sees them until [`Change::publish`] publishes them atomically. A long command can
//! therefore release the lock between steps.

use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};

use crate::hash::StateHash;
use crate::lease::{Attachment, LeaseTable};
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::{Fields, Version};
use crate::mvcc::{ReadContext, Shared, Status, Versions};
use crate::ops::cost::{STEP_BYTES, WRITE_STEPS};
use crate::ops::range::header;
use crate::{Counter, Error, ReplyMode};

/// The unpublished changes of one command.
#[derive(Debug)]
pub(crate) struct Change<'c> {
    /// The status after these changes, except that the revision has not been incremented yet.
    status: Status,
    /// The number of changes.
    made: i64,
    hash: &'c mut StateHash,
    /// The number of pairs that the reply may still need.
    pub(crate) pairs_left: usize,
    /// The leases that have lost their last key, and end unless they get another.
    unused: Vec<i64>,
    /// The steps of the changes, and the counter that they are added to.
    steps: (usize, &'c Counter),
}

impl<'c> Change<'c> {
    /// Starts an empty change on top of `status`, whose reply needs no pairs.
    pub(crate) fn new(shared: &'c Shared, status: Status, hash: &'c mut StateHash) -> Self {
        let steps = (0, &shared.activity.apply_steps);
        Self { status, made: 0, hash, pairs_left: 0, unused: Vec::new(), steps }
    }

    /// Returns the store as the command itself sees it.
    pub(crate) fn context<'a>(&self, shared: &'a Shared) -> ReadContext<'a> {
        ReadContext { shared, status: self.visible_status(), pin: None, interrupt: None }
    }

    /// Returns the status as the command sees it. After its first change, the command sees the next
    /// revision.
    pub(crate) fn visible_status(&self) -> Status {
        let revision = self.status.revision + i64::from(self.made > 0);
        Status { revision, ..self.status }
    }

    /// Makes the changes visible to readers.
    pub(crate) fn publish(self, versions: &mut Versions) {
        versions.status = self.visible_status();
        self.steps.1.add(self.steps.0 as u64);
        for id in self.unused {
            maybe_end_unused(versions, self.hash, id);
        }
        versions.hash = *self.hash;
    }

    /// Returns the revision and sub-revision of the next change.
    fn position(&self) -> (i64, i64) {
        (self.status.revision + 1, self.made)
    }

    fn attach(&mut self, leases: &mut LeaseTable, key: &[u8], from: i64, to: i64) {
        if from != to {
            leases.attach(Attachment { key: key.into(), from, to });
            self.unused.extend(leases.is_unused(from).then_some(from));
        }
    }

    fn count(&mut self, old: Option<&Version>, new: &Version) {
        let live = |version: &&Version| !version.is_tombstone();
        self.made += 1;
        self.steps.0 += WRITE_STEPS + new.record_bytes() / STEP_BYTES;
        self.status.checksum ^= old.map_or(0, Version::checksum) ^ new.checksum();
        self.status.versions += 1;
        self.status.bytes += new.bytes();
        self.status.usage.add(new.key_bytes(), new);
        self.status.usage.add_update(new);

        if let Some(old) = old.filter(live) {
            self.status.keys -= 1;
            self.status.bytes_live -= old.bytes();
            self.status.usage_live -= Usage::of(old.key_bytes(), old);
        }
        if let Some(new) = Some(new).filter(live) {
            self.status.keys += 1;
            self.status.bytes_live += new.bytes();
            self.status.usage_live += Usage::of(new.key_bytes(), new);
        }
    }
}

/// Ends a lease that needs keys and has none. Returns whether it did.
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
    let keeps = request.ignore_value || request.ignore_lease;
    if keeps && versions.tree.at(&request.key, revision).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// Sets a key. This cannot fail, because the request was validated before the command's first
/// change. If the same transaction has since deleted the key, `ignore_value` and `ignore_lease`
/// have no effect.
pub(crate) fn put(
    versions: &mut Versions,
    change: &mut Change<'_>,
    request: &PutRequest,
    reply_mode: ReplyMode,
) -> PutResponse {
    let (revision, sub) = change.position();
    let mut response = PutResponse { header: header(revision), prev_kv: None };
    versions.tree.push(&request.key, |newest| {
        let old = newest.filter(|version| !version.is_tombstone());
        let metadata = old.map(Version::metadata);
        let old = old.zip(metadata.as_ref());
        if request.prev_kv && reply_mode == ReplyMode::Reply {
            response.prev_kv = old.map(|(old, metadata)| old.key_value(metadata));
        }

        let kept = |ignore: bool| old.filter(|_| ignore);
        let value = kept(request.ignore_value)
            .map_or(&request.value[..], |(old, metadata)| old.value(metadata));
        let lease =
            kept(request.ignore_lease).map_or(request.lease, |(_, metadata)| metadata.lease);
        let old_lease = old.map_or(0, |(_, metadata)| metadata.lease);
        change.attach(&mut versions.leases.table, &request.key, old_lease, lease);

        let fields = Fields {
            create_revision: old.map_or(revision, |(_, metadata)| metadata.create_revision),
            version: old.map_or(1, |(_, metadata)| metadata.version + 1),
            lease,
            value,
        };
        let new = Version::set(revision, sub, &request.key, fields);

        change.hash.set((revision, sub), &request.key, value, lease);
        change.count(newest, &new);
        versions.history.record(&new, newest);
        new
    });

    response
}

/// Deletes a range of keys by adding a tombstone to each.
pub(crate) fn delete_range(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &DeleteRangeRequest,
) -> DeleteRangeResponse {
    shared.activity.deletes.add(1);
    let span = Span::new(&request.key, &request.range_end);
    let before = change.made;
    let mut prev_kvs = Vec::new();
    let mut batch = DeleteBatch(Vec::new());

    loop {
        // Each scan skips the keys that the earlier ones have deleted.
        let context = change.context(shared);
        context.scan(&span, context.status.revision, &mut batch);

        let pairs = if request.prev_kv { change.pairs_left.min(batch.0.len()) } else { 0 };
        prev_kvs.extend(batch.0[..pairs].iter().map(|old| old.key_value(&old.metadata())));
        change.pairs_left -= pairs;

        for step in batch.0.chunks(DELETE_STEP) {
            let mut versions = shared.write();
            step.iter().for_each(|old| delete(&mut versions, change, old.key_bytes()));
        }

        if batch.0.len() < DELETE_BATCH {
            let header = header(change.visible_status().revision);
            return DeleteRangeResponse { header, deleted: change.made - before, prev_kvs };
        }
        batch.0.clear();
    }
}

/// Ends a lease, deletes its keys in order, and publishes both.
pub(crate) fn revoke(shared: &Shared, mut change: Change<'_>, id: i64) -> Result<(), Error> {
    loop {
        let mut versions = shared.write();
        let keys = versions.leases.table.keys(id, b"", DELETE_STEP).ok_or(Error::LeaseNotFound)?;
        keys.iter().for_each(|key| delete(&mut versions, &mut change, key));
        if keys.len() < DELETE_STEP {
            change.hash.revoke(id);
            versions.leases.revoke(id);
            change.publish(&mut versions);
            return Ok(());
        }
    }
}

fn delete(versions: &mut Versions, change: &mut Change<'_>, key: &[u8]) {
    let (revision, sub) = change.position();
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
struct DeleteBatch(Vec<Version>);

impl Visitor for DeleteBatch {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.0.push(version.clone());
        if self.0.len() < DELETE_BATCH { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

/// The number of keys that a deletion collects in one scan.
const DELETE_BATCH: usize = 1024;

/// The number of keys that are deleted before the lock is briefly released.
const DELETE_STEP: usize = 64;
