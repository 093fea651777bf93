//! The thread that encodes the head of a checkpoint, so that a stop need not wait for it.
//!
//! A large state may be encoded for a minute before its first byte is written, and nothing can
//! interrupt a program's own code.
//!
//! **Invariant.** That thread never touches a file. A member that starts in the same directory is
//! therefore safe from an abandoned encoder, which ends at its next write.

use std::io::{self, BufWriter, Write};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, channel, sync_channel};
use std::thread;
use std::time::Duration;

use quorate_replica::WriteSnapshot;

use super::STACK_BYTES;

/// The maximum size of a part that passes between the two threads.
const PART_BYTES: usize = 256 * 1024;

/// The interval of the checks for a stop, and the time for which a stop waits for the encoder.
const GRACE: Duration = Duration::from_millis(100);

/// Runs `write` on a thread of its own, and copies its output to `out`. Fails soon after
/// `is_stopping` is set.
pub(super) fn write_until_stopped(
    write: WriteSnapshot,
    out: &mut dyn Write,
    is_stopping: &AtomicBool,
) -> io::Result<()> {
    let (sender, parts) = sync_channel(1);
    let (running, ended) = channel::<()>();

    let thread = thread::Builder::new().name("quorate-encode".into()).stack_size(STACK_BYTES);
    let encoder = thread.spawn(move || {
        let _running = running;
        let mut pipe = BufWriter::with_capacity(PART_BYTES, Pipe { sender });
        write(&mut pipe).and_then(|()| pipe.flush())
    })?;

    if let Err(error) = copy(parts, out, is_stopping) {
        // The encoder may hold a resource, such as a database, that the next start needs.
        ended.recv_timeout(GRACE).ok();
        return Err(error);
    }
    encoder.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Copies the parts until the encoder has finished. Dropping `parts` fails its next write.
fn copy(parts: Receiver<Vec<u8>>, out: &mut dyn Write, is_stopping: &AtomicBool) -> io::Result<()> {
    loop {
        check_running(is_stopping)?;
        match parts.recv_timeout(GRACE) {
            Ok(part) => out.write_all(&part)?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// Fails if the member is shutting down.
pub(super) fn check_running(is_stopping: &AtomicBool) -> io::Result<()> {
    if is_stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the member is shutting down"));
    }
    Ok(())
}

/// The encoder's writer. It fails once the checkpoint is abandoned.
struct Pipe {
    sender: SyncSender<Vec<u8>>,
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES)];
        self.sender.send(part.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
