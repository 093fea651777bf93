//! The recovery of as much state as possible from the directory of a stopped member.
//!
//! The state is that of the newest usable checkpoint, followed by the readable entries of the log.
//! No data is changed, so the directory remains available for a better attempt.

use std::collections::BTreeMap;
use std::error::Error;

use quorate_log::{Block, Disk, EntryKind, FoundSnapshot, Identity, Salvage, snapshots};
use quorate_raft::{EntryId, Index};

use crate::error::OpenError;
use crate::machine::apply_job::apply_blocks;
use crate::marker::SUPERSEDED;
use crate::membership::Members;
use crate::proposals::own::Awaited;
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::StoredCheckpoint;
use crate::startup::check_versions;
use crate::state_machine::{Failure, RawStateMachine};
use crate::version::{Release, Version};

/// The result of [`salvage`].
#[derive(Debug)]
pub struct Salvaged {
    /// The identity of the data directory.
    pub identity: Identity,
    /// The last entry that the state includes. In a cluster with other voters, the last entries may
    /// be uncommitted.
    pub last: EntryId,
    /// The members at that entry.
    pub members: Members,
    /// The last index that the directory is known to have held. It may be unknown after damage.
    pub last_index_seen: Index,
    /// The damage that costs entries after `last`, if any.
    pub loss: Option<String>,
    /// The reason for each checkpoint that is newer than the one used, but unusable.
    pub skipped: Vec<String>,
}

/// Restores `machine`, which must be in its initial state, from the directory of a stopped member.
/// `release` is the newest release that this program supports.
///
/// # Errors
/// Fails if the member is running, if the directory has no data or needs a later program, or if
/// neither a checkpoint nor the first entries are readable.
pub fn salvage<D: Disk, M: RawStateMachine>(
    disk: &D,
    machine: &mut M,
    release: Release,
) -> Result<Salvaged, OpenError> {
    let identity =
        Salvage::identity(disk)?.ok_or_else(|| OpenError::NoData { path: disk.path_of("") })?;

    // A running member would replace the files while they are read.
    let _lock = Salvage::lock(disk)?;
    let supported = Version { release, machine: machine.version() };

    let mut salvaged = Salvaged {
        identity,
        last: EntryId::ZERO,
        members: Members::default(),
        last_index_seen: Index::ZERO,
        loss: None,
        skipped: Vec::new(),
    };
    salvaged.restore_newest(disk, machine, supported)?;

    // Entries without the state before them would yield a wrong state, not a partial one.
    let log = Salvage::open(disk.clone(), identity, salvaged.last)?;
    if salvaged.last == EntryId::ZERO && log.base() != EntryId::ZERO {
        let reason = salvaged.skipped.pop().unwrap_or_else(|| "files are missing".to_owned());
        return Err(OpenError::MissingSnapshot { base: log.base(), reason });
    }

    let failure = salvaged.replay(&log, machine, supported)?;
    salvaged.last_index_seen = salvaged.last_index_seen.max(log.last_index);
    salvaged.loss = failure.or_else(|| salvaged.describe_loss(disk, &log));
    Ok(salvaged)
}

impl Salvaged {
    /// Restores the newest usable checkpoint, if there is one.
    fn restore_newest<D: Disk>(
        &mut self,
        disk: &D,
        machine: &mut impl RawStateMachine,
        supported: Version,
    ) -> Result<(), OpenError> {
        for found in snapshots(disk, self.identity)? {
            let last_included = found.last_included;
            self.last_index_seen = self.last_index_seen.max(last_included.index);
            check_versions(std::slice::from_ref(&found), supported)?;

            match self.restore(disk, found, machine) {
                Ok(members) => {
                    self.last = last_included;
                    self.members = members;
                    break;
                }
                Err(reason) => self.skipped.push(reason.to_string()),
            }
        }
        Ok(())
    }

    /// Restores one checkpoint, and returns its members.
    fn restore<D: Disk>(
        &self,
        disk: &D,
        found: FoundSnapshot<D>,
        machine: &mut impl RawStateMachine,
    ) -> Result<Members, Box<dyn Error>> {
        let file = found.file?;
        let Some(meta) = Meta::decode(file.meta()) else {
            return Err(format!("{} has metadata in an unknown format", found.name).into());
        };

        StoredCheckpoint::open(disk, self.identity, file)?.restore(machine)?;
        machine.set_version(meta.members().version);
        Ok(meta.members().clone())
    }

    /// Applies the log up to its first unreadable or failing entry. Returns the cause of that end.
    fn replay<D: Disk>(
        &mut self,
        log: &Salvage<D>,
        machine: &mut impl RawStateMachine,
        supported: Version,
    ) -> Result<Option<String>, OpenError> {
        for blocks in log.read() {
            let blocks = match blocks {
                Ok(blocks) => blocks,
                Err(error) => return Ok(Some(error.to_string())),
            };
            let memberships = decode_memberships(&blocks, supported)?;

            // There is no peer, so an entry cannot wait for a lost value.
            let loads_values = false;
            let applied = apply_blocks(machine, blocks, Awaited::NONE, loads_values);
            while machine.maintain() {}

            let failure = machine.failure();
            self.advance(&applied.blocks, memberships, failure.as_ref());
            if let Some(failure) = failure {
                return Ok(Some(failure.cause));
            }
        }
        Ok(None)
    }

    /// Records applied blocks. The state machine has ignored the entries from its `failure` on.
    fn advance(
        &mut self,
        blocks: &[Block],
        mut memberships: BTreeMap<Index, Members>,
        failure: Option<&Failure>,
    ) {
        for entry in blocks.iter().flat_map(Block::borrowed_entries) {
            if failure.is_some_and(|failure| failure.index <= entry.id.index) {
                return;
            }

            self.last = entry.id;
            if let Some(members) = memberships.remove(&entry.id.index) {
                self.members = members;
            }
        }
    }

    fn describe_loss<D: Disk>(&self, disk: &D, log: &Salvage<D>) -> Option<String> {
        if let Some(quorate_log::OpenError::Damaged { file, offset, what }) = &log.damage {
            Some(format!("{file} is damaged at offset {offset} ({what})"))
        } else if self.last.index < log.base().index {
            Some("the log no longer has the entries after the usable checkpoint".to_owned())
        } else if log.last_index < self.last.index {
            Some("the log ends before the checkpoint, so its end may be lost".to_owned())
        } else if !self.skipped.is_empty() && self.last.index < self.last_index_seen {
            Some("only an unusable checkpoint has the later entries".to_owned())
        } else if disk.open(SUPERSEDED).is_ok() {
            Some("the directory is an old copy, or is otherwise superseded".to_owned())
        } else {
            None
        }
    }
}

/// Decodes the membership entries of some blocks. Fails if this program must not apply them.
fn decode_memberships(
    blocks: &[Block],
    supported: Version,
) -> Result<BTreeMap<Index, Members>, OpenError> {
    let mut memberships = BTreeMap::new();
    for entry in blocks.iter().flat_map(Block::borrowed_entries) {
        if entry.kind == EntryKind::Membership {
            let index = entry.id.index;
            let members = Members::decode(entry.body).ok_or(OpenError::Membership { index })?;
            supported.check(members.version)?;
            memberships.insert(index, members);
        }
    }
    Ok(memberships)
}
