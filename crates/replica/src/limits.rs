//! The sizes of a replica's batches and tables.

/// The sizes of batches and tables. The defaults suit all real clusters. The simulator lowers them,
/// so that short runs reach them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of proposals at which a batch is closed.
    pub batch_entries_max: u32,
    /// The payload bytes at which a batch is closed.
    pub batch_bytes_max: u64,
    /// The maximum payload bytes applied in one job. This limits the delay of the first reply.
    pub apply_bytes_max: u64,
    /// The maximum number of incarnations whose last applied proposal a snapshot records.
    pub incarnations_max: usize,
    /// The maximum number of unacknowledged commands in one shared session. The session table must
    /// cache this many replies for one client.
    pub session_commands_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_entries_max: 4096,
            batch_bytes_max: 512 << 10,
            apply_bytes_max: 1 << 20,
            incarnations_max: 1024,
            session_commands_max: 1024,
        }
    }
}
