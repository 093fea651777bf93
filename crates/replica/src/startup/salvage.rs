//! The recovery of as much state as possible from the directory of a stopped member.
//!
//! The state is that of the newest usable checkpoint, followed by the readable entries of the log.
//! No data is changed, so the directory remains available for a better attempt.

use quorate_log::{Block, Disk, Entry, EntryKind, FoundSnapshot, Identity, Salvage, snapshots};
use quorate_raft::{EntryId, Index};

use crate::effects::OpenError;
use crate::machine::apply_job::apply;
use crate::membership::Members;
use crate::proposals::Awaited;
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::StoredCheckpoint;
use crate::startup::lost_entries;
use crate::state_machine::RawStateMachine;
use crate::upgrade::{Release, Version};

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
    for found in snapshots(disk, identity)? {
        if salvaged.restore(disk, found, machine, supported)? {
            break;
        }
    }

    let log = Salvage::open(disk.clone(), identity, salvaged.last)?;
    if salvaged.last == EntryId::ZERO && log.base() != EntryId::ZERO {
        let reason = salvaged.skipped.pop().unwrap_or_else(|| "files are missing".to_owned());
        return Err(OpenError::MissingSnapshot { base: log.base(), reason });
    }
    for blocks in log.read() {
        match blocks {
            Ok(blocks) => salvaged.apply(blocks, machine, supported)?,
            Err(error) => {
                salvaged.loss = Some(error.to_string());
            }
        }
        if salvaged.loss.is_some() {
            break;
        }
    }

    salvaged.last_index_seen = salvaged.last_index_seen.max(log.last_index);
    salvaged.loss = salvaged.loss.take().or_else(|| salvaged.describe_loss(disk, &log));
    Ok(salvaged)
}

impl Salvaged {
    /// Restores one checkpoint, and returns whether it is usable.
    fn restore<D: Disk>(
        &mut self,
        disk: &D,
        FoundSnapshot { name, last_included, file }: FoundSnapshot<D>,
        machine: &mut impl RawStateMachine,
        supported: Version,
    ) -> Result<bool, OpenError> {
        self.last_index_seen = self.last_index_seen.max(last_included.index);
        if let Some(version) = file.as_ref().ok().and_then(|file| Meta::version(file.meta())) {
            supported.check(version)?;
        }

        let restored = file.map_err(|error| error.to_string()).and_then(|file| {
            let meta = Meta::decode(file.meta());
            let meta = meta.ok_or_else(|| format!("{name} has metadata in an unknown format"))?;
            let checkpoint = StoredCheckpoint::open(disk, self.identity, file);
            let checkpoint = checkpoint.map_err(|error| error.to_string())?;
            checkpoint.restore(machine).map_err(|error| error.to_string())?;
            Ok(meta.membership.1)
        });

        match restored {
            Ok(members) => {
                machine.set_version(members.version);
                self.last = last_included;
                self.members = members;
                Ok(true)
            }
            Err(reason) => {
                self.skipped.push(reason);
                Ok(false)
            }
        }
    }

    fn apply(
        &mut self,
        blocks: Vec<Block>,
        machine: &mut impl RawStateMachine,
        supported: Version,
    ) -> Result<(), OpenError> {
        let entries: Vec<_> = blocks.iter().flat_map(Block::entries).collect();
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Membership) {
            let members = Members::decode(&entry.body);
            supported
                .check(members.ok_or(OpenError::Membership { index: entry.id.index })?.version)?;
        }

        let loads_values = false;
        apply(machine, blocks, Awaited::NONE, loads_values);
        while machine.maintain() {}

        // The state machine has ignored the entries from its failure on.
        let failure = machine.failure();
        let is_applied =
            |entry: &&Entry| failure.as_ref().is_none_or(|it| entry.id.index < it.index);
        for entry in entries.iter().take_while(is_applied) {
            if entry.kind == EntryKind::Membership {
                self.members = Members::decode(&entry.body).expect("it was decoded before");
            }
            self.last = entry.id;
        }

        self.loss = failure.map(|failure| failure.cause);
        Ok(())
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
        } else if disk.open(lost_entries::NAME).is_ok() {
            Some("the directory is an old copy".to_owned())
        } else {
            None
        }
    }
}
