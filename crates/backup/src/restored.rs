//! The file that records the settings of a restore, for the first start of its data directory.

use std::io;

use quorate_node::internal::Storage;
use quorate_replica::marker::{self, RESTORED};

use crate::initial_cluster::Cluster;

/// The settings of a restore. The file has one line for each field.
#[derive(Debug)]
pub struct Restored {
    /// The member's name.
    pub name: String,
    /// The member's id.
    pub id: u64,
    /// The new cluster. The file keeps only its list of members.
    pub cluster: Cluster,
    /// True if `--initial-restore` has written the directory, and not an operator's command.
    pub is_initial: bool,
    /// The revision that the cluster must exceed, if the backup is an archive.
    pub revision_max: Option<i64>,
}

impl Restored {
    /// Durably creates the file.
    pub(super) fn write(&self, disk: &Storage) -> io::Result<()> {
        let Self { name, id, cluster, is_initial, revision_max } = self;

        let mut text = format!("{name}\n{id:x}\n{}\n{is_initial}\n", cluster.list());
        if let Some(revision) = revision_max {
            text += &format!("{revision}\n");
        }
        marker::write(disk, RESTORED, text)
    }

    /// Reads the file, if it exists. Fails if it is unreadable or damaged.
    pub fn read(disk: &Storage) -> io::Result<Option<Self>> {
        let Some(text) = marker::read(disk, RESTORED)? else { return Ok(None) };
        Self::parse(&text).map(Some).ok_or_else(|| io::Error::other("it is damaged"))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let name = lines.next()?.to_owned();
        let id = u64::from_str_radix(lines.next()?, 16).ok()?;
        let cluster = Cluster::parse(lines.next()?, "").ok()?;
        let is_initial = lines.next()?.parse().ok()?;
        let revision_max = match lines.next() {
            Some(line) => Some(line.parse().ok()?),
            None => None,
        };

        Some(Self { name, id, cluster, is_initial, revision_max })
    }
}
