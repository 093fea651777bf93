//! Damage costs a salvage only the records that it covers, and each loss is reported.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_log::{Choices, Disk, Log, MemDisk, OpenError, Options, Salvage};
use quorate_raft::{EntryId, Index, Term};

use crate::model::{Change, Contents, IDENTITY, SMALL, Step};
use crate::model::{block, open, run, state, sync, workload};
use crate::rot::{copy, segments};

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

fn held(disk: &MemDisk) -> Entries {
    let contents = Contents::of(&open(&copy(disk)).unwrap().0, u64::MAX);
    contents.entries.into_iter().map(|(id, .., body)| (id.index, (id.term, body))).collect()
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
            if at - 64 < damaged.bytes.end && damaged.bytes.start < at + body.len() {
                ids.extend(block.entries().map(|entry| entry.id));
            }
        }
    }
    ids
}

/// Applies each kind of damage to each file of the closed log that `steps` write.
fn sweep(mut steps: Vec<Step>) {
    steps.push(Step::Close);
    let intact = MemDisk::new();
    run(&intact, &steps);
    let held = held(&intact);

    for damaged in intact.list().unwrap().iter().flat_map(|name| damaged_copies(&intact, name)) {
        let case = format!("{} {:?}", damaged.name, damaged.bytes);
        assert_eq!(Salvage::identity(&damaged.disk).unwrap(), Some(IDENTITY), "{case}");
        let (salvage, found) = salvage(&damaged.disk);
        let touched = touched(&intact, &steps, &damaged);

        for (index, entry) in held.iter().filter(|(index, entry)| found.get(index) != Some(entry)) {
            assert!(touched.contains(&EntryId::new(entry.0, *index)), "{case}: {index} is lost");
            let looks_compacted = segments(&damaged.disk)[0] != segments(&intact)[0];
            let is_named = salvage.damage.iter().any(|line| line.contains(&damaged.name));
            assert!(is_named || looks_compacted, "{case}: {:?}", salvage.damage);
            assert!(salvage.may_lack_end || found.keys().any(|later| index < later), "{case}");
        }

        // Only the lost header of its replacement can hide that an entry was replaced.
        for (index, _) in found.iter().filter(|(index, entry)| held.get(index) != Some(entry)) {
            let is_unconfirmed = salvage.unconfirmed.iter().any(|last| index <= last);
            assert!(is_unconfirmed || salvage.may_lack_end, "{case}: {index} was replaced");
            assert!(!touched.is_empty(), "{case}: {index} was replaced");
        }

        let is_early = damaged.name <= segments(&intact)[1];
        assert!(!(is_early && salvage.may_lack_end), "{case}");
    }
}

#[test]
fn damage_costs_only_its_records() {
    let job = |number: u64| {
        let term = 1 + number / 5;
        let entries = Change::Entries(block(1 + 3 * number, term, 3, 100, number + 1));
        [Step::Append(vec![Change::State(state(term, 1)), entries]), Step::Sync]
    };
    sweep((0..12).flat_map(job).collect());
}

#[test]
fn damage_brings_back_no_replaced_entry_without_a_warning() {
    sweep(workload());
}

#[test]
fn after_a_crash_a_salvage_finds_the_same_entries_as_a_recovery() {
    let mut steps = workload();
    let reset = Change::Reset(EntryId::new(Term::new(6), Index::new(20)));
    steps.extend([Step::Append(vec![reset]), Step::Sync]);

    let check = |disk: &MemDisk, case: &str| {
        let (salvage, found) = salvage(disk);
        assert!(found == held(disk), "{case}");
        assert!(salvage.damage.is_empty(), "{case}: {:?}", salvage.damage);
        assert!(!salvage.may_lack_end && salvage.unconfirmed.is_empty(), "{case}");
    };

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
fn a_cut_segment_is_damage_even_without_a_seal() {
    let options = Options { segment_bytes: 8192, ahead_bytes: 8192, ..SMALL };
    let intact = MemDisk::new();
    let (mut log, _) = Log::open(intact.clone(), IDENTITY, options).unwrap();
    for index in 1..=10 {
        log.append(None, &[block(index, 1, 1, 43, index)]);
        assert!(sync(&mut log));
    }

    // The first block begins at 192, and each has 128 bytes. A marker follows the last one.
    let end = 192 + 10 * 128 + 64;
    let name = segments(&intact).remove(0);
    for length in (256..end + 100).step_by(4) {
        let disk = copy(&intact);
        disk.set_content(&name, intact.content(&name).unwrap()[..length].to_vec());

        assert_eq!(salvage(&disk).0.may_lack_end, length < end, "{length}");
        let is_refused = matches!(open(&disk), Err(OpenError::Damaged { .. }));
        assert_eq!(is_refused, length < end, "{length}");
    }
}

#[test]
fn a_log_without_segments_may_lack_its_end() {
    assert!(salvage(&MemDisk::new()).0.may_lack_end);
}
