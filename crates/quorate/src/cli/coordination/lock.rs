//! `lock`: holds a lock while a command runs.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_client::{LockGuard, Loss, RangeOptions, SortBy, SortOrder};
use quorate_config::duration;
use rustix::process::Signal;
use tokio::time::sleep;

use super::launcher::Launch;
use super::process::ProcessTree;
use super::{Holder, LOST, hold, launcher, lease, lost, pair_of};
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::session::Session;
use crate::cli::signals::{Signals, interrupted_by};

const EXAMPLES: &str = "\
Examples:
  quorate lock backup -- ./backup.sh               wait for the lock, then run the script
  quorate lock backup --no-wait -- ./backup.sh     skip the script if it is running elsewhere
  quorate lock deploy --timeout 5m -- sh -c 'echo $QUORATE_LOCK_TOKEN'
  quorate lock maintenance                         print the key, and hold the lock until Ctrl-C

The command's environment has QUORATE_LOCK_KEY, QUORATE_LOCK_LEASE and QUORATE_LOCK_TOKEN.
The token is a fencing token: each holder has a greater one than all earlier holders.
Under the name etcdctl, the command runs as in etcdctl: see docs/reference/etcd.md.

Signals are forwarded to the command and its descendants. If renewals fail, these processes
receive SIGTERM after 80% of the TTL and SIGKILL after 90%. If the key is deleted, they receive
SIGKILL at once. After a signal, the lock is held until all of them have exited. Ctrl-Z does not
suspend them. If quorate itself is killed on Linux, they all receive SIGKILL.

To survive an election, --ttl should be at least six election timeouts. The lock covers only the
command's own run, so a script must wait for what it starts in the background. Signals cannot
reach the processes of other users, such as those of sudo.

Exit status: that of the command, 124 if the lock was not free in time, 125 if it was lost,
126 or 127 if the command cannot start, 128+N after signal N, 1 for other errors.";

/// The exit code if another holder keeps the lock for too long.
const TIMED_OUT: u8 = 124;

/// The wait after which the command checks whether an ordinary key blocks the lock.
const EXPLANATION_DELAY: Duration = Duration::from_secs(1);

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
    #[arg(long, value_parser = argument::parse_ttl,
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
            signal = signals.next() => Err(interrupted_by(signal)),
            // This branch is always ready, so the one above only takes a pending signal.
            () = async {} => self.use_lock(session, &guard, &mut signals).await,
        };

        // After a loss, the cluster may be unreachable, and the caller must not wait for it.
        let is_held = guard.lease().remaining().is_ok_and(|left| left > stop_margin(&guard));
        if is_held && let Err(error) = guard.release().await {
            tracing::warn!(%error, "cannot release the lock; it ends when its lease expires");
        }

        outcome
    }

    /// Waits for the lock. Fails if the time limit passes or a signal arrives first.
    async fn acquire(
        &self,
        session: &Session,
        signals: &mut Signals,
    ) -> Result<LockGuard, Failure> {
        let time_limit = if self.no_wait { Some(Duration::ZERO) } else { self.timeout };
        let timeout = sleep(time_limit.unwrap_or_default());

        // `acquire_until` does not report why `stop` completed, so the signal is recorded here.
        // Even a time limit of zero acquires a free lock.
        let mut received_signal = None;
        let stop = async {
            tokio::select! {
                () = timeout, if time_limit.is_some() => {}
                signal = signals.next() => received_signal = Some(signal),
                () = self.warn_of_foreign_key(session) => {}
            }
        };

        let mut lock = quorate_client::Lock::new(&session.client, &self.name)
            .ttl(self.ttl)
            .value(holder_description());
        if session.is_etcdctl {
            lock = lock.accept_any_key();
        }

        let acquired = lock.acquire_until(stop).await?;
        if let Some(guard) = acquired {
            return Ok(guard);
        }

        if let Some(signal) = received_signal {
            return Err(interrupted_by(signal));
        }

        let held = || format!("the lock '{}' is held; retry later, or wait longer", self.name);
        let text = self.describe_foreign_key(session).await.unwrap_or_else(held);
        Err(Failure::new(text).with_code(TIMED_OUT))
    }

    /// Explains a long wait for a key that no holder will release. Never returns.
    async fn warn_of_foreign_key(&self, session: &Session) {
        sleep(EXPLANATION_DELAY).await;
        if let Some(text) = self.describe_foreign_key(session).await {
            crate::output::note(&format!("Warning: {text}"));
        }
        std::future::pending().await
    }

    /// Describes the oldest key below the lock's name, unless that is a claim of this lock. As in
    /// etcd, a lock waits for every older key there that has a lease.
    async fn describe_foreign_key(&self, session: &Session) -> Option<String> {
        let prefix = format!("{}/", self.name);
        let by_age = RangeOptions::new().sort(SortBy::Create, SortOrder::Ascending);
        let found = session.client.get(prefix.clone(), by_age.prefix().limit(1)).await;
        let oldest = found.ok()?.kvs.pop()?;

        let claim = format!("{prefix}{:x}", oldest.lease);
        (oldest.key != claim.as_bytes()).then(|| {
            format!(
                "the lock '{}' waits for the key '{}', which is not one of its claims; choose a \
                 name that is not a prefix of your keys",
                self.name,
                oldest.key.escape_ascii(),
            )
        })
    }

    /// Runs the command under the lock. Without a command, it holds the lock until a signal.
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

        let Launch { mut command, root } = launcher::prepare(program);
        command.args(arguments);
        command.env("QUORATE_LOCK_KEY", OsStr::from_bytes(guard.key()));
        command.env("QUORATE_LOCK_LEASE", lease::format_id(guard.lease().id()));
        command.env("QUORATE_LOCK_TOKEN", guard.token().to_string());
        if session.is_etcdctl {
            prepare_as_etcdctl(&mut command, session, guard).await?;
        }

        let processes = ProcessTree::spawn(&mut command, root)?;
        match supervise(processes, guard, signals).await? {
            0 => Ok(()),
            code => Err(Failure::silent(code)),
        }
    }
}

/// Lets the command of `lock` begin without `--`, as in etcdctl.
pub(crate) fn with_etcdctl_syntax(program: clap::Command) -> clap::Command {
    program.mut_subcommand("lock", |lock| lock.mut_arg("command", |command| command.last(false)))
}

/// Gives the command the variables and the empty input that it gets from etcdctl.
async fn prepare_as_etcdctl(
    command: &mut Command,
    session: &Session,
    guard: &LockGuard,
) -> Result<(), Failure> {
    // Unlike the token, etcdctl's revision includes all that the previous holder has written.
    let found = session.client.get(guard.key().clone(), RangeOptions::new()).await?;
    if found.kvs.is_empty() {
        return Err(lost("lock", Loss::KeyDeleted));
    }

    command.env("ETCD_LOCK_KEY", OsStr::from_bytes(guard.key()));
    command.env("ETCD_LOCK_REV", found.header.unwrap_or_default().revision.to_string());
    command.stdin(Stdio::null());
    Ok(())
}

/// Returns the value of the lock's key, by which `quorate locks` shows this process as the holder.
fn holder_description() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    format!("process {} on {host}", std::process::id())
}

/// Returns the time between SIGTERM and SIGKILL, and between SIGKILL and the earliest expiry.
fn grace_period(guard: &LockGuard) -> Duration {
    guard.lease().ttl() / 10
}

/// Returns the time before the earliest expiry at which the lock is treated as lost.
fn stop_margin(guard: &LockGuard) -> Duration {
    2 * grace_period(guard)
}

/// Forwards signals to the command, and returns its exit code. If the lock is lost, it ends the
/// command before the lease can expire, and fails.
async fn supervise(
    mut processes: ProcessTree,
    guard: &LockGuard,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let lease = guard.lease();
    let margin = stop_margin(guard);

    // After a signal, a shell can exit while its children are still working.
    let mut is_signalled = false;
    let loss = loop {
        tokio::select! {
            // The loss comes first. A command that has ended at the same time may have run without
            // the lock, so its exit code must not report success.
            biased;
            loss = lease.lost_within(margin) => break loss,
            signal = signals.next() => {
                is_signalled = true;
                processes.forward(signal);
            }
            code = processes.wait(is_signalled) => return Ok(code),
        }
    };

    Err(stop_after_loss(&mut processes, guard, loss).await)
}

/// Ends all processes before another holder can acquire the lock, and returns the failure.
async fn stop_after_loss(processes: &mut ProcessTree, guard: &LockGuard, loss: Loss) -> Failure {
    let grace_period = grace_period(guard);
    let remaining = guard.lease().remaining().unwrap_or_default();

    // SIGKILL needs the last grace period, so SIGTERM is sent only if there is time before that.
    if remaining > grace_period {
        let timeout = sleep(grace_period.min(remaining - grace_period));
        processes.forward(Signal::TERM);
        tokio::select! {
            _ = processes.wait(true) => {}
            () = timeout => {}
        }
    }

    let is_stopped = processes.kill().await;
    let result = if is_stopped {
        "the command was stopped"
    } else {
        "the command cannot be killed and is still running"
    };
    Failure::new(format!("{}; {result}", lost("lock", loss))).with_code(LOST)
}
