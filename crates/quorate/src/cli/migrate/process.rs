//! The source of etcd's settings: its process, or flags on the command line.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::{env, io};

use quorate_config::{Invoked, Problem};
use quorate_os::{Launch, launch_of};

/// The settings of an etcd, and the facts about its process.
pub(super) struct Etcd {
    /// A description of the source.
    pub(super) source: String,
    pub(super) pid: Option<i32>,
    /// The number of the process's sockets, most of which are client connections.
    pub(super) sockets: usize,
    pub(super) invoked: Invoked,
}

/// Describes the etcd to check. Its source is `flags` if there are any, or else the process `pid`,
/// or else the only etcd on this host.
pub(super) fn find(pid: Option<i32>, flags: &[OsString]) -> Result<Etcd, Problem> {
    if let Some(first) = flags.first() {
        // A whole command line of etcd begins with the program.
        let has_program = !first.as_bytes().starts_with(b"-");
        let arguments = if has_program { &flags[1..] } else { flags };

        let invoked = Invoked {
            arguments: arguments.to_vec(),
            environment: env::vars_os().collect(),
            root: "/".into(),
            working_directory: PathBuf::new(),
        };
        return Ok(Etcd { source: "from the command line".into(), pid, sockets: 0, invoked });
    }

    let pid = match pid {
        Some(pid) => pid,
        None => only_etcd()?,
    };

    read(pid).map_err(|error| {
        let cause = format!("cannot read the process {pid}: {error}");
        Problem::general(cause, "check --pid, and run as root or as its user")
    })
}

/// Returns the process id of the etcd member on this host. Fails unless there is exactly one.
fn only_etcd() -> Result<i32, Problem> {
    // This program may itself be installed under the name `etcd`.
    let own_pid = std::process::id().cast_signed();

    let pids: Vec<i32> = quorate_os::processes()
        .into_iter()
        .filter(|process| process.name == "etcd" && !process.is_zombie)
        .map(|process| process.pid.as_raw_pid())
        .filter(|&pid| pid != own_pid && !is_proxy(pid))
        .collect();

    match pids[..] {
        [pid] => Ok(pid),
        [] => Err(Problem::general(
            "no etcd runs on this host",
            "use --pid, or pass etcd's flags after --",
        )),
        _ => Err(Problem::general(
            "several etcd processes run on this host",
            format!("use --pid with one of {pids:?}"),
        )),
    }
}

/// Returns whether a process is known to run one of etcd's proxies instead of a member.
fn is_proxy(pid: i32) -> bool {
    let Ok(launch) = launch_of(pid) else { return false };
    launch.arguments.first().is_some_and(|command| command == "gateway" || command == "grpc-proxy")
}

/// Reads the arguments, the environment and the directories of a running etcd.
fn read(pid: i32) -> io::Result<Etcd> {
    let Launch { arguments, environment, root, working_directory, sockets } = launch_of(pid)?;
    let environment = environment.into_iter().collect();

    let invoked = Invoked { arguments, environment, root, working_directory };
    Ok(Etcd { source: format!("from the process {pid}"), pid: Some(pid), sockets, invoked })
}
