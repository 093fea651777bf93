//! The choice of the data directory. A member must not start empty where its user expects data.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use quorate_server::data_dir::{WAL, files, is_vacant};

use super::Settings;

/// Returns the configured or default data directory after checking it, and the directory of etcd's
/// log.
pub(super) fn choose(settings: &Settings, name: &str) -> Result<(PathBuf, PathBuf)> {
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
    ensure!(
        quorate_node::is_vacant(&data_dir),
        "{path} has a member's files at its top level; correct --data-dir, or move them to {}",
        files(&data_dir).display()
    );
    let wal_dir = settings.etcd_wal_dir.clone().unwrap_or_else(|| data_dir.join(WAL));
    if is_vacant(&data_dir) {
        ensure!(
            !is_default || is_vacant(&other),
            "the default data directory {path} has no data, but {} does; select one with \
             --data-dir",
            other.display()
        );
    }
    Ok((data_dir, wal_dir))
}
