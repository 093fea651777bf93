//! `lock`: holds a lock while a command runs.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate::duration;
use quorate_client::LockGuard;
use rustix::process::Signal;
use tokio::time::sleep;

use super::process::ProcessTree;
use super::signals::{self, Signals};
use super::{Holder, LOST, hold, launcher, lease, lost, pair_of};
use crate::cli::Session;
use crate::cli::failure::Failure;

const EXAMPLES: &str = "\
Examples:
  quorate lock backup -- ./backup.sh               wait for the lock, then run the script
  quorate lock backup --no-wait -- ./backup.sh     skip the script if it is running elsewhere
  quorate lock deploy --timeout 5m -- sh -c 'echo $QUORATE_LOCK_TOKEN'
  quorate lock maintenance                         print the key, and hold the lock until Ctrl-C

The command's environment has QUORATE_LOCK_KEY, QUORATE_LOCK_LEASE and QUORATE_LOCK_TOKEN.
The token is a fencing token: each holder has a greater one than all earlier holders.

Signals are forwarded to the command and its descendants. If renewals fail, these processes
receive SIGTERM after 80% of the TTL and SIGKILL after 90%. If the key is deleted, they receive
SIGKILL at once. After a signal, the lock is held until all of them have exited. Ctrl-Z does not
suspend them. If quorate itself is killed, the descendants keep running. On Linux, the command
then receives SIGKILL.

Exit status: that of the command, 124 if the lock was not free in time, 125 if it was lost,
126 or 127 if the command cannot start, 128+N after signal N, 1 for other errors.";

/// The exit code if another holder keeps the lock for too long.
const TIMED_OUT: u8 = 124;

/// Hold a lock while a command runs
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Lock {
    /// The name of the lock, which uses the keys below NAME/
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,

    /// The command and its arguments; without it, the lock is held until a signal arrives
    #[arg(last = true)]
    command: Vec<OsString>,

    /// Time after which an unreachable holder loses the lock, in seconds or with a unit
    #[arg(long, value_parser = lease::parse_ttl,
          default_value_t = quorate_client::Lock::TTL_DEFAULT)]
    ttl: i64,

    /// Maximum time to wait for other holders, such as 30s [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_with_unit)]
    timeout: Option<Duration>,

    /// Fail at once if the lock is held
    #[arg(long, conflicts_with = "timeout")]
    no_wait: bool,
}

impl Lock {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut signals = Signals::catch()?;
        let guard = self.acquire(session, &mut signals).await?;
        let outcome = tokio::select! {
            biased;
            // A signal may have arrived while the free lock was being acquired.
            signal = signals.next() => Err(Failure::silent(signals::exit_code(signal.as_raw()))),
            () = async {} => self.use_lock(session, &guard, &mut signals).await,
        };
        // After a loss, the cluster may be unreachable, and the caller must not wait for it.
        if guard.lease().remaining().is_ok_and(|left| left > 2 * grace_period(&guard))
            && let Err(error) = guard.release().await
        {
            tracing::warn!(%error, "cannot release the lock; it ends when its lease expires");
        }
        outcome
    }

    async fn acquire(
        &self,
        session: &Session,
        signals: &mut Signals,
    ) -> Result<LockGuard, Failure> {
        let text = format!("the lock '{}' is held; retry later, or wait longer", self.name);
        let mut failure = Failure::new(text).with_code(TIMED_OUT);
        let limit = self.no_wait.then_some(Duration::ZERO).or(self.timeout);
        let timeout = sleep(limit.unwrap_or_default());
        let stop = async {
            tokio::select! {
                () = timeout, if limit.is_some() => {}
                signal = signals.next() => {
                    failure = Failure::silent(signals::exit_code(signal.as_raw()));
                }
            }
        };
        let lock = quorate_client::Lock::new(&session.client, &self.name).ttl(self.ttl);
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        let lock = lock.value(format!("process {} on {host}", std::process::id()));
        lock.acquire_until(stop).await?.ok_or(failure)
    }

    async fn use_lock(
        &self,
        session: &Session,
        guard: &LockGuard,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let Some((program, arguments)) = self.command.split_first() else {
            session.print(&Holder::Lock(pair_of(guard)))?;
            return hold(guard, signals).await.map_err(|loss| lost("lock", loss));
        };
        let mut command = launcher::command(program);
        command.args(arguments);
        command.env("QUORATE_LOCK_KEY", OsStr::from_bytes(guard.key()));
        command.env("QUORATE_LOCK_LEASE", lease::format_id(guard.lease().id()));
        command.env("QUORATE_LOCK_TOKEN", guard.token().to_string());
        match supervise(ProcessTree::spawn(&mut command)?, guard, signals).await? {
            0 => Ok(()),
            code => Err(Failure::silent(code)),
        }
    }
}

/// Returns the time between SIGTERM and SIGKILL, and between SIGKILL and the earliest expiry.
fn grace_period(guard: &LockGuard) -> Duration {
    guard.lease().ttl() / 10
}

/// Returns the exit code of the command, or ends the command before the lease can expire.
async fn supervise(
    mut processes: ProcessTree,
    guard: &LockGuard,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let (lease, grace_period) = (guard.lease(), grace_period(guard));
    // After a signal, a shell can exit while its children are still working.
    let mut is_signalled = false;
    let loss = loop {
        tokio::select! {
            biased;
            loss = lease.lost_within(2 * grace_period) => break loss,
            signal = signals.next() => {
                is_signalled = true;
                processes.forward(signal);
            }
            code = processes.wait(is_signalled) => return Ok(code),
        }
    };
    let left = lease.remaining().unwrap_or_default();
    if left > grace_period {
        let timeout = sleep(grace_period.min(left - grace_period));
        processes.signal(Signal::TERM);
        tokio::select! {
            _ = processes.wait(true) => {}
            () = timeout => {}
        }
    }
    let result = match processes.kill().await {
        true => "the command was stopped",
        false => "the command cannot be killed and is still running",
    };
    Err(Failure::new(format!("{}; {result}", lost("lock", loss))).with_code(LOST))
}
