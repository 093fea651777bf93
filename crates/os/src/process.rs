//! The facts about processes that both systems report.

use std::ffi::OsString;
use std::path::PathBuf;

use rustix::process::Pid;

/// The resources that this process uses.
#[derive(Debug)]
pub struct Usage {
    /// The user and system time.
    pub cpu_seconds: f64,
    /// The start time, in seconds since the Unix epoch.
    pub started: f64,
    /// The resident memory, including mapped files.
    pub resident_bytes: u64,
    /// The size of the address space.
    pub virtual_bytes: u64,
    /// The number of threads, which is unknown on macOS.
    pub threads: Option<u64>,
    /// The number of open file descriptors.
    pub open_files: u64,
}

/// An entry in the system's list of processes.
#[derive(Debug)]
pub struct Process {
    /// The process id.
    pub pid: Pid,
    /// The id of the parent.
    pub parent: Option<Pid>,
    /// The start time in the system's own unit. It distinguishes processes with the same id.
    pub started: u64,
    /// The file name of the program.
    pub name: OsString,
    /// True if the process has exited, and its parent has not yet waited for it.
    pub is_zombie: bool,
}

/// The inputs with which a process was started.
#[derive(Debug)]
pub struct Launch {
    /// The arguments, without the program.
    pub arguments: Vec<OsString>,
    /// The environment variables.
    pub environment: Vec<(OsString, OsString)>,
    /// The path under which this process reaches the other's root directory.
    pub root: PathBuf,
    /// The path under which this process reaches the other's working directory.
    pub working_directory: PathBuf,
    /// The number of open sockets. On macOS, it includes all other files.
    pub sockets: usize,
}
