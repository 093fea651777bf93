//! Opens a replica from the newest valid snapshot and the log that follows it.
//!
//! **Invariants**
//! - The state machine starts either empty or from a snapshot that was read completely.
//! - If the newest snapshot is damaged, the older one is restored. The log still has all entries
//!   after the older snapshot. The same holds if a lost value file is newer than that snapshot.
//! - If the log ends before the snapshot or conflicts with it, the snapshot is newer. The log is
//!   then reset to the snapshot before anything else happens.
//! - If every snapshot that covers the compacted entries is damaged, the state is fetched from a
//!   peer. This requires that one of those snapshots still has a readable membership.
//! - With any worse damage, the log is replaced (`replace_log.rs`) or the replica does not start.

mod force_new_cluster;
pub(crate) mod fork;
mod lost_entries;
mod replace_log;
pub(crate) mod salvage;
pub(crate) mod survivor;

use bytes::Bytes;
use quorate_log::{
    Disk, FoundSnapshot, Identity, Log, Options, Recovered, SnapshotError, partial_snapshot,
    prune_deltas, snapshots, sweep_snapshots,
};
use quorate_raft::{EntryId, HardState, Index, Instant, Membership, Raft, Restored};

use crate::consistency::{Checks, check_marker};
use crate::effects::{Notice, OpenError, Setup};
use crate::history::{HistoryState, SUPERSEDED};
use crate::marker;
use crate::membership::Members;
use crate::membership::changes::MembershipHistory;
use crate::proposals::dedup::AppliedProposals;
use crate::replica::{Parts, Replica};
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::{Chains, StoredCheckpoint};
use crate::snapshot::write::{CheckpointWrite, Destination};
use crate::snapshot::{SnapshotPolicy, Snapshots};
use crate::startup::fork::ClusterIds;
use crate::startup::replace_log::LogOpener;
use crate::state_machine::{Checkpoint, RawStateMachine, WriteSnapshot};
use crate::upgrade::delay::Run;
use crate::upgrade::{Version, Versions};

/// The contents of a data directory.
struct Found<D: Disk> {
    log: Log<D>,
    recovered: Recovered,
    /// The snapshot to start from. It is always present if the log has been compacted.
    start: Option<StartSnapshot<D>>,
    /// True if more than two snapshots exist.
    needs_pruning: bool,
}

/// The snapshot that a member starts from.
struct StartSnapshot<D: Disk> {
    last_included: EntryId,
    meta: Meta,
    /// The checkpoint, if the state machine was restored from it. Otherwise only `meta` is usable.
    restored: Option<StoredCheckpoint<D>>,
    /// The previous checkpoint, if its headers are valid.
    older: Option<StoredCheckpoint<D>>,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Opens or creates the log on `disk` and starts as a follower. Returns the replica and the
    /// notices from recovery.
    ///
    /// `machine` must be in its initial state. It is restored from the newest snapshot. Later
    /// entries are applied once they are known to be committed.
    ///
    /// # Errors
    /// Fails if the log belongs to another member, has a newer format, is damaged, or starts after
    /// every snapshot. Also fails if the settings are inconsistent, or if the directory is marked
    /// as diverged, superseded or an old copy.
    pub fn open(
        setup: Setup,
        disk: D,
        machine: M,
        now: Instant,
    ) -> Result<(Self, Vec<Notice>), OpenError> {
        Self::open_or_replace(setup, disk, machine, now, &mut |_, _| None)
    }

    /// Opens the replica like [`Self::open`], but may quarantine the log if the log or its snapshot
    /// is damaged.
    ///
    /// `may_rejoin` receives the cluster id and a description of the damage, and returns a new data
    /// directory id. The member then catches up from the leader as if it had lost its disk.
    ///
    /// `may_rejoin` must verify that a quorum of the *other* members is serving and that this node
    /// is still a member. Otherwise it must return `None`.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_or_replace(
        mut setup: Setup,
        disk: D,
        mut machine: M,
        now: Instant,
        may_rejoin: &mut dyn FnMut(u64, &str) -> Option<u64>,
    ) -> Result<(Self, Vec<Notice>), OpenError> {
        let is_cleared = check_marker(&disk)?;
        lost_entries::check_marker(&disk, setup.force_new_cluster)?;
        if !setup.force_new_cluster && marker::exists(&disk, SUPERSEDED)? {
            return Err(OpenError::Superseded { path: disk.path_of(SUPERSEDED) });
        }

        let supported = Version { release: setup.upgrades.release, machine: machine.version() };
        supported.check(setup.bootstrap.version)?;

        let mut notices = Vec::new();
        let cluster_ids = ClusterIds::load(&disk, setup.identity.cluster, setup.bootstrap.fork)?;
        let may_rejoin = &mut |reason: &str| may_rejoin(cluster_ids.cluster(&[]), reason);
        let Found { mut log, mut recovered, start, needs_pruning } =
            LogOpener { disk: &disk, setup: &mut setup, may_rejoin, notices: &mut notices }
                .find(&mut machine, supported)?;

        let last_included = start.as_ref().map_or(EntryId::ZERO, |start| start.last_included);
        if log.term_at(last_included.index) != Some(last_included.term) {
            reset_log(&mut log, &mut recovered, last_included)?;
        }

        let (applied, meta) = match &start {
            Some(start) if start.restored.is_some() => (last_included, Some(&start.meta)),
            Some(start) => (EntryId::ZERO, Some(&start.meta)),
            None => (EntryId::ZERO, None),
        };
        let membership =
            meta.map_or_else(|| initial_membership(&setup), |meta| meta.membership.clone());
        let applied_proposals = meta.map(|meta| meta.applied_proposals.clone()).unwrap_or_default();
        let mut history = memberships(recovered.base.index, &membership, &recovered.memberships)?;

        if applied.index < recovered.base.index {
            let others = history.last().map(|(_, members)| members.membership.members());
            let has_others = others.is_some_and(|mut all| all.any(|id| id != setup.raft.id));
            if setup.force_new_cluster || !has_others {
                return Err(replace_log::missing(recovered.base, &notices));
            }
            notices.push(Notice::StateMissing { base: recovered.base });
        }

        if setup.force_new_cluster {
            // The new cluster commits all entries.
            history.iter().try_for_each(|(_, members)| supported.check(members.version))?;
            // An interrupted transfer may have left a history that the new cluster will not have.
            prune_deltas(&disk, |id| log.last().index < id.last_included.index)?;
        }

        let force = setup.force_new_cluster.then_some((setup.incarnation, setup.raft.id));
        notices.extend(force_new_cluster::apply_flag(
            &disk,
            &mut log,
            &mut recovered,
            &mut history,
            force,
        )?);

        let directory = setup.identity.directory;
        let run = Run { directory, incarnation: recovered.incarnation, supported };
        let earlier_time = run.take_running_time(&disk);

        let cluster = cluster_ids.persist(&disk, &history)?;
        let memberships = history.iter().map(|(at, entry)| (*at, entry.membership.clone()));
        let restored = Restored {
            hard_state: recovered.hard_state,
            base: recovered.base,
            runs: recovered.runs,
            memberships: memberships.collect(),
            founders: founders(&setup, &membership.1, &history),
            commit_index: last_included.index,
        };

        let election_timeout = setup.raft.election_timeout_min;
        let interval = setup.raft.heartbeat_interval;
        let checks =
            Checks::new(setup.checks, interval, election_timeout, log.last().index, is_cleared);
        let fork = cluster_ids.newest(&history).map(|fork| fork.cluster);
        let backup = membership.1.is_restored().then_some(last_included);

        let raft = Raft::new(setup.raft, restored, now)?;
        let begun = partial_snapshot(&disk)?;
        let kept = start.map_or([None, None], |start| [start.restored, start.older]);
        let mut snapshots =
            Snapshots::new(disk, setup.identity, setup.snapshots, kept, election_timeout);
        snapshots.begun = begun;
        if needs_pruning {
            snapshots.prune();
        }

        let parts = Parts {
            cluster,
            history: HistoryState::new(fork, backup, election_timeout),
            authenticates_peers: setup.authenticates_peers,
            raft,
            log,
            machine,
            snapshots,
            applied,
            membership,
            membership_history: MembershipHistory::new(history),
            applied_proposals,
            checks,
            versions: Versions::new(run, earlier_time, setup.upgrades, election_timeout, now),
            leader_priority: setup.leader_priority,
            incarnation: setup.incarnation,
            election_timeout,
            proposals_max: setup.proposals_max,
            proposal_bytes_max: setup.proposal_bytes_max,
            limits: setup.limits,
        };

        Ok((Self::new(parts), notices))
    }
}

impl<D: Disk> LogOpener<'_, D> {
    /// Opens or replaces the log, and restores the snapshot that precedes it.
    fn find<M: RawStateMachine>(
        &mut self,
        machine: &mut M,
        supported: Version,
    ) -> Result<Found<D>, OpenError> {
        let (mut log, mut recovered) = self.open()?;
        self.notices.extend(std::mem::take(&mut recovered.notes).into_iter().map(Notice::Log));

        sweep_snapshots(self.disk)?;
        let found = snapshots(self.disk, self.setup.identity)?;
        let files = found.iter().filter_map(|found| found.file.as_ref().ok());
        files.filter_map(|it| Meta::version(it.meta())).try_for_each(|it| supported.check(it))?;

        let needs_pruning = found.len() > 2;
        let damage = replace_log::damage(&found, recovered.base.index);

        let mut start = self.restore_newest(found, &log, machine)?;
        // A log that has all its entries needs no snapshot.
        start = start.filter(|b| b.restored.is_some() || recovered.base != EntryId::ZERO);

        if start.is_none() && recovered.base != EntryId::ZERO {
            (log, recovered) = self.replace(log, recovered.base, damage)?;
            // The new log is empty, so even a snapshot that was too old for the previous log is
            // useful.
            let found = snapshots(self.disk, self.setup.identity)?;
            start = self.restore_newest(found, &log, machine)?;
        }

        Ok(Found { log, recovered, start, needs_pruning })
    }

    /// Restores the newest valid snapshot that includes the compacted entries of `log`. If no such
    /// snapshot can be restored, returns the newest one whose membership is readable.
    fn restore_newest<M: RawStateMachine>(
        &mut self,
        found: Vec<FoundSnapshot<D>>,
        log: &Log<D>,
        machine: &mut M,
    ) -> Result<Option<StartSnapshot<D>>, OpenError> {
        let base = log.base().index;
        let disk = self.disk;
        let identity = self.setup.identity;
        let notices = &mut *self.notices;
        let open = |file| StoredCheckpoint::open(disk, identity, file);
        let mut damaged = None;
        let mut found = found.into_iter();

        while let Some(FoundSnapshot { name, last_included, file }) = found.next() {
            if last_included.index < base {
                break;
            }

            let file = match check_descriptors(file)? {
                Ok(file) => file,
                Err(error) => {
                    notices.push(Notice::SnapshotUnusable { error: error.to_string() });
                    continue;
                }
            };

            let Some(meta) =
                Meta::decode(file.meta()).filter(|meta| meta.is_valid_at(last_included))
            else {
                let error = format!("{name} has metadata in an unsupported format");
                notices.push(Notice::SnapshotUnusable { error });
                continue;
            };

            // A restore's snapshot is useless after a quarantine, because it has no history.
            if meta.membership.1.is_restored() && last_included.index != base {
                continue;
            }

            let opened = check_descriptors(open(file))?.map_err(std::io::Error::from);

            // The checkpoint is usable without those values, but a sole member would lose them.
            if let Ok(checkpoint) = &opened
                && checkpoint.lacks_value_files()
                && can_rebuild(disk, identity, log, checkpoint)?
            {
                let error = format!("a value file of {name} is missing or damaged");
                notices.push(Notice::SnapshotUnusable { error });
                continue;
            }

            match opened.and_then(|checkpoint| checkpoint.restore(machine).map(|()| checkpoint)) {
                Ok(checkpoint) => {
                    machine.set_version(meta.membership.1.version);

                    let older = open_older(disk, identity, found, &checkpoint)?;
                    let restored = Some(checkpoint);
                    return Ok(Some(StartSnapshot { last_included, meta, restored, older }));
                }
                Err(error) => {
                    notices.push(Notice::SnapshotUnusable { error: error.to_string() });
                    let start = StartSnapshot { last_included, meta, restored: None, older: None };
                    damaged = damaged.or(Some(start));
                }
            }
        }

        Ok(damaged)
    }
}

/// Returns whether a replay of `log` reaches the state of `checkpoint` without any lost file.
fn can_rebuild<D: Disk>(
    disk: &D,
    identity: Identity,
    log: &Log<D>,
    checkpoint: &StoredCheckpoint<D>,
) -> Result<bool, OpenError> {
    let last_included = checkpoint.last_included();
    if log.term_at(last_included.index) != Some(last_included.term) {
        return Ok(false);
    }
    if log.base() == EntryId::ZERO {
        return Ok(true);
    }

    let replayable = log.base().index..last_included.index;
    let mut found = snapshots(disk, identity)?;
    found.retain(|found| replayable.contains(&found.last_included.index));

    // The previous checkpoint may list the lost file too, while a third one does not.
    for candidate in found {
        let older = open_older(disk, identity, std::iter::once(candidate), checkpoint)?;
        if older.is_some_and(|older| older.is_complete()) {
            return Ok(true);
        }
    }
    Ok(false)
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
        if let Ok(older) = check_descriptors(file.and_then(open))? {
            return Ok(Some(older));
        }
    }
    Ok(None)
}

/// Ends the start if a file was not opened because too many are open. Treating it as damaged would
/// discard intact data.
fn check_descriptors<T>(
    opened: Result<T, SnapshotError>,
) -> Result<Result<T, SnapshotError>, OpenError> {
    match opened {
        Err(error) if error.is_out_of_descriptors() => Err(OpenError::Descriptors),
        opened => Ok(opened),
    }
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
        // A member that joins has the present version here, but applies the log from its start.
        Members { version: Version::FIRST, ..bootstrap.clone() }
    } else {
        Members { membership: Membership::default(), ..founders.clone() }
    };
    (Index::ZERO, members)
}

/// Returns the members with which this member founds a cluster while its log is blank.
fn founders(setup: &Setup, initial: &Members, history: &[(Index, Members)]) -> Membership {
    let omits_own = |(_, members): &(Index, Members)| {
        !members.membership.incoming.is_empty() && !members.membership.is_member(setup.raft.id)
    };
    if history.last().is_some_and(omits_own) {
        // Only the leader of a founded cluster sends a founding entry to another directory.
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
        // The founding entry follows, as in an empty cluster.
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
    bootstrap_checkpoint(disk, identity, options, members, (last_included, checkpoint))
}

/// Works like [`bootstrap`], for a state with chains or value files. The `checkpoint` must have
/// been captured without any stored revisions.
///
/// # Errors
/// Fails like [`bootstrap`].
pub fn bootstrap_checkpoint<D: Disk>(
    disk: &D,
    identity: Identity,
    options: Options,
    members: Members,
    (last_included, checkpoint): (EntryId, Checkpoint),
) -> Result<(), OpenError> {
    let (mut log, recovered) = Log::open(disk.clone(), identity, options)?;
    if !recovered.created {
        return Err(OpenError::NotEmpty { path: disk.path_of("") });
    }

    let meta = Meta {
        membership: (Index::ZERO, members),
        applied_proposals: AppliedProposals::default(),
        deltas: Vec::new(),
    };
    let destination = Destination {
        disk: disk.clone(),
        identity,
        policy: SnapshotPolicy::default(),
        last_included,
        meta,
        chains: Chains(Vec::new()),
        verifies: false,
        values: Vec::new(),
    };

    let mut write = CheckpointWrite::new(checkpoint, destination);
    while write.step()? {}
    write.finish()?;

    let mut recovered = recovered;
    reset_log(&mut log, &mut recovered, last_included)?;
    log.close().map_err(OpenError::Close)
}
