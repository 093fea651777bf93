//! `send --lines`: sends each line of standard input as a message.
//!
//! **Invariant:** one batch is pending at a time. The messages therefore keep their order, and a
//! failure can name the line from which to continue.

use std::collections::VecDeque;
use std::time::Duration;
use std::{io, thread};

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{Client, Error};
use quorate_server::MESSAGE_BYTES_MAX;
use tokio::sync::mpsc;

use super::MESSAGES_MAX;
use crate::cli::failure::Failure;
use crate::cli::input::{self, Lines};
use crate::cli::output::{Outcome, quantity};
use crate::cli::session::Session;
use crate::cli::signals::{Signals, exit_code};
use crate::cli::size_limit::exceeds_limit;

/// The size of a batch, which is below the default limit on a request.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The number of chunks that the reader may be ahead. Each has the lines of one read.
const CHUNKS_MAX: usize = 16;

/// A line that is not blank.
struct Line {
    number: u64,
    message: Bytes,
}

/// The reader's next lines, or its failure.
type Chunk = Result<Vec<Line>, Unreadable>;

/// A line that cannot be read.
struct Unreadable {
    number: u64,
    cause: io::Error,
}

/// Sends the lines of standard input, and prints their number.
pub(super) async fn run(session: &Session, topic: &str, delay: Duration) -> Result<(), Failure> {
    input::ask_for("the messages, one on each line");
    let signals = Signals::catch()?;

    // A read can block forever. The runtime would wait for a thread of its own at the exit.
    let (chunk_sender, chunks) = mpsc::channel(CHUNKS_MAX);
    thread::Builder::new()
        .spawn(move || read(&chunk_sender))
        .map_err(|error| Failure::new(format!("cannot start a thread for the input: {error}")))?;

    let style = ProgressStyle::with_template("sent {human_pos} messages").expect("it is valid");
    let mut sender = Sender {
        client: &session.client,
        topic,
        delay,
        pending: VecDeque::new(),
        messages_max: MESSAGES_MAX as usize,
        sent: 0,
        next_line: 1,
        bar: ProgressBar::no_length().with_style(style),
    };
    let result = sender.run(chunks, signals).await;
    sender.bar.finish_and_clear();
    result?;

    let line = format!("Sent {}", quantity::messages(sender.sent));
    session.print(&Outcome::new(None, [line]).field("sent", sender.sent))
}

/// Passes the lines of standard input on, until it ends or fails, or their receiver is gone.
fn read(chunks: &mpsc::Sender<Chunk>) {
    let mut lines = Lines::new(io::stdin(), MESSAGE_BYTES_MAX);
    let mut chunk = Vec::new();

    let failure = loop {
        match lines.next_line() {
            Ok(Some(line)) if line.trim_ascii().is_empty() => {}
            Ok(Some(line)) => chunk.push(Line { number: lines.number(), message: line.into() }),
            Ok(None) => break None,
            Err(cause) => break Some(Unreadable { number: lines.number(), cause }),
        }

        // The next read may wait for a slow producer, which must not delay these lines.
        if !lines.has_buffered_line()
            && chunks.blocking_send(Ok(std::mem::take(&mut chunk))).is_err()
        {
            return;
        }
    };

    for last in [Ok(chunk)].into_iter().chain(failure.map(Err)) {
        drop(chunks.blocking_send(last));
    }
}

/// The progress of one command.
struct Sender<'a> {
    client: &'a Client,
    topic: &'a str,
    delay: Duration,
    /// The lines that have arrived, and are not sent.
    pending: VecDeque<Line>,
    /// The number of messages in the next batch, at most.
    messages_max: usize,
    sent: u64,
    /// The number of the line after the last one that was sent.
    next_line: u64,
    bar: ProgressBar,
}

impl Sender<'_> {
    async fn run(
        &mut self,
        mut chunks: mpsc::Receiver<Chunk>,
        mut signals: Signals,
    ) -> Result<(), Failure> {
        let mut is_reading = true;
        let mut unreadable = None;

        while is_reading || !self.pending.is_empty() {
            // A batch has room for more if it holds all pending lines.
            let length = self.batch_length();
            let has_room = length == self.pending.len() && length < self.messages_max;

            tokio::select! {
                // A signal never interrupts a batch, whose outcome would then be unknown.
                biased;
                signal = signals.next() => {
                    return Err(self.stopped("interrupted").with_code(exit_code(signal.as_raw())));
                }
                chunk = chunks.recv(), if is_reading && has_room => match chunk {
                    Some(Ok(lines)) => self.pending.extend(lines),
                    Some(Err(failure)) => unreadable = Some(failure),
                    None => is_reading = false,
                },
                () = std::future::ready(()), if length > 0 => self.send(length).await?,
            }
        }

        let Some(Unreadable { number, cause }) = unreadable else { return Ok(()) };
        Err(self.stopped(format!("cannot read line {number}: {cause}")))
    }

    /// Returns the number of pending lines that fit into one request. The first always counts.
    fn batch_length(&self) -> usize {
        let mut length = 0;
        let mut bytes = 0;
        for line in self.pending.iter().take(self.messages_max) {
            bytes += line.message.len();
            if length > 0 && bytes > BATCH_BYTES_MAX {
                break;
            }
            length += 1;
        }

        length
    }

    /// Sends the first `length` lines. If the cluster finds them too large, the batches shrink.
    async fn send(&mut self, length: usize) -> Result<(), Failure> {
        let messages = self.pending.iter().take(length).map(|line| line.message.clone());
        let last_line = self.pending[length - 1].number;

        match self.client.append_delayed(self.topic, Vec::from_iter(messages), self.delay).await {
            Ok(_) => {}
            Err(error) if length > 1 && exceeds_limit(&error) && !error.is_outcome_unknown() => {
                self.messages_max = length / 2;
                return Ok(());
            }
            Err(error) => return Err(self.failed(error, last_line)),
        }

        // A few long lines may have caused a reduction, so the batches regrow slowly.
        self.messages_max = (MESSAGES_MAX as usize).min(self.messages_max + 1);

        self.pending.drain(..length);
        self.sent += length as u64;
        self.next_line = last_line + 1;
        self.bar.set_position(self.sent);
        Ok(())
    }

    /// Returns the failure for the batch that ends at `last_line`.
    fn failed(&self, error: Error, last_line: u64) -> Failure {
        if !error.is_outcome_unknown() {
            return self.stopped(Failure::from(error));
        }

        Failure::new(format!(
            "{}. Sent {} before line {first}. Either all lines from {first} to {last_line} were \
             sent too, or none of them",
            Failure::from(error),
            quantity::messages(self.sent),
            first = self.next_line,
        ))
    }

    /// Returns a failure after which no further line has been sent.
    fn stopped(&self, cause: impl std::fmt::Display) -> Failure {
        if self.sent == 0 {
            return Failure::new(format!("{cause}. No message was sent"));
        }

        Failure::new(format!(
            "{cause}. Sent {}; to send the rest, pass the input through 'tail -n +{}'",
            quantity::messages(self.sent),
            self.next_line
        ))
    }
}
