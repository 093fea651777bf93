//! Schedules and serves snapshots, compacts the log, and prunes old snapshots (§7).
//!
//! **Invariants.** The last two snapshots are kept, together with all entries after the older one.
//! If the newer snapshot is damaged, recovery replays the log from the older one. The next snapshot
//! is postponed while a peer needs the older snapshot or the entries after it. A limit on the log
//! size bounds this delay.

mod fetch;
pub(crate) mod job;
pub(crate) mod meta;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_log::{Disk, Identity, SnapshotFile};
use quorate_raft::{EntryId, Index, Instant, NodeId, PeerView, ReplicationState};

use crate::effects::Notice;
use crate::message::{Body, PeerMessage, SnapshotChunk};
use crate::replica::Replica;
use crate::replica::retry::Retry;
use crate::snapshot::fetch::Fetch;
use crate::snapshot::fetch::window::WINDOW_MAX;
use crate::snapshot::job::{SnapshotDone, SnapshotJob};
use crate::snapshot::meta::Meta;
use crate::state_machine::StateMachine;

/// The number of election timeouts after which a peer that makes no progress no longer delays a
/// snapshot. The value is high because a peer may need a long time to restore a large state.
const SILENCE_MAX: u32 = 30;

/// The maximum log size while snapshots are postponed for a peer, in snapshot intervals. An
/// interval is the bytes of entries between two snapshots. At other times the log holds up to two
/// intervals.
const HELD_INTERVALS: u64 = 6;

/// The policy for snapshots and log compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// The bytes of applied entries between two snapshots. The default is 64 MiB.
    ///
    /// The actual interval is at least half the size of the last snapshot, to limit the I/O spent
    /// on snapshots. The log holds up to two such intervals, or up to six while a peer catches up.
    pub log_bytes: u64,
    /// The minimum bytes of entries kept before a snapshot, so that a slightly lagging member needs
    /// no snapshot. The default is 16 MiB. Compaction removes whole segments (32 MiB), so up to one
    /// more segment is kept.
    pub trailing_bytes: u64,
    /// The bytes of a snapshot file sent in one message. The default is 512 KiB.
    pub part_bytes: usize,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self { log_bytes: 64 << 20, trailing_bytes: 16 << 20, part_bytes: 512 << 10 }
    }
}

/// A complete snapshot of this member.
#[derive(Debug)]
struct Retained<D: Disk> {
    file: Arc<SnapshotFile<D>>,
    /// The value of [`Snapshots::applied_bytes`] when the snapshot was taken.
    taken_bytes: u64,
    /// The time at which a peer last requested a part.
    requested_at: Option<Instant>,
}

impl<D: Disk> Retained<D> {
    fn new(file: SnapshotFile<D>, taken_bytes: u64) -> Self {
        Self { file: Arc::new(file), taken_bytes, requested_at: None }
    }
}

/// A member's snapshots.
#[derive(Debug)]
pub(crate) struct Snapshots<D: Disk> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    policy: SnapshotPolicy,
    /// The newest complete snapshot.
    newest: Option<Retained<D>>,
    /// The previous snapshot. The log still has all entries after it.
    older: Option<Retained<D>>,
    /// The bytes of entries applied by this incarnation.
    applied_bytes: u64,
    /// The value of `applied_bytes` when the latest snapshot was started.
    taken_bytes: u64,
    /// Samples of the applied index and `applied_bytes`, oldest first.
    samples: VecDeque<(Index, u64)>,
    /// Set while a snapshot is being written. The log may be compacted up to this index afterwards.
    pub(crate) writing: Option<Index>,
    /// Snapshots before this entry are removed once the log no longer needs them.
    prune_before: Option<EntryId>,
    /// The queue of short jobs, which run one at a time.
    pub(crate) jobs: VecDeque<SnapshotJob<D>>,
    is_job_running: bool,
    /// The snapshot that is being received.
    pub(crate) fetch: Option<Fetch<D>>,
    /// The delay between a failed fetch and the next one.
    pub(crate) fetch_retry: Retry,
    /// The partly received snapshot on disk, whose transfer can be resumed.
    pub(crate) begun: Option<EntryId>,
    /// The peer that sent an unusable snapshot. The next fetch tries another peer.
    pub(crate) failed: Option<NodeId>,
}

impl<D: Disk> Snapshots<D> {
    pub(crate) fn new(
        disk: D,
        identity: Identity,
        policy: SnapshotPolicy,
        [newest, older]: [Option<SnapshotFile<D>>; 2],
        election_timeout: Duration,
    ) -> Self {
        Self {
            disk,
            identity,
            policy,
            newest: newest.map(|file| Retained::new(file, 0)),
            older: older.map(|file| Retained::new(file, 0)),
            applied_bytes: 0,
            taken_bytes: 0,
            samples: VecDeque::new(),
            writing: None,
            prune_before: None,
            jobs: VecDeque::new(),
            is_job_running: false,
            fetch: None,
            fetch_retry: Retry::new(election_timeout),
            begun: None,
            failed: None,
        }
    }

    /// Returns the last entry of the newest snapshot.
    pub(crate) fn point(&self) -> EntryId {
        self.newest.as_ref().map_or(EntryId::ZERO, |kept| kept.file.point())
    }

    /// Records that `bytes` of entries were applied, up to `index`.
    pub(crate) fn on_applied(&mut self, index: Index, bytes: u64) {
        self.applied_bytes += bytes;
        let step = (self.policy.trailing_bytes / 8).max(1);
        let last = self.samples.back().map_or(0, |(_, bytes)| *bytes);
        if last + step <= self.applied_bytes {
            self.samples.push_back((index, self.applied_bytes));
        }
    }

    /// Returns the bytes of entries between two snapshots.
    fn interval(&self) -> u64 {
        let last = self.newest.as_ref().map_or(0, |kept| kept.file.file_bytes());
        self.policy.log_bytes.max(last / 2)
    }

    fn is_due(&self) -> bool {
        self.writing.is_none() && self.interval() <= self.applied_bytes - self.taken_bytes
    }

    /// Returns whether the log may grow further for a peer that needs it.
    fn may_grow_for_peers(&self) -> bool {
        let oldest = self.older.as_ref().map_or(0, |kept| kept.taken_bytes);
        self.applied_bytes - oldest < self.interval().saturating_mul(HELD_INTERVALS)
    }

    /// Returns whether a peer has recently requested a part of the older snapshot, which the next
    /// snapshot would remove.
    fn is_older_fetched(&self, now: Instant, silence_max: Duration) -> bool {
        let requested_at = self.older.as_ref().and_then(|kept| kept.requested_at);
        requested_at.is_some_and(|requested_at| now < requested_at.after(silence_max))
    }

    /// Returns the index up to which the log may be compacted after a snapshot at `applied`. Drops
    /// older samples.
    fn cut(&mut self, applied: Index) -> Index {
        let enough = self.applied_bytes.saturating_sub(self.policy.trailing_bytes);
        if self.policy.trailing_bytes == 0 {
            self.samples.clear();
            return applied;
        }
        let old = self.samples.partition_point(|(_, bytes)| *bytes <= enough);
        self.samples.drain(..old).next_back().map_or(Index::ZERO, |(index, _)| index)
    }

    /// Makes `file` the newest snapshot.
    pub(crate) fn set_newest(&mut self, file: SnapshotFile<D>) {
        self.older = self.newest.replace(Retained::new(file, self.taken_bytes));
        self.prune();
    }

    /// Schedules the removal of all snapshots except the last two.
    pub(crate) fn prune(&mut self) {
        self.prune_before = self.older.as_ref().map(|kept| kept.file.point());
    }

    /// Restarts the snapshot interval after a received snapshot was installed.
    pub(crate) fn restart_interval(&mut self) {
        self.taken_bytes = self.applied_bytes;
        self.samples.clear();
    }
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Starts a snapshot, unless one is being written or no entry was applied since the last one.
    pub fn take_snapshot(&mut self) {
        let applied = self.applied;
        let snapshots = &mut self.snapshots;
        if snapshots.writing.is_some() || applied.index <= snapshots.point().index {
            return;
        }
        if applied.index < self.log.base().index {
            // The state has yet to be fetched from a peer.
            return;
        }
        snapshots.writing = Some(snapshots.cut(applied.index));
        snapshots.taken_bytes = snapshots.applied_bytes;
        let meta = Meta {
            membership: self.membership.clone(),
            applied_proposals: self.applied_proposals.clone(),
        };
        self.effects.snapshot_jobs.push(SnapshotJob::Write {
            disk: snapshots.disk.clone(),
            identity: snapshots.identity,
            point: applied,
            meta: meta.encode(),
            body: self.machine.snapshot(),
        });
    }

    pub(crate) fn maybe_take_snapshot(&mut self, now: Instant) {
        let snapshots = &self.snapshots;
        if snapshots.is_due() && !(snapshots.may_grow_for_peers() && self.is_log_needed(now)) {
            self.take_snapshot();
        }
    }

    /// Returns whether a peer needs the older snapshot or the entries between the two snapshots.
    /// The next snapshot would remove both. No entries are kept for a peer with a full disk,
    /// because it cannot store them. If the local disk is full, returns false, because freeing
    /// space has priority.
    fn is_log_needed(&self, now: Instant) -> bool {
        let full: Vec<_> = self.members_with_full_disk(now).collect();
        if full.contains(&self.raft.id()) {
            return false;
        }
        let silence_max = self.election_timeout * SILENCE_MAX;
        let cut = self.snapshots.point().index;
        let catches_up = |peer: &PeerView| {
            peer.state != ReplicationState::Snapshot
                && !full.contains(&peer.id)
                && peer.match_index < cut
                && now < peer.heard_at.after(self.election_timeout)
                && now < peer.advanced_at.after(silence_max)
        };
        self.snapshots.is_older_fetched(now, silence_max)
            || self.raft.peer_views().iter().any(catches_up)
    }

    /// Passes the short jobs to the driver, one at a time.
    pub(crate) fn dispatch_snapshot_jobs(&mut self) {
        let snapshots = &mut self.snapshots;
        if snapshots.jobs.is_empty()
            && !self.log.has_leftovers()
            && let Some(keep) = snapshots.prune_before.take()
        {
            snapshots.jobs.push_back(SnapshotJob::Prune { disk: snapshots.disk.clone(), keep });
        }
        if !snapshots.is_job_running
            && let Some(job) = snapshots.jobs.pop_front()
        {
            snapshots.is_job_running = true;
            self.effects.snapshot_jobs.push(job);
        }
    }

    /// Handles the result of a job from [`crate::Effects::snapshot_jobs`].
    pub fn snapshot_done(&mut self, now: Instant, done: SnapshotDone<D>) {
        match done {
            SnapshotDone::Written(written) => return self.on_written(written),
            SnapshotDone::Begun(part) => self.on_begun(now, part),
            SnapshotDone::PartWritten(part) => self.on_part_written(now, part),
            SnapshotDone::Finished(file) => self.on_received(now, file),
            SnapshotDone::Read { to, file, offset, bytes } => match bytes {
                Ok(bytes) => {
                    let (point, file_bytes) = (file.point(), file.file_bytes());
                    let chunk = SnapshotChunk { point, file_bytes, offset, bytes };
                    let (from, term) = (self.raft.id(), self.raft.term());
                    let body = Body::SnapshotChunk(chunk);
                    self.effects.messages.push(PeerMessage { from, to, term, body });
                }
                Err(error) => self.effects.notices.push(Notice::NotServed { error }),
            },
            SnapshotDone::Pruned(Ok(())) => {}
            SnapshotDone::Pruned(Err(error)) => {
                self.effects.notices.push(Notice::NotPruned { error })
            }
        }
        self.snapshots.is_job_running = false;
    }

    fn on_written(&mut self, written: std::io::Result<SnapshotFile<D>>) {
        let cut = self.snapshots.writing.take().expect("a snapshot is being written");
        let file = match written {
            Ok(file) => file,
            Err(error) => {
                // The snapshot is retried after another interval.
                self.effects.notices.push(Notice::NotTaken { error });
                return;
            }
        };
        let (point, bytes) = (file.point(), file.file_bytes());
        self.effects.notices.push(Notice::Taken { point, bytes });
        if point.index <= self.snapshots.point().index {
            // A newer snapshot was installed in the meantime.
            return;
        }
        // Keep the log back to the previous snapshot, in case the new one gets damaged.
        let cut = cut.min(self.snapshots.point().index);
        self.snapshots.set_newest(file);
        // A leader may have applied entries that it has not persisted yet.
        let cut = cut.min(self.raft.status().durable_index);
        self.compact(cut);
    }

    /// Compacts the log up to at most `through`.
    pub(crate) fn compact(&mut self, through: Index) {
        // The old entries are needed until a pending log reset is durable.
        let is_begun = self.reset.is_none();
        if is_begun && self.log.base().index <= through && Index::ZERO < through {
            self.log.compact(through);
            self.raft.compact(self.log.base());
        }
    }

    /// Handles a peer's request for a snapshot part. If that snapshot no longer exists, sends the
    /// first part of the newest one.
    pub(crate) fn on_snapshot_request(
        &mut self,
        now: Instant,
        from: NodeId,
        point: EntryId,
        offset: u64,
    ) {
        let snapshots = &mut self.snapshots;
        let (kept, offset) = match &mut snapshots.older {
            Some(older) if older.file.point() == point => (older, offset),
            Some(_) | None => {
                let Some(newest) = &mut snapshots.newest else { return };
                let is_same = newest.file.point() == point;
                (newest, if is_same { offset } else { 0 })
            }
        };
        kept.requested_at = Some(now);
        let mut waiting = 0;
        for job in &snapshots.jobs {
            if let SnapshotJob::Read { to, file, offset: other, .. } = job
                && *to == from
            {
                waiting += 1;
                if *other == offset && file.point() == kept.file.point() {
                    return;
                }
            }
        }
        if waiting < WINDOW_MAX && offset < kept.file.file_bytes() {
            let (file, bytes_max) = (kept.file.clone(), snapshots.policy.part_bytes);
            snapshots.jobs.push_back(SnapshotJob::Read { file, to: from, offset, bytes_max });
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::MemDisk;

    use super::*;

    /// Returns the state after 100 entries of 10 bytes were applied.
    fn applied(trailing_bytes: u64) -> Snapshots<MemDisk> {
        let identity = Identity { cluster: 7, member: 1, directory: 0 };
        let policy = SnapshotPolicy { log_bytes: 1000, trailing_bytes, ..Default::default() };
        let mut snapshots =
            Snapshots::new(MemDisk::new(), identity, policy, [None, None], Duration::ZERO);
        for index in 1..=100 {
            assert!(!snapshots.is_due());
            snapshots.on_applied(Index::new(index), 10);
        }
        snapshots
    }

    #[test]
    fn compaction_keeps_the_trailing_bytes() {
        let cut = |trailing_bytes| applied(trailing_bytes).cut(Index::new(100)).value();
        assert_eq!(cut(0), 100);
        assert_eq!(cut(80), 92);
        assert_eq!(cut(500), 49, "at least the trailing bytes are kept");
        assert_eq!(cut(2000), 0, "nothing is compacted");
    }

    #[test]
    fn a_snapshot_is_due_when_enough_is_applied() {
        let mut snapshots = applied(0);
        assert!(snapshots.is_due());
        snapshots.writing = Some(Index::new(100));
        assert!(!snapshots.is_due(), "one at a time");
        snapshots.writing = None;
        snapshots.taken_bytes = snapshots.applied_bytes;
        assert!(!snapshots.is_due(), "it was taken");
    }
}
