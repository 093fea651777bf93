//! The program that `take --exec` runs for one job.
//!
//! Each program has its own process group. A terminal's Ctrl-C therefore reaches only the worker,
//! and a cancelled job is killed together with its children.

use std::ffi::OsString;
use std::io::{self, PipeWriter, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use quorate_client::message::Message;
use quorate_client::{Job, JobError, PermanentFailure};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, waitpid};
use tempfile::NamedTempFile;
use tokio::signal::unix;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cli::failure::{Failure, cannot_run};
use crate::cli::{signals, txn_error};

/// The exit status of a permanent failure, which is `EX_DATAERR` in `sysexits.h`.
const PERMANENT_FAILURE: i32 = 65;

/// The number of bytes that every pipe holds without a reader.
const PIPE_BYTES: usize = 4096;

/// The number of bytes that are kept of a line of standard error.
const LINE_BYTES_MAX: usize = 512;

/// The longest wait for the end of standard error, which a background process can keep open.
const STDERR_WAIT: Duration = Duration::from_secs(1);

/// The same wait after a success. It is short, because the time limit of the job still runs.
const STDERR_WAIT_AFTER_SUCCESS: Duration = Duration::from_millis(50);

/// A started program. If it is dropped before its exit, its process group is killed.
pub(super) struct Program {
    child: Child,
    is_reaped: bool,
    child_exits: unix::Signal,
    /// The last line of standard error. The channel closes at the end of that stream.
    last_line: watch::Receiver<LastLine>,
    txn_error_file: NamedTempFile,
}

impl Program {
    pub(super) fn start(
        command_line: &[OsString],
        topic: &str,
        message: &Message,
    ) -> Result<Self, Failure> {
        let (program, arguments) = command_line.split_first().expect("--exec requires a program");

        let no_file = |error: io::Error| {
            Failure::new(format!("cannot create a file for the program: {error}; check TMPDIR"))
        };
        let input = prepare_input(&message.body).map_err(no_file)?;
        let txn_error_file = NamedTempFile::with_prefix("quorate-job-").map_err(no_file)?;

        let (lines, last_line) = watch::channel(LastLine::default());
        let stderr = Relay(lines).spawn().map_err(|error| cannot_run(program, &error))?;

        let mut command = Command::new(program);
        command.args(arguments).stdin(input).stderr(stderr).process_group(0);
        command.env(txn_error::TOPIC_VARIABLE, topic);
        command.env(txn_error::DELIVERY_VARIABLE, message.delivery.to_string());
        command.env(txn_error::FILE_VARIABLE, txn_error_file.path());
        command.env("QUORATE_MESSAGE_ID", message.id.to_string());
        command.env("QUORATE_DELIVERY_COUNT", message.delivery_count.to_string());

        // The handler precedes the start, so that the exit is not overlooked.
        let child_exits = signals::catch(Signal::CHILD)?;
        let child = command.spawn().map_err(|error| cannot_run(program, &error))?;
        Ok(Self { child, is_reaped: false, child_exits, last_line, txn_error_file })
    }

    /// Waits for the program's exit, and returns the result of its job.
    pub(super) async fn finish(mut self, job: &Job) -> Result<(), JobError> {
        let status = self.wait().await?;
        let stderr_wait = if status.success() { STDERR_WAIT_AFTER_SUCCESS } else { STDERR_WAIT };
        let stderr_end = async { while self.last_line.changed().await.is_ok() {} };
        timeout(stderr_wait, stderr_end).await.ok();

        if status.success() {
            if let Some(failure) = txn_error::read(self.txn_error_file.as_file())? {
                job.report(&failure);
            }
            return Ok(());
        }

        let line = self.last_line.borrow().text();
        let text = if line.is_empty() { status.to_string() } else { format!("{status}; {line}") };
        if status.code() == Some(PERMANENT_FAILURE) {
            return Err(PermanentFailure::new(text).into());
        }
        Err(text.into())
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                self.is_reaped = true;
                return Ok(status);
            }
            self.child_exits.recv().await;
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Once the child has been reaped, another process can receive its id.
        if self.is_reaped {
            return;
        }

        let pid = Pid::from_child(&self.child);
        if let Err(error) = kill_process_group(pid, Signal::KILL) {
            tracing::warn!(%error, "cannot kill the program of a cancelled job");
        }

        // Even a killed process can hang in the kernel, which must not block the worker.
        let reap = move || waitpid(Some(pid), WaitOptions::empty());
        if let Err(error) = thread::Builder::new().spawn(reap) {
            tracing::warn!(%error, "cannot wait for the program of a cancelled job");
        }
    }
}

/// A writer that passes a program's standard error on, and publishes its last line.
struct Relay(watch::Sender<LastLine>);

impl Relay {
    /// Starts a thread that relays a new pipe until all its writers have closed it.
    fn spawn(mut self) -> io::Result<PipeWriter> {
        let (mut reader, writer) = io::pipe()?;
        thread::Builder::new().spawn(move || io::copy(&mut reader, &mut self))?;
        Ok(writer)
    }
}

impl Write for Relay {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send_modify(|line| line.push(bytes));

        // A closed log must not fail the job.
        drop(io::stderr().write_all(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The beginning of a stream's last line that is not blank.
#[derive(Default)]
struct LastLine {
    bytes: Vec<u8>,
    /// True if the next byte belongs to the same line.
    is_open: bool,
}

impl LastLine {
    fn push(&mut self, bytes: &[u8]) {
        for byte in bytes {
            if matches!(byte, b'\n' | b'\r') {
                self.is_open = false;
            } else if !self.is_open && !byte.is_ascii_whitespace() {
                self.bytes.clear();
                self.is_open = true;
            }

            if self.is_open && self.bytes.len() < LINE_BYTES_MAX {
                self.bytes.push(*byte);
            }
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes.trim_ascii_end()).into_owned()
    }
}

/// Returns a standard input that already holds the whole message. A program therefore never reads
/// only a part of it, even if the worker is killed.
fn prepare_input(body: &[u8]) -> io::Result<Stdio> {
    if body.len() <= PIPE_BYTES {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(body)?;
        return Ok(reader.into());
    }

    let mut file = tempfile::tempfile()?;
    file.write_all(body)?;
    file.rewind()?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_is_bounded_and_does_not_depend_on_the_size_of_the_writes() {
        let long = "x".repeat(2 * LINE_BYTES_MAX);
        for (stream, expected) in [
            ("", ""),
            ("a\nb c", "b c"),
            ("a\n  größer \r\n \n\n", "größer"),
            ("10%\r20%\r", "20%"),
            (&long, &long[..LINE_BYTES_MAX]),
        ] {
            for size in [1, 3, 4096] {
                let mut line = LastLine::default();
                for chunk in stream.as_bytes().chunks(size) {
                    line.push(chunk);
                }
                assert_eq!(line.text(), expected, "{stream:?} in writes of {size}");
            }
        }
    }
}
