//! The choice of the data directory. A member must not start empty where its user expects data.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use quorate_node::is_vacant;

/// Returns the configured or default data directory, after checking it.
pub(super) fn choose(
    given: Option<PathBuf>,
    name: &str,
    has_etcd_defaults: bool,
) -> Result<PathBuf> {
    let [default, other] =
        if has_etcd_defaults { ["etcd", "quorate"] } else { ["quorate", "etcd"] }
            .map(|extension| PathBuf::from(format!("{name}.{extension}")));
    let is_default = given.is_none();
    let data_dir = given.unwrap_or(default);
    let existing = data_dir.ancestors().find(|path| path.exists());
    if let Some(file) = existing.filter(|path| !path.is_dir()) {
        bail!("--data-dir: {} is not a directory; choose another path", file.display());
    }
    if !is_vacant(&data_dir) {
        return Ok(data_dir);
    }
    let path = data_dir.display();
    ensure!(
        !has_etcd_data(&data_dir),
        "{path} holds etcd's data, which quorate must import first; run 'etcdctl snapshot save \
         FILE' against etcd, then 'quorate snapshot restore FILE --data-dir {path}' with this \
         member's name and cluster (docs/migration.md)"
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
