//! Linux: `/proc`, cgroups and `prctl`.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};
use std::{fs, io};

use procfs::process::{FDTarget, MountInfo, Process as Folder, all_processes};
use procfs::{Current, Meminfo, ProcResult, ProcessCGroup, WithCurrentSystemInfo};
use rustix::io::retry_on_intr;
use rustix::process::{
    DumpableBehavior, Pid, Signal, WaitOptions, getpid, set_child_subreaper, set_dumpable_behavior,
    set_parent_process_death_signal, setpriority_process, waitpid,
};
use rustix::time::{ClockId, clock_gettime};

use crate::{Launch, Process, Usage};

/// A number above every hard limit that the kernel accepts.
pub(crate) const OPEN_FILES_MAX: u64 = 1 << 31;

/// Returns the resources that this process uses.
pub fn usage() -> Option<Usage> {
    // A step of the clock changes the boot time. A later start time would look like a restart.
    static BOOT_TIME: OnceLock<f64> = OnceLock::new();

    let folder = Folder::myself().ok()?;
    let stat = folder.stat().ok()?;
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    Some(Usage {
        cpu_seconds: seconds(stat.utime + stat.stime),
        started: BOOT_TIME.get_or_init(boot_time) + seconds(stat.starttime),
        resident_bytes: stat.rss_bytes().get(),
        virtual_bytes: stat.vsize,
        threads: stat.num_threads.try_into().ok(),
        open_files: folder.fd_count().ok()? as u64,
    })
}

/// Returns the time of the boot, in seconds since the Unix epoch. `/proc/stat` has it too, but
/// systemd's `ProcSubset=pid` hides that file.
fn boot_time() -> f64 {
    let seconds = |clock| {
        let time = clock_gettime(clock);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    (seconds(ClockId::Realtime) - seconds(ClockId::Boottime)).floor()
}

/// Returns the anonymous resident memory of this process. The system can reclaim the rest.
pub fn anonymous_memory() -> Option<u64> {
    let pages = Folder::myself().and_then(|folder| folder.statm()).ok()?;
    Some(pages.resident.saturating_sub(pages.shared) * procfs::page_size())
}

/// Returns the host's memory, or the limit of a process's cgroups if that is lower. `None` selects
/// this process.
pub fn memory_limit(pid: Option<i32>) -> Option<u64> {
    let of_cgroups = match pid {
        Some(pid) => {
            cgroups_of(Folder::new(pid)).and_then(LimitFiles::find).and_then(|it| it.read())
        }
        None => own_cgroup_limit(),
    };

    host_memory().into_iter().chain(of_cgroups).min()
}

/// Returns true if [`memory_limit`] is the host's memory, although a cgroup that this process
/// cannot see may have a lower limit.
pub fn may_miss_memory_limit() -> bool {
    let Some(files) = cgroups_of(Folder::myself()).and_then(LimitFiles::find) else { return true };
    files.may_miss_limit(host_memory().unwrap_or(u64::MAX))
}

/// Returns the host's memory. The file comes first, because LXC puts a container's share there.
fn host_memory() -> Option<u64> {
    if let Ok(host) = Meminfo::current() {
        return Some(host.mem_total);
    }

    // systemd's `ProcSubset=pid` hides the file.
    let host = rustix::system::sysinfo();
    let bytes = u128::from(host.totalram) * u128::from(host.mem_unit);
    u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)
}

/// Returns the limit of this process's cgroups. A member reads it every few seconds, so the files
/// are searched again only if the process has been moved to other cgroups.
fn own_cgroup_limit() -> Option<u64> {
    static KNOWN: Mutex<Option<LimitFiles>> = Mutex::new(None);

    let groups = cgroups_of(Folder::myself())?;
    let mut known = KNOWN.lock().ok()?;
    if known.as_ref().is_none_or(|files| !files.are_for(&groups)) {
        *known = LimitFiles::find(groups);
    }
    known.as_ref()?.read()
}

fn cgroups_of(process: ProcResult<Folder>) -> Option<Vec<ProcessCGroup>> {
    Some(process.ok()?.cgroups().ok()?.0)
}

/// The files that can have a memory limit for a process.
struct LimitFiles {
    /// The cgroups of the process.
    groups: Vec<ProcessCGroup>,
    paths: Vec<PathBuf>,
    /// True if the files cover all ancestors of the cgroups.
    is_complete: bool,
}

impl LimitFiles {
    fn find(groups: Vec<ProcessCGroup>) -> Option<Self> {
        let mounts = Folder::myself().ok()?.mountinfo().ok()?;
        Some(Self::in_mounts(groups, &mounts.0))
    }

    fn in_mounts(groups: Vec<ProcessCGroup>, mounts: &[MountInfo]) -> Self {
        let mut files = Self { groups, paths: Vec::new(), is_complete: false };

        for mount in mounts {
            let Some(paths) = limit_paths(&files.groups, mount) else { continue };
            files.paths.extend(paths);

            // In version 2, only the host's root lacks the second file. A container sees another
            // cgroup at the mount point, and nothing reports the limits above that one.
            let has_file = |name| mount.mount_point.join(name).exists();
            files.is_complete |= has_file("cgroup.procs") && !has_file("cgroup.events");
        }

        files
    }

    /// Returns true if no file has a limit below the host's memory, but a hidden one could.
    fn may_miss_limit(&self, host_bytes: u64) -> bool {
        !self.is_complete && self.read().is_none_or(|limit| host_bytes <= limit)
    }

    fn are_for(&self, groups: &[ProcessCGroup]) -> bool {
        let known = self.groups.iter().map(|group| &group.pathname);
        known.eq(groups.iter().map(|group| &group.pathname))
    }

    /// Returns the lowest limit that the files have now.
    fn read(&self) -> Option<u64> {
        let parse = |line: &str| line.trim_start_matches("hierarchical_memory_limit ").parse().ok();
        let read = |path| fs::read_to_string(path).ok()?.lines().find_map(parse);
        self.paths.iter().filter_map(read).min()
    }
}

/// Returns the files of a mount that can have a limit. The memory controller belongs to one version
/// of cgroups, so the other mounts have none.
fn limit_paths(groups: &[ProcessCGroup], mount: &MountInfo) -> Option<Vec<PathBuf>> {
    let has_memory = |group: &&ProcessCGroup| group.controllers.iter().any(|name| name == "memory");
    let folders_of = |group: &ProcessCGroup| {
        let below = Path::new(&group.pathname).strip_prefix(&mount.root).ok()?;
        Some(Vec::from_iter(below.ancestors().map(|ancestor| mount.mount_point.join(ancestor))))
    };

    match (mount.fs_type.as_str(), groups.iter().find(has_memory)) {
        ("cgroup", Some(group)) if mount.super_options.contains_key("memory") => {
            let folders = folders_of(group)?;
            let existing = |name| {
                folders.iter().map(move |folder| folder.join(name)).filter(|path| path.exists())
            };

            // The statistics include the limits of the ancestors that a container cannot see.
            let statistics = existing("memory.stat").next();
            Some(existing("memory.limit_in_bytes").chain(statistics).collect())
        }
        ("cgroup2", None) => {
            let mut folders = folders_of(groups.iter().find(|group| group.hierarchy == 0)?)?;

            // The host's root has neither file, and never has a limit. Any other cgroup stays in
            // the list, because it may gain `memory.max` only when systemd sets a first limit.
            folders
                .retain(|it| it.join("cgroup.events").exists() || it.join("memory.max").exists());
            let files = |folder: &PathBuf| [folder.join("memory.max"), folder.join("memory.high")];
            Some(folders.iter().flat_map(files).collect())
        }
        _ => None,
    }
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

/// Returns true if this process may lower its priority. A child tries it, because a seccomp filter
/// may kill the caller.
#[expect(unsafe_code, reason = "no safe call starts a child without another program")]
pub fn can_lower_priority() -> bool {
    /// The lowest priority, which needs no privilege.
    const NICE_MAX: i32 = 19;

    // SAFETY: The child makes only system calls, so it needs no lock that another thread has held.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // A killed child must leave no core dump.
        let result = set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .and_then(|()| setpriority_process(None, NICE_MAX));

        // SAFETY: The call ends the child without running the parent's exit handlers.
        unsafe { libc::_exit(result.is_err().into()) };
    }
    if child < 0 {
        return false;
    }

    let ended = retry_on_intr(|| waitpid(Pid::from_raw(child), WaitOptions::empty()));
    matches!(ended, Ok(Some((_, status))) if status.exit_status() == Some(0))
}

/// Makes this process the parent of each descendant whose own parent exits.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Requests a signal at the end of the thread that started this process.
pub fn signal_at_parent_death(signal: Signal) -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(signal))?)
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

    /// A directory that stands for a mount of cgroups. The process is in the cgroup `/a/b`.
    struct Mount(tempfile::TempDir);

    impl Mount {
        fn with(files: &[(&str, &str)]) -> Self {
            let mount = Self(tempfile::tempdir().unwrap());
            fs::create_dir_all(mount.0.path().join("a/b")).unwrap();
            files.iter().for_each(|(name, text)| mount.write(name, text));
            mount
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.0.path().join(name), format!("{text}\n")).unwrap();
        }

        /// Finds the files. `kind` is the end of the mount's line, and `root` the mounted cgroup.
        /// The memory controller belongs to this `version`.
        fn files(&self, kind: &str, root: &str, version: u8) -> LimitFiles {
            let line = format!("40 36 0:36 {root} {} rw - {kind}", self.0.path().display());
            let group = |hierarchy, controllers| ProcessCGroup {
                hierarchy,
                controllers,
                pathname: "/a/b".into(),
            };

            let mut groups = vec![group(0, vec![])];
            groups.extend((version == 1).then(|| group(4, vec!["memory".into()])));

            LimitFiles::in_mounts(groups, &[MountInfo::from_line(&line).unwrap()])
        }
    }

    const VERSION_1: &str = "cgroup x rw,memory";
    const VERSION_2: &str = "cgroup2 x rw";
    const BELOW_ROOT: [(&str, &str); 2] = [("a/cgroup.events", ""), ("a/b/cgroup.events", "")];

    #[test]
    fn a_name_with_an_at_sign_is_abstract() {
        let address = |name: &str| socket_address(name.as_ref()).unwrap();
        assert_eq!(address("@notify").as_abstract_name(), Some(&b"notify"[..]));
        assert_eq!(address("/run/@notify").as_pathname(), Some(Path::new("/run/@notify")));
    }

    #[test]
    fn the_lowest_limit_of_all_ancestors_applies_and_may_appear_later() {
        let mount = Mount::with(&BELOW_ROOT);
        let files = mount.files(VERSION_2, "/", 2);
        assert_eq!(files.read(), None);

        mount.write("a/b/memory.max", "max");
        mount.write("a/memory.max", "500");
        assert_eq!(files.read(), Some(500));

        mount.write("a/b/memory.high", "400");
        assert_eq!(files.read(), Some(400));
    }

    #[test]
    fn no_file_is_read_that_cannot_have_a_limit() {
        let mount = Mount::with(&BELOW_ROOT);
        let count = |kind, root, version| mount.files(kind, root, version).paths.len();
        assert_eq!(count(VERSION_2, "/", 2), 4, "the host's root has no limit");
        assert_eq!(count(VERSION_2, "/", 1), 0);
        assert_eq!(count(VERSION_2, "/other", 2), 0);
        assert_eq!(count(VERSION_1, "/", 1), 0);

        mount.write("a/memory.limit_in_bytes", "700");
        assert_eq!(count(VERSION_1, "/", 1), 1, "only a parent has a file");
        assert_eq!(count("cgroup x rw,cpu", "/", 1), 0);
        assert_eq!(count("tmpfs x rw", "/", 2), 0);
    }

    #[test]
    fn a_limit_may_be_missed_only_if_none_is_found_and_an_ancestor_is_hidden() {
        let may_miss = |files, kind, root, version| {
            Mount::with(files).files(kind, root, version).may_miss_limit(1000)
        };
        let host = [("cgroup.procs", "")];
        let container =
            |limit| [("cgroup.procs", ""), ("cgroup.events", ""), ("memory.max", limit)];
        let [unlimited, generous, limited] = ["max", "2000", "900"].map(container);

        assert!(may_miss(&unlimited, VERSION_2, "/a/b", 2));
        assert!(may_miss(&generous, VERSION_2, "/a/b", 2));
        assert!(may_miss(&[], VERSION_2, "/", 2), "another mount covers the cgroups");
        assert!(may_miss(&host, VERSION_2, "/", 1), "the memory controller is not mounted");

        assert!(!may_miss(&limited, VERSION_2, "/a/b", 2));
        assert!(!may_miss(&host, VERSION_2, "/", 2));
        assert!(!may_miss(&host, VERSION_1, "/a/b", 1));
    }

    #[test]
    fn a_container_sees_its_cgroup_at_the_mount_point() {
        let mount = Mount::with(&[("memory.max", "900")]);
        assert_eq!(mount.files(VERSION_2, "/a/b", 2).read(), Some(900));

        let mount = Mount::with(&[("memory.limit_in_bytes", "700"), ("memory.stat", "rss 1")]);
        let files = mount.files(VERSION_1, "/a/b", 1);
        assert_eq!(files.read(), Some(700));

        mount.write("memory.stat", "rss 1\nhierarchical_memory_limit 600");
        assert_eq!(files.read(), Some(600));
    }
}
