//! `take --exec`: a worker that runs a program for each message.
//!
//! Each program has its own process group. Ctrl-C therefore reaches only the worker, which lets the
//! programs finish.

use std::cell::OnceCell;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io::{self, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use quorate_client::message::Message;
use quorate_client::{Job, JobError, Worker};
use quorate_config::duration;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::signal::unix;
use tokio::sync::{Notify, watch};

use crate::cli::Session;
use crate::cli::coordination::launcher::cannot_run;
use crate::cli::coordination::signals::{self, Signals};
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::output::note;

/// The number of bytes that every pipe holds without a reader.
const PIPE_BYTES: usize = 4096;

#[derive(Args, Debug)]
#[group(conflicts_with_all = ["wait", "timeout", "max", "raw", "details"])]
pub(super) struct Exec {
    /// Run PROGRAM for each message
    #[arg(long, requires = "program")]
    exec: bool,

    /// With --exec, the program and its arguments; write -- before it if it has flags
    #[arg(requires = "exec")]
    program: Vec<OsString>,

    /// With --exec, the number of programs that run at the same time [default: 1]
    #[arg(long, value_name = "COUNT", requires = "exec")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    concurrency: Option<u16>,

    /// With --exec, stop once no message is waiting; delayed ones stay in the topic
    #[arg(long, requires = "exec")]
    until_empty: bool,

    /// With --exec, the delay after the first failure; it doubles with each delivery [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period, requires = "exec")]
    backoff: Option<Duration>,

    /// With --exec, the longest delay after a failure [default: 5m, or --backoff if that is longer]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period, requires = "exec")]
    max_backoff: Option<Duration>,
}

impl Exec {
    pub(super) fn is_requested(&self) -> bool {
        self.exec
    }

    pub(super) async fn run(
        self,
        session: &Session,
        topic: &str,
        ack_within: Option<Duration>,
    ) -> Result<(), Failure> {
        let (program, arguments) = self.program.split_first().expect("--exec requires a program");
        let signals = Signals::catch()?;

        // A worker outlasts any outage, but a script that expects an end needs an error instead.
        if self.until_empty {
            session.client.topic_length(topic).await?;
        }

        let runner = Runner {
            topic,
            program,
            arguments,
            stop: Notify::new(),
            forwarded: watch::Sender::new(Signal::TERM),
            failure: OnceCell::new(),
        };
        let worker = self.worker(session, topic, ack_within);
        let result = tokio::select! {
            // A signal comes first, so that no program starts after it.
            biased;
            never = runner.relay(signals) => match never {},
            result = worker.run_until(|job| runner.handle(job), runner.stop.notified()) => result,
        };

        if let Some(failure) = runner.failure.into_inner() {
            return Err(failure);
        }

        // Standard output belongs to the programs, so only JSON has a summary.
        let tally = result?;
        let outcome = Outcome::new(None, Vec::<String>::new());
        session.print(&outcome.field("succeeded", tally.succeeded).field("failed", tally.failed))
    }

    fn worker(&self, session: &Session, topic: &str, ack_within: Option<Duration>) -> Worker {
        let backoff_min = self.backoff.unwrap_or(Worker::BACKOFF_MIN_DEFAULT);
        let backoff_max = self.max_backoff.unwrap_or(Worker::BACKOFF_MAX_DEFAULT.max(backoff_min));

        let worker = Worker::new(&session.client, topic)
            .concurrency(self.concurrency.map_or(1, usize::from))
            .ack_within(ack_within.unwrap_or(Worker::ACK_WITHIN_DEFAULT))
            .backoff(backoff_min, backoff_max);
        if self.until_empty { worker.until_empty() } else { worker }
    }
}

/// The handler that runs the program, and the state that all its jobs share.
struct Runner<'a> {
    topic: &'a str,
    program: &'a OsStr,
    arguments: &'a [OsString],
    /// The request to take no further job.
    stop: Notify,
    /// The latest signal for the running programs. The initial value is never sent to them.
    forwarded: watch::Sender<Signal>,
    /// The first reason why the program could not start.
    failure: OnceCell<Failure>,
}

/// A running program, and the events that concern it.
struct Running {
    child: Child,
    child_exits: unix::Signal,
    forwarded: watch::Receiver<Signal>,
}

impl Runner<'_> {
    /// Stops the worker at the first signal, and forwards all later ones.
    async fn relay(&self, mut signals: Signals) -> Infallible {
        signals.next().await;
        self.stop.notify_one();
        note("Stopping after the running jobs. A further signal is forwarded to their programs.");

        loop {
            let signal = signals.next().await;
            self.forwarded.send_replace(signal);
        }
    }

    async fn handle(&self, job: Job) -> Result<(), JobError> {
        let running = match self.start(job.message()) {
            Ok(running) => running,
            // The job is not at fault. Further attempts would turn all jobs into dead letters.
            Err(failure) => {
                self.failure.get_or_init(|| failure);
                self.stop.notify_one();
                job.release();
                return Ok(());
            }
        };

        let status = running.wait().await?;
        if status.success() { Ok(()) } else { Err(status.to_string().into()) }
    }

    fn start(&self, message: &Message) -> Result<Running, Failure> {
        let input = prepare_input(&message.body).map_err(|error| {
            Failure::new(format!("cannot pass a message to the program: {error}; check TMPDIR"))
        })?;

        let mut command = Command::new(self.program);
        command.args(self.arguments).stdin(input).process_group(0);
        command.env("QUORATE_TOPIC", self.topic);
        command.env("QUORATE_MESSAGE_ID", message.id.to_string());
        command.env("QUORATE_DELIVERY", message.delivery.to_string());
        command.env("QUORATE_DELIVERY_COUNT", message.delivery_count.to_string());

        // The handler precedes the start, so that the exit is not overlooked.
        let child_exits = signals::catch(Signal::CHILD)?;
        let child = command.spawn().map_err(|error| cannot_run(self.program, &error))?;
        Ok(Running { child, child_exits, forwarded: self.forwarded.subscribe() })
    }
}

impl Running {
    /// Waits for the program's exit, and forwards signals to its process group.
    async fn wait(mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }

            tokio::select! {
                _ = self.child_exits.recv() => {}
                Ok(()) = self.forwarded.changed() => {
                    // The child has not been reaped, so no other process has its id.
                    let group = Pid::from_child(&self.child);
                    let signal = *self.forwarded.borrow_and_update();
                    if let Err(error) = kill_process_group(group, signal) {
                        tracing::warn!(%error, "cannot forward the signal to a program");
                    }
                }
            }
        }
    }
}

/// Returns a standard input that already holds the whole message. A program therefore never reads
/// only a part of it, even if the worker is killed.
fn prepare_input(body: &[u8]) -> io::Result<Stdio> {
    if body.len() <= PIPE_BYTES {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(body)?;
        return Ok(reader.into());
    }

    let mut file = tempfile::tempfile()?;
    file.write_all(body)?;
    file.rewind()?;
    Ok(file.into())
}
