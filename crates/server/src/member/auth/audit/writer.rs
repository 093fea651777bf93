//! The thread that writes the audit log.
//!
//! The thread opens the file for each batch of lines, so rotation needs no signal. A slow or full
//! disk never delays a request. Instead, lines are lost, and the log states their number. Only the
//! changes to access control are written again after a failure.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::iter::from_fn;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::oneshot;

use super::Record;
use super::queue::{Item, Line, Queue};
use crate::common::diagnostics::contain;

/// The maximum number of unwritten lines.
const QUEUED_MAX: usize = 16_384;

/// The maximum number of lines in one write.
const BATCH_MAX: usize = 512;

/// The interval at which an idle writer retries to report a loss, and between two warnings.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two summaries of the omitted lines.
const SUMMARY_INTERVAL: Duration = Duration::from_mins(1);

/// A handle to the audit log.
#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    queue: Arc<Queue>,
    /// The signal that the queue has grown. If it is full, the writer will wake anyway.
    wake: SyncSender<()>,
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
        let queue = Queue::new(queued_max);
        let (wake, woken) = sync_channel(1);

        let writer = Writer {
            path: path.to_owned(),
            queue: queue.clone(),
            woken,
            reported: 0,
            is_torn: false,
            is_behind: false,
            summarized_at: Instant::now(),
            warned_at: None,
        };
        (Self { queue, wake }, writer)
    }

    /// Queues a line without waiting.
    pub(super) fn write(&self, record: Record) {
        let is_queued = self.queue.push_line(record);
        if is_queued {
            self.wake.try_send(()).ok();
        }
    }

    /// Returns the number of lines that could not be written.
    pub(crate) fn lost(&self) -> u64 {
        self.queue.lost.load(Ordering::Relaxed)
    }

    /// Waits for at most `limit` until the queued lines are written.
    pub(crate) async fn flush(&self, limit: Duration) {
        let (sender, written) = oneshot::channel();
        self.queue.push_flush(sender);
        self.wake.try_send(()).ok();

        if tokio::time::timeout(limit, written).await.is_err() {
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
    queue: Arc<Queue>,
    woken: Receiver<()>,
    /// The number of lost lines that the file mentions.
    reported: u64,
    /// True if a failed write may have left an incomplete line.
    is_torn: bool,
    /// True if the last write succeeded, and left lines in the queue.
    is_behind: bool,
    summarized_at: Instant,
    warned_at: Option<Instant>,
}

/// The items of one write.
#[derive(Default)]
struct Batch {
    text: Vec<u8>,
    /// The number of records that are lost if the write fails.
    lines: u64,
    /// The changes in `text`, by their numbers in the queue.
    changes: Vec<(u64, Box<Line>)>,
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
        let mut is_open = true;
        if !self.is_behind {
            let woken = self.woken.recv_timeout(REPORT_INTERVAL);
            is_open = woken != Err(RecvTimeoutError::Disconnected);
        }

        let mut batch = self.collect_batch();
        self.maybe_summarize(&mut batch);

        let unreported = self.queue.lost.load(Ordering::Relaxed) - self.reported;
        if unreported > 0 {
            let report = serde_json::json!({ "lost": unreported });
            push_line(&mut batch.text, SystemTime::now(), report);
        }

        let written = self.append(&batch.text);
        self.is_behind = written.is_ok() && !self.queue.is_empty();
        match written {
            Ok(()) if unreported == 0 => {}
            Ok(()) => {
                self.reported += unreported;
                self.warn("the disk was too slow or failed");
            }
            Err(error) => {
                self.queue.lost.fetch_add(batch.lines, Ordering::Relaxed);
                for (number, change) in batch.changes {
                    self.queue.insert(number, Item::Line(change));
                }
                self.warn(&error.to_string());
            }
        }

        // Dropping the senders completes the flushes.
        drop(batch.flushes);
        is_open || self.is_behind
    }

    /// Encodes the first items of the queue, up to [`BATCH_MAX`].
    fn collect_batch(&self) -> Batch {
        let mut batch = Batch::default();

        // An incomplete line must not corrupt the next one.
        if self.is_torn {
            batch.text.push(b'\n');
        }

        for (number, item) in from_fn(|| self.queue.pop()).take(BATCH_MAX) {
            match item {
                Item::Line(line) => {
                    push_line(&mut batch.text, line.time, &line.record);
                    if line.record.is_change {
                        batch.changes.push((number, line));
                    } else {
                        batch.lines += 1;
                    }
                }
                Item::Flush(sender) => batch.flushes.push(sender),
            }
        }
        batch
    }

    /// Appends the numbers of the omitted lines, once in each interval and before a shutdown.
    fn maybe_summarize(&mut self, batch: &mut Batch) {
        if batch.flushes.is_empty() && self.summarized_at.elapsed() < SUMMARY_INTERVAL {
            return;
        }
        self.summarized_at = Instant::now();

        for (call, omitted) in self.queue.take_omitted() {
            let summary = serde_json::json!({ "call": call, "omitted": omitted });
            push_line(&mut batch.text, SystemTime::now(), summary);
            batch.lines += omitted;
        }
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
        let total = self.queue.lost.load(Ordering::Relaxed);
        tracing::error!(%path, total, cause, "the audit log lost lines; check its disk");
    }
}

/// Appends one line of JSON, which has the time and then `fields`.
fn push_line(text: &mut Vec<u8>, time: SystemTime, fields: impl Serialize) {
    #[derive(Serialize)]
    struct Timed<T> {
        time: String,
        #[serde(flatten)]
        fields: T,
    }

    let time = OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default();
    serde_json::to_writer(&mut *text, &Timed { time, fields }).expect("a line serializes to JSON");
    text.push(b'\n');
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures_util::FutureExt;
    use quorate_http::budget::Owner;
    use serde_json::Value;

    use super::super::queue::ANONYMOUS_LINES_MAX;
    use super::*;

    fn write(log: &AuditLog, owner: Owner, call: &'static str, count: u64) {
        (0..count).for_each(|_| log.write(Record { owner, call, ..Record::default() }));
    }

    fn lines_of(path: &Path, call: &str) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.lines().map(|line| line.parse::<Value>().unwrap());
        lines.filter(|line| line["call"] == call).collect()
    }

    #[test]
    fn floods_displace_no_line_of_a_smaller_user() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let (log, mut writer) = AuditLog::new(&path, 32);

        write(&log, Owner::User(1), "small", 5);
        write(&log, Owner::Anonymous, "anonymous", 50);
        write(&log, Owner::User(2), "large", 500);
        write(&log, Owner::User(1), "small", 5);
        write(&log, Owner::Anonymous, "anonymous", 50);
        writer.step();

        let counts = ["small", "large", "anonymous"].map(|call| lines_of(&path, call).len());
        assert_eq!(counts, [10, 20, 2]);
        assert_eq!(log.lost(), 610 - 32);
    }

    #[tokio::test]
    async fn the_lines_of_anonymous_callers_are_limited_and_summed_up() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let (log, mut writer) = AuditLog::new(&path, QUEUED_MAX);

        write(&log, Owner::Anonymous, "watch", ANONYMOUS_LINES_MAX + 5000);
        write(&log, Owner::Anonymous, "login", 1);
        assert!(log.flush(SUMMARY_INTERVAL).now_or_never().is_none());
        writer.step();

        let mut watches = lines_of(&path, "watch");
        assert_eq!(watches.pop().unwrap()["omitted"], 5000);
        assert_eq!(watches.len() as u64, ANONYMOUS_LINES_MAX);
        assert_eq!(lines_of(&path, "login").len(), 1);
        assert_eq!(log.lost(), 0);
    }

    #[test]
    fn a_change_survives_a_flood_of_its_owner_and_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("missing/audit");
        let (log, mut writer) = AuditLog::new(&path, 32);

        let owner = Owner::User(1);
        log.write(Record { owner, call: "change", is_change: true, ..Record::default() });
        write(&log, owner, "put", 100);
        writer.step();

        fs::create_dir(path.parent().unwrap()).unwrap();
        write(&log, owner, "put", 100);
        writer.step();
        assert_eq!(lines_of(&path, "change").len(), 1);
    }

    #[test]
    fn a_full_queue_and_a_failed_write_are_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("missing/audit");
        let (log, mut writer) = AuditLog::new(&path, 3);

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
        let lost = |line| serde_json::from_str::<Value>(line).unwrap()["lost"].as_u64();
        let losses: Vec<_> = text.lines().map(lost).collect();
        assert_eq!(losses, [None, Some(5), None]);
    }
}
