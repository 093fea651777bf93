//! The file that records the settings of a restore, for the first start of its data directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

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
    /// The revision that the cluster must exceed, if the backup is an archive.
    pub revision_max: Option<i64>,
}

impl Restored {
    /// The name of the file, which lies among the member's files.
    pub const FILE: &str = "restored";

    /// Durably creates the file in `directory`.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(Self::FILE);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;

        writeln!(file, "{}\n{:x}\n{}", self.name, self.id, self.cluster.list())?;
        if let Some(revision) = self.revision_max {
            writeln!(file, "{revision}")?;
        }
        file.sync_all()
    }

    /// Reads the file at `path`. Fails if it is unreadable or damaged.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(path)?;
        Self::parse(&text).ok_or_else(|| io::Error::other("it is damaged"))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let name = lines.next()?.to_owned();
        let id = u64::from_str_radix(lines.next()?, 16).ok()?;
        let cluster = Cluster::parse(lines.next()?, "").ok()?;
        let revision_max = match lines.next() {
            Some(line) => Some(line.parse().ok()?),
            None => None,
        };

        Some(Self { name, id, cluster, revision_max })
    }
}
