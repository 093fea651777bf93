//! The trace of a run: a hash that identifies it, and optional lines of text.
//!
//! The hash is always computed. Lines are formatted only on request, so they cost nothing in a
//! batch. Each line describes one event: its time in seconds, number, member or client, content and
//! result.

use std::fmt::{Arguments, Write};
use std::io;

use crate::queue::Time;
use crate::schedule::random::mix;

/// The trace of a run.
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    /// The hashes at intervals of `every` events.
    recorded: Vec<u64>,
    every: u64,
    lines: Option<Box<dyn io::Write>>,
    line: String,
    error: Option<io::Error>,
}

impl Trace {
    /// Creates a trace that writes to `lines`, if present. Unless `every` is 0, it records the hash
    /// at intervals of `every` events.
    pub(crate) fn new(lines: Option<Box<dyn io::Write>>, every: u64) -> Self {
        Self {
            hash: 0x9ae1_6a3b_2f90_404f,
            events: 0,
            recorded: Vec::new(),
            every,
            lines,
            line: String::new(),
            error: None,
        }
    }

    /// Begins an event.
    pub(crate) fn begin(&mut self, now: Time, who: &str, what: Arguments<'_>) {
        self.events += 1;
        self.add(now);
        if self.lines.is_some() {
            let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
            self.line.clear();
            let line = format_args!("{seconds:>5}.{micros:06} {:>8} {who:<4} {what}", self.events);
            self.line.write_fmt(line).expect("writing to a string succeeds");
        }
    }

    /// Appends text to the line of the current event.
    pub(crate) fn append(&mut self, what: Arguments<'_>) {
        if self.lines.is_some() {
            self.line.write_fmt(what).expect("writing to a string succeeds");
        }
    }

    /// Adds a number to the hash.
    pub(crate) fn add(&mut self, number: u64) {
        self.hash = (self.hash.rotate_left(29) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Ends the current event and writes its line.
    pub(crate) fn end(&mut self) {
        if self.every > 0 && self.events.is_multiple_of(self.every) {
            self.recorded.push(mix(self.hash));
        }
        if let Some(lines) = &mut self.lines {
            self.line.push('\n');
            if let Err(error) = lines.write_all(self.line.as_bytes()) {
                self.error = Some(error);
                self.lines = None;
            }
        }
    }

    /// Returns whether lines are written.
    pub(crate) fn is_enabled(&self) -> bool {
        self.lines.is_some()
    }

    /// Returns the number of events so far.
    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// Returns the hash of all events so far.
    pub(crate) fn hash(&self) -> u64 {
        mix(self.hash)
    }

    /// Removes and returns the recorded hashes.
    pub(crate) fn recorded(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.recorded)
    }

    /// Flushes the output. Returns an error if any lines were lost.
    pub(crate) fn finish(&mut self) -> Option<io::Error> {
        if let Some(lines) = &mut self.lines
            && let Err(error) = lines.flush()
        {
            self.error = Some(error);
        }
        self.error.take()
    }
}

impl std::fmt::Debug for Trace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trace")
            .field("events", &self.events)
            .field("hash", &self.hash())
            .finish_non_exhaustive()
    }
}
