//! The choice of the data directory. A member must not start empty where its user expects data.

use std::path::PathBuf;

use quorate_backup::data_dir::{WAL, files, is_empty};

use crate::{Problem, Settings};

/// The configured or default directories of a member.
pub(super) struct Directories {
    pub(super) data: PathBuf,
    /// The directory in which an import looks for etcd's log.
    pub(super) etcd_wal: PathBuf,
    /// The default for the other way to start, with or without `serve`, if `data` is a default.
    other_default: Option<PathBuf>,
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
        Self { data, etcd_wal, other_default }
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

        Ok(())
    }
}
