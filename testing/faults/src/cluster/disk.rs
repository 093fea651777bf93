//! Disks that are full, slow, hung or failing.
//!
//! A full disk is a small tmpfs. It is mounted in a private namespace, which the kernel removes
//! with its last process. A disk that can lose its power is an image with ext4.
//! strace delays or fails the system calls of a running member.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_harness::process::Process;
use rustix::fs::{FallocateFlags, fallocate, major, stat, statvfs};
use rustix::io::Errno;
use rustix::process::Pid;

use super::launch::{self, execute};

/// The variable that is set after this program has entered its own mount namespace.
const IN_NAMESPACE: &str = "QUORATE_FAULTS_IN_NAMESPACE";

/// The arguments of `mount` for a tmpfs.
const TMPFS: [&str; 3] = ["-t", "tmpfs", "tmpfs"];

/// The system calls that a slow disk delays.
pub(crate) const SYNCS: &str = "fdatasync,fsync";

/// The system calls that a hung disk blocks.
pub(crate) const WRITES: &str = "fdatasync,fsync,pwrite64,fallocate";

/// The delay of a hung disk. It is longer than any step.
pub(crate) const HANG: Duration = Duration::from_hours(1);

/// The file that is written just before a loss of power, and never synced.
const UNSYNCED: &str = "unsynced";

/// The major number of Linux's loop devices.
const LOOP_DEVICES: u32 = 7;

/// Restarts this program in a private mount namespace, unless it already has one.
pub(crate) fn enter_namespace() -> Result<()> {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        return Ok(());
    }

    // Only the real root can mount a disk image, so a user namespace is the second choice.
    let probe = |namespaces| {
        let mut mount = Command::new("unshare");
        mount.args([namespaces, "mount"]).args(TMPFS).arg(std::env::temp_dir());
        execute(&mut mount).map(|()| namespaces)
    };
    let namespaces = probe("-m").or_else(|_| probe("-rm")).context(
        "cannot mount a tmpfs; install util-linux, and allow user namespaces or use a privileged \
         container",
    )?;

    let mut restart = Command::new("unshare");
    restart.arg(namespaces).arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(restart.env(IN_NAMESPACE, "1").exec()).context("cannot start unshare")
}

/// Checks that strace can inject faults.
pub(crate) fn check_strace() -> Result<()> {
    execute(Command::new("strace").args(["-e", "inject=fdatasync:delay_enter=1", "true"]))
        .context("cannot trace a process; install strace, and allow ptrace in a container")
}

/// Checks that a volume can lose its power. This program must have its own mount namespace.
pub(crate) fn check_power_loss() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("probe");
    fs::create_dir(&path)?;

    let cut = Volume::mount_image(&path, 16).and_then(|volume| {
        volume.cut_power()?;
        volume.restore_power()
    });
    cut.context("cannot cut the power of a disk; run as root, with e2fsprogs and xfsprogs")
}

/// A small file system, which is unmounted on drop.
#[derive(Debug)]
pub(crate) struct Volume(PathBuf);

impl Volume {
    pub(crate) fn mount(path: &Path, megabytes: u64) -> Result<Self> {
        let size = format!("size={megabytes}m");
        execute(Command::new("mount").args(["-o", &size]).args(TMPFS).arg(path))?;
        Ok(Self(path.to_owned()))
    }

    /// Mounts a new ext4, whose image is a file beside `path`.
    pub(crate) fn mount_image(path: &Path, megabytes: u64) -> Result<Self> {
        let image = path.with_extension("img");
        File::create(&image)?.set_len(megabytes << 20)?;
        execute(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-b", "4096"]).arg(&image))?;

        execute(Command::new("mount").args(["-o", "loop"]).arg(image).arg(path))?;
        Ok(Self(path.to_owned()))
    }

    /// Shuts an image down, and writes neither its cached data nor its journal.
    pub(crate) fn cut_power(&self) -> Result<()> {
        // Without its mount, the path would belong to a file system of this machine.
        let own = stat(&self.0)?.st_dev;
        let parent = stat(self.0.join(".."))?.st_dev;
        ensure!(major(own) == LOOP_DEVICES && own != parent, "{self:?} is no mounted image");

        fs::write(self.0.join(UNSYNCED), "lost")?;
        execute(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.0))?;
        ensure!(File::create(self.0.join("probe")).is_err(), "{self:?} still accepts writes");
        Ok(())
    }

    /// Mounts an image again after [`Self::cut_power`], and checks that it has lost an unsynced
    /// write. No process may use the image.
    pub(crate) fn restore_power(&self) -> Result<()> {
        execute(Command::new("umount").arg(&self.0))?;
        let image = self.0.with_extension("img");
        execute(Command::new("mount").args(["-o", "loop"]).arg(image).arg(&self.0))?;

        // The file itself may exist, because any sync also commits the journal.
        let unsynced = self.0.join(UNSYNCED);
        let content = fs::read(&unsynced).unwrap_or_default();
        ensure!(content.is_empty(), "the fault had no effect: {self:?} kept an unsynced write");
        fs::remove_file(unsynced).ok();
        Ok(())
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
