//! The runner of one leader's uploads.

use std::cell::RefCell;
use std::convert::Infallible;
use std::io::{Cursor, Read};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_archive::{Error, Gap, Limits, Member, Notice, Progress, Settings, Values, View, lead};
use quorate_log::Block;
use quorate_proto::entry::{ArchiveRecord, BackupProgress, RestorablePeriod};
use quorate_raft::Index;
use quorate_state::{Request, ServerState};

use super::checks::archive_of;
use super::cluster::{Cluster, Leader, TARGET, replay};
use super::target::{Checksum, Remote};
use super::{TICK, World};
use crate::checkers::ensure;
use crate::world::{SECOND, Time};

/// The time between two checks of the archive.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Process {
    pub(super) runner: Rc<Runner>,
    uploads: Pin<Box<dyn Future<Output = Infallible>>>,
    /// The time at which a former leader notices the end of its term.
    pub(super) ends_at: Time,
}

pub(super) struct Runner {
    world: Rc<World>,
    pub(super) cluster: Rc<RefCell<Cluster>>,
    pub(super) leader: Leader,
    /// The state of a former leader that is cut off.
    stale: RefCell<Option<ServerState>>,
    pub(super) progress: RefCell<Progress>,
}

impl Process {
    pub(super) fn start(
        world: &Rc<World>,
        cluster: &Rc<RefCell<Cluster>>,
        leader: Leader,
        limits: Limits,
    ) -> Self {
        let runner = Rc::new(Runner {
            world: world.clone(),
            cluster: cluster.clone(),
            leader,
            stale: RefCell::default(),
            progress: RefCell::default(),
        });
        let settings = Settings {
            term: leader.term,
            target: TARGET,
            retention: cluster.borrow().hosts[leader.host].retention,
            continues_restore: cluster.borrow().continues_restore,
            accepts_new_archive: cluster.borrow().accepts_new_archive,
            check_interval: CHECK_INTERVAL,
            limits,
        };

        let member = runner.clone();
        let target = Remote::new(world, Some(world.next()));
        let uploads = Box::pin(async move { lead(&*member, &target, &Checksum, settings).await });
        Self { runner, uploads, ends_at: Time::MAX }
    }

    pub(super) fn poll(&mut self) {
        let Poll::Pending = self.uploads.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    }
}

impl Runner {
    pub(super) fn is_leader(&self) -> bool {
        self.cluster.borrow().leader == Some(self.leader)
    }

    /// Cuts the member off from all later entries.
    pub(super) fn freeze(&self) {
        self.stale.replace(Some(replay(&self.cluster.borrow().log)));
    }

    /// Checks the periods in the status and in the replicated record.
    pub(super) fn check_promises(&self) {
        self.check_status();
        self.check_record();
    }

    fn check_status(&self) {
        // A former leader cannot know what its successor deletes.
        let progress = self.progress.borrow();
        if let Some(archive) = progress.archive.as_ref().filter(|_| self.is_leader()) {
            self.check_period(archive, progress.promise);
        }
    }

    fn check_record(&self) {
        if let Some(record) = self.cluster.borrow().record() {
            self.check_period(&archive_of(record), record.period);
        }
    }

    fn check_period(&self, archive: &str, period: Option<RestorablePeriod>) {
        let Some(period) = period else { return };
        let arrived = &self.world.storage.borrow().arrived;
        self.world.ledger.borrow().check_period(archive, period, arrived);
    }

    /// Checks that a record has a gap if it has withdrawn a point within the retention.
    fn check_gap(&self, before: ArchiveRecord, after: ArchiveRecord) {
        let start = |record: ArchiveRecord| record.period.map(|period| period.first_index);
        let has_moved = before.period.is_some() && start(before) != start(after);
        if after.has_gap || !(has_moved || before.has_gap) {
            return;
        }

        let ledger = self.world.ledger.borrow();
        ensure!(
            after.period.is_some_and(|period| ledger.covers_retention(&archive_of(after), period)),
            Backup,
            "{after:?} follows {before:?}, but reports no gap"
        );
    }

    fn read<T>(&self, read: impl FnOnce(&ServerState) -> T) -> T {
        read(self.stale.borrow().as_ref().unwrap_or(&self.cluster.borrow().state))
    }

    /// Waits for a quorum. A former leader either reaches its successor and catches up, or fails.
    async fn reach_quorum(&self) -> Result<(), Error> {
        self.world.sleep(TICK * u64::from(self.world.one_in(4))).await;

        let has_successor = self.cluster.borrow().leader.is_some();
        if self.is_leader() || has_successor && self.world.one_in(2) {
            self.stale.take();
            return Ok(());
        }
        self.world.sleep(self.world.below(3 * SECOND)).await;
        Err(Error::new("the request timed out"))
    }
}

impl Member for Runner {
    fn now(&self) -> Duration {
        self.world.monotonic()
    }

    fn wall(&self) -> Duration {
        self.cluster.borrow().hosts[self.leader.host].wall(&self.world)
    }

    fn random(&self) -> u64 {
        self.world.next()
    }

    async fn sleep(&self, duration: Duration) {
        let duration = Time::try_from(duration.as_micros()).expect("a pause is short");
        self.world.sleep(duration.max(1)).await;
    }

    async fn await_next_upload(&self, duration: Duration) {
        self.sleep(duration).await;
    }

    async fn linearize(&self) -> Result<(), Error> {
        self.reach_quorum().await
    }

    async fn view(&self) -> Result<View, Error> {
        Ok(self.read(View::of))
    }

    async fn capture(&self, covered: i64) -> Result<(View, impl Read), Error> {
        let (view, snapshot) = self.read(|state| (View::of(state), state.snapshot_after(covered)));
        let mut bytes = Vec::new();
        snapshot(&mut bytes).map_err(Error::new)?;

        self.world.sleep(TICK * self.world.below(3)).await;
        Ok((view, Cursor::new(bytes)))
    }

    async fn capture_values(&self, gap: Gap) -> Result<Option<(View, Values<impl Read>)>, Error> {
        let (view, store) = self.read(|state| (View::of(state), state.store().snapshot()));
        let values = gap.first_values(&store);

        self.world.sleep(TICK * u64::from(self.world.one_in(8))).await;
        Ok(values.map(|values| (view, values)))
    }

    async fn large_bytes(&self, ends: Vec<i64>) -> Result<Vec<u64>, Error> {
        Ok(self.read(|state| state.store().reader().view().large_bytes_by_range(&ends)))
    }

    async fn read_log(&self, range: Range<Index>) -> Result<Option<Vec<Block>>, Error> {
        let cluster = self.cluster.borrow();
        if range.start.value() <= cluster.compacted {
            return Ok(None);
        }

        let indexes = (range.start.value()..range.end.value()).take(1 + self.world.index(30));
        Ok(Some(indexes.map(|index| cluster.block(index)).collect()))
    }

    async fn record(&self, archive: ArchiveRecord) -> Result<(), Error> {
        self.reach_quorum().await?;

        let mut cluster = self.cluster.borrow_mut();
        let before = cluster.record().unwrap_or_default();
        let progress =
            BackupProgress { term: self.leader.term, archive, members: cluster.members() };
        cluster.propose(&self.world, self.leader.host, progress.into_operation());
        let after = cluster.record().unwrap_or_default();
        drop(cluster);

        self.world.ledger.borrow_mut().announced.extend(after.announced);
        let has_copies = self.world.ledger.borrow().has_copies;
        ensure!(after.newer.is_none() || has_copies, Backup, "the only cluster warns: {after:?}");
        self.check_gap(before, after);
        self.check_record();
        Ok(())
    }

    fn report(&self, progress: &Progress) {
        let previous = self.progress.replace(progress.clone());
        if previous.promise != progress.promise {
            self.check_status();
        }
    }

    fn notice(&self, notice: Notice) {
        self.world.notices.borrow_mut().push((self.leader.term, notice));
    }
}
