//! The server's state machine, with checks that need access to each member's own state.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quorate_auth::Auth;
use quorate_queue::Topics;
use quorate_replica::sessions::SavedReply;
use quorate_replica::{Checkpoint, Command, DeltaReader, RawStateMachine, Version, WriteSnapshot};
use quorate_state::{Attributes, Reply, Saved, ServerState};
use quorate_store::Store;

use crate::checkers::ensure;

/// A [`ServerState`] that checks its revisions, its saved replies and its restored checkpoints.
#[derive(Debug)]
pub struct CheckedState(pub(super) ServerState);

impl CheckedState {
    pub(super) fn new(store: Store) -> Self {
        Self(ServerState::new(store, Topics::new(), Auth::new(), Attributes::default()))
    }

    /// Checks that the store holds the same values as a copy of its readable versions.
    pub(super) fn check_idle(&self) -> Result<(), String> {
        let store = self.0.store();
        let views = store.reader().open_views();

        let mut bytes = Vec::new();
        let mut copy = Store::new();
        store.snapshot().write_to(&mut bytes).map_err(|error| error.to_string())?;
        copy.restore(&mut &bytes[..]).map_err(|error| error.to_string())?;

        // Tombstones may remain for the next checkpoint.
        let sizes = |store: &Store| (store.status().keys, store.status().bytes_live, store.usage());
        let own = sizes(store);
        let needed = sizes(&copy);
        if own == needed && views == 0 {
            return Ok(());
        }

        Err(format!("its store has {views} views, and the sizes {own:?} instead of {needed:?}"))
    }

    fn revision(&self) -> i64 {
        self.0.store().status().revision
    }

    fn content_hash(&self) -> [u8; 4] {
        let view = self.0.store().reader().view();
        let keys = view.content_hash(0).expect("the revision is current").to_le_bytes();

        // Only topics with a revision have deltas.
        let topics = self.0.topics().snapshot();
        if topics.revision().is_none() {
            return keys;
        }

        let mut bytes = keys.to_vec();
        topics.write_to(&mut bytes).expect("a vector accepts all bytes");
        crc32c::crc32c(&bytes).to_le_bytes()
    }
}

impl RawStateMachine for CheckedState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        let before = self.revision();
        let first = replies.len();
        self.0.apply(commands, replies);

        let after = self.revision();
        ensure!(
            before <= after,
            Monotonicity,
            "the revision of a store fell from {before} to {after}"
        );
        replies[first..].iter().for_each(check_saved);
    }

    fn version(&self) -> u32 {
        self.0.version()
    }

    fn set_version(&mut self, version: Version) {
        self.0.set_version(version);
    }

    fn maintain(&mut self) -> bool {
        self.0.maintain()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    /// Adds a hash of the content. The digest is only copied, so it cannot reveal a wrong delta.
    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        let Checkpoint { head, chains } = self.0.checkpoint(stored);
        let hash = self.content_hash();
        Checkpoint {
            head: Box::new(move |out| out.write_all(&hash).and_then(|()| head(out))),
            chains,
        }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        if chains.is_empty() {
            return self.restore(head);
        }

        let mut expected = [0; 4];
        head.read_exact(&mut expected)?;

        let has_failed = Arc::new(AtomicBool::new(false));
        let observe =
            |from: DeltaReader| Box::new(Observed(from, Arc::clone(&has_failed))) as DeltaReader;
        let observe_all =
            |deltas: Vec<DeltaReader>| Vec::from_iter(deltas.into_iter().map(observe));
        let chains = chains.into_iter().map(observe_all).collect();
        let mut head = Observed(head, Arc::clone(&has_failed));

        if let Err(error) = self.0.restore_checkpoint(chains, &mut head) {
            // If all reads succeeded, the checksums were valid, so no fault explains the error.
            ensure!(has_failed.load(Relaxed), StateMachineSafety, "{error}");
            return Err(error);
        }

        ensure!(
            self.content_hash() == expected,
            StateMachineSafety,
            "the checkpoint at revision {} restored a history that differs from the captured one",
            self.revision()
        );
        Ok(())
    }

    fn discard(&mut self) -> bool {
        let is_discarded = self.0.discard();
        let read = self.0.store().reader().view().content_hash(0);
        ensure!(read.is_err(), StateMachineSafety, "a discarded store answered a read");
        is_discarded
    }

    fn digest(&self) -> u64 {
        self.0.digest()
    }
}

/// A reader that sets a flag if it fails.
struct Observed<R>(R, Arc<AtomicBool>);

impl<R: Read> Read for Observed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect_err(|_| self.1.store(true, Relaxed))
    }
}

/// Checks that a reply survives its encoding, as it must in a session.
fn check_saved(reply: &Reply) {
    let saved = Saved(reply.clone());
    let mut bytes = Vec::new();
    saved.save(&mut bytes);

    let loaded = Saved::load(&bytes);
    ensure!(
        loaded.as_ref() == Some(&saved) && bytes.len() == saved.saved_len(),
        AtMostOnce,
        "a session would repeat the reply {reply:?} as {loaded:?}"
    );
}
