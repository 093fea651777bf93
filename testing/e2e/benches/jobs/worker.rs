//! Compares one worker that empties a backlog: the Rust client's `Worker`, and a pull consumer of
//! JetStream with batches of the same size.
//!
//! The jobs do nothing, and count once their acknowledgements are confirmed.

use std::time::Instant;

use quorate_client::{Client, Options, Worker};

use crate::contender::Contender;
use crate::nats::{Connection, Nats, Syncs};
use crate::support::jobs::TOPIC;
use crate::support::statistics::{median, spread};
use crate::support::{Outcome, noise, print_line};
use crate::topic::{self, Backlog};

const MESSAGE_BYTES: usize = 1000;

/// The number of jobs at a time.
const CONCURRENCY: usize = 64;

/// The number of jobs in the backlog, as a multiple of [`CONCURRENCY`].
const BATCHES: usize = 400;

const JOBS: usize = BATCHES * CONCURRENCY;

pub(crate) async fn run(rounds: u64) -> Outcome<()> {
    let contenders = Contender::all()?;
    let mut rates = vec![Vec::new(); contenders.len()];
    for _ in 0..rounds {
        for (contender, rates) in contenders.iter().zip(&mut rates) {
            let seconds = match contender {
                Contender::Quorate => quorate_seconds().await?,
                Contender::Nats(program, syncs) => {
                    nats_seconds(&Nats::start(program, *syncs).await?).await?
                }
            };
            rates.push(JOBS as f64 / seconds);
        }
    }

    print_line("| server | jobs/s | quorate's jobs / these | target |")?;
    print_line("|---|--:|--:|--:|")?;
    for (contender, own) in contenders.iter().zip(&rates) {
        let ratios = Vec::from_iter(rates[0].iter().zip(own).map(|(quorate, own)| quorate / own));
        let has_target = matches!(contender, Contender::Nats(_, Syncs::Always));
        let target = if has_target { "at least 2" } else { "" };

        let name = contender.name();
        print_line(&format!("| {name} | {:.0} | {} | {target} |", median(own), spread(&ratios)))?;
    }
    Ok(())
}

async fn quorate_seconds() -> Outcome<f64> {
    let backlog = Backlog { messages: JOBS, message_bytes: MESSAGE_BYTES, delay_ms: 0 };
    let cluster = topic::start(backlog).await?;
    let client = Client::connect(cluster.urls.clone(), Options::new())?;
    let worker = Worker::new(&client, TOPIC).concurrency(CONCURRENCY).until_empty();

    let begun = Instant::now();
    let tally = worker.run(|_| async { Ok(()) }).await?;
    let seconds = begun.elapsed().as_secs_f64();

    if usize::try_from(tally.succeeded)? != JOBS {
        return Err(format!("the worker has finished {tally:?} of {JOBS} jobs").into());
    }
    Ok(seconds)
}

async fn nats_seconds(nats: &Nats) -> Outcome<f64> {
    let mut connection = Connection::open(nats.ports[nats.leader().await?]).await?;
    for _ in 0..BATCHES {
        connection.send_batch((0..CONCURRENCY).map(|_| noise(MESSAGE_BYTES))).await?;
    }

    // Like quorate's worker, this one asks for the next batch together with its acknowledgements.
    let begun = Instant::now();
    let mut finished = Vec::new();
    for _ in 0..BATCHES {
        finished = connection.ack_and_take(&finished, CONCURRENCY).await?;
    }
    connection.ack_and_take(&finished, 0).await?;
    Ok(begun.elapsed().as_secs_f64())
}
