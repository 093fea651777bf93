//! Damage costs a salvage only the records that it covers, and each loss is reported.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_log::{
    Block, Choices, Disk, Fault, Log, MemDisk, OpenError, OperationKind, Options, Salvage,
};
use quorate_raft::{EntryId, Index, NUMBER_MAX, Term};

use crate::disk::{copy, segments};
use crate::headers::{FIRST_RECORD, Field, HEADER_BYTES, Stored};
use crate::model::{
    Change, Contents, IDENTITY, SMALL, Step, entries, entries_from, entry, open, run, sync,
    term_without_vote, vote_for, workload,
};

/// The length of an entry that needs a segment of its own.
const SEGMENT_FILLING: usize = 2000;

const NO_DAMAGE: [&str; 0] = [];

/// The term and the body of each entry.
type Entries = BTreeMap<Index, (Term, Vec<u8>)>;

/// A copy of a disk in which some bytes of one file are damaged.
struct Damaged {
    disk: MemDisk,
    name: String,
    bytes: Range<usize>,
}

/// Flips bits, breaks sectors, cuts the file, and deletes it.
fn damaged_copies(intact: &MemDisk, name: &str) -> Vec<Damaged> {
    let content = intact.content(name).unwrap();
    let mut copies = Vec::new();
    let mut add = |bytes| {
        let disk = copy(intact);
        copies.push(Damaged { disk: disk.clone(), name: name.to_owned(), bytes });
        disk
    };

    for at in (0..content.len()).step_by(29) {
        add(at..at + 1).rot(name, at.try_into().unwrap(), 1 << (at % 8));
        add(at..usize::MAX).set_content(name, content[..at].to_vec());
    }

    for (sector, at) in (0..).zip((0..content.len()).step_by(MemDisk::SECTOR_BYTES)) {
        add(at..at + MemDisk::SECTOR_BYTES).break_sector(name, sector);
    }

    add(0..usize::MAX).remove(name).unwrap();
    copies
}

fn recovered_entries(disk: &MemDisk) -> Entries {
    let contents = Contents::of(&open(&copy(disk)).unwrap().0);
    contents
        .entries
        .into_iter()
        .map(|entry| (entry.id.index, (entry.id.term, entry.body)))
        .collect()
}

/// Salvages a disk, and checks that the result is consistent and the disk unchanged.
fn salvage(disk: &MemDisk) -> (Salvage<MemDisk>, Entries) {
    let operations = disk.operations();
    let salvage = Salvage::open(disk.clone(), IDENTITY).unwrap();

    let mut entries = Entries::new();

    for block in salvage.read(Index::ZERO).flat_map(Result::unwrap) {
        for entry in block.entries() {
            assert!(entries.keys().all(|earlier| *earlier < entry.id.index));

            entries.insert(entry.id.index, (entry.id.term, entry.body.to_vec()));
        }
    }

    let ranges = salvage.ranges();
    assert!(ranges.windows(2).all(|pair| pair[0].end().next() < *pair[1].start()));

    for index in (0..50).map(Index::new) {
        let term = entries.get(&index).map(|entry| entry.0);
        assert_eq!(salvage.term_at(index), term);
        assert_eq!(ranges.iter().any(|range| range.contains(&index)), term.is_some());
    }

    assert_eq!(disk.operations(), operations);
    (salvage, entries)
}

/// Returns a log without a seal, in which each block has a job of its own.
pub fn log_of(blocks: &[Block]) -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();

    for block in blocks {
        log.append(None, [block]);
        sync(&mut log);
    }

    disk
}

fn ranges(salvage: &Salvage<MemDisk>) -> Vec<[u64; 2]> {
    salvage.ranges().iter().map(|range| [range.start().value(), range.end().value()]).collect()
}

/// Returns the entries of the records that some damage touches.
fn touched(intact: &MemDisk, steps: &[Step], damaged: &Damaged) -> Vec<EntryId> {
    let content = intact.content(&damaged.name).unwrap();
    let mut ids = Vec::new();
    for step in steps {
        let Step::Append(changes) = step else { continue };

        for change in changes {
            let Change::Entries(block) = change else { continue };
            let body = &block.bytes()[..];
            let is_body = |at: &usize| content[*at..].starts_with(body);
            let Some(at) = (0..content.len()).step_by(8).find(is_body) else { continue };
            if at - HEADER_BYTES < damaged.bytes.end && damaged.bytes.start < at + body.len() {
                ids.extend(block.entries().map(|entry| entry.id));
            }
        }
    }

    ids
}

/// Applies each kind of damage to each file of the closed log that `steps` write.
fn check_all_damage(mut steps: Vec<Step>) {
    steps.push(Step::Close);
    let intact = MemDisk::new();
    run(&intact, &steps);
    let original = recovered_entries(&intact);

    for damaged in intact.list().unwrap().iter().flat_map(|name| damaged_copies(&intact, name)) {
        let case = format!("{} {:?}", damaged.name, damaged.bytes);
        assert_eq!(Salvage::identity(&damaged.disk).unwrap(), Some(IDENTITY), "{case}");

        let (salvage, found) = salvage(&damaged.disk);
        let touched = touched(&intact, &steps, &damaged);

        // An entry may be lost only if the damage touches its record, and the loss must be
        // reported.
        for (index, entry) in
            original.iter().filter(|(index, entry)| found.get(index) != Some(entry))
        {
            assert!(touched.contains(&EntryId::new(entry.0, *index)), "{case}: {index} is lost");

            let looks_compacted = segments(&damaged.disk)[0] != segments(&intact)[0];
            let is_named = salvage.damage.iter().any(|line| line.contains(&damaged.name));
            assert!(is_named || looks_compacted, "{case}: {:?}", salvage.damage);
            assert!(salvage.may_lack_end || found.keys().any(|later| index < later), "{case}");
        }

        // A replaced entry may reappear only if the damage hit the record that replaced it. The
        // salvage must then warn about that entry.
        for (index, _) in found.iter().filter(|(index, entry)| original.get(index) != Some(entry)) {
            let is_unconfirmed = salvage.unconfirmed.iter().any(|last| index <= last);
            assert!(is_unconfirmed || salvage.may_lack_end, "{case}: {index} was replaced");
            assert!(!touched.is_empty(), "{case}: {index} was replaced");
        }

        // Damage in the first two segments casts no doubt on the end of the log.
        let is_early = damaged.name <= segments(&intact)[1];
        assert!(!(is_early && salvage.may_lack_end), "{case}");
    }
}

#[test]
fn a_salvage_loses_only_the_damaged_records() {
    let job = |number: u64| {
        let term = 1 + number / 5;
        let entries = Change::Entries(
            entries_from(1 + 3 * number, 3).term(term).seed(number + 1).of_bytes(100),
        );
        [Step::Append(vec![Change::State(vote_for(1).in_term(term)), entries]), Step::Sync]
    };

    check_all_damage((0..12).flat_map(job).collect());
}

#[test]
fn a_salvage_warns_if_damage_may_have_restored_a_replaced_entry() {
    check_all_damage(workload());
}

#[test]
fn after_a_crash_a_salvage_finds_the_same_entries_as_a_recovery() {
    let mut steps = workload();
    let reset = Change::Reset(entry(20).term(6).id());
    steps.extend([Step::Append(vec![reset]), Step::Sync]);

    let check = |disk: &MemDisk, case: &str| {
        let (salvage, found) = salvage(disk);
        assert!(found == recovered_entries(disk), "{case}");
        assert!(salvage.damage.is_empty(), "{case}: {:?}", salvage.damage);
        assert!(!salvage.may_lack_end, "{case}");
        assert!(salvage.unconfirmed.is_empty(), "{case}");
    };

    // Cut the power at each operation after the log's creation, until the workload completes.
    for operations in 15.. {
        let disk = MemDisk::new();
        disk.cut_power_after(operations);
        run(&disk, &steps);

        for seed in 0..6 {
            let case = format!("{operations} operations, seed {seed}");
            let crashed = disk.crash(&mut Choices::seeded(seed));
            check(&crashed, &case);

            // The remains of the dropped write now follow the records of a later incarnation.
            drop(open(&crashed).unwrap());
            check(&crashed, &case);
        }

        if disk.has_power() {
            break;
        }
    }
}

#[test]
fn a_truncated_segment_is_damage_even_without_a_seal() {
    let options = Options { segment_bytes: 8192, ahead_bytes: 8192, ..SMALL };
    let intact = MemDisk::new();
    let (mut log, _) = Log::open(intact.clone(), IDENTITY, options).unwrap();

    for index in 1..=10 {
        log.append(None, &[entry(index).of_bytes(43)]);
        sync(&mut log);
    }

    // Each of the ten records has 128 bytes, and a marker follows the last one.
    let end = FIRST_RECORD + 10 * 128 + HEADER_BYTES;
    let name = segments(&intact).remove(0);

    for length in (FIRST_RECORD + HEADER_BYTES..end + 100).step_by(4) {
        let disk = copy(&intact);
        disk.set_content(&name, intact.content(&name).unwrap()[..length].to_vec());

        let (salvage, _) = salvage(&disk);
        let is_refused = matches!(open(&disk), Err(OpenError::Damaged { .. }));

        assert_eq!(salvage.may_lack_end, length < end, "{length}");
        assert_eq!(is_refused, length < end, "{length}");
    }
}

#[test]
fn a_salvage_without_segments_warns_that_entries_may_be_missing() {
    let (salvage, _) = salvage(&MemDisk::new());

    assert!(salvage.may_lack_end);
}

#[test]
fn a_truncation_is_reported_at_the_first_incomplete_record() {
    let blocks = [entries(1..=3).of_bytes(10), entries(4..=6).seed(2).of_bytes(10)];
    let disk = log_of(&blocks);
    let first = Stored::find(&disk, &blocks[0]);

    first.edit(|bytes| bytes.truncate(first.end));

    let Err(OpenError::Damaged { offset, .. }) = open(&disk) else { panic!("it is no damage") };
    assert_eq!(offset, u64::try_from(first.end).unwrap());
}

#[test]
fn a_log_opens_if_only_unused_space_and_its_marker_are_lost() {
    let blocks = [entries(1..=3).of_bytes(10)];
    let disk = log_of(&blocks);
    let last = Stored::find(&disk, &blocks[0]);

    last.erase_next_header();
    last.edit(|bytes| bytes.truncate(last.end + HEADER_BYTES));

    assert_eq!(open(&disk).unwrap().0.last().index, Index::new(3));
}

#[test]
fn a_file_that_ends_within_a_record_is_damaged_only_below_its_durable_length() {
    const DURABLE: u16 = 512;

    for (length, is_damaged) in [(DURABLE - 1, true), (DURABLE, false)] {
        // The record's header claims that the file durably had `DURABLE` bytes. The record extends
        // the file further, and a crash may lose only that growth.
        let blocks = [entry(1).of_bytes(DURABLE.into())];
        let disk = log_of(&blocks);
        let record = Stored::find(&disk, &blocks[0]);
        record.forge(Field::LengthSynced(DURABLE.into()));

        record.edit(|bytes| bytes.truncate(length.into()));

        assert_eq!(salvage(&disk).0.may_lack_end, is_damaged, "{length}");
        assert_eq!(open(&disk).is_err(), is_damaged, "{length}");
    }
}

#[test]
fn a_torn_body_after_the_durable_end_is_not_reported_as_damage() {
    let blocks = [entries(1..=3).of_bytes(10), entries(4..=6).seed(2).of_bytes(10)];
    let disk = log_of(&blocks);
    let torn = Stored::find(&disk, &blocks[1]);
    torn.erase_next_header();
    torn.damage_body();

    let (salvage, _) = salvage(&disk);

    assert_eq!(ranges(&salvage), [[1, 3]]);
    assert_eq!(salvage.damage, NO_DAMAGE);
}

#[test]
fn a_salvage_continues_in_a_segment_if_only_its_header_proves_the_damage() {
    let blocks = [entry(1).of_bytes(10), entry(2).of_bytes(SEGMENT_FILLING)];
    let disk = log_of(&blocks);

    // Without the markers, only the second segment's header shows that entry 1 was durable.
    Stored::find(&disk, &blocks[0]).damage_header();

    for block in &blocks {
        Stored::find(&disk, block).erase_next_header();
    }

    let (salvage, _) = salvage(&disk);

    assert_eq!(ranges(&salvage), [[2, 2]]);
}

#[test]
fn a_dropped_write_past_the_end_of_a_segment_replaces_nothing() {
    // A crash tears a job that would have replaced the only entry. The job's block stays intact.
    let kept = entry(1).of_bytes(1000);
    let dropped = entry(1).term(2).seed(2).of_bytes(10);
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, [&kept]);
    sync(&mut log);
    log.append(Some(term_without_vote(2)), [&dropped]);
    sync(&mut log);
    drop(log);
    Stored::find(&disk, &kept).erase_next_header();
    Stored::find(&disk, &dropped).erase_next_header();

    // Reopen with smaller segments, so that the log starts a new one. Erase the marker again, so
    // that only the new header records where the first segment ends.
    let options = Options { segment_bytes: 1024, ..SMALL };
    drop(Log::open(disk.clone(), IDENTITY, options).unwrap());
    Stored::find(&disk, &kept).erase_next_header();

    let (salvage, _) = salvage(&disk);
    assert_eq!(salvage.term_at(Index::new(1)), Some(kept.term()));
    assert_eq!(salvage.damage, NO_DAMAGE);
}

#[test]
fn an_entry_is_unconfirmed_if_the_term_changes_across_the_lost_records_after_it() {
    const LOST: usize = 1;

    // Each block has three entries, and is given by its first index and its term. The second block
    // is lost. `expected` lists the unconfirmed indexes.
    let check = |case: &str, firsts_and_terms: &[(u64, u64)], expected: &[u64]| {
        let blocks: Vec<_> = (1..)
            .zip(firsts_and_terms)
            .map(|(number, &(first, term))| {
                entries(first..=first + 2).term(term).seed(number).of_bytes(10)
            })
            .collect();
        let disk = log_of(&blocks);
        Stored::find(&disk, &blocks[LOST]).damage_header();

        let (salvage, _) = salvage(&disk);

        let expected: Vec<_> = expected.iter().copied().map(Index::new).collect();
        assert_eq!(salvage.unconfirmed, expected, "{case}");
    };

    check("the term stays", &[(1, 1), (4, 1), (7, 1)], &[]);
    check("the term changes", &[(1, 1), (4, 2), (7, 2)], &[3]);
    check("a later term adds no doubt", &[(1, 1), (4, 2), (7, 2), (10, 3)], &[3]);
    check("the next entry is replaced", &[(1, 1), (4, 2), (7, 2), (4, 3)], &[3]);
    check("the entry itself is replaced", &[(1, 1), (4, 2), (7, 2), (3, 3)], &[2]);
    check("all entries are replaced", &[(1, 1), (4, 2), (7, 2), (1, 3)], &[]);
}

#[test]
fn a_record_with_an_impossible_index_count_or_size_counts_as_lost() {
    for field in [Field::First(0), Field::Count(0), Field::BodyBytes(u32::MAX)] {
        let blocks = [entries(1..=3).of_bytes(10), entries(4..=6).seed(2).of_bytes(10)];
        let disk = log_of(&blocks);
        Stored::find(&disk, &blocks[1]).forge(field);

        let (salvage, _) = salvage(&disk);

        assert_eq!(ranges(&salvage), [[1, 3]], "{field:?}");
        assert!(salvage.may_lack_end, "{field:?}");
    }
}

#[test]
fn a_block_may_end_at_the_highest_index_but_not_after_it() {
    for (last, is_valid) in [(NUMBER_MAX, true), (NUMBER_MAX + 1, false)] {
        let blocks = [entries(1..=3).of_bytes(10)];
        let disk = log_of(&blocks);
        Stored::find(&disk, &blocks[0]).forge(Field::First(last - 2));

        let (salvage, _) = salvage(&disk);

        assert_eq!(salvage.last_index.value(), if is_valid { last } else { 0 });
    }
}

#[test]
fn a_segment_may_begin_after_the_highest_index_but_not_later() {
    for (base, is_valid) in [(NUMBER_MAX, true), (NUMBER_MAX + 1, false)] {
        // The first segment is removed, so only the header of the second one names the base.
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        log.reset(EntryId::new(Term::new(1), Index::new(base)));

        for term in 1..=SMALL.segment_bytes / HEADER_BYTES as u64 {
            log.append(Some(term_without_vote(term)), []);
        }

        sync(&mut log);
        disk.remove(&segments(&disk)[0]).unwrap();

        let (salvage, _) = salvage(&disk);

        assert_eq!(salvage.last_index.value(), if is_valid { base } else { 0 });
    }
}

#[test]
fn large_records_are_salvaged_far_into_a_segment() {
    const LENGTH: usize = 64 << 10;
    let options = Options { segment_bytes: 160 << 10, ..SMALL };
    let disk = MemDisk::new();
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();
    log.append(None, &[entry(1).of_bytes(LENGTH), entry(2).of_bytes(LENGTH)]);
    sync(&mut log);

    let (salvage, _) = salvage(&disk);

    assert_eq!(ranges(&salvage), [[1, 2]]);
}

#[test]
fn a_salvage_of_a_fully_compacted_log_reports_no_loss() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, &[entry(1).of_bytes(SEGMENT_FILLING)]);
    log.append(Some(term_without_vote(2)), []);
    sync(&mut log);
    log.compact(Index::new(1));
    sync(&mut log);
    assert_eq!(log.base(), log.last());

    // Segment numbers start at 1, so this file is not the start of the log.
    disk.set_content("log-0000000000000000.seg", Vec::new());
    let (salvage, _) = salvage(&disk);

    assert_eq!(salvage.damage, NO_DAMAGE);
    assert!(!salvage.may_lack_end);
}

#[test]
fn a_report_distinguishes_a_missing_segment_from_an_unreadable_one() {
    let blocks = [entry(1).of_bytes(SEGMENT_FILLING), entry(2).of_bytes(SEGMENT_FILLING)];
    let intact = log_of(&blocks);
    let name = Stored::find(&intact, &blocks[0]).name;

    let missing = copy(&intact);
    missing.remove(&name).unwrap();
    let unreadable = copy(&intact);
    unreadable.break_sector(&name, 0);

    for (disk, cause) in [(missing, "the file is missing"), (unreadable, "input/output error")] {
        let expected = format!("memory/{name} is damaged at offset 0 ({cause})");
        assert_eq!(salvage(&disk).0.damage, [expected]);
    }
}

#[test]
fn a_file_is_skipped_if_the_device_fails_but_not_if_descriptors_run_out() {
    let intact = log_of(&[entry(1).of_bytes(SEGMENT_FILLING)]);

    // A salvage opens one segment for the salt, then each segment, and then the seal file. Fail
    // each of these calls.
    let files = u64::try_from(segments(&intact).len()).unwrap() + 2;

    for file in 0..files {
        for (fault, is_skipped) in [(Fault::Io, true), (Fault::Descriptors, false)] {
            let disk = copy(&intact);
            disk.fail(OperationKind::Open, file, fault);

            let result = Salvage::open(disk, IDENTITY);

            assert_eq!(result.is_ok(), is_skipped, "{fault:?} at file {file}");
        }
    }
}

#[test]
fn a_lack_of_descriptors_is_never_reported_as_damage() {
    // This exceeds the number of times that a salvage of this log opens a file.
    const OPENS_MAX: u64 = 30;
    let intact = log_of(&[entry(1).of_bytes(SEGMENT_FILLING)]);

    for opens in 0..=OPENS_MAX {
        let disk = copy(&intact);
        disk.fail(OperationKind::Open, opens, Fault::Descriptors);

        match Salvage::open(disk, IDENTITY) {
            Ok(salvage) => assert_eq!(salvage.damage, NO_DAMAGE, "after {opens} opens"),
            Err(error) => assert!(opens < OPENS_MAX, "the sweep ends too early: {error}"),
        }
    }
}
