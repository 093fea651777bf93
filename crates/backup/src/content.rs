//! The state that a backup contains.

use std::io::{self, Write};
use std::sync::Arc;

use quorate_node::internal::Storage;
use quorate_replica::{Deltas, Version};
use quorate_state::ServerState;
use quorate_state::snapshot::{Contents, Head, Keys, delta_pages};
use quorate_store::Delta;

/// A consistent snapshot of the store, the topics and the users.
#[derive(Debug)]
pub struct Content {
    /// The cluster version, whose formats the backup has.
    pub version: Version,
    /// The store.
    pub store: quorate_store::Snapshot,
    /// The topics.
    pub topics: quorate_queue::Snapshot,
    /// The users and roles.
    pub auth: Arc<quorate_auth::View>,
    /// The store's deltas in an earlier checkpoint. The messages are always written from memory.
    pub deltas: Option<Deltas<Storage>>,
    /// One line for each loss, if the state was salvaged. A restore then needs consent.
    pub missing: Vec<String>,
}

impl Content {
    /// Captures the state without copying it.
    pub fn of(state: &ServerState) -> Self {
        let store = state.store().snapshot();
        let topics = state.topics().snapshot();

        Self {
            version: state.cluster_version(),
            store,
            topics,
            auth: state.auth().view(),
            deltas: None,
            missing: Vec::new(),
        }
    }

    /// Writes the users, the topics and the store, without flushing `out`. Copies the deltas if
    /// possible, and encodes the remaining history from memory.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let deltas = self.deltas.as_ref().filter(|deltas| self.can_copy(deltas));
        let stored = deltas.map_or(0, Deltas::revision).cast_signed();
        let copies = deltas.map(Deltas::readers).unwrap_or_default();
        let keys = Keys::after_deltas(&self.store, copies, stored);

        // The empty parts belong to the old cluster.
        Head {
            sessions: None,
            missing: self.missing.clone(),
            members: Default::default(),
            alarms: Default::default(),
            times: Default::default(),
            lineage: Default::default(),
            backups: Default::default(),
            awaits_bump: false,
            auth: &self.auth,
            topics: &self.topics,
            contents: Contents::InSection,
        }
        .write(out, keys)
    }

    /// Returns whether the deltas are intact and free of compacted versions. A backup must not
    /// contain values that were deleted and compacted.
    fn can_copy(&self, deltas: &Deltas<Storage>) -> bool {
        if !self.store.can_continue(deltas.revision().cast_signed()) {
            return false;
        }

        // A delta from before the last compaction may still hold the versions that it removed.
        let compacted = self.store.view().status().compacted;
        for reader in deltas.readers() {
            let delta = Delta::open(delta_pages(reader));
            let is_current = delta.is_ok_and(|delta| delta.compacted() == compacted);
            if !is_current {
                return false;
            }
        }

        // This check reads every delta in full, so it comes last.
        if let Err(error) = deltas.verify() {
            tracing::warn!(%error, "the backup does not use a damaged delta");
            return false;
        }
        true
    }

    /// Returns the approximate encoded size.
    pub fn bytes_estimate(&self) -> u64 {
        let large = self.store.view().status().large;
        let store_bytes = self.store.bytes_estimate() + large.bytes;
        store_bytes.saturating_add(self.topics.bytes_estimate() + self.auth.usage())
    }
}
