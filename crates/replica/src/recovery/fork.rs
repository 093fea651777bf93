//! The id of a cluster that began with `--force-new-cluster`.
//!
//! A member started with this flag (`force_new_cluster.rs`) removes the other members, but they may
//! still be serving. The new cluster therefore gets a random id, which also identifies its history,
//! and the two clusters reject each other. Such a change of the cluster id is called a *fork*.
//!
//! The membership entry that removes the other members also holds the new id. Each later membership
//! repeats that id, in the log, in snapshots, and in the reply to a joining member. Log and
//! snapshot files are still labelled with the id that the cluster was founded with.
//!
//! **Invariants.** The id changes in the same write as the membership. The fork with the highest
//! index is the current one. The file `fork` holds a copy, so that a member with a damaged log
//! cannot rejoin the old cluster.

use std::io;

use quorate_log::{Disk, DiskFile};
use quorate_raft::Index;

use crate::error::OpenError;
use crate::history::derive_id;
use crate::marker::{self, FORK, failed};
use crate::membership::{Fork, Members};

/// The file size: two little-endian 64-bit numbers and their hash.
const BYTES: usize = 24;

/// The error for a damaged `fork` file. Removing the file is safe if the log is intact, because
/// startup then rebuilds it.
const DAMAGED: &str = "the file is damaged; if the log is intact, move the file away and restart";

/// Reads the `fork` file from the data directory, if it exists.
fn load<D: Disk>(disk: &D) -> Result<Option<Fork>, OpenError> {
    let file = match disk.open(FORK) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(disk, FORK)(error)),
    };

    let mut fields = [[0; 8]; 3];
    let read = file.read_at(fields.as_flattened_mut(), 0).map_err(failed(disk, FORK))?;
    let [index, cluster, hash] = fields.map(u64::from_le_bytes);
    if read != BYTES || hash != derive_id([index, cluster]).get() {
        return Err(failed(disk, FORK)(io::Error::other(DAMAGED)));
    }

    Ok(Some(Fork { index: Index::new(index), cluster }))
}

/// Writes the `fork` file durably.
fn save<D: Disk>(disk: &D, fork: Fork) -> Result<(), OpenError> {
    let index = fork.index.value();
    let hash = derive_id([index, fork.cluster]).get();
    let fields = [index, fork.cluster, hash].map(u64::to_le_bytes);

    // Replace the file atomically. A torn file after a crash would prevent the next start.
    marker::replace(disk, FORK, fields.as_flattened())
}

/// The sources of the cluster id that are available before the log is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterIds {
    /// The id that the cluster was founded with.
    founded: u64,
    /// The fork stored in the `fork` file.
    saved: Option<Fork>,
    /// The fork that the cluster reported when this member joined.
    joined: Option<Fork>,
}

impl ClusterIds {
    pub(crate) fn load<D: Disk>(
        disk: &D,
        founded: u64,
        joined: Option<Fork>,
    ) -> Result<Self, OpenError> {
        Ok(Self { founded, saved: load(disk)?, joined })
    }

    /// Returns the latest fork, including the forks in `history`.
    pub(crate) fn newest(&self, history: &[(Index, Members)]) -> Option<Fork> {
        let history = history.iter().map(|(_, members)| members.fork);
        history.chain([self.saved, self.joined]).max().flatten()
    }

    /// Returns the current cluster id.
    pub(crate) fn cluster(&self, history: &[(Index, Members)]) -> u64 {
        self.newest(history).map_or(self.founded, |fork| fork.cluster)
    }

    /// Writes the latest fork to the `fork` file if it has changed, and returns the cluster id.
    pub(crate) fn persist<D: Disk>(
        &self,
        disk: &D,
        history: &[(Index, Members)],
    ) -> Result<u64, OpenError> {
        let newest = self.newest(history);
        if newest != self.saved
            && let Some(fork) = newest
        {
            save(disk, fork)?;
        }
        Ok(self.cluster(history))
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::MemDisk;

    use super::*;

    const SAMPLE: Fork = Fork { index: Index::new(3), cluster: u64::MAX };

    #[test]
    fn the_file_round_trips() {
        let disk = MemDisk::new();
        assert_eq!(load(&disk).expect("a missing file is valid"), None);

        save(&disk, SAMPLE).expect("the disk works");

        assert_eq!(load(&disk).expect("the data is intact"), Some(SAMPLE));
    }

    #[test]
    fn a_damaged_file_is_detected() {
        let disk = MemDisk::new();
        save(&disk, SAMPLE).expect("the disk works");

        let offset_in_cluster_id = 9;
        disk.rot(FORK, offset_in_cluster_id, 1);

        let error = load(&disk).expect_err("a byte changed").to_string();
        assert!(error.contains("fork cannot be used: the file is damaged"), "{error}");
    }
}
