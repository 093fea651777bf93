//! The floor: a program that only sends, writes, syncs and answers the bytes of the commands, in
//! batches. It has no elections, checksums, state or snapshots, so no contestant should beat it.
//!
//! Member 1 leads. It sends each batch as its length and its bytes, and a follower answers with one
//! byte once it has synced them. An empty batch stands for reads, and needs no sync.

mod leader;
mod log;

use std::io::{self, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use bench_load::{Key, Result};

use self::leader::Queue;
use self::log::Log;

#[derive(Clone, Default)]
struct Member {
    queue: Arc<Queue>,
    /// The length of the last value, which every read returns.
    value_bytes: Arc<AtomicUsize>,
}

impl bench_load::Member for Member {
    async fn write(&self, key: Key, value: Vec<u8>) -> Result<()> {
        self.value_bytes.store(value.len(), Relaxed);
        Ok(self.queue.push(&[&key, &value]).await?)
    }

    async fn read(&self, _: Key) -> Result<usize> {
        self.queue.push(&[]).await?;
        Ok(self.value_bytes.load(Relaxed))
    }

    async fn applied(&self) -> Result<u64> {
        Err("the floor has no state".into())
    }

    async fn digest(&self) -> Result<u64> {
        self.applied().await
    }

    async fn leader(&self) -> u64 {
        1
    }

    async fn take_snapshot(&self) -> Result<()> {
        self.applied().await.map(drop)
    }

    fn snapshots(&self) -> u64 {
        0
    }
}

/// Stores the leader's batches, with one sync for all that have arrived.
fn follow(listener: &TcpListener, mut log: Log) -> io::Result<()> {
    let (mut socket, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    let mut input = BufReader::with_capacity(1 << 20, socket.try_clone()?);

    let mut bytes = Vec::new();
    let mut answers = Vec::new();
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        input.by_ref().take(u32::from_le_bytes(length).into()).read_to_end(&mut bytes)?;
        answers.push(0);

        if input.buffer().is_empty() {
            log.store(&bytes)?;
            socket.write_all(&answers)?;
            bytes.clear();
            answers.clear();
        }
    }
}

fn main() -> Result<()> {
    let arguments = bench_load::arguments()?;
    let log = Log::create(&arguments.directory)?;
    let member = Member::default();

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build()?;
    if arguments.id == 1 {
        runtime.spawn(leader::lead(member.queue.clone(), arguments.addresses, log));
    } else {
        let listener = TcpListener::bind(&arguments.addresses[arguments.id as usize - 1])?;
        thread::spawn(move || follow(&listener, log));
    }
    bench_load::serve(&runtime, &member)
}
