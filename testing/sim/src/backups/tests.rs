//! Faults that random runs hit only once in thousands of seeds, or cannot judge.

use std::rc::Rc;
use std::time::Duration;

use quorate_archive::{Limits, Moment, Source};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_state::Request;
use quorate_state::time::Selection;

use super::cluster::Cluster;
use super::names::{Kind, Name};
use super::{FAULT_TIME, START, Site, TICK};
use crate::runner::{Mark, Marks, Trace};
use crate::world::{SECOND, Time};

/// The time from the check of a base to the end of the deletion, which waits for a quorum.
const DELETION_TIME_MAX: Time = 3 * TICK;

/// A deletion whose base shares a value file with the base before it.
struct Deletion {
    time: Time,
    base_revision: i64,
    /// A part of that value file.
    shared_part: String,
}

/// Calls `work` with a site whose checkpoints expire, and share a value file of several parts.
fn with_site<T>(seed: u64, work: impl FnOnce(&mut Site<'_>) -> T) -> T {
    let mut marks = Marks::default();
    let mut trace = Trace::new(None, 1);
    let mut site = Site::new(seed, &mut marks, &mut trace);

    // A leader's regular check notices the loss of a whole folder, but not that of one part.
    site.limits.part_bytes = 64;

    // With a longer retention, the run would end before the second deletion.
    site.retention = Duration::from_micros(FAULT_TIME / 4);
    site.clusters = vec![Rc::new(Cluster::found(&site.world, 3, site.retention).into())];
    site.tick();

    // No client overwrites this value, so its file stays.
    let value = Vec::from_iter(0..=u8::MAX).into();
    let put = PutRequest { key: "constant".into(), value, ..Default::default() };
    let is_committed = site.clusters[0].borrow_mut().propose(&site.world, 0, put.into_operation());
    assert!(is_committed, "the first tick elects a leader");

    work(&mut site)
}

fn step(site: &mut Site<'_>) {
    site.maybe_write();
    site.tick();
}

fn run_until(site: &mut Site<'_>, time: Time) {
    while site.world.now.get() < time {
        step(site);
    }
}

/// Returns the revision at the upload of a value file, if the path belongs to one.
fn value_file_revision(path: &str) -> Option<i64> {
    // The name continues with `INDEX-REVISION-`.
    let (_, numbers) = path.split_once("-values-")?;
    numbers.split('-').nth(1)?.parse().ok()
}

/// Runs without faults until a deletion keeps a value file that an earlier one has downloaded.
fn find_deletion(site: &mut Site<'_>) -> Option<Deletion> {
    while site.world.now.get() < FAULT_TIME {
        let previous = site.base_revision;
        step(site);
        if site.base_revision == previous {
            continue;
        }

        let is_shared = |path: &&String| value_file_revision(path).is_some_and(|it| it <= previous);
        if let Some(path) = site.world.storage.borrow().objects.keys().find(is_shared) {
            return Some(Deletion {
                time: site.world.now.get(),
                base_revision: site.base_revision,
                shared_part: path.clone(),
            });
        }
    }
    None
}

#[test]
fn a_value_file_that_loses_a_part_after_its_download_prevents_a_deletion() {
    for seed in 1..=3 {
        let deletion = with_site(seed, find_deletion).expect("two bases share a value file");

        // The same run again, with the loss just before that deletion.
        with_site(seed, |site| {
            run_until(site, deletion.time - DELETION_TIME_MAX);
            let lost = site.world.storage.borrow_mut().objects.remove(&deletion.shared_part);
            assert!(lost.is_some(), "seed {seed}: the runs differ");

            run_until(site, deletion.time);
            assert_ne!(site.base_revision, deletion.base_revision, "seed {seed}");
        });
    }
}

#[test]
fn a_checkpoint_counts_despite_an_unreadable_log_folder_but_only_if_it_is_intact() {
    with_site(1, |site| {
        run_until(site, 10 * SECOND);
        let source = Source::default();

        let paths = Vec::from_iter(site.world.storage.borrow().objects.keys().cloned());
        let names = || paths.iter().map(|path| Name::of(path));
        let segments = names().filter(|name| name.kind == Kind::Segment);
        let last = segments.max_by_key(|name| name.index).expect("the log is uploaded");
        site.world.storage.borrow_mut().bad_sector = Some(last.folder.to_owned());

        assert!(site.read(|reader| reader.restore(&source, None)).is_err());
        assert_eq!(site.has_intact_checkpoint(&source), Ok(()));

        let is_part = |name: Name<'_>| name.kind == Kind::Checkpoint && !name.is_manifest;
        site.world.storage.borrow_mut().objects.retain(|path, _| !is_part(Name::of(path)));
        assert!(site.has_intact_checkpoint(&source).is_err());
    });
}

#[test]
fn an_intact_archive_passes_its_verification_while_a_checkpoint_is_ahead_of_the_log() {
    // Only some seeds let a checkpoint overtake the log.
    let mut was_ahead = false;
    for seed in 1..=20 {
        with_site(seed, |site| {
            run_until(site, 5 * SECOND);
            while site.world.now.get() < FAULT_TIME / 2 {
                step(site);
                let verified =
                    site.read(|reader| reader.verify(&Source::default(), u64::MAX)).unwrap();
                assert!(verified.errors.is_empty(), "{verified:?}");
                was_ahead |= 1 < verified.periods.len();
            }
        });
        if was_ahead {
            return;
        }
    }
    panic!("no checkpoint has overtaken the log");
}

#[test]
fn a_copy_that_forks_before_the_digest_of_a_shared_log_object_can_be_restored() {
    // In this run, a leader that catches up uploads a later digest, and a copy forks before it.
    super::run(208_220_215, &mut Marks::default(), &mut Trace::new(None, 1));
}

#[test]
fn several_checkpoints_without_any_log_fail_the_verification() {
    with_site(1, |site| {
        run_until(site, FAULT_TIME / 2);

        let is_segment = |path: &str| Name::of(path).kind == Kind::Segment;
        site.world.storage.borrow_mut().objects.retain(|path, _| !is_segment(path));
        let verified = site.read(|reader| reader.verify(&Source::default(), u64::MAX)).unwrap();
        assert!(verified.errors.iter().any(|error| error.contains("gap")), "{verified:?}");
    });
}

#[test]
fn a_shorter_retention_begins_a_reading_pass_that_finds_all_damage_in_a_segment() {
    let mut marks = Marks::default();
    let mut trace = Trace::new(None, 1);
    let mut site = Site::new(0, &mut marks, &mut trace);
    site.limits = Limits::STANDARD;
    let cluster = site.clusters[0].clone();
    cluster.replace(Cluster::found(&site.world, 1, Duration::from_hours(24)));

    // Without the flag, the leader follows the retention that the members announce.
    cluster.borrow_mut().hosts[0].retention = None;
    for second in [20, 30] {
        run_until(&mut site, second * SECOND);
        site.damage_last_log();
    }

    // The next pass now begins after 60 seconds, and the one after it is too late.
    cluster.borrow_mut().set_retention(&site.world, 0, Some(Duration::from_mins(7)));
    run_until(&mut site, 115 * SECOND);

    let verified = site.read(|reader| reader.verify(&Source::default(), u64::MAX)).unwrap();
    assert!(verified.errors.is_empty() && verified.warnings.len() == 2, "{verified:?}");
}

#[test]
fn an_archive_and_the_history_refuse_the_same_times_after_a_clock_has_gone_back() {
    let mut marks = Marks::default();
    let mut trace = Trace::new(None, 1);
    let mut site = Site::new(0, &mut marks, &mut trace);
    let cluster = site.clusters[0].clone();
    cluster.replace(Cluster::found(&site.world, 1, Duration::from_secs(100)));

    // The recorded time passes the seconds from 21 to 41 twice, with a checkpoint in each pass.
    for (skew, end) in [(0, 40), (-20, 80)] {
        cluster.borrow_mut().hosts[0].skew = skew;
        while site.world.now.get() < end * SECOND {
            site.tick();
            let put = PutRequest { key: "k".into(), ..PutRequest::default() };
            cluster.borrow_mut().propose(&site.world, 0, put.into_operation());
        }
    }

    let state = &cluster.borrow().state;
    let mut refused = Vec::new();
    for second in 5..55 {
        let time = START.as_secs() + second;
        let at = Some(Moment::Time(time));
        let restored = site.read(|reader| reader.restore(&Source::default(), at));

        match state.times().revision_at(time, state.store().status().revision, None) {
            Selection::Exact(revision) => {
                assert_eq!(restored.unwrap().point.revision, revision);
            }
            Selection::Ambiguous { lowest, highest } => {
                let error = restored.unwrap_err().to_string();
                assert!(error.contains(&format!("between revision {lowest} ")), "{error}");
                assert!(error.contains(&format!("and revision {highest} ")), "{error}");
                refused.push(second);
            }
            Selection::Unknown => panic!("nothing is compacted"),
        }
    }
    assert_eq!(refused, Vec::from_iter(22..=41));
}

#[test]
fn a_deleted_folder_that_stays_listed_is_no_loss() {
    for seed in 1..=5 {
        with_site(seed, |site| {
            site.world.storage.borrow_mut().keeps_folders = true;
            run_until(site, FAULT_TIME);

            assert_ne!(site.marks.count(Mark::BackupExpired), 0, "seed {seed}");
            assert_eq!(site.marks.count(Mark::BackupLost), 0, "seed {seed}");

            let verified = site.read(|reader| reader.verify(&Source::default(), u64::MAX)).unwrap();
            assert!(verified.errors.is_empty(), "seed {seed}: {verified:?}");
        });
    }
}
