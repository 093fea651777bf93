//! Sends the parts of a snapshot that a peer requests (§7). The peer drives the transfer.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use quorate_codec::ValueFileBody;
use quorate_log::Disk;
use quorate_raft::{EntryId, Index, NodeId, Term};

use crate::checkpoint::Checkpoints;
use crate::checkpoint::fetch::SNAPSHOT_FILE;
use crate::checkpoint::fetch::window::WINDOW_MAX;
use crate::checkpoint::job::CheckpointJob;
use crate::context::{Context, Outbox};
use crate::message::{Body, SnapshotChunk};
use crate::retry::Retry;

/// The pause after a complete checkpoint has failed, in election timeouts.
const RETRY_TIMEOUTS: u32 = 10;

/// The fields of a [`Body::SnapshotRequest`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartRequest {
    pub(crate) last_included: EntryId,
    pub(crate) delta: u32,
    pub(crate) offset: u64,
    pub(crate) accepts_damage: bool,
}

impl PartRequest {
    /// The request for the start of the newest snapshot.
    const FIRST: Self = Self {
        last_included: EntryId::ZERO,
        delta: SNAPSHOT_FILE,
        offset: 0,
        accepts_damage: false,
    };
}

/// The peers that wait for a complete checkpoint of a state on disk.
#[derive(Debug)]
pub(super) struct Receivers {
    waiting: BTreeSet<NodeId>,
    /// The pause after a failure. Without it, each request would fill a small disk again.
    retry: Retry,
}

impl Receivers {
    pub(super) fn new(election_timeout: Duration) -> Self {
        let retry = Retry::new(election_timeout * RETRY_TIMEOUTS);
        Self { waiting: BTreeSet::new(), retry }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl<D: Disk> Checkpoints<D> {
    /// Handles a peer's request for a snapshot part. If that snapshot no longer exists, sends the
    /// first part of the newest one.
    pub(crate) fn on_request(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        request: PartRequest,
        outbox: &mut Outbox,
    ) {
        if self.setup.restored == Some(self.last_included()) {
            // The newest snapshot was written when a backup was restored. It lacks the history id,
            // so no peer may receive it. Take a new one, which the peer receives when it repeats
            // its request.
            self.request();
            return;
        }

        // A request with term 0 names the lowest index that the peer can use. Take a snapshot if
        // the newest one is too old, and this member has applied that index.
        let wanted = request.last_included;
        let is_missing = self.last_included().index < wanted.index;
        if wanted.term == Term::ZERO && is_missing && wanted.index <= context.machine.applied.index
        {
            self.request();
        }

        let kept = self.retained.find_or_newest(wanted);
        if self.setup.is_on_disk && kept.is_none_or(|kept| kept.checkpoint.is_local) {
            return self.prepare_complete(context, from, outbox);
        }
        self.send_part(context, from, request, outbox);
    }

    /// Makes the next checkpoint a complete one. If that is impossible now, the peer gets no
    /// response, and so tries another member.
    fn prepare_complete(&mut self, context: &Context<'_>, peer: NodeId, outbox: &mut Outbox) {
        let machine = &context.machine;
        let has_state = Index::ZERO < machine.applied.index && !machine.lacks_state;
        if !has_state || machine.is_ahead || !self.receivers.retry.is_due(context.now) {
            return;
        }

        // Tell the peer to wait. It would otherwise time out and ask the next member, until each
        // member writes its whole state.
        self.receivers.waiting.insert(peer);
        outbox.send(context, peer, Body::SnapshotChunk(SnapshotChunk::PREPARING));
    }

    /// Sends the first part of a complete checkpoint to the peers that have waited for it. If its
    /// write has failed, starts the pause before the next attempt instead.
    pub(super) fn send_complete(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let waiting = mem::take(&mut self.receivers.waiting);
        if self.newest().is_none_or(|newest| newest.is_local) {
            self.receivers.retry.start(context.now);
            return;
        }

        // Send the first part without waiting for a request. By the time of the peers' next
        // request, the newest checkpoint may be a local one again.
        for peer in waiting {
            self.send_part(context, peer, PartRequest::FIRST, outbox);
        }
    }

    /// Queues the read of a part, or answers that its file is damaged.
    fn send_part(
        &mut self,
        context: &Context<'_>,
        to: NodeId,
        mut request: PartRequest,
        outbox: &mut Outbox,
    ) {
        let Some(kept) = self.retained.find_or_newest(request.last_included) else { return };
        let last_included = kept.checkpoint.last_included();
        if last_included != request.last_included {
            // The requested snapshot is gone, so send the start of the newest one instead.
            request = PartRequest { delta: SNAPSHOT_FILE, offset: 0, ..request };
        }
        let PartRequest { delta, offset, accepts_damage, .. } = request;

        // Send a damaged value file only to a peer that repairs its own. The two members may have
        // lost different values, and can then repair each other's files.
        let values = kept.checkpoint.numbered_values(delta);
        let is_spare = accepts_damage && values.is_some_and(|values| values.file.is_some());
        let is_damaged = values.is_some_and(|values| values.is_damaged())
            || self.verification.is_damaged(&kept.checkpoint);
        if is_damaged && !is_spare {
            outbox.send(context, to, Body::SnapshotChunk(SnapshotChunk::DAMAGED));
            return;
        }

        // Record the request, so that a later snapshot does not remove the files during the
        // transfer.
        kept.requested_at = Some(context.now);

        let Some(file) = kept.checkpoint.numbered_file(delta).cloned() else { return };
        let file_bytes = file.file_bytes();
        let chunk = SnapshotChunk { last_included, delta, file_bytes, offset, bytes: Bytes::new() };
        if offset < file_bytes && self.may_queue_read(to, &chunk) {
            let bytes_max = self.setup.policy.part_bytes;
            let verifies = !is_spare;
            self.jobs.push(CheckpointJob::Read { file, to, chunk, bytes_max, verifies });
        }
    }

    /// Returns false if the same part is already queued for a peer, or if its window is full.
    fn may_queue_read(&self, peer: NodeId, new: &SnapshotChunk) -> bool {
        let mut waiting = 0;

        for job in self.jobs.waiting() {
            let CheckpointJob::Read { to, chunk, .. } = job else { continue };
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
