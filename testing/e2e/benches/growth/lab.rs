//! The member of a series, and the means by which a row uses it.

use std::any::Any;
use std::iter::{repeat_n, repeat_with};
use std::mem;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::{Client, RangeOptions};
use quorate_harness::Member;
use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, quorate, with_runtime_of_host};
use rustix::process::{WaitId, WaitIdOptions, waitid};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;

use crate::meter::{Meter, settle};
use crate::support::{Cluster, Outcome, Server, temporary_directory};
use crate::verdict::{Cost, Sample};

/// The timeout of one step. It only ends a hang.
pub(crate) const STEP_TIME_MAX: Duration = Duration::from_secs(300);

/// The memory limit that the member assumes on every host. It admits 10,000 connections, and no row
/// comes close to the resulting quota.
const MEMORY_LIMIT: u64 = 16 << 30;

/// The processor time that a repeated action must need at the usual size.
const REPEATED_SECONDS_MIN: f64 = 0.1;

/// The number of concurrent calls in [`concurrently`].
const CALLS: usize = 64;
/// The number of waiting calls that share a connection.
const CONNECTION_CALLS: usize = 100;

/// A single member, and the measurement of the current row.
pub(crate) struct Lab {
    /// The number of keys, jobs or other items in this run.
    pub(crate) size: u64,
    pub(crate) client: Client,
    pub(crate) cluster: Cluster,
    /// The working directory of the commands.
    directory: TempDir,
    meter: Meter,
    command: Option<Cost>,
    /// The number of repetitions in the current row, once a run has determined it.
    pub(crate) repetitions: Option<u32>,
    /// The calls that stay open between rows.
    kept: Option<Box<dyn Any>>,
}

impl Lab {
    pub(crate) async fn start(size: u64) -> Outcome<Self> {
        let mut local = quorate_harness::Cluster::new_owning(temporary_directory()?, 1)
            .with_memory_limit(MEMORY_LIMIT);
        Server::Quorate.configure(&mut local.members[0]);

        let cluster = Cluster::start_configured(local).await?;
        let client = cluster.members()[0].client(STEP_TIME_MAX);
        let directory = temporary_directory()?;

        settle(process_of(&cluster)?).await?;
        let meter = Meter::from_now(process_of(&cluster)?)?;
        Ok(Self {
            size,
            client,
            cluster,
            directory,
            meter,
            command: None,
            repetitions: None,
            kept: None,
        })
    }

    /// Begins the row's measurement again, after a preparation that must not count.
    pub(crate) async fn begin(&mut self) -> Outcome<()> {
        self.end().await.map(drop)
    }

    /// Waits for the member's background work, and returns the costs of the current measurement.
    /// The next one begins at once.
    pub(crate) async fn end(&mut self) -> Outcome<Sample> {
        let process = process_of(&self.cluster)?;
        settle(process).await?;

        let member = mem::replace(&mut self.meter, Meter::from_now(process)?).stop(process)?;
        Ok(Sample { member, command: self.command.take() })
    }

    /// Repeats a cheap action. The row's first run continues until its time outweighs the noise,
    /// and all later runs repeat the action equally often.
    pub(crate) async fn repeat(
        &mut self,
        mut action: impl AsyncFnMut(&mut Self) -> Outcome<()>,
    ) -> Outcome<()> {
        let mut count = 0;
        while !self.has_repeated_enough(count)? {
            action(self).await?;
            count += 1;
        }

        self.repetitions = Some(count);
        Ok(())
    }

    fn has_repeated_enough(&self, count: u32) -> Outcome<bool> {
        if let Some(repetitions) = self.repetitions {
            return Ok(repetitions <= count);
        }

        let member_seconds = self.meter.cpu_seconds(process_of(&self.cluster)?)?;
        let command_seconds = self.command.map_or(0.0, |command| command.cpu_seconds);
        Ok(REPEATED_SECONDS_MIN <= member_seconds + command_seconds)
    }

    /// Keeps calls open until [`Self::take_kept`], or until the series ends.
    pub(crate) fn keep(&mut self, calls: impl Any) {
        self.kept = Some(Box::new(calls));
    }

    /// Returns the calls that an earlier row has [kept](Self::keep).
    pub(crate) fn take_kept<T: Any>(&mut self) -> Outcome<T> {
        let kept = self.kept.take().and_then(|kept| kept.downcast().ok());
        Ok(*kept.ok_or("no earlier row has kept these calls")?)
    }

    pub(crate) fn member(&self) -> &Member {
        &self.cluster.members()[0]
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns a connection for each of [`Self::size`] waiting calls. Several share one.
    pub(crate) fn connections<T: Clone>(&self, connect: impl Fn(&Member) -> T) -> Outcome<Vec<T>> {
        let connections = repeat_with(|| connect(self.member()));
        let calls = connections.flat_map(|connection| repeat_n(connection, CONNECTION_CALLS));
        Ok(calls.take(self.size.try_into()?).collect())
    }

    /// Returns a connection for [`rest`].
    pub(crate) fn caller(&self) -> Caller {
        Caller::new(self.member().channel())
    }

    /// Returns the number of keys with a prefix.
    pub(crate) async fn count(&self, prefix: &'static str) -> Outcome<u64> {
        let options = RangeOptions::new().prefix().count_only();
        Ok(self.client.get(prefix, options).await?.count.try_into()?)
    }

    /// Sends a `GET` request that must succeed, and returns the body of its response.
    pub(crate) async fn get(&self, path: &str) -> Outcome<String> {
        self.http(Request::to("localhost", "GET", path)).await
    }

    /// Sends a request that must succeed, and returns the body of its response.
    pub(crate) async fn http(&self, request: Request) -> Outcome<String> {
        let connection = TcpStream::connect(("127.0.0.1", self.member().client_port)).await?;
        let answer = request.timeout(STEP_TIME_MAX).send_over(connection).await?;
        if answer.status != 200 {
            return Err(format!("the member answers {}: {}", answer.status, answer.body).into());
        }
        Ok(answer.body)
    }

    /// Runs a command that must succeed, and measures it. Spaces separate its arguments.
    pub(crate) async fn run(&mut self, line: &str) -> Outcome<()> {
        let mut process = self.spawn(line)?;
        let meter = Meter::from_start(&process);

        // NOWAIT leaves the times of the process in /proc.
        let pid = process.pid();
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        spawn_blocking(move || waitid(WaitId::Pid(pid), options).map(drop)).await??;
        self.add_command(meter.stop(&process)?);

        if !process.wait(STEP_TIME_MAX).success() {
            return Err(format!("'{line}' has failed: {}", process.stderr.tail()).into());
        }
        Ok(())
    }

    fn spawn(&self, line: &str) -> Outcome<Process> {
        let mut command = quorate(&Vec::from_iter(line.split(' ')));
        with_runtime_of_host(&mut command)
            .arg(format!("--command-timeout={}s", STEP_TIME_MAX.as_secs()))
            .current_dir(self.directory())
            .env("QUORATE_ENDPOINTS", self.member().client_url())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        Ok(Process::try_spawn(&mut command)?)
    }

    /// Adds the cost of a process other than the member to the row.
    pub(crate) fn add_command(&mut self, cost: Cost) {
        let total = self.command.get_or_insert(Cost { cpu_seconds: 0.0, memory_mib: 0.0 });
        total.cpu_seconds += cost.cpu_seconds;
        total.memory_mib = total.memory_mib.max(cost.memory_mib);
    }

    /// Kills and restarts the member. The measurement then covers only the new process.
    pub(crate) async fn restart(&mut self) -> Outcome<()> {
        self.cluster.kill(0);
        self.cluster.start_again(0)?;
        self.meter = Meter::from_start(process_of(&self.cluster)?);
        self.cluster.wait_for_read(0, STEP_TIME_MAX).await
    }
}

/// Sends a request such as `PUT /kv` over an open connection. It must succeed.
pub(crate) async fn rest(caller: &Caller, line: &str, body: &str) -> Outcome<String> {
    let reply = caller.http(line, body).await;
    let status = reply.status;

    let text = reply.text().await;
    if status != 200 {
        return Err(format!("the member answers '{line}' with {status}: {text}").into());
    }
    Ok(text)
}

/// Makes a call for each number below `count`, several at a time, and returns the results.
pub(crate) async fn concurrently<T>(
    count: u64,
    call: impl AsyncFn(u64) -> Outcome<T>,
) -> Outcome<Vec<T>> {
    stream::iter(0..count).map(|number| call(number)).buffer_unordered(CALLS).try_collect().await
}

/// Waits until a condition holds. The checks are rare, because their time counts for the row.
pub(crate) async fn until(condition: impl AsyncFn() -> Outcome<bool>) -> Outcome<()> {
    let polling = async {
        while !condition().await? {
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        Ok(())
    };
    tokio::time::timeout(STEP_TIME_MAX, polling).await?
}

/// Fails unless a row has handled all its items. It would otherwise pass without its work.
pub(crate) fn expect_count(found: u64, expected: u64) -> Outcome<()> {
    if found != expected {
        return Err(format!("the row has handled {found} items instead of {expected}").into());
    }
    Ok(())
}

fn process_of(cluster: &Cluster) -> Outcome<&Process> {
    Ok(cluster.processes().next().ok_or("the member has no process")?)
}
