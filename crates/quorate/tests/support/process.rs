//! Child processes with captured output. They are killed on drop.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// The timeout for steps whose duration is not under test. It is generous even on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns a command for the program under test, without inherited settings.
pub(crate) fn quorate(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).stdin(Stdio::null());
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("QUORATE_") || name.starts_with("ETCD") {
            command.env_remove(variable);
        }
    }
    command.env("NO_COLOR", "1");
    command
}

/// The exit code and output of a process.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs the program to completion.
pub(crate) fn run(arguments: &[&str]) -> Outcome {
    run_command(&mut quorate(arguments))
}

/// The timeout of [`run_command`].
const RUN_MAX: Duration = Duration::from_secs(20);

/// Runs a short command to completion.
pub(crate) fn run_command(command: &mut Command) -> Outcome {
    let mut process = Process::spawn(command);
    let status = process.wait(RUN_MAX);
    Outcome {
        code: status.code(),
        stdout: process.stdout.lines().concat(),
        stderr: process.stderr.lines().concat(),
    }
}

/// A running process.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    pub(crate) stdout: Lines,
    pub(crate) stderr: Lines,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?} cannot be run: {error}"));
        let stdout = Lines::of(child.stdout.take().unwrap());
        let stderr = Lines::of(child.stderr.take().unwrap());
        Self { child, stdout, stderr }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, unless the process has ended.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.has_ended().is_none() {
            // The process has not been reaped, so its id cannot have been reused.
            kill_process(Pid::from_child(&self.child), signal).unwrap();
        }
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub(crate) fn has_ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits until the process exits.
    pub(crate) fn wait(&mut self, timeout: Duration) -> ExitStatus {
        let ended = self.stderr.wait_for_end(timeout) && self.stdout.wait_for_end(timeout);
        assert!(ended, "still running after {timeout:?}; stderr:\n{}", self.stderr.text());
        self.child.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// An output stream of a process, collected line by line in the background.
#[derive(Clone, Debug)]
pub(crate) struct Lines {
    inner: Arc<(Mutex<Captured>, Condvar)>,
}

#[derive(Debug, Default)]
struct Captured {
    lines: Vec<String>,
    ended: bool,
}

impl Lines {
    fn of(stream: impl Read + Send + 'static) -> Self {
        let inner = Arc::new((Mutex::new(Captured::default()), Condvar::new()));
        let lines = Self { inner: inner.clone() };
        thread::spawn(move || {
            let mut reader = BufReader::new(stream);
            loop {
                let mut line = Vec::new();
                let read = reader.read_until(b'\n', &mut line).unwrap_or(0);
                let mut output = inner.0.lock().unwrap();
                if read == 0 {
                    output.ended = true;
                } else {
                    output.lines.push(String::from_utf8_lossy(&line).into_owned());
                }
                inner.1.notify_all();
                if output.ended {
                    break;
                }
            }
        });
        lines
    }

    /// Returns all lines so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.inner.0.lock().unwrap().lines.clone()
    }

    /// Returns all output so far.
    pub(crate) fn text(&self) -> String {
        self.lines().concat()
    }

    /// Waits for a line with `text` in it, and returns it.
    pub(crate) fn wait_for(&self, text: &str) -> String {
        self.wait_for_any(&[text])
    }

    /// Waits until `times` lines contain `text`.
    pub(crate) fn wait_for_times(&self, text: &str, times: usize) {
        let count =
            |output: &Captured| output.lines.iter().filter(|line| line.contains(text)).count();
        let output = self.wait_until(WAIT_MAX, |output| output.ended || times <= count(output));
        let count = count(&output.lock().unwrap());
        assert!(times <= count, "{text:?} was printed only {count} times:\n{}", self.text());
    }

    /// Waits for a line with one of `texts` in it, and returns it.
    pub(crate) fn wait_for_any(&self, texts: &[&str]) -> String {
        let find = |output: &Captured| {
            let has = |line: &&String| texts.iter().any(|text| line.contains(text));
            output.lines.iter().find(has).cloned()
        };
        let until = |output: &Captured| output.ended || find(output).is_some();
        let output = self.wait_until(WAIT_MAX, until);
        let found = find(&output.lock().unwrap());
        found.unwrap_or_else(|| panic!("{texts:?} was not found in:\n{}", self.text()))
    }

    fn wait_for_end(&self, timeout: Duration) -> bool {
        self.wait_until(timeout, |output| output.ended).lock().unwrap().ended
    }

    /// Waits until a condition holds or the timeout expires.
    fn wait_until(
        &self,
        timeout: Duration,
        condition: impl Fn(&Captured) -> bool,
    ) -> &Mutex<Captured> {
        let (output, changed) = &*self.inner;
        let begun = Instant::now();
        let mut guard = output.lock().unwrap();
        while !condition(&guard) {
            let left = timeout.saturating_sub(begun.elapsed());
            if left.is_zero() {
                break;
            }
            guard = changed.wait_timeout(guard, left).unwrap().0;
        }
        drop(guard);
        output
    }
}
