//! Tests of the steps that replace the contents of a data directory.

use std::io;

use quorate_log::{Choices, MemDisk};
use quorate_replica::marker;
use quorate_replica::start::{self, FirstStart};

use crate::open::disk_with_log;

fn names(disk: &MemDisk) -> Vec<String> {
    let mut names: Vec<String> = disk.files().into_iter().map(|(name, _)| name).collect();
    names.sort();
    names
}

#[test]
fn a_discard_deletes_the_log_and_its_markers_but_no_other_file() {
    let disk = disk_with_log();
    marker::write(&disk, marker::REMOVED, "").expect("the disk works");
    disk.set_content("notes", b"of the operator".to_vec());

    start::discard(&disk).expect("the disk works");

    assert_eq!(names(&disk), ["notes"]);
}

/// A member that started from a part of its log would have forgotten entries or its vote.
#[test]
fn a_crash_during_a_discard_leaves_the_whole_log_or_an_empty_directory() {
    let whole = disk_with_log();

    for cut in 0.. {
        let disk = whole.fork();
        disk.cut_power_after(cut);
        let is_done = start::discard(&disk).is_ok();

        for seed in 0..6 {
            let case = format!("cut {cut}, seed {seed}");
            let crashed = disk.crash(&mut Choices::seeded(seed));
            if !start::is_empty(&crashed) {
                assert!(!is_done, "{case}: a completed discard is durable");
                assert_eq!(names(&crashed), names(&whole), "{case}");
            }

            start::discard(&crashed).expect("the disk works");
            assert_eq!(crashed.files(), [], "{case}");
        }

        if is_done {
            break;
        }
    }
}

/// The next attempt may need the space. Without the marker, a start would found an empty cluster.
#[test]
fn a_failed_restore_deletes_its_files_and_keeps_its_marker() {
    let disk = MemDisk::new();
    let write_one_segment = || {
        let segment = "log-0000000000000001.seg";
        disk.set_content(segment, vec![7; 100]);
        Err(marker::failed(&disk, segment)(io::ErrorKind::StorageFull.into()))
    };

    start::restore(&disk, &FirstStart::default(), write_one_segment).expect_err("the write fails");

    assert_eq!(names(&disk), ["first-start", "restoring"]);
}
