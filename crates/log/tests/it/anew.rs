//! A damaged log is quarantined, and its replacement has a new directory id.

use quorate_log::{
    Choices, Disk, Identity, Log, MemDisk, OpenError, Recovered, identity, remove_blank,
};
use quorate_raft::EntryId;

use crate::model::{IDENTITY, SMALL, block, open, run, state, sync, workload};

/// Returns a log with several segments, the first of which is damaged.
fn damaged() -> MemDisk {
    let disk = MemDisk::new();
    run(&disk, &workload());
    let (log, _) = open(&disk).unwrap();
    log.close().unwrap();
    let segment = segments(&disk).remove(0);
    assert!(disk.rot(&segment, 200, 0x40));
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));
    disk
}

fn segments(disk: &MemDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.ends_with(".seg"));
    names.sort();
    names
}

/// The directory id of the replacement log.
const NEXT: u64 = IDENTITY.directory + 1;

fn begin_anew(disk: &MemDisk) -> Result<(Log<MemDisk>, Recovered), OpenError> {
    Log::begin_anew(disk.clone(), IDENTITY, NEXT, SMALL)
}

/// Opens the log with the identity that the directory currently has.
fn open_present(disk: &MemDisk) -> Result<(Log<MemDisk>, Recovered), OpenError> {
    let present = identity(disk).unwrap().expect("there is an identity");
    Log::open(disk.clone(), present, SMALL)
}

fn directory(disk: &MemDisk) -> u64 {
    identity(disk).unwrap().expect("there is an identity").directory
}

fn set_aside(disk: &MemDisk) -> Vec<(String, Vec<u8>)> {
    let names = disk.list().unwrap().into_iter().filter(|name| name.contains(".damaged-"));
    names.map(|name| (name.clone(), disk.content(&name).unwrap())).collect()
}

#[test]
fn an_empty_log_takes_the_place_of_a_damaged_one() {
    let disk = damaged();
    let before: Vec<_> =
        segments(&disk).into_iter().map(|name| disk.content(&name).unwrap()).collect();
    assert!(before.len() > 1);
    let (log, _) = begin_anew(&disk).unwrap();
    assert_eq!((log.last(), directory(&disk)), (EntryId::ZERO, NEXT));
    let kept: Vec<_> = set_aside(&disk).into_iter().map(|(_, content)| content).collect();
    assert!(before.iter().all(|segment| kept.contains(segment)), "all segments are kept");
    drop(log);

    // The replacement is an ordinary log.
    let (mut log, _) = open_present(&disk).unwrap();
    log.append(Some(state(7, 2)), &[block(1, 7, 2, 10, 1)]);
    assert!(sync(&mut log));
    let last = log.last();
    drop(log);
    let (log, recovered) = open_present(&disk.crash(&mut Choices::first())).unwrap();
    assert_eq!((log.last(), recovered.hard_state), (last, state(7, 2)));
}

/// The member never restarts with its old id, regardless of when the crash happens.
#[test]
fn a_crash_on_the_way_costs_nothing_but_the_beginning() {
    let disk = damaged();
    let whole = disk.fork();
    begin_anew(&whole).unwrap();
    let operations = whole.operations().len();
    assert!(operations > 8);
    let mut unfinished = 0;
    for cut in 0..=u64::try_from(operations).unwrap() {
        for seed in 0..20 {
            let disk = disk.crash(&mut Choices::first());
            disk.cut_power_after(cut);
            drop(begin_anew(&disk));
            let crashed = disk.crash(&mut Choices::seeded(seed));
            let opened = match open_present(&crashed) {
                Err(OpenError::Damaged { .. }) => {
                    unfinished += 1;
                    begin_anew(&crashed)
                }
                opened => opened,
            };
            let (log, _) = opened.unwrap();
            assert_eq!((log.last(), directory(&crashed)), (EntryId::ZERO, NEXT));
            assert!(set_aside(&crashed).len() > 1, "cut {cut}, seed {seed}: old files are kept");
        }
    }
    assert!(unfinished > 20, "only {unfinished} were interrupted");
}

/// Returns a log whose last record and marker are erased. Only the seal proves the loss.
fn damaged_at_its_end() -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(state(2, 1)), &[block(1, 2, 3, 40, 1)]);
    assert!(sync(&mut log));
    log.append(None, &[block(4, 2, 1, 40, 2)]);
    assert!(sync(&mut log));
    log.close().unwrap();
    let segment = segments(&disk).remove(0);
    let mut bytes = disk.content(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    // The record header and the marker have 64 bytes each, and the body has about 60.
    bytes[end - 130..].fill(0);
    disk.set_content(&segment, bytes);
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));
    let unsealed = disk.fork();
    unsealed.remove("sealed").unwrap();
    let (log, _) = open(&unsealed).unwrap();
    assert_eq!(log.last().index.value(), 3, "without the seal the loss is not detected");
    disk.crash(&mut Choices::first())
}

/// A process is killed during the quarantine. The next one resumes from the page cache, and then
/// the power fails.
#[test]
fn a_log_that_is_being_set_aside_does_not_come_back_without_its_end() {
    let sound = damaged_at_its_end();
    for (killed, cut) in (0..12).flat_map(|killed| (0..12).map(move |cut| (killed, cut))) {
        for seed in 0..12 {
            let disk = sound.fork();
            disk.cut_power_after(killed);
            drop(begin_anew(&disk));
            let disk = disk.fork();
            disk.cut_power_after(cut);
            drop(begin_anew(&disk));
            let crashed = disk.crash(&mut Choices::seeded(seed));
            match open_present(&crashed) {
                Err(OpenError::Damaged { .. }) => {}
                Ok(_) => assert_eq!(
                    directory(&crashed),
                    NEXT,
                    "killed after {killed}, cut after {cut}, seed {seed}"
                ),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

#[test]
fn what_is_not_surely_this_members_is_not_touched() {
    let disk = damaged();
    let other = Identity { member: IDENTITY.member + 1, ..IDENTITY };
    let refused = Log::begin_anew(disk.clone(), other, NEXT, SMALL);
    assert!(matches!(refused, Err(OpenError::Foreign { .. })), "{refused:?}");
    disk.remove("identity").unwrap();
    let refused = begin_anew(&disk);
    assert!(matches!(refused, Err(OpenError::Damaged { .. })), "{refused:?}");
    assert_eq!(set_aside(&disk), []);
}

#[test]
fn only_a_blank_log_makes_room_for_another_member() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk).unwrap();
    log.close().unwrap();
    assert!(remove_blank(&disk).unwrap());
    assert_eq!(identity(&disk).unwrap(), None);
    let other = Identity { member: IDENTITY.member + 1, ..IDENTITY };
    let (mut log, _) = Log::open(disk.clone(), other, SMALL).unwrap();
    log.append(Some(state(1, 1)), &[block(1, 1, 1, 10, 5)]);
    sync(&mut log);
    drop(log);
    assert!(!remove_blank(&disk).unwrap(), "the log has an entry");
    assert_eq!(identity(&disk).unwrap(), Some(other));
}

/// Version 0.1.0 flagged the hard state of a member that had lost its disk. Only the last hard
/// state matters.
#[test]
fn a_log_that_may_lack_a_vote_is_refused() {
    for (place, is_refused) in [(0, false), (1, true)] {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        for term in [1, 2] {
            log.append(Some(state(term, 1)), &[]);
            assert!(sync(&mut log));
        }
        log.close().unwrap();
        let segment = segments(&disk).remove(0);
        let mut bytes = disk.content(&segment).unwrap();
        let is_state = |at: &usize| bytes[*at..].starts_with(b"qRe\xc1") && bytes[at + 8] == 2;
        let at = (0..bytes.len() - 64).filter(is_state).nth(place).unwrap();
        bytes[at + 44] |= 2;
        let crc = crc32c::crc32c(&bytes[at + 8..at + 64]);
        bytes[at + 4..at + 8].copy_from_slice(&crc.to_le_bytes());
        disk.set_content(&segment, bytes);
        let opened = open(&disk);
        assert_eq!(matches!(opened, Err(OpenError::Damaged { .. })), is_refused, "{opened:?}");
    }
}
