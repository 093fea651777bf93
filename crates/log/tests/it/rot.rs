//! Damage to durable data is detected. A log either opens with all its data, or fails with an error
//! that names the file and offset.

use std::collections::BTreeSet;

use quorate_log::{
    Block, Disk, Fault, FormatError, Identity, Log, MemDisk, Note, OpenError, OperationKind,
    ReadError,
};
use quorate_raft::{EntryId, Index, NUMBER_MAX, Term};

use crate::disk::{MemDiskExt, copy, segments, written_segments};
use crate::headers::{FIRST_RECORD, HEADER_BYTES, SEGMENT_HEADER_BYTES, Stored};
use crate::model::{
    Contents, IDENTITY, SMALL, entries, entry, new_log, open, run, sync, term_without_vote,
    try_sync, uncached_log, vote_for, workload,
};

#[test]
fn every_flipped_byte_of_a_small_log_is_noticed() {
    let (mut log, disk) = new_log(SMALL);
    log.append(
        Some(vote_for(1).in_term(2)),
        &[entries(1..=2).of_bytes(9), entry(3).term(2).seed(2).of_bytes(0)],
    );
    sync(&mut log);
    log.append(None, &[entries(3..=4).term(2).of_bytes(30)]);
    let contents = Contents::of(&log);
    log.close().unwrap();

    assert_flips_noticed(&disk, &contents, Stride(1));
}

#[test]
fn flipped_bytes_of_a_log_of_many_segments_are_noticed() {
    let (disk, contents) = closed_log();

    assert_flips_noticed(&disk, &contents, Stride(11));
}

/// The distance between two damaged bytes.
pub struct Stride(pub usize);

/// Flips a bit in every `stride`th byte of every file, each time on a fresh copy of the disk. The
/// log must then either refuse to open, or still have all its contents.
pub fn assert_flips_noticed(disk: &MemDisk, contents: &Contents, Stride(stride): Stride) {
    let mut rejected = 0;
    for name in disk.list().unwrap() {
        let intact = disk.content(&name).unwrap();

        for at in (0..intact.len()).step_by(stride) {
            let rotten = copy(disk);
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            rotten.set_content(&name, bytes);

            let outcome = open_damaged(&rotten, contents, &format!("{name}:{at}"));
            rejected += u32::from(outcome == Outcome::Rejected);
        }
    }

    assert!(rejected > 100, "only {rejected} flips were rejected");
}

#[test]
fn a_damaged_record_that_is_not_cached_is_never_returned() {
    let (mut log, disk) = uncached_log();
    log.append(None, &[entries(1..=3).of_bytes(50), entry(4).seed(2).of_bytes(0)]);
    log.append(None, &[entries(3..=4).term(2).of_bytes(70)]);
    sync(&mut log);
    let contents = Contents::of(&log);
    let name = segments(&disk).remove(0);
    let intact = disk.content(&name).unwrap();

    let mut damaged = 0;
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x10;
        disk.set_content(&name, bytes);

        // Each read either returns the original entry, or reports damage at or before the byte.
        for expected in &contents.entries {
            let index = expected.id.index;
            match log.read(index, index.next(), 0) {
                Ok(blocks) => {
                    let entry = blocks[0].entries().next().unwrap();
                    assert_eq!(entry.id, expected.id);
                    assert_eq!(entry.body, expected.body);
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
fn a_read_rejects_a_truncated_record() {
    let block = entries(1..=2).of_bytes(9);
    let (log, disk) = uncached_log_with(&block);
    let record = Stored::find(&disk, &block);
    let body_end = record.start + HEADER_BYTES + block.bytes().len();

    record.edit(|bytes| bytes.truncate(body_end - 1));

    let error = log.read(Index::new(1), Index::new(2), 0).unwrap_err();
    assert!(matches!(error, ReadError::Damaged { what: FormatError::Blank, .. }), "{error}");
}

#[test]
fn a_read_rejects_a_valid_record_with_other_entries() {
    let (log, disk) = uncached_log_with(&entries(1..=2).of_bytes(9));
    let name = segments(&disk).remove(0);

    // These blocks differ from the original only in their term, number of entries or length.
    for other in
        [entries(1..=2).term(2).of_bytes(9), entry(1).of_bytes(39), entries(1..=2).of_bytes(8)]
    {
        let (_, other_disk) = uncached_log_with(&other);
        disk.set_content(&name, other_disk.content(&name).unwrap());

        let error = log.read(Index::new(1), Index::new(2), 0).unwrap_err();

        assert!(matches!(error, ReadError::Damaged { what: FormatError::Stale, .. }), "{error}");
    }
}

fn uncached_log_with(block: &Block) -> (Log<MemDisk>, MemDisk) {
    let (mut log, disk) = uncached_log();
    log.append(None, [block]);
    sync(&mut log);
    (log, disk)
}

#[test]
fn stale_and_misdirected_sectors_are_noticed() {
    let (disk, contents) = closed_log();
    let earlier_disks = disk_before_each_step();

    let mut rejected = 0;
    for name in disk.list().unwrap() {
        let intact = disk.content(&name).unwrap();
        let earlier_contents: Vec<_> =
            earlier_disks.iter().map(|disk| disk.content(&name).unwrap_or_default()).collect();

        for start in (0..intact.len()).step_by(SECTOR) {
            for wrong in wrong_sectors(&intact, &earlier_contents, start) {
                let rotten = copy(&disk);
                let mut bytes = intact.clone();
                bytes[start..][..wrong.len()].copy_from_slice(&wrong);
                rotten.set_content(&name, bytes);

                let outcome = open_damaged(&rotten, &contents, &format!("{name}:{start}"));
                rejected += u32::from(outcome == Outcome::Rejected);
            }
        }
    }

    assert!(rejected > 50, "only {rejected} sectors were rejected");
}

const SECTOR: usize = MemDisk::SECTOR_BYTES;

/// Returns the disk as it is before each step of the workload.
fn disk_before_each_step() -> Vec<MemDisk> {
    let steps = workload();
    let disk_after = |count| {
        let disk = MemDisk::new();
        run(&disk, &steps[..count]);
        disk
    };
    (0..steps.len()).map(disk_after).collect()
}

/// Returns the contents that a faulty disk could leave in a file's sector at the offset `start`.
fn wrong_sectors(intact: &[u8], earlier_contents: &[Vec<u8>], start: usize) -> BTreeSet<Vec<u8>> {
    let end = intact.len().min(start + SECTOR);
    let mut sectors = BTreeSet::new();

    // A lost write leaves the sector as it was after an earlier step.
    for content in earlier_contents {
        let mut padded = content.clone();
        padded.resize(content.len().max(end), 0);
        sectors.insert(padded[start..end].to_vec());
    }

    // A misdirected write leaves the content of another sector. Try both neighbours and the file's
    // first two sectors.
    for from in [start + SECTOR, start.saturating_sub(SECTOR), 0, SECTOR] {
        if let Some(other) = intact.get(from..from + (end - start)) {
            sectors.insert(other.to_vec());
        }
    }

    sectors
}

#[test]
fn a_lost_segment_is_noticed() {
    let (disk, contents) = closed_log();
    assert!(written_segments(&disk).len() > 3);

    assert_each_lost_segment_noticed(&disk, &contents);
}

#[test]
fn a_truncated_or_wiped_segment_is_rejected() {
    let (disk, contents) = closed_log();

    assert_cut_segments_rejected(&disk, &contents, &[0, 100, SEGMENT_HEADER_BYTES, 200, 512]);
}

/// Truncates each segment to each of `lengths`, and also fills it with zeros. No such log may open.
pub fn assert_cut_segments_rejected(disk: &MemDisk, contents: &Contents, lengths: &[usize]) {
    for name in &written_segments(disk) {
        let intact = disk.content(name).unwrap();

        for &length in lengths {
            let cut = copy(disk);
            cut.set_content(name, intact[..length].to_vec());
            assert_rejected(&cut, contents, &format!("{name} cut to {length}"));
        }

        let wiped = copy(disk);
        wiped.set_content(name, vec![0; intact.len()]);
        assert_rejected(&wiped, contents, &format!("{name} wiped"));
    }
}

#[test]
fn swapped_segments_are_rejected() {
    let (disk, contents) = closed_log();
    let names = written_segments(&disk);

    for (position, name) in names.iter().enumerate() {
        let next = &names[(position + 1) % names.len()];

        let swapped = copy(&disk);
        swapped.set_content(name, disk.content(next).unwrap());
        swapped.set_content(next, disk.content(name).unwrap());

        assert_rejected(&swapped, &contents, &format!("{name} swapped"));
    }
}

#[test]
fn a_lost_segment_is_noticed_after_an_unclean_shutdown() {
    let (mut log, disk) = new_log(SMALL);

    for index in 1..10 {
        log.append(None, &[entry(index).of_bytes(500)]);
        sync(&mut log);
    }

    let contents = Contents::of(&log);

    // Dropping the log writes no seal file, so only the segments can reveal the loss.
    drop(log);

    assert_each_lost_segment_noticed(&disk, &contents);
}

/// Cuts the power at every disk operation, writes again, cuts the power again, and then removes the
/// last segment. The segment before it must prove the loss, whichever process finished it.
#[test]
fn a_lost_last_segment_is_noticed_after_a_power_failure() {
    for operations in 0..80 {
        let (mut log, disk) = new_log(SMALL);
        disk.cut_power_after(operations);

        for index in 1..10 {
            log.append(None, &[entry(index).of_bytes(500)]);
            if try_sync(&mut log).is_err() {
                break;
            }
        }

        drop(log);

        // The next process writes a vote, and then the power fails again.
        let disk = disk.crash_losing_unsynced();
        let (mut log, _) = open(&disk).unwrap();
        log.append(Some(vote_for(1).in_term(2)), &[]);
        sync(&mut log);
        let contents = Contents::of(&log);
        drop(log);

        let lost = disk.crash_losing_unsynced();
        let last = written_segments(&lost).pop().unwrap();
        lost.remove(&last).unwrap();

        assert_rejected(&lost, &contents, &format!("cut at {operations}: {last} lost"));
    }
}

/// Removes each segment in turn, on a fresh copy of the disk, and checks that the loss shows.
pub fn assert_each_lost_segment_noticed(disk: &MemDisk, contents: &Contents) {
    let names = written_segments(disk);
    let without = |name| {
        let lost = copy(disk);
        lost.remove(name).unwrap();
        lost
    };

    // Losing the first segment looks like a compaction: the log opens, but with a later base.
    let (log, recovered) = open(&without(&names[0])).unwrap();
    assert_ne!(recovered.base, contents.base);
    assert_eq!(contents.compacted_to(recovered.base), Some(Contents::of(&log)));

    for name in &names[1..] {
        assert_rejected(&without(name), contents, &format!("{name} lost"));
    }
}

#[test]
fn a_misdirected_vote_is_noticed() {
    const SECOND_RECORD: usize = FIRST_RECORD + HEADER_BYTES;
    let (mut log, disk) = new_log(SMALL);

    for hard_state in [term_without_vote(1), vote_for(2).in_term(1)] {
        log.append(Some(hard_state), &[]);
        sync(&mut log);
    }

    drop(log);

    // Copy the hard state without a vote over the next record, which holds the vote.
    let name = segments(&disk).remove(0);
    let mut bytes = disk.content(&name).unwrap();
    bytes.copy_within(FIRST_RECORD..SECOND_RECORD, SECOND_RECORD);
    disk.set_content(&name, bytes);

    let text = open(&disk).unwrap_err().to_string();
    assert!(text.contains(&format!("at offset {SECOND_RECORD} (the record belongs")), "{text}");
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
}

#[test]
fn a_lost_identity_is_not_recreated_for_a_log_of_one_segment() {
    let (mut log, disk) = new_log(SMALL);
    log.append(Some(vote_for(1).in_term(1)), &[]);
    log.close().unwrap();

    disk.remove("identity").unwrap();

    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[test]
fn a_truncated_or_lost_identity_is_damage_even_if_the_log_was_only_reopened() {
    let disk = MemDisk::new();
    drop(open(&disk).unwrap());
    drop(open(&disk).unwrap());

    let mut identity = disk.content("identity").unwrap();
    identity.pop();
    disk.set_content("identity", identity);
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { what: FormatError::Checksum, .. }), "{error}");

    disk.remove("identity").unwrap();
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { what: FormatError::Missing, .. }), "{error}");
}

#[test]
fn the_seal_of_a_deleted_log_does_not_make_a_new_log_look_truncated() {
    let (old, _) = closed_log();
    let disk = MemDisk::new();
    disk.set_content("sealed", old.content("sealed").unwrap());

    drop(open(&disk).unwrap());

    // If the old seal had survived, it would claim that the new log was once much longer.
    open(&disk.crash_losing_unsynced()).unwrap();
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
        assert!(text.contains("identity"), "{text}");
        assert!(text.contains("missing"), "{text}");

        let files: Vec<_> = disk.files().into_iter().map(|(name, _)| name).collect();
        assert_eq!(files, [format!("{name}{ending}")], "no file was created");
    }
}

#[test]
fn unrelated_files_do_not_prevent_a_new_log() {
    let disk = MemDisk::new();

    for name in ["notes.snap", "snapshot-10-2.snap", "lost+found"] {
        disk.set_content(name, b"whatever".to_vec());
    }

    open(&disk).unwrap();
}

#[test]
fn a_read_error_is_not_mistaken_for_the_end_of_the_log() {
    // A failed read of the seal is ignored, so remove that file.
    let (disk, _) = closed_log();
    disk.remove("sealed").unwrap();

    // Fail each read in turn, until the log opens before it reaches the fault. Skip the first read,
    // which is of the identity file.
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
fn damage_to_the_last_write_is_an_error_if_its_marker_has_survived() {
    // The marker is not synced. If it survives, it proves that the block was durable.
    let disk = log_with_one_write().crash_keeping_unsynced();

    damage_first_block(&disk);

    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

/// This is a documented limitation: nothing proves that the block was durable.
#[test]
fn damage_to_the_last_write_looks_like_a_torn_write_if_its_marker_is_lost() {
    let disk = log_with_one_write().crash_losing_unsynced();

    damage_first_block(&disk);

    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(log.last(), EntryId::ZERO);
    assert!(matches!(recovered.notes[..], [Note::TornTail { .. }]));
    assert!(recovered.notes[0].to_string().contains(&format!("at offset {FIRST_RECORD}")));
}

fn log_with_one_write() -> MemDisk {
    let (mut log, disk) = new_log(SMALL);
    log.append(None, &[entry(1).of_bytes(10)]);
    sync(&mut log);
    disk
}

#[test]
fn without_a_marker_the_next_record_proves_that_a_write_was_durable() {
    let disk = crash_after_two_jobs(&entry(1).of_bytes(3), &entry(2).of_bytes(3));

    damage_first_block(&disk);

    assert_damaged_at(&disk, FIRST_RECORD);
}

#[test]
fn without_a_marker_the_next_segment_header_proves_that_a_write_was_durable() {
    // The second block is so large that it starts a new segment.
    let first = entry(1).of_bytes(3);
    let disk = crash_after_two_jobs(&first, &entry(2).of_bytes(1800));

    // Cut off everything after the first block, except for the header of the second segment.
    let record = Stored::find(&disk, &first);
    record.edit(|bytes| bytes.truncate(record.end));
    let second = &segments(&disk)[1];
    disk.set_content(second, disk.content(second).unwrap()[..SEGMENT_HEADER_BYTES].to_vec());
    damage_first_block(&disk);

    assert_damaged_at(&disk, FIRST_RECORD);
}

/// Syncs each block in a job of its own. The crash then loses the last marker.
fn crash_after_two_jobs(first: &Block, second: &Block) -> MemDisk {
    let (mut log, disk) = new_log(SMALL);

    for block in [first, second] {
        log.append(None, [block]);
        sync(&mut log);
    }

    disk.crash_losing_unsynced()
}

/// Checks that the log does not open because of damage at the offset `expected`.
pub fn assert_damaged_at(disk: &MemDisk, expected: usize) {
    let error = open(disk).unwrap_err();
    let OpenError::Damaged { offset, .. } = error else { panic!("{error}") };
    assert_eq!(offset, u64::try_from(expected).unwrap());
}

/// Flips a bit in the body of the log's first record.
fn damage_first_block(disk: &MemDisk) {
    let name = segments(disk).remove(0);
    let mut bytes = disk.content(&name).unwrap();
    bytes[FIRST_RECORD + HEADER_BYTES] ^= 1;
    disk.set_content(&name, bytes);
}

#[test]
fn damage_in_the_header_of_a_segment_is_reported_there() {
    let (disk, _) = closed_log();
    let name = &segments(&disk)[1];

    // Offset 20 lies in the cluster id of the segment's header.
    disk.flip_bits(name, 20, 1);

    let Err(OpenError::Damaged { file, offset, .. }) = open(&disk) else {
        panic!("no damage was reported")
    };
    assert_eq!(file, disk.path_of(name));
    assert_eq!(offset, 0);
}

#[test]
fn a_base_with_an_index_above_the_maximum_or_with_term_zero_is_rejected() {
    // An index must not exceed `NUMBER_MAX`, and no entry has term 0.
    for (index, term, is_valid) in
        [(NUMBER_MAX, 1, true), (NUMBER_MAX + 1, 1, false), (5, 0, false)]
    {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        log.reset(EntryId::new(Term::new(term), Index::new(index)));
        sync(&mut log);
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
    log.append(
        Some(vote_for(1).in_term(7)),
        &[entries(next..=next + 1).term(7).seed(99).of_bytes(200)],
    );
    sync(&mut log);
    let contents = Contents::of(&log);
    log.close().unwrap();
    (disk, contents)
}

/// The two acceptable results of opening a damaged log.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// The damage hit unused bytes, and the log has all its contents.
    Intact,
    /// The log does not open, and the error names a file and an offset.
    Rejected,
}

fn assert_rejected(disk: &MemDisk, contents: &Contents, what: &str) {
    let outcome = open_damaged(disk, contents, what);
    assert_eq!(outcome, Outcome::Rejected, "{what}");
}

/// Opens a damaged log. Panics if data is lost silently, or if the error is not specific.
fn open_damaged(disk: &MemDisk, contents: &Contents, what: &str) -> Outcome {
    match open(disk) {
        Ok((log, _)) => {
            // `assert_eq` would print every byte.
            assert!(Contents::of(&log) == *contents, "{what}: entries went missing");
            Outcome::Intact
        }
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains("memory/"), "{what}: names no file: {text}");
            assert!(!matches!(error, OpenError::Io { .. } | OpenError::Full { .. }), "{text}");

            let names_offset =
                text.contains("offset") || matches!(error, OpenError::Foreign { .. });
            assert!(names_offset, "{what}: names no offset: {text}");
            Outcome::Rejected
        }
    }
}
