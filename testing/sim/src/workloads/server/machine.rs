//! The server's state machine, with checks that need access to each member's own state.

use std::io::{self, Read};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_auth::Auth;
use quorate_queue::Topics;
use quorate_raft::Index;
use quorate_replica::sessions::SavedReply;
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, LocalCopies, OnDiskStatus, RawStateMachine, Release,
    ResourceStatus, ValueFile, ValueStore, Version, WriteSnapshot,
};
use quorate_state::{Attributes, Entry, Error, Reply, Saved, ServerState};
use quorate_store::{Status, Store, ValueFiles};

use crate::checkers::ensure;

/// A [`ServerState`] that checks its revisions, its saved replies and its restored checkpoints.
#[derive(Debug)]
pub struct CheckedState {
    pub(super) state: ServerState,
    /// The entry whose reply lacks a value. The simulation compares the replies of all members, so
    /// it treats that like an entry that cannot be applied.
    failure: Option<Failure>,
}

impl CheckedState {
    pub(super) fn new(store: Store) -> Self {
        Self::of(ServerState::new(store, Topics::new(), Auth::new(), Attributes::default()))
    }

    pub(super) fn of(state: ServerState) -> Self {
        Self { state, failure: None }
    }

    /// Checks that the store holds the same values as a copy of its readable versions.
    pub(super) fn check_idle(&self) -> Result<(), String> {
        let store = self.state.store();
        let views = store.reader().open_views();

        let copy = copy_of(store).map_err(|error| error.to_string())?;

        // Tombstones may remain for the next checkpoint.
        // The usage depends on where the large values are, and the copy has them in files.
        let is_comparable = store.status().large.bytes == 0 && !store.has_files();
        let sizes = |own: &Store| {
            let Status { keys, bytes_live, large, .. } = own.status();
            (keys, bytes_live, large.bytes, is_comparable.then(|| own.usage()))
        };
        let own = sizes(store);
        let needed = sizes(&copy);
        if own == needed && views == 0 {
            return Ok(());
        }

        Err(format!("its store has {views} views, and the sizes {own:?} instead of {needed:?}"))
    }

    fn revision(&self) -> i64 {
        self.state.store().status().revision
    }

    fn content_hash(&self) -> [u8; 4] {
        // A snapshot has the checksums of large values, so it needs no file, which may be damaged.
        let mut bytes = Vec::new();
        let store = self.state.store().snapshot();
        store.write_to(&mut bytes).expect("a vector accepts all bytes");

        let topics = self.state.topics().snapshot();
        topics.write_to(&mut bytes).expect("a vector accepts all bytes");
        crc32c::crc32c(&bytes).to_le_bytes()
    }

    /// Checks that a real member at the cluster version would know a command. The older programs of
    /// a simulation run the current code, so they would not stop at it.
    fn check_release(&self, command: &Command) {
        let release = self.state.cluster_version().release;
        if release == Release::CURRENT {
            return;
        }

        let Ok(entry) = Entry::decode(&command.body) else { return };
        ensure!(
            entry.release() <= release,
            Version,
            "entry {} precedes the upgrade that it needs: {entry:?}",
            command.index
        );
    }

    /// Applies one command, and checks that it needs no large value if the driver may apply it.
    fn apply_one(&mut self, command: &Command, replies: &mut Vec<Reply>) {
        let reader = self.state.store().reader();
        let loads = || reader.activity().file_reads.value() + reader.activity().cache_hits.value();
        let loads_before = loads();
        let is_short = self.state.is_short(&command.body);

        self.check_release(command);
        self.state.apply(slice::from_ref(command), replies);
        ensure!(
            !is_short || loads() == loads_before,
            Assertion,
            "the driver may apply entry {}, but it needs a value from a file",
            command.index
        );

        let unreadable = Err(Error::Store(quorate_store::Error::Unreadable));
        if replies.pop_if(|reply| *reply == unreadable).is_some() {
            let cause = "its reply lacks a value".to_owned();
            self.failure = Some(Failure { index: command.index, cause });
        }
    }
}

/// Returns the readable versions of a store. Fails if a value is lost.
fn copy_of(store: &Store) -> io::Result<Store> {
    let mut copy = Store::with_value_limits(store.reader().value_limits());
    let snapshot = store.snapshot();
    let files = snapshot.value_files(0).map(|file| copy.spool().write(file));
    let files = ValueFiles::open(files.collect::<io::Result<_>>()?)?;

    let mut keys = Vec::new();
    snapshot.write_to(&mut keys)?;
    copy.restore_spooled(files, &mut &keys[..])?;
    Ok(copy)
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl RawStateMachine for CheckedState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        let before = self.revision();
        let first = replies.len();
        for command in commands {
            if self.failure().is_some() {
                break;
            }
            self.apply_one(command, replies);
        }

        let after = self.revision();
        ensure!(
            before <= after,
            Monotonicity,
            "the revision of a store fell from {before} to {after}"
        );
        replies[first..].iter().for_each(check_saved);
    }

    fn version(&self) -> u32 {
        self.state.version()
    }

    fn set_version(&mut self, version: Version) {
        self.state.set_version(version);
    }

    fn open(&mut self) -> io::Result<()> {
        self.state.open()
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.state.on_disk()
    }

    fn commit(&mut self, first_checkpoint: Index) {
        self.state.commit(first_checkpoint);
    }

    fn fork_command(&self) -> Option<Bytes> {
        self.state.fork_command()
    }

    fn is_short(&self, command: &Bytes) -> bool {
        self.state.is_short(command)
    }

    fn maintain(&mut self) -> bool {
        self.state.maintain()
    }

    fn resource_status(&self) -> ResourceStatus {
        self.state.resource_status()
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        Some(self)
    }

    fn failure(&self) -> Option<Failure> {
        self.failure.clone().or_else(|| self.state.failure())
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.state.snapshot()
    }

    /// Adds a hash of the content. The digest is only copied, so it cannot reveal a wrong delta.
    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        let Checkpoint { head, chains, values } = self.state.checkpoint(stored);
        let hash = self.content_hash();
        Checkpoint {
            head: Box::new(move |out| out.write_all(&hash).and_then(|()| head(out))),
            chains,
            values,
        }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.state.restore(from)?;
        self.failure = None;
        Ok(())
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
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

        if let Err(error) = self.state.restore_checkpoint(chains, values, &mut head) {
            // If all reads succeeded, the checksums were valid, so no fault explains the error.
            ensure!(has_failed.load(Relaxed), StateMachineSafety, "{error}");
            return Err(error);
        }

        self.failure = None;
        ensure!(
            self.content_hash() == expected,
            StateMachineSafety,
            "the checkpoint at revision {} restored a history that differs from the captured one",
            self.revision()
        );
        Ok(())
    }

    fn discard(&mut self) -> bool {
        let is_discarded = self.state.discard();
        let read = self.state.store().reader().view().content_hash(0);
        ensure!(read.is_err(), StateMachineSafety, "a discarded store answered a read");
        is_discarded
    }

    fn digest(&self) -> u64 {
        self.state.digest()
    }
}

impl ValueStore for CheckedState {
    fn adopt(&mut self, files: Vec<ValueFile>, spares: Vec<ValueFile>) {
        self.state.adopt(files, spares);
    }

    fn set_sole_member(&mut self, is_sole_member: bool) {
        self.state.set_sole_member(is_sole_member);
    }

    fn search_copies(&mut self, copies: LocalCopies<'_>) {
        self.state.search_copies(copies);
    }

    fn load_values(&mut self, command: &Bytes) -> io::Result<()> {
        // A file may also fail after this step, in the middle of the entry. No simulated fault
        // falls between the two, so half of the commands skip the step.
        if command.len().is_multiple_of(2) {
            return Ok(());
        }
        self.state.load_values(command)
    }
}

/// A reader that sets a flag if it fails.
struct Observed<R>(R, Arc<AtomicBool>);

impl<R: Read> Read for Observed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect_err(|_| self.1.store(true, Relaxed))
    }
}

/// Checks that a final reply survives its encoding, as it must in a session.
fn check_saved(reply: &Reply) {
    let saved = Saved(reply.clone());
    if !saved.is_final() {
        return;
    }

    let mut bytes = Vec::new();
    saved.save(&mut bytes);

    let loaded = Saved::load(&bytes);
    ensure!(
        loaded.as_ref() == Some(&saved) && bytes.len() == saved.saved_len(),
        AtMostOnce,
        "a session would repeat the reply {reply:?} as {loaded:?}"
    );
}
