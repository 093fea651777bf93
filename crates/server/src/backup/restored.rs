//! The file that records the settings of a restore, for the first start of its data directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::common::initial_cluster::{Cluster, InitialMember};

/// The settings of a restore. The file has one line for each field.
pub(crate) struct Restored {
    /// The member's name.
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) cluster: Cluster,
}

impl Restored {
    pub(crate) const FILE: &str = "restored";

    /// Durably creates the file in `directory`.
    pub(super) fn write(
        directory: &Path,
        own: &InitialMember,
        cluster: &Cluster,
    ) -> io::Result<()> {
        let path = directory.join(Self::FILE);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{}\n{:x}\n{}", own.name, own.id, cluster.list())?;
        file.sync_all()
    }

    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(path)?;
        let parse = || {
            let (name, rest) = text.split_once('\n')?;
            let (id, members) = rest.split_once('\n')?;
            let id = u64::from_str_radix(id, 16).ok()?;
            Some(Self { name: name.to_owned(), id, cluster: Cluster::parse(members, "").ok()? })
        };
        parse().ok_or_else(|| io::Error::other("it is damaged"))
    }
}
