//! The loads. They run on threads, because tokio's timers would add up to a millisecond to a call.

use std::thread;
use std::time::{Duration, Instant};

use prost::Message;
use quorate_proto::etcdserverpb::PutRequest;
use tokio::task::{JoinSet, spawn_blocking};

use crate::connection::{Connection, Sender};
use crate::support::{Outcome, key_bytes, noise, random, range};

/// The number of concurrent calls in a closed loop.
const CLIENTS: usize = 64;

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Put { value_bytes: usize },
    Get,
}

impl Operation {
    /// Sends a call for each key, as fast as the member answers. Returns the calls per second.
    pub(crate) async fn saturate(
        self,
        url: &str,
        mut keys: impl Iterator<Item = u64> + Send + 'static,
    ) -> Outcome<f64> {
        let mut connection = self.connect(url)?;

        let run = move || {
            let begun = Instant::now();
            let mut pending = 0;
            let mut completed = 0_u32;
            loop {
                for key in keys.by_ref().take(CLIENTS - pending) {
                    connection.sender.queue(&self.encode(key), begun)?;
                    pending += 1;
                }
                if pending == 0 {
                    return Ok(f64::from(completed) / begun.elapsed().as_secs_f64());
                }

                connection.receive()?;
                pending -= 1;
                completed += 1;
            }
        };
        spawn_blocking(run).await?
    }

    fn connect(self, url: &str) -> Outcome<Connection> {
        match self {
            Self::Put { .. } => Connection::open(url, "/etcdserverpb.KV/Put"),
            Self::Get => Connection::open(url, "/etcdserverpb.KV/Range"),
        }
    }

    fn encode(self, key: u64) -> Vec<u8> {
        let key = key_bytes(key);
        match self {
            Self::Put { value_bytes } => {
                let value = noise(value_bytes);
                PutRequest { key: key.into(), value, ..Default::default() }.encode_to_vec()
            }
            Self::Get => range(key).encode_to_vec(),
        }
    }
}

/// An open loop on random keys: each call starts on schedule, even if earlier ones are pending.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) keys: u64,
    pub(crate) per_second: u32,
}

impl Load {
    /// Calls the members in turn. Returns the sorted times from the schedule to the replies.
    pub(crate) async fn run(self, urls: &[String], time: Duration) -> Outcome<Vec<Duration>> {
        let calls_per_member = u64::from(self.per_second) * time.as_secs() / urls.len() as u64;

        let mut senders = Vec::new();
        let mut receivers = JoinSet::<Outcome<Vec<Duration>>>::new();
        for url in urls {
            let mut connection = self.operation.connect(url)?;
            senders.push(connection.sender.clone());
            let receive = move || (0..calls_per_member).map(|_| connection.receive()).collect();
            receivers.spawn_blocking(receive);
        }
        spawn_blocking(move || self.send(&senders, calls_per_member)).await??;

        let mut latencies = Vec::new();
        for received in receivers.join_all().await {
            latencies.extend(received?);
        }
        latencies.sort_unstable();
        Ok(latencies)
    }

    fn send(self, senders: &[Sender], calls_per_member: u64) -> Outcome<()> {
        let mut due = Instant::now();
        for _ in 0..calls_per_member {
            for sender in senders {
                let request = self.operation.encode(random() % self.keys);
                due += Duration::from_secs(1) / self.per_second;
                thread::sleep(due.saturating_duration_since(Instant::now()));

                sender.queue(&request, due)?;
                sender.flush()?;
            }
        }
        Ok(())
    }
}
