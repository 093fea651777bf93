//! Puts and deletes, both as commands and inside transactions.
//!
//! All changes of a command share the next revision, and have sub-revisions starting at 0. Only the
//! command itself sees them until [`Change::publish`] publishes them atomically. A long command can
//! therefore release the lock between steps.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};
use quorate_proto::mvccpb::KeyValue;

use crate::hash::StateHash;
use crate::lease::Attachment;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::{Fields, Version};
use crate::mvcc::{ReadContext, Shared, Status, Versions};
use crate::ops::range::header;
use crate::ops::work_limit::WorkLimit;
use crate::{Error, ReplyMode};

/// The unpublished changes of one command.
#[derive(Debug)]
pub(crate) struct Change<'c> {
    /// The status after these changes, except that the revision has not been incremented yet.
    status: Status,
    /// The number of changes.
    made: i64,
    hash: &'c mut StateHash,
    /// The limits on the command. A put and a revocation have none.
    work_limit: Option<&'c WorkLimit>,
    /// The keys that change their lease. A rollback discards them.
    attachments: Vec<Attachment>,
}

impl<'c> Change<'c> {
    /// Starts an empty change on top of `status`.
    pub(crate) fn new(
        status: Status,
        hash: &'c mut StateHash,
        work_limit: Option<&'c WorkLimit>,
    ) -> Self {
        Self { status, made: 0, hash, work_limit, attachments: Vec::new() }
    }

    /// Returns the store as the command itself sees it.
    pub(crate) fn context<'a>(&self, shared: &'a Shared) -> ReadContext<'a>
    where
        'c: 'a,
    {
        ReadContext {
            shared,
            status: self.visible_status(),
            pin: None,
            work_limit: self.work_limit,
        }
    }

    /// Charges the returned pairs to the work limit.
    pub(crate) fn charge(&self, pairs: &[KeyValue]) -> Result<(), Error> {
        let Some(work_limit) = self.work_limit else { return Ok(()) };
        pairs.iter().try_for_each(|pair| work_limit.charge_pair(pair))
    }

    /// Returns the status as the command sees it. After its first change, the command sees the next
    /// revision.
    pub(crate) fn visible_status(&self) -> Status {
        let revision = self.status.revision + i64::from(self.made > 0);
        Status { revision, ..self.status }
    }

    /// Returns whether there are changes.
    pub(crate) fn has_writes(&self) -> bool {
        self.made > 0
    }

    /// Makes the changes visible to readers.
    pub(crate) fn publish(self, versions: &mut Versions) {
        versions.status = self.visible_status();
        let left = self.attachments.iter().map(|attachment| attachment.from);
        let left: Vec<_> = left.filter(|id| *id != 0).collect();
        for attachment in self.attachments {
            versions.leases.table.attach(attachment);
        }
        for id in left {
            maybe_end_unused(versions, self.hash, id);
        }
        versions.hash = *self.hash;
    }

    /// Returns the revision and sub-revision of the next change.
    fn position(&self) -> (i64, i64) {
        (self.status.revision + 1, self.made)
    }

    fn attach(&mut self, key: &[u8], from: i64, to: i64) {
        if from != to {
            self.attachments.push(Attachment { key: key.into(), from, to });
        }
    }

    fn count(&mut self, old: Option<&Version>, new: &Version) {
        let live = |version: &&Version| !version.is_tombstone();
        self.made += 1;
        self.status.checksum ^= old.map_or(0, Version::checksum) ^ new.checksum();
        self.status.versions += 1;
        self.status.bytes += new.bytes();
        self.status.usage.add(new.key_bytes(), new);
        if let Some(old) = old.filter(live) {
            self.status.keys -= 1;
            self.status.bytes_live -= old.bytes();
        }
        if let Some(new) = Some(new).filter(live) {
            self.status.keys += 1;
            self.status.bytes_live += new.bytes();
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
        change.attach(&request.key, old.map_or(0, |(_, metadata)| metadata.lease), lease);
        let fields = Fields {
            create_revision: old.map_or(revision, |(_, metadata)| metadata.create_revision),
            version: old.map_or(1, |(_, metadata)| metadata.version + 1),
            lease,
            value,
        };
        let new = Version::set(revision, sub, &request.key, fields);
        change.hash.set((revision, sub), &request.key, value, lease);
        change.count(newest, &new);
        versions.journal.record(&new, newest);
        new
    });
    response
}

/// Deletes a range of keys by adding a tombstone to each.
///
/// # Errors
/// Fails if the requested previous pairs exceed the work limit. No key is deleted in that case.
pub(crate) fn delete_range(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Error> {
    shared.activity.deletes.add(1);
    let context = change.context(shared);
    let mut collector = DeleteCollector {
        keys: Vec::new(),
        pairs: Vec::new(),
        wants_pairs: request.prev_kv,
        work_limit: context.work_limit,
        error: None,
    };
    let span = Span::new(&request.key, &request.range_end);
    context.scan(&span, context.status.revision, &mut collector);
    if let Some(error) = collector.error {
        return Err(error);
    }
    delete_all(shared, change, &collector.keys);
    let deleted = i64::try_from(collector.keys.len()).expect("the number of keys fits");
    let header = header(change.visible_status().revision);
    Ok(DeleteRangeResponse { header, deleted, prev_kvs: collector.pairs })
}

/// Ends a lease, deletes its keys in order, and publishes both.
pub(crate) fn revoke(shared: &Shared, mut change: Change<'_>, id: i64) -> Result<(), Error> {
    let keys = shared.read().leases.table.keys(id).ok_or(Error::LeaseNotFound)?;
    delete_all(shared, &mut change, &keys);
    change.attachments.clear();
    change.hash.revoke(id);
    let mut versions = shared.write();
    let keys = versions.leases.revoke(id);
    change.publish(&mut versions);
    // Freeing many keys is slow, so do it outside the lock.
    drop(versions);
    drop(keys);
    Ok(())
}

fn delete_all(shared: &Shared, change: &mut Change<'_>, keys: &[Bytes]) {
    for keys in keys.chunks(DELETE_STEP) {
        let mut versions = shared.write();
        for key in keys {
            delete(&mut versions, change, key);
        }
    }
}

fn delete(versions: &mut Versions, change: &mut Change<'_>, key: &[u8]) {
    let (revision, sub) = change.position();
    versions.tree.push(key, |newest| {
        change.attach(key, newest.map_or(0, |old| old.metadata().lease), 0);
        let new = Version::tombstone(revision, sub, key);
        change.hash.remove((revision, sub), key);
        change.count(newest, &new);
        versions.journal.record(&new, newest);
        new
    });
}

/// A visitor that collects the keys to delete.
struct DeleteCollector<'b> {
    keys: Vec<Bytes>,
    pairs: Vec<KeyValue>,
    wants_pairs: bool,
    work_limit: Option<&'b WorkLimit>,
    /// The error that stopped the scan.
    error: Option<Error>,
}

impl Visitor for DeleteCollector<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.keys.push(version.key());
        if self.wants_pairs {
            let pair = version.key_value(&version.metadata());
            self.error = self.work_limit.and_then(|work_limit| work_limit.charge_pair(&pair).err());
            self.pairs.push(pair);
        }
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// The number of keys that are deleted before the lock is briefly released.
const DELETE_STEP: usize = 64;
