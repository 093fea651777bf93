//! The identity and the size settings of a log.

use quorate_raft::NodeId;

/// The permanent identity that a data directory receives when it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id.
    pub cluster: u64,
    /// The member's number within the cluster.
    pub member: u64,
    /// The id of the data directory itself. It is always random, also after a restore.
    pub directory: u64,
}

impl Identity {
    /// Returns the Raft node id, which combines the member number and the directory id.
    #[must_use]
    pub const fn node(self) -> NodeId {
        NodeId::new(self.member).in_directory(self.directory)
    }
}

/// The size settings of a log. They may differ each time the log is opened.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum size of a segment. A larger record gets a segment of its own.
    pub segment_bytes: u64,
    /// The size of the entry cache. Entries that are not yet durable are cached regardless.
    pub cache_bytes: u64,
    /// The disk space preallocated after the last record in one step. It must be at least twice
    /// `reserve_bytes`.
    pub ahead_bytes: u64,
    /// The preallocated space that is reserved for when the disk fills up. If preallocation fails
    /// and less than this remains, [`crate::Log::disk_space`] returns [`crate::DiskSpace::Full`]. A
    /// quarter of the reserve is only for terms and votes. The rest must hold everything that the
    /// caller appends between two checks of the disk space.
    pub reserve_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            cache_bytes: 32 << 20,
            ahead_bytes: 5 << 20,
            reserve_bytes: 5 << 19,
        }
    }
}

impl Options {
    /// The upper limit for [`Self::segment_bytes`]. Offsets in a segment have 32 bits, and must not
    /// overflow even if one record extends past this limit.
    pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

    /// Panics if the sizes are inconsistent. The program sets them, and not the user, so a wrong
    /// size is a bug.
    pub(crate) fn check(&self) {
        assert!(self.segment_bytes >= 1024, "a segment must hold a few records");
        assert!(self.segment_bytes <= Self::SEGMENT_BYTES_MAX, "segment_bytes is too large");
        assert!(
            self.reserve_bytes <= self.ahead_bytes / 2,
            "reserve_bytes exceeds ahead_bytes / 2"
        );
    }
}
