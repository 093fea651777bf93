//! The clock that counts from the host's boot, and the file that links it to the cluster's time.
//!
//! Nobody can set this clock, and it runs on while the member is stopped. If all members restart,
//! it is the only evidence that their wall clocks have changed between two runs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_state::time::BootTime;
use rustix::time::{ClockId, clock_gettime};

/// The clock that also counts while the host sleeps. `Instant` does not, so each sleep of a laptop
/// would look like a jump of the wall clock.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The file in which Linux has a random id of the current boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The exclusive bound on the magnitude of a saved time, in milliseconds.
const TIME_LIMIT_MS: u64 = 1 << 53;

/// Returns the time since the host has booted.
pub(super) fn uptime() -> Duration {
    Duration::try_from(clock_gettime(CLOCK)).unwrap_or_default()
}

/// The file with the id of a boot, and the two numbers of its [`BootTime`].
#[derive(Clone, Debug)]
pub(super) struct BootFile {
    path: PathBuf,
    boot_id: String,
}

impl BootFile {
    /// Returns the file in `directory`, unless the system has no id for its boot.
    pub(super) fn new(directory: &Path) -> Option<Self> {
        let boot_id = fs::read_to_string(BOOT_ID).ok()?.trim().to_owned();
        Some(Self { path: directory.join("boot-time"), boot_id })
    }

    /// Returns the time of the boot, if it was saved during this boot.
    pub(super) fn load(&self) -> Option<BootTime> {
        let text = fs::read_to_string(&self.path).ok()?;
        let mut words = text.split_whitespace();
        if words.next()? != self.boot_id {
            return None;
        }

        let time_ms: i64 = words.next()?.parse().ok()?;
        let last_jump = words.next()?.parse().ok()?;

        // A damaged number must not overflow the arithmetic of the clock.
        let is_plausible = time_ms.unsigned_abs() < TIME_LIMIT_MS;
        is_plausible.then_some(BootTime { time_ms, last_jump })
    }

    /// Replaces the file. It needs no sync, because it is obsolete after a loss of power.
    pub(super) fn save(&self, BootTime { time_ms, last_jump }: BootTime) -> io::Result<()> {
        let temporary = self.path.with_extension("new");

        // Like all files of a member, it is private to its user.
        let mut options = File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(format!("{} {time_ms} {last_jump}\n", self.boot_id).as_bytes())?;

        fs::rename(temporary, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_of_this_boot_gives_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("boot-time");
        let during = |boot_id: &str| BootFile { path: path.clone(), boot_id: boot_id.to_owned() };
        assert_eq!(during("first").load(), None);

        let time = BootTime { time_ms: 1234, last_jump: 7 };
        during("first").save(time).unwrap();
        assert_eq!(during("first").load(), Some(time));
        assert_eq!(during("second").load(), None);

        during("first").save(BootTime { time_ms: i64::MIN, ..time }).unwrap();
        assert_eq!(during("first").load(), None);
    }
}
