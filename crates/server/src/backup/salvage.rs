//! A backup of the data directory of a stopped member, even if that directory is damaged.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_log::RealDisk;
use quorate_proto::etcdserverpb::Member;
use quorate_raft::NodeId;
use quorate_replica::{OpenError, Salvaged};
use quorate_state::ServerState;
use quorate_store::Status;

use super::{BackupInfo, Content, load_store, write};
use crate::common::data_dir::files;

/// The reason why a directory yields no backup.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The directory holds no files of quorate.
    #[error(
        "{0} has no folder member/snap/db; pass the directory that the member had as --data-dir"
    )]
    NoData(PathBuf),
    /// The directory cannot be opened.
    #[error("cannot open {0}: {1}; check its permissions, or use a copy of the directory")]
    Directory(PathBuf, io::Error),
    /// The member still runs.
    #[error(
        "the member of {0} is running. Use 'quorate snapshot save' instead, because its memory may \
         have data that its disk has lost"
    )]
    Running(PathBuf),
    /// Too much is damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// The state that a stopped member's directory still has.
#[derive(Debug)]
pub struct Salvage {
    state: ServerState,
    salvaged: Salvaged,
}

impl Salvage {
    /// Loads the newest usable checkpoint, and applies the readable entries after it. This needs as
    /// much memory as the member. No data in the directory is changed.
    ///
    /// # Errors
    /// See [`SalvageError`].
    pub fn load(data_dir: &Path) -> Result<Self, SalvageError> {
        let path = files(data_dir);
        if !path.is_dir() {
            return Err(SalvageError::NoData(data_dir.to_owned()));
        }

        let disk =
            RealDisk::read_only(&path).map_err(|error| SalvageError::Directory(path, error))?;

        let mut state = ServerState::default().with_loader(load_store);
        match quorate_replica::salvage(&disk, &mut state, quorate_state::RELEASE) {
            Ok(salvaged) => Ok(Self { state, salvaged }),
            Err(OpenError::Log(quorate_log::OpenError::Locked { .. })) => {
                Err(SalvageError::Running(data_dir.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the revision and the size of the store.
    #[must_use]
    pub fn status(&self) -> Status {
        self.state.store().status()
    }

    /// Describes the writes that the directory has lost, or returns `None` if it is complete.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        let Salvaged { last, last_index_seen, loss, .. } = &self.salvaged;
        let loss = loss.as_ref()?;
        let revision = self.status().revision;

        let amount = match last_index_seen.since(last.index) {
            0 => "Their number is unknown, and may be zero".to_owned(),
            1 => "At least 1 log entry is affected".to_owned(),
            count => format!("At least {count} log entries are affected"),
        };
        Some(format!("the writes after revision {revision}, because {loss}. {amount}"))
    }

    /// Returns the further findings that an operator must know before a restore.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let Salvaged { skipped, loss, members, .. } = &self.salvaged;
        let mut warnings: Vec<_> =
            skipped.iter().map(|reason| format!("skipped a checkpoint: {reason}")).collect();

        if loss.is_some() {
            let state = if self.state.auth().view().is_enabled() { "enabled" } else { "DISABLED" };
            warnings.push(format!(
                "later changes of users, roles and passwords are lost too; access control is \
                 {state} in this backup"
            ));
        }

        let has_other_voters = 1 < members.membership.incoming.len();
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
        let Salvaged { identity, last, members, .. } = &self.salvaged;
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
        write(&Content::of(&self.state), self.info(), out)
    }
}
