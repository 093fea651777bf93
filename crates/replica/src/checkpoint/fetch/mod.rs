//! Fetches a snapshot from a peer in parts (§7): first its file, then the missing deltas.
//!
//! The receiver drives the transfer. It requests several parts at once (`window.rs`) and retries
//! after a timeout. It switches to another peer if the sender stays silent or has no suitable
//! snapshot. The sender therefore needs only the file, and lost messages only cost time.
//!
//! A transfer resumes after a crash. Even if a newer snapshot exists, the transfer continues while
//! the leader still has all entries after the snapshot being fetched.

pub(crate) mod assembly;
pub(crate) mod window;

use std::mem;
use std::time::Duration;

use quorate_log::{Disk, FileId, SnapshotDownload, SnapshotError, is_full};
use quorate_raft::{EntryId, Index, Instant, NodeId, Raft, Term};

use crate::checkpoint::fetch::assembly::{Assembly, Fetched, Purpose, Spares};
use crate::checkpoint::fetch::window::ReceiveWindow;
use crate::checkpoint::job::CheckpointJob;
use crate::checkpoint::meta::DeltaInfo;
use crate::checkpoint::{CheckpointEffect, Checkpoints};
use crate::context::{Context, Outbox};
use crate::message::{Body, SnapshotChunk};
use crate::notice::Notice;
use crate::retry::Retry;

/// The number by which messages name the snapshot file. Its deltas have the numbers from 1.
pub(super) const SNAPSHOT_FILE: u32 = 0;

/// The number of consecutive timeouts after which another peer is tried. The timeout doubles each
/// time.
pub(crate) const REQUESTS_MAX: u32 = 4;

/// The state of this member as the receiver of a peer's snapshot.
#[derive(Debug)]
pub(super) enum Incoming<D: Disk> {
    Idle,
    Fetching(Box<Fetch<D>>),
    /// A transfer has filled the disk, so the member must remove its own state (`give_way.rs`).
    /// No fetch begins until then.
    GivingWay {
        /// The committed index that the peer's snapshot must reach.
        committed: Index,
    },
}

impl<D: Disk> Incoming<D> {
    pub(super) fn is_giving_way(&self) -> bool {
        matches!(self, Self::GivingWay { .. })
    }

    pub(super) fn fetch(&self) -> Option<&Fetch<D>> {
        let Self::Fetching(fetch) = self else { return None };
        Some(fetch)
    }

    fn fetch_mut(&mut self) -> Option<&mut Fetch<D>> {
        let Self::Fetching(fetch) = self else { return None };
        Some(fetch)
    }

    /// Ends the fetch and returns it. Without a fetch, the state does not change.
    fn take_fetch(&mut self) -> Option<Box<Fetch<D>>> {
        match mem::replace(self, Self::Idle) {
            Self::Fetching(fetch) => Some(fetch),
            other @ (Self::Idle | Self::GivingWay { .. }) => {
                *self = other;
                None
            }
        }
    }
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(crate) struct Fetch<D: Disk> {
    /// The sender.
    from: NodeId,
    /// The index that the snapshot must reach.
    index_min: Index,
    /// The damaged value file, if only its revisions are needed.
    repair: Option<DeltaInfo>,
    state: State<D>,
    /// The expected size of the parts of the file that was begun last.
    part_bytes: u64,
    /// The checkpoint whose deltas are being fetched.
    assembly: Option<Box<Assembly<D>>>,
    /// True if the checkpoint in `assembly` may fit once this member's own files are gone.
    fits_after_removal: bool,
    /// The response timeout. Each request and each response restarts it.
    retry: Retry,
    /// The number of consecutive timeouts.
    timeouts: u32,
    /// True if the sender has answered the last request with [`SnapshotChunk::PREPARING`].
    is_being_prepared: bool,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a member has at most one transfer")]
enum State<D: Disk> {
    /// Waiting for the first part of any snapshot that the sender has.
    Requesting,
    /// Receiving the parts of one snapshot.
    Receiving(Transfer<D>),
    /// A job is creating the file, or verifying the complete one.
    Busy,
}

/// The results of earlier fetches, which determine the next one.
#[derive(Debug)]
pub(super) struct NextFetch {
    /// The delay after a failed fetch.
    retry: Retry,
    /// The partly received snapshot on disk, whose transfer can be resumed.
    partial: Option<EntryId>,
    /// The peer that sent an unusable snapshot. The next fetch tries another peer.
    failed_sender: Option<NodeId>,
}

impl NextFetch {
    pub(super) fn new(election_timeout: Duration, partial: Option<EntryId>) -> Self {
        Self { retry: Retry::new(election_timeout), partial, failed_sender: None }
    }

    pub(super) fn delay(&mut self, now: Instant) {
        self.retry.start(now);
    }

    /// Starts over with another peer, because the file of `sender` is unusable.
    fn avoid(&mut self, sender: Option<NodeId>) {
        self.failed_sender = sender;
        self.partial = None;
    }
}

/// A transfer in progress.
#[derive(Debug)]
struct Transfer<D: Disk> {
    /// The last entry of the snapshot.
    last_included: EntryId,
    /// The number of the delta, or 0 for the snapshot file.
    delta: u32,
    id: FileId,
    file_bytes: u64,
    parts: ReceiveWindow,
    /// The partial file, or `None` while a job writes to it.
    file: Option<SnapshotDownload<D>>,
}

impl<D: Disk> Transfer<D> {
    /// Creates a transfer that continues after the bytes that `file` already has.
    fn new(
        last_included: EntryId,
        delta: u32,
        file: &SnapshotDownload<D>,
        part_bytes: u64,
    ) -> Self {
        let file_bytes = file.file_bytes();
        let parts = ReceiveWindow::new(file.received(), file_bytes, part_bytes);
        Self { last_included, delta, id: file.id(), file_bytes, parts, file: None }
    }

    /// Returns whether `chunk` belongs to the file that is being received.
    fn expects(&self, chunk: &SnapshotChunk) -> bool {
        self.last_included == chunk.last_included
            && self.delta == chunk.delta
            && self.file_bytes == chunk.file_bytes
    }

    /// Returns the write of the next part, if it has arrived and the previous write has finished.
    fn next_write(&mut self) -> Option<CheckpointJob<D>> {
        let part = self.file.take()?;
        let Some((offset, bytes)) = self.parts.take() else {
            self.file = Some(part);
            return None;
        };
        Some(CheckpointJob::WritePart { part, offset, bytes })
    }
}

impl<D: Disk> Fetch<D> {
    fn new(from: NodeId, index_min: Index, retry: Retry) -> Self {
        Self {
            from,
            index_min,
            repair: None,
            state: State::Requesting,
            part_bytes: 0,
            assembly: None,
            fits_after_removal: false,
            retry,
            timeouts: 0,
            is_being_prepared: false,
        }
    }

    /// Returns whether the member has a current state, and only repairs a value file.
    pub(crate) fn is_repair(&self) -> bool {
        self.repair.is_some()
    }

    /// Returns whether the transfer may depend on files in the data directory.
    pub(crate) fn has_begun(&self) -> bool {
        !matches!(self.state, State::Requesting)
    }

    /// Returns the transfer that fills `file`, or `None` if this fetch has no use for the file.
    fn transfer_into(&self, file: &SnapshotDownload<D>) -> Option<Transfer<D>> {
        let State::Busy = self.state else { return None };

        let id = file.id();
        let Some(assembly) = &self.assembly else {
            let is_snapshot_file = id.after.is_none();
            return is_snapshot_file
                .then(|| Transfer::new(id.last_included, SNAPSHOT_FILE, file, self.part_bytes));
        };

        let (delta, missing) = assembly.missing()?;
        if missing.id() != id {
            return None;
        }
        Some(Transfer::new(assembly.last_included(), delta, file, self.part_bytes))
    }

    /// Returns the deadline for a response, or `None` while the transfer waits for the disk.
    fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Busy | State::Receiving(Transfer { file: None, .. }) => None,
            State::Requesting | State::Receiving(_) => self.retry.deadline(),
        }
    }
}

impl<D: Disk> Checkpoints<D> {
    /// Returns the time at which a response is overdue or the next fetch must start.
    pub(super) fn fetch_deadline(&self, lacks_state: bool) -> Option<Instant> {
        if let Some(fetch) = self.incoming.fetch() {
            return fetch.deadline();
        }

        let needs_fetch = lacks_state && !self.is_installing();
        needs_fetch.then(|| self.next_fetch.retry.deadline().unwrap_or_default())
    }

    /// Fetches a snapshot that reaches `index_min`, preferably from the peer `from`.
    pub(crate) fn want_snapshot(
        &mut self,
        context: &Context<'_>,
        mut from: NodeId,
        index_min: Index,
        outbox: &mut Outbox,
    ) {
        // Replace `index_min` even if the new value is lower. A former leader may have required an
        // index that no remaining member's snapshot reaches. If the snapshot being fetched is now
        // too old, `on_chunk` detects that with the next part.
        if let Some(fetch) = self.incoming.fetch_mut() {
            fetch.index_min = index_min;
            fetch.repair = None;
            return;
        }

        // Start no fetch while this member's files are about to be removed, because the transfer
        // would reuse them.
        if self.incoming.is_giving_way() {
            self.next_fetch.delay(context.now);
            return;
        }
        if self.is_installing() || !self.next_fetch.retry.is_due(context.now) {
            return;
        }

        // Skip the peer whose snapshot was unusable last time. It may be unaware of the damage, and
        // would send the same file again.
        let failed_sender = self.next_fetch.failed_sender.take();
        if failed_sender == Some(from) {
            from = peer_after(context.raft, from);
        }

        let fetch = Fetch::new(from, index_min, Retry::new(context.election_timeout));
        self.incoming = Incoming::Fetching(Box::new(fetch));
        self.request_parts(context, outbox);
    }

    /// Starts to fetch a peer's value files for the revisions of a damaged `file`.
    pub(super) fn begin_repair_fetch(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        file: DeltaInfo,
        outbox: &mut Outbox,
    ) {
        // Require a checkpoint that reaches the entry at which the damaged file was written. An
        // earlier checkpoint's value files may lack the newest values of the damaged file.
        let index_min = file.last_included.index;
        let fetch = Fetch::new(from, index_min, Retry::new(context.election_timeout));

        self.incoming = Incoming::Fetching(Box::new(Fetch { repair: Some(file), ..fetch }));
        self.request_parts(context, outbox);
    }

    /// Starts, retries or cancels a fetch, depending on the time and the state of the log.
    pub(crate) fn poll_fetch(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let Context { raft, machine, .. } = context;

        // A member that has lost its state must start the fetch itself. The leader sees only the
        // log, which may be complete, and so offers no snapshot.
        if machine.lacks_state {
            let leader = raft.leader().filter(|leader| *leader != raft.id());
            let Some(from) = leader.or_else(|| raft.peers().next()) else {
                // There is no peer yet, but one may be added later.
                self.next_fetch.delay(context.now);
                return;
            };
            self.want_snapshot(context, from, machine.replacement_index_min, outbox);
        }

        let Some(fetch) = self.incoming.fetch() else { return };
        let Some(deadline) = fetch.deadline() else { return };
        let needs_files = machine.needs_peer() || fetch.is_repair();
        if fetch.index_min <= raft.commit_index() && !needs_files {
            // The log has caught up without the snapshot.
            self.incoming = Incoming::Idle;
        } else if deadline <= context.now {
            self.on_overdue(context, outbox);
        }
    }

    /// Handles a response timeout. The link may be slow or broken, or the sender may be restarting.
    fn on_overdue(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let Some(fetch) = self.incoming.fetch_mut() else { return };

        // If the sender is still writing its snapshot, ask it again without counting a timeout.
        let was_answered = mem::take(&mut fetch.is_being_prepared);
        if was_answered {
            return self.request_parts(context, outbox);
        }
        fetch.timeouts += 1;

        // Double the timeout. On a slow link, even the first part may need more than an election
        // timeout.
        fetch.retry.back_off(context.now);

        match &mut fetch.state {
            State::Receiving(transfer) if fetch.timeouts < REQUESTS_MAX => {
                transfer.parts.on_timeout()
            }
            State::Requesting | State::Receiving(_) | State::Busy => self.switch_sender(context),
        }
        self.request_parts(context, outbox);
    }

    /// Requests a snapshot, or the next parts of the current one.
    fn request_parts(&mut self, context: &Context<'_>, outbox: &mut Outbox) {
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        let to = fetch.from;
        let accepts_damage = fetch.is_repair();
        let mut request = |last_included, delta, offset| {
            let body = Body::SnapshotRequest { last_included, delta, offset, accepts_damage };
            outbox.send(context, to, body);
        };

        match &mut fetch.state {
            State::Requesting => {
                // For a lost state or a repair, name the lowest usable index. A peer whose snapshot
                // is older then takes a new one.
                let needs_recent = context.machine.needs_peer() || fetch.is_repair();
                let index = if needs_recent { fetch.index_min } else { Index::ZERO };
                let any_snapshot = EntryId::new(Term::ZERO, index);

                // Prefer a snapshot that is already partly on disk.
                request(self.next_fetch.partial.unwrap_or(any_snapshot), SNAPSHOT_FILE, 0);
            }
            State::Receiving(transfer) => {
                for offset in transfer.parts.request(context.now) {
                    request(transfer.last_included, transfer.delta, offset);
                }
            }
            State::Busy => return,
        }
        fetch.retry.start(context.now);
    }

    /// Switches to the leader, or to the next peer if the leader is unknown or was just tried.
    fn switch_sender(&mut self, context: &Context<'_>) {
        let Context { raft, machine, .. } = context;
        let Some(fetch) = self.incoming.take_fetch() else { return };

        // End the fetch instead if it serves a repair. The repair picks the next peer
        // (`repair.rs`).
        let awaits_repair = machine.failed_index.is_some() && !machine.lacks_state;
        if fetch.is_repair() || awaits_repair {
            return;
        }

        let leader = raft.leader().filter(|leader| *leader != raft.id() && *leader != fetch.from);
        let next_sender = leader.unwrap_or_else(|| peer_after(raft, fetch.from));
        self.incoming =
            Incoming::Fetching(Box::new(Fetch::new(next_sender, fetch.index_min, fetch.retry)));
    }

    /// Handles a received part of a snapshot.
    pub(crate) fn on_chunk(
        &mut self,
        context: &Context<'_>,
        from: NodeId,
        chunk: SnapshotChunk,
        outbox: &mut Outbox,
    ) {
        let Some(fetch) = self.incoming.fetch_mut().filter(|fetch| fetch.from == from) else {
            return;
        };

        match &mut fetch.state {
            // Drop the part, because a job has the file. If the part is needed, it is requested
            // again after the job.
            State::Busy => {}
            State::Requesting if chunk.is_preparing() => fetch.is_being_prepared = true,
            State::Receiving(_) if chunk.is_preparing() => {
                // Unless a request has timed out, this is only a late response. After a timeout, it
                // means that the sender no longer has the snapshot, and is writing another one.
                if 0 < fetch.timeouts {
                    fetch.is_being_prepared = true;
                    self.restart_transfer(context.now, outbox);
                }
            }
            State::Requesting | State::Receiving(_) if chunk.is_damaged() => {
                // The sender's files are damaged, so try another peer next. The sender repairs its
                // files meanwhile, and may be tried again later.
                self.incoming = Incoming::Idle;
                self.next_fetch.avoid(Some(from));
                self.next_fetch.delay(context.now);
                outbox.notify(Notice::SenderDamaged { sender: from });
            }
            State::Receiving(transfer) if transfer.expects(&chunk) => {
                // Start over if the snapshot has become too old, because the leader has compacted
                // the entries that follow it.
                if chunk.last_included.index < fetch.index_min {
                    self.restart_transfer(context.now, outbox);
                    return;
                }

                let timeout = context.election_timeout;
                let is_new =
                    transfer.parts.on_part(context.now, chunk.offset, chunk.bytes, timeout);
                if is_new {
                    fetch.timeouts = 0;
                    if let Some(write) = transfer.next_write() {
                        self.jobs.push(write);
                    }
                    self.request_parts(context, outbox);
                }
            }
            State::Requesting | State::Receiving(_) => self.on_offer(context.now, &chunk, outbox),
        }
    }

    /// Handles a part of a snapshot that is not being received yet.
    fn on_offer(&mut self, now: Instant, chunk: &SnapshotChunk, outbox: &mut Outbox) {
        let Some(fetch) = self.incoming.fetch() else { return };

        // Ignore a part of a delta. A transfer begins with the snapshot file, so this is a late
        // response.
        if chunk.delta != SNAPSHOT_FILE {
            return;
        }

        let offered = chunk.last_included.index;
        if let State::Receiving(transfer) = &fetch.state {
            // Switch to another snapshot only after a timeout, and only to a newer one, because
            // this part may be a late response. If the sender has deleted the current snapshot, it
            // offers the newer one again after the next timeout.
            if fetch.timeouts == 0 || offered <= transfer.last_included.index {
                return;
            }
            self.restart_transfer(now, outbox);
        } else if offered < fetch.index_min {
            // The snapshot is too old. Another peer is tried after the timeout.
            self.next_fetch.partial = None;
            return;
        }

        self.begin_file(chunk.last_included.into(), chunk.file_bytes, chunk.bytes.len());
    }

    /// Creates the file, or reopens a partial one.
    fn begin_file(&mut self, id: FileId, file_bytes: u64, part_bytes: usize) {
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        fetch.state = State::Busy;
        fetch.is_being_prepared = false;
        fetch.part_bytes = part_bytes as u64;
        self.jobs.push(CheckpointJob::Begin { disk: self.setup.disk.clone(), id, file_bytes });
    }

    /// Abandons the current snapshot because it is no longer available or is too old.
    fn restart_transfer(&mut self, now: Instant, outbox: &mut Outbox) {
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        if let State::Receiving(transfer) = &fetch.state
            && 0 < transfer.parts.end()
        {
            outbox.notify(Notice::StartedOver {
                last_included: transfer.last_included,
                received: transfer.parts.end(),
                file_bytes: transfer.file_bytes,
            });
        }

        fetch.state = State::Requesting;
        fetch.assembly = None;
        fetch.fits_after_removal = false;
        fetch.retry.start(now);
        self.next_fetch.partial = None;
    }

    /// Handles the success of [`CheckpointJob::Begin`].
    pub(super) fn on_begun(
        &mut self,
        context: &Context<'_>,
        file: SnapshotDownload<D>,
        outbox: &mut Outbox,
    ) {
        // The file is now on disk, so a later fetch can resume it even if this one has ended.
        let id = file.id();
        let is_snapshot_file = id.after.is_none();
        if is_snapshot_file {
            self.next_fetch.partial = Some(id.last_included);
        }

        // The fetch may have been cancelled during the job.
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        let Some(transfer) = fetch.transfer_into(&file) else { return };
        fetch.state = State::Receiving(transfer);

        // A resumed file may already be complete.
        self.on_part_written(context, file, outbox);
    }

    /// Handles the success of [`CheckpointJob::WritePart`].
    pub(super) fn on_part_written(
        &mut self,
        context: &Context<'_>,
        file: SnapshotDownload<D>,
        outbox: &mut Outbox,
    ) {
        // The transfer may have been abandoned during the write.
        let Some(Fetch { state: State::Receiving(transfer), .. }) = self.incoming.fetch_mut()
        else {
            return;
        };
        if transfer.id != file.id() {
            return;
        }

        if file.is_complete() {
            self.finish_file(context, file);
        } else {
            transfer.file = Some(file);
            if let Some(write) = transfer.next_write() {
                self.jobs.push(write);
            }
            self.request_parts(context, outbox);
        }
    }

    /// Queues the verification of a completely received file.
    fn finish_file(&mut self, context: &Context<'_>, file: SnapshotDownload<D>) {
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        fetch.state = State::Busy;
        if let Some(assembly) = fetch.assembly.take() {
            self.jobs.push(CheckpointJob::FinishDelta { part: file, assembly });
            return;
        }

        // Turn a repair into a full install if the peer's checkpoint includes the entry that waits
        // for a lost value. The install skips that entry. A repair might fail, because the peer may
        // have compacted the value since.
        if let Some(failed_index) = context.machine.failed_index
            && failed_index <= file.id().last_included.index
            && fetch.is_repair()
        {
            fetch.repair = None;
            fetch.index_min = failed_index;
        }

        let purpose = match fetch.repair {
            Some(damaged) => Purpose::Repair(damaged.after..damaged.through),
            None => Purpose::Install {
                reuses: self.can_reuse_deltas,
                damaged: self.retained.all_damage(),
            },
        };
        let disk = self.setup.disk.clone();
        let identity = self.setup.identity;
        self.jobs.push(CheckpointJob::Finish { disk, purpose, part: file, identity });
    }

    /// Handles the failure of any job of a transfer.
    pub(super) fn abort_fetch(
        &mut self,
        context: &Context<'_>,
        error: SnapshotError,
        outbox: &mut Outbox,
    ) {
        let fetch = self.incoming.take_fetch();

        // After a local I/O error, resume the same transfer later. Any other error means that the
        // sender's file is unusable, so try another peer.
        if !matches!(error, SnapshotError::Io { .. }) {
            self.next_fetch.avoid(fetch.as_ref().map(|fetch| fetch.from));
        }

        if matches!(&error, SnapshotError::Io { error, .. } if is_full(error)) {
            // Free space by pruning, because the deltas of abandoned transfers may have filled the
            // disk.
            self.prune();
            if let Some(fetch) = fetch
                && fetch.fits_after_removal
                && !fetch.is_repair()
            {
                self.on_no_space_for(context, fetch.index_min);
            }
        }

        self.next_fetch.delay(context.now);
        outbox.notify(Notice::NotReceived { error });
    }

    /// Handles the success of [`CheckpointJob::Finish`] or [`CheckpointJob::FinishDelta`].
    pub(super) fn on_received(
        &mut self,
        context: &Context<'_>,
        fetched: Fetched<D>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        match fetched {
            Fetched::Complete(checkpoint) => {
                self.end_fetch();
                return self.on_fetched(context.now, checkpoint, outbox);
            }
            Fetched::Spares(Spares(files)) => {
                self.end_fetch();
                self.on_spares(context, files);
            }
            Fetched::Incomplete(assembly) => self.fetch_next_delta(assembly),
        }
        None
    }

    fn fetch_next_delta(&mut self, assembly: Box<Assembly<D>>) {
        let fits_after_removal = self.fits_after_removal(&assembly);
        let Some(fetch) = self.incoming.fetch_mut() else { return };
        fetch.fits_after_removal = fits_after_removal;

        let (_, info) = assembly.missing().expect("a delta is missing");
        fetch.assembly = Some(assembly);
        self.begin_file(info.id(), info.file_bytes, self.setup.policy.part_bytes);
    }

    fn end_fetch(&mut self) {
        self.incoming.take_fetch();
        self.next_fetch.partial = None;
    }

    /// Returns the received bytes of the current file.
    #[cfg(test)]
    pub(crate) fn received_bytes(&self) -> Option<u64> {
        let State::Receiving(transfer) = &self.incoming.fetch()?.state else { return None };
        Some(transfer.parts.end())
    }
}

/// Returns the peer after `last` in round-robin order, or `last` if there are no peers.
fn peer_after(raft: &Raft, last: NodeId) -> NodeId {
    let next = raft.peers().find(|peer| last < *peer);
    next.or_else(|| raft.peers().next()).unwrap_or(last)
}
