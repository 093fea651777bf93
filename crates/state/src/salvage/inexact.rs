//! Applying entries to a state that differs from the cluster's.
//!
//! After a loss, the revisions, the IDs of messages and the numbers of deliveries no longer match
//! those that later entries name. An ordinary apply would then fail each update by revision, and
//! acknowledge the wrong messages. One lost entry would cost all later ones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::entry::LeasedTxn;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, LeaseGrantRequest, PutRequest, TxnRequest};
use quorate_proto::v1::{CreateTopicRequest, TopicSettings, UpdateTopicRequest};
use quorate_queue::{Caller, Topics};
use quorate_replica::{Command, ReplyMode};
use quorate_store::{LEASE_TTL_MAX, Store, Write};

use super::{Loss, mod_revision};
use crate::{Entry, Error, Operation, ServerState};

/// The parts of a state that may differ from the cluster's, and the writes that depend on them.
#[derive(Debug, Default)]
pub(super) struct Inexact {
    /// The revision since which the keys are in doubt, if they are.
    keys_since: Option<i64>,
    doubts_topics: bool,
    has_wrong_history: bool,
    has_skipped_deliveries: bool,
    /// For each key, the newest revision in the cluster's numbering that an update has replaced.
    replaced: BTreeMap<Bytes, i64>,
    /// The keys and the topics whose writes may have had another result in the cluster.
    uncertain_keys: BTreeSet<KeyRange>,
    uncertain_topics: BTreeSet<String>,
    /// The leases whose grants are lost.
    unknown_leases: BTreeSet<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyRange {
    key: Bytes,
    range_end: Bytes,
}

/// Everything that an entry may write, in any branch.
#[derive(Default)]
struct Writes {
    keys: Vec<KeyRange>,
    leases: Vec<i64>,
    topics: Vec<String>,
    /// True if its effect depends on the current keys.
    reads_keys: bool,
    /// True if its effect depends on the current deliveries.
    reads_topics: bool,
}

impl Inexact {
    pub(super) fn doubts_keys(&self) -> bool {
        self.keys_since.is_some()
    }

    pub(super) fn has_doubts(&self) -> bool {
        self.doubts_keys() || self.doubts_topics
    }

    pub(super) fn has_wrong_history(&self) -> bool {
        self.has_wrong_history
    }

    /// Doubts the parts that a loss at `revision` affects.
    pub(super) fn on_loss(&mut self, loss: &Loss, revision: i64) {
        match loss {
            Loss::Changes(_) | Loss::EmptyLeases => {
                self.keys_since.get_or_insert(revision);
                self.has_wrong_history = true;
            }
            Loss::Messages(_) | Loss::Topics => self.doubts_topics = true,
            Loss::Entries { .. } | Loss::Users | Loss::Sessions => {
                self.keys_since.get_or_insert(revision);
                self.doubts_topics = true;
            }
            // These follow from one of the others, or end the salvage.
            Loss::Value(_)
            | Loss::Outcome { .. }
            | Loss::Versions { .. }
            | Loss::History
            | Loss::Lease(_)
            | Loss::Sends(_)
            | Loss::Deliveries
            | Loss::Recorded(_) => {}
        }
    }

    /// Records an entry that has failed here, because it needs a lost value.
    pub(super) fn on_lost_value(&mut self, entry: &Entry, revision: i64) {
        self.on_uncertain(Writes::of(entry), revision);
    }

    /// Applies an entry as far as the lost data allows, and records whatever is uncertain.
    pub(super) fn apply(&mut self, state: &mut ServerState, command: &Command, mut entry: Entry) {
        let writes = Writes::of(&entry);
        let revision = state.store().status().revision;

        if self.doubts_topics && is_consumption(&entry.operation) {
            self.has_skipped_deliveries = true;
            return;
        }

        let mut size_limits = Vec::new();
        if self.doubts_topics {
            self.prepare_topics(state, &mut entry, &writes);
            size_limits = self.lift_size_limits(state.topics_mut(), &writes);
        }
        if self.doubts_keys() {
            self.prepare_keys(state.store_mut(), command, &mut entry, &writes);
        }

        let command = Command { reply_mode: ReplyMode::Reply, ..command.clone() };
        let error = state.run_timed_entry(&command, entry).and_then(Result::err);
        for update in size_limits {
            state.topics_mut().update(&update, Caller::Root).ok();
        }

        if self.may_differ(&writes, error.as_ref()) {
            self.on_uncertain(writes, revision);
        }
        self.has_wrong_history |= self.doubts_keys();
    }

    /// Returns whether an entry may have had another result in the cluster.
    fn may_differ(&self, writes: &Writes, error: Option<&Error>) -> bool {
        // The cluster has refused a put if its lease had ended, instead of being lost.
        let has_unknown_lease = writes.leases.iter().any(|id| self.unknown_leases.contains(id));
        let needs_keys = writes.reads_keys || has_unknown_lease || error.is_some();
        let needs_topics = writes.reads_topics || (error.is_some() && !writes.topics.is_empty());

        (self.doubts_keys() && needs_keys)
            || (self.doubts_topics && needs_topics)
            || error == Some(&Error::Store(quorate_store::Error::Unreadable))
    }

    fn on_uncertain(&mut self, writes: Writes, revision: i64) {
        if !writes.keys.is_empty() {
            self.keys_since.get_or_insert(revision);
        }
        self.doubts_topics |= writes.reads_topics || !writes.topics.is_empty();
        self.has_skipped_deliveries |= writes.reads_topics;

        self.uncertain_keys.extend(writes.keys);
        self.uncertain_topics.extend(writes.topics);
    }

    /// Removes the obstacles that lost data would put in the way of an entry's sends.
    fn prepare_topics(&mut self, state: &mut ServerState, entry: &mut Entry, writes: &Writes) {
        if let Operation::Transact(request) = &mut entry.operation {
            request.acks.clear();
        }

        // No message is consumed any more, so the topics may exceed their share.
        entry.topics_usage_max = None;

        for topic in &writes.topics {
            let creation = CreateTopicRequest { topic: topic.clone(), settings: None };
            if state.topics_mut().create(&creation, Caller::Root).is_ok() {
                self.uncertain_topics.insert(topic.clone());
            }
        }
    }

    /// Lets an entry's topics exceed their sizes, because the skipped takes would fill them with
    /// finished jobs. Returns the updates that restore the limits.
    fn lift_size_limits(
        &mut self,
        topics: &mut Topics,
        writes: &Writes,
    ) -> Vec<UpdateTopicRequest> {
        let mut limits = Vec::new();
        for topic in &writes.topics {
            let settings = topics.reader().topic(topic).ok().and_then(|found| found.settings);
            let Some(limit) = settings.and_then(|settings| settings.max_bytes) else { continue };

            let update = |bytes| {
                let settings = TopicSettings { max_bytes: Some(bytes), ..Default::default() };
                UpdateTopicRequest { topic: topic.clone(), settings: Some(settings) }
            };
            topics.update(&update(0), Caller::Root).ok();
            limits.push(update(limit));

            // The cluster may have refused this send.
            self.uncertain_topics.insert(topic.clone());
        }
        limits
    }

    /// Removes the obstacles that lost data would put in the way of an entry's changes of keys.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other operation names such numbers")]
    fn prepare_keys(
        &mut self,
        store: &mut Store,
        command: &Command,
        entry: &mut Entry,
        writes: &Writes,
    ) {
        for &id in &writes.leases {
            if store.grant_lease(LeaseGrantRequest { id, ttl: LEASE_TTL_MAX }).is_ok() {
                self.unknown_leases.insert(id);
            }
        }

        let txn = match &mut entry.operation {
            Operation::Txn(txn) | Operation::LeasedTxn(LeasedTxn { txn, .. }) => Some(txn),
            Operation::Transact(request) => request.txn.as_mut(),
            // The generation of a lease is a hash of the state, so it no longer matches either.
            Operation::Expire(expiry) if expiry.term == command.term.value() => {
                for lease in &expiry.leases {
                    store.revoke_lease(lease.id).ok();
                }
                None
            }
            _ => None,
        };

        for compare in txn.map(|txn| &mut txn.compare).into_iter().flatten() {
            self.translate(store, compare, writes);
        }
    }

    /// Translates the revision that a comparison expects into this store's numbering.
    ///
    /// The client has read that revision of the key. It is the current one, unless the key is known
    /// to have changed since. So of several updates that expect the same revision, the first wins.
    fn translate(&mut self, store: &Store, compare: &mut Compare, writes: &Writes) {
        let is_by_revision = compare.result() == CompareResult::Equal
            && compare.target() == CompareTarget::Mod
            && compare.range_end.is_empty();
        let Some(TargetUnion::ModRevision(expected)) = &mut compare.target_union else { return };
        if !is_by_revision || *expected <= 0 {
            return;
        }

        let own = mod_revision(store, &compare.key);
        let replaced_before_loss = (own - 1).min(self.keys_since.unwrap_or(0));
        let replaced = self.replaced.get(&compare.key).copied().unwrap_or(replaced_before_loss);
        if *expected <= replaced {
            *expected = -1;
            return;
        }

        if let Some(written) = writes.keys.iter().find(|range| range.key == compare.key) {
            self.replaced.insert(written.key.clone(), *expected);
        }
        *expected = own;
    }

    pub(super) fn into_losses(self) -> Vec<Loss> {
        let mut losses = Vec::from_iter(self.has_skipped_deliveries.then_some(Loss::Deliveries));
        losses.extend(self.uncertain_topics.into_iter().map(Loss::Sends));
        losses.extend(self.unknown_leases.into_iter().map(Loss::Lease));

        for KeyRange { key, range_end } in self.uncertain_keys {
            losses.push(Loss::Outcome { key, range_end });
        }
        losses
    }
}

impl Writes {
    fn of(entry: &Entry) -> Self {
        let mut writes = Self::default();
        match entry.write() {
            Some(Write::Put(put)) => writes.add_put(put),
            Some(Write::DeleteRange(range)) => writes.add_keys(&range.key, &range.range_end),
            Some(Write::Txn(txn)) => writes.add_txn(txn),
            None => {}
        }

        if let Operation::Append(append) = &entry.operation {
            writes.topics.push(append.topic.clone());
        } else if let Operation::Transact(request) = &entry.operation {
            writes.topics.extend(request.appends.iter().map(|append| append.topic.clone()));
            writes.reads_topics = !request.acks.is_empty();
        }
        writes
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        self.reads_keys |= !txn.compare.is_empty();

        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => self.add_put(put),
                Some(Request::RequestDeleteRange(range)) => {
                    self.add_keys(&range.key, &range.range_end);
                }
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.add_keys(&put.key, &[]);
        self.reads_keys |= put.ignore_value || put.ignore_lease;
        if put.lease != 0 {
            self.leases.push(put.lease);
        }
    }

    fn add_keys(&mut self, key: &[u8], range_end: &[u8]) {
        // A slice of the entry would keep its whole block in memory.
        let key = Bytes::copy_from_slice(key);
        self.keys.push(KeyRange { key, range_end: Bytes::copy_from_slice(range_end) });
    }
}

/// Returns whether an operation selects messages by their order, state, IDs or deliveries.
fn is_consumption(operation: &Operation) -> bool {
    if let Operation::Purge(purge) = operation {
        return !purge.all;
    }

    matches!(
        operation,
        Operation::Take(_)
            | Operation::TakeWait(_)
            | Operation::Ack(_)
            | Operation::Extend(_)
            | Operation::Nack(_)
            | Operation::Redeliver(_)
    )
}
