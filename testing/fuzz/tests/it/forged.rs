//! Logs with forged numbers and correct checksums (`testing/fuzz/README.md`).

use quorate_log::{
    Block, BlockBuilder, EntryKind, FormatError, Identity, Log, MemDisk, OpenError, Options,
};
use quorate_raft::{EntryId, HardState, Index, Term};

use crate::repair;

const IDENTITY: Identity = Identity { cluster: 1, member: 1, directory: 0 };
const OPTIONS: Options =
    Options { segment_bytes: 8192, cache_bytes: 0, ahead_bytes: 8192, reserve_bytes: 0 };
const SEGMENT: &str = "log-0000000000000001.seg";

// The kinds and fields of records.
const OPENED: u8 = 1;
const BLOCK: u8 = 3;
const BASE: u8 = 5;
const INCARNATION: usize = 32;
const LENGTH: usize = 36;
const COUNT: usize = 44;
const INDEX: usize = 48;
const TERM: usize = 56;
const ENTRY_KIND: usize = 68;

fn block() -> Block {
    let mut block = BlockBuilder::new();
    block.push(EntryKind::Command, 1, 1, b"command");
    block.finish(Index::new(1), Term::new(1))
}

fn disk() -> MemDisk {
    let disk = MemDisk::new();
    let term = Term::new(1);
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, OPTIONS).unwrap();
    log.append(Some(HardState { term, voted_for: None }), [&block()]);
    log.reset(EntryId::new(term, Index::new(9)));
    log.close().unwrap();
    disk
}

fn damage(disk: MemDisk) -> Option<FormatError> {
    let error = Log::open(disk, IDENTITY, OPTIONS).err()?;
    let OpenError::Damaged { what, .. } = error else { panic!("{error}") };
    Some(what)
}

/// Changes a field in the first record of a kind, and returns the damage that recovery reports.
fn forge(kind: u8, field: usize, value: &[u8]) -> Option<FormatError> {
    damage(forged(kind, field, value))
}

fn forged(kind: u8, field: usize, value: &[u8]) -> MemDisk {
    let disk = disk();
    let mut bytes = disk.content(SEGMENT).unwrap();
    let record = bytes.windows(9).position(|head| head.starts_with(b"qRe\xc1") && head[8] == kind);
    bytes[record.unwrap() + field..][..value.len()].copy_from_slice(value);
    repair::file(&mut bytes);
    disk.set_content(SEGMENT, bytes);
    disk
}

/// A member would move a damaged log aside, although the later release needs it.
#[test]
fn an_entry_of_a_later_release_is_not_reported_as_damage() {
    let error = Log::open(forged(BLOCK, ENTRY_KIND, &[99]), IDENTITY, OPTIONS).unwrap_err();
    assert!(matches!(error, OpenError::Incompatible { what: FormatError::Kind, .. }), "{error}");
}

#[test]
fn a_huge_index_fails_recovery_without_a_panic() {
    assert_eq!(forge(BASE, INDEX, &[10]), None, "the checksums are repaired");
    assert_eq!(forge(BASE, INDEX, &[0xff; 8]), Some(FormatError::OutOfRange));
    assert_eq!(forge(BLOCK, INDEX, &[0xff; 8]), Some(FormatError::Entries));
    assert_eq!(forge(BLOCK, INDEX, &[0x7f; 8]), Some(FormatError::OutOfOrder));
}

#[test]
fn a_forged_length_reserves_no_memory() {
    assert_eq!(forge(BLOCK, LENGTH, &[0xff; 4]), Some(FormatError::Checksum));
    assert_eq!(forge(BLOCK, COUNT, &[0xff; 4]), Some(FormatError::Entries));
    // A leader sends the same entries, each of which begins with its length.
    let mut entries = block().bytes().to_vec();
    entries[..4].fill(0xff);
    assert!(Block::parse(Index::new(1), Term::new(1), 1, entries.into()).is_err());
}

#[test]
fn impossible_terms_and_counters_fail_recovery() {
    assert_eq!(forge(BASE, TERM, &[0]), Some(FormatError::OutOfRange));
    assert_eq!(forge(OPENED, INCARNATION, &[0xff; 4]), Some(FormatError::OutOfRange));
    let disk = disk();
    disk.set_content("log-00000000ffffffff.seg", Vec::new());
    assert_eq!(damage(disk), Some(FormatError::OutOfRange));
}

#[test]
fn the_seal_of_a_deleted_log_does_not_damage_a_new_one() {
    let new = MemDisk::new();
    new.set_content("sealed", disk().content("sealed").unwrap());
    assert_eq!([damage(new.clone()), damage(new)], [None, None]);
}
