//! Importing etcd's data directory when a member starts.
//!
//! Two kinds of directories are imported:
//! - The output of `etcdutl snapshot restore`, whose log only lists the members. As after any
//!   restore, they found a cluster only if all of them have imported the same state.
//! - The directory of a cluster's only member, if its database holds every write of its log.
//!
//! **Invariant.** A member of a larger cluster that has run is never imported. The others may hold
//! later writes, or may still serve. A single member may be an old copy from before its cluster
//! grew, so it stops if that cluster calls.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use quorate_node::internal::NodeId;
use serde::Deserialize;

use super::bolt::Reader;
use super::wal::Wal;
use super::{bucket, decode_number, field};
use crate::data_dir::{DataDir, SNAP, files, wal_files};
use crate::error::Problem;
use crate::initial_cluster::{Cluster, InitialMember};
use crate::restore::{Source, bootstrap, lock_database};
use crate::{Backup, BackupError, Consent, HashCheck, Restore, RestoreError, RestoreOptions};

/// The cluster that `etcdutl` restores without `--initial-cluster`.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// The advice if the database may lack writes of the log.
const RECOVER: &str = "Start etcd once more, write any key, and stop it with SIGTERM";

/// The advice if the directory cannot be imported at all.
const MIGRATE: &str = "Run 'etcdctl snapshot save FILE' against etcd, then 'quorate snapshot \
                       restore FILE' for each member (docs/operating/from-etcd.md)";

/// The reason why etcd's data directory is not imported. etcd can still use it.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The database has no log.
    #[error(
        "{database} is etcd's database, but {wal_dir} has no log that names its members. Correct \
         --wal-dir, or run 'quorate snapshot restore {database} --skip-hash-check' with this \
         member's --name, --data-dir and --initial-cluster"
    )]
    NoLog {
        /// The database.
        database: PathBuf,
        /// The directory of the log.
        wal_dir: PathBuf,
    },
    /// The log is unreadable or damaged, or its last write is incomplete.
    #[error("cannot read etcd's log in {0}: {1}. {RECOVER}")]
    Log(PathBuf, io::Error),
    /// The member is not the only one of its cluster.
    #[error(
        "{0} belongs to an etcd cluster with other members, which may hold later writes. {MIGRATE}"
    )]
    OtherMembers(PathBuf),
    /// The log has writes that the database may lack.
    #[error(
        "{0} may lack the last writes of etcd's log, as after a crash. {RECOVER}. If 'etcdutl \
         snapshot restore' was interrupted, repeat it"
    )]
    Behind(PathBuf),
    /// The member has keys outside its database.
    #[error("{0} has keys of etcd's v2 API, which no import or snapshot keeps. {MIGRATE}")]
    V2Keys(PathBuf),
    /// The database is unreadable or damaged.
    #[error(transparent)]
    Database(#[from] BackupError),
    /// The database is in use, or the member's files cannot be written.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Replaces etcd's database in a data directory with a member's files, and returns the members.
pub fn import_directory(directory: DataDir<'_>, wal_dir: &Path) -> Result<Cluster, ImportError> {
    let data_dir = directory.path;

    // The open file holds the lock, which keeps etcd out until the import has ended.
    let Some(file) = lock_database(data_dir)? else {
        let error = io::ErrorKind::NotADirectory.into();
        return Err(RestoreError::Write { path: files(data_dir), error }.into());
    };
    let database_path = files(data_dir);

    let wal = read_wal(data_dir, wal_dir)?;
    let metadata =
        Metadata::read(&file, &wal).map_err(|problem| BackupError::new(&database_path, problem))?;
    let name = check_importable(data_dir, &wal, &metadata)?.name.clone();

    // etcd stores only the ids that it has derived from the token, so the token is unknown.
    let cluster = Cluster { id: wal.cluster, token: 0, members: metadata.members };

    // A restore without `--initial-cluster` yields a cluster of one, which may be a mistake. The
    // first start then compares it with the settings. Any other list was the operator's choice.
    let may_be_mistaken = !wal.has_run() && cluster.list() == DEFAULT_CLUSTER;
    let source = if may_be_mistaken { Source::Command } else { Source::Etcd };

    // etcd would continue at this revision, so a bump would only break the watches of its clients.
    let options = RestoreOptions {
        name,
        cluster,
        data_dir: data_dir.to_owned(),
        revision_bump: Some(0),
        platform: directory.platform.clone(),
        consent: Consent::CompleteOnly,
    };
    let restore = Restore::new(&options, source)?;

    // The database in a data directory has no checksum.
    let backup = Backup::read(&database_path, &file, HashCheck::Skip, &restore.scratch())?;
    for warning in &backup.warnings {
        tracing::warn!("{warning}");
    }

    let status = restore.finish_with(backup, |disk, identity, members, state| {
        // The cluster of a member that has run may have grown since, and then takes precedence.
        let members = if wal.has_run() { members.continued(&metadata.removed) } else { members };
        bootstrap(disk, identity, members, state)
    })?;

    tracing::info!(
        keys = status.keys,
        revision = status.revision,
        members = options.cluster.list(),
        "imported etcd's data; its database is kept as {}",
        directory.original().display()
    );
    Ok(options.cluster)
}

/// Reads etcd's log. Fails if it is missing or damaged.
fn read_wal(data_dir: &Path, wal_dir: &Path) -> Result<Wal, ImportError> {
    let unreadable = |error| ImportError::Log(wal_dir.to_owned(), error);

    let paths = wal_files(wal_dir).map_err(unreadable)?;
    if paths.is_empty() {
        return Err(ImportError::NoLog { database: files(data_dir), wal_dir: wal_dir.to_owned() });
    }

    Wal::read(&paths, &data_dir.join(SNAP)).map_err(unreadable)
}

/// Checks that an import loses no data, and returns the member that owns the directory.
fn check_importable<'a>(
    data_dir: &Path,
    wal: &Wal,
    metadata: &'a Metadata,
) -> Result<&'a InitialMember, ImportError> {
    let has_other_members = wal.members.keys().any(|id| *id != wal.member);
    if wal.has_run() && has_other_members {
        return Err(ImportError::OtherMembers(data_dir.to_owned()));
    }
    if wal.has_v2_keys {
        return Err(ImportError::V2Keys(data_dir.to_owned()));
    }

    let has_all_writes = wal.last_write <= metadata.applied_index;
    let has_all_members = !wal.is_changing && metadata.members.len() == wal.members.len();
    match metadata.members.iter().find(|member| member.id == wal.member) {
        Some(owner) if has_all_writes && has_all_members => Ok(owner),
        Some(_) | None => Err(ImportError::Behind(files(data_dir))),
    }
}

/// The part of the database that is compared with the log.
struct Metadata {
    /// The index of the last entry that the database holds.
    applied_index: u64,
    /// Those members of the log that have a description, sorted by name.
    members: Vec<InitialMember>,
    /// The former members, which may still run and call.
    removed: Vec<NodeId>,
}

impl Metadata {
    /// Reads the database's applied index, and the descriptions of the members in `wal`.
    fn read(file: &File, wal: &Wal) -> Result<Self, Problem> {
        let mut reader = Reader::open(file, file.metadata()?.len())?;

        // Without a valid index, the database is assumed to lack every write in the log.
        let meta = reader.pairs(bucket::META)?;
        let applied_index =
            meta.get(field::CONSISTENT_INDEX).and_then(|value| decode_number(value)).unwrap_or(0);

        let descriptions = reader.pairs(bucket::MEMBERS)?;
        let mut members = Vec::new();
        for (&id, logged) in &wal.members {
            // Once etcd has run, the database has the current description. After a restore by
            // etcd 3.4, only the log has one.
            let json = match descriptions.get(format!("{id:x}").as_bytes()) {
                Some(stored) if wal.has_run() => stored,
                Some(_) | None => logged,
            };

            // A member without a valid description is left out, which `check_importable` rejects.
            if let Ok(Description { name, peer_urls }) = serde_json::from_slice(json) {
                members.push(InitialMember { id, name, peer_urls });
            }
        }
        members.sort_by(|one, other| one.name.cmp(&other.name));

        let removals = reader.pairs(bucket::REMOVED)?;
        let removed = removals.keys().filter_map(|key| parse_member_id(key)).collect();

        Ok(Self { applied_index, members, removed })
    }
}

/// Parses a key of the buckets of members, which is an id in hexadecimal digits.
fn parse_member_id(key: &[u8]) -> Option<NodeId> {
    let digits = str::from_utf8(key).ok()?;
    u64::from_str_radix(digits, 16).ok().map(NodeId::new)
}

/// etcd's description of a member.
#[derive(Deserialize)]
struct Description {
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}
