//! Opens a replica from the newest valid snapshot and the log that follows it.
//!
//! **Invariants**
//! - The state machine starts either empty or from a snapshot that was read completely.
//! - If the newest snapshot is damaged, the older one is restored. The log still has all entries
//!   after the older snapshot. A damaged value file leaves its snapshot usable.
//! - If the log ends before the snapshot or conflicts with it, the snapshot is newer. The log is
//!   then reset to the snapshot before anything else happens.
//! - If every snapshot that covers the compacted entries is damaged, the state is fetched from a
//!   peer. This requires that one of those snapshots still has a readable membership.
//! - With any worse damage, the log is replaced (`replace_log.rs`) or the replica does not start.
//! - A state on disk stays as it is, if it includes the snapshot. Otherwise that snapshot is
//!   treated as damaged, unless it has the whole state.

mod force_new_cluster;
pub(crate) mod fork;
mod replace_log;
pub(crate) mod salvage;
pub(crate) mod survivor;

use std::sync::Arc;

use bytes::Bytes;
use quorate_log::{
    Block, Disk, FoundSnapshot, Identity, Log, Options, Recovered, SnapshotError, StagedFile,
    partial_snapshot, snapshots, sweep_snapshots,
};
use quorate_raft::{EntryId, HardState, Index, Instant, Membership, Raft, Restored};

use crate::checkpoint::meta::Meta;
use crate::checkpoint::schedule::SnapshotPolicy;
use crate::checkpoint::stored::{Chains, Delta, StoredCheckpoint};
use crate::checkpoint::write::{CheckpointWrite, Destination, Progress};
use crate::checkpoint::{CheckpointSetup, Checkpoints, Existing};
use crate::config::Setup;
use crate::consensus::{Consensus, ConsensusSetup, without_contexts};
use crate::consistency::Checks;
use crate::error::OpenError;
use crate::machine::Machine;
use crate::marker::{self, DIVERGED_CLEARED, REMOVED};
use crate::membership::Members;
use crate::membership::changes::MembershipHistory;
use crate::notice::Notice;
use crate::proposals::dedup::AppliedProposals;
use crate::recovery::fork::ClusterIds;
use crate::recovery::replace_log::LogOpener;
use crate::start::check_markers;
use crate::state_machine::{Checkpoint, OnDiskStatus, RawStateMachine, WriteSnapshot};
use crate::upgrade::Versions;
use crate::upgrade::delay::Run;
use crate::version::Version;

/// The number of snapshots that a member needs: the newest one, and one to fall back on.
const SNAPSHOTS_KEPT: usize = 2;

/// Decides whether a damaged member may rejoin. It receives the cluster id and a description of the
/// damage, and returns the new data directory id, or `None` to refuse.
type MayRejoin<'a> = dyn FnMut(u64, &str) -> Option<u64> + 'a;

/// The parts of a replica that depend on the contents of its data directory.
pub(crate) struct Started<D: Disk, M> {
    pub(crate) consensus: Consensus<D>,
    pub(crate) machine: Machine<M>,
    pub(crate) checkpoints: Checkpoints<D>,
    pub(crate) checks: Checks,
    pub(crate) versions: Versions,
    pub(crate) notices: Vec<Notice>,
}

/// An open log, with the recovered state from which the core starts.
struct OpenLog<D: Disk> {
    log: Log<D>,
    recovered: Recovered,
    /// The membership before the first entry, followed by those in the log.
    memberships: Vec<(Index, Members)>,
}

/// The contents of a data directory.
struct Found<D: Disk> {
    log: OpenLog<D>,
    start: StartCheckpoint<D>,
    /// True if more than [`SNAPSHOTS_KEPT`] snapshots exist.
    needs_pruning: bool,
}

/// The result of trying to restore one snapshot.
enum Attempt<D: Disk> {
    Restored(Meta, StoredCheckpoint<D>),
    /// The state is unreadable, but the membership names the peers that can send another one.
    Damaged(Meta),
    /// Nothing of this snapshot may be used.
    Skipped,
}

/// The snapshot that a member starts from. Without any, it is the empty state before entry 1.
struct StartCheckpoint<D: Disk> {
    last_included: EntryId,
    meta: Meta,
    /// The checkpoint, if the state machine was restored from it. Otherwise only `meta` is usable.
    restored: Option<StoredCheckpoint<D>>,
    /// The previous checkpoint, if its headers are valid.
    older: Option<StoredCheckpoint<D>>,
}

/// Recovers the directory `disk`, and restores `machine` from it. A quarantine changes the
/// directory id in `setup`. See [`crate::Replica::open_or_replace`].
pub(crate) fn start<D: Disk, M: RawStateMachine>(
    setup: &mut Setup,
    disk: D,
    mut machine: M,
    now: Instant,
    may_rejoin: &mut MayRejoin<'_>,
) -> Result<Started<D, M>, OpenError> {
    // Check the markers and the version before opening the log. Opening writes to the directory,
    // and a refused start must leave the directory unchanged.
    check_markers(&disk, setup.force_new_cluster)?;
    let is_divergence_cleared = marker::exists(&disk, DIVERGED_CLEARED)?;
    let supported = Version { release: setup.upgrades.release, machine: machine.version() };
    supported.check(setup.bootstrap.version)?;

    // Give `may_rejoin` the cluster id that is known without the log. It is called before the
    // memberships in the log are decoded.
    let cluster_ids = ClusterIds::load(&disk, setup.identity.cluster, setup.bootstrap.fork)?;
    let may_rejoin = &mut |reason: &str| may_rejoin(cluster_ids.cluster(&[]), reason);

    let mut notices = Vec::new();
    let mut opener = LogOpener { disk: &disk, setup, may_rejoin, notices: &mut notices };
    let found = opener.recover(&mut machine, supported)?;

    let mut commit_index = found.start.last_included.index;
    if let Some(state) = machine.on_disk() {
        match found.compare_with_log(state, setup, &disk)? {
            // Raise the commit index to the state's last command, which was applied and so is
            // committed. Otherwise the state would be ahead of the applied entries, and could not
            // be captured. A leader could then send no snapshot to a follower that it needs for its
            // next commit.
            LastCommand::InLog => commit_index = commit_index.max(state.last_index),
            LastCommand::Unchecked => {}
            LastCommand::Foreign => {
                machine.discard();
                let index = state.last_index;
                let error =
                    format!("the log lacks the last command of the state on disk, at {index}");
                notices.push(Notice::SnapshotUnusable { error });
            }
        }
    }

    let on_disk = machine.on_disk();
    found.check_state(on_disk, setup, &mut notices)?;

    // Force a new cluster only after the state is known to be complete, because that step cannot be
    // undone.
    let Found { mut log, start, needs_pruning } = found;
    let forced = force_new_cluster::apply_flag(&disk, &mut log, setup, supported, &machine)?;
    notices.extend(forced);

    // Delete the marker that says that the cluster has removed this member. After a forced new
    // cluster, it no longer applies. Otherwise the peers will report the removal again.
    marker::remove(&disk, REMOVED)?;

    let election_timeout = setup.raft.election_timeout_min;
    let directory = setup.identity.directory;
    let run = Run { directory, incarnation: log.recovered.incarnation, supported };
    let earlier_time = run.take_running_time(&disk);
    let versions = Versions::new(run, earlier_time, setup.upgrades, election_timeout, now);

    // Save the cluster id only now, because forcing a new cluster changes it.
    let consensus_setup = log.persist_cluster(&disk, setup, &cluster_ids)?;
    let consensus = log.into_consensus(consensus_setup, setup, &start, commit_index, now)?;
    let checks = Checks::new(
        setup.checks,
        setup.raft.heartbeat_interval,
        election_timeout,
        consensus.log.last().index,
        is_divergence_cleared,
    );

    let checkpoint_setup = CheckpointSetup {
        disk,
        identity: setup.identity,
        policy: setup.snapshots,
        supported,
        restored: start.meta.members().is_restored().then_some(start.last_included),
        is_on_disk: on_disk.is_some(),
    };
    let machine = Machine::new(machine, start.applied(), start.meta.clone());
    let checkpoints = start.into_checkpoints(checkpoint_setup, setup, needs_pruning)?;
    Ok(Started { consensus, machine, checkpoints, checks, versions, notices })
}

/// The relation between the log and the last command of a state on disk.
enum LastCommand {
    /// The log has the command. It was applied, so it is committed.
    InLog,
    /// A checkpoint covers the command, or the replay will compare it with the log.
    Unchecked,
    /// The command belongs to another log.
    Foreign,
}

impl<D: Disk> Found<D> {
    /// Looks for the last command of a state on disk. Fails if the state includes commands that
    /// this member may never receive again.
    fn compare_with_log(
        &self,
        state: OnDiskStatus,
        setup: &Setup,
        disk: &D,
    ) -> Result<LastCommand, OpenError> {
        let log = &self.log.log;
        if state.last_index <= log.base().index.max(self.start.applied().index) {
            return Ok(LastCommand::Unchecked);
        }

        let last_index = log.last().index;
        if state.last_index <= last_index {
            // Compare the command with the log's entry at its index. If the read fails, leave that
            // to the replay, which either reports the error or compares the command itself.
            let blocks = log.read(state.last_index, state.last_index.next(), 1).unwrap_or_default();
            let mut entries = blocks.iter().flat_map(Block::entries);
            let last = entries.find(|entry| entry.id.index == state.last_index);
            let Some(entry) = last else { return Ok(LastCommand::Unchecked) };

            let is_same =
                entry.id.term == state.last_term && entry.incarnation == state.last_incarnation;
            return Ok(if is_same { LastCommand::InLog } else { LastCommand::Foreign });
        }

        // The state has commands beyond the end of the log. If a damaged log was quarantined, the
        // peers send these commands again. If the log is empty for another reason, the data
        // directory may be the wrong one. Then refuse to start, and leave the state as it is.
        let names = disk.list().map_err(marker::failed(disk, ""))?;
        let has_quarantined = names.iter().any(|name| quorate_log::is_quarantined(name));
        let is_new = last_index == Index::ZERO && !has_quarantined;
        if is_new || !self.can_use_peers(setup) {
            return Err(OpenError::StateWithoutLog { state: state.last_index, log: last_index });
        }
        Ok(if has_quarantined { LastCommand::Unchecked } else { LastCommand::Foreign })
    }

    /// Returns whether the member may catch up from other members.
    fn can_use_peers(&self, setup: &Setup) -> bool {
        // An empty log has no membership yet, so assume that such a member has peers.
        let mut members = self.log.members().membership.members();
        let has_peers = members.any(|id| id != setup.raft.id);
        (has_peers || self.log.log.last().index == Index::ZERO) && !setup.force_new_cluster
    }

    /// Fails if the state is lost, and no peer can send it.
    fn check_state(
        &self,
        on_disk: Option<OnDiskStatus>,
        setup: &Setup,
        notices: &mut Vec<Notice>,
    ) -> Result<(), OpenError> {
        let base = self.log.recovered.base;
        let is_usable = on_disk.is_none_or(|state| state.is_usable);
        if is_usable && base.index <= self.start.applied().index {
            return Ok(());
        }

        if !self.can_use_peers(setup) {
            return Err(match on_disk {
                Some(_) => OpenError::StateMismatch { reason: replace_log::problem(notices) },
                None => replace_log::missing(base, notices),
            });
        }

        notices.push(Notice::StateMissing { base });
        Ok(())
    }
}

impl<D: Disk> OpenLog<D> {
    /// Makes a log continue the snapshot `start`, and decodes its memberships.
    fn after(
        start: &StartCheckpoint<D>,
        mut log: Log<D>,
        mut recovered: Recovered,
    ) -> Result<Self, OpenError> {
        if log.term_at(start.last_included.index) != Some(start.last_included.term) {
            reset_log(&mut log, &mut recovered, start.last_included)?;
        }

        let base = recovered.base.index;
        let memberships = memberships(base, &start.meta.membership, &recovered.memberships)?;
        Ok(Self { log, recovered, memberships })
    }

    /// Returns the members at the end of the log.
    fn members(&self) -> &Members {
        let (_, members) = self.memberships.last().expect("there is always a membership");
        members
    }

    /// Saves the cluster id that the log ends with, and returns the settings for this incarnation.
    fn persist_cluster(
        &self,
        disk: &D,
        setup: &Setup,
        cluster_ids: &ClusterIds,
    ) -> Result<ConsensusSetup<D>, OpenError> {
        let cluster = cluster_ids.persist(disk, &self.memberships)?;
        Ok(ConsensusSetup {
            disk: disk.clone(),
            cluster,
            fork: cluster_ids.newest(&self.memberships).map(|fork| fork.cluster),
            incarnation: setup.incarnation,
            election_timeout: setup.raft.election_timeout_min,
            authenticates_peers: setup.authenticates_peers,
            has_force_flag: setup.force_new_cluster,
        })
    }

    /// Starts the core on this log.
    fn into_consensus(
        self,
        consensus_setup: ConsensusSetup<D>,
        setup: &Setup,
        start: &StartCheckpoint<D>,
        commit_index: Index,
        now: Instant,
    ) -> Result<Consensus<D>, OpenError> {
        let Self { log, recovered, memberships } = self;
        let restored = Restored {
            hard_state: recovered.hard_state,
            base: recovered.base,
            runs: recovered.runs,
            memberships: without_contexts(&memberships),
            founders: founders(setup, start.meta.members(), &memberships),
            commit_index,
        };

        let raft = Raft::new(setup.raft.clone(), restored, now)?;
        Ok(Consensus::new(consensus_setup, raft, log, MembershipHistory::new(memberships)))
    }
}

impl<D: Disk> StartCheckpoint<D> {
    /// Returns the start of a member without a snapshot.
    fn initial(setup: &Setup) -> Self {
        let meta = Meta {
            membership: initial_membership(setup),
            applied_proposals: AppliedProposals::default(),
            deltas: Vec::new(),
            is_local: false,
        };
        Self { last_included: EntryId::ZERO, meta, restored: None, older: None }
    }

    /// Returns the last entry that the state machine reflects.
    fn applied(&self) -> EntryId {
        if self.restored.is_some() { self.last_included } else { EntryId::ZERO }
    }

    fn into_checkpoints(
        self,
        checkpoint_setup: CheckpointSetup<D>,
        setup: &Setup,
        needs_pruning: bool,
    ) -> Result<Checkpoints<D>, OpenError> {
        let partial = partial_snapshot(&checkpoint_setup.disk)?;
        let existing =
            Existing { newest: self.restored, older: self.older, partial, needs_pruning };

        Ok(Checkpoints::new(checkpoint_setup, existing, setup.raft.election_timeout_min))
    }
}

impl<D: Disk> LogOpener<'_, D> {
    /// Opens or replaces the log, and restores the snapshot that precedes it.
    fn recover<M: RawStateMachine>(
        &mut self,
        machine: &mut M,
        supported: Version,
    ) -> Result<Found<D>, OpenError> {
        let (mut log, mut recovered) = self.open()?;
        self.notices.extend(recovered.notes.drain(..).map(Notice::Log));

        // The open log locks the directory, so no other process is writing these temporary files.
        sweep_snapshots(self.disk)?;
        let found = snapshots(self.disk, self.setup.identity)?;
        check_versions(&found, supported)?;
        let needs_pruning = SNAPSHOTS_KEPT < found.len();
        let damage = replace_log::damage(&found, recovered.base.index);

        machine.open().map_err(OpenError::StateUnreadable)?;
        check_other_data(machine.on_disk(), found.first())?;
        let mut start = self.restore_newest(found, &log, machine)?;
        if recovered.base == EntryId::ZERO {
            // A log that has all its entries needs nothing from a damaged snapshot.
            start = start.filter(|start| start.restored.is_some());
        } else if start.is_none() {
            // The log is compacted, and no usable snapshot has the membership before its entries.
            (log, recovered) = self.replace(log, recovered.base, damage)?;

            // The new log is empty, so even a snapshot that was too old for the previous log is
            // useful.
            let found = snapshots(self.disk, self.setup.identity)?;
            start = self.restore_newest(found, &log, machine)?;
        }

        let start = start.unwrap_or_else(|| StartCheckpoint::initial(self.setup));
        let log = OpenLog::after(&start, log, recovered)?;
        Ok(Found { log, start, needs_pruning })
    }

    /// Restores the newest valid snapshot that includes the compacted entries of `log`. If no such
    /// snapshot can be restored, returns the newest one whose membership is readable.
    fn restore_newest<M: RawStateMachine>(
        &mut self,
        found: Vec<FoundSnapshot<D>>,
        log: &Log<D>,
        machine: &mut M,
    ) -> Result<Option<StartCheckpoint<D>>, OpenError> {
        let mut damaged = None;
        let mut candidates = found.into_iter();

        while let Some(candidate) = candidates.next() {
            // Stop at the first snapshot that ends before the log begins. The entries in between
            // are gone, so neither this snapshot nor an older one is usable.
            if candidate.last_included.index < log.base().index {
                break;
            }

            let last_included = candidate.last_included;
            match self.restore(candidate, log, machine)? {
                Attempt::Restored(meta, checkpoint) => {
                    let older =
                        open_older(self.disk, self.setup.identity, candidates, &checkpoint)?;
                    let restored = Some(checkpoint);
                    return Ok(Some(StartCheckpoint { last_included, meta, restored, older }));
                }
                Attempt::Damaged(meta) => {
                    let start =
                        StartCheckpoint { last_included, meta, restored: None, older: None };
                    damaged = damaged.or(Some(start));
                }
                Attempt::Skipped => {}
            }
        }

        Ok(damaged)
    }

    /// Tries to restore one snapshot.
    fn restore<M: RawStateMachine>(
        &mut self,
        FoundSnapshot { name, last_included, file }: FoundSnapshot<D>,
        log: &Log<D>,
        machine: &mut M,
    ) -> Result<Attempt<D>, OpenError> {
        let Some(file) = self.usable(file)? else { return Ok(Attempt::Skipped) };
        let Some(meta) = Meta::of(&file) else {
            self.report_unusable(format!("{name} has metadata in an unsupported format"));
            return Ok(Attempt::Skipped);
        };

        // Use the snapshot of a restored backup only with the log that begins right after it. The
        // snapshot has no history id, so it needs that log's founding entry, which a quarantine
        // removes.
        if meta.members().is_restored() && last_included.index != log.base().index {
            return Ok(Attempt::Skipped);
        }

        // Do not restore over a state on disk that is ahead of both the snapshot and the log,
        // unless peers can send those commands again. The state may be their only copy.
        let end = last_included.index.max(log.last().index);
        if let Some(state) = machine.on_disk().filter(|state| end < state.last_index) {
            if meta.members().is_restored() {
                return Err(OpenError::StateAfterBackup { state: state.last_index, backup: end });
            }
            if !meta.is_local
                && (self.setup.force_new_cluster || self.is_only_voter(meta.members()))
            {
                return Ok(Attempt::Damaged(meta));
            }
        }

        let identity = self.setup.identity;
        let opened = StoredCheckpoint::open(self.disk, identity, file);
        let Some(checkpoint) = self.usable(opened)? else { return Ok(Attempt::Damaged(meta)) };

        if let Err(error) = checkpoint.restore(machine) {
            self.report_unusable(error.to_string());
            return Ok(Attempt::Damaged(meta));
        }

        machine.set_version(meta.members().version);
        Ok(Attempt::Restored(meta, checkpoint))
    }

    /// Returns the value in `opened`. If it is damaged, reports that and returns `None`.
    fn usable<T>(&mut self, opened: Result<T, SnapshotError>) -> Result<Option<T>, OpenError> {
        if let Err(error) = &opened {
            check_descriptors(error)?;
            self.report_unusable(error.to_string());
        }
        Ok(opened.ok())
    }

    fn report_unusable(&mut self, error: String) {
        self.notices.push(Notice::SnapshotUnusable { error });
    }
}

/// Fails if a later release has written a snapshot. It would otherwise be skipped as damaged.
fn check_versions<D: Disk>(
    found: &[FoundSnapshot<D>],
    supported: Version,
) -> Result<(), OpenError> {
    for file in found.iter().filter_map(|found| found.file.as_ref().ok()) {
        if let Some(version) = Meta::version(file.meta()) {
            supported.check(version)?;
        }
    }
    Ok(())
}

/// Fails if a state on disk has data that does not come from the cluster.
fn check_other_data<D: Disk>(
    state: Option<OnDiskStatus>,
    newest: Option<&FoundSnapshot<D>>,
) -> Result<(), OpenError> {
    if !state.is_some_and(|state| state.has_other_data) {
        return Ok(());
    }

    // A crash while a peer's snapshot is restored may leave its data without a record, and the
    // start repeats that restore. A restored backup does not count, because a first start has one.
    let meta = newest.and_then(|found| Meta::of(found.file.as_ref().ok()?));
    let may_be_restoring = meta.is_some_and(|meta| !meta.is_local && !meta.members().is_restored());
    if may_be_restoring { Ok(()) } else { Err(OpenError::StateWithOtherData) }
}

/// Opens the first usable checkpoint of those that were `found` before the `newest` one.
fn open_older<D: Disk>(
    disk: &D,
    identity: Identity,
    found: impl Iterator<Item = FoundSnapshot<D>>,
    newest: &StoredCheckpoint<D>,
) -> Result<Option<StoredCheckpoint<D>>, OpenError> {
    for FoundSnapshot { file, .. } in found {
        let open = |file| StoredCheckpoint::open_sharing(disk, identity, file, &newest.values);
        match file.and_then(open) {
            Ok(older) => return Ok(Some(older)),
            Err(error) => check_descriptors(&error)?,
        }
    }
    Ok(None)
}

/// Ends the start if a file was not opened because too many are open. Treating it as damaged would
/// discard intact data.
fn check_descriptors(error: &SnapshotError) -> Result<(), OpenError> {
    if error.is_out_of_descriptors() { Err(OpenError::Descriptors) } else { Ok(()) }
}

/// Resets the log so that it continues after the snapshot at `last_included`. This is needed if the
/// member stopped between persisting a snapshot and resetting its log.
fn reset_log<D: Disk>(
    log: &mut Log<D>,
    recovered: &mut Recovered,
    last_included: EntryId,
) -> Result<(), OpenError> {
    if recovered.hard_state.term < last_included.term {
        // Clearing the vote is safe: no vote was ever sent in a term above the durable one.
        recovered.hard_state = HardState { term: last_included.term, voted_for: None };
        log.append(Some(recovered.hard_state), []);
    }

    log.reset(last_included);
    sync(log)?;
    log.compact(last_included.index);

    recovered.base = last_included;
    recovered.runs.clear();
    recovered.memberships.clear();
    Ok(())
}

/// Returns the membership before the first entry of a log without a snapshot. It is empty if a
/// founding entry follows.
fn initial_membership(Setup { founders, bootstrap, .. }: &Setup) -> (Index, Members) {
    let members = if founders.membership.incoming.is_empty() {
        // Begin with the first version. A member that joins is given the cluster's present version,
        // but it applies the log from its start, when the version may have been lower.
        Members { version: Version::FIRST, ..bootstrap.clone() }
    } else {
        Members { membership: Membership::default(), ..founders.clone() }
    };
    (Index::ZERO, members)
}

/// Returns the members with which this member founds a cluster while its log is blank.
fn founders(setup: &Setup, initial: &Members, history: &[(Index, Members)]) -> Membership {
    let omits_this_member = |(_, members): &(Index, Members)| {
        !members.membership.incoming.is_empty() && !members.membership.is_member(setup.raft.id)
    };
    if history.last().is_some_and(omits_this_member) {
        // Return no founders if the latest membership lacks this data directory. Only the leader of
        // an existing cluster can have sent that entry, so this member must not found another
        // cluster.
        Membership::default()
    } else if initial.is_restored() {
        initial.membership.clone()
    } else {
        setup.founders.membership.clone()
    }
}

/// Persists all appended entries.
pub(crate) fn sync<D: Disk>(log: &mut Log<D>) -> Result<(), OpenError> {
    if let Some(job) = log.begin_sync() {
        let synced = job.run().map_err(|failure| OpenError::of_sync(&failure))?;
        log.finish_sync(synced);
    }
    Ok(())
}

/// Returns the membership history for the core: the snapshot's membership, then those in the log.
/// The core needs a membership at or before `base`, so the first index is capped at `base`. This is
/// safe because the snapshot's membership is committed.
fn memberships(
    base: Index,
    (index, members): &(Index, Members),
    entries: &[(Index, Bytes)],
) -> Result<Vec<(Index, Members)>, OpenError> {
    let mut memberships = vec![if members.is_restored() {
        // A restored cluster begins without members, like an empty one. Its founding entry adds
        // them.
        (base, Members { membership: Membership::default(), ..members.clone() })
    } else {
        ((*index).min(base), members.clone())
    }];

    for (index, body) in entries.iter().filter(|(index, _)| base < *index) {
        let members = Members::decode(body).ok_or(OpenError::Membership { index: *index })?;
        memberships.push((*index, members));
    }
    Ok(memberships)
}

/// Initializes a data directory with a snapshot whose state is written by `body`. If `members`
/// comes from [`Members::restored`], those members then found a new history together.
///
/// # Errors
/// Fails if the directory is not empty or an I/O error occurs.
pub fn bootstrap<D: Disk>(
    disk: &D,
    identity: Identity,
    options: Options,
    members: Members,
    last_included: EntryId,
    body: WriteSnapshot,
) -> Result<(), OpenError> {
    let checkpoint = Checkpoint { head: body, chains: Vec::new(), values: None };
    let first = FirstCheckpoint { last_included, checkpoint, values: Vec::new() };
    bootstrap_checkpoint(disk, identity, options, members, first)
}

/// The state with which [`bootstrap_checkpoint`] fills a directory.
#[derive(Debug)]
pub struct FirstCheckpoint<D: Disk> {
    /// The entry after which the log begins.
    pub last_included: EntryId,
    /// The state, which must have been captured without any stored revisions.
    pub checkpoint: Checkpoint,
    /// The value files that wait in the directory, in the order of their revisions.
    pub values: Vec<Arc<StagedFile<D>>>,
}

/// Works like [`bootstrap`], for a state with chains or value files.
///
/// # Errors
/// Fails like [`bootstrap`].
pub fn bootstrap_checkpoint<D: Disk>(
    disk: &D,
    identity: Identity,
    options: Options,
    members: Members,
    FirstCheckpoint { last_included, checkpoint, values: staged }: FirstCheckpoint<D>,
) -> Result<(), OpenError> {
    let (mut log, mut recovered) = Log::open(disk.clone(), identity, options)?;
    if !recovered.created {
        return Err(OpenError::NotEmpty { path: disk.path_of("") });
    }

    // Give the value files their final names only now. The log refuses to be created in a directory
    // that already has such files.
    let mut values = Vec::new();
    for file in staged {
        file.install()?;
        let installed = Delta::open(disk, identity, file.id()).map_err(std::io::Error::from)?;
        values.push(Arc::new(installed.into()));
    }

    let meta = Meta {
        membership: (Index::ZERO, members),
        applied_proposals: AppliedProposals::default(),
        deltas: Vec::new(),
        is_local: false,
    };
    let destination = Destination {
        disk: disk.clone(),
        identity,
        policy: SnapshotPolicy::default(),
        last_included,
        meta,
        chains: Chains(Vec::new()),
        verifies: false,
        values,
    };

    let mut write = CheckpointWrite::new(checkpoint, destination);
    while write.step()? == Progress::Unfinished {}
    write.finish()?;

    // Reset the log only after the checkpoint is durable. A log that begins after a missing
    // checkpoint is useless.
    reset_log(&mut log, &mut recovered, last_included)?;
    log.close().map_err(OpenError::Close)
}
