//! The source of etcd's settings: its process, or flags on the command line.

use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use quorate::settings::etcd::Invoked;
use quorate_os::{Launch, launch_of};

pub(super) struct Etcd {
    /// A description of the source.
    pub(super) source: String,
    pub(super) pid: Option<i32>,
    /// The number of the process's sockets, most of which are client connections.
    pub(super) sockets: usize,
    pub(super) invoked: Invoked,
}

/// Returns the given flags, or else reads the given process, or else the only etcd.
pub(super) fn find(pid: Option<i32>, flags: &[OsString]) -> Result<Etcd> {
    if let Some(first) = flags.first() {
        let has_program = !first.as_bytes().starts_with(b"-");
        let invoked = Invoked {
            arguments: flags[usize::from(has_program)..].to_vec(),
            environment: env::vars_os().collect(),
            root: "/".into(),
            working_directory: PathBuf::new(),
        };
        return Ok(Etcd { source: "from the command line".into(), pid, sockets: 0, invoked });
    }
    let pid = pid.map_or_else(only_etcd, Ok)?;
    read(pid).map_err(|error| {
        anyhow!(
            "cannot read the process {pid}: {error}; check --pid, and run as root or as its user"
        )
    })
}

fn only_etcd() -> Result<i32> {
    let is_proxy = |word: &OsString| word == "gateway" || word == "grpc-proxy";
    let is_member = |pid: &i32| {
        pid.cast_unsigned() != std::process::id()
            && !launch_of(*pid).is_ok_and(|launch| launch.arguments.first().is_some_and(is_proxy))
    };
    let named = quorate_os::processes().into_iter().filter(|it| it.name == "etcd" && !it.is_zombie);
    let pids: Vec<_> = named.map(|process| process.pid.as_raw_pid()).filter(is_member).collect();
    match pids[..] {
        [pid] => Ok(pid),
        [] => bail!("no etcd runs on this host; use --pid, or pass etcd's flags after --"),
        _ => bail!("several etcd processes run on this host; use --pid with one of {pids:?}"),
    }
}

fn read(pid: i32) -> Result<Etcd> {
    let Launch { arguments, environment, root, working_directory, sockets } = launch_of(pid)?;
    let environment = environment.into_iter().collect();
    let invoked = Invoked { arguments, environment, root, working_directory };
    Ok(Etcd { source: format!("from the process {pid}"), pid: Some(pid), sockets, invoked })
}
