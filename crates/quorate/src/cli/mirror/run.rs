//! The steps of a mirror: inspect the target, copy, follow the source, and verify.

use std::mem::{discriminant, take};
use std::pin::pin;
use std::time::Duration;

use quorate_client::{RangeOptions, Watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::compare::{Differences, Scope};
use super::leases::Leases;
use super::owner::Owner;
use super::report::{Progress, State};
use super::side::Side;
use super::write::OPERATIONS_MAX;
use super::writer::{WINDOW_MAX, Writer};
use super::{Failure, Mirror, OWNER_KEY, Revisions, Session, Stop};
use crate::cli::kv::bulk::change::Change;

/// The time between two checks of the lag, the leases and the target's revision.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time for a check, after which `safe to switch` is withdrawn.
const CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The minimum time between two lines for the same state.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The time to wait for further revisions before a batch is sent.
const BATCH_DELAY: Duration = Duration::from_millis(2);
/// The size at which a batch is sent. It is well below the default limit on a request.
const BATCH_BYTES: usize = 512 << 10;
/// The number of checks without progress after which a lagging watch is first replaced.
const STALLED_CHECKS_MAX: u64 = 32;
/// The time to live of the lease that tests whether both sides are one cluster.
const PROBE_TTL_SECONDS: i64 = 60;

/// Mirrors until a failure, or until it is safe to switch and `--exit-when-safe` is set.
pub(super) async fn run(
    arguments: &Mirror,
    session: &Session,
    source: &Side,
    target: &Side,
) -> Result<(), Stop> {
    let owner = observe(source, arguments).await?;
    warn_of_omissions(source).await;

    // This test passes through the target's log, so it also awaits the writes of a killed mirror.
    reject_same_cluster(source, target).await?;
    let header = target.header().await?;
    let mut job = Job {
        arguments,
        session,
        source,
        target,
        writer: Writer::new(target, Leases::new(source, target), header.revision),
        owner,
        applied: header.revision,
        printed: None,
    };

    let result = job.run().await;
    if matches!(result, Err(Stop::FutureRevision(_))) {
        job.check_source().await?;
    }
    result
}

/// Returns the present state of the source.
async fn observe(source: &Side, arguments: &Mirror) -> Result<Owner, Stop> {
    let header = source.header().await?;
    Ok(Owner {
        cluster: header.cluster_id,
        history: source.history().await,
        revision: header.revision,
        prefix: arguments.prefix.clone(),
    })
}

/// Names the data of the source that will stay behind.
async fn warn_of_omissions(source: &Side) {
    if source.has_users().await {
        tracing::warn!(
            "the source has users, and the mirror does not copy users or roles; before the switch, \
             check 'quorate auth status' and 'quorate user list' on the target"
        );
    }
    if 0 < source.topics().await {
        tracing::warn!(
            "the source has topics, and the mirror does not copy topics or their messages; before \
             the switch, let the consumers empty them, and check 'quorate topic list' on the source"
        );
    }
}

/// Fails if a new lease of the target appears in the source. Equal cluster ids prove nothing,
/// because all clusters with the default peer URL have the same id.
async fn reject_same_cluster(source: &Side, target: &Side) -> Result<(), Stop> {
    let id = target.call(async |client| client.lease_grant(PROBE_TTL_SECONDS).await).await?.id;
    let is_shared = source.leases().await?.contains(&id);
    target.revoke(id).await?;
    if is_shared && !source.leases().await?.contains(&id) {
        let text = "--from and --to are the same cluster; set --to to the members of another one";
        return Err(Failure::new(text).into());
    }
    Ok(())
}

struct Job<'a> {
    arguments: &'a Mirror,
    session: &'a Session,
    source: &'a Side,
    target: &'a Side,
    writer: Writer<'a>,
    /// The latest known state of the source.
    owner: Owner,
    /// The source's revision that corresponds to the writer's revision.
    applied: i64,
    printed: Option<(Progress, Instant)>,
}

impl<'a> Job<'a> {
    async fn run(&mut self) -> Result<(), Stop> {
        if self.inspect().await? == Revisions::Identical {
            self.print(State::Started)?;
            match self.follow().await {
                Err(Stop::Compacted) if self.arguments.overwrite => self.print(State::Compacted)?,
                result => return result,
            }
        }

        self.writer.owner = Some(self.owner.put());
        loop {
            match self.copy_and_follow().await {
                Err(Stop::Compacted) => self.print(State::Compacted)?,
                result => return result,
            }
        }
    }

    /// Decides how to continue from the target's data. It fails if that data must not be replaced.
    async fn inspect(&mut self) -> Result<Revisions, Stop> {
        let leases = self.writer.leases.refresh().await?;
        let revision = self.writer.revision;
        let read = self.target.call(async |to| to.get(OWNER_KEY, RangeOptions::new()).await);
        let marker = read.await?.kvs.pop().filter(|kv| kv.mod_revision == revision);
        let copied = marker.and_then(|kv| Owner::parse(&kv.value));
        if let Some(copied) = copied.filter(|it| it.names_same_keys(&self.owner)) {
            // The writes of a killed mirror may be newer than the first look at the source.
            self.owner = observe(self.source, self.arguments).await?;
            return match copied.loss(&self.owner) {
                Some(loss) if !self.arguments.overwrite => Err(self.refuse(loss).await),
                Some(_) | None => Ok(Revisions::Different),
            };
        }

        let reason = if revision == 1 || !self.arguments.prefix.is_empty() {
            "it has its own keys or leases".to_owned()
        } else if revision > self.source.header().await?.revision {
            format!("its revision {revision} is ahead of the source")
        } else {
            match self.differences().next().await {
                Ok(None) => return Ok(Revisions::Identical),
                Ok(Some(difference)) => format!("{difference} at revision {revision}"),
                Err(Stop::Compacted) => format!("the source has compacted revision {revision}"),
                Err(failed) => return Err(failed),
            }
        };
        let is_empty = self.differences().without_source().next().await?.is_none()
            && leases.is_subset(&self.source.leases().await?);
        if is_empty || self.arguments.overwrite {
            return Ok(Revisions::Different);
        }
        Err(Stop::different(&format!("the target is not empty and cannot follow: {reason}")))
    }

    /// Returns the error for a source that has lost writes, and removes the owner key. A restart
    /// then refuses too, even once the source has passed the copied revision.
    async fn refuse(&mut self, loss: &str) -> Stop {
        self.writer.owner = None;
        let removal = self.writer.apply(vec![vec![Change::Delete(OWNER_KEY.into())]]).await;
        if let Err(stop) = removal {
            let error = Failure::from(stop);
            tracing::warn!(%error, "cannot delete the key {OWNER_KEY} in the target; delete it");
        }
        Stop::different(&format!("{loss}, so the target may have the only copy of some writes"))
    }

    /// Records the source's present state. Fails if it may lack writes that the target has.
    async fn check_source(&mut self) -> Result<(), Stop> {
        let now = observe(self.source, self.arguments).await?;
        match self.owner.loss(&now) {
            Some(loss) if self.writer.owner.is_some() => Err(self.refuse(loss).await),
            Some(loss) => Err(Stop::different(loss)),
            None => {
                self.owner.revision = now.revision;
                if now.history != 0 {
                    self.owner.history = now.history;
                }
                Ok(())
            }
        }
    }

    /// Applies writes that the source has at `revision`.
    async fn apply(&mut self, writes: Vec<Vec<Change>>, revision: i64) -> Result<(), Stop> {
        self.owner.revision = self.owner.revision.max(revision);
        if self.writer.owner.is_some() {
            self.writer.owner = Some(self.owner.put());
        }
        self.writer.apply(writes).await
    }

    /// Writes the differences to the source's current revision, and follows from there.
    async fn copy_and_follow(&mut self) -> Result<(), Stop> {
        self.writer.check().await?;
        self.check_source().await?;
        self.applied = self.owner.revision;
        self.print(State::Started)?;

        let mut differences = self.differences();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(difference) = differences.next().await? {
            bytes += difference.repair.bytes();
            // The owner key is one more operation.
            if batch.len() + 1 >= OPERATIONS_MAX || bytes > BATCH_BYTES {
                self.apply(vec![take(&mut batch)], self.applied).await?;
                self.print(State::Copying { keys: differences.keys })?;
                bytes = difference.repair.bytes();
            }
            batch.push(difference.repair);
        }
        self.apply(vec![batch], self.applied).await?;
        self.follow().await
    }

    async fn follow(&mut self) -> Result<(), Stop> {
        let mut watch = self.source.watch_after(self.applied).await?;
        let mut head = self.source.header().await?.revision;
        let mut changed_at = Instant::now();
        // The target's revision at the last comparison.
        let mut verified = None;
        let (mut is_safe, mut stalled_checks) = (false, 0_u64);
        loop {
            let (applied_before, written_before) = (self.applied, self.writer.revision);
            let (latest, has_equal_leases) =
                self.check_or_withdraw(&mut watch, &mut is_safe).await?;
            let is_in_sync = self.applied >= head;
            head = latest;
            let lag = head - self.applied;
            let is_stalled = lag > 0 && self.applied == applied_before;
            stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
            if stalled_checks >= STALLED_CHECKS_MAX && stalled_checks.is_power_of_two() {
                watch = self.source.watch_after(self.applied).await?;
            }
            // Other applications may continue to use keys and leases outside a prefix.
            let is_settled = (lag == 0 && has_equal_leases) || !self.arguments.prefix.is_empty();
            let is_idle = is_in_sync && is_settled && self.writer.revision == written_before;
            if !is_idle {
                changed_at = Instant::now();
                if take(&mut is_safe) {
                    self.print(State::NoLongerSafe)?;
                }
            }
            if is_safe {
                continue;
            }
            self.print(if is_in_sync { State::InSync { lag } } else { State::Behind { lag } })?;
            let is_quiet = is_idle && changed_at.elapsed() >= self.arguments.quiet_period;
            if is_quiet && verified == Some(self.writer.revision) {
                if self.arguments.exit_when_safe {
                    return self.finish().await;
                }
                is_safe = true;
                self.print(State::Safe)?;
            } else if is_quiet || (is_in_sync && verified.is_none()) {
                verified = self.verify().await?.then_some(self.writer.revision);
                // The next check must include all writes during the comparison.
                head = self.source.header().await?.revision;
            }
        }
    }

    /// Runs [`Self::check`]. If that fails or is slow, `safe to switch` must not remain the last
    /// line, because the source may have writes that the target lacks.
    async fn check_or_withdraw(
        &mut self,
        watch: &mut Watch,
        is_safe: &mut bool,
    ) -> Result<(i64, bool), Stop> {
        let (session, withdrawal) = (self.session, self.progress(State::NoLongerSafe));
        let limit = self.arguments.quiet_period.max(CHECK_TIMEOUT_MIN);
        let mut check = pin!(self.check(watch));
        let early = timeout(limit, &mut check).await;
        if !matches!(early, Ok(Ok(_))) && take(is_safe) {
            session.print(&withdrawal)?;
        }
        match early {
            Ok(result) => result,
            Err(_) => check.await,
        }
    }

    /// Follows the source for one interval. Returns its revision, and whether the leases are equal.
    async fn check(&mut self, watch: &mut Watch) -> Result<(i64, bool), Stop> {
        self.replay(watch, Instant::now() + CHECK_INTERVAL).await?;

        // A source that has lost its data has no leases. Revoking them would delete their keys.
        self.check_source().await?;
        let has_equal_leases = self.writer.leases.reconcile(self.applied).await?;
        self.writer.check().await?;
        Ok((self.source.header().await?.revision, has_equal_leases))
    }

    /// Applies the source's revisions until the deadline.
    async fn replay(&mut self, watch: &mut Watch, deadline: Instant) -> Result<(), Stop> {
        let scope = self.scope();
        while Instant::now() < deadline {
            let (mut writes, mut bytes, mut until) = (Vec::new(), 0, deadline);
            let mut revision = self.applied;
            while writes.len() < WINDOW_MAX
                && bytes < BATCH_BYTES
                && let Ok(next) = timeout_at(until, watch.next()).await
            {
                let changes = next.map_err(|error| self.source.stop(error))?;
                if changes.revision != revision + 1 {
                    // Older etcd releases report progress too early, so a resumed watch has a gap.
                    *watch = self.source.watch_after(revision).await?;
                    break;
                }
                revision = changes.revision;
                let changes = changes.events.into_iter().map(Change::of);
                let write: Vec<_> = changes.filter(|change| scope.contains(change.key())).collect();
                if !write.is_empty() {
                    bytes += write.iter().map(Change::bytes).sum::<usize>();
                    writes.push(write);
                    until = Instant::now() + BATCH_DELAY;
                }
            }
            self.apply(writes, revision).await?;
            self.applied = revision;
        }
        Ok(())
    }

    /// Compares all keys. Returns false if a compaction has interrupted the comparison.
    async fn verify(&mut self) -> Result<bool, Stop> {
        let mut differences = self.differences();
        match differences.next().await {
            Ok(None) => self.print(State::Verified { keys: differences.keys }).map(|()| true),
            Ok(Some(difference)) => Err(Stop::different(&format!(
                "the target differs from the source's revision {}: {difference}",
                self.applied
            ))),
            Err(Stop::Compacted) => Ok(false),
            Err(failed) => Err(failed),
        }
    }

    /// Removes the owner key, and reports that it is safe to switch.
    async fn finish(&mut self) -> Result<(), Stop> {
        if let Some(owner) = self.writer.owner.take() {
            self.writer.apply(vec![vec![Change::Delete(OWNER_KEY.into())]]).await?;
            self.writer.owner = Some(owner);
        }
        self.print(State::Safe)
    }

    fn scope(&self) -> Scope<'a> {
        let is_copy = self.writer.owner.is_some();
        let revisions = if is_copy { Revisions::Different } else { Revisions::Identical };
        Scope { prefix: &self.arguments.prefix, revisions }
    }

    fn differences(&self) -> Differences<'a> {
        let source = (self.source, self.applied);
        Differences::new(source, (self.target, self.writer.revision), self.scope())
    }

    fn progress(&self, state: State) -> Progress {
        let (source_revision, target_revision) = (self.applied, self.writer.revision);
        Progress { state, source_revision, target_revision, revisions: self.scope().revisions }
    }

    /// Prints a line, unless it repeats the last line or updates it too soon.
    fn print(&mut self, state: State) -> Result<(), Stop> {
        let progress = self.progress(state);
        let is_repeated = self.printed.is_some_and(|(last, at)| {
            discriminant(&last.state) == discriminant(&state)
                && (last == progress || at.elapsed() < REPORT_INTERVAL)
        });
        if !is_repeated {
            self.printed = Some((progress, Instant::now()));
            self.session.print(&progress)?;
        }
        Ok(())
    }
}
