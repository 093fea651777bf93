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

use bytes::Bytes;
use serde::Deserialize;

use super::bolt::Reader;
use super::wal::Wal;
use super::{bucket, field};
use crate::backup::error::Problem;
use crate::backup::restore::{bootstrap, lock_database, write_member};
use crate::backup::{Backup, BackupError, HashCheck, RestoreError, RestoreOptions};
use crate::common::data_dir::{ORIGINAL, SNAP, files, wal_files};
use crate::common::initial_cluster::{Cluster, InitialMember};

/// The cluster that `etcdutl` restores without `--initial-cluster`.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

const RECOVER: &str = "Start etcd once more, write any key, and stop it with SIGTERM";

const MIGRATE: &str = "Run 'etcdctl snapshot save FILE' against etcd, then 'quorate snapshot \
                       restore FILE' for each member (docs/deploying/migration.md)";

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

/// etcd's description of a member.
#[derive(Deserialize)]
struct Description {
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// If `data_dir` holds etcd's database, replaces it with a member's files, and returns the members.
pub(crate) fn import_directory(
    data_dir: &Path,
    wal_dir: &Path,
) -> Result<Option<Cluster>, ImportError> {
    let Some(file) = lock_database(data_dir)? else { return Ok(None) };
    let database = files(data_dir);
    let unreadable = |error| ImportError::Log(wal_dir.to_owned(), error);
    let wal_files = wal_files(wal_dir).map_err(unreadable)?;
    if wal_files.is_empty() {
        return Err(ImportError::NoLog { database, wal_dir: wal_dir.to_owned() });
    }
    let wal = Wal::read(&wal_files, &data_dir.join(SNAP)).map_err(unreadable)?;
    // Every member needs an entry, so a log of this length has no other entries.
    let has_run = wal.last_index != wal.members.len() as u64;
    let damaged = |problem| BackupError { path: database.clone(), problem };
    let (applied, members) = read_members(&file, &wal, has_run).map_err(damaged)?;
    let own = members.iter().find(|member| member.id == wal.member);
    if has_run && wal.members.keys().any(|id| *id != wal.member) {
        return Err(ImportError::OtherMembers(data_dir.to_owned()));
    }
    if wal.has_v2_keys {
        return Err(ImportError::V2Keys(data_dir.to_owned()));
    }
    let is_complete = wal.last_write <= applied && !wal.is_changing;
    let Some(own) = own.filter(|_| is_complete && members.len() == wal.members.len()) else {
        return Err(ImportError::Behind(database));
    };
    let backup = Backup::read(&database, &file, HashCheck::Skip)?;
    for warning in &backup.warnings {
        tracing::warn!("{warning}");
    }
    let name = own.name.clone();
    let cluster = Cluster { id: wal.cluster, token: 0, members };
    // If the restore had a list, the operator has chosen the members, so the settings may differ.
    let checks_settings = !has_run && cluster.list() == DEFAULT_CLUSTER;
    let options =
        RestoreOptions { name, cluster, data_dir: data_dir.to_owned(), revision_bump: Some(0) };
    let status = write_member(backup, &options, checks_settings, |disk, id, members, body| {
        bootstrap(disk, id, if has_run { members.continued() } else { members }, body)
    })?;
    tracing::info!(
        keys = status.keys,
        revision = status.revision,
        members = options.cluster.list(),
        "imported etcd's data; its database is kept as {}",
        data_dir.join(ORIGINAL).display()
    );
    Ok(Some(options.cluster))
}

/// Returns the index of the last entry that the database holds, and those members of the log that
/// have a description. After a restore by etcd 3.4, only the log has descriptions.
fn read_members(
    file: &File,
    wal: &Wal,
    has_run: bool,
) -> Result<(u64, Vec<InitialMember>), Problem> {
    let mut reader = Reader::open(file, file.metadata()?.len())?;
    let applied = reader.pairs(bucket::META)?.remove(field::CONSISTENT_INDEX);
    let applied = applied.and_then(|it| it[..].try_into().ok()).map_or(0, u64::from_be_bytes);
    let stored = reader.pairs(bucket::MEMBERS)?;
    let describe = |(&id, logged): (&u64, &Bytes)| {
        let json = stored.get(format!("{id:x}").as_bytes()).filter(|_| has_run).unwrap_or(logged);
        let Description { name, peer_urls } = serde_json::from_slice(json).ok()?;
        Some(InitialMember { id, name, peer_urls })
    };
    let mut members: Vec<_> = wal.members.iter().filter_map(describe).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok((applied, members))
}
