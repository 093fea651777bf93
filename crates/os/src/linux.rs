//! Linux: `/proc`, cgroups and `prctl`.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs::process::{FDTarget, MountInfo, Process as Folder, all_processes};
use procfs::{Current, Meminfo, ProcessCGroup, WithCurrentSystemInfo};
use rustix::process::{Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal};

use crate::{Launch, Process, Usage};

/// A number above every hard limit that the kernel accepts.
pub(crate) const OPEN_FILES_MAX: u64 = 1 << 31;

/// Returns the resources that this process uses.
pub fn usage() -> Option<Usage> {
    let folder = Folder::myself().ok()?;
    let stat = folder.stat().ok()?;
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    Some(Usage {
        cpu_seconds: seconds(stat.utime + stat.stime),
        started: procfs::boot_time_secs().ok()? as f64 + seconds(stat.starttime),
        resident_bytes: stat.rss_bytes().get(),
        virtual_bytes: stat.vsize,
        threads: stat.num_threads.try_into().ok(),
        open_files: folder.fd_count().ok()? as u64,
    })
}

/// Returns the anonymous resident memory of this process. The system can reclaim the rest.
pub fn anonymous_memory() -> Option<u64> {
    let pages = Folder::myself().and_then(|folder| folder.statm()).ok()?;
    Some(pages.resident.saturating_sub(pages.shared) * procfs::page_size())
}

/// Returns the host's memory, or the limit of a process's cgroups if that is lower. `None` selects
/// this process.
pub fn memory_limit(pid: Option<i32>) -> Option<u64> {
    let of_cgroups = || {
        let groups = pid.map_or_else(Folder::myself, Folder::new).ok()?.cgroups().ok()?;
        let mounts = Folder::myself().ok()?.mountinfo().ok()?;
        mounts.iter().filter_map(|mount| cgroup_limit(&groups.0, mount)).min()
    };

    Meminfo::current().ok().map(|host| host.mem_total).into_iter().chain(of_cgroups()).min()
}

/// Returns the lowest limit of the process's cgroup and its ancestors in one mount.
fn cgroup_limit(groups: &[ProcessCGroup], mount: &MountInfo) -> Option<u64> {
    let has_memory = |group: &&ProcessCGroup| group.controllers.iter().any(|name| name == "memory");
    let (group, files) = match mount.fs_type.as_str() {
        "cgroup2" => {
            (groups.iter().find(|group| group.hierarchy == 0)?, ["memory.max", "memory.high"])
        }
        "cgroup" => (groups.iter().find(has_memory)?, ["memory.limit_in_bytes", "memory.stat"]),
        _ => return None,
    };

    let below = Path::new(&group.pathname).strip_prefix(&mount.root).ok()?;
    let paths =
        below.ancestors().flat_map(|at| files.map(|file| mount.mount_point.join(at).join(file)));
    // In version 1, this statistic includes the ancestors that a container cannot see.
    let parse = |line: &str| line.trim_start_matches("hierarchical_memory_limit ").parse().ok();
    paths.filter_map(|path| fs::read_to_string(path).ok()?.lines().find_map(parse)).min()
}

/// Returns the visible processes.
pub fn processes() -> Vec<Process> {
    let read = |folder: Folder| {
        let stat = folder.stat().ok()?;
        let is_zombie = stat.state == 'Z';
        let pid = Pid::from_raw(stat.pid)?;
        let parent = Pid::from_raw(stat.ppid);
        Some(Process { pid, parent, started: stat.starttime, name: stat.comm.into(), is_zombie })
    };

    all_processes().into_iter().flatten().flatten().filter_map(read).collect()
}

/// Returns the inputs with which a process was started.
pub fn launch_of(pid: i32) -> io::Result<Launch> {
    let folder = PathBuf::from(format!("/proc/{pid}"));
    let process = Folder::new(pid).map_err(io::Error::other)?;

    // `procfs` omits empty arguments, which would shift the values of the flags.
    let line = fs::read(folder.join("cmdline"))?;
    let words = line.strip_suffix(&[0]).unwrap_or(&line).split(|byte| *byte == 0);

    let link = |name| fs::read_link(folder.join(name));
    let has_our_files = link("root")?.as_os_str() == "/"
        && link("ns/mnt").ok() == fs::read_link("/proc/self/ns/mnt").ok();
    // The files of a container are reached through its links in /proc.
    let path = |name| if has_our_files { link(name) } else { Ok(folder.join(name)) };

    let files = process.fd().map_err(io::Error::other)?.flatten();
    Ok(Launch {
        arguments: words.skip(1).map(|word| OsStr::from_bytes(word).to_owned()).collect(),
        environment: process.environ().map_err(io::Error::other)?.into_iter().collect(),
        root: path("root")?,
        working_directory: path("cwd")?,
        sockets: files.filter(|file| matches!(file.target, FDTarget::Socket(_))).count(),
    })
}

/// Returns a path of this program that remains valid if an upgrade replaces the file.
pub fn own_program() -> Option<&'static Path> {
    Some(Path::new("/proc/self/exe")).filter(|path| path.exists())
}

/// Makes this process the parent of each descendant whose own parent exits.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Requests SIGKILL at the end of the thread that started this process.
pub fn die_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Returns the address of a Unix socket. A name that begins with `@` is in the abstract namespace.
pub fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit of the cgroup `/a/b`, if `root` is mounted and has these files.
    fn limit(kind: &str, root: &str, files: &[(&str, &str)]) -> Option<u64> {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("a/b")).unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(name), format!("{text}\n")).unwrap();
        }

        let line = format!("40 36 0:36 {root} {} rw - {kind} x rw", directory.path().display());
        let groups = [(4, vec!["memory".into()]), (0, vec![])].map(|(hierarchy, controllers)| {
            ProcessCGroup { hierarchy, controllers, pathname: "/a/b".into() }
        });
        cgroup_limit(&groups, &MountInfo::from_line(&line).unwrap())
    }

    #[test]
    fn a_name_with_an_at_sign_is_abstract() {
        let address = |name: &str| socket_address(name.as_ref()).unwrap();
        assert_eq!(address("@notify").as_abstract_name(), Some(&b"notify"[..]));
        assert_eq!(address("/run/@notify").as_pathname(), Some(Path::new("/run/@notify")));
    }

    #[test]
    fn the_lowest_limit_of_all_ancestors_applies() {
        let files = [("a/b/memory.max", "max"), ("a/memory.max", "500"), ("memory.max", "900")];
        assert_eq!(limit("cgroup2", "/", &files), Some(500));
        assert_eq!(limit("cgroup2", "/", &files[..1]), None);
        assert_eq!(limit("cgroup2", "/other", &files), None);
        assert_eq!(limit("tmpfs", "/", &files), None);
    }

    #[test]
    fn a_container_sees_its_cgroup_at_the_mount_point() {
        let statistics = ("memory.stat", "rss 1\nhierarchical_memory_limit 600");
        let files = [("memory.limit_in_bytes", "700"), statistics];
        assert_eq!(limit("cgroup", "/a/b", &files[..1]), Some(700));
        assert_eq!(limit("cgroup", "/a/b", &files), Some(600));
    }
}
