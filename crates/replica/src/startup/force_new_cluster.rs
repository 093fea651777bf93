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

use quorate_log::{BlockBuilder, Disk, EntryKind, Log, Recovered};
use quorate_raft::{HardState, Index, Membership, NodeId, Run};

use crate::effects::{Notice, OpenError};
use crate::history::{SUPERSEDED, derive_id};
use crate::marker;
use crate::membership::Members;
use crate::startup::fork::Fork;
use crate::startup::{lost_entries, sync};

/// The name of the marker file.
pub(super) const NAME: &str = "alone";

/// An explanation for operators. The program checks only that the file exists.
const TEXT: &str = "This member was started to go on alone, as the only one of its cluster. That \
                    was done, and is not done again until it was started once in the usual way.\n";

/// Forces a new cluster if `force` is set. Its value is a random number and this member's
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
        None => marker::remove(disk, NAME).map(|()| None),
    }
}

fn force_new_cluster<D: Disk>(
    disk: &D,
    log: &mut Log<D>,
    recovered: &mut Recovered,
    history: &mut Vec<(Index, Members)>,
    (random, member): (u64, NodeId),
) -> Result<Notice, OpenError> {
    if marker::exists(disk, NAME)? {
        return Ok(Notice::NewClusterAlreadyForced);
    }

    let (_, current) = history.last().expect("there is always a membership");
    if log.last().index == Index::ZERO {
        return Err(OpenError::EmptyLog);
    }
    if current.removed.contains(&member) {
        return Err(OpenError::WasRemoved);
    }

    let removed = current.membership.members().filter(|id| *id != member).collect();
    // If no election followed the fork, a crash interrupted this function before its last step.
    let is_last = |fork: &Fork| log.term_at(fork.index) == Some(recovered.hard_state.term);
    let fork = match current.fork.filter(is_last) {
        Some(fork) => fork,
        None => {
            let term = recovered.hard_state.term.next();
            let index = log.last().index.next();
            let fork = Fork { index, cluster: derive_id([random, index.value()]).get() };
            let members = current.followed_by(Membership::of_voters([member]), &BTreeMap::new());
            let members = Members { fork: Some(fork), ..members };

            let mut builder = BlockBuilder::new();
            builder.push(EntryKind::Membership, 0, 0, &members.encode());
            if current.is_restored() {
                // The membership is the founding entry, and a second entry ends the founding.
                builder.push(EntryKind::NoOp, 0, 0, &[]);
            }
            let block = builder.finish(index, term);

            // Record a vote for this member in the new term, as if it had been elected. It is the
            // only voter of the new cluster, so no other entry there has this term and index.
            recovered.hard_state = HardState { term, voted_for: Some(member) };
            log.append(Some(recovered.hard_state), [&block]);
            sync(log)?;
            recovered.runs.push(Run { term, count: block.count().into() });
            history.push((index, members));
            fork
        }
    };

    // Until the fork is durable, these markers must keep the member out of its old cluster.
    marker::remove(disk, SUPERSEDED)?;
    marker::remove(disk, lost_entries::NAME)?;
    marker::write(disk, NAME, TEXT).map_err(marker::failed(disk, NAME))?;
    Ok(Notice::NewClusterForced { removed, last: log.last(), cluster: fork.cluster })
}
