//! Disks that are full, slow, hung or failing.
//!
//! A full disk is a small tmpfs. It is mounted in a private namespace, which the kernel removes
//! with its last process. strace delays or fails the system calls of a running member.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use quorate_cluster::process::Process;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use rustix::process::Pid;

use super::launch::{self, execute};

/// The variable that is set after this program has entered its own mount namespace.
const IN_NAMESPACE: &str = "QUORATE_FAULTS_IN_NAMESPACE";

/// The arguments of `mount`. The size leaves space for several log segments and checkpoints.
const TMPFS: [&str; 5] = ["-t", "tmpfs", "-o", "size=256m", "tmpfs"];

/// Restarts this program in a private mount namespace, unless it already has one.
pub(crate) fn enter_namespace() -> Result<()> {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        return Ok(());
    }
    let mut probe = Command::new("unshare");
    execute(probe.args(["-rm", "mount"]).args(TMPFS).arg(std::env::temp_dir())).context(
        "cannot mount a tmpfs; install util-linux, and allow user namespaces or use a privileged \
         container",
    )?;
    let mut restart = Command::new("unshare");
    restart.arg("-rm").arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(restart.env(IN_NAMESPACE, "1").exec()).context("cannot start unshare")
}

/// Checks that strace can inject faults.
pub(crate) fn check_strace() -> Result<()> {
    execute(Command::new("strace").args(["-e", "inject=fdatasync:delay_enter=1", "true"]))
        .context("cannot trace a process; install strace, and allow ptrace in a container")
}

/// A small file system, which is unmounted on drop.
#[derive(Debug)]
pub(crate) struct Volume(PathBuf);

impl Volume {
    pub(crate) fn mount(path: &Path) -> Result<Self> {
        execute(Command::new("mount").args(TMPFS).arg(path))?;
        Ok(Self(path.to_owned()))
    }

    /// Allocates all free space.
    pub(crate) fn fill(&self) -> Result<()> {
        let ballast = File::options().create(true).append(true).open(self.0.join("ballast"))?;
        loop {
            let space = statvfs(&self.0)?;
            let free = space.f_bavail * space.f_frsize;
            if free == 0 {
                return Ok(());
            }
            match fallocate(&ballast, FallocateFlags::empty(), ballast.metadata()?.len(), free) {
                // The member may have allocated space in the meantime.
                Ok(()) | Err(Errno::NOSPC | Errno::INTR) => {}
                Err(error) => return Err(error).context("cannot fill the volume"),
            }
        }
    }

    /// Frees the space that [`Self::fill`] allocated.
    pub(crate) fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.0.join("ballast"))?)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // If this fails, the mount still ends with the namespace.
        drop(execute(Command::new("umount").arg("--lazy").arg(&self.0)));
    }
}

/// An strace that changes the system calls of a process.
#[derive(Debug)]
pub(crate) struct Tracer {
    pub(crate) process: Process,
    calls: String,
    output: PathBuf,
}

impl Tracer {
    /// Applies `action`, such as `error=EIO`, to the system calls in the list `calls`.
    pub(crate) fn attach(pid: Pid, calls: &str, action: &str, output: PathBuf) -> Result<Self> {
        let wrapper = launch::wrapper();
        let mut strace = Command::new(&wrapper[0]);
        strace.args(&wrapper[1..]).args(["strace", "-f", "-p", &pid.as_raw_pid().to_string()]);
        strace.args(["-e", &format!("trace={calls}"), "-e", &format!("inject={calls}:{action}")]);
        let process = launch::spawn(&mut strace, File::create(&output)?)?;
        Ok(Self { process, calls: calls.to_owned(), output })
    }

    /// Returns the number of traced calls, including those that have not returned.
    pub(crate) fn begun(&self) -> Result<usize> {
        let output = fs::read_to_string(&self.output)?;
        Ok(self.calls.split(',').map(|call| output.matches(&format!("{call}(")).count()).sum())
    }

    /// Returns the number of calls that have returned after a delay, or failed.
    pub(crate) fn injected(&self) -> Result<usize> {
        let output = fs::read_to_string(&self.output)?;
        Ok(output.matches("(INJECTED)").count() + output.matches("(DELAYED)").count())
    }
}
