//! Child processes with captured output. They are killed on drop.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::programs::program;
pub use crate::programs::{WORKERS_VARIABLE, without_settings};

/// The timeout for steps whose duration is not under test. It is generous even on a busy machine.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns a command for the program under test, without inherited settings.
pub fn quorate(arguments: &[&str]) -> Command {
    let mut command = Command::new(program());
    without_settings(&mut command).args(arguments).stdin(Stdio::null());
    command
}

/// Gives a member the runtime that it would get outside of a test, as a measurement needs it.
pub fn with_runtime_of_host(command: &mut Command) -> &mut Command {
    match std::env::var_os(WORKERS_VARIABLE) {
        Some(workers) => command.env(WORKERS_VARIABLE, workers),
        None => command.env_remove(WORKERS_VARIABLE),
    }
}

/// The exit code and output of a process.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, unless a signal ended the process.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

/// Runs the program to completion.
pub fn run(arguments: &[&str]) -> Outcome {
    run_command(&mut quorate(arguments))
}

/// The length of [`Lines::tail`].
const TAIL_LINES: usize = 20;

/// Runs a short command to completion.
pub fn run_command(command: &mut Command) -> Outcome {
    let mut process = Process::spawn(command);
    let status = process.wait(WAIT_MAX);
    Outcome {
        code: status.code(),
        stdout: process.stdout.lines().concat(),
        stderr: process.stderr.lines().concat(),
    }
}

/// A running process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// The captured standard output.
    pub stdout: Lines,
    /// The captured standard error.
    pub stderr: Lines,
}

impl Process {
    /// Starts a command, and captures its output.
    pub fn spawn(command: &mut Command) -> Self {
        let started = Self::try_spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        started.unwrap_or_else(|error| panic!("{command:?} cannot be run: {error}"))
    }

    /// Starts a command, and captures only the streams that it sends to a pipe.
    pub fn try_spawn(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().map_or_else(Lines::empty, Lines::of);
        let stderr = child.stderr.take().map_or_else(Lines::empty, Lines::of);
        Ok(Self { child, stdout, stderr })
    }

    /// Returns the process id as a number.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the process id, for system calls.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(&mut self, signal: Signal) {
        if self.has_ended().is_none() {
            // The process has not been reaped, so its id cannot have been reused.
            kill_process(self.pid(), signal).unwrap();
        }
    }

    /// Stops the process with SIGSTOP, and waits until all its threads have stopped.
    ///
    /// The signal reaches one thread, which then stops the others. On a busy machine, they can
    /// answer further requests until that thread runs.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);

        // NOWAIT leaves an exit status for `has_ended`.
        let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), events).expect("the process ended before its pause");
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns the exit status, if the process has ended.
    pub fn has_ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits until the captured streams end, and then until the process exits.
    pub fn wait(&mut self, timeout: Duration) -> ExitStatus {
        let ended = self.stderr.wait_for_end(timeout) && self.stdout.wait_for_end(timeout);
        assert!(ended, "still running after {timeout:?}; stderr:\n{}", self.stderr.text());
        self.child.wait().unwrap()
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test harness shows this with the failed test")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the log of process {} ends with:\n{}", self.id(), self.stderr.tail());
        }
        // The process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// An output stream of a process, collected line by line in the background.
#[derive(Clone, Debug)]
pub struct Lines {
    inner: Arc<(Mutex<Captured>, Condvar)>,
}

#[derive(Debug, Default)]
struct Captured {
    lines: Vec<String>,
    ended: bool,
}

impl Lines {
    fn empty() -> Self {
        let captured = Captured { lines: Vec::new(), ended: true };
        Self { inner: Arc::new((Mutex::new(captured), Condvar::new())) }
    }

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
    pub fn lines(&self) -> Vec<String> {
        self.inner.0.lock().unwrap().lines.clone()
    }

    /// Returns all output so far.
    pub fn text(&self) -> String {
        self.lines().concat()
    }

    /// Returns the last captured lines, for the message of a failed test.
    pub fn tail(&self) -> String {
        let lines = self.lines();
        lines[lines.len().saturating_sub(TAIL_LINES)..].concat()
    }

    /// Waits for a line with `text` in it, and returns it.
    pub fn wait_for(&self, text: &str) -> String {
        self.wait_for_any(&[text])
    }

    /// Waits until `times` lines contain `text`.
    pub fn wait_for_times(&self, text: &str, times: usize) {
        let count =
            |output: &Captured| output.lines.iter().filter(|line| line.contains(text)).count();
        let output = self.wait_until(WAIT_MAX, |output| output.ended || times <= count(output));
        let count = count(&output.lock().unwrap());
        assert!(times <= count, "{text:?} was printed only {count} times:\n{}", self.text());
    }

    /// Waits for a line with one of `texts` in it, and returns it.
    pub fn wait_for_any(&self, texts: &[&str]) -> String {
        self.wait_after(0, texts)
    }

    /// Like [`Self::wait_for_any`], but ignores the first `skipped` lines.
    pub fn wait_after(&self, skipped: usize, texts: &[&str]) -> String {
        let find = |output: &Captured| {
            let has = |line: &&String| texts.iter().any(|text| line.contains(text));
            output.lines.iter().skip(skipped).find(has).cloned()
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
