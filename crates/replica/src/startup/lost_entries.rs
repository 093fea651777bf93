//! The marker of a data directory whose log has lost acknowledged entries.
//!
//! Such a log is valid, so only the leader's heartbeats reveal the loss. The member then stops, and
//! the marker makes every later start treat the log as damaged (`replace_log.rs`).
//!
//! **Invariants**
//! - The member sends nothing once it has proof, and the marker is durable before it stops.
//! - The marker's name has the id of the data directory. A quarantine changes that id, so a crash
//!   cannot leave the new log marked, or the old one unmarked.

use quorate_log::{Disk, DiskFile, Identity, identity};
use quorate_raft::Event;

use crate::effects::Fatal;
use crate::membership::Members;
use crate::replica::Replica;
use crate::startup::marker;
use crate::state_machine::StateMachine;

/// An upper bound on the size of a marker, which holds the encoded members.
const MARKER_BYTES_MAX: usize = 1 << 20;

pub(crate) fn marker_name(identity: Identity) -> String {
    format!("lost-entries-{:016x}", identity.directory)
}

/// Returns the last known members if the log on `disk` is marked as having lost entries. They are
/// the peers to ask before a rejoin. The list is empty if the marker is unreadable.
#[must_use]
pub fn members_before_loss<D: Disk>(disk: &D) -> Option<Members> {
    let file = disk.open(&marker_name(identity(disk).ok()??)).ok()?;
    let mut bytes = vec![0; MARKER_BYTES_MAX];
    let count = file.read_at(&mut bytes, 0).unwrap_or(0);
    Some(Members::decode(&bytes[..count]).unwrap_or_default())
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Marks the data directory and fails if the core has proof that entries were lost.
    pub(crate) fn check_lost_entries(&self) -> Result<(), Fatal> {
        for event in &self.effects.events {
            if let Event::AcknowledgedEntryMissing { entry, is_proven: true } = event {
                let fatal = Fatal::EntriesLost { index: entry.index };
                let name = marker_name(self.snapshots.identity);
                return Err(
                    match marker::write(&self.snapshots.disk, &name, self.members().encode()) {
                        Ok(()) => fatal,
                        Err(error) => Fatal::Unmarked { cause: Box::new(fatal), error },
                    },
                );
            }
        }
        Ok(())
    }
}
