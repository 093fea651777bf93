//! The choice of the data directory. A member must not start empty where its user expects data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Result, bail, ensure};
use quorate_node::is_vacant;

use super::Settings;

/// Returns the configured or default data directory, after checking it.
pub(super) fn choose(settings: &Settings, name: &str) -> Result<PathBuf> {
    let [default, other] =
        if settings.has_etcd_defaults { ["etcd", "quorate"] } else { ["quorate", "etcd"] }
            .map(|extension| PathBuf::from(format!("{name}.{extension}")));
    let is_default = settings.data_dir.is_none();
    let data_dir = settings.data_dir.clone().unwrap_or(default);
    let existing = data_dir.ancestors().find(|path| path.exists());
    if let Some(file) = existing.filter(|path| !path.is_dir()) {
        bail!("--data-dir: {} is not a directory; choose another path", file.display());
    }
    let path = data_dir.display();
    let wal_dir = settings.etcd_wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal"));
    let etcd_write = last_write(&wal_dir, &["wal"]);
    if !is_vacant(&data_dir) {
        // After a return to etcd, the files of the earlier migration lack etcd's later writes.
        ensure!(
            etcd_write <= last_write(&data_dir, &["seg", "snap"]),
            "etcd's log in {} is newer than quorate's data in {path}, which may lack writes; \
             restore a new snapshot of etcd, or move etcd's log away if it is \
             obsolete",
            wal_dir.display()
        );
        return Ok(data_dir);
    }
    ensure!(
        !has_etcd_data(&data_dir),
        "{path} holds etcd's data, which quorate must import first; run 'etcdctl snapshot save \
         FILE' against etcd, then 'quorate snapshot restore FILE --data-dir {path}' with this \
         member's name and cluster (docs/operating/migration.md)"
    );
    ensure!(
        etcd_write.is_none(),
        "{path} has no data, but {} holds etcd's log; check --data-dir, and import etcd's data \
         first (docs/operating/migration.md)",
        wal_dir.display()
    );
    ensure!(
        !is_default || is_vacant(&other) && !has_etcd_data(&other),
        "the default data directory {path} has no data, but {} does; select one with --data-dir",
        other.display()
    );
    Ok(data_dir)
}

/// Returns true if etcd's files exist, or if their directory is unreadable.
fn has_etcd_data(data_dir: &Path) -> bool {
    let member = data_dir.join("member");
    let may_exist = |name| member.join(name).try_exists().unwrap_or(true);
    member.is_dir() && ["snap/db", "wal"].into_iter().any(may_exist)
}

/// Returns the latest modification time of the files with one of these extensions.
fn last_write(directory: &Path, extensions: &[&str]) -> Option<SystemTime> {
    let times = fs::read_dir(directory).ok()?.filter_map(|entry| {
        let path = entry.ok()?.path();
        let is_selected = extensions.contains(&path.extension()?.to_str()?);
        path.metadata().ok()?.modified().ok().filter(|_| is_selected)
    });
    times.max()
}
