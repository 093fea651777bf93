//! A continuous backup, with its target, its clocks and its restores.
//!
//! The code of `quorate_archive`, the clocks and the state machine are real. Raft is not: a cluster
//! is one committed log, because the main simulation checks that. A former leader keeps running on
//! its old state for a while.
//!
//! The target is slow, fails, or is full, and requests take effect after they have failed. In half
//! of the runs, it also loses and damages objects, and is emptied or swapped. Meanwhile leaders
//! change, one clock jumps, flags change, logs are compacted, and copies of the cluster share the
//! target. Intact objects are omitted or unreadable for a while. Some faults wait for a certain
//! phase of an upload.
//!
//! **Checks** (`checks.rs`, `ledger.rs`)
//! - A restore gives exactly the state of its point, or an error. So does a read at a time.
//!   Times are compared with the true time, unless a single member has had a wrong clock.
//! - If the verification of an archive passes, the restore of its end needs no consent.
//! - If the target loses nothing, each promised point can be restored for the whole retention.
//! - After a loss, the promise is true again within the time that the guide states.
//! - A leader deletes only abandoned uploads, and what a verified and expired checkpoint replaces.
//! - Each promised period was uploaded, and no leader has deleted a part of it.
//! - A full target loses its expired objects, and an idle leader makes few requests.
//! - A cluster without copies never warns of a newer archive.

mod checks;
mod cluster;
mod faults;
mod leader;
mod ledger;
mod names;
#[cfg(test)]
mod newer_tests;
mod target;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Limits, NewerArchive, Notice};

use self::checks::PromisedPoint;
use self::cluster::Cluster;
use self::leader::Process;
use self::ledger::Ledger;
use self::target::Storage;
use crate::runner::{Mark, Marks, Trace};
use crate::schedule::Random;
use crate::world::{SECOND, Time};

const TICK: Time = SECOND / 4;

/// The length of the phase with faults and writes.
const FAULT_TIME: Time = 100 * SECOND;

/// The true time at the start, since 1970.
const START: Duration = Duration::from_hours(500_000);

/// The parts that the leaders' futures share with the site.
struct World {
    now: Cell<Time>,
    random: RefCell<Random>,
    storage: RefCell<Storage>,
    ledger: RefCell<Ledger>,
    notices: RefCell<Vec<(u64, Notice)>>,
}

impl World {
    fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn index(&self, length: usize) -> usize {
        self.random.borrow_mut().index(length)
    }

    fn magnitude(&self, first: u64, last: u64) -> u64 {
        self.random.borrow_mut().magnitude(first, last)
    }

    fn next(&self) -> u64 {
        self.random.borrow_mut().next()
    }

    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.now.get())
    }

    fn true_time(&self) -> Duration {
        START + self.monotonic()
    }

    /// Waits for a duration. The site polls all futures at each tick, so none needs a waker.
    async fn sleep(&self, duration: Time) {
        let end = self.now.get() + duration;
        poll_fn(|_| if end <= self.now.get() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// The clusters and their target. The faults are in `faults.rs`, and the checks in `checks.rs`.
struct Site<'a> {
    world: Rc<World>,
    /// The original cluster, and its copies.
    clusters: Vec<Rc<RefCell<Cluster>>>,
    /// The uploads of the leaders, and of former leaders that have not noticed their end.
    processes: Vec<Process>,
    retention: Duration,
    limits: Limits,
    /// True if the target may lose objects in this run.
    is_lossy: bool,
    /// True if copies of the cluster may appear in this run.
    has_copies: bool,
    /// The objects of the target that is not mounted.
    swapped: BTreeMap<String, Bytes>,
    promised: Vec<PromisedPoint>,
    /// The revision of the last checkpoint before which a leader has deleted everything.
    base_revision: i64,
    /// The newer archives that the leaders have logged.
    newer_archives: Vec<NewerArchive>,
    marks: &'a mut Marks,
    trace: &'a mut Trace,
}

/// Runs the simulation. Panics if a check fails.
pub(crate) fn run(seed: u64, marks: &mut Marks, trace: &mut Trace) {
    let mut site = Site::new(seed, marks, trace);
    site.world.storage.borrow_mut().cuts_listings = !site.has_copies && !site.world.one_in(3);

    while site.world.now.get() < FAULT_TIME {
        site.maybe_inject();
        site.maybe_inject_aimed();
        site.maybe_write();
        site.tick();
        site.maybe_check();
    }
    site.check_all_verifications();
    site.check_recovery();
    site.check_all_verifications();
}

impl<'a> Site<'a> {
    fn new(seed: u64, marks: &'a mut Marks, trace: &'a mut Trace) -> Self {
        let world = Rc::new(World {
            now: Cell::new(0),
            random: RefCell::new(Random::new(seed, 70)),
            storage: RefCell::default(),
            ledger: RefCell::default(),
            notices: RefCell::default(),
        });

        // With a short retention, a damaged object would expire even if no leader ever read it.
        let seconds = if world.one_in(3) { 700 } else { world.magnitude(12, 60) };
        let retention = Duration::from_secs(seconds);
        let limits = Limits {
            part_bytes: world.magnitude(300, 5000),
            segment_objects: world.magnitude(3, 40),
            log_bytes_min: world.magnitude(2000, 100_000),
        };

        let size = [1, 1, 2, 3, 3, 5][world.index(6)];
        let cluster = Cluster::found(&world, size, retention);
        Self {
            is_lossy: world.one_in(2),
            has_copies: world.one_in(3),
            world,
            clusters: vec![Rc::new(cluster.into())],
            processes: Vec::new(),
            retention,
            limits,
            swapped: BTreeMap::new(),
            promised: Vec::new(),
            base_revision: 0,
            newer_archives: Vec::new(),
            marks,
            trace,
        }
    }

    /// Advances the time, and runs all that is due.
    fn tick(&mut self) {
        let world = self.world.clone();
        let now = world.now.get() + TICK;
        world.now.set(now);
        world.storage.borrow_mut().apply_late_changes(now);
        world.storage.borrow_mut().blind_spot.take_if(|spot| spot.until <= now);
        world.ledger.borrow_mut().now = world.monotonic();
        world.ledger.borrow_mut().retention = self.retention;

        for cluster in self.clusters.clone() {
            cluster.borrow_mut().compare_clocks(&world);
            let elected = cluster.borrow_mut().maybe_elect(&world);
            if let Some(leader) = elected {
                self.note(format_args!("m{} leads term {}", leader.host + 1, leader.term));
                self.processes.push(Process::start(&world, &cluster, leader, self.limits));
            }
        }

        let deletions = world.storage.borrow().deletions;
        self.processes.retain(|process| now < process.ends_at);
        self.processes.iter_mut().for_each(Process::poll);

        for (term, notice) in world.notices.take() {
            self.on_notice(term, &notice);
        }
        if deletions < world.storage.borrow().deletions {
            self.processes.iter().for_each(|process| process.runner.check_promises());
        }
    }

    fn on_notice(&mut self, term: u64, notice: &Notice) {
        self.note(format_args!("the leader of term {term}: {notice:?}"));
        if let Notice::Expired(revision) = notice {
            self.base_revision = *revision;
        }
        if let Notice::Newer(archive) = notice {
            self.newer_archives.push(archive.clone());
        }

        let is_full = self.world.storage.borrow().is_full;
        self.marks.hit(match notice {
            Notice::Opened(_) | Notice::UploadedCheckpoint(_) | Notice::OmittedValues(_) => return,
            Notice::Expired(_) if is_full => Mark::BackupFreedTarget,
            Notice::Expired(_) => Mark::BackupExpired,
            Notice::Lost(_) => Mark::BackupLost,
            Notice::Gap => Mark::BackupGap,
            Notice::Forked | Notice::Newer(_) => Mark::BackupForked,
            Notice::UnknownName(_) => Mark::BackupForged,
        });
    }

    fn maybe_write(&mut self) {
        for cluster in &self.clusters {
            cluster.borrow_mut().maybe_write(&self.world);
        }
    }

    /// Adds an event to the trace. All these events precede the main simulation.
    fn note(&mut self, what: Arguments<'_>) {
        let now = self.world.now.get();
        self.trace.begin(0, "-", format_args!("backups, at {now} us: {what}"));
        self.trace.add(now);
        self.trace.end();
    }
}
