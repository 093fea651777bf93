//! The tolerant reader, which serves `snapshot salvage` and the restore of a damaged backup or
//! archive (`docs/internals/snapshots.md`).
//!
//! [`Remains`] builds a state from the intact frames of its files. [`Salvage`] applies the
//! readable entries to such a state, or to an intact one. No member runs this code on its own data.
//!
//! **Invariant.** The result equals the cluster's state, except for what a [`Loss`] names.

mod inexact;
mod loss;

use std::io;

use bytes::Bytes;
use quorate_log::EntryKind;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RangeRequest};
use quorate_raft::Index;
use quorate_replica::{Command, Members, RawStateMachine, ReplyMode, Version};
use quorate_store::Store;

use self::inexact::Inexact;
pub use self::loss::Loss;
use crate::next_release::Proposers;
pub use crate::snapshot::Remains;
use crate::{Entry, Error, RELEASE, ServerState};

/// A state that may lack some data, and its position in the log.
#[derive(Debug)]
pub struct Salvage {
    state: ServerState,
    index: Index,
    losses: Vec<Loss>,
    inexact: Inexact,
}

/// The result of a [`Salvage`].
#[derive(Debug)]
pub struct Salvaged {
    /// The state. All of its values are readable.
    pub state: ServerState,
    /// The parts that it lacks.
    pub missing: Vec<Loss>,
}

impl Salvage {
    /// Begins with the state after the entry `index`.
    #[must_use]
    pub fn new(mut state: ServerState, index: Index) -> Self {
        state.continue_without_peers();
        Self { state, index, losses: Vec::new(), inexact: Inexact::default() }
    }

    /// Returns the current state.
    pub fn state(&mut self) -> &mut ServerState {
        &mut self.state
    }

    /// Returns the last entry that was applied or skipped.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the revision, unless a loss has made it differ from that of the cluster.
    pub fn exact_revision(&self) -> Option<i64> {
        (!self.inexact.doubts_keys()).then(|| self.revision())
    }

    /// Returns whether no loss has been found yet.
    pub fn is_complete(&self) -> bool {
        self.losses.is_empty() && !self.inexact.has_doubts()
    }

    /// Records a loss, on which the results of later entries may depend.
    pub fn add_loss(&mut self, loss: Loss) {
        self.inexact.on_loss(&loss, self.revision());
        self.losses.push(loss);
    }

    /// Records that the entries up to `last` are lost, unless they were applied.
    pub fn skip_through(&mut self, last: Index) {
        if last <= self.index {
            return;
        }

        let first = self.index.next();
        self.add_loss(Loss::Entries { first, last: Some(last), revision: self.revision() });
        self.index = last;

        // If a lost entry has ended an alarm, that alarm would refuse all later writes.
        self.state.clear_alarms();
    }

    /// Records that any further entries are lost.
    pub fn skip_rest(&mut self) {
        let first = self.index.next();
        self.losses.push(Loss::Entries { first, last: None, revision: self.revision() });
    }

    /// Raises the revision to one that the cluster has reached, so that no number is used twice.
    pub fn raise_revision(&mut self, revision: i64) {
        let difference = revision.saturating_sub(self.revision());

        // This fails if the store already has that revision.
        self.state.store_mut().advance(difference).ok();
    }

    /// Applies an entry, unless the state has it. Any entries before it are recorded as lost.
    ///
    /// # Errors
    /// Fails if the spool fails, or if the entry needs a later release.
    pub fn apply(&mut self, entry: quorate_log::Entry) -> io::Result<()> {
        let quorate_log::Entry { id, kind, incarnation, body, .. } = entry;
        if id.index <= self.index {
            return Ok(());
        }
        self.skip_through(Index::new(id.index.value() - 1));
        self.index = id.index;

        if kind == EntryKind::Membership {
            let members = Members::decode(&body).ok_or_else(|| unknown(id.index))?;
            self.set_version(members.version)?;
        } else if kind == EntryKind::Command {
            let reply_mode = ReplyMode::NoReply;
            let command = Command { index: id.index, term: id.term, incarnation, body, reply_mode };
            self.apply_command(&command)?;
        }

        // A salvage takes no checkpoints, so old versions and large values would fill the memory.
        while self.state.maintain() {}
        self.state.spill()
    }

    /// Sets the cluster version.
    ///
    /// # Errors
    /// Fails if this program does not support it.
    pub fn set_version(&mut self, version: Version) -> io::Result<()> {
        if !(Version { release: RELEASE, machine: 0 }).covers(version) {
            return Err(io::Error::other(format!("the data needs quorate {version} or later")));
        }

        self.state.set_version(version);
        Ok(())
    }

    fn apply_command(&mut self, command: &Command) -> io::Result<()> {
        let plain = Proposers::default().apply(command, self.state.cluster_version());
        let entry = match Entry::decode(&plain.body) {
            Ok(entry) => entry,
            Err(Error::Unknown) => return Err(unknown(command.index)),
            // Each member has skipped this entry too.
            Err(_) => return Ok(()),
        };

        if self.inexact.has_doubts() {
            self.inexact.apply(&mut self.state, &plain, entry);
        } else if self.state.try_apply(command).is_err() {
            self.inexact.on_lost_value(&entry, self.revision());
        }

        self.state.clear_failure();
        Ok(())
    }

    /// Ends the salvage. This reads all large values.
    #[must_use]
    pub fn finish(self) -> Salvaged {
        let Self { mut state, losses: mut missing, inexact, .. } = self;
        let store = state.store_mut();

        // The revisions of such a history would not be those that the clients have seen.
        if inexact.has_wrong_history() {
            let revision = store.status().revision;
            store.compact(CompactionRequest { revision, physical: false }).ok();
            missing.push(Loss::History);
        }

        remove_lost_values(store, &mut missing);
        missing.extend(inexact.into_losses());

        // A lease that has ended since is no loss.
        let reader = store.reader();
        missing.retain(|loss| !matches!(loss, Loss::Lease(id) if !reader.has_lease(*id)));
        Salvaged { state, missing }
    }

    fn revision(&self) -> i64 {
        self.state.store().status().revision
    }
}

/// Deletes the keys whose values are unreadable, and adds them to `missing`. If any value is, even
/// an old one, the history is compacted, because it cannot have a gap.
pub fn remove_lost_values(store: &mut Store, missing: &mut Vec<Loss>) {
    let lost = store.reader().view().find_lost_values();
    if lost.is_empty() {
        return;
    }

    for value in lost {
        if mod_revision(store, &value.key) == value.revision {
            let deletion = DeleteRangeRequest { key: value.key.clone(), ..Default::default() };
            store.delete_range_within(&deletion, 0);
            missing.push(Loss::Value(value.key));
        }
    }

    // A compaction keeps the changes of its own revision, so it needs one without changes.
    store.advance(1).ok();
    while store.free_compacted() {}
    if !missing.contains(&Loss::History) {
        missing.push(Loss::History);
    }
}

/// Returns the revision of a key's last put, or 0 if the key does not exist.
fn mod_revision(store: &Store, key: &Bytes) -> i64 {
    let request = RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
    let found = store.reader().range(&request).unwrap_or_default();
    found.kvs.first().map_or(0, |pair| pair.mod_revision)
}

fn unknown(index: Index) -> io::Error {
    io::Error::other(format!("log entry {index} needs a later release; upgrade quorate"))
}
