//! The chains of deltas in a server's checkpoint (`docs/internals/snapshots.md`).
//!
//! Chain 0 has the store, and chain 1 has the contents of the messages. These numbers are part of
//! the format.

use std::io;
use std::sync::Arc;

use quorate_codec::Pages;
use quorate_replica::{Base, DeltaReader, History};

use super::sections::{Label, from_file, into_file};
use super::{DELTA, MESSAGES, invalid};

/// The deltas of a checkpoint, oldest first.
pub(super) struct Chains {
    pub(super) store: Vec<DeltaReader>,
    pub(super) messages: Vec<DeltaReader>,
}

impl Chains {
    /// Assigns the chains to their parts. Rejects an unknown one, whose data would be lost.
    pub(super) fn new(chains: Vec<Vec<DeltaReader>>) -> io::Result<Self> {
        let mut chains = chains.into_iter();
        let store = open_all(DELTA, chains.next().unwrap_or_default());
        let messages = open_all(MESSAGES, chains.next().unwrap_or_default());

        if chains.next().is_some() {
            return Err(invalid("the checkpoint has an unknown chain of deltas; upgrade quorate"));
        }
        Ok(Self { store, messages })
    }
}

/// Returns the pages in a file of the store's chain.
#[must_use]
pub fn delta_pages(file: DeltaReader) -> Pages {
    from_file(DELTA, file)
}

fn open_all(label: Label<'static>, files: Vec<DeltaReader>) -> Vec<DeltaReader> {
    files.into_iter().map(|file| -> DeltaReader { Box::new(from_file(label, file)) }).collect()
}

/// Returns the history of the store, whose durable deltas end at the revision `stored`.
pub(crate) fn store(store: quorate_store::Snapshot, stored: i64) -> History {
    let base = store.base().map(|pages| Base {
        revision: store.view().status().compacted.cast_unsigned(),
        bytes: store.base_bytes_estimate(),
        content: into_file(DELTA, pages),
    });

    History {
        base,
        revision: store.view().revision().cast_unsigned(),
        bytes: store.bytes_estimate(),
        can_continue: store.can_continue(stored),
        merges_from_memory: false,
        encode: Box::new(|earlier, after| {
            let pages = store.into_delta(open_all(DELTA, earlier), after.cast_signed())?;
            Ok(into_file(DELTA, pages))
        }),
    }
}

/// Returns the history of the messages, whose durable deltas end at the revision `stored`.
pub(crate) fn messages(topics: &Arc<quorate_queue::Snapshot>, stored: u64) -> Option<History> {
    // An empty section cannot have deltas.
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
        encode: Box::new(move |_, after| Ok(into_file(MESSAGES, topics.into_delta(after)))),
        base: None,
    })
}
