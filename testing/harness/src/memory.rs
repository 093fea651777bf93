//! The anonymous memory of a process. At a real limit, the kernel drops the pages of the program's
//! code, so only the anonymous memory can get a member killed.

use std::fs;

use crate::process::Process;

/// The anonymous memory of a process, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Anonymous {
    /// The memory that is resident.
    pub resident: u64,
    /// The highest value so far. The kernel records only the peak of all memory, so this subtracts
    /// the code that is resident at present.
    pub peak: u64,
}

impl Anonymous {
    /// Measures a process. Returns `None` if it has ended.
    pub fn of(process: &Process) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
        let bytes = |field: &str| {
            let (_, rest) = status.split_once(field)?;
            let kibibytes: u64 = rest.split_whitespace().next()?.parse().ok()?;
            Some(1024 * kibibytes)
        };

        let peak = bytes("VmHWM:")?.saturating_sub(bytes("RssFile:")?);
        Some(Self { resident: bytes("RssAnon:")?, peak })
    }

    /// Measures a running process, and [checks](Self::check) it.
    pub fn checked(process: &Process, limit: u64, what: &str) -> Self {
        let memory = Self::of(process).unwrap_or_else(|| panic!("{what} has ended"));
        memory.check(limit, what);
        memory
    }

    /// Asserts that the peak has stayed under 90 % of a memory limit. `what` names the process.
    pub fn check(self, limit: u64, what: &str) {
        assert!(
            10 * self.peak < 9 * limit,
            "{what} has used {} MiB of anonymous memory, which is not under 90 % of {} MiB",
            self.peak >> 20,
            limit >> 20
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nine_tenths_of_the_limit_are_too_much() {
        let check = |peak| Anonymous { resident: 0, peak }.check(1000 << 20, "the member");
        check((900 << 20) - 1);
        assert!(std::panic::catch_unwind(|| check(900 << 20)).is_err());
    }
}
