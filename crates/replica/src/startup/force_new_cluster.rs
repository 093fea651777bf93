//! `--force-new-cluster`: starts a new cluster from this member's data after the other members were
//! lost permanently.
//!
//! This member starts a new term and appends a membership entry that lists only itself. All earlier
//! entries are kept and committed with that entry, even those not known to be committed. The old
//! cluster may have acknowledged some of them to clients, and this member cannot know which.
//!
//! The other members may in fact still be serving. The new cluster therefore gets its own id
//! ([`Fork`]), and the two clusters reject each other's connections.
//!
//! **Invariants**
//! - The entry is durable before any request is served. After a crash, the log is either unchanged
//!   or ends with the entry.
//! - The former members are recorded as removed.
//! - A marker file prevents the operation from being repeated while the flag stays set. Otherwise
//!   each restart would remove the members added since. A start without the flag deletes the
//!   marker.

use std::collections::BTreeMap;
use std::io;

use quorate_log::{BlockBuilder, Disk, DiskFile, EntryKind, Log, Recovered};
use quorate_raft::{EntryId, HardState, Index, Membership, NodeId, Run};

use crate::effects::{Notice, OpenError};
use crate::membership::Members;
use crate::startup::fork::Fork;
use crate::startup::sync;

/// The name of the marker file.
const NAME: &str = "alone";

/// An explanation for operators. The program checks only that the file exists.
const TEXT: &str = "This member was started to go on alone, as the only one of its cluster. That \
                    was done, and is not done again until it was started once in the usual way.\n";

/// Forces a new cluster if `force` is set. Its value is the current cluster id and this member's
/// id. If `force` is `None`, removes the marker file of an earlier forced start.
pub(crate) fn apply_flag<D: Disk>(
    disk: &D,
    log: &mut Log<D>,
    recovered: &mut Recovered,
    history: &mut Vec<(Index, Members)>,
    force: Option<(u64, NodeId)>,
) -> Result<Option<Notice>, OpenError> {
    match force {
        Some(force) => force_new_cluster(disk, log, recovered, history, force).map(Some),
        None => remove_marker(disk).map(|()| None),
    }
}

fn force_new_cluster<D: Disk>(
    disk: &D,
    log: &mut Log<D>,
    recovered: &mut Recovered,
    history: &mut Vec<(Index, Members)>,
    (mut cluster, member): (u64, NodeId),
) -> Result<Notice, OpenError> {
    if is_marked(disk)? {
        return Ok(Notice::NewClusterAlreadyForced);
    }
    let (_, current) = history.last().expect("there is always a membership");
    if log.last().index == Index::ZERO {
        return Err(OpenError::EmptyLog);
    }
    if current.removed.contains(&member) {
        return Err(OpenError::WasRemoved);
    }
    let sole_voter = Membership::of_voters([member]);
    let mut removed = Vec::new();
    if current.membership != sole_voter {
        removed.extend(current.membership.members().filter(|id| *id != member));
        let term = recovered.hard_state.term.next();
        let index = log.last().index.next();
        let fork = Fork::new(cluster, member, EntryId::new(term, index));
        let members = current.followed_by(sole_voter, &BTreeMap::new());
        let members = Members { fork: Some(fork), ..members };
        cluster = fork.cluster;
        let mut builder = BlockBuilder::new();
        builder.push(EntryKind::Membership, 0, 0, &members.encode());
        // Record a vote for this member in the new term, as if it had been elected. It is the only
        // voter of the new cluster, so no other entry there has this term and index.
        recovered.hard_state = HardState { term, voted_for: Some(member) };
        log.append(Some(recovered.hard_state), [&builder.finish(index, term)]);
        sync(log)?;
        recovered.runs.push(Run { term, count: 1 });
        history.push((index, members));
    }
    mark(disk).map_err(failed(disk))?;
    Ok(Notice::NewClusterForced { removed, last: log.last(), cluster })
}

/// Removes the marker, so that the flag takes effect the next time it is set.
fn remove_marker<D: Disk>(disk: &D) -> Result<(), OpenError> {
    if is_marked(disk)? {
        disk.remove(NAME).and_then(|()| disk.sync_dir()).map_err(failed(disk))?;
    }
    Ok(())
}

fn is_marked<D: Disk>(disk: &D) -> Result<bool, OpenError> {
    match disk.open(NAME) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed(disk)(error)),
    }
}

fn mark<D: Disk>(disk: &D) -> io::Result<()> {
    let file = disk.create(NAME)?;
    file.write_at(TEXT.as_bytes(), 0)?;
    file.sync_data()?;
    disk.sync_dir()
}

fn failed<D: Disk>(disk: &D) -> impl FnOnce(io::Error) -> OpenError {
    let path = disk.path_of(NAME);
    move |error| OpenError::Mark { path, error }
}
