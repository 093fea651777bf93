//! Sends the parts of a snapshot that a peer requests (§7). The peer drives the transfer.

use bytes::Bytes;
use quorate_codec::ValueFileBody;
use quorate_log::Disk;
use quorate_raft::{EntryId, Instant, NodeId, Term};

use crate::message::{Body, SnapshotChunk};
use crate::replica::Replica;
use crate::snapshot::Snapshots;
use crate::snapshot::fetch::window::WINDOW_MAX;
use crate::snapshot::job::SnapshotJob;
use crate::state_machine::RawStateMachine;

/// The fields of a [`Body::SnapshotRequest`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartRequest {
    pub(crate) last_included: EntryId,
    pub(crate) delta: u32,
    pub(crate) offset: u64,
    pub(crate) accepts_damage: bool,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Handles a peer's request for a snapshot part. If that snapshot no longer exists, sends the
    /// first part of the newest one.
    pub(crate) fn on_snapshot_request(&mut self, now: Instant, from: NodeId, request: PartRequest) {
        if self.history.restored == Some(self.snapshots.last_included()) {
            // The peer repeats its request, and then receives a snapshot that names the history.
            return self.take_snapshot();
        }

        // A peer that repairs its files names the index that it needs, without a term.
        let wanted = request.last_included;
        let is_missing = self.snapshots.last_included().index < wanted.index;
        if wanted.term == Term::ZERO && is_missing && wanted.index <= self.applied.index {
            self.take_snapshot();
        }

        let snapshots = &mut self.snapshots;
        let mut older = snapshots.held.iter_mut().chain(&mut snapshots.older);
        let requested = older.find(|kept| kept.checkpoint.last_included() == wanted);
        let Some(kept) = requested.or(snapshots.newest.as_mut()) else { return };

        let last_included = kept.checkpoint.last_included();
        let first_part = PartRequest { delta: 0, offset: 0, ..request };
        let PartRequest { delta, offset, accepts_damage, .. } =
            if last_included == wanted { request } else { first_part };

        // Two members may have lost different values of the same revisions, and heal each other.
        let values = kept.checkpoint.numbered_values(delta);
        let is_spare = accepts_damage && values.is_some_and(|values| values.file.is_some());
        let is_damaged = values.is_some_and(|values| values.is_damaged())
            || snapshots.verification.is_damaged(&kept.checkpoint);
        if is_damaged && !is_spare {
            return self.send(from, Body::SnapshotChunk(SnapshotChunk::DAMAGED));
        }

        kept.requested_at = Some(now);
        let Some(file) = kept.checkpoint.numbered_file(delta).cloned() else { return };
        let file_bytes = file.file_bytes();
        let chunk = SnapshotChunk { last_included, delta, file_bytes, offset, bytes: Bytes::new() };

        if offset < file_bytes && snapshots.may_queue_read(from, &chunk) {
            let bytes_max = snapshots.policy.part_bytes;
            let verifies = !is_spare;
            let read = SnapshotJob::Read { file, to: from, chunk, bytes_max, verifies };
            snapshots.jobs.push_back(read);
        }
    }
}

impl<D: Disk> Snapshots<D> {
    /// Returns false if the same part is already queued for a peer, or if its window is full.
    fn may_queue_read(&self, peer: NodeId, new: &SnapshotChunk) -> bool {
        let mut waiting = 0;

        for job in &self.jobs {
            let SnapshotJob::Read { to, chunk, .. } = job else { continue };
            if *to != peer {
                continue;
            }

            let is_same_file = chunk.last_included == new.last_included && chunk.delta == new.delta;
            if is_same_file && chunk.offset == new.offset {
                return false;
            }
            waiting += 1;
        }

        waiting < WINDOW_MAX
    }
}
