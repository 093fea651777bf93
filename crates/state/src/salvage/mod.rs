//! The tolerant reader, which serves `snapshot salvage` and the restore of a damaged backup or
//! archive (`docs/internals/snapshots.md`).
//!
//! [`Remains`] builds a state from the intact frames of its files. [`Salvage`] applies the log to
//! such a state, or to an intact one. No member runs this code on its own data.
//!
//! # Invariants
//!
//! - The result equals a state that the cluster has had, except for what a [`Loss`] names.
//! - Entries are applied only to an exact state. The log also has the writes that the cluster has
//!   refused, and any other state might accept them.

mod loss;

use std::io;

use bytes::Bytes;
use quorate_log::{Entry, EntryKind};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_raft::Index;
use quorate_replica::{Command, Members, RawStateMachine, ReplyMode, Version};
use quorate_store::Store;

pub use self::loss::Loss;
pub use crate::snapshot::Remains;
use crate::{Error, ServerState};

/// A state that may lack some data, and its position in the log.
#[derive(Debug)]
pub struct Salvage {
    /// The state. Some large values may be unreadable until [`Self::remove_lost_values`].
    pub state: ServerState,
    /// The last entry that the state includes.
    pub index: Index,
    /// The parts that the state lacks.
    pub missing: Vec<Loss>,
}

impl Salvage {
    /// Returns whether entries may be applied. An unreadable large value does not prevent that,
    /// because the state still has its key, its length and its checksum.
    pub fn is_exact(&self) -> bool {
        self.missing.is_empty()
    }

    /// Applies the entry after [`Self::index`]. Returns false if the replay must end: the state is
    /// not exact, an earlier entry is lost, or this one needs a lost value.
    ///
    /// # Errors
    /// Fails if the spool fails, or if the entry needs a later release.
    pub fn apply(&mut self, entry: Entry) -> io::Result<bool> {
        let Entry { id, kind, incarnation, body, .. } = entry;
        if !self.is_exact() || id.index != self.index.next() {
            return Ok(false);
        }

        if kind == EntryKind::Membership {
            let members = Members::decode(&body).ok_or_else(|| unknown(id.index))?;
            self.set_version(members.version)?;
        } else if kind == EntryKind::Command {
            let reply_mode = ReplyMode::NoReply;
            let command = Command { index: id.index, term: id.term, incarnation, body, reply_mode };

            // The replay ends exactly where a single member with these lost values would stop.
            self.state.continue_without_peers();
            match self.state.try_apply(&command) {
                Ok(_) => {}
                Err(Error::Unknown) => return Err(unknown(id.index)),
                Err(_) => return Ok(false),
            }
        }
        self.index = id.index;

        // A salvage takes no checkpoints, so old versions and large values would fill the memory.
        while self.state.maintain() {}
        self.state.spill()?;
        Ok(true)
    }

    /// Records that all entries after [`Self::index`] are missing.
    pub fn report_later_entries(&mut self) {
        self.missing.push(Loss::Entries { first: self.index.next(), revision: self.revision() });
    }

    /// Raises the revision to one that the cluster has reached, so that no number is used twice.
    pub fn raise_revision(&mut self, revision: i64) {
        let difference = revision.saturating_sub(self.revision());

        // This fails if the store already has that revision.
        self.state.store_mut().advance(difference).ok();
    }

    /// Sets the cluster version.
    ///
    /// # Errors
    /// Fails if this program does not support it.
    pub fn set_version(&mut self, version: Version) -> io::Result<()> {
        if !Version::CURRENT.covers(version) {
            return Err(io::Error::other(format!("the data needs quorate {version} or later")));
        }

        self.state.set_version(version);
        Ok(())
    }

    /// Ends the salvage with [`remove_lost_values`]. This reads all large values.
    pub fn remove_lost_values(&mut self) {
        remove_lost_values(self.state.store_mut(), &mut self.missing);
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
