//! The steps of a mirror: inspect the target, copy, follow the source, and verify.

use std::collections::BTreeSet;
use std::mem::{discriminant, take};
use std::pin::pin;
use std::time::Duration;

use quorate_client::{RangeOptions, Watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::compare::{Differences, Scope, SideAt};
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

    let target_revision = target.header().await?.revision;
    let mut job = Job {
        arguments,
        session,
        source,
        target,
        writer: Writer::new(target, Leases::new(source, target), target_revision),
        owner,
        // A restored target has the source's revisions. A plain copy replaces this value.
        applied: target_revision,
        printed: None,
    };

    let result = job.run().await;

    // If it is the source that has lost data, this check reports that, and protects the copy.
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
        history: source.history().await?,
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

    if source.topics().await > 0 {
        tracing::warn!(
            "the source has topics, and the mirror does not copy topics or their messages; before \
             the switch, let the consumers empty them, and check 'quorate topic list' on the source"
        );
    }
}

/// Fails if a new lease of the target appears in the source. Equal cluster ids prove nothing,
/// because all clusters with the default peer URL have the same id.
async fn reject_same_cluster(source: &Side, target: &Side) -> Result<(), Stop> {
    let grant = target.call(async |client| client.lease_grant(PROBE_TTL_SECONDS).await);
    let probe = grant.await?.id;
    let is_in_source = source.leases().await?.contains(&probe);

    target.revoke(probe).await?;
    if !is_in_source {
        return Ok(());
    }

    // An unrelated lease of the source may have the same id. It would survive the revocation.
    if source.leases().await?.contains(&probe) {
        return Ok(());
    }

    let text = "--from and --to are the same cluster; set --to to the members of another one";
    Err(Failure::new(text).into())
}

/// A running mirror.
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
    printed: Option<Printed>,
}

/// The last line of the output.
#[derive(Clone, Copy)]
struct Printed {
    progress: Progress,
    at: Instant,
}

/// The state that [`Job::follow`] carries from one round to the next.
struct Tracking {
    watch: SourceWatch,
    /// The source's revision at the end of the previous round.
    source_revision: i64,
    /// The time of the last round that was not idle.
    changed_at: Instant,
    /// The target's revision at the last comparison, if that comparison was completed.
    verified_revision: Option<i64>,
    /// True while `safe to switch` is the last line.
    is_safe: bool,
    /// The number of consecutive checks in which the target lagged and did not advance.
    stalled_checks: u64,
}

/// A watch of the source. Each of its streams may come from another history.
struct SourceWatch {
    events: Watch,
    /// [`Watch::resumptions`] before the last check of the source's history, if there was one.
    checked_resumptions: Option<u64>,
}

/// The findings of [`Job::check`].
struct Check {
    source_revision: i64,
    has_equal_leases: bool,
}

/// The progress of the target in one round, which consists of one check.
struct Round {
    /// The number of the source's revisions that the target lacks.
    lag: i64,
    /// True if the target has all revisions that the source had before this round.
    is_in_sync: bool,
    /// True if the target is in sync, received no write, and awaits no keys or leases.
    is_idle: bool,
}

/// Consecutive revisions of the source that are applied together.
struct Batch {
    /// One write for each revision that has changes within the scope.
    writes: Vec<Vec<Change>>,
    last_revision: i64,
}

impl<'a> Job<'a> {
    /// Follows the source with identical revisions while that is possible, and else as a copy.
    async fn run(&mut self) -> Result<(), Stop> {
        if self.inspect().await? == Revisions::Identical {
            self.print(State::Started)?;
            match self.follow().await {
                // Only a plain copy can bridge the compacted revisions, and it needs permission.
                Err(Stop::Compacted) if self.arguments.overwrite => self.print(State::Compacted)?,
                result => return result,
            }
        }

        // From here on, the target is a plain copy, and each write also sets the owner key.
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
        // This starts the renewals, so that no restored lease expires during the comparison.
        let target_leases = self.writer.leases.refresh().await?;

        if let Some(copied) = self.earlier_copy().await? {
            self.check_earlier_copy(&copied).await?;
            return Ok(Revisions::Different);
        }

        let Some(reason) = self.reason_not_identical().await? else {
            return Ok(Revisions::Identical);
        };

        // A plain copy deletes all keys and leases that the source does not have.
        let is_empty = self.is_target_empty(&target_leases).await?;
        if is_empty || self.arguments.overwrite {
            return Ok(Revisions::Different);
        }

        Err(Stop::different(&format!("the target is not empty and cannot follow: {reason}")))
    }

    /// Returns the copied state, if the target's last write came from a mirror of the same keys.
    async fn earlier_copy(&self) -> Result<Option<Owner>, Stop> {
        let read =
            self.target.call(async |client| client.get(OWNER_KEY, RangeOptions::new()).await);
        let Some(marker) = read.await?.kvs.pop() else { return Ok(None) };

        // Each write of a mirror sets this key, so a later revision came from another client.
        if marker.mod_revision != self.writer.revision {
            return Ok(None);
        }

        let copied = Owner::parse(&marker.value);
        Ok(copied.filter(|copied| copied.names_same_keys(&self.owner)))
    }

    /// Fails if the source may have lost writes that were copied, unless `--overwrite` is set.
    async fn check_earlier_copy(&mut self, copied: &Owner) -> Result<(), Stop> {
        // The writes of a killed mirror may be newer than the first look at the source.
        self.owner = observe(self.source, self.arguments).await?;

        match copied.loss(&self.owner) {
            Some(loss) if !self.arguments.overwrite => Err(self.refuse(loss).await),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the reason why the target cannot continue the source's history, or `None` if it can.
    async fn reason_not_identical(&self) -> Result<Option<String>, Stop> {
        // A target at revision 1 has never had a write, and a prefix is always a plain copy.
        let revision = self.writer.revision;
        if revision == 1 || !self.arguments.prefix.is_empty() {
            return Ok(Some("it has its own keys or leases".to_owned()));
        }

        let source_revision = self.source.header().await?.revision;
        if revision > source_revision {
            return Ok(Some(format!("its revision {revision} is ahead of the source")));
        }

        let mut differences = self.differences();
        let reason = match differences.next().await {
            Ok(None) => return Ok(None),
            Ok(Some(difference)) => format!("{difference} at revision {revision}"),
            Err(Stop::Compacted) => format!("the source has compacted revision {revision}"),
            Err(stop) => return Err(stop),
        };
        Ok(Some(reason))
    }

    /// Returns whether the target has no keys within the scope, and only leases of the source.
    async fn is_target_empty(&self, target_leases: &BTreeSet<i64>) -> Result<bool, Stop> {
        let first_key = self.differences().without_source().next().await?;
        if first_key.is_some() {
            return Ok(false);
        }

        let source_leases = self.source.leases().await?;
        Ok(target_leases.is_subset(&source_leases))
    }

    /// Returns the error for a source that has lost writes, and removes the owner key. A restart
    /// then refuses too, even once the source has passed the copied revision.
    async fn refuse(&mut self, loss: &str) -> Stop {
        self.writer.owner = None;
        if let Err(stop) = self.delete_owner_key().await {
            let error = Failure::from(stop);
            tracing::warn!(%error, "cannot delete the key {OWNER_KEY} in the target; delete it");
        }

        Stop::different(&format!("{loss}, so the target may have the only copy of some writes"))
    }

    /// Deletes the owner key. The writer must have no owner, or it would also set that key.
    async fn delete_owner_key(&mut self) -> Result<(), Stop> {
        let write = vec![Change::Delete(OWNER_KEY.into())];
        self.writer.apply(vec![write]).await
    }

    /// Records the source's present state. Fails if it may lack writes that the target has.
    async fn check_source(&mut self) -> Result<(), Stop> {
        let now = observe(self.source, self.arguments).await?;
        if let Some(loss) = self.owner.loss(&now) {
            let stop =
                if self.is_plain_copy() { self.refuse(loss).await } else { Stop::different(loss) };
            return Err(stop);
        }

        self.owner.revision = now.revision;

        // If no member has reported the history, the known id stays valid for later checks.
        if now.history != 0 {
            self.owner.history = now.history;
        }
        Ok(())
    }

    /// Applies writes that the source has at `revision`.
    async fn apply(&mut self, writes: Vec<Vec<Change>>, revision: i64) -> Result<(), Stop> {
        // The owner key must cover these writes, so that a restart notices if the source lost them.
        self.owner.revision = self.owner.revision.max(revision);
        if self.is_plain_copy() {
            self.writer.owner = Some(self.owner.put());
        }

        self.writer.apply(writes).await
    }

    /// Writes the differences to the source's current revision, and follows from there.
    async fn copy_and_follow(&mut self) -> Result<(), Stop> {
        // The copy must neither replace foreign writes, nor repeat a loss of the source.
        self.writer.check().await?;
        self.check_source().await?;

        self.applied = self.owner.revision;
        self.print(State::Started)?;

        self.copy_differences().await?;
        self.follow().await
    }

    /// Makes the target's keys equal to those of the source at the revision `self.applied`.
    async fn copy_differences(&mut self) -> Result<(), Stop> {
        let mut differences = self.differences();
        let mut write = Vec::new();
        let mut write_bytes = 0;
        let mut is_destructive = false;

        while let Some(difference) = differences.next().await? {
            let change = difference.repair;

            // The owner key is one more operation.
            let is_full = write.len() + 1 >= OPERATIONS_MAX;
            if is_full || write_bytes + change.bytes() > BATCH_BYTES {
                self.apply_copied(take(&mut write), take(&mut is_destructive)).await?;
                self.print(State::Copying { keys: differences.keys })?;
                write_bytes = 0;
            }

            write_bytes += change.bytes();
            write.push(change);
            is_destructive |= difference.is_destructive;
        }

        // Even if this write is empty, it sets the owner key.
        self.apply_copied(write, is_destructive).await
    }

    /// Applies one write of a copy. If it destroys keys, the source must still have its history.
    async fn apply_copied(&mut self, write: Vec<Change>, is_destructive: bool) -> Result<(), Stop> {
        if is_destructive {
            self.check_source().await?;
        }
        self.apply(vec![write], self.applied).await
    }

    /// Applies the source's revisions in rounds, and reports whether it is safe to switch.
    ///
    /// A switch is safe once the source has been idle for the quiet period, and a comparison has
    /// confirmed the target's latest revision.
    async fn follow(&mut self) -> Result<(), Stop> {
        let mut tracking = self.start_tracking().await?;
        loop {
            let Round { lag, is_in_sync, is_idle } = self.run_round(&mut tracking).await?;
            if !is_idle {
                tracking.changed_at = Instant::now();
                if tracking.is_safe {
                    tracking.is_safe = false;
                    self.print(State::NoLongerSafe)?;
                }
            }

            // `safe to switch` remains the last line for as long as it is true.
            if tracking.is_safe {
                continue;
            }
            self.print(if is_in_sync { State::InSync { lag } } else { State::Behind { lag } })?;

            let is_quiet = is_idle && tracking.changed_at.elapsed() >= self.arguments.quiet_period;
            let is_verified = tracking.verified_revision == Some(self.writer.revision);
            // The first comparison does not wait for a pause, so the writers can still be running.
            let needs_first_comparison = is_in_sync && tracking.verified_revision.is_none();

            if is_quiet && is_verified {
                if self.arguments.exit_when_safe {
                    return self.finish().await;
                }

                tracking.is_safe = true;
                self.print(State::Safe)?;
            } else if is_quiet || needs_first_comparison {
                tracking.verified_revision = self.verify().await?;
                // The next check must include all writes during the comparison.
                tracking.source_revision = self.source.header().await?.revision;
            }
        }
    }

    /// Starts to watch the source's revisions that the target lacks.
    async fn start_tracking(&self) -> Result<Tracking, Stop> {
        let watch = self.watch_source(self.applied).await?;
        let source_revision = self.source.header().await?.revision;

        Ok(Tracking {
            watch,
            source_revision,
            changed_at: Instant::now(),
            verified_revision: None,
            is_safe: false,
            stalled_checks: 0,
        })
    }

    async fn watch_source(&self, after: i64) -> Result<SourceWatch, Stop> {
        let events = self.source.watch_after(after).await?;
        Ok(SourceWatch { events, checked_resumptions: None })
    }

    /// Runs one check, and handles a stalled watch. Returns the target's lag, and whether it is in
    /// sync and idle.
    async fn run_round(&mut self, tracking: &mut Tracking) -> Result<Round, Stop> {
        let applied_before = self.applied;
        let written_before = self.writer.revision;
        let check = self.check_or_withdraw(tracking).await?;

        // A busy source is always ahead, so the target is measured against the previous round.
        let is_in_sync = self.applied >= tracking.source_revision;
        let lag = check.source_revision - self.applied;
        tracking.source_revision = check.source_revision;

        let is_stalled = lag > 0 && self.applied == applied_before;
        if is_stalled {
            self.on_stall(tracking).await?;
        } else {
            tracking.stalled_checks = 0;
        }

        // Other applications may continue to use keys and leases outside a prefix.
        let has_prefix = !self.arguments.prefix.is_empty();
        let is_settled = has_prefix || (lag == 0 && check.has_equal_leases);
        let has_written = self.writer.revision != written_before;
        let is_idle = is_in_sync && is_settled && !has_written;

        Ok(Round { lag, is_in_sync, is_idle })
    }

    /// Counts a check in which the watch has delivered nothing, and eventually replaces the watch.
    async fn on_stall(&self, tracking: &mut Tracking) -> Result<(), Stop> {
        tracking.stalled_checks += 1;

        // The waits grow, so that a watch that is only slow eventually has enough time.
        let checks = tracking.stalled_checks;
        if checks >= STALLED_CHECKS_MAX && checks.is_power_of_two() {
            tracking.watch = self.watch_source(self.applied).await?;
        }
        Ok(())
    }

    /// Runs [`Self::check`]. If that fails or is slow, `safe to switch` must not remain the last
    /// line, because the source may have writes that the target lacks.
    async fn check_or_withdraw(&mut self, tracking: &mut Tracking) -> Result<Check, Stop> {
        // The check borrows all of `self`, so the line is prepared before it starts.
        let session = self.session;
        let withdrawal = self.progress(State::NoLongerSafe);
        let time_limit = self.arguments.quiet_period.max(CHECK_TIMEOUT_MIN);

        let mut check = pin!(self.check(&mut tracking.watch));
        let timely_result = timeout(time_limit, &mut check).await;

        let has_succeeded = matches!(timely_result, Ok(Ok(_)));
        if tracking.is_safe && !has_succeeded {
            tracking.is_safe = false;
            session.print(&withdrawal)?;
        }

        match timely_result {
            Ok(result) => result,
            // A slow check may have writes in flight, so it is never cancelled.
            Err(_) => check.await,
        }
    }

    /// Follows the source for one interval, and then checks both sides and their leases.
    async fn check(&mut self, watch: &mut SourceWatch) -> Result<Check, Stop> {
        self.replay(watch, Instant::now() + CHECK_INTERVAL).await?;

        // A source that has lost its data has no leases. Revoking them would delete their keys.
        self.check_source().await?;
        let has_equal_leases = self.writer.leases.reconcile(self.applied).await?;

        self.writer.check().await?;
        let source_revision = self.source.header().await?.revision;
        Ok(Check { source_revision, has_equal_leases })
    }

    /// Applies the source's revisions until the deadline.
    async fn replay(&mut self, watch: &mut SourceWatch, deadline: Instant) -> Result<(), Stop> {
        while Instant::now() < deadline {
            let Batch { writes, last_revision } = self.receive_batch(watch, deadline).await?;

            // A restored source would overwrite keys of which the target has the only copy.
            let resumptions = Some(watch.events.resumptions());
            if watch.checked_resumptions != resumptions {
                self.check_source().await?;
                watch.checked_resumptions = resumptions;
            }

            self.apply(writes, last_revision).await?;
            self.applied = last_revision;
        }

        Ok(())
    }

    /// Collects the source's next revisions until the batch is full or the source pauses. It waits
    /// for the first write only until the deadline.
    async fn receive_batch(
        &self,
        watch: &mut SourceWatch,
        deadline: Instant,
    ) -> Result<Batch, Stop> {
        let scope = self.scope();
        let mut batch = Batch { writes: Vec::new(), last_revision: self.applied };
        let mut bytes = 0;
        let mut wait_until = deadline;

        while batch.writes.len() < WINDOW_MAX && bytes < BATCH_BYTES {
            // The only error is the timeout, which ends the batch.
            let Ok(next) = timeout_at(wait_until, watch.events.next()).await else { break };
            let changes = next.map_err(|error| self.source.stop(error))?;

            // Older etcd releases report progress too early, so a resumed watch has a gap.
            if changes.revision != batch.last_revision + 1 {
                *watch = self.watch_source(batch.last_revision).await?;
                break;
            }
            batch.last_revision = changes.revision;

            let all_changes = changes.events.into_iter().map(Change::of);
            let write: Vec<_> = all_changes.filter(|change| scope.contains(change.key())).collect();
            if write.is_empty() {
                continue;
            }

            bytes += write.iter().map(Change::bytes).sum::<usize>();
            batch.writes.push(write);

            // A batch that has a write waits only briefly for more, which keeps the lag low.
            wait_until = Instant::now() + BATCH_DELAY;
        }

        Ok(batch)
    }

    /// Compares all keys, and fails if one differs. Returns the target's verified revision, or
    /// `None` if a compaction has interrupted the comparison.
    async fn verify(&mut self) -> Result<Option<i64>, Stop> {
        let mut differences = self.differences();
        match differences.next().await {
            Ok(None) => {
                self.print(State::Verified { keys: differences.keys })?;
                Ok(Some(self.writer.revision))
            }
            Ok(Some(difference)) => {
                // If it is the source that has changed, the error must not blame the target.
                self.check_source().await?;
                Err(Stop::different(&format!(
                    "the target differs from the source's revision {}: {difference}",
                    self.applied
                )))
            }
            Err(Stop::Compacted) => Ok(None),
            Err(stop) => Err(stop),
        }
    }

    /// Removes the owner key, and reports that it is safe to switch.
    async fn finish(&mut self) -> Result<(), Stop> {
        if let Some(owner) = self.writer.owner.take() {
            self.delete_owner_key().await?;
            // The last line must still describe the target as a plain copy.
            self.writer.owner = Some(owner);
        }

        self.print(State::Safe)
    }

    fn is_plain_copy(&self) -> bool {
        self.writer.owner.is_some()
    }

    fn scope(&self) -> Scope<'a> {
        let revisions =
            if self.is_plain_copy() { Revisions::Different } else { Revisions::Identical };
        Scope { prefix: &self.arguments.prefix, revisions }
    }

    /// Starts a comparison of both sides at the revisions that should be equal.
    fn differences(&self) -> Differences<'a> {
        let source = SideAt { side: self.source, revision: self.applied };
        let target = SideAt { side: self.target, revision: self.writer.revision };
        Differences::new(source, target, self.scope())
    }

    fn progress(&self, state: State) -> Progress {
        Progress {
            state,
            source_revision: self.applied,
            target_revision: self.writer.revision,
            revisions: self.scope().revisions,
        }
    }

    /// Prints a line, unless it repeats the last line or updates it too soon.
    fn print(&mut self, state: State) -> Result<(), Stop> {
        let progress = self.progress(state);
        if self.printed.is_some_and(|last| last.suppresses(progress)) {
            return Ok(());
        }

        self.printed = Some(Printed { progress, at: Instant::now() });
        self.session.print(&progress)?;
        Ok(())
    }
}

impl Printed {
    /// Returns whether `next` repeats this line, or only updates its numbers too soon.
    fn suppresses(self, next: Progress) -> bool {
        let is_same_state = discriminant(&self.progress.state) == discriminant(&next.state);
        let is_recent = self.at.elapsed() < REPORT_INTERVAL;

        self.progress == next || (is_same_state && is_recent)
    }
}
