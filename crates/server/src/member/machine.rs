//! The state machine of a running member. It measures the state, and wakes the tasks that wait for
//! its changes. Nothing here influences the result of an entry.

use std::io::{self, Read};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use quorate_raft::Index;
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, OnDiskStatus, RawStateMachine, ResourceStatus,
    ValueFile, ValueStore, Version, WriteSnapshot,
};
use quorate_state::space::Space;
use quorate_state::{Backups, Changes, Entry, Principal, Reply, ServerState, forced_bump_at};
use tokio::sync::{Notify, watch};

use super::space::SharedSpace;
use crate::metrics::compaction::CompactionTimer;

/// The longest time for which an install waits for the views of the old state.
const VIEWS_WAIT_MAX: Duration = Duration::from_mins(5);
const VIEWS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The replicated state with its signals. Each signal precedes the replies of its batch.
#[derive(Debug)]
pub(crate) struct MeasuredState {
    pub(crate) state: ServerState,
    pub(crate) space: Arc<SharedSpace>,
    /// True from the discard of the state until a peer's snapshot is loaded.
    pub(crate) is_loading: watch::Sender<bool>,
    /// The signal that a caller may have lost a permission.
    pub(crate) auth_changes: watch::Sender<()>,
    /// The knowledge of the continuous backup.
    pub(crate) backups: watch::Sender<Backups>,
    /// The signal that follows each batch while a watch stream is open.
    pub(crate) applied: Arc<Notify>,
    /// The signal that the lease timers may have new work.
    pub(crate) timers_changed: Arc<Notify>,
    /// True while compacted versions are being freed.
    pub(crate) is_freeing: watch::Sender<bool>,
    pub(crate) compaction: CompactionTimer,
    /// True if a forced cluster continues with the numbers of its survivor.
    pub(crate) keeps_revision: bool,
}

impl MeasuredState {
    pub(crate) fn new(state: ServerState, space: Space, keeps_revision: bool) -> Self {
        Self {
            state,
            space: Arc::new(SharedSpace::new(space)),
            is_loading: watch::Sender::default(),
            auth_changes: watch::Sender::default(),
            backups: watch::Sender::default(),
            applied: Arc::default(),
            timers_changed: Arc::default(),
            is_freeing: watch::Sender::default(),
            compaction: CompactionTimer::default(),
            keeps_revision,
        }
    }

    /// Publishes the parts of the state that have changed since the last call.
    fn signal_changes(&mut self) {
        let Changes { auth, alarms, pause, backups, grant } = self.state.take_changes();
        if auth {
            self.auth_changes.send_replace(());
        }
        if backups {
            self.backups.send_replace(self.state.backups().clone());
        }
        if grant {
            self.timers_changed.notify_one();
        }
        if let Some(growth_max) = pause {
            self.space.with_time(|space, now| space.on_pause(now, growth_max));
        }
        if alarms {
            self.space.with(|space| space.on_alarms(self.state.alarms().clone()));
            self.space.alarms_changed.notify_one();
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl RawStateMachine for MeasuredState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        let begun = Instant::now();
        self.state.apply(commands, replies);
        self.compaction.metrics.applies.record(begun.elapsed());

        self.signal_changes();
    }

    fn version(&self) -> u32 {
        self.state.version()
    }

    fn set_version(&mut self, version: Version) {
        self.state.set_version(version);
        self.space.measure(&self.state);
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
        if self.keeps_revision {
            return None;
        }

        // A forced cluster has only this member, so this clock is the cluster's time.
        let time = UNIX_EPOCH.elapsed().unwrap_or_default();
        let entry = Entry {
            principal: Principal::System,
            time: Some(time.as_secs()),
            ..Entry::new(forced_bump_at(time))
        };
        Some(entry.encode())
    }

    fn is_short(&self, command: &Bytes) -> bool {
        self.state.is_short(command)
    }

    /// Also updates the usage. This happens before the replies release their reservations.
    fn maintain(&mut self) -> bool {
        if self.state.store().is_watched() {
            self.applied.notify_one();
        }

        let compacted = self.state.store().status().compacted;
        let has_more = self.compaction.measure(compacted, || self.state.maintain());
        self.space.measure(&self.state);

        // A physical compaction waits for this signal, and its client expects the new usage.
        self.is_freeing.send_if_modified(|is_freeing| {
            let has_changed = *is_freeing != has_more;
            *is_freeing = has_more;
            has_changed
        });
        has_more
    }

    fn resource_status(&self) -> ResourceStatus {
        let of_state = self.state.resource_status();
        self.space.with(|space| ResourceStatus {
            is_full: space.lacking_resource().is_some(),
            retains_too_much: of_state.retains_too_much || space.must_stop_applying(),
            ..of_state
        })
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        self.state.values()
    }

    fn failure(&self) -> Option<Failure> {
        self.state.failure()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.state.snapshot()
    }

    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        self.state.checkpoint(stored)
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        self.state.restore_checkpoint(chains, values, head)?;
        self.compaction.compacted = self.state.store().status().compacted;

        self.signal_changes();
        self.space.measure(&self.state);
        self.is_loading.send_replace(false);
        Ok(())
    }

    /// Also waits until no view retains the old state. Backups end at the signal, and a checkpoint
    /// or a long read soon finishes.
    fn discard(&mut self) -> bool {
        self.is_loading.send_replace(true);
        let is_discarded = self.state.discard();

        let deadline = Instant::now() + VIEWS_WAIT_MAX;
        while self.state.store().has_replaced_versions() {
            if Instant::now() > deadline {
                tracing::warn!(
                    "the old state is still in use, so the checkpoint needs more memory"
                );
                break;
            }
            thread::sleep(VIEWS_POLL_INTERVAL);
        }
        is_discarded
    }

    fn digest(&self) -> u64 {
        self.state.digest()
    }
}
