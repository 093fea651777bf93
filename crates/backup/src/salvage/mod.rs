//! A backup of the data directory of a stopped member, even if that directory is damaged.

pub(crate) mod file;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_archive::EARLIER_RELEASE_ADVICE;
use quorate_codec::{Survey, is_decode_error};
use quorate_log::{Disk, EntryKind, Identity, RealDisk};
use quorate_proto::etcdserverpb::Member;
use quorate_raft::{EntryId, NodeId};
use quorate_replica::{Members, OpenError, RawStateMachine, StoppedMember};
use quorate_state::ServerState;
use quorate_state::salvage::{self, Loss, Remains};
use quorate_store::Status;

use super::{BackupInfo, Content, SUPPORTED, Scratch, write};
use crate::data_dir::find_files;

/// The reason why a directory yields no backup.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The directory holds no files of quorate.
    #[error(
        "{0} has no files of a member; pass the directory that the member had as --data-dir, or a \
         copy of its folder member/snap/db"
    )]
    NoData(PathBuf),
    /// The directory cannot be opened.
    #[error("cannot open {0}: {1}; check its permissions, or use a copy of the directory")]
    Directory(PathBuf, io::Error),
    /// The member still runs.
    #[error(
        "the member of {0} is running. Use 'quorate snapshot save' instead, because its memory may \
         have data that its disk has lost. If it has restarted without a quorum, it cannot send a \
         snapshot, so stop it and repeat this command"
    )]
    Running(PathBuf),
    /// The directory is too old for this release.
    #[error("{0}. {EARLIER_RELEASE_ADVICE}")]
    EarlierRelease(OpenError),
    /// The directory has no data, or is from a later version.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The intact parts are invalid, or no directory has space for the large values of the log.
    #[error("cannot combine the intact data: {0}")]
    Load(#[from] io::Error),
}

/// The state that a stopped member's directory still has.
#[derive(Debug)]
pub struct Salvage {
    content: Content,
    missing: Vec<Loss>,
    /// One line for each damaged file that was noticed, and for its effect on the replay.
    damage: Vec<String>,
    identity: Identity,
    /// The last entry that was applied, and the members at that entry.
    last: EntryId,
    members: Members,
}

impl Salvage {
    /// Loads whatever is readable. This needs as much memory as the member, and up to twice as much
    /// if both checkpoints are damaged. No data in the directory is changed.
    ///
    /// # Errors
    /// See [`SalvageError`].
    pub fn load(data_dir: &Path) -> Result<Self, SalvageError> {
        let path = find_files(data_dir).ok_or_else(|| SalvageError::NoData(data_dir.to_owned()))?;
        let disk =
            RealDisk::read_only(&path).map_err(|error| SalvageError::Directory(path, error))?;
        // A member wrote these files, and the parts of several checkpoints may exceed its limit.
        let scratch = Scratch::default().with_memory_limit(u64::MAX);
        match Self::read(disk, || scratch.state()) {
            Err(SalvageError::Open(OpenError::Log(quorate_log::OpenError::Locked { .. }))) => {
                Err(SalvageError::Running(data_dir.to_owned()))
            }
            Err(SalvageError::Open(
                error @ OpenError::Log(quorate_log::OpenError::EarlierRelease { .. }),
            )) => Err(SalvageError::EarlierRelease(error)),
            result => result,
        }
    }

    /// Loads the files on `disk` into an empty state, which `new_state` returns.
    pub(crate) fn read(
        disk: impl Disk,
        new_state: impl Fn() -> ServerState,
    ) -> Result<Self, SalvageError> {
        let mut member = StoppedMember::open(disk, SUPPORTED)?;
        let mut empty = new_state();
        let intact = member.restore(&mut empty);
        let checkpoint = intact.unwrap_or_else(|| member.best_damaged_checkpoint());
        let mut salvage = match intact {
            Some(_) => {
                salvage::Salvage { state: empty, index: checkpoint.index, missing: Vec::new() }
            }
            None => load_remains(&member, checkpoint, new_state)?,
        };

        let mut members = member.members(checkpoint.index);
        if let Some(members) = &members {
            salvage.set_version(members.version)?;
        }
        recover_values(&member, &mut salvage.state)?;
        if !salvage.is_exact() {
            member.damage.push("no checkpoint is intact, so the log was not applied".to_owned());
        }

        let last = replay(&member, checkpoint, &mut salvage, &mut members)?;
        if let Some(failure) = salvage.state.failure() {
            let text = format!("log entry {} ends the replay: {}", failure.index, failure.cause);
            member.damage.push(text);
        }
        if last.index < member.last_index() || member.may_lack_end() {
            salvage.report_later_entries();
        }

        salvage.remove_lost_values();
        let salvage::Salvage { state, missing, .. } = salvage;
        let lines = missing.iter().map(Loss::to_string).collect();
        Ok(Self {
            content: Content { missing: lines, ..Content::of(&state) },
            missing,
            damage: member.damage,
            identity: member.identity,
            last,
            members: members.unwrap_or_default(),
        })
    }

    /// Returns the revision and the size of the store.
    #[must_use]
    pub fn status(&self) -> Status {
        self.content.store.view().status()
    }

    /// Returns the parts that the directory has lost.
    #[must_use]
    pub fn missing(&self) -> &[Loss] {
        &self.missing
    }

    /// Returns the further findings that an operator must know before a restore.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.damage.clone();

        // A lost entry may have revoked an access, which a restore would silently grant again.
        if self.missing.iter().any(|loss| matches!(loss, Loss::Entries { .. } | Loss::Users)) {
            let state = if self.content.auth.is_enabled() { "enabled" } else { "DISABLED" };
            warnings.push(format!(
                "changes of users, roles and passwords may be lost too; access control is \
                 {state} in this snapshot"
            ));
        }

        let has_other_voters = 1 < self.members.membership.incoming.len();
        if has_other_voters {
            let text = "other voters may have later writes, and the last entries may be \
                        uncommitted; salvage each directory, and compare the terms and indexes";
            warnings.push(text.to_owned());
        }

        warnings
    }

    /// Returns the metadata of the backup.
    #[must_use]
    pub fn info(&self) -> BackupInfo {
        let Self { identity, last, members, .. } = self;
        let membership = &members.membership;
        let describe = |id: NodeId| Member {
            id: id.value(),
            is_learner: !membership.is_voter(id),
            ..Member::default()
        };

        BackupInfo {
            cluster: members.cluster(identity.cluster),
            member: identity.member,
            members: membership.members().map(describe).collect(),
            last_included: *last,
        }
    }

    /// Streams the backup to `out`, and returns `out` without flushing it.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn write<W: Write>(&self, out: W) -> io::Result<W> {
        write(&self.content, self.info(), out)
    }
}

/// Combines the intact parts of a checkpoint and of the earlier ones.
fn load_remains(
    member: &StoppedMember<impl Disk>,
    checkpoint: EntryId,
    new_state: impl Fn() -> ServerState,
) -> Result<salvage::Salvage, SalvageError> {
    let survey = member.head(checkpoint).map_or(Survey::Escaped, Survey::of);
    let load = |survey| combine(member, checkpoint, survey, new_state());

    // Only the decoder can detect that an ambiguous head is unescaped.
    match load(survey) {
        Err(SalvageError::Load(error))
            if survey == Survey::Ambiguous && is_decode_error(&error) =>
        {
            survey.retry(error.into(), || load(Survey::Unescaped))
        }
        result => result,
    }
}

/// Works like [`load_remains`], and reads the head in the form that `survey` names.
fn combine(
    member: &StoppedMember<impl Disk>,
    checkpoint: EntryId,
    survey: Survey,
    empty: ServerState,
) -> Result<salvage::Salvage, SalvageError> {
    let mut remains = Remains::new(empty);
    for file in member.value_files(checkpoint.index)? {
        remains.add_value_file(file);
    }
    if let Some(head) = member.head(checkpoint) {
        remains.read(&mut survey.for_salvage(head)).map_err(io::Error::from)?;
    }
    for mut delta in member.deltas(checkpoint) {
        remains.read(&mut delta).map_err(io::Error::from)?;
    }

    Ok(remains.finish(checkpoint.index).map_err(io::Error::from)?)
}

/// Applies the log after a checkpoint for as long as the state is exact. Returns the last entry
/// that the state then includes, and sets `members` to those at that entry.
fn replay(
    member: &StoppedMember<impl Disk>,
    checkpoint: EntryId,
    salvage: &mut salvage::Salvage,
    members: &mut Option<Members>,
) -> io::Result<EntryId> {
    let mut last = checkpoint;
    for entry in member.entries_after(checkpoint) {
        let is_applied = salvage.apply(entry.clone())?;
        if !is_applied {
            break;
        }

        last = entry.id;
        if entry.kind == EntryKind::Membership {
            *members = Members::decode(&entry.body);
        }

        // The next entry may continue another leader's log, so this loss ends the replay. Nobody
        // replaces the entries of an only voter.
        let has_other_voters =
            members.as_ref().is_none_or(|members| 1 < members.membership.incoming.len());
        if has_other_voters && member.unconfirmed().contains(&last.index) {
            let text =
                format!("the proof that the log entries up to {} were committed", last.index);
            salvage.missing.push(Loss::Recorded(text));
        }
    }
    Ok(last)
}

/// Takes each unreadable value from another value file or from the log, if one of them has it.
fn recover_values(
    member: &StoppedMember<impl Disk>,
    state: &mut ServerState,
) -> Result<(), SalvageError> {
    let spares = member.value_files(member.last_index())?;
    let entries = member.entries_after(EntryId::ZERO);
    let commands = entries.filter(|entry| entry.kind == EntryKind::Command);
    Ok(state.recover_values(spares, &mut commands.map(|entry| entry.body))?)
}
