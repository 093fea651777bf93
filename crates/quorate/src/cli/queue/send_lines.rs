//! `send --lines`: sends each line of standard input as a message.
//!
//! **Invariant:** one batch is pending at a time. The messages therefore keep their order, and a
//! failure can name the line from which to continue.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;
use std::{io, thread};

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{Batch, Client, Error, ErrorKind};
use quorate_server::MESSAGE_BYTES_MAX;
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::MESSAGES_MAX;
use crate::cli::failure::Failure;
use crate::cli::input::{self, Lines};
use crate::cli::output::{Outcome, quantity};
use crate::cli::session::Session;
use crate::cli::signals::{Signals, exit_code};
use crate::cli::size_limit::exceeds_limit;

/// The size of a batch, which is below the default limit on a request.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The number of chunks that the reader may be ahead. Each has lines of one read.
const CHUNKS_MAX: usize = 16;
const CHUNK_LINES_MAX: usize = 2000;

/// The time for which a last line without a line feed waits. Ctrl-C also ends the producer, often
/// in the middle of a line, and the end of its pipe may reach us before the signal does.
const SIGNAL_WAIT: Duration = Duration::from_millis(200);

/// A line that is not blank.
struct Line {
    number: u64,
    message: Bytes,
}

/// The reader's next lines, or the end of the input.
enum Chunk {
    Lines(Vec<Line>),
    End(End),
}

/// The way in which the input has ended.
enum End {
    Complete,
    /// The last line has no line feed.
    Unterminated(Line),
    Unreadable {
        number: u64,
        cause: io::Error,
    },
}

/// Sends the lines of standard input from `first_line` on, and prints their number.
pub(super) async fn run(
    session: &Session,
    topic: &str,
    delay: Duration,
    first_line: u64,
) -> Result<(), Failure> {
    input::ask_for("the messages, one on each line");
    let signals = Signals::catch()?;

    // A read can block forever. The runtime would wait for a thread of its own at the exit.
    let (chunk_sender, chunks) = mpsc::channel(CHUNKS_MAX);
    thread::Builder::new()
        .spawn(move || {
            let end = read(first_line, &chunk_sender);
            drop(chunk_sender.blocking_send(Chunk::End(end)));
        })
        .map_err(|error| Failure::new(format!("cannot start a thread for the input: {error}")))?;

    let style = ProgressStyle::with_template("sent {human_pos} messages").expect("it is valid");
    let mut sender = Sender {
        client: &session.client,
        topic,
        delay,
        pending: VecDeque::new(),
        messages_max: MESSAGES_MAX as usize,
        sent: 0,
        next_line: first_line,
        bar: ProgressBar::no_length().with_style(style),
    };
    let result = sender.run(chunks, signals).await;
    sender.bar.finish_and_clear();
    result?;

    let line = format!("Sent {}", quantity::messages(sender.sent));
    session.print(&Outcome::new(None, [line]).field("sent", sender.sent))
}

/// Passes the lines of standard input on, until it ends or fails, or their receiver is gone.
fn read(first_line: u64, chunks: &mpsc::Sender<Chunk>) -> End {
    let mut lines = Lines::new(io::stdin(), MESSAGE_BYTES_MAX);
    for number in 1..first_line {
        match lines.skip_line() {
            Ok(true) => {}
            Ok(false) => return End::Complete,
            Err(cause) => return End::Unreadable { number, cause },
        }
    }

    let mut chunk = Vec::new();
    let mut end = None;
    loop {
        match lines.next_line() {
            Ok(Some(text)) if text.trim_ascii().is_empty() => {}
            Ok(Some(text)) => {
                let line = Line { number: lines.number(), message: text.into() };
                if lines.is_terminated() {
                    chunk.push(line);
                } else {
                    end = Some(End::Unterminated(line));
                }
            }
            Ok(None) => end = Some(End::Complete),
            Err(cause) => end = Some(End::Unreadable { number: lines.number(), cause }),
        }

        // The next read may wait for a slow producer, which must not delay these lines.
        let is_due = end.is_some() || chunk.len() == CHUNK_LINES_MAX || !lines.has_buffered_line();
        if is_due && chunks.blocking_send(Chunk::Lines(std::mem::take(&mut chunk))).is_err() {
            return End::Complete;
        }
        if let Some(end) = end {
            return end;
        }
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
        let mut end = None;
        while end.is_none() || !self.pending.is_empty() {
            // A batch has room for more if it holds all pending lines.
            let length = self.batch_length();
            let has_room = length == self.pending.len() && length < self.messages_max;

            tokio::select! {
                // A signal never interrupts a batch, whose outcome would then be unknown.
                biased;
                signal = signals.next() => return Err(self.interrupted(signal)),
                chunk = chunks.recv(), if end.is_none() && has_room => {
                    match chunk.expect("the reader sends the end of its input") {
                        Chunk::Lines(lines) => self.pending.extend(lines),
                        Chunk::End(reason) => end = Some(reason),
                    }
                }
                () = std::future::ready(()), if length > 0 => self.send(length).await?,
            }
        }

        match end {
            Some(End::Complete) | None => Ok(()),
            Some(End::Unterminated(line)) => {
                if let Ok(signal) = timeout(SIGNAL_WAIT, signals.next()).await {
                    return Err(self.interrupted(signal));
                }
                self.pending.push_back(line);
                self.send(1).await
            }
            Some(End::Unreadable { number, cause }) => Err(self.bad_line(number, cause)),
        }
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

        match self.client.append(self.topic, Batch::new(messages).delay(self.delay)).await {
            Ok(_) => {}
            Err(error) if error.is_outcome_unknown() => return Err(self.unsure(error, last_line)),
            Err(error) if length > 1 && (exceeds_limit(&error) || lacks_space(&error)) => {
                self.messages_max = length / 2;
                return Ok(());
            }
            Err(error) if exceeds_limit(&error) => return Err(self.bad_line(last_line, error)),
            Err(error) => return Err(self.stopped(Failure::from(error))),
        }

        // A few long lines may have caused a reduction, so the batches regrow slowly.
        self.messages_max = (MESSAGES_MAX as usize).min(self.messages_max + 1);

        self.pending.drain(..length);
        self.sent += length as u64;
        self.next_line = last_line + 1;
        self.bar.set_position(self.sent);
        Ok(())
    }

    fn interrupted(&self, signal: Signal) -> Failure {
        self.stopped("interrupted").with_code(exit_code(signal.as_raw()))
    }

    /// Returns the failure for a batch that ends at `last_line`, and whose outcome is unknown.
    fn unsure(&self, error: Error, last_line: u64) -> Failure {
        Failure::new(format!(
            "{}. Sent {}, and perhaps also all lines from {first} to {last_line}. To risk \
             duplicates instead of a gap, repeat the command with --from-line {first}",
            Failure::from(error),
            quantity::messages(self.sent),
            first = self.next_line,
        ))
    }

    /// Returns the failure for a line that can never be sent.
    fn bad_line(&self, number: u64, cause: impl Display) -> Failure {
        let stopped = self.stopped(format!("line {number}: {cause}"));
        stopped.with_advice(&format!("to leave that line out, use --from-line {}", number + 1))
    }

    /// Returns a failure after which no further line has been sent.
    fn stopped(&self, cause: impl Display) -> Failure {
        if self.sent == 0 {
            return Failure::new(format!("{cause}. No message was sent"));
        }

        Failure::new(format!(
            "{cause}. Sent {}; to send the rest, repeat the command with --from-line {}",
            quantity::messages(self.sent),
            self.next_line
        ))
    }
}

/// Returns whether the topic may still have space for fewer messages.
fn lacks_space(error: &Error) -> bool {
    matches!(error.kind(), Some(ErrorKind::TopicFull | ErrorKind::TopicsFull))
}
