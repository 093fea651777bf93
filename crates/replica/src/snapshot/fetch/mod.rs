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

use quorate_log::{Disk, FileId, SnapshotDownload, SnapshotError, is_full};
use quorate_raft::{EntryId, Index, Instant, NodeId, Term, WantedSnapshot};

use crate::effects::Notice;
use crate::message::{Body, SnapshotChunk};
use crate::replica::Replica;
use crate::retry::Retry;
use crate::snapshot::fetch::assembly::{Assembly, Fetched, Purpose, Spares};
use crate::snapshot::fetch::window::ReceiveWindow;
use crate::snapshot::job::SnapshotJob;
use crate::snapshot::meta::DeltaInfo;
use crate::state_machine::RawStateMachine;

/// The number of consecutive timeouts after which another peer is tried. The timeout doubles each
/// time.
const REQUESTS_MAX: u32 = 4;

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
    /// The checkpoint whose deltas are being fetched.
    assembly: Option<Box<Assembly<D>>>,
    /// True if that checkpoint may fit once this member's own files are gone.
    fits_after_removal: bool,
    /// The response timeout. Each request and each response restarts it.
    retry: Retry,
    /// The number of consecutive timeouts.
    timeouts: u32,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a member has at most one transfer")]
enum State<D: Disk> {
    /// Waiting for the first part of any snapshot that the sender has.
    Requesting,
    /// Receiving the parts of one snapshot.
    Receiving(Transfer<D>),
    /// A job is creating or verifying the file. The value is the sender's part size.
    Busy(u64),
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

impl<D: Disk> Fetch<D> {
    fn new(from: NodeId, index_min: Index, retry: Retry) -> Self {
        Self {
            from,
            index_min,
            repair: None,
            state: State::Requesting,
            assembly: None,
            fits_after_removal: false,
            retry,
            timeouts: 0,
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

    /// Returns the deadline for a response, or `None` while the transfer waits for the disk.
    fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Busy(_) | State::Receiving(Transfer { file: None, .. }) => None,
            State::Requesting | State::Receiving(_) => self.retry.deadline(),
        }
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the time at which a response is overdue or the next fetch must start.
    pub(crate) fn fetch_deadline(&self) -> Option<Instant> {
        match &self.snapshots.fetch {
            Some(fetch) => fetch.deadline(),
            None => (self.lacks_state() && self.install.is_none())
                .then(|| self.snapshots.fetch_retry.deadline().unwrap_or_default()),
        }
    }

    /// Returns whether the state machine needs a peer's snapshot. This happens if the local
    /// snapshot is damaged, if an entry failed, or if a restore failed after the old state was
    /// discarded.
    pub(crate) fn lacks_state(&self) -> bool {
        self.is_discarded || self.applied.index < self.log.base().index
    }

    /// Returns whether an entry has needed a lost value, and is still not applied.
    pub(crate) fn has_failed(&self) -> bool {
        self.applied.index < self.failed_index
    }

    /// Returns the lowest index of a snapshot that repairs a lacking state.
    pub(crate) fn repair_index_min(&self) -> Index {
        self.applied.index.max(self.log.base().index).max(self.failed_index)
    }

    /// Handles the leader's message that this member needs a snapshot.
    pub(crate) fn on_snapshot_needed(&mut self, now: Instant, wanted: WantedSnapshot) {
        self.want_snapshot(now, wanted.from, wanted.last.index);
    }

    fn want_snapshot(&mut self, now: Instant, from: NodeId, index_min: Index) {
        // Replace `index_min` even if the new value is lower. A former leader may have required an
        // index that no remaining member's snapshot reaches. If the snapshot being fetched is now
        // too old, `on_snapshot_chunk` detects that with the next part.
        if let Some(fetch) = &mut self.snapshots.fetch {
            fetch.index_min = index_min;
            fetch.repair = None;
        } else if self.snapshots.gives_way_to.is_some() {
            self.snapshots.fetch_retry.start(now);
        } else if self.snapshots.fetch_retry.is_due(now) && self.install.is_none() {
            let is_damaged = self.snapshots.failed.take() == Some(from);
            let other = self.peer_after(from).filter(|_| is_damaged);
            let fetch =
                Fetch::new(other.unwrap_or(from), index_min, Retry::new(self.election_timeout));
            self.snapshots.fetch = Some(fetch);
            self.request_parts(now);
        }
    }

    /// Starts to fetch a peer's value files for the revisions of a damaged `file`.
    pub(crate) fn begin_repair_fetch(&mut self, now: Instant, from: NodeId, file: DeltaInfo) {
        // An earlier checkpoint may still have the last of these values in its log.
        let index_min = file.last_included.index;
        let fetch = Fetch::new(from, index_min, Retry::new(self.election_timeout));

        self.snapshots.fetch = Some(Fetch { repair: Some(file), ..fetch });
        self.request_parts(now);
    }

    /// Returns the peer after `last` in round-robin order.
    fn peer_after(&self, last: NodeId) -> Option<NodeId> {
        self.raft.peers().find(|peer| last < *peer).or_else(|| self.raft.peers().next())
    }

    /// Starts, retries or cancels a fetch, depending on the time and the state of the log.
    pub(crate) fn poll_fetch(&mut self, now: Instant) {
        if self.lacks_state() {
            let leader = self.raft.leader().filter(|leader| *leader != self.raft.id());
            let Some(from) = leader.or_else(|| self.raft.peers().next()) else {
                // There is no peer yet, but one may be added later.
                self.snapshots.fetch_retry.start(now);
                return;
            };
            self.want_snapshot(now, from, self.repair_index_min());
        }

        let Some(fetch) = &self.snapshots.fetch else { return };
        let Some(deadline) = fetch.deadline() else { return };
        let needs_files = self.lacks_state() || self.has_failed() || fetch.is_repair();
        if fetch.index_min <= self.raft.commit_index() && !needs_files {
            // The log has caught up without the snapshot.
            self.snapshots.fetch = None;
        } else if deadline <= now {
            self.on_overdue(now);
        }
    }

    /// Handles a response timeout. The link may be slow or broken, or the sender may be restarting.
    fn on_overdue(&mut self, now: Instant) {
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        fetch.timeouts += 1;

        match &mut fetch.state {
            State::Receiving(transfer) if fetch.timeouts < REQUESTS_MAX => {
                fetch.retry.back_off(now);
                transfer.parts.on_timeout();
                self.request_parts(now);
            }
            State::Requesting | State::Receiving(_) | State::Busy(_) => self.switch_sender(now),
        }
    }

    /// Requests a snapshot, or the next parts of the current one.
    fn request_parts(&mut self, now: Instant) {
        let has_failed = self.has_failed();
        let Some(fetch) = &mut self.snapshots.fetch else { return };

        // No peer may have a snapshot that is recent enough. One takes it if it sees the index.
        let needs_recent = has_failed || fetch.is_repair();
        let wanted =
            if needs_recent { EntryId::new(Term::ZERO, fetch.index_min) } else { EntryId::ZERO };

        let (last_included, delta, offsets) = match &mut fetch.state {
            // Prefer a snapshot that is already partly on disk.
            State::Requesting => (self.snapshots.begun.unwrap_or(wanted), 0, vec![0]),
            State::Receiving(transfer) => {
                (transfer.last_included, transfer.delta, transfer.parts.request(now))
            }
            State::Busy(_) => return,
        };

        fetch.retry.start(now);
        let to = fetch.from;
        let accepts_damage = fetch.is_repair();
        for offset in offsets {
            self.send(to, Body::SnapshotRequest { last_included, delta, offset, accepts_damage });
        }
    }

    /// Switches to the leader, or to the next peer if the leader is unknown or was just tried.
    fn switch_sender(&mut self, now: Instant) {
        let own = self.raft.id();
        let Some(last) = self.snapshots.fetch.as_ref().map(|fetch| fetch.from) else { return };
        let leader = self.raft.leader().filter(|leader| *leader != own && *leader != last);
        let other = leader.or_else(|| self.peer_after(last)).unwrap_or(last);

        // A repair chooses its own peers.
        let is_blocked = self.has_failed() && !self.lacks_state();
        self.snapshots.fetch.take_if(|fetch| fetch.is_repair() || is_blocked);

        let Some(fetch) = &mut self.snapshots.fetch else { return };
        // Lengthen the timeout, because on a slow link the first part may need more than an
        // election timeout.
        fetch.retry.back_off(now);
        *fetch = Fetch::new(other, fetch.index_min, fetch.retry);
        self.request_parts(now);
    }

    /// Handles a received part of a snapshot.
    pub(crate) fn on_snapshot_chunk(&mut self, now: Instant, from: NodeId, chunk: SnapshotChunk) {
        let SnapshotChunk { last_included, delta, file_bytes, offset, bytes } = chunk;
        let Some(fetch) = self.snapshots.fetch.as_mut().filter(|fetch| fetch.from == from) else {
            return;
        };

        match &mut fetch.state {
            State::Busy(_) => {}
            State::Requesting | State::Receiving(_) if file_bytes == 0 => {
                // Try another peer, and then this one again, which repairs its files meanwhile.
                self.snapshots.fetch = None;
                self.snapshots.failed = Some(from);
                self.snapshots.begun = None;
                self.snapshots.fetch_retry.start(now);
                self.effects.notices.push(Notice::SenderDamaged { sender: from });
            }
            State::Receiving(transfer)
                if (transfer.last_included, transfer.delta, transfer.file_bytes)
                    == (last_included, delta, file_bytes) =>
            {
                if last_included.index < fetch.index_min {
                    // The leader has compacted the entries that follow this snapshot.
                    self.restart_transfer(now);
                } else if transfer.parts.on_part(now, offset, bytes, self.election_timeout) {
                    fetch.timeouts = 0;
                    self.write_next();
                    self.request_parts(now);
                }
            }
            // This is a late response, because a transfer begins with the snapshot file.
            State::Requesting | State::Receiving(_) if delta != 0 => {}
            // Ignore this part of a different snapshot, which may be a late response to an earlier
            // request. If the sender has deleted the snapshot being fetched, it offers the newer
            // one again after the next timeout.
            State::Receiving(transfer)
                if fetch.timeouts == 0 || last_included.index <= transfer.last_included.index => {}
            State::Receiving(_) => {
                self.restart_transfer(now);
                self.begin(last_included.into(), file_bytes, bytes.len());
            }
            State::Requesting if last_included.index < fetch.index_min => {
                // The snapshot is too old. Another peer is tried after the timeout.
                self.snapshots.begun = None;
            }
            State::Requesting => self.begin(last_included.into(), file_bytes, bytes.len()),
        }
    }

    /// Creates the file, or reopens a partial one.
    fn begin(&mut self, id: FileId, file_bytes: u64, part_bytes: usize) {
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        fetch.state = State::Busy(u64::try_from(part_bytes).expect("lengths have 64 bits"));
        let disk = self.snapshots.disk.clone();
        self.snapshots.jobs.push_back(SnapshotJob::Begin { disk, id, file_bytes });
    }

    /// Abandons the current snapshot because it is no longer available or is too old.
    fn restart_transfer(&mut self, now: Instant) {
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        if let State::Receiving(Transfer { last_included, file_bytes, parts, .. }) = &fetch.state
            && 0 < parts.end()
        {
            let last_included = *last_included;
            let file_bytes = *file_bytes;
            let received = parts.end();
            self.effects.notices.push(Notice::StartedOver { last_included, received, file_bytes });
        }

        fetch.state = State::Requesting;
        fetch.assembly = None;
        fetch.fits_after_removal = false;
        fetch.retry.start(now);
        self.snapshots.begun = None;
    }

    /// Schedules the write of the next part, if it has arrived and the previous write has finished.
    fn write_next(&mut self) {
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        if let State::Receiving(transfer) = &mut fetch.state
            && let Some(part) = transfer.file.take()
        {
            match transfer.parts.take() {
                Some((offset, bytes)) => {
                    self.snapshots.jobs.push_back(SnapshotJob::WritePart { part, offset, bytes });
                }
                None => transfer.file = Some(part),
            }
        }
    }

    /// Handles the result of [`SnapshotJob::Begin`].
    pub(crate) fn on_begun(
        &mut self,
        now: Instant,
        begun: Result<SnapshotDownload<D>, SnapshotError>,
    ) {
        let file = match begun {
            Ok(file) => file,
            Err(error) => return self.abort_fetch(now, error),
        };

        let id = file.id();
        let file_bytes = file.file_bytes();
        if id.after.is_none() {
            self.snapshots.begun = Some(id.last_included);
        }

        let Some(fetch) = &mut self.snapshots.fetch else { return };
        let State::Busy(part_bytes) = fetch.state else { return };
        let missing =
            fetch.assembly.as_ref().and_then(|one| Some((one.last_included(), one.missing()?)));
        let (last_included, delta) = match missing {
            Some((last_included, (delta, info))) if info.id() == id => (last_included, delta),
            None if id.after.is_none() => (id.last_included, 0),
            // The file belongs to an abandoned transfer.
            Some(_) | None => return,
        };

        let parts = ReceiveWindow::new(file.received(), file_bytes, part_bytes);
        let transfer = Transfer { last_included, delta, id, file_bytes, parts, file: None };
        fetch.state = State::Receiving(transfer);
        self.on_part_written(now, Ok(file));
    }

    /// Handles the result of [`SnapshotJob::WritePart`].
    pub(crate) fn on_part_written(
        &mut self,
        now: Instant,
        part: Result<SnapshotDownload<D>, SnapshotError>,
    ) {
        let part = match part {
            Ok(part) => part,
            Err(error) => return self.abort_fetch(now, error),
        };

        let Some(fetch) = &mut self.snapshots.fetch else { return };
        match &mut fetch.state {
            State::Receiving(transfer) if transfer.id == part.id() => {
                if part.is_complete() {
                    // A checkpoint after the waiting entry replaces its values (`repair.rs`).
                    let covered = self.applied.index.next()..=transfer.last_included.index;
                    let is_later = fetch.assembly.is_none() && covered.contains(&self.failed_index);
                    if is_later && fetch.repair.take().is_some() {
                        fetch.index_min = self.failed_index;
                    }

                    fetch.state = State::Busy(0);
                    let identity = self.snapshots.identity;
                    let disk = self.snapshots.disk.clone();
                    let repair = fetch.repair;
                    let job = match fetch.assembly.take() {
                        Some(assembly) => SnapshotJob::FinishDelta { part, assembly },
                        None => {
                            let purpose = self.purpose(repair);
                            SnapshotJob::Finish { disk, purpose, part, identity }
                        }
                    };
                    self.snapshots.jobs.push_back(job);
                } else {
                    transfer.file = Some(part);
                    self.write_next();
                    self.request_parts(now);
                }
            }
            // The transfer was abandoned during the write.
            State::Requesting | State::Receiving(_) | State::Busy(_) => {}
        }
    }

    /// Returns the purpose of a transfer, which may be the `repair` of a file.
    fn purpose(&self, repair: Option<DeltaInfo>) -> Purpose {
        if let Some(DeltaInfo { after, through, .. }) = repair {
            return Purpose::Repair(after..through);
        }

        let damaged = self.snapshots.retained_damage();
        Purpose::Install { reuses: self.snapshots.reuses, damaged }
    }

    fn abort_fetch(&mut self, now: Instant, error: SnapshotError) {
        let fetch = self.snapshots.fetch.take();
        let from = fetch.as_ref().map(|fetch| fetch.from);
        if !matches!(error, SnapshotError::Io { .. }) {
            // The sender's file is unusable, so start over with another peer. After a local I/O
            // error, the same transfer resumes instead.
            self.snapshots.failed = from;
            self.snapshots.begun = None;
        }
        if matches!(&error, SnapshotError::Io { error, .. } if is_full(error)) {
            // The deltas of abandoned transfers may have filled the disk.
            self.snapshots.prune();
            if let Some(fetch) =
                fetch.filter(|fetch| fetch.fits_after_removal && !fetch.is_repair())
            {
                self.on_no_space_for(fetch.index_min);
            }
        }

        self.snapshots.fetch_retry.start(now);
        self.effects.notices.push(Notice::NotReceived { error });
    }

    /// Handles the result of [`SnapshotJob::Finish`] or [`SnapshotJob::FinishDelta`].
    pub(crate) fn on_received(&mut self, now: Instant, fetched: Result<Fetched<D>, SnapshotError>) {
        match fetched {
            Ok(Fetched::Complete(checkpoint)) => self.on_fetched(now, checkpoint),
            Ok(Fetched::Spares(Spares(files))) => self.on_spares(now, files),
            Ok(Fetched::Incomplete(assembly)) => {
                let fits_after_removal = self.snapshots.fits_after_removal(&assembly);
                let Some(fetch) = &mut self.snapshots.fetch else { return };
                fetch.fits_after_removal = fits_after_removal;

                let (_, info) = assembly.missing().expect("a delta is missing");
                fetch.assembly = Some(assembly);
                self.begin(info.id(), info.file_bytes, self.snapshots.policy.part_bytes);
            }
            Err(error) => self.abort_fetch(now, error),
        }
    }
}

#[cfg(test)]
mod tests;
