//! Restoring a backup into the data directory of a new cluster.
//!
//! All members are restored from the same file with the same settings, except for their names, so
//! their stores are identical. The names and URLs of the new members replace those of the old ones,
//! so a restored member needs no `--initial-cluster`.
//!
//! A restore begins before its backup is loaded, so that the large values go straight into the
//! data directory (`staging.rs`).

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};

use bytesize::ByteSize;
use quorate_log::{Disk, Identity, Options, is_full};
use quorate_node::internal::{Peer, Platform, Storage, new_directory_id};
use quorate_proto::entry::Publish;
use quorate_raft::NodeId;
use quorate_replica::start::{self, FirstStart};
use quorate_replica::{
    FirstCheckpoint, Members, OpenError, RawStateMachine, Version, bootstrap_checkpoint,
};
use quorate_state::{Attributes, ServerState};
use quorate_store::{AdvanceError, Status, Store};

use super::restored::Restored;
use super::staging::{POINT, Staging};
use super::{Backup, Consent, Incomplete, Scratch};
use crate::data_dir::{DataDir, files};
use crate::initial_cluster::{Cluster, ClusterError};

/// The settings of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The member's name, which must appear in `cluster`.
    pub name: String,
    /// The new cluster.
    pub cluster: Cluster,
    /// The data directory, which must hold no member's data. Missing parents are created.
    pub data_dir: PathBuf,
    /// The amount to add to the revision. With 0, the revision and all history are kept.
    ///
    /// With `None`, the cluster chooses a revision and delivery numbers when it starts, above those
    /// of all earlier restores.
    pub revision_bump: Option<i64>,
    /// The file system of the data directory.
    pub platform: Platform,
    /// The decision about a backup with missing data.
    pub consent: Consent,
}

/// The source of a restore's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// An operator's command. The first start compares its settings with that list.
    Command,
    /// The settings of a start with `--initial-restore`.
    Start,
    /// etcd's data directory.
    Etcd,
}

/// An error from restoring a backup. A failed restore removes its temporary files.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The member's name is not in the initial cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The data directory already holds a member's data.
    #[error(
        "{path} already holds the data of a quorate member; choose a new directory, or stop that \
         member and move {} away",
        files(path).display()
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// Another process has opened etcd's database in the data directory.
    #[error("{0} is in use by another process; stop etcd first")]
    InUse(PathBuf),
    /// The backup lacks some data, and the user has not allowed that.
    #[error(transparent)]
    Incomplete(Incomplete),
    /// The revision bump is invalid.
    #[error("--bump-revision: {0}")]
    Bump(#[from] AdvanceError),
    /// The volume is too small.
    #[error(
        "{path} has no space for about {} of data; use a larger volume",
        ByteSize(*bytes)
    )]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// The size of the keys and values.
        bytes: u64,
    },
    /// The disk failed.
    #[error("{path} cannot be written ({error}); check the path, its permissions and the disk")]
    Write {
        /// The data directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

impl RestoreError {
    /// Converts the error from writing about `bytes` bytes into `data_dir`.
    fn of_write(error: io::Error, data_dir: &Path, bytes: u64) -> Self {
        let path = data_dir.to_owned();
        if is_full(&error) { Self::NoSpace { path, bytes } } else { Self::Write { path, error } }
    }
}

impl RestoreOptions {
    /// Returns true if the restored cluster chooses its revision itself.
    #[must_use]
    pub fn defers_bump(&self) -> bool {
        self.revision_bump.is_none()
    }
}

/// A restore that waits for its backup. Dropping it removes the files that it has written.
#[derive(Debug)]
pub struct Restore {
    options: RestoreOptions,
    source: Source,
    target: Target,
    /// The lock of etcd's database, if the restore replaces one.
    _database: Option<File>,
}

#[derive(Debug)]
enum Target {
    /// The directory has no data.
    Empty(Staging),
    /// The directory has an unused restore. Only its repetition succeeds, and writes nothing.
    Restored(Storage),
}

impl Restore {
    /// Prepares the data directory of a member of a new cluster.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub fn begin(options: &RestoreOptions) -> Result<Self, RestoreError> {
        let database = lock_database(&options.data_dir)?;
        Ok(Self { _database: database, ..Self::new(options, Source::Command)? })
    }

    /// Works like [`Self::begin`], for `--initial-restore`. A later start may discard the result,
    /// if the member's cluster turns out to exist.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub fn begin_at_start(options: &RestoreOptions) -> Result<Self, RestoreError> {
        Self::new(options, Source::Start)
    }

    /// Returns the scratch space with which to load the backup. With any other one, the large
    /// values need their space twice.
    #[must_use]
    pub fn scratch(&self) -> Scratch {
        match &self.target {
            Target::Empty(staging) => staging.scratch(),
            Target::Restored(_) => Scratch::near(&self.options.data_dir),
        }
    }

    /// Makes `backup` the member's data, and returns the status of the restored store.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub fn finish(self, backup: Backup) -> Result<Status, RestoreError> {
        self.finish_with(backup, bootstrap)
    }

    pub(super) fn new(options: &RestoreOptions, source: Source) -> Result<Self, RestoreError> {
        let RestoreOptions { name, cluster, data_dir: path, platform, .. } = options;
        cluster.require(name)?;

        // An earlier restore may be complete but not yet installed. The check must see its files.
        let data_dir = DataDir { platform, path };
        let failed = |error| RestoreError::Write { path: path.clone(), error };
        data_dir.resume().map_err(failed)?;

        let existing = data_dir.open_files().map_err(failed)?;
        let target = match existing.filter(|disk| !start::is_empty(disk)) {
            None => Target::Empty(Staging::begin(data_dir, cluster.id).map_err(failed)?),
            Some(disk) => {
                // A start may discard the result of `--initial-restore`, but never a command's.
                let earlier = Restored::read(&disk).map_err(failed)?;
                let is_initial = earlier.is_some_and(|file| file.is_initial);
                if is_initial || start::unused_restore(&disk).is_none() {
                    return Err(RestoreError::NotEmpty { path: path.clone() });
                }
                Target::Restored(disk)
            }
        };

        Ok(Self { options: options.clone(), source, target, _database: None })
    }

    /// Works like [`Self::finish`]. `bootstrap` writes the log and the first checkpoint.
    pub(super) fn finish_with(
        self,
        mut backup: Backup,
        bootstrap: impl FnOnce(
            &Storage,
            Identity,
            Members,
            FirstCheckpoint<Storage>,
        ) -> Result<(), OpenError>,
    ) -> Result<Status, RestoreError> {
        self.check_consent(&backup).map_err(RestoreError::Incomplete)?;
        let RestoreOptions { name, cluster, data_dir: path, .. } = &self.options;
        let member = cluster.require(name)?;

        bump_revision(&mut backup.store, self.options.revision_bump)?;
        let status = backup.store.status();
        let bytes = status.bytes.unsigned_abs() + backup.topics.usage();
        let failed = |error| RestoreError::of_write(error, path, bytes);

        let values = match &self.target {
            Target::Empty(staging) => staging.collect(&mut backup.store).map_err(failed)?,
            Target::Restored(_) => Vec::new(),
        };

        // Only a cluster that chooses its own revision needs to know those of other archives.
        let awaits_bump = self.options.defers_bump();
        let restored = Restored {
            name: member.name.clone(),
            id: member.id,
            cluster: cluster.clone(),
            is_initial: self.source == Source::Start,
            revision_max: if awaits_bump { backup.revision_max } else { None },
        };

        // Without the fingerprint, members that have restored different files could form a cluster.
        let version = backup.version;
        let mut machine = state_machine(backup, cluster, awaits_bump);
        let fingerprint = [machine.digest(), status.revision.cast_unsigned()];
        let members = founders(cluster, version).restored(fingerprint);
        let identity =
            Identity { cluster: cluster.id, member: member.id, directory: new_directory_id() };

        let staging = match self.target {
            Target::Empty(staging) => staging,
            Target::Restored(disk) if start::has_restore(&disk, identity, &members) => {
                return disk.sync_dir().map(|()| status).map_err(failed);
            }
            Target::Restored(_) => return Err(RestoreError::NotEmpty { path: path.clone() }),
        };

        // The directory already has all large values, so the checkpoint must not copy them.
        let mut checkpoint = machine.checkpoint(&[]);
        checkpoint.values = Some(Box::new(std::iter::empty()));
        let state = FirstCheckpoint { last_included: POINT, checkpoint, values };

        let first_start = FirstStart { name: name.clone(), contacts: Vec::new() };
        let write_files = |disk: &Storage| {
            if self.source != Source::Etcd {
                restored.write(disk)?;
            }
            bootstrap(disk, identity, members, state)
        };
        staging.install(&first_start, write_files).map_err(failed)?;

        Ok(status)
    }

    fn check_consent(&self, backup: &Backup) -> Result<(), Incomplete> {
        if self.options.consent == Consent::AllowPartial {
            return Ok(());
        }

        match self.source {
            Source::Start => backup.check_complete().map_err(Incomplete::at_start),
            Source::Command | Source::Etcd => backup.check_complete(),
        }
    }
}

/// Restores a backup that is already loaded. Unlike a [`Restore`], this copies its large values.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_member(backup: Backup, options: &RestoreOptions) -> Result<Status, RestoreError> {
    Restore::begin(options)?.finish(backup)
}

/// Opens etcd's database if the data directory has one, and locks it as etcd does.
pub(super) fn lock_database(data_dir: &Path) -> Result<Option<File>, RestoreError> {
    let path = files(data_dir);
    if !path.is_file() {
        return Ok(None);
    }

    // On NFS, an exclusive lock needs write access.
    let failed = |error| RestoreError::Write { path: files(data_dir), error };
    let file = File::options().read(true).write(true).open(&path).map_err(failed)?;

    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(RestoreError::InUse(path)),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Applies [`RestoreOptions::revision_bump`]. Any bump except 0 also compacts the history.
fn bump_revision(store: &mut Store, bump: Option<i64>) -> Result<(), AdvanceError> {
    // A cluster that chooses its own revision may be read before that choice. The smallest bump
    // keeps the old history from such a read.
    let amount = bump.unwrap_or(1);
    if amount != 0 {
        store.advance(amount)?;
    }
    Ok(())
}

/// Builds the state machine with which the members of `cluster` begin.
fn state_machine(backup: Backup, cluster: &Cluster, awaits_bump: bool) -> ServerState {
    let mut auth = quorate_auth::Auth::new();
    auth.replace(backup.auth);

    // A member's snapshot includes the session table, which starts empty.
    let mut machine = ServerState::new(backup.store, backup.topics, auth, attributes(cluster));

    // A newer program restores like the backup's release, so that a restore finalizes no upgrade.
    machine.set_version(backup.version);
    if awaits_bump {
        machine.await_bump();
    }
    machine
}

/// Returns the attributes of members that have not published any yet. They hold only the names.
fn attributes(cluster: &Cluster) -> Attributes {
    let mut attributes = BTreeMap::new();
    for member in &cluster.members {
        let publish = Publish { id: member.id, name: member.name.clone(), ..Publish::default() };
        attributes.insert(member.id, publish);
    }
    Arc::new(RwLock::new(attributes))
}

/// Returns the first membership of `cluster`, in which every member votes.
fn founders(cluster: &Cluster, version: Version) -> Members {
    let peers = cluster
        .members
        .iter()
        .map(|member| Peer { id: NodeId::new(member.id), urls: member.peer_urls.clone() });
    Members { version, ..Peer::voters(peers) }
}

/// Writes the log and the first checkpoint of a replica.
pub(super) fn bootstrap(
    disk: &Storage,
    identity: Identity,
    members: Members,
    state: FirstCheckpoint<Storage>,
) -> Result<(), OpenError> {
    bootstrap_checkpoint(disk, identity, Options::default(), members, state)
}
