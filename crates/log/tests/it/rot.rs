//! Damage to durable data is detected. A log either opens with all its data, or fails with an error
//! that names the file and offset.

use crate::model::{Contents, IDENTITY, SMALL, block, open, run, state, sync, workload};
use quorate_log::{
    Choices, Disk, Fault, FormatError, Identity, Log, MemDisk, Note, OpenError, OperationKind,
    Options, ReadError,
};
use quorate_raft::{EntryId, Index, NUMBER_MAX, Term};

#[test]
fn every_flipped_byte_of_a_small_log_is_noticed() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(state(2, 1)), &[block(1, 1, 2, 9, 1), block(3, 2, 1, 0, 2)]);
    assert!(sync(&mut log));
    log.append(None, &[block(3, 2, 2, 30, 3)]);
    let held = Contents::of(&log, u64::MAX);
    log.close().unwrap();
    flip_bytes(&disk, &held, 1);
}

#[test]
fn flipped_bytes_of_a_log_of_many_segments_are_noticed() {
    let (disk, held) = closed_log();
    flip_bytes(&disk, &held, 11);
}

/// Flips a bit in every `stride`th byte of every file, each time on a fresh copy of the disk.
pub fn flip_bytes(disk: &MemDisk, held: &Contents, stride: usize) {
    let mut rejected = 0;
    for name in disk.list().unwrap() {
        let intact = disk.content(&name).unwrap();
        for at in (0..intact.len()).step_by(stride) {
            let rotten = copy(disk);
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            rotten.set_content(&name, bytes);
            rejected += u32::from(expect_intact_or_error(&rotten, held, &format!("{name}:{at}")));
        }
    }
    assert!(rejected > 100, "only {rejected} flips were rejected");
}

#[test]
fn a_damaged_record_below_the_cache_is_never_returned() {
    let options = Options { cache_bytes: 0, ..SMALL };
    let disk = MemDisk::new();
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();
    log.append(None, &[block(1, 1, 3, 50, 1), block(4, 1, 1, 0, 2)]);
    log.append(None, &[block(3, 2, 2, 70, 3)]);
    assert!(sync(&mut log));
    let held = Contents::of(&log, u64::MAX);
    let name = disk.list().unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
    let intact = disk.content(&name).unwrap();
    let mut damaged = 0;
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x10;
        disk.set_content(&name, bytes);
        for index in 1..=4_u64 {
            let index = Index::new(index);
            match Log::read(&log, index, index.next(), 0) {
                Ok(blocks) => {
                    let position = usize::try_from(index.value() - 1).unwrap();
                    let entry = blocks[0].entries().next().unwrap();
                    assert_eq!(entry.id, held.entries[position].0);
                    assert_eq!(entry.body, held.entries[position].4);
                }
                Err(ReadError::Damaged { file, offset, .. }) => {
                    assert!(file.ends_with(&name));
                    assert!(offset <= u64::try_from(at).unwrap());
                    damaged += 1;
                }
                Err(error) => panic!("{error}"),
            }
        }
        disk.set_content(&name, intact.clone());
    }
    assert!(damaged > 100, "only {damaged} reads were rejected");
}

#[test]
fn a_read_rejects_a_truncated_record_and_a_valid_one_with_other_entries() {
    let write = |block| {
        let disk = MemDisk::new();
        let options = Options { cache_bytes: 0, ..SMALL };
        let (mut log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();
        log.append(None, [&block]);
        assert!(sync(&mut log));
        (log, disk)
    };
    let (log, disk) = write(block(1, 1, 2, 9, 1));
    let name = segments(&disk).remove(0);
    let segment = |block| write(block).1.content(&name).unwrap();
    for (bytes, expected) in [
        (disk.content(&name).unwrap()[..192 + 64 + 59].to_vec(), FormatError::Blank),
        // These records differ only in their term, their number of entries or their length.
        (segment(block(1, 2, 2, 9, 1)), FormatError::Stale),
        (segment(block(1, 1, 1, 39, 1)), FormatError::Stale),
        (segment(block(1, 1, 2, 8, 1)), FormatError::Stale),
    ] {
        disk.set_content(&name, bytes);
        let error = log.read(Index::new(1), Index::new(2), 0).unwrap_err();
        assert!(matches!(error, ReadError::Damaged { what, .. } if what == expected), "{error}");
    }
}

#[test]
fn stale_and_misdirected_sectors_are_noticed() {
    const SECTOR: usize = MemDisk::SECTOR_BYTES;
    // Collect the state of the disk after each step.
    let steps = workload();
    let versions: Vec<MemDisk> = (0..steps.len())
        .map(|count| {
            let disk = MemDisk::new();
            run(&disk, &steps[..count]);
            disk
        })
        .collect();
    let (disk, held) = closed_log();
    let mut rejected = 0;
    for name in disk.list().unwrap() {
        let intact = disk.content(&name).unwrap();
        for start in (0..intact.len()).step_by(SECTOR) {
            let end = intact.len().min(start + SECTOR);
            let mut replacements: Vec<Vec<u8>> = Vec::new();
            for version in &versions {
                let mut old = version.content(&name).unwrap_or_default();
                old.resize(old.len().max(end), 0);
                replacements.push(old[start..end].to_vec());
            }
            // Simulate misdirected writes too, with the content of the neighbouring sectors and of
            // the file's first two sectors.
            for from in [start + SECTOR, start.saturating_sub(SECTOR), 0, SECTOR] {
                if let Some(other) = intact.get(from..from + (end - start)) {
                    replacements.push(other.to_vec());
                }
            }
            replacements.sort();
            replacements.dedup();
            for replacement in replacements {
                let rotten = copy(&disk);
                let mut bytes = intact.clone();
                bytes[start..end].copy_from_slice(&replacement);
                rotten.set_content(&name, bytes);
                let what = format!("{name}:{start}");
                rejected += u32::from(expect_intact_or_error(&rotten, &held, &what));
            }
        }
    }
    assert!(rejected > 50, "only {rejected} sectors were rejected");
}

#[test]
fn lost_cut_and_swapped_segments_are_noticed() {
    let (disk, held) = closed_log();
    let mut segments = segments(&disk);
    // Ignore the last segment if it is only preallocated and still empty.
    segments.retain(|name| disk.content(name).unwrap().iter().any(|&byte| byte != 0));
    assert!(segments.len() > 3);
    for (at, name) in segments.iter().enumerate() {
        let intact = disk.content(name).unwrap();
        let lost = copy(&disk);
        lost.remove(name).unwrap();
        expect_loss_noticed(&lost, &held, name, at == 0);
        for length in [0, 100, 128, 200, 512] {
            let cut = copy(&disk);
            cut.set_content(name, intact[..length].to_vec());
            assert!(
                expect_intact_or_error(&cut, &held, &format!("{name} cut to {length}")),
                "{name} cut to {length}"
            );
        }
        let wiped = copy(&disk);
        wiped.set_content(name, vec![0; intact.len()]);
        assert!(expect_intact_or_error(&wiped, &held, &format!("{name} wiped")), "{name} wiped");
        let other = &segments[(at + 1) % segments.len()];
        let swapped = copy(&disk);
        swapped.set_content(name, disk.content(other).unwrap());
        swapped.set_content(other, intact);
        assert!(
            expect_intact_or_error(&swapped, &held, &format!("{name} swapped")),
            "{name} swapped"
        );
    }
}

#[test]
fn a_lost_segment_is_noticed_after_an_unclean_shutdown() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    for index in 1..10 {
        log.append(None, &[block(index, 1, 1, 500, index)]);
        assert!(sync(&mut log));
    }
    drop(log);
    let held = Contents::of(&open(&copy(&disk)).unwrap().0, u64::MAX);
    let mut names = segments(&disk);
    names.retain(|name| disk.content(name).unwrap().iter().any(|&byte| byte != 0));
    for (at, name) in names.iter().enumerate() {
        let lost = copy(&disk);
        lost.remove(name).unwrap();
        expect_loss_noticed(&lost, &held, name, at == 0);
    }
}

/// Cuts the power at every disk operation, writes again, cuts the power again, and then removes the
/// last segment. The segment before it must prove the loss, whichever process finished it.
#[test]
fn a_lost_last_segment_is_noticed_after_a_power_failure() {
    for operations in 0..80 {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.cut_power_after(operations);
        for index in 1..10 {
            log.append(None, &[block(index, 1, 1, 500, index)]);
            if !sync(&mut log) {
                break;
            }
        }
        drop(log);
        let disk = disk.crash(&mut Choices::first());
        let (mut log, _) = open(&disk).unwrap();
        log.append(Some(state(2, 1)), &[]);
        assert!(sync(&mut log));
        let held = Contents::of(&log, u64::MAX);
        drop(log);
        let lost = disk.crash(&mut Choices::first());
        let mut names = segments(&lost);
        names.retain(|name| lost.content(name).unwrap().iter().any(|&byte| byte != 0));
        let last = names.last().unwrap();
        lost.remove(last).unwrap();
        expect_loss_noticed(&lost, &held, &format!("cut at {operations}: {last}"), false);
    }
}

/// Checks a log that has lost a segment. Losing the first segment looks like a compaction: the log
/// opens, but reports a different base. Losing any other segment must prevent opening.
pub fn expect_loss_noticed(lost: &MemDisk, held: &Contents, name: &str, is_first: bool) {
    if is_first {
        let (log, recovered) = open(lost).unwrap();
        assert_ne!(recovered.base, held.base, "{name} lost");
        let rest = held.compacted_to(recovered.base);
        assert_eq!(rest, Some(Contents::of(&log, u64::MAX)), "{name} lost");
    } else {
        assert!(expect_intact_or_error(lost, held, &format!("{name} lost")), "{name} lost");
    }
}

#[test]
fn a_misdirected_vote_is_noticed() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    for vote in [0, 2] {
        log.append(Some(state(1, vote)), &[]);
        assert!(sync(&mut log));
    }
    drop(log);
    let name = segments(&disk).remove(0);
    let mut bytes = disk.content(&name).unwrap();
    // Copy the hard state without a vote (at offset 192) over the next record, which holds the
    // vote.
    bytes.copy_within(192..256, 256);
    disk.set_content(&name, bytes);
    let error = open(&disk).unwrap_err();
    assert!(error.to_string().contains("at offset 256 (the record belongs"), "{error}");
}

#[test]
fn another_members_segment_is_rejected() {
    let disk = MemDisk::new();
    let other = Identity { member: 0x12, ..IDENTITY };
    drop(Log::open(disk.clone(), other, SMALL).unwrap());
    let (mine, _) = closed_log();
    let name = segments(&mine).remove(0);
    mine.set_content(&name, disk.content(&name).unwrap());
    let error = open(&mine).unwrap_err();
    assert!(matches!(&error, OpenError::Foreign { found, .. } if *found == other), "{error}");
}

#[test]
fn a_lost_identity_is_not_recreated() {
    let (disk, _) = closed_log();
    disk.remove("identity").unwrap();
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    // The same holds for a log with only one segment.
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(state(1, 1)), &[]);
    log.close().unwrap();
    disk.remove("identity").unwrap();
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[test]
fn a_truncated_or_lost_identity_is_damage_even_if_the_log_was_only_reopened() {
    let disk = MemDisk::new();
    for _ in 0..2 {
        drop(open(&disk).unwrap());
    }
    disk.set_content("identity", disk.content("identity").unwrap()[..63].to_vec());
    assert!(matches!(open(&disk), Err(OpenError::Damaged { what: FormatError::Checksum, .. })));
    disk.remove("identity").unwrap();
    assert!(matches!(open(&disk), Err(OpenError::Damaged { what: FormatError::Missing, .. })));
}

#[test]
fn the_seal_of_a_deleted_log_does_not_make_a_new_log_look_cut() {
    let (old, _) = closed_log();
    let disk = MemDisk::new();
    disk.set_content("sealed", old.content("sealed").unwrap());

    drop(open(&disk).unwrap());

    open(&disk.crash(&mut Choices::first())).unwrap();
}

#[test]
fn no_log_is_created_next_to_existing_snapshots() {
    let name = "snapshot-0000000000000010-0000000000000002";
    for ending in [".snap", ".part", ".tmp"] {
        let disk = MemDisk::new();
        disk.set_content(&format!("{name}{ending}"), b"whatever".to_vec());
        let error = open(&disk).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, OpenError::Damaged { .. }), "{text}");
        assert!(text.contains("identity") && text.contains("missing"), "{text}");
        let files: Vec<_> = disk.files().into_iter().map(|(name, _)| name).collect();
        assert_eq!(files, [format!("{name}{ending}")], "nothing was made");
    }
    // Unrelated files are ignored.
    let disk = MemDisk::new();
    for name in ["notes.snap", "snapshot-10-2.snap", "lost+found"] {
        disk.set_content(name, b"whatever".to_vec());
    }
    open(&disk).unwrap();
}

#[test]
fn a_read_error_is_not_taken_for_the_end() {
    // The first read is that of the identity. A log opens without its seal.
    let (disk, _) = closed_log();
    disk.remove("sealed").unwrap();
    let mut reads = 1;
    loop {
        let failing = copy(&disk);
        failing.fail(OperationKind::Read, reads, Fault::Io);
        match open(&failing) {
            Err(error) => assert!(matches!(error, OpenError::Unreadable { .. }), "{error}"),
            Ok(_) => break,
        }
        reads += 1;
    }
    assert!(reads > 5, "only {reads} reads");
}

#[test]
fn the_last_write_is_proven_as_soon_as_its_marker_is_there() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, &[block(1, 1, 1, 10, 1)]);
    assert!(sync(&mut log));
    drop(log);
    let name = segments(&disk).remove(0);
    // The unsynced marker survives the crash. It proves that the damaged block was durable, so
    // opening fails.
    expect_last_damaged(&disk.crash(&mut Choices::last()), &name, |result| {
        assert!(matches!(result, Err(OpenError::Damaged { .. })), "{result:?}");
    });
    // The crash loses the marker, so the damaged block looks like a torn write and is dropped. This
    // is a documented limitation.
    expect_last_damaged(&disk.crash(&mut Choices::first()), &name, |result| {
        let (log, recovered) = result.unwrap();
        assert_eq!(log.last(), EntryId::ZERO);
        assert!(matches!(recovered.notes[..], [Note::TornTail { .. }]));
        assert!(recovered.notes[0].to_string().contains("at offset 192"));
    });
}

/// The second job's record, or the header of its new segment, is the only remaining proof.
#[test]
fn the_next_job_proves_a_write_without_any_marker() {
    for is_new_segment in [false, true] {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        for (index, length) in [(1, 3), (2, if is_new_segment { 1800 } else { 3 })] {
            log.append(None, &[block(index, 1, 1, length, index)]);
            assert!(sync(&mut log));
        }
        let disk = disk.crash(&mut Choices::first());
        let names = segments(&disk);
        if is_new_segment {
            for (name, length) in names.iter().zip([192 + 88, 128]) {
                disk.set_content(name, disk.content(name).unwrap()[..length].to_vec());
            }
        }
        expect_last_damaged(&disk, &names[0], |result| {
            assert!(matches!(result, Err(OpenError::Damaged { offset: 192, .. })), "{result:?}");
        });
    }
}

type Opened = Result<(Log<MemDisk>, quorate_log::Recovered), OpenError>;

/// Flips a bit of the first block and opens the log.
fn expect_last_damaged(disk: &MemDisk, name: &str, check: impl FnOnce(Opened)) {
    let mut bytes = disk.content(name).unwrap();
    // Skip the segment header, the `Opened` record and the block's record header.
    bytes[128 + 64 + 64] ^= 1;
    disk.set_content(name, bytes);
    check(open(disk));
}

#[test]
fn damage_in_the_header_of_a_segment_is_reported_there() {
    let (disk, _) = closed_log();
    let name = &segments(&disk)[1];
    disk.rot(name, 20, 1);
    let Err(OpenError::Damaged { file, offset, .. }) = open(&disk) else { panic!("it opens") };
    assert_eq!((file, offset), (disk.path_of(name), 0));
}

#[test]
fn a_base_that_no_member_writes_is_rejected() {
    for (index, term, is_valid) in
        [(NUMBER_MAX, 1, true), (NUMBER_MAX + 1, 1, false), (5, 0, false)]
    {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        log.reset(EntryId::new(Term::new(term), Index::new(index)));
        assert!(sync(&mut log));
        drop(log);
        match open(&disk) {
            Ok(_) => assert!(is_valid, "{index}@{term}"),
            Err(OpenError::Damaged { what: FormatError::OutOfRange, .. }) => assert!(!is_valid),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Returns a cleanly closed log that has run the workload.
fn closed_log() -> (MemDisk, Contents) {
    let disk = MemDisk::new();
    run(&disk, &workload());
    let (mut log, _) = open(&disk).unwrap();
    let next = log.last().index.next().value();
    log.append(Some(state(7, 1)), &[block(next, 7, 2, 200, 99)]);
    assert!(sync(&mut log));
    let held = Contents::of(&log, u64::MAX);
    log.close().unwrap();
    (disk, held)
}

/// Returns a disk with the same files.
pub fn copy(disk: &MemDisk) -> MemDisk {
    let copy = MemDisk::new();
    for name in disk.list().unwrap() {
        copy.set_content(&name, disk.content(&name).unwrap());
    }
    copy
}

/// Returns the segment names in order.
pub fn segments(disk: &MemDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.ends_with(".seg")).collect()
}

/// Returns true if opening fails. Otherwise checks that the log is complete.
pub fn expect_intact_or_error(disk: &MemDisk, held: &Contents, what: &str) -> bool {
    match open(disk) {
        Ok((log, _)) => {
            // `assert_eq` would print every byte.
            assert!(Contents::of(&log, u64::MAX) == *held, "{what}: entries went missing");
            false
        }
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains("memory/"), "{what}: names no file: {text}");
            assert!(!matches!(error, OpenError::Io { .. } | OpenError::Full { .. }), "{text}");
            let names_offset =
                text.contains("offset") || matches!(error, OpenError::Foreign { .. });
            assert!(names_offset, "{what}: names no offset: {text}");
            true
        }
    }
}
