//! The Rust worker of `python/tests/test_misbehaving_jobs.py`, which describes its protocol.

use std::env;
use std::future::pending;
use std::io::{Read, stderr};
use std::time::Duration;

use clap::Parser;
use quorate_client::{Client, Job, JobError, Options, PermanentFailure, QueueTxn, Txn, Worker};
use rustix::process::{Signal, getpid, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

#[derive(Parser)]
struct Arguments {
    topic: String,
    port: u16,
    concurrency: usize,
    ack_within_seconds: u64,
    job_timeout_seconds: u64,
    request_timeout_seconds: u64,
}

// With a single thread, a job that blocks stops the whole runtime.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), JobError> {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().with_writer(stderr).with_ansi(false).init();

    let endpoints = env::var("QUORATE_ENDPOINTS")?;
    let request_timeout = Duration::from_secs(arguments.request_timeout_seconds);
    let options = Options::new().request_timeout(request_timeout);
    let client = Client::connect(endpoints.split(','), options)?;

    let (stop, interrupt) = two_signals()?;
    let mut is_interrupted = false;
    let interrupt = async {
        interrupt.await.ok();
        is_interrupted = true;
    };

    Worker::new(&client, arguments.topic)
        .concurrency(arguments.concurrency)
        .ack_within(Duration::from_secs(arguments.ack_within_seconds))
        .job_timeout(Duration::from_secs(arguments.job_timeout_seconds))
        .backoff(Duration::from_millis(1), Duration::from_millis(1))
        .run_interruptible(|job| obey(job, arguments.port), stop, interrupt)
        .await?;
    if is_interrupted { Err("interrupted".into()) } else { Ok(()) }
}

async fn obey(job: Job, port: u16) -> Result<(), JobError> {
    let mut test = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await?);
    let greeting = format!("{} {}\n", job.message().id, job.message().delivery_count);
    test.write_all(greeting.as_bytes()).await?;

    let mut action = String::new();
    test.read_line(&mut action).await?;
    match action.trim() {
        "succeed" => {}
        "fail" => return Err("no such customer".into()),
        "give-up" => return Err(PermanentFailure::new("no such customer").into()),
        "exit" => panic!("the job exits"),
        "hang" => pending::<()>().await,
        "block" => {
            let mut test = test.into_inner().into_std()?;
            test.set_nonblocking(false)?;
            test.read_to_end(&mut Vec::new())?;
        }
        "kill" => kill_process(getpid(), Signal::KILL)?,
        "transact" => {
            drop(job.transact(QueueTxn::new(Txn::new()).append("missing", ["lost"])).await)
        }
        unknown => return Err(format!("unknown action {unknown:?}").into()),
    }
    Ok(())
}

/// Returns a future that completes at the first signal, and a channel that closes at the second.
#[expect(clippy::print_stderr, reason = "the test waits for this line")]
fn two_signals() -> Result<(impl Future<Output = ()>, oneshot::Receiver<()>), JobError> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    let (stop, stopped) = oneshot::channel::<()>();
    let (interrupt, interrupted) = oneshot::channel();

    tokio::spawn(async move {
        tokio::select! { _ = interrupts.recv() => {}, _ = terminations.recv() => {} }
        drop(stop);
        eprintln!("finishing the running jobs");

        tokio::select! { _ = interrupts.recv() => {}, _ = terminations.recv() => {} }
        drop(interrupt);
    });
    Ok((async { stopped.await.unwrap_or_default() }, interrupted))
}
