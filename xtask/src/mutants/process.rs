//! Child processes with limits on time and memory.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// The limit on the address space of a test or a simulation with one thread, in KiB.
pub(crate) const MEMORY_KIB_MAX: usize = 2 << 20;

/// The signals with which a user stops a program: SIGHUP, SIGINT and SIGTERM.
const STOPPING: [i32; 3] = [1, 2, 15];

/// The result of a build.
#[derive(Debug)]
pub(crate) enum Build {
    Programs(Vec<PathBuf>),
    /// The compiler's diagnostics.
    Errors(Vec<Value>),
}

/// The runner of one child process at a time.
#[derive(Debug)]
pub(crate) struct Runner {
    /// The folder for the output of the latest process.
    pub(crate) folder: PathBuf,
}

impl Runner {
    /// Runs a command and returns its status, or `None` if it was killed after `timeout`.
    pub(crate) fn run(
        &self,
        command: &mut Command,
        timeout: Option<Duration>,
    ) -> Result<Option<ExitStatus>> {
        let began = Instant::now();
        let mut child = command
            .stdin(Stdio::null())
            .stdout(File::create(self.folder.join("stdout"))?)
            .stderr(File::create(self.folder.join("stderr"))?)
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        while timeout.is_none_or(|timeout| began.elapsed() < timeout) {
            if let Some(status) = child.try_wait()? {
                if status.signal().is_some_and(|signal| STOPPING.contains(&signal)) {
                    bail!("a process was interrupted ({status}); repeat the command");
                }
                return Ok(Some(status));
            }
            let pause = began.elapsed() / 8;
            thread::sleep(pause.clamp(Duration::from_micros(500), Duration::from_millis(50)));
        }
        child.kill()?;
        child.wait()?;
        Ok(None)
    }

    /// Runs a cargo command that compiles.
    pub(crate) fn build(&self, command: &mut Command) -> Result<Build> {
        let status = self.run(command.args(["--quiet", "--message-format=json"]), None)?;
        let mut programs = Vec::new();
        let mut errors = Vec::new();
        for line in self.stdout()?.lines() {
            let mut line: Value = serde_json::from_str(line)?;
            programs.extend(line["executable"].as_str().map(PathBuf::from));
            let message = line["message"].take();
            if message["level"] == "error" && message["spans"][0].is_object() {
                errors.push(message);
            }
        }
        if status.is_some_and(|status| status.success()) {
            return Ok(Build::Programs(programs));
        }
        // A full disk or a killed compiler does not prove that a mutant is unviable.
        ensure!(!errors.is_empty(), "the build failed: {}", self.stderr()?.trim());
        Ok(Build::Errors(errors))
    }

    pub(crate) fn stdout(&self) -> Result<String> {
        self.read("stdout")
    }

    pub(crate) fn stderr(&self) -> Result<String> {
        self.read("stderr")
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(self.folder.join(name))?).into_owned())
    }
}

/// Returns a command with limits on the processor time and the address space.
pub(crate) fn limited(program: &Path, seconds: &str, memory_kib: usize) -> Command {
    let limits = format!("ulimit -c 0; ulimit -t {seconds}; ulimit -v {memory_kib}");
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{limits}; exec \"$@\""), "sh"]).arg(program);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, timeout: Option<Duration>) -> Result<bool> {
        let folder = crate::root().join("target/mutants/tests/process");
        fs::create_dir_all(&folder)?;
        let status = Runner { folder }.run(Command::new("sh").args(["-c", script]), timeout)?;
        Ok(status.is_some())
    }

    #[test]
    fn only_a_timeout_counts_as_a_hang() {
        let short = Duration::from_millis(30);
        assert!(run("exit 3", None).unwrap());
        assert!(!run("exec sleep 60", Some(short)).unwrap());
        assert!(run("kill -s TERM $$", None).is_err());
    }
}
