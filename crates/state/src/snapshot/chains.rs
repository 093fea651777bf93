//! The chains of deltas in a server's checkpoint (`docs/internals/snapshots.md`).
//!
//! Chain 0 has the store, and chain 1 has the contents of the messages. These numbers are part of
//! the format.

use std::io;
use std::sync::Arc;

use quorate_replica::{DeltaReader, History};

use super::invalid;

/// The deltas of a checkpoint, oldest first.
pub(super) struct Chains {
    pub(super) store: Vec<DeltaReader>,
    pub(super) messages: Vec<DeltaReader>,
}

impl Chains {
    /// Assigns the chains to their parts. Rejects an unknown one, whose data would be lost.
    pub(super) fn new(chains: Vec<Vec<DeltaReader>>) -> io::Result<Self> {
        let mut chains = chains.into_iter();
        let store = chains.next().unwrap_or_default();
        let messages = chains.next().unwrap_or_default();

        if chains.next().is_some() {
            return Err(invalid("the checkpoint has an unknown chain of deltas; upgrade quorate"));
        }
        Ok(Self { store, messages })
    }
}

/// Returns the history of the messages, whose durable deltas end at the revision `stored`.
pub(crate) fn messages(topics: &Arc<quorate_queue::Snapshot>, stored: u64) -> Option<History> {
    // A section that is omitted cannot have deltas.
    if topics.is_untouched() {
        return None;
    }

    let revision = topics.revision();
    let topics = Arc::clone(topics);
    Some(History {
        revision,
        bytes: topics.bytes_estimate(),
        // Without messages, a new chain costs nothing, and removes the old bodies from the disk.
        can_continue: stored <= revision && topics.message_count() > 0,
        // Each message knows its revision. A merge from memory also drops the consumed messages.
        merges_from_memory: true,
        encode: Box::new(move |_, after| Ok(topics.into_delta(after))),
        base: None,
    })
}
