//! Damage is detected in a compacted log just as in a complete one.

use quorate_log::{Disk, Identity, MemDisk, OpenError};
use quorate_raft::Index;

use crate::disk::{segments, written_segments};
use crate::headers::{FIRST_RECORD, HEADER_BYTES, SEGMENT_HEADER_BYTES};
use crate::model::{Contents, IDENTITY, SMALL, entries, entry, new_log, open, sync, vote_for};
use crate::rot::{
    Stride, assert_cut_segments_rejected, assert_damaged_at, assert_each_lost_segment_noticed,
    assert_flips_noticed,
};
use crate::snapshot::update_header_checksum;

// The offsets of fields in a record header.
const KIND_AT: usize = 8;
const FIRST_INDEX_AT: usize = 48;

// The offsets of fields in a segment header. `previous_end` has an offset and a segment number.
const MEMBER_AT: usize = 24;
const PREVIOUS_END_OFFSET_AT: usize = 40;
const PREVIOUS_END_SEGMENT_AT: usize = 44;

/// The code of a reset record, and a code that no record has.
const RESET_KIND: u8 = 5;
const UNKNOWN_KIND: u8 = 7;

/// Returns a cleanly closed, compacted log with segments 6 to 8. Segment 6 starts with entry 11,
/// followed by a reset to entry 9.
fn compacted_log() -> (MemDisk, Contents) {
    let (mut log, disk) = new_log(SMALL);

    for index in 1..=11 {
        log.append(Some(vote_for(1).in_term(index)), [&entry(index).term(index).of_bytes(700)]);
        sync(&mut log);
    }

    log.reset(entry(9).term(9).id());

    for index in 10..=13 {
        log.append(None, [&entry(index).term(10).of_bytes(700)]);
        sync(&mut log);
    }

    log.compact(Index::new(9));
    sync(&mut log);
    let contents = Contents::of(&log);
    log.close().unwrap();

    let names = written_segments(&disk);
    assert_eq!(names[0], "log-0000000000000006.seg");
    assert_eq!(names.len(), 3);
    (disk, contents)
}

#[test]
fn every_flipped_byte_of_a_compacted_log_is_noticed() {
    let (disk, contents) = compacted_log();

    assert_flips_noticed(&disk, &contents, Stride(3));
}

#[test]
fn a_lost_segment_of_a_compacted_log_is_noticed() {
    let (disk, contents) = compacted_log();

    assert_each_lost_segment_noticed(&disk, &contents);
}

#[test]
fn a_truncated_or_wiped_segment_of_a_compacted_log_is_rejected() {
    let (disk, contents) = compacted_log();

    let lengths = [0, 64, 100, SEGMENT_HEADER_BYTES, FIRST_RECORD, 200, 512];
    assert_cut_segments_rejected(&disk, &contents, &lengths);
}

#[test]
fn a_first_segment_without_any_record_is_damage() {
    // Only the first segment's header remains, so no later data proves the loss. Opening must still
    // fail, because compaction never leaves an empty first segment.
    let (disk, _) = compacted_log();
    let names = segments(&disk);

    for name in &names[1..] {
        disk.remove(name).unwrap();
    }

    disk.remove("sealed").unwrap();
    let mut bytes = disk.content(&names[0]).unwrap();
    bytes.truncate(SEGMENT_HEADER_BYTES);
    disk.set_content(&names[0], bytes);

    assert_damaged_at(&disk, SEGMENT_HEADER_BYTES);

    // If no segment is left at all, the error reports segment 1 as missing.
    disk.remove(&names[0]).unwrap();
    let text = open(&disk).unwrap_err().to_string();
    assert!(text.contains("log-0000000000000001.seg"), "{text}");
    assert!(text.contains("missing"), "{text}");
}

#[test]
fn a_compacted_log_without_its_identity_is_not_recreated() {
    let (disk, _) = compacted_log();

    disk.remove("identity").unwrap();

    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[test]
fn a_log_with_only_a_reset_is_not_recreated_without_its_identity() {
    let (mut log, disk) = new_log(SMALL);
    log.reset(entry(9).term(9).id());
    log.close().unwrap();

    disk.remove("identity").unwrap();

    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[test]
fn a_first_segment_of_another_member_is_rejected() {
    let (disk, _) = compacted_log();
    let name = segments(&disk).remove(0);

    forge_segment_header(&disk, &name, |header| header[MEMBER_AT] ^= 1);

    let other = Identity { member: IDENTITY.member ^ 1, ..IDENTITY };
    let error = open(&disk).unwrap_err();
    assert!(matches!(&error, OpenError::Foreign { found, .. } if *found == other), "{error}");
}

#[test]
fn an_impossible_previous_end_is_damage() {
    // Segment 6 must continue segment 5, at an offset after that segment's header.
    let forgeries: [fn(&mut [u8]); 4] = [
        |header| header[PREVIOUS_END_SEGMENT_AT] = 4,
        |header| header[PREVIOUS_END_SEGMENT_AT] = 6,
        |header| header[PREVIOUS_END_SEGMENT_AT] = 0,
        |header| header[PREVIOUS_END_OFFSET_AT..PREVIOUS_END_SEGMENT_AT].fill(0),
    ];

    for forgery in forgeries {
        let (disk, _) = compacted_log();
        let name = segments(&disk).remove(0);

        forge_segment_header(&disk, &name, forgery);

        let error = open(&disk).unwrap_err();
        assert!(matches!(error, OpenError::Damaged { offset: 0, .. }), "{error}");
        assert!(error.to_string().contains(&name), "{error}");
    }
}

#[test]
fn a_reset_to_index_zero_is_damage() {
    let error = open_with_forged_reset(|header| header[FIRST_INDEX_AT] = 0);

    assert!(error.to_string().contains("does not continue"), "{error}");
}

#[test]
fn a_record_of_an_unknown_kind_is_from_another_version() {
    let error = open_with_forged_reset(|header| header[KIND_AT] = UNKNOWN_KIND);

    assert!(error.to_string().contains("another version"), "{error}");
}

/// Writes a log with only a reset, edits that record, and returns the error of opening the log.
fn open_with_forged_reset(edit: impl FnOnce(&mut [u8])) -> OpenError {
    let (mut log, disk) = new_log(SMALL);
    log.reset(entry(9).term(9).id());
    log.close().unwrap();

    forge_record_header(&disk, FIRST_RECORD, |header| {
        assert_eq!(header[KIND_AT], RESET_KIND);
        assert_eq!(header[FIRST_INDEX_AT..], [9_u64, 9].map(u64::to_le_bytes).concat());

        edit(header);
    });
    open(&disk).unwrap_err()
}

#[test]
fn a_block_before_the_base_of_a_reset_is_damage() {
    let (mut log, disk) = new_log(SMALL);
    log.reset(entry(9).term(9).id());
    log.append(None, [&entries(10..=11).term(9).seed(1).of_bytes(8)]);
    log.close().unwrap();

    // The block follows the reset. Forge its first index from 10 to 9, which is the index of the
    // reset's base.
    let block_at = FIRST_RECORD + HEADER_BYTES;
    forge_record_header(&disk, block_at, |header| header[FIRST_INDEX_AT] = 9);

    let error = open(&disk).unwrap_err();
    assert!(error.to_string().contains("does not continue"), "{error}");
    assert_damaged_at(&disk, block_at);
}

/// Edits the header of a segment, and corrects its checksum.
fn forge_segment_header(disk: &MemDisk, name: &str, edit: impl FnOnce(&mut [u8])) {
    let mut bytes = disk.content(name).unwrap();
    let header = &mut bytes[..SEGMENT_HEADER_BYTES];
    edit(header);
    update_header_checksum(header);
    disk.set_content(name, bytes);
}

/// Edits the header of the record at `offset` in the first segment, and corrects its checksum.
fn forge_record_header(disk: &MemDisk, offset: usize, edit: impl FnOnce(&mut [u8])) {
    let name = segments(disk).remove(0);
    let mut bytes = disk.content(&name).unwrap();
    let header = &mut bytes[offset..][..HEADER_BYTES];
    edit(header);

    let checksum = crc32c::crc32c(&header[8..]) ^ MemDisk::SALT;
    header[4..8].copy_from_slice(&checksum.to_le_bytes());
    disk.set_content(&name, bytes);
}
