//! The thread that writes the audit log.
//!
//! The thread opens the file for each batch of lines, so rotation needs no signal. A slow or full
//! disk never delays a request. Instead, lines are lost, and the log states their number.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::oneshot;

use super::Record;
use crate::common::diagnostics::contain;

/// The maximum number of unwritten lines.
const QUEUED_MAX: usize = 16_384;

/// The maximum number of lines in one write.
const BATCH_MAX: usize = 512;

/// The interval at which an idle writer retries to report a loss, and between two warnings.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the audit log.
#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    queue: SyncSender<Item>,
    lost: Arc<AtomicU64>,
}

enum Item {
    Line(SystemTime, Box<Record>),
    /// A sender that is dropped once the earlier lines are written.
    Flush(oneshot::Sender<()>),
}

impl AuditLog {
    /// Creates the file if necessary, and starts the thread.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        // A bad path must fail the start, and not only the first write.
        open(path)?;

        let (log, writer) = Self::new(path, QUEUED_MAX);
        thread::Builder::new().name("quorate-audit".into()).spawn(move || writer.run())?;
        Ok(log)
    }

    /// Creates a handle, and the writer that receives its lines.
    fn new(path: &Path, queued_max: usize) -> (Self, Writer) {
        let (queue, items) = sync_channel(queued_max);
        let lost = Arc::new(AtomicU64::new(0));

        let writer = Writer {
            path: path.to_owned(),
            items,
            lost: Arc::clone(&lost),
            reported: 0,
            is_torn: false,
            warned_at: None,
        };
        (Self { queue, lost }, writer)
    }

    /// Queues a line without waiting. If the queue is full, counts the line as lost.
    pub(super) fn write(&self, record: Record) {
        let line = Item::Line(SystemTime::now(), Box::new(record));
        if self.queue.try_send(line).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of lines that could not be written.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits for at most `limit` until the queued lines are written.
    pub(crate) async fn flush(&self, limit: Duration) {
        let (sender, written) = oneshot::channel();
        let is_queued = self.queue.try_send(Item::Flush(sender)).is_ok();
        let is_written = is_queued && tokio::time::timeout(limit, written).await.is_ok();

        if !is_written {
            tracing::error!("the audit log may lack its last lines, because its disk is too slow");
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// The state of the thread that writes the file.
struct Writer {
    path: PathBuf,
    items: Receiver<Item>,
    lost: Arc<AtomicU64>,
    /// The number of lost lines that the file mentions.
    reported: u64,
    /// True if a failed write may have left an incomplete line.
    is_torn: bool,
    warned_at: Option<Instant>,
}

/// The items of one write.
#[derive(Default)]
struct Batch {
    text: Vec<u8>,
    /// The number of records in `text`.
    lines: u64,
    /// The senders of the flushes that wait for this write.
    flushes: Vec<oneshot::Sender<()>>,
}

impl Writer {
    /// Writes batches until all handles are dropped. A panic ends only the current batch.
    fn run(mut self) {
        loop {
            let is_open = contain(|| self.step()).unwrap_or(true);
            if !is_open {
                return;
            }
        }
    }

    /// Waits for one batch and writes it, with a line that counts the newly lost lines. Returns
    /// false once all handles are dropped.
    fn step(&mut self) -> bool {
        // The wait is limited, so that an idle log also reports its losses.
        let first = self.items.recv_timeout(REPORT_INTERVAL);
        let is_open = !matches!(first, Err(RecvTimeoutError::Disconnected));
        let mut batch = self.collect_batch(first.ok());

        let unreported = self.lost.load(Ordering::Relaxed) - self.reported;
        if unreported > 0 {
            let report = serde_json::json!({ "lost": unreported });
            push_line(&mut batch.text, SystemTime::now(), report);
        }

        match self.append(&batch.text) {
            Ok(()) if unreported == 0 => {}
            Ok(()) => {
                self.reported += unreported;
                self.warn("the disk was too slow or failed");
            }
            Err(error) => {
                self.lost.fetch_add(batch.lines, Ordering::Relaxed);
                self.warn(&error.to_string());
            }
        }

        // Dropping the senders completes the flushes.
        drop(batch.flushes);
        is_open
    }

    /// Encodes `first` and the items that are queued behind it, up to [`BATCH_MAX`] in all.
    fn collect_batch(&self, first: Option<Item>) -> Batch {
        let mut batch = Batch::default();

        // An incomplete line must not corrupt the next one.
        if self.is_torn {
            batch.text.push(b'\n');
        }

        for item in first.into_iter().chain(self.items.try_iter()).take(BATCH_MAX) {
            match item {
                Item::Line(time, record) => {
                    push_line(&mut batch.text, time, record);
                    batch.lines += 1;
                }
                Item::Flush(sender) => batch.flushes.push(sender),
            }
        }
        batch
    }

    fn append(&mut self, text: &[u8]) -> io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }

        let written = open(&self.path)?.write_all(text);
        self.is_torn = written.is_err();
        written
    }

    /// Logs a loss of lines, at most once in each [`REPORT_INTERVAL`].
    fn warn(&mut self, cause: &str) {
        if self.warned_at.is_some_and(|time| time.elapsed() < REPORT_INTERVAL) {
            return;
        }
        self.warned_at = Some(Instant::now());

        let path = self.path.display();
        let total = self.lost.load(Ordering::Relaxed);
        tracing::error!(%path, total, cause, "the audit log lost lines; check its disk");
    }
}

/// Appends one line of JSON, which has the time and then `fields`.
fn push_line(text: &mut Vec<u8>, time: SystemTime, fields: impl Serialize) {
    #[derive(Serialize)]
    struct Line<T> {
        time: String,
        #[serde(flatten)]
        fields: T,
    }

    let time = OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default();
    serde_json::to_writer(&mut *text, &Line { time, fields }).expect("a line serializes to JSON");
    text.push(b'\n');
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_full_queue_and_a_failed_write_are_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("missing/audit");
        let (log, mut writer) = AuditLog::new(&path, 2);

        (0..5).for_each(|_| log.write(Record::default()));
        assert_eq!(log.lost(), 3);

        writer.step();
        assert_eq!(log.lost(), 5);

        fs::create_dir(path.parent().unwrap()).unwrap();
        for _ in 0..2 {
            log.write(Record::default());
            writer.step();
        }

        let text = fs::read_to_string(path).unwrap();
        let lost = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["lost"].as_u64();
        let losses: Vec<_> = text.lines().map(lost).collect();
        assert_eq!(losses, [None, Some(5), None]);
    }
}
