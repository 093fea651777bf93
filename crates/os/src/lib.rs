//! The calls that differ between Linux and macOS. Both modules export the same items.
//!
//! A sync of a local disk needs no call here. On macOS, `File::sync_data` and `File::sync_all` use
//! `F_FULLFSYNC`, which also flushes the drive's cache. The `fsync` of other crates does not.
//!
//! This crate uses `unsafe` only for system calls that have no safe form. The only other `unsafe`
//! code of the product controls the allocator, in `crates/quorate/src/allocator.rs`.

#[cfg(target_os = "linux")]
mod linux;
// Most of this module also works on Linux, so the tests there compare it with the other one.
#[cfg(any(target_os = "macos", test))]
#[cfg_attr(target_os = "linux", expect(dead_code, unreachable_pub, reason = "only for the tests"))]
mod macos;
mod process;
mod sync;
#[cfg(test)]
mod tests;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("quorate's server runs only on Linux and macOS");

use std::fs::File;
use std::{io, mem, ptr};

use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, getrlimit, setrlimit};
use rustix::termios::tcgetpgrp;

#[cfg(target_os = "linux")]
pub use self::linux::*;
#[cfg(target_os = "macos")]
pub use self::macos::*;
pub use self::process::{Launch, Process, Usage};
pub use self::sync::sync_shared_file;

/// The variable with which an operator replaces the result of [`memory_limit`].
pub const MEMORY_LIMIT_VARIABLE: &str = "QUORATE_MEMORY_LIMIT";

/// The descendants that this process gains after the creation of this value.
///
/// A listed process remains a descendant if its parent exits, even without [`adopt_orphans`].
#[derive(Debug, Default)]
pub struct Descendants {
    earlier: Vec<(Pid, u64)>,
    listed: Vec<(Pid, u64)>,
}

impl Descendants {
    /// Excludes the current descendants, and all processes that they start.
    pub fn from_now() -> Self {
        let mut all = Self::default();
        all.list();
        Self { earlier: all.listed, listed: Vec::new() }
    }

    /// Returns the descendants, parents first. It includes zombies, because one may have started a
    /// child that this call has missed.
    pub fn list(&mut self) -> Vec<Pid> {
        let key = |process: &Process| (process.pid, process.started);
        let mut others = processes();
        others.retain(|process| !self.earlier.contains(&key(process)));
        self.listed.retain(|listed| others.iter().any(|process| key(process) == *listed));
        others.retain(|process| !self.listed.contains(&key(process)));

        let mut parent = Some(getpid());
        let mut position = 0;
        while parent.is_some() {
            let children = others.extract_if(.., |process| process.parent == parent);
            self.listed.extend(children.map(|child| key(&child)));
            parent = self.listed.get(position).map(|(pid, _)| *pid);
            position += 1;
        }

        self.listed.iter().map(|(pid, _)| *pid).collect()
    }
}

/// Raises the soft limit on open files as far as the system allows.
pub fn raise_open_files_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let highest = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES_MAX);
    let current = limit.current.map(|current| current.max(highest));
    Ok(setrlimit(Resource::Nofile, Rlimit { current, ..limit })?)
}

/// Returns the group of a process. Returns `None` if the process is gone, or if its group is
/// outside this PID namespace.
#[expect(unsafe_code, reason = "rustix's call has undefined behaviour for such a group")]
pub fn process_group(process: Pid) -> Option<Pid> {
    // SAFETY: The call only reads a number.
    let group = unsafe { libc::getpgid(process.as_raw_pid()) };
    Pid::from_raw(group.max(0))
}

/// Returns true if a process group is in the foreground of this process's terminal.
pub fn is_in_foreground(group: Pid) -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(group))
}

/// Returns true if this process ignores the signal.
#[expect(unsafe_code, reason = "no safe call reads a handler without replacing it")]
pub fn is_ignored(signal: Signal) -> bool {
    // SAFETY: Zeros are a valid action. Without a new action, the call only writes the current one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal.as_raw(), ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
