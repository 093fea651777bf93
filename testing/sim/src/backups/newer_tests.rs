//! The warning of a newer archive, for each way in which a cluster can start beside one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Limits, NewerArchive, Observations, Problem};
use quorate_proto::entry::BackupSettings;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_state::{Request, forced_bump_at};

use super::Site;
use super::checks::archive_of;
use super::cluster::{Cluster, TARGET};
use crate::runner::{Marks, Trace};
use crate::world::SECOND;

/// A retention within which all these runs end.
const RETENTION: Duration = Duration::from_hours(1);

/// The number of writes between two stages of the original cluster.
const WRITES: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Start {
    Plain,
    Forced,
    Restored,
    Imported,
}

#[derive(Clone, Copy, Debug)]
enum Data {
    Empty,
    Old,
    Current,
}

/// The content of the target.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Beside {
    Absent,
    /// The same as `Newer`, but the target fails at first.
    Late,
    /// The original's archive, from before the old data.
    Older,
    /// The original's archive, which has the current data.
    Newer,
    /// The archive of an unrelated cluster.
    Foreign,
}

/// A cluster and its target at one time.
struct Stage {
    entries: usize,
    revision: i64,
    archive: String,
    objects: BTreeMap<String, Bytes>,
}

fn with_site(work: impl FnOnce(&mut Site<'_>)) {
    let mut marks = Marks::default();
    let mut trace = Trace::new(None, 1);
    let mut site = Site::new(0, &mut marks, &mut trace);
    site.limits = Limits::STANDARD;
    site.retention = RETENTION;
    site.world.ledger.borrow_mut().has_copies = true;
    work(&mut site);
}

impl Site<'_> {
    fn cluster(&self) -> Rc<RefCell<Cluster>> {
        self.clusters[0].clone()
    }

    /// Replaces the cluster and the target's content, and elects a leader.
    fn replace(&mut self, cluster: Cluster, objects: BTreeMap<String, Bytes>) {
        self.processes.clear();
        self.clusters = vec![Rc::new(cluster.into())];
        self.world.storage.borrow_mut().objects = objects;
        self.newer_archives.clear();
        self.tick();
    }

    fn found(&self) -> Cluster {
        Cluster::found(&self.world, 1, RETENTION)
    }

    fn put(&self, count: usize) {
        for _ in 0..count {
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            assert!(self.cluster().borrow_mut().propose(&self.world, 0, put.into_operation()));
        }
    }

    /// Writes, and waits for the upload.
    fn next_stage(&mut self) -> Stage {
        self.put(WRITES);
        self.run_for(5 * SECOND);

        let cluster = self.cluster();
        let cluster = cluster.borrow();
        Stage {
            entries: cluster.log.len(),
            revision: cluster.state.store().status().revision,
            archive: archive_of(cluster.record().unwrap()),
            objects: self.world.storage.borrow().objects.clone(),
        }
    }

    /// Restarts the only member, with or without `--backup-new-archive`.
    fn restart(&mut self, accepts_new_archive: bool) {
        let entries = self.cluster().borrow().log.len();
        let mut cluster = self.cluster().borrow().copy(&self.world, entries);
        cluster.accepts_new_archive = accepts_new_archive;

        let objects = self.world.storage.borrow().objects.clone();
        self.replace(cluster, objects);
        self.run_for(5 * SECOND);
    }

    /// Returns true if the leader's status has the warning. Its uploads must work in any case.
    fn warns(&self) -> bool {
        let progress = self.processes[0].runner.progress.borrow();
        assert!(progress.promise.is_some() && progress.errors.is_empty(), "{progress:?}");

        let cluster = self.clusters[0].borrow();
        let observations = Observations {
            backups: cluster.state.backups(),
            target: Some(TARGET),
            progress: Some(&progress),
            cannot_see_archive: false,
            is_key_replaced: false,
            now: self.world.monotonic(),
        };
        observations.problems().contains(&Problem::Newer)
    }

    /// Runs an original cluster, and starts its successor. Returns the stage in the target.
    fn start(&mut self, start: Start, data: Data, beside: Beside) -> Stage {
        self.replace(self.found(), BTreeMap::new());
        let foreign = self.next_stage();
        self.replace(self.found(), BTreeMap::new());
        let [older, old, current] = [(); 3].map(|()| self.next_stage());

        let source = match data {
            Data::Empty => None,
            Data::Old => Some(&old),
            Data::Current => Some(&current),
        };

        // A restore and an import keep the data, but begin a new log.
        let mut writes = 0;
        let cluster = match (start, source) {
            (Start::Plain | Start::Forced, None) => self.found(),
            (Start::Plain | Start::Forced, Some(stage)) => {
                self.cluster().borrow().copy(&self.world, stage.entries)
            }
            (Start::Restored | Start::Imported, _) => {
                writes = source.map_or(0, |stage| usize::try_from(stage.revision - 1).unwrap());
                Cluster { continues_restore: true, ..self.found() }
            }
        };

        let stage = match beside {
            Beside::Absent => Stage { objects: BTreeMap::new(), ..current },
            Beside::Late | Beside::Newer => current,
            Beside::Older => older,
            Beside::Foreign => foreign,
        };

        // The leader must not see the target before the cluster has its data.
        self.world.storage.borrow_mut().failures = u64::MAX;
        self.replace(cluster, stage.objects.clone());
        self.put(writes);

        if matches!(start, Start::Forced) {
            let bump = forced_bump_at(self.world.true_time());
            self.cluster().borrow_mut().propose(&self.world, 0, bump.into_operation());
        }

        // The cluster serves before it sees a late target, and so is no longer empty by then.
        if beside == Beside::Late {
            self.put(WRITES);
            self.run_for(5 * SECOND);
        }
        self.heal_target();
        self.run_for(10 * SECOND);
        stage
    }
}

#[test]
fn a_cluster_warns_exactly_if_it_has_passed_over_newer_data() {
    use Beside::{Absent, Foreign, Late, Newer, Older};

    // An old copy that finds only a foreign archive begins none. It reports its own as lost.
    let table: [(Start, Data, &[Beside]); 12] = [
        (Start::Plain, Data::Empty, &[Late, Older, Newer, Foreign]),
        (Start::Plain, Data::Old, &[Late, Newer]),
        (Start::Plain, Data::Current, &[]),
        (Start::Forced, Data::Empty, &[Late, Older, Newer, Foreign]),
        (Start::Forced, Data::Old, &[Late, Newer]),
        (Start::Forced, Data::Current, &[]),
        (Start::Restored, Data::Empty, &[]),
        (Start::Restored, Data::Old, &[]),
        (Start::Restored, Data::Current, &[]),
        (Start::Imported, Data::Empty, &[]),
        (Start::Imported, Data::Old, &[]),
        (Start::Imported, Data::Current, &[]),
    ];

    for (start, data, warns_beside) in table {
        for beside in [Absent, Late, Older, Newer, Foreign] {
            with_site(|site| {
                let other = site.start(start, data, beside);
                let cluster = site.clusters[0].borrow();
                let expected = warns_beside.contains(&beside).then(|| NewerArchive {
                    url: format!("target/{}", other.archive),
                    revision: Some(other.revision),
                    own_url: format!("target/{}", archive_of(cluster.record().unwrap())),
                    own_revision: cluster.state.store().status().revision,
                });

                let case = format!("{start:?}, {data:?}, {beside:?}");
                assert_eq!(site.warns(), expected.is_some(), "{case}");
                assert_eq!(site.newer_archives, Vec::from_iter(expected), "{case}");
            });
        }
    }
}

#[test]
fn the_warning_lasts_until_a_leader_accepts_the_new_archive() {
    for data in [Data::Empty, Data::Old] {
        with_site(|site| {
            site.start(Start::Plain, data, Beside::Newer);
            for (has_flag, warns) in [(false, true), (true, false), (false, false)] {
                site.restart(has_flag);
                assert_eq!(site.warns(), warns, "{data:?}");
                assert_eq!(site.newer_archives.len(), usize::from(warns), "{data:?}");
            }

            // The next archive at this URL does not raise the answered question again.
            let off = BackupSettings { members: vec![0], ..BackupSettings::default() };
            site.cluster().borrow_mut().propose(&site.world, 0, off.into_operation());
            assert_eq!(site.cluster().borrow().record(), None);
            site.restart(false);
            assert!(!site.warns(), "{data:?}");
        });
    }
}

#[test]
fn the_warning_ends_with_the_other_archive_but_not_with_an_unmounted_target() {
    with_site(|site| {
        let other = site.start(Start::Plain, Data::Old, Beside::Newer);

        // The full target keeps the leader from filling it again.
        let mut objects = std::mem::take(&mut site.world.storage.borrow_mut().objects);
        site.world.storage.borrow_mut().is_full = true;
        site.run_for(5 * SECOND);
        site.world.storage.borrow_mut().objects.clone_from(&objects);
        site.heal_target();
        site.run_for(10 * SECOND);
        assert!(site.warns());

        objects.retain(|path, _| path.starts_with(&other.archive));
        site.world.storage.borrow_mut().objects.retain(|path, _| !objects.contains_key(path));
        site.run_for(5 * SECOND);
        assert!(!site.warns());
    });
}
