//! The levels of log lines for systemd's journal, which reads a prefix such as `<4>` and removes it
//! (sd-daemon(3)).

use std::env;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// The variable in which systemd passes the device and the inode of the journal's stream.
const STREAM: &str = "JOURNAL_STREAM";

/// Returns the prefix for an error on standard error. It is empty unless that is the journal.
pub fn error_prefix() -> &'static str {
    if is_journal(io::stderr()) { prefix(Level::ERROR) } else { "" }
}

/// Adds the level to each line of `output`, if it writes to a `stream` that is the journal.
pub(super) fn with_levels<M>(output: M, stream: impl AsFd) -> BoxMakeWriter
where
    M: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    if is_journal(stream) {
        BoxMakeWriter::new(Journal(output))
    } else {
        BoxMakeWriter::new(output)
    }
}

/// Returns whether `stream` is the journal. The variable alone proves nothing, because a process
/// with a redirected output inherits it.
fn is_journal(stream: impl AsFd) -> bool {
    let Ok(expected) = env::var(STREAM) else { return false };

    let file = stream.as_fd().try_clone_to_owned().map(File::from);
    let metadata = file.and_then(|file| file.metadata());
    metadata.is_ok_and(|metadata| expected == format!("{}:{}", metadata.dev(), metadata.ino()))
}

/// Returns the prefix with syslog's number for a level.
fn prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// An output that is the journal.
struct Journal<M>(M);

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for Journal<M> {
    type Writer = Prefixed<M::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        Prefixed { prefix: "", output: self.0.make_writer() }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Self::Writer {
        Prefixed { prefix: prefix(*metadata.level()), output: self.0.make_writer_for(metadata) }
    }
}

/// The writer of one event. Each write must be a whole line.
struct Prefixed<W> {
    prefix: &'static str,
    output: W,
}

impl<W: Write> Write for Prefixed<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // With two writes, the line of another thread could follow the prefix.
        self.output.write_all(&[self.prefix.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
