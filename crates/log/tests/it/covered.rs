//! A snapshot can replace the damaged part of a log, but damage after it is never overlooked.
//!
//! Recovery skips the damage by resuming at the *anchor*: the last block that starts at or before
//! the first entry after the snapshot.

use quorate_log::{
    Block, Disk, IDENTITY_FILE, Identity, Log, MemDisk, OpenError, Salvage, SnapshotWriter,
};
use quorate_raft::{EntryId, Index, Term};

use crate::disk::{copy, segments};
use crate::headers::{Field, HEADER_BYTES, Stored};
use crate::model::{Contents, IDENTITY, SMALL, entries, entries_from, entry, open, sync, vote_for};

/// The last entry of the snapshot. It is in the middle of a block.
const COVERED: EntryId = EntryId::new(Term::new(2), Index::new(23));

/// Returns a closed log of several segments, and its contents after the snapshot.
fn closed_log() -> (MemDisk, Contents) {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();

    for number in 0..12 {
        let term = 1 + number / 5;
        log.append(
            Some(vote_for(1).in_term(term)),
            &[entries_from(1 + 3 * number, 3).term(term).seed(number).of_bytes(100)],
        );
        sync(&mut log);
    }

    let contents = Contents::of(&log).compacted_to(COVERED).unwrap();
    log.close().unwrap();
    assert!(3 <= segments(&disk).len());
    (disk, contents)
}

/// Returns copies of a disk with one flipped bit each, and the position of that bit.
fn damaged_copies(disk: &MemDisk) -> impl Iterator<Item = (MemDisk, String)> {
    segments(disk).into_iter().flat_map(move |name| {
        let intact = disk.content(&name).unwrap();
        (0..intact.len()).step_by(13).map(move |at| {
            let damaged = copy(disk);
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            damaged.set_content(&name, bytes);
            (damaged, format!("{name}:{at}"))
        })
    })
}

fn open_after_snapshot(disk: &MemDisk) -> Option<Log<MemDisk>> {
    open_after_entry(disk, COVERED)
}

fn open_after_entry(disk: &MemDisk, covered: EntryId) -> Option<Log<MemDisk>> {
    Some(Log::open_after(disk.clone(), IDENTITY, SMALL, covered).unwrap()?.0)
}

/// Returns a closed log of term 1 with a vote, and four segments of one block with three entries.
fn one_block_per_segment() -> (MemDisk, [Block; 4]) {
    let blocks = [1, 4, 7, 10].map(|first| entries(first..=first + 2).of_bytes(450));
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(1).in_term(1)), &blocks);
    log.close().unwrap();
    (disk, blocks)
}

#[test]
fn a_log_opens_after_its_snapshot_with_all_later_entries_or_not_at_all() {
    let (disk, contents) = closed_log();
    let first = segments(&disk).remove(0);

    let mut refused = 0;
    for (damaged, position) in damaged_copies(&disk) {
        // Skip the flips that hit unused bytes.
        if open(&copy(&damaged)).is_ok() {
            continue;
        }

        // The snapshot covers the whole first segment, so only later damage may be refused.
        let Some(mut log) = open_after_snapshot(&damaged) else {
            assert!(!position.starts_with(&first), "{position} is covered");
            refused += 1;
            continue;
        };

        let found = Contents::of(&log).compacted_to(COVERED).unwrap();
        assert!(found.entries == contents.entries, "{position}: entries went missing");
        assert_eq!(found.hard_state.term, contents.hard_state.term, "{position}");

        // The damage stays on the disk, so the next start must get past it again.
        log.append(Some(vote_for(1).in_term(4)), &[entry(37).term(4).seed(99).of_bytes(10)]);
        sync(&mut log);
        drop(log);
        let reopened =
            open(&damaged).ok().map(|(log, _)| log).or_else(|| open_after_snapshot(&damaged));
        assert_eq!(reopened.map(|log| log.last().index), Some(Index::new(37)), "{position}");
    }

    assert!(50 < refused, "only {refused} copies were refused");
}

#[test]
fn an_unreadable_sector_is_skipped_only_if_the_snapshot_covers_it() {
    let (disk, contents) = closed_log();
    let names = segments(&disk);

    // Sector 0 holds a segment's header, and sector 2 holds entries. The snapshot covers the first
    // two segments.
    for (name, sector) in names[..4].iter().flat_map(|name| [(name, 0), (name, 2)]) {
        let damaged = copy(&disk);
        damaged.break_sector(name, sector);
        assert!(matches!(open(&damaged), Err(OpenError::Unreadable { .. })));

        let found = open_after_snapshot(&damaged).map(|log| Contents::of(&log));
        assert_eq!(found.is_some(), names[..2].contains(name), "{name}:{sector}");

        if let Some(found) = found {
            assert!(found.compacted_to(COVERED).unwrap() == contents, "{name}:{sector}");
        }

        // Once the sector is readable again, the log opens normally with all 36 entries, including
        // those that the snapshot covers.
        damaged.recover();
        assert_eq!(Contents::of(&open(&damaged).unwrap().0).entries.len(), 36);
    }
}

#[test]
fn the_last_block_may_be_damaged_only_if_the_snapshot_covers_all_of_it() {
    // The last block holds entries 10 to 12.
    for (covered, expected) in [(entry(11).id(), None), (entry(12).id(), Some(entry(12).id()))] {
        let (disk, [.., last]) = one_block_per_segment();
        Stored::find(&disk, &last).damage_body();

        let log = open_after_entry(&disk, covered);

        assert_eq!(log.map(|log| log.last()), expected);
    }
}

#[test]
fn a_restart_does_not_hide_an_anchor_in_the_last_segment() {
    for restarts in 1..=3 {
        // The last block is the anchor. Each restart rewrites the marker before the last segment
        // with a newer incarnation, which must not make the anchor look stale.
        let (disk, [.., last]) = one_block_per_segment();

        for _ in 0..restarts {
            drop(open(&disk).unwrap());
        }

        Stored::find(&disk, &last).damage_body();

        assert!(open_after_entry(&disk, entry(12).id()).is_some(), "after {restarts} restarts");
    }
}

#[test]
fn a_stale_marker_does_not_hide_a_later_anchor_in_its_segment() {
    let blocks = [1, 2, 3].map(|first| entry(first).of_bytes(10));
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();

    // Each write ends with a marker, which the next one overwrites.
    let mut versions = Vec::new();
    for block in &blocks {
        log.append(Some(vote_for(1).in_term(1)), [block]);
        sync(&mut log);
        versions.push(disk.content(&segments(&disk)[0]).unwrap());
    }

    log.close().unwrap();

    // Simulate a lost write: put the marker that followed entry 1 back in place of the record
    // header of entry 2.
    let first = Stored::find(&disk, &blocks[0]);
    let marker = first.end..first.end + HEADER_BYTES;
    first.edit(|bytes| bytes[marker.clone()].copy_from_slice(&versions[0][marker.clone()]));

    assert!(open(&copy(&disk)).is_err(), "the log is damaged");
    assert_eq!(open_after_entry(&disk, entry(2).id()).map(|log| log.last()), Some(entry(3).id()));
}

#[test]
fn a_leftover_block_of_an_earlier_incarnation_is_not_chosen_as_the_anchor() {
    let blocks = [1, 2].map(|first| entry(first).term(2).of_bytes(10));
    let disk = log_in_second_incarnation(&blocks);
    let first = Stored::find(&disk, &blocks[0]);

    // Copy a record of incarnation 1 to an offset after the end of the log, as if a torn write had
    // left it there. It holds entry 2, so only its incarnation disqualifies it as the anchor.
    let (earlier_disk, leftover) = distant_record_of_first_incarnation();
    assert_eq!(leftover.name, first.name, "both lie in the first segment");

    let range = leftover.start..leftover.end;
    let earlier_bytes = earlier_disk.content(&leftover.name).unwrap();
    first.edit(|bytes| bytes[range.clone()].copy_from_slice(&earlier_bytes[range.clone()]));

    // Damage entry 1, and open the log after a snapshot that covers that entry.
    first.damage_body();
    let log = open_after_entry(&disk, blocks[0].last()).unwrap();

    assert_eq!(log.last(), blocks[1].last());
}

/// Returns a closed log that was reopened once before it received `blocks`, in term 2.
fn log_in_second_incarnation(blocks: &[Block]) -> MemDisk {
    let disk = MemDisk::new();
    drop(open(&disk).unwrap());

    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(1).in_term(2)), blocks);
    log.close().unwrap();
    disk
}

/// Returns a log in its first incarnation, and the location of its record with entry 2.
fn distant_record_of_first_incarnation() -> (MemDisk, Stored) {
    // Entry 1 is so large that entry 2 lies after the end of a log with two small entries.
    const FILLER_BYTES: usize = 350;
    let filler = entry(1).seed(8).of_bytes(FILLER_BYTES);
    let distant = entry(2).seed(7).of_bytes(10);

    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(Some(vote_for(1).in_term(1)), [&filler, &distant]);
    log.close().unwrap();

    let record = Stored::find(&disk, &distant);
    (disk, record)
}

#[test]
fn a_vote_in_a_skipped_segment_is_recovered_from_the_next_segment_header() {
    let (disk, [first, ..]) = one_block_per_segment();
    Stored::find(&disk, &first).damage_body();

    let log = open_after_entry(&disk, entry(5).id()).unwrap();

    assert_eq!(log.hard_state(), vote_for(1).in_term(1));
}

#[test]
fn a_compaction_removes_the_skipped_segments() {
    let (disk, [_, damaged, anchor, _]) = one_block_per_segment();
    Stored::find(&disk, &damaged).damage_body();
    let covered = entry(8).id();
    let mut log = open_after_entry(&disk, covered).unwrap();

    log.compact(covered.index);
    log.close().unwrap();

    assert_eq!(segments(&disk)[0], Stored::find(&disk, &anchor).name);
    assert_eq!(open(&disk).unwrap().0.last(), entry(12).id());
}

#[test]
fn a_block_with_index_or_count_zero_is_not_chosen_as_the_anchor() {
    for fields in [[Field::First(0), Field::Count(3)], [Field::First(1), Field::Count(0)]] {
        let (disk, [.., last]) = one_block_per_segment();

        for field in fields {
            Stored::find(&disk, &last).forge(field);
        }

        // The forged block must not be chosen as the anchor. Recovery would otherwise resume there,
        // and lose the entries after the snapshot.
        assert!(open_after_entry(&disk, entry(5).id()).is_none(), "{fields:?}");
    }
}

#[test]
fn a_log_without_its_identity_file_does_not_open_after_a_snapshot() {
    let (disk, _) = closed_log();
    disk.remove(IDENTITY_FILE).unwrap();

    assert!(open_after_snapshot(&disk).is_none());
}

#[test]
fn a_salvage_takes_the_identity_from_a_segment_or_else_from_a_snapshot() {
    let (disk, _) = closed_log();
    disk.remove(IDENTITY_FILE).unwrap();
    assert_eq!(Salvage::identity(&disk).unwrap(), Some(IDENTITY));

    for name in segments(&disk) {
        disk.remove(&name).unwrap();
    }

    assert_eq!(Salvage::identity(&disk).unwrap(), None);

    SnapshotWriter::create(&disk, IDENTITY, COVERED, &[]).unwrap().finish().unwrap();
    let only_cluster = Identity { member: 0, directory: 0, ..IDENTITY };
    assert_eq!(Salvage::identity(&disk).unwrap(), Some(only_cluster));
}
