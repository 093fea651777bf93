//! The checks of restores, of times, and of the promises in the status.

use std::rc::Rc;
use std::time::Duration;

use quorate_archive::{
    Bypass, Error, Executor, Key, Moment, Reader, Restored, Source, archive_names,
};
use quorate_proto::entry::ArchiveRecord;
use quorate_replica::RawStateMachine;
use quorate_state::time::{CLOCK_TOLERANCE, Selection};

use super::cluster::{Cluster, Committed, empty_state};
use super::leader::{CHECK_INTERVAL, Runner};
use super::names::{Kind, Name};
use super::target::{Aim, Checksum, Immediate, Remote};
use super::{START, Site};
use crate::checkers::ensure;
use crate::runner::Mark;
use crate::world::{SECOND, Time};

/// The largest error of a recorded time: that of a clock that still agrees, and the rounding.
const TIME_ERROR_MAX: Duration = CLOCK_TOLERANCE.saturating_add(Duration::from_secs(1));

/// The time that a leader may need to give up a bad sector, and to upload a checkpoint.
const REPAIR_TIME: Duration = Duration::from_secs(25);

/// The listings and downloads of one check, apart from one for each upload.
const READS_PER_CHECK_MAX: u64 = 7;

/// A revision that a leader has promised.
pub(super) struct PromisedPoint {
    runner: Rc<Runner>,
    source: Source,
    revision: i64,
    /// The true time until which the retention covers it.
    until: Duration,
}

impl Site<'_> {
    /// Runs a random check about every second.
    pub(super) fn maybe_check(&mut self) {
        let leaders = self.leaders();
        if leaders.is_empty() || !self.world.one_in(4) {
            return;
        }

        let runner = &leaders[self.world.index(leaders.len())];
        match self.world.below(8) {
            0..3 => self.check_random_restore(runner),
            3 | 4 => self.check_read_at_time(&runner.cluster.borrow()),
            5 | 6 if !self.is_lossy => {
                self.remember_promise(runner);
                self.check_earlier_promise();
            }
            // A copy deletes expired points that this leader still promises until its next check.
            7 if !self.is_lossy && !self.has_copies => {
                let kept = self.keeps_promise(runner);
                ensure!(kept.is_ok(), Backup, "the target has lost nothing, but: {kept:?}");
            }
            _ => self.check_random_restore(runner),
        }
    }

    /// Ends all faults, and checks that each leader recovers.
    pub(super) fn check_recovery(&mut self) {
        self.heal_target();
        self.world.storage.borrow_mut().blind_spot = None;
        self.world.storage.borrow_mut().cuts_listings = false;
        self.world.storage.borrow_mut().aim = Aim::Idle;
        for cluster in &self.clusters {
            cluster.borrow_mut().hosts.iter_mut().for_each(|host| host.skew = 0);
        }
        while self.world.storage.borrow().has_late_changes()
            || self.processes.iter().any(|process| !process.runner.is_leader())
        {
            self.tick();
        }
        self.run_for(5 * SECOND);
        for cluster in &self.clusters {
            let size = cluster.borrow().hosts.len();
            for host in 0..size {
                cluster.borrow_mut().set_retention(&self.world, host, Some(self.retention));
            }
        }

        if self.is_lossy {
            self.run_for(2 * SECOND);
            self.damage_last_log();
        }

        // The guide's bound: a loss just after one reading pass is found by the end of the next.
        let objects = self.world.storage.borrow().objects.len();
        let passes = CHECK_INTERVAL * u32::try_from(2 * objects).expect("there are few");
        let deadline = self.world.monotonic() + self.retention / 7 + passes + REPAIR_TIME;
        while let Err(problem) = self.leaders().iter().try_for_each(|it| self.is_green(it)) {
            ensure!(self.world.monotonic() < deadline, Backup, "no recovery in time: {problem}");
            self.run_for(10 * SECOND);
        }

        if self.clusters.len() == 1 && self.retention < Duration::from_mins(2) {
            self.check_full_target();
        } else if self.clusters.len() == 1 && !self.is_lossy {
            self.check_idle_requests();
        }
    }

    pub(super) fn run_for(&mut self, duration: Time) {
        let end = self.world.now.get() + duration;
        while self.world.now.get() < end {
            self.tick();
        }
    }

    fn leaders(&self) -> Vec<Rc<Runner>> {
        let runners = self.processes.iter().map(|process| &process.runner);
        runners.filter(|runner| runner.is_leader()).cloned().collect()
    }

    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&Reader<'_, Bypass<'_, Remote, Immediate>, Immediate>) -> T,
    ) -> T {
        let target = Remote::new(&self.world, None);
        work(&Reader::new(&Bypass::new(&target, &Immediate), &Immediate, &Checksum, &empty_state))
    }

    /// Restores a point, and checks the result if there is one.
    fn restore(
        &mut self,
        runner: &Runner,
        source: &Source,
        at: Option<Moment>,
    ) -> Result<(), Error> {
        let restored = self.read(|reader| reader.restore(source, at));
        self.note(format_args!("restore of {at:?}: {:?}", restored.as_ref().map(|it| it.point)));
        self.marks.hit(match (&restored, at) {
            (Err(_), _) => Mark::RestoreRefused,
            (Ok(_), None) => Mark::RestoredEnd,
            (Ok(_), Some(Moment::Revision(_))) => Mark::RestoredRevision,
            (Ok(_), Some(Moment::Time(_))) => Mark::RestoredTime,
        });

        check_restored(&runner.cluster.borrow(), &restored?, at);
        Ok(())
    }

    fn check_random_restore(&mut self, runner: &Runner) {
        let Some(mut source) = source_of(runner) else { return };
        if self.clusters.len() == 1 && self.world.one_in(2) {
            source = Source::default();
        }

        let revision = runner.cluster.borrow().state.store().status().revision;
        let recent = revision - self.world.magnitude(1, 60).cast_signed() + 2;
        let at = match self.world.below(5) {
            0 => None,
            1 | 2 => Some(Moment::Revision(recent.max(1))),
            _ => Some(Moment::Time(self.random_time())),
        };
        self.restore(runner, &source, at).ok();
        if at.is_none() {
            self.check_verification(&source);
        }
    }

    /// Checks the verification of the whole target, and of each archive in it.
    pub(super) fn check_all_verifications(&mut self) {
        self.check_verification(&Source::default());

        let target = Remote::new(&self.world, None);
        for name in Immediate.block_on(archive_names(&target)).unwrap_or_default() {
            self.check_verification(&Source { archive: Some(name), term: None });
        }
    }

    /// If a verification passes, checks that the URL in its result restores without consent.
    fn check_verification(&mut self, source: &Source) {
        let Ok(verified) = self.read(|reader| reader.verify(source, u64::MAX)) else { return };
        if !verified.errors.is_empty() {
            return;
        }

        self.marks.hit(Mark::BackupVerified);
        let restored = self.read(|reader| reader.restore(&source_at(&verified.url), None));
        let missing = restored.map(|restored| restored.missing);
        ensure!(
            missing.as_ref().is_ok_and(Vec::is_empty),
            Backup,
            "the verification passes with {verified:?}, but the restore yields {missing:?}"
        );
    }

    /// Returns a second of the run, mostly a recent one.
    fn random_time(&self) -> u64 {
        let age = self.world.magnitude(1, 100) - 1;
        self.world.true_time().as_secs().saturating_sub(age).max(START.as_secs())
    }

    fn check_read_at_time(&mut self, cluster: &Cluster) {
        let time = self.random_time();
        let store = cluster.state.store().status();
        let times = cluster.state.times();
        let (lowest, highest) = match times.revision_at(time, store.revision, None) {
            Selection::Unknown => return,
            Selection::Exact(revision) => {
                self.marks.hit(Mark::TimeSelected);
                (revision, revision)
            }
            Selection::Ambiguous { lowest, highest } => {
                self.marks.hit(Mark::TimeAmbiguous);

                // The last revision whose time a compaction has dropped stands for all before it.
                let is_forgotten = lowest < store.compacted && times.time_of(lowest).is_none();
                (if is_forgotten { 1 } else { lowest }, highest)
            }
        };

        if cluster.has_wrong_times {
            return;
        }

        let mut previous = 1;
        for entry in &cluster.log {
            let is_misplaced = entry.revision <= lowest && follows(entry, time)
                || highest < entry.revision && precedes(entry, time);
            ensure!(
                entry.revision == previous || !is_misplaced,
                Restore,
                "time {time} selects revisions {lowest} to {highest}, but {} was written at {:?}",
                entry.revision,
                entry.time
            );
            previous = entry.revision;
        }
    }

    fn remember_promise(&mut self, runner: &Rc<Runner>) {
        let promise = runner.progress.borrow().promise;
        let (Some(period), Some(source)) = (promise, source_of(runner)) else { return };
        let count = (period.last_revision - period.first_revision).cast_unsigned();
        if count == 0 {
            return;
        }

        let revision = period.last_revision - self.world.below(count).cast_signed();
        let cluster = runner.cluster.borrow();
        let entry = cluster.log.iter().find(|entry| entry.revision == revision);
        let until = entry.expect("a promised revision is committed").time + self.retention;
        self.promised.push(PromisedPoint { runner: runner.clone(), source, revision, until });
    }

    /// Restores the promised point that expires next.
    fn check_earlier_promise(&mut self) {
        let now = self.world.true_time();
        self.promised.retain(|point| now < point.until);
        let Some(point) = self.promised.iter().min_by_key(|point| point.until) else { return };

        let runner = point.runner.clone();
        let source = point.source.clone();
        let revision = point.revision;
        let result = self.restore(&runner, &source, Some(Moment::Revision(revision)));
        ensure!(result.is_ok(), Backup, "revision {revision} was promised, but: {result:?}");
    }

    /// Fails unless the archive has each point that the leader promises now.
    fn keeps_promise(&self, runner: &Runner) -> Result<(), String> {
        let promise = runner.progress.borrow().promise;
        let (Some(period), Some(source)) = (promise, source_of(runner)) else { return Ok(()) };

        let verified =
            self.read(|reader| reader.verify(&source, u64::MAX)).map_err(|it| it.to_string())?;
        let mut periods = verified.periods.iter();
        if periods
            .any(|[from, to]| from.index <= period.first_index && period.last_index <= to.index)
        {
            return Ok(());
        }
        Err(format!("the promise is {period:?}, and the archive has {verified:?}"))
    }

    /// Fails unless a leader reports no error, and truly promises the last write.
    fn is_green(&self, runner: &Runner) -> Result<(), String> {
        let progress = runner.progress.borrow().clone();
        let log = &runner.cluster.borrow().log;
        let last_write = log.iter().rposition(|entry| entry.is_write).map_or(0, |it| it as u64 + 1);

        let is_current = progress.promise.is_some_and(|period| last_write <= period.last_index);
        if !is_current || !progress.errors.is_empty() || progress.has_lost_objects {
            return Err(format!("entry {last_write} is the last write: {progress:?}"));
        }
        if let Some(path) = self.find_foreign_object(runner) {
            return Err(format!("the leader stays in an archive to which a copy has added {path}"));
        }
        self.keeps_promise(runner)
    }

    /// Returns an object in a leader's archive whose term its log lacks.
    fn find_foreign_object(&self, runner: &Runner) -> Option<String> {
        let archive = runner.progress.borrow().archive.clone()?;
        let cluster = runner.cluster.borrow();
        let spans = cluster.state.lineage().spans();
        let terms = Vec::from_iter(spans.iter().map(|span| format!("{:016x}", span.id)));
        let is_foreign =
            |name: Name<'_>| name.archive == archive && terms.iter().all(|term| term != name.term);

        let storage = self.world.storage.borrow();
        let mut uploaded = storage.objects.keys().filter(|path| storage.arrived.contains(*path));
        uploaded.find(|path| is_foreign(Name::of(path))).cloned()
    }

    /// Fills the target for longer than the retention. One intact checkpoint must remain.
    fn check_full_target(&mut self) {
        self.fill_target();
        self.run_for((self.retention * 5 / 4 + REPAIR_TIME).as_secs() * SECOND);

        let runner = self.leaders().pop().expect("the only cluster has a leader");
        let source = Source { term: None, ..source_of(&runner).expect("it has an archive") };
        let found = self.has_intact_checkpoint(&source);
        ensure!(found.is_ok(), Backup, "the last point of a full target is gone: {found:?}");

        self.check_leftovers(&runner);
    }

    /// Fails unless a restore can load a whole checkpoint.
    pub(super) fn has_intact_checkpoint(&self, source: &Source) -> Result<(), String> {
        let verified = self.read(|reader| reader.verify(source, u64::MAX));
        let verified = verified.map_err(|error| error.to_string())?;
        if verified.periods.is_empty() { Err(format!("{verified:?}")) } else { Ok(()) }
    }

    /// Checks that an intact and expired checkpoint has outlived all other uploads, even those that
    /// were interrupted or are damaged.
    fn check_leftovers(&self, runner: &Runner) {
        let storage = self.world.storage.borrow();
        let mut readable = storage.objects.clone();
        if let Some(bad_sector) = &storage.bad_sector {
            readable.retain(|path, _| !path.starts_with(bad_sector));
        }

        let record = runner.cluster.borrow().record().expect("it has an archive");
        let newest = record.announced.expect("it has a checkpoint");
        let leftovers =
            self.world.ledger.borrow().leftovers(&archive_of(record), newest, &readable);

        let own_term = runner.progress.borrow().term_id.map(|id| format!("{id:016x}"));
        for name in leftovers.unwrap_or_default() {
            // The leader keeps the value files of its next checkpoint.
            let is_own = own_term.as_deref() == Some(name.term);
            let is_pending = is_own && name.kind == Kind::Values && newest < name.index;
            ensure!(is_pending, Backup, "a full target keeps the expired {}", name.folder);
        }
    }

    fn check_idle_requests(&mut self) {
        const SECONDS: u64 = 10;
        let count = |site: &Self| {
            let storage = site.world.storage.borrow();
            (storage.reads, storage.uploads)
        };

        let (reads_before, uploads_before) = count(self);
        self.run_for(SECONDS * SECOND);
        let (reads_after, uploads_after) = count(self);

        // A checkpoint needs a few listings of its own.
        let reads = reads_after - reads_before;
        let uploads = uploads_after - uploads_before;
        ensure!(
            reads <= SECONDS * READS_PER_CHECK_MAX + 3 * uploads,
            Backup,
            "an idle leader made {reads} reads and {uploads} uploads in {SECONDS} checks"
        );
    }
}

/// Returns the branch to which a leader uploads.
fn source_of(runner: &Runner) -> Option<Source> {
    let progress = runner.progress.borrow();
    Some(Source { archive: Some(progress.archive.clone()?), term: Some(progress.term_id?) })
}

/// Returns the source that a URL of the form `target/ARCHIVE` or `target/ARCHIVE/TERM` names.
fn source_at(url: &str) -> Source {
    let mut names = url.split('/').skip(1);
    let archive = names.next().map(str::to_owned);
    let term = names.next().map(|term| u64::from_str_radix(term, 16).expect("it is a term"));
    Source { archive, term }
}

fn check_restored(cluster: &Cluster, restored: &Restored, at: Option<Moment>) {
    let Restored { state, point, warnings, missing, .. } = restored;
    ensure!(missing.is_empty(), Restore, "{point:?} lacks {missing:?}");

    let digest = cluster.entry(point.index).map(|entry| entry.digest);
    ensure!(
        digest == Some(state.digest()),
        Restore,
        "{point:?} has a state that the log never had"
    );

    match at {
        None => {}
        Some(Moment::Revision(revision)) => {
            let before = cluster.entry(point.index - 1).map_or(1, |entry| entry.revision);
            let is_exact = before < revision || revision == 1 || !warnings.is_empty();
            ensure!(
                point.revision == revision && is_exact,
                Restore,
                "{point:?} is not the write of revision {revision}"
            );
        }
        Some(Moment::Time(_)) if cluster.has_wrong_times => {}
        Some(Moment::Time(time)) => {
            for (index, entry) in (1..).zip(&cluster.log).filter(|(_, entry)| entry.is_write) {
                let is_misplaced =
                    if index <= point.index { follows(entry, time) } else { precedes(entry, time) };

                // A write without an effect may be on either side.
                let has_effect =
                    cluster.entry(index - 1).is_some_and(|it| it.digest != entry.digest);
                ensure!(
                    !(is_misplaced && has_effect),
                    Restore,
                    "time {time} selects {point:?}, but entry {index} was written at {:?}",
                    entry.time
                );
            }
        }
    }
}

fn follows(entry: &Committed, time: u64) -> bool {
    Duration::from_secs(time) + TIME_ERROR_MAX < entry.time
}

fn precedes(entry: &Committed, time: u64) -> bool {
    entry.time + TIME_ERROR_MAX < Duration::from_secs(time)
}

/// Returns the name of a record's archive.
pub(super) fn archive_of(record: ArchiveRecord) -> String {
    format!("{:016x}-{}", record.id, Checksum.id())
}
