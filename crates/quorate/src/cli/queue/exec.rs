//! `take --exec`: a worker that runs a program for each message.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::{Job, JobError, Worker};
use quorate_config::duration;
use rustix::process::Signal;
use tokio::sync::Notify;

use super::program::Program;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;
use crate::cli::signals::{self, Signals};
use crate::output::note;

/// The number of programs whose open files fit into the lowest usual limit, which is 256.
const FEW_PROGRAMS_MAX: u16 = 100;

/// The time in which another SIGTERM is a copy of the first. The program `timeout` sends one to its
/// child, and one to the process group.
const COPY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
#[group(conflicts_with_all = ["wait", "timeout", "max", "raw", "lines", "details"])]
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

    /// With --exec, kill a program after this time, and fail its job; 0s means never [default: 30m]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period, requires = "exec")]
    job_timeout: Option<Duration>,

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
        let signals = Signals::catch()?;

        // The programs inherit the limit on open files, so it changes only if necessary.
        if self.concurrency.is_some_and(|count| count > FEW_PROGRAMS_MAX)
            && let Err(error) = quorate_os::raise_open_files_limit()
        {
            tracing::warn!(%error, "cannot raise the limit on open files");
        }

        // A worker outlasts any outage, but a script that expects an end needs an error instead.
        if self.until_empty {
            session.client.topic_length(topic).await?;
        }

        let runner = Runner {
            topic,
            command_line: &self.program,
            stop: Notify::new(),
            failure: OnceCell::new(),
        };
        let worker = self.worker(session, topic, ack_within);

        // An interruption drops the handlers, which kills their programs.
        let handle = |job| runner.handle(job);
        let stop = runner.stop.notified();
        let result = worker.run_interruptible(handle, stop, runner.obey(signals)).await;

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
            .job_timeout(self.job_timeout.unwrap_or(Worker::JOB_TIMEOUT_DEFAULT))
            .backoff(backoff_min, backoff_max)
            .with_outside_acks();
        if self.until_empty { worker.until_empty() } else { worker }
    }
}

/// The handler that runs the program, and the state that all its jobs share.
struct Runner<'a> {
    topic: &'a str,
    command_line: &'a [OsString],
    /// The request to take no further job.
    stop: Notify,
    /// The command's failure: the program could not start, or a second signal has arrived.
    failure: OnceCell<Failure>,
}

impl Runner<'_> {
    /// Stops the worker at the first signal. At the second, it fails the command, and returns.
    async fn obey(&self, mut signals: Signals) {
        let first = signals.next().await;
        let first_at = Instant::now();
        self.stop.notify_one();
        note("Stopping after the running jobs. A second signal kills their programs.");

        let is_copy = |signal| {
            first == Signal::TERM && signal == Signal::TERM && first_at.elapsed() < COPY_INTERVAL
        };
        let mut second = signals.next().await;
        while is_copy(second) {
            second = signals.next().await;
        }

        let code = signals::exit_code(second.as_raw());
        let text = "interrupted; any unfinished job is delivered again, unless its topic has \
                    --max-deliveries 1";
        self.failure.get_or_init(|| Failure::new(text).with_code(code));
    }

    async fn handle(&self, job: Job) -> Result<(), JobError> {
        match Program::start(self.command_line, self.topic, job.message()) {
            Ok(program) => program.finish(&job).await,
            // The job is not at fault. Further attempts would make all messages dead.
            Err(failure) => {
                self.failure.get_or_init(|| failure);
                self.stop.notify_one();
                job.release();
                Ok(())
            }
        }
    }
}
