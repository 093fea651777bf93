//! The choice of the data directory. A member must not start empty where its user expects data.

use std::path::{Path, PathBuf};

use quorate_backup::data_dir::{WAL, files, is_empty};

use crate::{Problem, Settings};

/// The folder of `/var/lib/quorate` that the package and the image use as the data directory.
const PACKAGED_FOLDER: &str = "data";

/// The configured or default directories of a member.
pub(super) struct Directories {
    pub(super) data: PathBuf,
    /// The directory in which an import looks for etcd's log.
    pub(super) etcd_wal: PathBuf,
    /// The default for the other way to start, with or without `serve`, if `data` is a default.
    other_default: Option<PathBuf>,
    /// The directory that differs from `data` by [`PACKAGED_FOLDER`]. etcd would ignore it.
    near_miss: Option<PathBuf>,
}

impl Directories {
    pub(super) fn choose(settings: &Settings, name: &str) -> Self {
        let of_etcd = PathBuf::from(format!("{name}.etcd"));
        let of_quorate = PathBuf::from(format!("{name}.quorate"));

        let (data, other_default) = match &settings.data_dir {
            Some(given) => (given.clone(), None),
            None if settings.has_etcd_defaults => (of_etcd, Some(of_quorate)),
            None => (of_quorate, Some(of_etcd)),
        };

        let etcd_wal = settings.etcd_wal_dir.clone().unwrap_or_else(|| data.join(WAL));
        let near_miss = (!settings.has_etcd_defaults).then(|| near_miss(&data));
        Self { data, etcd_wal, other_default, near_miss }
    }

    /// Checks that the data directory can be created, and that no data would be overlooked.
    pub(super) fn check(&self) -> Result<(), Problem> {
        let path = self.data.display();

        let nearest_existing = self.data.ancestors().find(|path| path.exists());
        if let Some(file) = nearest_existing.filter(|path| !path.is_dir()) {
            let cause = format!("--data-dir: {} is not a directory", file.display());
            return Err(Problem::new("data-dir", cause, "choose another path"));
        }

        // A member keeps its files in a subdirectory, so it would overlook these and start empty.
        if !quorate_node::internal::start::is_empty(&self.data) {
            let cause = format!("{path} has a member's files at its top level");
            let remedy =
                format!("correct --data-dir, or move them to {}", files(&self.data).display());
            return Err(Problem::new("data-dir", cause, remedy));
        }

        // The default differs with and without `serve`, so a changed command could miss the data.
        if let Some(other) = &self.other_default
            && is_empty(&self.data)
            && !is_empty(other)
        {
            let other = other.display();
            let cause = format!("the default data directory {path} has no data, but {other} does");
            return Err(Problem::new("data-dir", cause, "select one with --data-dir"));
        }

        // A restore into one of these two, followed by a start with the other, would serve nothing.
        if let Some(other) = &self.near_miss
            && is_empty(&self.data)
            && files(other).is_dir()
            && !is_empty(other)
        {
            let cause =
                format!("the data directory {path} has no data, but {} does", other.display());
            let from = other.join("member");
            let remedy = format!("correct --data-dir, or move {} into {path}", from.display());
            return Err(Problem::new("data-dir", cause, remedy));
        }

        Ok(())
    }
}

/// Returns the path with [`PACKAGED_FOLDER`] if it lacks that folder, and otherwise without it.
fn near_miss(data: &Path) -> PathBuf {
    match data.parent() {
        Some(parent) if data.ends_with(PACKAGED_FOLDER) => parent.to_owned(),
        Some(_) | None => data.join(PACKAGED_FOLDER),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_member_does_not_start_empty_one_folder_away_from_its_data() {
        for (filled, given, has_etcd_defaults, starts) in [
            ("a", "a/data", false, false),
            ("a/data", "a", false, false),
            ("a", "a/events", false, true),
            ("a", "a/data", true, true),
        ] {
            let root = tempfile::tempdir().unwrap();
            let folder = files(&root.path().join(filled));
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("identity"), "a member").unwrap();

            let data_dir = Some(root.path().join(given));
            let settings = Settings { data_dir, has_etcd_defaults, ..Settings::default() };
            let result = Directories::choose(&settings, "n1").check();
            assert_eq!(result.is_ok(), starts, "{filled}, {given}: {result:?}");
        }
    }
}
