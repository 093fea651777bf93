//! A plain `take`, which holds its messages while it prints them.
//!
//! **Invariant:** a message is acknowledged only after its output has been flushed. The others
//! return to their positions, so a full disk or a closed pipe loses none of them.

use std::convert::Infallible;
use std::pin::pin;
use std::thread;
use std::time::Duration;

use quorate_client::message::Message;
use quorate_client::{Client, Worker};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cli::failure::Failure;
use crate::cli::output::write;
use crate::cli::signals::{Signals, interrupted_by};
use crate::output::note;

/// The visibility timeout of the messages. If the command is killed, they return after this time.
const HOLD: Duration = Worker::ACK_WITHIN_DEFAULT;

/// The interval of the extensions. One of them may fail.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(HOLD.as_secs() / 3);

/// The time for which an interrupted take waits for a response that may already be on its way.
const RESPONSE_WAIT: Duration = Duration::from_millis(250);

/// A part of the output that its reader can use without the rest.
pub(super) struct Piece {
    pub(super) bytes: Vec<u8>,
    /// The number of messages in this piece.
    pub(super) messages: usize,
}

/// One plain take from a topic. From its creation on, a signal releases what it has not printed.
pub(super) struct PlainTake<'a> {
    client: &'a Client,
    topic: &'a str,
    signals: Signals,
}

impl<'a> PlainTake<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a str) -> Result<Self, Failure> {
        Ok(Self { client, topic, signals: Signals::catch()? })
    }

    /// Takes up to `max` messages, and holds them. `wait` is as in [`Client::take_with_ack`].
    pub(super) async fn receive(
        &mut self,
        max: u32,
        wait: Option<Duration>,
    ) -> Result<Vec<Message>, Failure> {
        let mut take = pin!(self.client.take_with_ack(self.topic, max, HOLD, wait));
        let signal = tokio::select! {
            biased;
            signal = self.signals.next() => signal,
            taken = &mut take => return Ok(taken?),
        };

        // An expired delivery would count as a failure, and could make its message dead.
        if let Ok(Ok(messages)) = timeout(RESPONSE_WAIT, take).await {
            self.release(&Vec::from_iter(messages.iter().map(|message| message.delivery))).await;
        }
        Err(interrupted_by(signal))
    }

    /// Prints the pieces, acknowledges the messages that were printed, and releases the rest. The
    /// deliveries are in the order of the output.
    pub(super) async fn print(
        mut self,
        deliveries: &[u64],
        pieces: Vec<Piece>,
    ) -> Result<(), Failure> {
        let mut printed = 0;
        let result = tokio::select! {
            // Output that is complete counts, even if a signal has arrived too.
            biased;
            result = print(pieces, &mut printed) => result,
            signal = self.signals.next() => Err(interrupted_by(signal)),
            never = keep_extending(self.client, self.topic, deliveries) => match never {},
        };

        let (printed, rest) = deliveries.split_at(printed);
        tokio::join!(self.acknowledge(printed), self.release(rest));
        result
    }

    async fn acknowledge(&self, deliveries: &[u64]) {
        if deliveries.is_empty() {
            return;
        }

        // The messages may be gone despite this error. If the command failed, a script would
        // discard their only copy.
        if let Err(error) = self.client.ack(self.topic, deliveries.to_vec()).await {
            note(&format!(
                "Warning: the printed messages may be delivered again, because their \
                 acknowledgement has failed: {error}"
            ));
        }
    }

    async fn release(&self, deliveries: &[u64]) {
        if deliveries.is_empty() {
            return;
        }

        if let Err(error) = self.client.release(self.topic, deliveries.to_vec()).await {
            note(&format!(
                "Warning: the messages that were not printed return to the topic only after \
                 {HOLD:?}, because their release has failed: {error}"
            ));
        }
    }
}

/// Extends the deliveries for as long as a slow reader, such as a pager, blocks the output.
async fn keep_extending(client: &Client, topic: &str, deliveries: &[u64]) -> Infallible {
    loop {
        sleep(EXTENSION_INTERVAL).await;

        // Without an extension, a message is at worst delivered twice.
        drop(client.extend(topic, deliveries.to_vec(), HOLD).await);
    }
}

/// Prints pieces until the output fails or is closed, and counts their messages in `printed`.
async fn print(pieces: Vec<Piece>, printed: &mut usize) -> Result<(), Failure> {
    // A write can block forever. The runtime would wait for a thread of its own at the exit.
    let (sender, mut results) = mpsc::channel(pieces.len().max(1));
    let write_all = move || {
        for piece in pieces {
            let written = write(piece.bytes);
            let is_flushed = matches!(written, Ok(true));
            let count = written.map(|is_open| if is_open { piece.messages } else { 0 });

            let is_awaited = sender.blocking_send(count).is_ok();
            if !is_flushed || !is_awaited {
                return;
            }
        }
    };
    thread::Builder::new()
        .spawn(write_all)
        .map_err(|error| Failure::new(format!("cannot start a thread for the output: {error}")))?;

    while let Some(count) = results.recv().await {
        *printed += count?;
    }
    Ok(())
}
