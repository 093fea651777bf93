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
//!   or has the entry.
//! - The state machine's [first command](RawStateMachine::fork_command) is in the same block, so
//!   the log has it exactly once for each fork.
//! - The former members are recorded as removed.
//! - A marker file prevents the operation from being repeated while the flag stays set. Otherwise
//!   each restart would remove the members added since. A start without the flag deletes the
//!   marker, and so does [`Action::ForceAgain`](crate::start::Action::ForceAgain).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::{BlockBuilder, Disk, EntryKind, prune_deltas};
use quorate_raft::{HardState, Index, Membership, Run};

use crate::config::Setup;
use crate::error::OpenError;
use crate::history::derive_id;
use crate::marker::{self, FORCED, LEFT_BEHIND, SUPERSEDED};
use crate::membership::{Fork, Members};
use crate::notice::Notice;
use crate::recovery::{OpenLog, sync};
use crate::state_machine::RawStateMachine;
use crate::version::Version;

/// An explanation for operators. The program checks only that the file exists.
const TEXT: &str =
    "A new cluster was forced. Only after a start without the flag can that recur.\n";

/// Forces a new cluster if `setup` has the flag. Otherwise removes the marker file of an earlier
/// forced start.
pub(super) fn apply_flag<D: Disk>(
    disk: &D,
    open: &mut OpenLog<D>,
    setup: &Setup,
    supported: Version,
    machine: &impl RawStateMachine,
) -> Result<Option<Notice>, OpenError> {
    if !setup.force_new_cluster {
        marker::remove(disk, FORCED)?;
        return Ok(None);
    }

    // The new cluster commits all entries, so this program must be able to apply them.
    for (_, members) in &open.memberships {
        supported.check(members.version)?;
    }

    // Remove the deltas from beyond the end of the log. An interrupted transfer may have left them,
    // and they hold changes that the new cluster will never have.
    prune_deltas(disk, |id| open.log.last().index < id.last_included.index)?;

    if marker::exists(disk, FORCED)? {
        return Ok(Some(Notice::NewClusterAlreadyForced));
    }
    force_new_cluster(disk, open, setup, machine.fork_command()).map(Some)
}

fn force_new_cluster<D: Disk>(
    disk: &D,
    open: &mut OpenLog<D>,
    setup: &Setup,
    command: Option<Bytes>,
) -> Result<Notice, OpenError> {
    let own_id = setup.raft.id;
    let current = open.members();
    if open.log.last().index == Index::ZERO {
        return Err(OpenError::EmptyLog);
    }
    if current.removed.contains(&own_id) {
        return Err(OpenError::WasRemoved);
    }
    let removed = current.membership.members().filter(|id| *id != own_id).collect();

    // If the log already has a fork of the current term, reuse it instead of appending a second
    // one. No election has followed that fork, so a crash must have interrupted this function
    // before it wrote the `FORCED` marker.
    let term = open.recovered.hard_state.term;
    let fork = match current.fork {
        Some(fork) if open.log.term_at(fork.index) == Some(term) => fork,
        Some(_) | None => append_fork(open, setup, command)?,
    };

    // Remove the `SUPERSEDED` marker only now that the fork is durable. Until then, the marker must
    // keep the member from starting in its old cluster.
    marker::remove(disk, SUPERSEDED)?;
    marker::remove(disk, LEFT_BEHIND)?;
    marker::write(disk, FORCED, TEXT).map_err(marker::failed(disk, FORCED))?;
    Ok(Notice::NewClusterForced { removed, last: open.log.last(), cluster: fork.cluster })
}

/// Durably appends the membership that has only this member and a new cluster id, and `command`.
fn append_fork<D: Disk>(
    open: &mut OpenLog<D>,
    setup: &Setup,
    command: Option<Bytes>,
) -> Result<Fork, OpenError> {
    let own_id = setup.raft.id;
    let term = open.recovered.hard_state.term.next();
    let index = open.log.last().index.next();

    // The incarnation is random, so two survivors are unlikely to choose the same id.
    let fork = Fork { index, cluster: derive_id([setup.incarnation, index.value()]).get() };
    let members = open.members().followed_by(Membership::of_voters([own_id]), &BTreeMap::new());
    let members = Members { fork: Some(fork), ..members };

    // No client has proposed the internal entries, so they have no incarnation or sequence number.
    let no_incarnation = 0;
    let no_sequence = 0;
    let mut builder = BlockBuilder::new();
    builder.push(EntryKind::Membership, no_incarnation, no_sequence, &members.encode());
    if open.members().is_restored() {
        // In a directory that was restored from a backup, this membership is the cluster's founding
        // entry. Add a no-op entry, because a founding is complete only once a second entry follows
        // it.
        builder.push(EntryKind::NoOp, no_incarnation, no_sequence, &[]);
    }
    if let Some(command) = command {
        // Use the new cluster id as the command's incarnation, which is just as unique. With this
        // member's own incarnation, the command would be mistaken for a client's proposal.
        builder.push(EntryKind::Command, fork.cluster, 1, &command);
    }
    let block = builder.finish(index, term);

    // Record a vote for this member in the new term, as if it had been elected. It is the only
    // voter of the new cluster, so no other entry there has this term and index.
    let hard_state = HardState { term, voted_for: Some(own_id) };
    open.log.append(Some(hard_state), [&block]);
    sync(&mut open.log)?;

    // Add the new block to the recovered state. The core starts from that state, which must match
    // the log.
    open.recovered.hard_state = hard_state;
    open.recovered.runs.push(Run { term, count: block.count().into() });
    open.memberships.push((index, members));
    Ok(fork)
}
