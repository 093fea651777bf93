//! macOS, which has no cgroups, and no control over orphans.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;

use rustix::process::{Pid, Signal};
use sysinfo::{ProcessRefreshKind as Details, ProcessStatus, ProcessesToUpdate, System};

use crate::{Launch, Process, Usage};

/// `OPEN_MAX`. The hard limit is usually infinite, but the kernel may refuse a higher soft limit.
pub(crate) const OPEN_FILES_MAX: u64 = 10_240;

/// Returns the resources that this process uses.
pub fn usage() -> Option<Usage> {
    inspect(std::process::id(), |process| {
        Some(Usage {
            cpu_seconds: process.accumulated_cpu_time() as f64 / 1000.0,
            started: process.start_time() as f64,
            resident_bytes: process.memory(),
            virtual_bytes: process.virtual_memory(),
            threads: None,
            open_files: process.open_files()? as u64,
        })
    })
}

/// Returns the footprint of this process. Unlike the resident size, it includes compressed pages,
/// and excludes those that the allocator has returned.
#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "sysinfo does not report the footprint")]
pub fn anonymous_memory() -> Option<u64> {
    // SAFETY: Zeros are a valid value of the structure, whose version the call receives.
    unsafe {
        let mut usage: libc::rusage_info_v0 = std::mem::zeroed();
        let buffer = (&raw mut usage).cast();
        let status = libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, buffer);
        (status == 0).then_some(usage.ri_phys_footprint)
    }
}

/// Returns the host's memory, which is the limit of every process.
pub fn memory_limit(_pid: Option<i32>) -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

/// Returns false, because no process has a limit of its own.
pub fn may_miss_memory_limit() -> bool {
    false
}

/// Returns false, because a thread has no priority of its own.
pub fn can_lower_priority() -> bool {
    false
}

/// Returns the visible processes.
pub fn processes() -> Vec<Process> {
    let Ok(mut system) = System::new() else { return Vec::new() };
    let details = Details::nothing().without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);

    let convert = |pid: sysinfo::Pid| Pid::from_raw(pid.as_u32().try_into().ok()?);
    let read = |process: &sysinfo::Process| {
        let pid = convert(process.pid())?;
        let parent = process.parent().and_then(convert);
        let name = process.name().into();
        let is_zombie = process.status() == ProcessStatus::Zombie;
        Some(Process { pid, parent, started: process.start_time(), name, is_zombie })
    };

    system.processes().values().filter_map(read).collect()
}

/// Returns the inputs with which a process was started.
pub fn launch_of(pid: i32) -> io::Result<Launch> {
    let split = |variable: &OsString| {
        let mut parts = variable.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        Some((parts.next()?.to_owned(), parts.next()?.to_owned()))
    };

    let launch = inspect(pid.cast_unsigned(), |process| {
        Some(Launch {
            arguments: process.cmd().get(1..)?.to_vec(),
            environment: process.environ().iter().filter_map(split).collect(),
            root: "/".into(),
            working_directory: process.cwd()?.into(),
            sockets: process.open_files()?,
        })
    });
    launch.ok_or_else(|| io::Error::other("it does not exist, or belongs to another user"))
}

fn inspect<T>(pid: u32, read: impl FnOnce(&sysinfo::Process) -> Option<T>) -> Option<T> {
    let mut system = System::new().ok()?;
    let pid = sysinfo::Pid::from_u32(pid);
    let details = Details::everything().without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), true, details);
    read(system.process(pid)?)
}

/// Returns `None`, because no path remains valid if an upgrade replaces this program.
pub fn own_program() -> Option<&'static Path> {
    None
}

/// Does nothing, because launchd adopts all orphans.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Fails, because macOS sends no signal at the end of a parent.
pub fn signal_at_parent_death(_: Signal) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Returns the address of a Unix socket.
pub fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(name)
}
