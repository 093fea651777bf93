//! Every kind of damage is detected, and damaged bytes are never returned as data.

use std::io;

use proptest::prelude::{Strategy, any, prop, proptest};
use quorate_log::{Identity, MemDisk, SnapshotDamage, SnapshotError, SnapshotFile};

use crate::snapshot::{CHUNK_HEADER, FOOTER, HEADER, IDENTITY, PAYLOAD, Sample, at, read};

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
    let sample = Sample::new(7, 40);
    let intact = sample.bytes();
    for at in 0..intact.len() {
        for bit in 0..8 {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << bit;
            let damage = expect_damage(&sample, bytes, &format!("bit {bit} of byte {at}"));
            let chunk = HEADER + sample.meta.len();
            let is_right = match damage {
                SnapshotDamage::Magic => at < 8,
                SnapshotDamage::Checksum => (8..HEADER).contains(&at),
                SnapshotDamage::Meta => (HEADER..chunk).contains(&at),
                SnapshotDamage::Chunk { number: 0 } => (chunk..intact.len() - FOOTER).contains(&at),
                SnapshotDamage::Footer => at >= intact.len() - FOOTER,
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
    let sample = Sample::new(7, 3 * PAYLOAD + 100);
    let intact = sample.bytes();
    for at in (0..intact.len()).step_by(3001) {
        let mut bytes = intact.clone();
        bytes[at] ^= 0x40;
        expect_damage(&sample, bytes.clone(), &format!("byte {at}"));
        let Ok(file) = open(&sample, bytes) else { continue };
        let mut given = Vec::new();
        let read = io::Read::read_to_end(&mut file.reader(), &mut given);
        read.unwrap_err();
        assert!(sample.body.starts_with(&given), "byte {at}");
        assert_eq!(given.len() % PAYLOAD, 0, "whole chunks only");
    }
}

#[test]
fn a_reader_never_skips_damage() {
    let sample = Sample::new(7, 3 * PAYLOAD);
    let mut bytes = sample.bytes();
    bytes[HEADER + sample.meta.len() + CHUNK_HEADER + PAYLOAD + 500] ^= 1;
    let file = open(&sample, bytes).unwrap();
    let mut reader = file.reader();
    let mut first = vec![0; PAYLOAD];
    io::Read::read_exact(&mut reader, &mut first).unwrap();
    for _ in 0..3 {
        let error = io::Read::read(&mut reader, &mut first).unwrap_err();
        assert!(error.to_string().contains("chunk 1 is not"), "{error}");
    }
    assert!(matches!(file.verify(), Err(SnapshotError::Damaged { .. })));
}

#[test]
fn a_file_of_any_other_length_is_noticed() {
    for body_bytes in [0, 40] {
        let sample = Sample::new(7, body_bytes);
        let intact = sample.bytes();
        for length in 0..intact.len() {
            expect_damage(&sample, intact[..length].to_vec(), &format!("cut to {length}"));
        }
        for more in (1..200).chain(PAYLOAD..PAYLOAD + 20) {
            let mut bytes = intact.clone();
            bytes.resize(intact.len() + more, 0);
            expect_damage(&sample, bytes, &format!("{more} zeros more"));
        }
        for more in 1..=intact.len() {
            let bytes = [&intact[..], &intact[intact.len() - more..]].concat();
            expect_damage(&sample, bytes, &format!("{more} of its own bytes more"));
        }
    }
    let sample = Sample::new(7, 2 * PAYLOAD + 100);
    let intact = sample.bytes();
    for length in (0..intact.len()).step_by(1009) {
        expect_damage(&sample, intact[..length].to_vec(), &format!("cut to {length}"));
    }
}

#[test]
fn reordered_and_foreign_chunks_are_noticed() {
    let sample = Sample::new(7, 4 * PAYLOAD);
    let intact = sample.bytes();
    let chunk_range = |number: usize| {
        let start = HEADER + sample.meta.len() + number * (CHUNK_HEADER + PAYLOAD);
        start..start + CHUNK_HEADER + PAYLOAD
    };
    let check = |bytes: Vec<u8>, number: usize, what: &str| {
        assert_ne!(bytes, intact, "{what}");
        let number = u64::try_from(number).unwrap();
        assert_eq!(expect_damage(&sample, bytes, what), SnapshotDamage::Chunk { number }, "{what}");
    };
    for one in 0..4 {
        for two in one + 1..4 {
            let mut swapped = intact.clone();
            swapped[chunk_range(one)].copy_from_slice(&intact[chunk_range(two)]);
            swapped[chunk_range(two)].copy_from_slice(&intact[chunk_range(one)]);
            check(swapped, one, "swapped");
            let mut repeated = intact.clone();
            repeated.copy_within(chunk_range(one), chunk_range(two).start);
            check(repeated, two, "repeated");
        }
        // A lost write leaves zeros, or old data from this file or another.
        let mut blank = intact.clone();
        blank[chunk_range(one)].fill(0);
        check(blank, one, "blank");
        let other_state = Sample { body: crate::snapshot::body(4 * PAYLOAD, 99), ..sample.clone() };
        let other_entry = Sample { last_included: at(6, 2), ..sample.clone() };
        let other_meta = Sample { meta: b"Members at 7".to_vec(), ..sample.clone() };
        for other in [other_entry, other_meta, other_state] {
            let mut stale = intact.clone();
            stale[chunk_range(one)].copy_from_slice(&other.bytes()[chunk_range(one)]);
            // If both files have the same header, the other file's first chunk has a valid
            // checksum. The checksum chain then breaks at the second chunk.
            let is_first = one == 0 && other.bytes()[..HEADER] == intact[..HEADER];
            check(stale, if is_first { 1 } else { one }, "stale");
        }
    }
    // The footer reveals a missing chunk.
    let mut short = intact.clone();
    short.drain(chunk_range(2));
    assert_eq!(expect_damage(&sample, short, "a chunk less"), SnapshotDamage::Length);
}

#[test]
fn a_mix_of_two_files_is_rejected() {
    let one = Sample::new(7, 100);
    let others = [
        Sample { last_included: at(6, 2), ..one.clone() },
        Sample { meta: b"Members at 7".to_vec(), ..one.clone() },
        Sample { body: crate::snapshot::body(100, 99), ..one.clone() },
    ];
    let intact = one.bytes();
    for other in others {
        let other = other.bytes();
        let end = intact.len() - FOOTER;
        let mixed = [&intact[..end], &other[end..]].concat();
        assert_eq!(expect_damage(&one, mixed, "a footer"), SnapshotDamage::Footer);
        if other[..HEADER] != intact[..HEADER] {
            let mixed = [&other[..HEADER], &intact[HEADER..]].concat();
            let error = open(&one, mixed).unwrap_err();
            assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
        }
    }
}

#[test]
fn a_wrong_cluster_entry_or_version_is_distinguished_from_damage() {
    let sample = Sample::new(7, 100);
    let disk = MemDisk::new();
    sample.write(&disk).unwrap();
    let other_cluster = Identity { cluster: 0xc2, member: 1, directory: 0xd1 };
    let error = SnapshotFile::open(&disk, other_cluster, &sample.file()).unwrap_err();
    let SnapshotError::Foreign { found: 0xc1, expected: 0xc2, .. } = error else {
        panic!("{error}");
    };
    // Any member of the cluster can open the file.
    let peer = Identity { cluster: IDENTITY.cluster, member: 9, directory: 0xd1 };
    sample.check(&SnapshotFile::open(&disk, peer, &sample.file()).unwrap());

    let renamed = Sample { last_included: at(8, 2), ..sample.clone() };
    let error = open(&renamed, sample.bytes()).unwrap_err();
    let SnapshotError::Mismatch { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!((found, expected), (sample.last_included, renamed.last_included));

    let mut later = sample.bytes();
    later[12] = 2;
    expect_damage(&sample, later.clone(), "another version by a flipped bit");
    let crc = crc32c::crc32c(&later[12..HEADER]);
    later[8..12].copy_from_slice(&crc.to_le_bytes());
    let error = open(&sample, later).unwrap_err();
    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");
}

#[test]
fn a_missing_file_or_invalid_name_is_an_io_error() {
    let disk = MemDisk::new();
    disk.set_content("identity", vec![1; 64]);
    let missing = Sample::new(7, 0).file();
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
    let sample = Sample::new(7, 100);
    for meta_bytes in [13, 1 << 20, (1 << 20) + 1, u32::MAX] {
        let mut bytes = sample.bytes();
        bytes[40..44].copy_from_slice(&u32::to_le_bytes(meta_bytes));
        let crc = crc32c::crc32c(&bytes[12..HEADER]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        expect_damage(&sample, bytes, "a meta part of another length");
    }
}

#[test]
fn an_invalid_layout_is_damage_despite_valid_checksums() {
    let sample = Sample::new(7, 0);
    let meta = &*sample.meta;
    let full = &[1; PAYLOAD][..];
    let short = &[2; 9][..];
    let read = |meta: &[u8], chunks: &[(u64, usize, &[u8])]| {
        open(&sample, forge(meta, chunks)).and_then(|file| file.verify())
    };
    read(meta, &[(0, PAYLOAD, full), (1, 9, short)]).unwrap();
    read(&vec![3; 1 << 20], &[]).unwrap();
    for (meta, chunks, damage) in [
        (&vec![3; (1 << 20) + 1][..], &[][..], SnapshotDamage::Meta),
        (meta, &[(1, 9, short)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, 8, short)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, PAYLOAD, full), (0, 9, short)], SnapshotDamage::Chunk { number: 1 }),
        (meta, &[(0, 9, short), (1, PAYLOAD, full)], SnapshotDamage::Chunk { number: 0 }),
        (meta, &[(0, 0, &[])], SnapshotDamage::Length),
    ] {
        let error = read(meta, chunks).unwrap_err();
        let SnapshotError::Damaged { what, .. } = error else { panic!("{error}") };
        assert_eq!(what, damage);
    }
}

#[test]
fn each_count_in_a_valid_footer_must_match_the_file() {
    let sample = Sample::new(7, 100);
    // These are the offsets of the number of chunks, the body length and the file length.
    for field in [16, 24, 32] {
        let mut bytes = sample.bytes();
        let header_crc = crc32c::crc32c(&bytes[12..HEADER]);
        let footer = bytes.last_chunk_mut::<FOOTER>().unwrap();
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
    let mut bytes = Sample::new(7, 0).bytes()[..HEADER].to_vec();
    bytes[40..44].copy_from_slice(&field(meta.len()));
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
    for number in [chunks.len(), body_bytes, bytes.len() + FOOTER, 0, 0, 0] {
        footer.extend(u64::try_from(number).unwrap().to_le_bytes());
    }
    bytes.extend(b"quorse\r\n");
    bytes.extend(crc32c::crc32c_append(header_crc, &footer).to_le_bytes());
    bytes.extend(footer);
    bytes
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..700)) {
        let error = open(&Sample::new(7, 0), bytes).unwrap_err();
        assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
    }

    #[test]
    fn no_mixture_of_pieces_is_taken_for_the_file(cuts in pieces()) {
        let sample = Sample::new(7, 300);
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
    let length = HEADER + 12 + CHUNK_HEADER + 300 + FOOTER;
    prop::collection::vec((0..=length, 0..=length), 1..5).prop_map(|mut cuts| {
        cuts[0].0 = 0;
        cuts
    })
}
