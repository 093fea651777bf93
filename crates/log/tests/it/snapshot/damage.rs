//! Every kind of damage is detected, and damaged bytes are never returned as data.

use std::io::{self, Read};
use std::ops::Range;

use proptest::prelude::{Strategy, any, prop, proptest};
use quorate_log::{Identity, MemDisk, SnapshotDamage, SnapshotError, SnapshotFile};

use crate::snapshot::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, HEADER_BYTES, IDENTITY, PAYLOAD_BYTES, Sample, Seed, end_at,
    random_bytes, read, update_header_checksum,
};

/// The field of the header that holds the length of the metadata.
const META_BYTES_FIELD: Range<usize> = 40..44;

/// Opens `bytes` under the sample's file name.
fn open(sample: &Sample, bytes: Vec<u8>) -> Result<SnapshotFile<MemDisk>, SnapshotError> {
    let disk = MemDisk::new();
    disk.set_content(&sample.file(), bytes);
    SnapshotFile::open(&disk, IDENTITY, &sample.file())
}

/// Opens and reads a damaged file, and returns the reported damage.
fn expect_damage(sample: &Sample, bytes: Vec<u8>, what: &str) -> SnapshotDamage {
    let length = u64::try_from(bytes.len()).unwrap();
    let error = match open(sample, bytes) {
        Ok(file) => {
            let error = read(&file).expect_err(what);
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{what}: {error}");

            error.into_inner().unwrap().downcast::<SnapshotError>().map(|error| *error).unwrap()
        }
        Err(error) => error,
    };
    let message = error.to_string();
    assert!(message.starts_with(&format!("memory/{}", sample.file())), "{what}: {message}");

    let SnapshotError::Damaged { offset, what: damage, is_removed: false, .. } = error else {
        panic!("{what}: {message}");
    };
    assert!(message.contains(&format!("offset {offset} ")), "{what}: {message}");
    assert!(offset <= length, "{what}: {message}");
    damage
}

#[test]
fn every_flipped_bit_of_a_small_file_is_noticed() {
    let sample = Sample::at(7).with_body_bytes(40);
    let intact = sample.bytes();

    for at in 0..intact.len() {
        for bit in 0..8 {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << bit;

            let damage = expect_damage(&sample, bytes, &format!("bit {bit} of byte {at}"));

            // The error must name the part of the file that holds the byte.
            let chunk = HEADER_BYTES + sample.meta.len();
            let is_right = match damage {
                SnapshotDamage::Magic => at < 8,
                SnapshotDamage::Checksum => (8..HEADER_BYTES).contains(&at),
                SnapshotDamage::Meta => (HEADER_BYTES..chunk).contains(&at),
                SnapshotDamage::Chunk { number: 0 } => {
                    (chunk..intact.len() - FOOTER_BYTES).contains(&at)
                }
                SnapshotDamage::Footer => at >= intact.len() - FOOTER_BYTES,
                SnapshotDamage::Chunk { .. }
                | SnapshotDamage::Truncated
                | SnapshotDamage::Length => false,
            };
            assert!(is_right, "byte {at}: {damage}");
        }
    }
}

#[test]
fn a_damaged_chunk_is_never_returned() {
    let sample = Sample::at(7).with_body_bytes(3 * PAYLOAD_BYTES + 100);
    let intact = sample.bytes();

    for at in (0..intact.len()).step_by(3001) {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x40;
        expect_damage(&sample, bytes.clone(), &format!("byte {at}"));

        // If the file opens, a reader returns only the intact chunks before the damage.
        let Ok(file) = open(&sample, bytes) else { continue };
        let mut returned = Vec::new();
        file.reader().read_to_end(&mut returned).unwrap_err();
        assert!(sample.body.starts_with(&returned), "byte {at}");
        assert_eq!(returned.len() % PAYLOAD_BYTES, 0, "whole chunks only");
    }
}

#[test]
fn a_reader_never_skips_damage() {
    // Damage the second of three chunks.
    let sample = Sample::at(7).with_body_bytes(3 * PAYLOAD_BYTES);
    let mut bytes = sample.bytes();
    bytes[HEADER_BYTES + sample.meta.len() + CHUNK_HEADER_BYTES + PAYLOAD_BYTES + 500] ^= 1;
    let file = open(&sample, bytes).unwrap();

    // The first chunk is readable. Every later read fails instead of moving on to the third.
    let mut reader = file.reader();
    let mut first = vec![0; PAYLOAD_BYTES];
    reader.read_exact(&mut first).unwrap();

    for _ in 0..3 {
        let error = reader.read(&mut first).unwrap_err();
        assert!(error.to_string().contains("chunk 1 is not"), "{error}");
    }

    assert!(matches!(file.verify(), Err(SnapshotError::Damaged { .. })));
}

#[test]
fn a_file_of_any_other_length_is_noticed() {
    for body_bytes in [0, 40] {
        let sample = Sample::at(7).with_body_bytes(body_bytes);
        let intact = sample.bytes();

        for length in 0..intact.len() {
            expect_damage(&sample, intact[..length].to_vec(), &format!("cut to {length}"));
        }

        for more in (1..200).chain(PAYLOAD_BYTES..PAYLOAD_BYTES + 20) {
            let mut bytes = intact.clone();
            bytes.resize(intact.len() + more, 0);
            expect_damage(&sample, bytes, &format!("{more} zeros more"));
        }

        for more in 1..=intact.len() {
            let bytes = [&intact[..], &intact[intact.len() - more..]].concat();
            expect_damage(&sample, bytes, &format!("{more} of its own bytes more"));
        }
    }
}

#[test]
fn a_truncated_file_of_several_chunks_is_noticed() {
    let sample = Sample::at(7).with_body_bytes(2 * PAYLOAD_BYTES + 100);
    let intact = sample.bytes();

    for length in (0..intact.len()).step_by(1009) {
        expect_damage(&sample, intact[..length].to_vec(), &format!("cut to {length}"));
    }
}

#[test]
fn swapped_and_repeated_chunks_are_noticed() {
    let sample = four_chunks();
    let intact = sample.bytes();

    for earlier in 0..4 {
        for later in earlier + 1..4 {
            let earlier_range = chunk_range(&sample, earlier);
            let later_range = chunk_range(&sample, later);

            let mut repeated = intact.clone();
            repeated.copy_within(earlier_range.clone(), later_range.start);
            let mut swapped = repeated.clone();
            swapped[earlier_range].copy_from_slice(&intact[later_range]);

            assert_chunk_damaged(&sample, repeated, later, "repeated");
            assert_chunk_damaged(&sample, swapped, earlier, "swapped");
        }
    }
}

#[test]
fn a_chunk_of_zeros_is_noticed() {
    let sample = four_chunks();

    for number in 0..4 {
        let mut bytes = sample.bytes();

        bytes[chunk_range(&sample, number)].fill(0);

        assert_chunk_damaged(&sample, bytes, number, "blank");
    }
}

#[test]
fn a_chunk_of_another_file_is_noticed() {
    let sample = four_chunks();
    let intact = sample.bytes();
    let other_entry = Sample { last_included: end_at(6), ..sample.clone() };
    let other_meta = Sample { meta: b"Members at 7".to_vec(), ..sample.clone() };
    let other_body = Sample { body: random_bytes(4 * PAYLOAD_BYTES, Seed(99)), ..sample.clone() };

    for other in [other_entry.bytes(), other_meta.bytes(), other_body.bytes()] {
        for number in 0..4 {
            let range = chunk_range(&sample, number);
            let mut bytes = intact.clone();
            bytes[range.clone()].copy_from_slice(&other[range]);

            // If both files have the same header, the other file's first chunk has a valid
            // checksum. The checksum chain then breaks at the second chunk.
            let looks_valid = number == 0 && other[..HEADER_BYTES] == intact[..HEADER_BYTES];
            let reported = if looks_valid { 1 } else { number };
            assert_chunk_damaged(&sample, bytes, reported, "stale");
        }
    }
}

#[test]
fn the_footer_reveals_a_missing_chunk() {
    let sample = four_chunks();
    let mut bytes = sample.bytes();

    bytes.drain(chunk_range(&sample, 2));

    assert_eq!(expect_damage(&sample, bytes, "a chunk less"), SnapshotDamage::Length);
}

fn four_chunks() -> Sample {
    Sample::at(7).with_body_bytes(4 * PAYLOAD_BYTES)
}

/// Returns the location of a full chunk in the file, including the chunk's header.
fn chunk_range(sample: &Sample, number: usize) -> Range<usize> {
    let start = HEADER_BYTES + sample.meta.len() + number * (CHUNK_HEADER_BYTES + PAYLOAD_BYTES);
    start..start + CHUNK_HEADER_BYTES + PAYLOAD_BYTES
}

fn assert_chunk_damaged(sample: &Sample, bytes: Vec<u8>, number: usize, what: &str) {
    let number = u64::try_from(number).unwrap();
    assert_eq!(expect_damage(sample, bytes, what), SnapshotDamage::Chunk { number }, "{what}");
}

#[test]
fn a_mix_of_two_files_is_rejected() {
    let one = Sample::at(7).with_body_bytes(100);
    let others = [
        Sample { last_included: end_at(6), ..one.clone() },
        Sample { meta: b"Members at 7".to_vec(), ..one.clone() },
        Sample { body: random_bytes(100, Seed(99)), ..one.clone() },
    ];
    let intact = one.bytes();

    for other in others {
        let other = other.bytes();

        // The footer comes from the other file.
        let end = intact.len() - FOOTER_BYTES;
        let mixed = [&intact[..end], &other[end..]].concat();
        assert_eq!(expect_damage(&one, mixed, "a footer"), SnapshotDamage::Footer);

        // The header comes from the other file, unless both have the same one.
        if other[..HEADER_BYTES] != intact[..HEADER_BYTES] {
            let mixed = [&other[..HEADER_BYTES], &intact[HEADER_BYTES..]].concat();
            let error = open(&one, mixed).unwrap_err();
            assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
        }
    }
}

#[test]
fn only_a_member_of_the_same_cluster_can_open_a_file() {
    let sample = Sample::at(7).with_body_bytes(100);
    let disk = MemDisk::new();
    sample.write(&disk).unwrap();

    let non_member = Identity { cluster: 0xc2, ..IDENTITY };
    let error = SnapshotFile::open(&disk, non_member, &sample.file()).unwrap_err();
    let SnapshotError::Foreign { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!(found, IDENTITY.cluster);
    assert_eq!(expected, non_member.cluster);

    let peer = Identity { member: 9, ..IDENTITY };
    sample.assert_stored_in(&SnapshotFile::open(&disk, peer, &sample.file()).unwrap());
}

#[test]
fn a_renamed_file_is_distinguished_from_damage() {
    let sample = Sample::at(7).with_body_bytes(100);
    let renamed = Sample { last_included: end_at(8), ..sample.clone() };

    let error = open(&renamed, sample.bytes()).unwrap_err();

    let SnapshotError::Mismatch { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!(found, sample.last_included);
    assert_eq!(expected, renamed.last_included);
}

#[test]
fn a_later_version_is_reported_only_if_the_header_checksum_is_valid() {
    const VERSION_AT: usize = 12;
    let sample = Sample::at(7).with_body_bytes(100);
    let mut bytes = sample.bytes();

    bytes[VERSION_AT] = 2;
    expect_damage(&sample, bytes.clone(), "another version by a flipped bit");

    update_header_checksum(&mut bytes[..HEADER_BYTES]);
    let error = open(&sample, bytes).unwrap_err();
    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");
}

#[test]
fn a_missing_file_or_invalid_name_is_an_io_error() {
    let disk = MemDisk::new();
    disk.set_content("identity", vec![1; 64]);
    let missing = Sample::at(7).file();

    for (name, kind) in [
        (&*missing, io::ErrorKind::NotFound),
        ("identity", io::ErrorKind::InvalidInput),
        ("", io::ErrorKind::InvalidInput),
    ] {
        let error = SnapshotFile::open(&disk, IDENTITY, name).unwrap_err();

        let SnapshotError::Io { error, .. } = error else { panic!("{error}") };
        assert_eq!(error.kind(), kind);
    }
}

#[test]
fn a_forged_metadata_length_is_rejected() {
    let sample = Sample::at(7).with_body_bytes(100);

    // The real length is 12, and the limit is 1 MiB.
    for meta_bytes in [13, 1 << 20, (1 << 20) + 1, u32::MAX] {
        let mut bytes = sample.bytes();
        bytes[META_BYTES_FIELD].copy_from_slice(&u32::to_le_bytes(meta_bytes));
        update_header_checksum(&mut bytes[..HEADER_BYTES]);

        expect_damage(&sample, bytes, "a meta part of another length");
    }
}

#[test]
fn an_invalid_layout_is_damage_despite_valid_checksums() {
    let sample = Sample::at(7);
    let meta = &*sample.meta;
    let full = &[1; PAYLOAD_BYTES][..];
    let short = &[2; 9][..];
    let read = |meta: &[u8], chunks: &[(u64, usize, &[u8])]| {
        open(&sample, forge(meta, chunks)).and_then(|file| file.verify())
    };

    // Each chunk has a number, a claimed length and a payload. First check that valid layouts pass.
    read(meta, &[(0, PAYLOAD_BYTES, full), (1, 9, short)]).unwrap();
    read(&vec![3; 1 << 20], &[]).unwrap();

    for (meta, chunks, damage) in [
        // The metadata is too long.
        (&vec![3; (1 << 20) + 1][..], &[][..], SnapshotDamage::Meta),
        // A chunk has a wrong number or length.
        (meta, &[(1, 9, short)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, 8, short)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, PAYLOAD_BYTES, full), (0, 9, short)], SnapshotDamage::Chunk { number: 1 }),
        // Only the last chunk may be short, and none may be empty.
        (meta, &[(0, 9, short), (1, PAYLOAD_BYTES, full)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, 0, &[])], SnapshotDamage::Length),
    ] {
        let error = read(meta, chunks).unwrap_err();
        let SnapshotError::Damaged { what, .. } = error else { panic!("{error}") };
        assert_eq!(what, damage);
    }
}

#[test]
fn each_count_in_a_valid_footer_must_match_the_file() {
    let sample = Sample::at(7).with_body_bytes(100);

    // These are the offsets of the number of chunks, the body length and the file length.
    for field in [16, 24, 32] {
        let mut bytes = sample.bytes();
        let header_crc = crc32c::crc32c(&bytes[12..HEADER_BYTES]);
        let footer = bytes.last_chunk_mut::<FOOTER_BYTES>().unwrap();
        footer[field] ^= 1;
        let crc = crc32c::crc32c_append(header_crc, &footer[12..]);
        footer[8..12].copy_from_slice(&crc.to_le_bytes());

        assert_eq!(expect_damage(&sample, bytes, "a wrong count"), SnapshotDamage::Length);
    }
}

/// Builds a snapshot at index 7 and term 2, with valid checksums. Each chunk is specified by its
/// number, length and payload.
fn forge(meta: &[u8], chunks: &[(u64, usize, &[u8])]) -> Vec<u8> {
    let field = |number: usize| u32::try_from(number).unwrap().to_le_bytes();
    let mut bytes = Sample::at(7).bytes()[..HEADER_BYTES].to_vec();
    bytes[META_BYTES_FIELD].copy_from_slice(&field(meta.len()));
    bytes[44..48].copy_from_slice(&crc32c::crc32c(meta).to_le_bytes());
    let header_crc = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&header_crc.to_le_bytes());
    bytes.extend(meta);
    let mut crc = header_crc;

    for (number, length, payload) in chunks {
        let head = [&number.to_le_bytes()[..], &field(*length)].concat();
        crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &head), payload);
        bytes.extend([&head[..], &crc.to_le_bytes(), payload].concat());
    }

    let mut footer = crc.to_le_bytes().to_vec();
    let body_bytes: usize = chunks.iter().map(|chunk| chunk.2.len()).sum();

    for number in [chunks.len(), body_bytes, bytes.len() + FOOTER_BYTES, 0, 0, 0] {
        footer.extend(u64::try_from(number).unwrap().to_le_bytes());
    }

    bytes.extend(b"quorse\r\n");
    bytes.extend(crc32c::crc32c_append(header_crc, &footer).to_le_bytes());
    bytes.extend(footer);
    bytes
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_reported_as_damage(bytes in prop::collection::vec(any::<u8>(), 0..700)) {
        let error = open(&Sample::at(7), bytes).unwrap_err();

        assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
    }

    #[test]
    fn a_file_spliced_from_its_own_pieces_is_rejected(cuts in pieces()) {
        let sample = Sample::at(7).with_body_bytes(300);
        let intact = sample.bytes();

        let piece = |&(from, to): &(usize, usize)| &intact[from.min(to)..from.max(to)];
        let mixed: Vec<u8> = cuts.iter().flat_map(piece).copied().collect();

        if mixed != intact {
            expect_damage(&sample, mixed, "a mixture");
        }
    }
}

/// Generates ranges of a file. The first range starts at offset 0.
fn pieces() -> impl Strategy<Value = Vec<(usize, usize)>> {
    let length = HEADER_BYTES + 12 + CHUNK_HEADER_BYTES + 300 + FOOTER_BYTES;
    prop::collection::vec((0..=length, 0..=length), 1..5).prop_map(|mut cuts| {
        cuts[0].0 = 0;
        cuts
    })
}
