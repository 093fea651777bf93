//! The position of a backup file in its cluster's history, which is known without loading the file.

use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::path::Path;

use prost::Message;
use quorate_log::SnapshotSource;
use quorate_proto::backup::Backup as Meta;
use quorate_raft::EntryId;

use super::error::{BackupError, Problem};
use super::etcd;
use super::framing::Lengths;
use super::load::Format;

/// The revision of a backup, and the log that has led to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The revision.
    pub revision: i64,
    /// The log. A file that etcd wrote does not name it.
    pub log: Option<LogPosition>,
}

/// A point in the log of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The cluster's id.
    pub cluster: u64,
    /// The last entry that the backup is known to include.
    pub last_included: EntryId,
}

/// The evidence that a backup does not continue an older one, which may thus have other data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Regression {
    /// The older backup has a higher revision.
    #[error("it has revision {older}, and the new one only {newer}")]
    Revision {
        /// The revision of the older backup.
        older: i64,
        /// The revision of the newer backup.
        newer: i64,
    },
    /// The older backup has another cluster id.
    #[error("it is from another cluster than the new one")]
    Cluster,
    /// The older backup has a higher term or index.
    #[error("it has later log entries than the new one")]
    Log,
}

impl Position {
    /// Reads the position of a backup in either format, and verifies nothing else. Returns `None`
    /// if the file is no backup.
    ///
    /// # Errors
    /// Fails if the file is unreadable, from another version, or damaged where it is read.
    pub fn read(path: &Path) -> Result<Option<Self>, BackupError> {
        match File::open(path).map_err(Problem::Read).and_then(Self::read_any) {
            Ok(position) => Ok(Some(position)),
            Err(Problem::NotABackup) => Ok(None),
            Err(problem) => Err(BackupError::new(path, problem)),
        }
    }

    /// Compares this backup with an `older` one. A revision or a log goes back only if the cluster
    /// has lost its data or was restored, or the member is behind.
    #[must_use]
    pub fn regression_from(self, older: Self) -> Option<Regression> {
        if self.revision < older.revision {
            return Some(Regression::Revision { older: older.revision, newer: self.revision });
        }

        // The revision is not enough. Messages and users do not raise it, and a cluster that has
        // come back empty may reach the old one.
        let (own_log, older_log) = self.log.zip(older.log)?;
        if own_log.cluster != older_log.cluster {
            return Some(Regression::Cluster);
        }

        let own = own_log.last_included;
        let older = older_log.last_included;
        (own.term < older.term || own.index < older.index).then_some(Regression::Log)
    }

    fn read_any(mut file: impl Read + Seek) -> Result<Self, Problem> {
        match Format::of(&mut file)? {
            Format::Etcd => etcd::read_position(file),
            Format::Native => Self::read_native(file),
        }
    }

    fn read_native(mut file: impl Read + Seek) -> Result<Self, Problem> {
        let Lengths { snapshot_bytes, .. } = Lengths::read(&mut file)?;
        let source = SnapshotSource::open(BufReader::new(file), "the backup", snapshot_bytes)
            .map_err(Problem::of_snapshot)?;
        let meta = Meta::decode(source.meta()).map_err(Problem::content)?;

        let log = LogPosition { cluster: source.cluster(), last_included: source.last_included() };
        Ok(Self { revision: meta.revision, log: Some(log) })
    }
}

#[cfg(test)]
mod tests {
    use quorate_queue::Topics;
    use quorate_raft::{Index, Term};

    use super::*;
    use crate::etcd::{Export, STORAGE_VERSION};
    use crate::tests::{content, info, store};

    #[test]
    fn both_formats_have_the_position_of_their_state() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup");
        let log = LogPosition { cluster: info().cluster, last_included: info().last_included };

        // These stores have no page, one leaf, a tree, and a revision after their last key.
        let mut bumped = store(3);
        bumped.advance(1000).unwrap();
        for store in [store(0), store(3), store(3000), bumped] {
            let content = content(&store, &Topics::new());
            let native = crate::write(&content, info(), Vec::new()).unwrap();
            let mut of_etcd = Vec::new();
            Export::new(&content, info(), STORAGE_VERSION).unwrap().write_to(&mut of_etcd).unwrap();

            let expected = Position { revision: store.status().revision, log: Some(log) };
            for bytes in [native, of_etcd] {
                std::fs::write(&path, &bytes).unwrap();
                assert_eq!(Position::read(&path).unwrap(), Some(expected));

                std::fs::write(&path, &bytes[..100]).unwrap();
                Position::read(&path).unwrap_err();
            }
        }

        std::fs::write(&path, "").unwrap();
        assert_eq!(Position::read(&path).unwrap(), None);
    }

    #[test]
    fn a_backup_continues_an_older_one_only_if_nothing_has_gone_back() {
        let at = |revision, cluster, term, index| {
            let last_included = EntryId::new(Term::new(term), Index::new(index));
            Position { revision, log: Some(LogPosition { cluster, last_included }) }
        };
        let older = at(5, 1, 3, 40);

        for (newer, expected) in [
            (older, None),
            (at(6, 1, 4, 41), None),
            (Position { revision: 5, log: None }, None),
            (at(4, 1, 4, 41), Some(Regression::Revision { older: 5, newer: 4 })),
            (at(6, 2, 4, 41), Some(Regression::Cluster)),
            (at(6, 1, 2, 41), Some(Regression::Log)),
            (at(5, 1, 4, 39), Some(Regression::Log)),
        ] {
            assert_eq!(newer.regression_from(older), expected, "{newer:?}");
        }
    }
}
