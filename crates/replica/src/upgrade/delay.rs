//! Carries the running time of a program across a clean restart, for the delay of an upgrade.
//!
//! A clean stop saves the time in a file. It is a sum of differences of the monotonic clock, so
//! neither a downtime nor the time of day affects it.
//!
//! The file is valid only for the log's next incarnation. Each program that opens the log begins an
//! incarnation, even one that does not know the file. A crash and a rollback therefore reset the
//! time.

use std::io;
use std::time::Duration;

use quorate_codec::fnv1a;
use quorate_log::{Disk, DiskFile};

use crate::marker;
use crate::version::Version;

/// The name of the file. It has the time in nanoseconds and a checksum, as little-endian numbers of
/// 64 bits.
const FILE: &str = "upgrade-delay";

/// One run of a program on a data directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) directory: u64,
    /// The incarnation of the log.
    pub(crate) incarnation: u64,
    /// The highest version that the program supports.
    pub(crate) supported: Version,
}

impl Run {
    /// Returns the running time that the previous run has saved, and removes the file. Returns zero
    /// if the file is missing or invalid, which only prolongs the delay.
    pub(crate) fn take_running_time<D: Disk>(self, disk: &D) -> Duration {
        let Ok(file) = disk.open(FILE) else { return Duration::ZERO };
        let mut fields = [[0; 8]; 2];
        let is_read = file.read_at(fields.as_flattened_mut(), 0).is_ok();

        // Ignore a failed removal. The file is valid only for this run, so no later run accepts it.
        disk.remove(FILE).ok();

        let [nanoseconds, checksum] = fields.map(u64::from_le_bytes);
        if is_read && checksum == self.checksum(nanoseconds) {
            Duration::from_nanos(nanoseconds)
        } else {
            Duration::ZERO
        }
    }

    /// Saves the running `time` for the next run of the same program.
    pub(crate) fn save_running_time<D: Disk>(self, disk: &D, time: Duration) -> io::Result<()> {
        let next = Self { incarnation: self.incarnation + 1, ..self };
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);

        let fields = [nanoseconds, next.checksum(nanoseconds)].map(u64::to_le_bytes);
        marker::write(disk, FILE, fields.as_flattened())
    }

    /// Returns a checksum that also covers the run, so that any other run rejects the file.
    fn checksum(self, nanoseconds: u64) -> u64 {
        let numbers = [self.directory, self.incarnation, self.supported.to_number(), nanoseconds];
        fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes))
    }
}
