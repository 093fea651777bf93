//! The leader of the floor: a task that sends a batch, syncs it, and waits for a majority.
//!
//! It blocks the only thread of the runtime, so no request ever passes between two threads.

use std::io::{self, Read, Write};
use std::mem;
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;

use crate::log::Log;

/// The size of the length that precedes a batch.
const HEADER_BYTES: usize = 4;

/// The calls that wait for the next batch.
#[derive(Default)]
pub(crate) struct Queue {
    batch: Mutex<Batch>,
    is_filled: Notify,
}

#[derive(Default)]
struct Batch {
    /// The space for the header, and the commands.
    bytes: Vec<u8>,
    callers: Vec<oneshot::Sender<()>>,
}

impl Queue {
    pub(crate) fn push(&self, parts: &[&[u8]]) -> oneshot::Receiver<()> {
        let mut batch = self.batch.lock().unwrap();
        if batch.callers.is_empty() {
            batch.bytes.resize(HEADER_BYTES, 0);
            self.is_filled.notify_one();
        }

        let (caller, answer) = oneshot::channel();
        parts.iter().for_each(|part| batch.bytes.extend_from_slice(part));
        batch.callers.push(caller);
        answer
    }

    /// Waits for a call and for all other callers that can run. Exchanges their batch for `into`.
    async fn take(&self, into: &mut Batch) {
        self.is_filled.notified().await;

        let mut count = 0;
        while count < self.len() {
            count = self.len();
            yield_now().await;
        }
        mem::swap(&mut *self.batch.lock().unwrap(), into);
    }

    fn len(&self) -> usize {
        self.batch.lock().unwrap().callers.len()
    }
}

struct Follower {
    socket: TcpStream,
    unanswered: usize,
}

impl Follower {
    fn connect(address: &str) -> io::Result<Self> {
        loop {
            let Ok(socket) = TcpStream::connect(address) else {
                sleep(Duration::from_millis(10));
                continue;
            };
            socket.set_nodelay(true)?;
            return Ok(Self { socket, unanswered: 0 });
        }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unanswered += 1;
        self.socket.write_all(bytes)
    }

    /// Reads answers until at most this many batches lack one.
    fn wait(&mut self, unanswered_max: usize) -> io::Result<()> {
        while unanswered_max < self.unanswered {
            match self.socket.read(&mut [0; 64])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.unanswered -= count,
            }
        }
        Ok(())
    }
}

/// Runs the batches. The majority is always the leader and the first half of the followers.
pub(crate) async fn lead(
    queue: Arc<Queue>,
    addresses: Vec<String>,
    mut log: Log,
) -> io::Result<()> {
    let connect = |address: &String| Follower::connect(address);
    let mut followers: Vec<_> = addresses[1..].iter().map(connect).collect::<io::Result<_>>()?;
    let (majority, others) = followers.split_at_mut(addresses.len() / 2);
    let mut batch = Batch::default();

    loop {
        queue.take(&mut batch).await;
        let length = batch.bytes.len() - HEADER_BYTES;
        batch.bytes[..HEADER_BYTES].copy_from_slice(&(length as u32).to_le_bytes());

        majority.iter_mut().try_for_each(|follower| follower.send(&batch.bytes))?;
        for follower in others.iter_mut().filter(|_| 0 < length) {
            follower.send(&batch.bytes)?;
            follower.wait(16)?;
        }

        log.store(&batch.bytes[HEADER_BYTES..])?;
        majority.iter_mut().try_for_each(|follower| follower.wait(0))?;
        batch.callers.drain(..).for_each(|caller| _ = caller.send(()));
    }
}
