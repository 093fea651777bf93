//! The outputs of a member's log, which never block or end the member.
//!
//! Each output has a queue and a thread. If the output is full, closed or blocked, its lines are
//! lost. They are counted, and the log states their number once the output works again.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_server::diagnostics::LOST_LOG_LINES;

use crate::escape;

/// The maximum number of unwritten lines of one output.
const QUEUED_MAX: usize = 8192;

/// The longest time that an exit waits for the last lines.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// All outputs of this process.
static OUTPUTS: Mutex<Vec<Arc<Output>>> = Mutex::new(Vec::new());

/// The output for standard error, once it is used.
static STDERR: OnceLock<Arc<Output>> = OnceLock::new();

/// The queue of one output. Each write must be one or more whole lines.
#[derive(Debug)]
pub(super) struct Output {
    queue: SyncSender<Item>,
    /// The number of lost lines that the log has not mentioned yet.
    unreported: Arc<AtomicU64>,
}

enum Item {
    Line(Vec<u8>),
    /// A sender that is dropped once the earlier lines are written.
    Flush(Sender<()>),
}

impl Output {
    /// Starts the thread that writes to `target`.
    pub(super) fn start(target: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let (queue, items) = sync_channel(QUEUED_MAX);
        let output = Arc::new(Self { queue, unreported: Arc::default() });

        let unreported = output.unreported.clone();
        let builder = thread::Builder::new().name("quorate-log".into());
        builder.spawn(move || write_lines(&items, target, &unreported))?;

        OUTPUTS.lock().push(output.clone());
        Ok(output)
    }

    /// Returns the output for standard error.
    pub(super) fn stderr() -> io::Result<Arc<Self>> {
        if let Some(output) = STDERR.get() {
            return Ok(output.clone());
        }

        let output = Self::start(io::stderr())?;
        Ok(STDERR.get_or_init(|| output).clone())
    }

    fn push(&self, line: Vec<u8>) {
        if self.queue.try_send(Item::Line(line)).is_err() {
            count_loss(&self.unreported);
        }
    }
}

impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues a line for standard error, behind the log's lines. Control characters are escaped.
pub fn note(text: &str) {
    if let Ok(output) = Output::stderr() {
        output.push(format!("{}\n", escape::line(text)).into_bytes());
    }
}

/// Waits until the queued lines are written, for at most [`FLUSH_TIMEOUT`]. Call this before the
/// process exits or runs another program.
pub fn flush() {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let (sender, written) = channel();

    for output in OUTPUTS.lock().iter() {
        // An output with a full queue is blocked, so waiting for it is useless.
        output.queue.try_send(Item::Flush(sender.clone())).ok();
    }

    // The channel closes once every output has dropped its sender.
    drop(sender);
    written.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
}

fn count_loss(unreported: &AtomicU64) {
    unreported.fetch_add(1, Ordering::Relaxed);
    LOST_LOG_LINES.fetch_add(1, Ordering::Relaxed);
}

/// Writes the queued lines to `target`, for as long as the process runs. It counts lost lines in
/// `unreported`, and logs their number once a write succeeds again.
fn write_lines(items: &Receiver<Item>, mut target: impl Write, unreported: &AtomicU64) {
    let mut is_torn = false;
    for item in items {
        let mut line = match item {
            Item::Line(line) => line,
            // `flush` waits until this sender is dropped.
            Item::Flush(sender) => {
                drop(sender);
                continue;
            }
        };

        // A failed write may have left a part of its line.
        if is_torn {
            line.insert(0, b'\n');
        }
        is_torn = target.write_all(&line).is_err();
        if is_torn {
            count_loss(unreported);
            continue;
        }

        let lines = unreported.swap(0, Ordering::Relaxed);
        if lines > 0 {
            tracing::warn!(lines, "the log lost lines, because an output was full or blocked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A target that passes each line on, and then fails or succeeds as the test tells it.
    struct Scripted {
        lines: Sender<Vec<u8>>,
        results: Receiver<io::Result<()>>,
    }

    impl Write for Scripted {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.lines.send(line.to_vec()).ok();
            self.results.recv().unwrap_or(Ok(())).map(|()| line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_blocked_or_full_output_loses_lines_and_counts_them() {
        let (sender, lines) = channel();
        let (answer, results) = channel();
        let output = Output::start(Scripted { lines: sender, results }).unwrap();
        let unreported = || output.unreported.load(Ordering::Relaxed);
        output.push(b"first\n".to_vec());
        assert_eq!(lines.recv().unwrap(), b"first\n");

        // The target is now blocked.
        for _ in 0..QUEUED_MAX + 3 {
            output.push(b"later\n".to_vec());
        }
        assert_eq!(unreported(), 3);

        answer.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        assert_eq!(lines.recv().unwrap(), b"\nlater\n");
        assert_eq!(unreported(), 4);

        answer.send(Ok(())).unwrap();
        assert_eq!(lines.recv().unwrap(), b"later\n");
        assert_eq!((unreported(), LOST_LOG_LINES.load(Ordering::Relaxed)), (0, 4));
    }
}
