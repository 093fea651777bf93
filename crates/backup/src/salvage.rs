//! A backup of the data directory of a stopped member, even if that directory is damaged.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_log::RealDisk;
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, Member, RangeRequest};
use quorate_raft::NodeId;
use quorate_replica::{OpenError, Salvaged};
use quorate_state::ServerState;
use quorate_store::{LostValue, Status, View};

use super::{BackupInfo, Content, Scratch, write};
use crate::data_dir::files;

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
    content: Content,
    salvaged: Salvaged,
    /// The keys that the backup lacks, or `None` if all values were readable.
    lost_keys: Option<Vec<Bytes>>,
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

        let mut state = Scratch::default().state();
        match quorate_replica::salvage(&disk, &mut state, quorate_state::RELEASE) {
            Ok(salvaged) => Ok(Self::without_lost_values(state, salvaged)),
            Err(OpenError::Log(quorate_log::OpenError::Locked { .. })) => {
                Err(SalvageError::Running(data_dir.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes the keys whose current values are unreadable. If any value is, even an old one, the
    /// history is compacted, because it cannot have a hole.
    fn without_lost_values(state: ServerState, salvaged: Salvaged) -> Self {
        let lost = state.store().reader().view().find_lost_values();
        let whole = Content::of(&state);
        if lost.is_empty() {
            return Self { content: whole, salvaged, lost_keys: None };
        }

        let (mut store, ..) = state.into_data();
        let current = lost.into_iter().filter(|lost| is_current(whole.store.view(), lost));
        let lost_keys: Vec<_> = current.map(|lost| lost.key).collect();
        for key in &lost_keys {
            let deletion = DeleteRangeRequest { key: key.clone(), ..Default::default() };
            store.delete_range_within(&deletion, 0);
        }

        // This fails only if the history is already compacted that far.
        let compaction = CompactionRequest { revision: store.status().revision, physical: false };
        store.compact(compaction).ok();

        let content = Content { store: store.snapshot(), ..whole };
        Self { content, salvaged, lost_keys: Some(lost_keys) }
    }

    /// Returns the revision and the size of the store.
    #[must_use]
    pub fn status(&self) -> Status {
        self.content.store.view().status()
    }

    /// Describes the writes that the directory has lost, or returns `None` if it is complete.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        let parts: Vec<_> =
            self.missing_writes().into_iter().chain(self.missing_values()).collect();
        (!parts.is_empty()).then(|| parts.join(". It also lacks "))
    }

    fn missing_values(&self) -> Option<String> {
        let count = self.lost_keys.as_ref()?.len();
        Some(format!("{count} keys and the history, because a file with values is damaged"))
    }

    fn missing_writes(&self) -> Option<String> {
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

        // A lost entry may have revoked an access, which a restore would silently grant again.
        if loss.is_some() {
            let state = if self.content.auth.is_enabled() { "enabled" } else { "DISABLED" };
            warnings.push(format!(
                "later changes of users, roles and passwords are lost too; access control is \
                 {state} in this backup"
            ));
        }

        for key in self.lost_keys.iter().flatten() {
            warnings.push(format!("the value of the key '{}' is lost", key.escape_ascii()));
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
        write(&self.content, self.info(), out)
    }
}

/// Returns whether a lost value is the current one of its key.
fn is_current(view: &View, lost: &LostValue) -> bool {
    let request = RangeRequest { key: lost.key.clone(), keys_only: true, ..Default::default() };
    let found = view.range(&request).unwrap_or_default();
    found.kvs.iter().any(|pair| pair.mod_revision == lost.revision)
}
