//! One bash that runs the commands of a page in a temporary directory.
//!
//! No process of a page outlives its [`Shell`], even if the test is killed.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Instant;

use quorate_harness::process::{WAIT_MAX, without_settings};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The variable with the temporary directory. It also identifies the processes of a page.
const ROOT_VARIABLE: &str = "PAGE_ROOT";

/// The settings with which curl prints what it prints on a terminal.
const CURLRC: &str = "no-progress-meter\nnoproxy = *\n";

pub(crate) struct Shell {
    bash: Child,
    /// The leader of the process group. It kills the group when this process closes its input.
    watchdog: Child,
    /// The exit status of each command.
    statuses: Receiver<String>,
    last_status: i32,
    commands_begun: usize,
    root: TempDir,
}

/// The result of a command.
pub(crate) struct Outcome {
    /// The exit status, unless the command has timed out or has ended the shell.
    pub(crate) status: Option<i32>,
    /// The file with stdout and stderr. A background command keeps writing to it.
    output_file: PathBuf,
}

impl Outcome {
    pub(crate) fn output(&self) -> String {
        read_text(&self.output_file)
    }
}

impl Shell {
    /// Starts bash. `prepare` receives its command, and an empty folder for further programs.
    pub(crate) fn start(prepare: impl FnOnce(&mut Command, &Path)) -> Self {
        let root = tempfile::tempdir().unwrap();
        for folder in ["work", "bin", "commands"] {
            fs::create_dir(root.path().join(folder)).unwrap();
        }
        fs::write(root.path().join(".curlrc"), CURLRC).unwrap();

        let mut command = Command::new("bash");
        without_settings(&mut command).current_dir(root.path().join("work"));
        command.env(ROOT_VARIABLE, root.path()).env("HOME", root.path()).env("LC_ALL", "C");
        command.env("no_proxy", "*").env_remove("COLUMNS").env_remove("RUST_BACKTRACE");
        prepare(&mut command, &root.path().join("bin"));

        let mut watchdog = Command::new("bash");
        watchdog.args(["-c", "read; kill -KILL 0"]).stdin(Stdio::piped()).process_group(0);
        let watchdog = watchdog.spawn().unwrap();

        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut bash = command.process_group(watchdog.id().cast_signed()).spawn().unwrap();

        let (sender, statuses) = mpsc::channel();
        let mut lines = BufReader::new(bash.stdout.take().unwrap()).lines().map_while(Result::ok);
        thread::spawn(move || lines.try_for_each(|line| sender.send(line)));

        Self { bash, watchdog, statuses, last_status: 0, commands_begun: 0, root }
    }

    /// Returns the directory in which the page begins.
    pub(crate) fn directory(&self) -> PathBuf {
        self.root.path().join("work")
    }

    /// Runs a command, and waits until bash is ready for the next one.
    pub(crate) fn run(&mut self, command: &str) -> Outcome {
        self.commands_begun += 1;
        let script = self.root.path().join(format!("commands/{}", self.commands_begun));
        let output_file = script.with_extension("out");
        fs::write(&script, format!("{command}\n")).unwrap();

        // The subshell restores `$?`, which the page may print.
        let line = format!(
            "(exit {}); source '{}' </dev/null &>'{}'; echo $?",
            self.last_status,
            script.display(),
            output_file.display(),
        );
        // If bash has ended, the missing status reports that.
        writeln!(self.bash.stdin.as_ref().unwrap(), "{line}").ok();

        let status = self.statuses.recv_timeout(WAIT_MAX).ok().map(|line| line.parse().unwrap());
        self.last_status = status.unwrap_or_default();
        Outcome { status, output_file }
    }

    /// Returns the last lines of each member's log.
    pub(crate) fn log_tails(&self) -> String {
        const TAIL_LINES: usize = 10;

        let mut tails = String::new();
        for path in crate::files(self.root.path(), "log") {
            let log = read_text(&path);
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
            tails += &format!("--- the end of {}\n{tail}\n", path.file_name().unwrap().display());
        }
        tails
    }

    /// Returns the running processes of the page, including those that have left the group.
    fn processes(&self) -> Vec<Pid> {
        let is_own = |process: &procfs::process::Process| {
            let variables = process.environ().unwrap_or_default();
            variables.get(OsStr::new(ROOT_VARIABLE)).is_some_and(|root| root == self.root.path())
        };

        let all = procfs::process::all_processes().unwrap().flatten();
        all.filter(is_own).filter_map(|process| Pid::from_raw(process.pid)).collect()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // `wait` first closes the input of the watchdog.
        self.watchdog.wait().ok();

        // A process that still runs could write to the directory during its removal.
        let deadline = Instant::now() + WAIT_MAX;
        let mut processes = self.processes();
        while !processes.is_empty() && Instant::now() < deadline {
            for process in processes {
                // The process may have ended since.
                kill_process(process, Signal::KILL).ok();
            }
            processes = self.processes();
        }

        self.bash.wait().ok();
    }
}

fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
