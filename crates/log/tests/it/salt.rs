//! A client cannot forge a record header, and the loss of the salt's copies costs no record.

use quorate_log::{
    Block, BlockBuilder, Disk, EntryKind, IDENTITY_FILE, Log, MemDisk, RealDisk, Salvage,
};
use quorate_raft::{Index, Term};

use crate::headers::{ENTRY_FRAME_BYTES, HEADER_BYTES, Stored};
use crate::model::{IDENTITY, SMALL, entry, open};
use crate::salvage::log_of;

/// The entry that a client would like to add to the log.
fn forged_block() -> Block {
    entry(2).seed(99).of_bytes(7)
}

/// Encodes a record with [`forged_block`] for an offset in the first segment. It claims that all
/// earlier records are durable.
fn forged_record(offset: usize, salt: u32) -> Vec<u8> {
    let body = forged_block().bytes().clone();
    let position = 1 << 32 | u64::try_from(offset).unwrap();
    let body_bytes = u32::try_from(body.len()).unwrap();

    let kind_and_positions = [3, position, position].map(u64::to_le_bytes).concat();
    let sizes = [1, body_bytes, crc32c::crc32c(&body), 1].map(u32::to_le_bytes).concat();
    let index_and_term = [2, 1].map(u64::to_le_bytes).concat();
    let fields = [kind_and_positions, sizes, index_and_term].concat();

    let checksum = crc32c::crc32c(&fields) ^ salt;
    [b"qRe\xc1", &checksum.to_le_bytes()[..], &fields, &body].concat()
}

/// Returns a log whose first entry contains a forged record, and the location of that entry. The
/// blocks `later` follow.
fn log_with_forgery(guessed_salt: u32, later: &[Block]) -> (MemDisk, Stored) {
    const PADDING: [u8; 3] = [0; 3];

    // Write a trial log to learn the offset of the value. A client could predict it too.
    let trial = entry(1).of_bytes(10);
    let start = Stored::find(&log_of(std::slice::from_ref(&trial)), &trial).start;
    let offset = start + HEADER_BYTES + ENTRY_FRAME_BYTES + PADDING.len();

    let value = [&PADDING[..], &forged_record(offset, guessed_salt)].concat();
    let mut builder = BlockBuilder::new();
    builder.push(EntryKind::Command, 1, 1, &value);
    let carrier = builder.finish(Index::new(1), Term::new(1));

    let disk = log_of(&[std::slice::from_ref(&carrier), later].concat());
    let stored = Stored::find(&disk, &carrier);
    (disk, stored)
}

fn salvaged_indexes(disk: &MemDisk) -> Vec<u64> {
    let salvage = Salvage::open(disk.clone(), IDENTITY).unwrap();
    let blocks = salvage.read(Index::ZERO).flat_map(Result::unwrap);
    blocks.map(|block| block.first().value()).collect()
}

#[test]
fn a_salvage_accepts_a_record_inside_a_value_only_with_the_right_salt() {
    // Only a client that knows the salt can make a salvage find the forged entry 2.
    for (guessed_salt, expected) in [(0, &[][..]), (MemDisk::SALT, &[2])] {
        let (disk, carrier) = log_with_forgery(guessed_salt, &[]);

        carrier.damage_header();

        assert_eq!(salvaged_indexes(&disk), expected, "salt {guessed_salt}");
    }
}

#[test]
fn a_record_inside_a_value_does_not_turn_a_torn_write_into_damage() {
    // The forged record claims that the torn write was durable. Recovery believes that claim, and
    // refuses to open the log, only if the salt is right.
    for (guessed_salt, can_open) in [(0, true), (MemDisk::SALT, false)] {
        let (disk, carrier) = log_with_forgery(guessed_salt, &[]);

        // A crash has lost the first sector of the write, and its marker.
        carrier.edit(|bytes| bytes[carrier.start..][..HEADER_BYTES].fill(0));
        carrier.erase_next_header();

        assert_eq!(open(&disk).is_ok(), can_open, "salt {guessed_salt}");
    }
}

#[test]
fn without_a_copy_of_the_salt_a_salvage_finds_the_real_records() {
    let later = [entry(2).of_bytes(10), entry(3).of_bytes(10)];
    let (disk, carrier) = log_with_forgery(0, &later);

    // Destroy both copies of the salt, and all headers before the forged one.
    disk.remove(IDENTITY_FILE).unwrap();
    carrier.edit(|bytes| bytes[..carrier.start + HEADER_BYTES].fill(0));

    assert_eq!(salvaged_indexes(&disk), [2, 3]);
}

#[test]
fn the_search_for_a_lost_salt_skips_an_unreadable_sector() {
    let first = entry(1).of_bytes(MemDisk::SECTOR_BYTES);
    let disk = log_of(&[first.clone(), entry(2).of_bytes(10)]);

    // The first sector has the header of the segment, and that of entry 1.
    disk.remove(IDENTITY_FILE).unwrap();
    disk.break_sector(&Stored::find(&disk, &first).name, 0);

    assert_eq!(salvaged_indexes(&disk), [2]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test inspects the files directly")]
fn each_real_log_has_its_own_salt() {
    let identity_of_new_log = || {
        let directory = tempfile::tempdir().unwrap();
        Log::open(RealDisk::at(directory.path()).unwrap(), IDENTITY, SMALL).unwrap();
        std::fs::read(directory.path().join(IDENTITY_FILE)).unwrap()
    };

    assert_ne!(identity_of_new_log(), identity_of_new_log());
}
