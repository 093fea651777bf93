//! The work of a leader.
//!
//! Two loops run side by side, so that a large checkpoint never delays the log. One uploads the
//! applied entries (`log.rs`). The other checks the archive (`audit.rs`), deletes expired objects
//! (`retention.rs`), and adds checkpoints (`checkpoint.rs`, `values.rs`). If either finds a loss
//! or another writer, both end, and the leader opens the archive again (`open.rs`). If it begins
//! a new one, it warns of newer data beside it (`newer.rs`).

mod audit;
mod checkpoint;
mod log;
pub(crate) mod member;
mod newer;
mod open;
pub(crate) mod retention;
mod unreadable;
pub(crate) mod values;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use quorate_proto::entry::{ArchiveRecord, RestorablePeriod};

use self::audit::Audit;
use self::member::{Member, Notice, Progress, Settings, Task, View};
use self::retention::{Expiry, Uptime};
use self::unreadable::LimitedAttempts;
use crate::objects::Archive;
use crate::objects::names::{Folder, Kind, LogObject, archive_name};
use crate::{Error, Key, Target};

/// The time between two uploads of the log, and the shortest pause of any other work.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause before a leader tries again to open the archive.
const OPEN_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause of a loop that waits for the other one's record.
const RECORD_PAUSE: Duration = Duration::from_millis(10);

/// Maintains the archive of the cluster in `target`. The runner drops the future after the term.
pub async fn lead(
    member: &impl Member,
    target: &impl Target,
    key: &dyn Key,
    settings: Settings,
) -> Infallible {
    let mut state = State::default();
    state.progress.started_at = member.now();
    let target = &LimitedAttempts::new(member, target);
    let uploader = Uploader { member, target, key, settings, state: RefCell::new(state) };
    uploader.publish();

    // The audit outlives each opening, so that interruptions do not restart its reading.
    let mut audit = Audit::default();
    let mut pause = UPLOAD_INTERVAL;
    loop {
        let interrupt = match uploader.open().await {
            Ok(()) => {
                pause = UPLOAD_INTERVAL;
                uploader.run(&mut audit).await
            }
            Err(interrupt) => interrupt,
        };
        uploader.on_interrupt(interrupt);
        audit.on_interrupt();

        // The pause doubles while the opening fails. Its bound lets the uploads resume soon.
        member.sleep(pause).await;
        pause = (2 * pause).min(OPEN_PAUSE_MAX).min(settings.check_interval);
    }
}

/// A reason why a piece of work has ended early.
#[derive(Debug)]
enum Interrupt {
    /// The target or the member has failed. The work can be repeated.
    Failed(Error),
    /// The archive lacks the entry after this index.
    LostLog { after: u64 },
    /// The archive lacks the checkpoint with which the period begins.
    LostPeriod,
    /// Another copy of the cluster has written to the archive.
    Forked,
}

impl From<Error> for Interrupt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The uploads of one term. Each file of this module has some of the methods.
struct Uploader<'a, M, T> {
    member: &'a M,
    target: &'a T,
    key: &'a dyn Key,
    settings: Settings,
    /// The state of both loops. It is never borrowed during a step.
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The archive. It is ahead of the replicated record, which no other member can change now.
    record: ArchiveRecord,
    /// The source of `record.uptime_ms`. It is absent until the record is loaded.
    uptime: Option<Uptime>,
    /// The last time at which the record was committed. It is absent if the next step needs that.
    recorded_at: Option<Duration>,
    /// True while a loop commits the record.
    is_recording: bool,
    expiry: Expiry,
    log: log::Position,
    newest: Option<checkpoint::Newest>,
    /// The number of values that the member lacked in its last view.
    lost_values: u64,
    /// The objects that were found damaged. Listings still show them.
    damaged_logs: BTreeSet<LogObject>,
    damaged_checkpoints: BTreeSet<Folder>,
    values: values::Known,
    /// The index after which the next opening uploads the log again.
    lost_after: Option<u64>,
    /// True once this leader has logged the newer archive.
    has_reported_newer: bool,
    progress: Progress,
}

impl State {
    /// Begins the period at a checkpoint, or moves its beginning there.
    fn begin_period_at(&mut self, checkpoint: Folder) {
        let Folder { index, revision, nonce, .. } = checkpoint;
        let reached = self.record.period.filter(|period| index < period.last_index);
        self.record.period = Some(RestorablePeriod {
            checkpoint: nonce,
            first_index: index,
            first_revision: revision,
            last_index: reached.map_or(index, |period| period.last_index),
            last_revision: reached.map_or(revision, |period| period.last_revision),
        });

        // The entries up to the checkpoint are no longer needed.
        self.log.uploaded = self.log.uploaded.max(index);
        self.damaged_logs.retain(|object| index < object.last);
    }

    /// Withdraws the promise. The next checkpoint begins a new period.
    fn end_period(&mut self) {
        self.record.has_gap |= self.record.period.is_some();
        self.record.period = None;
    }

    /// Shortens the period to the entry `after`, from which the log must be uploaded again.
    fn on_lost_log(&mut self, after: u64) {
        self.progress.has_lost_objects = true;
        self.lost_after = Some(after);

        // The period keeps at least its checkpoint. Only the revision of that one is known.
        if let Some(period) = &mut self.record.period {
            period.last_index = period.last_index.min(after).max(period.first_index);
            period.last_revision = period.first_revision;
        }
    }

    /// Continues in an empty archive, and forgets the objects of the old one.
    fn switch_archive(&mut self, record: ArchiveRecord) {
        self.record = ArchiveRecord { has_gap: true, ..record };
        self.lost_after = None;
        self.has_reported_newer = false;
        self.damaged_logs.clear();
        self.damaged_checkpoints.clear();
        self.values = values::Known::default();
    }
}

impl<'a, M: Member, T: Target> Uploader<'a, M, T> {
    /// Runs both loops until one is interrupted.
    async fn run(&self, audit: &mut Audit) -> Interrupt {
        let log = pin!(self.keep_log());
        let maintenance = pin!(self.maintain(audit));
        let (Err(interrupt), _) = select(log, maintenance).await.factor_first();
        interrupt
    }

    /// Checks the archive, deletes expired objects, and adds checkpoints.
    async fn maintain(&self, audit: &mut Audit) -> Result<Infallible, Interrupt> {
        let mut check = Schedule::default();
        let mut checkpoint = Schedule::default();

        loop {
            // Deletions come first, because a full target needs them to accept anything.
            if check.is_due(self.member.now()) {
                self.check_and_expire(audit, &mut check).await?;
            }

            if !self.needs_checkpoint() {
                // The error of an earlier attempt would otherwise stay in the status.
                self.settle(Task::Checkpoint, Ok(()))?;
            } else if checkpoint.is_due(self.member.now()) {
                self.try_checkpoint(&mut checkpoint).await?;
            }

            self.member.sleep(UPLOAD_INTERVAL).await;
        }
    }

    /// Adds a checkpoint, and schedules the next attempt.
    async fn try_checkpoint(&self, schedule: &mut Schedule) -> Result<(), Interrupt> {
        let begun = self.member.now();
        let added = self.add_checkpoint().await;
        let now = self.member.now();

        if added.is_ok() {
            schedule.on_success(now);
        } else {
            // A large state is expensive to capture, so at most half the time goes to that.
            let elapsed = now - begun;
            schedule.on_failure(now + elapsed, self.check_interval(None));
        }
        self.settle(Task::Checkpoint, added)
    }

    /// Checks the archive, deletes its expired objects, and schedules the next check.
    async fn check_and_expire(
        &self,
        audit: &mut Audit,
        schedule: &mut Schedule,
    ) -> Result<(), Interrupt> {
        // The log grows during the listing, so a later period could need unlisted objects.
        let period = self.period();

        // A hung network mount returns no error, and an idle cluster has no upload that could be
        // late. The age of this listing then reveals the fault.
        self.set_listing_since(Some(self.member.now()));
        let listed = self.list().await;
        self.set_listing_since(None);

        let listing = match listed {
            Ok(listing) => listing,
            Err(interrupt) => {
                schedule.on_failure(self.member.now(), self.check_interval(None));
                return self.settle(Task::Check, Err(interrupt));
            }
        };

        let compared = self.check_other_archives().await;
        self.settle(Task::Comparison, compared.map_err(Interrupt::Failed))?;

        let checked = self.check(audit, &listing, period).await;
        let has_passed = checked.is_ok();
        self.settle(Task::Check, checked)?;

        // An object that cannot be checked must not stop the deletions, or the target would fill.
        let expired = self.expire(&listing).await;
        self.settle(Task::Retention, expired)?;

        let interval = self.check_interval(Some(&listing));
        if has_passed {
            schedule.on_success(self.member.now() + interval);
        } else {
            schedule.on_failure(self.member.now(), interval);
        }
        Ok(())
    }

    fn set_listing_since(&self, time: Option<Duration>) {
        self.state.borrow_mut().progress.listing_since = time;
        self.publish();
    }

    /// Reports the success or the failure of a task. Returns any other interruption to the caller.
    fn settle(&self, task: Task, outcome: Result<(), Interrupt>) -> Result<(), Interrupt> {
        match outcome {
            Ok(()) => {
                self.state.borrow_mut().progress.errors.remove(&task);
            }
            Err(Interrupt::Failed(error)) => {
                self.state.borrow_mut().progress.errors.insert(task, error);
            }
            Err(other) => return Err(other),
        }

        self.publish();
        Ok(())
    }

    /// Prepares the next opening of the archive.
    fn on_interrupt(&self, interrupt: Interrupt) {
        let mut state = self.state.borrow_mut();

        // Both loops have ended. The status must show neither their promise nor a pending listing.
        state.log.complete_at = None;
        state.progress.listing_since = None;
        state.is_recording = false;

        // A new entry gives this term a new segment, even if the target has lost all of them.
        if !matches!(interrupt, Interrupt::Failed(_)) {
            state.recorded_at = None;
        }

        match interrupt {
            Interrupt::Failed(error) => {
                state.progress.errors.insert(Task::Check, error);
            }
            Interrupt::LostLog { after } => state.on_lost_log(after),
            Interrupt::LostPeriod => {
                state.progress.has_lost_objects = true;
                state.end_period();
            }
            Interrupt::Forked => {
                self.member.notice(Notice::Forked);
                let record = self.begin_archive(Some(state.record));
                state.switch_archive(record);
            }
        }

        drop(state);
        self.publish();
    }

    /// Derives the progress from the state, and reports it.
    fn publish(&self) {
        let mut state = self.state.borrow_mut();
        let State { record, uptime, log, newest, progress, .. } = &mut *state;

        // A leader promises nothing until it has seen the log reach its state once.
        progress.promise = record.period.filter(|_| log.complete_at.is_some());
        if progress.promise.is_some() {
            progress.complete_at = log.complete_at;
            progress.has_lost_objects = false;
        }

        if uptime.is_some() {
            progress.archive = Some(archive_name(record.id, self.key));
            progress.retention = Some(Duration::from_secs(record.retention));
        }
        progress.has_gap = record.has_gap;
        progress.checkpoint_age = newest.map(|newest| retention::age(record, newest.folder));
        self.member.report(progress);
    }

    /// Commits the record. Its success proves that this member was still the leader.
    async fn record(&self) -> Result<(), Error> {
        // An earlier record of the other loop could otherwise be committed later, and undo this.
        while self.state.borrow().is_recording {
            self.member.sleep(RECORD_PAUSE).await;
        }

        self.advance_uptime();
        let record = self.state.borrow().record;
        self.state.borrow_mut().is_recording = true;
        let committed = self.member.record(record).await;
        self.state.borrow_mut().is_recording = false;
        committed?;
        self.view().await?;

        // The other loop may have changed the retention meanwhile, which needs another record.
        let mut state = self.state.borrow_mut();
        if state.record.retention == record.retention {
            state.recorded_at = Some(self.member.now());
        }
        Ok(())
    }

    /// Describes the local state, whose last command must be of this leader's term.
    async fn view(&self) -> Result<View, Error> {
        let view = self.member.view().await?;
        self.term_id(&view)?;
        self.state.borrow_mut().lost_values = view.lost_values.len() as u64;
        Ok(view)
    }

    fn term_id(&self, view: &View) -> Result<u64, Error> {
        let own =
            view.lineage.spans().last().filter(|span| span.term.value() == self.settings.term);
        own.map(|span| span.id).ok_or_else(|| Error::new("another member has become the leader"))
    }

    /// Names a new folder of this term.
    fn new_folder(&self, kind: Kind, index: u64, view: &View) -> Result<Folder, Error> {
        self.advance_uptime();
        Ok(Folder {
            index,
            uptime_ms: self.state.borrow().record.uptime_ms,
            kind,
            term: self.term_id(view)?,
            revision: view.revision,
            nonce: u32::try_from(self.member.random() >> u32::BITS).expect("half of the bits fit"),
        })
    }

    fn archive(&self) -> Archive<'a, T> {
        Archive::new(self.target, self.key, archive_name(self.state.borrow().record.id, self.key))
    }

    fn period(&self) -> Option<RestorablePeriod> {
        self.state.borrow().record.period
    }
}

/// The time of the next attempt at some work. The pauses after failures double.
#[derive(Debug, Default)]
struct Schedule {
    due_at: Duration,
    pause: Duration,
}

impl Schedule {
    fn is_due(&self, now: Duration) -> bool {
        self.due_at <= now
    }

    fn on_success(&mut self, due_at: Duration) {
        *self = Self { due_at, pause: Duration::ZERO };
    }

    fn on_failure(&mut self, now: Duration, pause_max: Duration) {
        self.pause = (2 * self.pause).max(UPLOAD_INTERVAL).min(pause_max);
        self.due_at = now + self.pause;
    }
}
