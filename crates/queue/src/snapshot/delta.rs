//! A delta that is encoded while it is read, so that a checkpoint never copies a whole backlog.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;

use super::Snapshot;
use super::format::{self, Position};
use super::stream::Output;

impl Snapshot {
    /// Returns a reader for the output of [`Self::write_delta`]. It encodes one part at a time.
    #[must_use]
    pub fn into_delta(self: Arc<Self>, after: u64) -> Box<dyn Read + Send> {
        let next = Some(Position::default());
        Box::new(Delta { snapshot: self, after, next, unread: VecDeque::new() })
    }
}

struct Delta {
    snapshot: Arc<Snapshot>,
    /// The revision after which the delta begins.
    after: u64,
    /// The position of the next part, or `None` after the last one.
    next: Option<Position>,
    /// The rest of the current part.
    unread: VecDeque<u8>,
}

impl Read for Delta {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty()
            && let Some(position) = self.next
        {
            let mut out = Output::to(&mut self.unread);
            self.next = format::write_part(&self.snapshot, self.after, position, &mut out)?;
            out.finish()?;
        }

        self.unread.read(buffer)
    }
}
