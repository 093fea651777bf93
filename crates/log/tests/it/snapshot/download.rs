//! Downloads accept bytes in order, resume after restarts, and verify every byte.

use std::io::Write;
use std::{fs, slice};

use quorate_log::{
    Disk, Identity, MemDisk, OperationKind, RealDisk, Received, SnapshotDamage, SnapshotDownload,
    SnapshotError, SnapshotWriter,
};
use quorate_raft::EntryId;

use crate::disk::MemDiskExt;
use crate::model::entry;
use crate::snapshot::{
    CHUNK_HEADER_BYTES, FILE_BYTES_MAX, FOOTER_BYTES, HEADER_BYTES, IDENTITY, PAYLOAD_BYTES,
    PiecesOf, Sample, Seed, end_at, listed, random_bytes, send_rest, send_until, set_version,
};

/// Returns the length of `bytes` as a file size.
fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap()
}

#[test]
fn a_download_equals_the_sent_file() {
    for body_bytes in [0, 1, PAYLOAD_BYTES, 2 * PAYLOAD_BYTES + 5] {
        let sample = Sample::at(7).with_body_bytes(body_bytes);
        let sender = MemDisk::new();
        let sent = sample.write(&sender).unwrap();

        for piece in [1 << 20, 4096, 700] {
            let disk = MemDisk::new();
            let begun = SnapshotDownload::begin(
                &disk,
                sent.last_included(),
                sent.file_bytes(),
                FILE_BYTES_MAX,
            );
            let mut download = begun.unwrap();

            let mut buffer = vec![0; piece];

            while !download.is_complete() {
                let count = sent.read_raw(download.received(), &mut buffer).unwrap();
                let received = download.received();
                download.write_at(received, &buffer[..count]).unwrap();
            }

            assert_eq!(download.received(), download.file_bytes());
            assert_eq!(download.last_included(), sample.last_included);

            // Any member of the cluster can finish the download.
            let peer = Identity { member: 2, ..IDENTITY };
            let file = download.finish(peer).unwrap();
            sample.assert_stored_in(&file);
            assert_eq!(file.name(), sample.file());
            assert!(!disk.unsynced(), "a finished snapshot is durable");
            assert_eq!(disk.files(), sender.files());
            assert_eq!(disk.content(&sample.file()), sender.content(&sample.file()));
        }
    }
}

#[test]
fn bytes_are_accepted_only_in_order() {
    let disk = MemDisk::new();
    let sample = Sample::at(7).with_body_bytes(500);
    let bytes = sample.bytes();
    let mut download = sample.begin(&disk).unwrap();

    // Each step has an offset, the bytes that arrive, and the expected outcome.
    let steps: [(u64, &[u8], Received); 7] = [
        (1, &bytes[1..100], Received::Gap { wanted: 0 }),
        (0, &bytes[..100], Received::Accepted),
        (100, &[], Received::Accepted),
        // A message arrives twice, or arrives late with different bytes.
        (0, &bytes[..100], Received::Duplicate),
        (50, &[0xff; 100], Received::Duplicate),
        (101, &bytes[101..], Received::Gap { wanted: 100 }),
        (u64::MAX, &bytes, Received::Gap { wanted: 100 }),
    ];

    for (offset, piece, expected) in steps {
        let outcome = download.write_at(offset, piece).unwrap();
        assert_eq!(outcome, expected, "at offset {offset}");
    }

    assert_eq!(download.received(), 100);

    // The rejected pieces have left no trace in the file.
    send_rest(&mut download, &bytes, PiecesOf(7)).unwrap();
    let outcome = download.write_at(0, &bytes).unwrap();
    assert_eq!(outcome, Received::Duplicate);
    sample.assert_stored_in(&download.finish(IDENTITY).unwrap());
}

#[test]
fn a_download_of_an_impossible_size_is_rejected_without_io() {
    const BYTES_MAX: u64 = 1000;
    const BYTES_MIN: u64 = (HEADER_BYTES + FOOTER_BYTES) as u64;

    // An accepted download would remove this partial one.
    let disk = MemDisk::new();
    let other = Sample::at(6).with_body_bytes(300);
    send_until(&mut other.begin(&disk).unwrap(), &other.bytes(), 200, PiecesOf(100)).unwrap();
    let files = disk.files();
    let operations = disk.operations().len();
    let begin = |bytes, bytes_max| SnapshotDownload::begin(&disk, end_at(7), bytes, bytes_max);

    let too_large = begin(BYTES_MAX + 1, BYTES_MAX).unwrap_err();
    let too_small = begin(BYTES_MIN - 1, BYTES_MAX).unwrap_err();

    let SnapshotError::TooLarge { bytes, bytes_max, .. } = too_large else { panic!("{too_large}") };
    assert_eq!(bytes, BYTES_MAX + 1);
    assert_eq!(bytes_max, BYTES_MAX);
    assert!(matches!(too_small, SnapshotError::Damaged { .. }), "{too_small}");
    assert_eq!(disk.files(), files);
    assert_eq!(disk.operations().len(), operations);

    // The limit itself is allowed.
    begin(BYTES_MAX, BYTES_MAX).unwrap();
    begin(u64::MAX, u64::MAX).unwrap();
}

#[test]
fn bytes_past_the_announced_size_are_rejected() {
    let disk = MemDisk::new();
    let sample = Sample::at(7).with_body_bytes(300);
    let bytes = sample.bytes();
    let mut download = sample.begin(&disk).unwrap();

    let more = [&bytes[..], &[0]].concat();
    let error = download.write_at(0, &more).unwrap_err();
    assert!(matches!(error, SnapshotError::TooLarge { .. }), "{error}");
    assert_eq!(download.received(), 0);

    // The download continues, and also rejects a byte after its end.
    send_rest(&mut download, &bytes, PiecesOf(100)).unwrap();
    download.write_at(length(&bytes), &[0]).unwrap_err();
    sample.assert_stored_in(&download.finish(IDENTITY).unwrap());
}

#[test]
fn a_download_resumes_after_the_last_whole_chunk() {
    let sample = Sample::at(7).with_body_bytes(2 * PAYLOAD_BYTES + 300);
    let bytes = sample.bytes();
    let body_start = HEADER_BYTES + sample.meta.len();
    let chunk = CHUNK_HEADER_BYTES + PAYLOAD_BYTES;
    let end = bytes.len();
    let footer = bytes.len() - FOOTER_BYTES;

    // Each case has the bytes that arrive before a restart, and the bytes that are kept.
    for (sent, kept) in [
        (0, 0),
        (1, 0),
        (HEADER_BYTES, 0),
        (body_start - 1, 0),
        (body_start, body_start),
        (body_start + chunk - 1, body_start),
        (body_start + chunk, body_start + chunk),
        (body_start + 2 * chunk + 100, body_start + 2 * chunk),
        (footer - 1, body_start + 2 * chunk),
        (footer, footer),
        (end - 1, footer),
        (end, end),
    ] {
        let disk = MemDisk::new();
        let mut download = sample.begin(&disk).unwrap();
        download.write_at(0, &bytes[..sent]).unwrap();
        drop(download);

        let mut download = sample.begin(&disk).unwrap();
        let received = usize::try_from(download.received()).unwrap();

        // If no chunk was complete, the download may either keep the header or start over.
        let may_start_over = kept == body_start;
        assert!(received == kept || (may_start_over && received == 0), "{sent}");

        send_rest(&mut download, &bytes, PiecesOf(9999)).unwrap();
        sample.assert_stored_in(&download.finish(IDENTITY).unwrap());
        assert_eq!(disk.files().len(), 1);
    }
}

#[test]
fn a_download_resumes_before_any_damage() {
    let sample = Sample::at(7).with_body_bytes(PAYLOAD_BYTES + 40);
    let bytes = sample.bytes();

    // Damage each byte at the start of the file, and a sample of the later ones.
    for flipped in (0..HEADER_BYTES + 50).chain((200..bytes.len()).step_by(997)) {
        let disk = MemDisk::new();
        let mut download = sample.begin(&disk).unwrap();
        send_rest(&mut download, &bytes, PiecesOf(20_000)).unwrap();
        drop(download);

        disk.flip_bits(&sample.part(), u64::try_from(flipped).unwrap(), 4);
        let download = sample.begin(&disk).unwrap();
        assert!(download.received() <= u64::try_from(flipped).unwrap(), "{flipped}");

        drop(download);
        sample.assert_stored_in(&sample.receive(&disk, PiecesOf(30_000)).unwrap());
    }
}

#[test]
fn a_new_download_removes_the_partial_file_of_another_snapshot() {
    let disk = MemDisk::new();
    let old = Sample::at(6).with_body_bytes(300);
    old.write(&disk).unwrap();

    // Each download must replace the previous one, but leave the complete snapshot alone.
    for (index, term) in [(8, 2), (9, 2), (9, 3), (7, 4)] {
        let sample = Sample {
            last_included: entry(index).term(term).id(),
            ..Sample::at(7).with_body_bytes(500)
        };
        let mut download = sample.begin(&disk).unwrap();
        assert_eq!(download.received(), 0);

        send_until(&mut download, &sample.bytes(), 300, PiecesOf(100)).unwrap();
        assert_eq!(disk.list().unwrap(), [old.file(), sample.part()]);
    }

    assert_eq!(listed(&disk), [old]);
}

#[test]
fn a_download_of_another_length_keeps_only_the_valid_prefix() {
    // Two leaders send different files for a snapshot at the same entry. The download starts with
    // `one` and resumes with `other`.
    let one = Sample::at(7).with_body_bytes(2 * PAYLOAD_BYTES);

    for other in [
        Sample { body: one.body[..PAYLOAD_BYTES].to_vec(), ..one.clone() },
        Sample { body: one.body[..PAYLOAD_BYTES + 9].to_vec(), ..one.clone() },
        Sample { body: [&one.body[..], b"more"].concat(), ..one.clone() },
        Sample { body: random_bytes(2 * PAYLOAD_BYTES, Seed(5)), ..one.clone() },
        Sample { meta: b"another meta part".into(), ..one.clone() },
        Sample { meta: Vec::new(), body: Vec::new(), ..one.clone() },
    ] {
        for until in [HEADER_BYTES, HEADER_BYTES + PAYLOAD_BYTES, one.bytes().len()] {
            let disk = MemDisk::new();
            let until = u64::try_from(until).unwrap();
            send_until(&mut one.begin(&disk).unwrap(), &one.bytes(), until, PiecesOf(5000))
                .unwrap();

            // The mix of both files may fail verification. The second attempt then starts over and
            // must succeed.
            if other.receive(&disk, PiecesOf(5000)).is_err() {
                assert_eq!(disk.files(), []);

                other.receive(&disk, PiecesOf(5000)).unwrap();
            }

            // If `one` was fully received and has the same length as `other`, the download keeps
            // `one`.
            let is_all_here = until == u64::try_from(other.bytes().len()).unwrap();
            let expected = if is_all_here { &one } else { &other };
            assert_eq!(listed(&disk), slice::from_ref(expected));
        }
    }
}

#[test]
fn resuming_discards_unusable_data() {
    let sample = Sample::at(7).with_body_bytes(2 * PAYLOAD_BYTES);
    let bytes = sample.bytes();
    let footer = bytes.len() - FOOTER_BYTES;
    let too_long = [&bytes[..], &[0]].concat();
    let of_other_entry = Sample { last_included: end_at(6), ..sample.clone() }.bytes();
    let other_body =
        Sample { body: random_bytes(2 * PAYLOAD_BYTES, Seed(5)), ..sample.clone() }.bytes();
    let with_other_footer = [&bytes[..footer], &other_body[footer..]].concat();

    // Each case has the content of the partial file, and the number of bytes that are kept.
    let cases = [
        (too_long, 0),
        (of_other_entry, 0),
        (with_other_footer, footer),
        (bytes, footer + FOOTER_BYTES),
    ];

    for (leftover, received) in cases {
        let disk = MemDisk::new();
        disk.set_content(&sample.part(), leftover);

        let download = sample.begin(&disk).unwrap();
        assert_eq!(download.received(), u64::try_from(received).unwrap());

        drop(download);
        sample.assert_stored_in(&sample.receive(&disk, PiecesOf(9999)).unwrap());
    }
}

#[test]
fn damage_in_transit_restarts_the_download() {
    let sample = Sample::at(7).with_body_bytes(40);
    let old = Sample::at(6).with_body_bytes(10);
    let intact = sample.bytes();

    for at in 0..intact.len() {
        let disk = MemDisk::new();
        old.write(&disk).unwrap();
        let mut bytes = intact.clone();
        bytes[at] ^= 1 << (at % 8);

        let mut download = sample.begin(&disk).unwrap();
        send_rest(&mut download, &bytes, PiecesOf(64)).unwrap();

        let error = download.finish(IDENTITY).unwrap_err();

        let SnapshotError::Damaged { is_removed: true, .. } = error else { panic!("{error}") };
        assert!(error.to_string().ends_with("will be requested again"), "{error}");
        assert_eq!(disk.list().unwrap(), [old.file()]);

        // The next attempt starts over and succeeds.
        let download = sample.begin(&disk).unwrap();
        assert_eq!(download.received(), 0);

        drop(download);
        sample.assert_stored_in(&sample.receive(&disk, PiecesOf(64)).unwrap());
        assert_eq!(listed(&disk), [sample.clone(), old.clone()]);
    }
}

#[test]
fn a_file_that_ends_at_another_entry_than_announced_is_rejected() {
    let sample = Sample::at(7).with_body_bytes(100);
    let announced = entry(7).term(3).id();

    let error = rejection_of(announced, &sample.bytes(), IDENTITY);

    let SnapshotError::Mismatch { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!(found, sample.last_included);
    assert_eq!(expected, announced);
}

#[test]
fn a_file_of_another_cluster_is_rejected() {
    let sample = Sample::at(7).with_body_bytes(100);
    let receiver = Identity { cluster: 5, ..IDENTITY };

    let error = rejection_of(sample.last_included, &sample.bytes(), receiver);

    let SnapshotError::Foreign { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!(found, IDENTITY.cluster);
    assert_eq!(expected, receiver.cluster);
}

#[test]
fn a_file_of_a_later_version_is_rejected() {
    let sample = Sample::at(7).with_body_bytes(100);
    let mut bytes = sample.bytes();
    set_version(&mut bytes[..HEADER_BYTES], 2);

    let error = rejection_of(sample.last_included, &bytes, IDENTITY);

    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");
}

#[test]
fn a_file_that_is_padded_to_its_announced_size_is_rejected() {
    let sample = Sample::at(7).with_body_bytes(100);
    let padded = [&sample.bytes()[..], &[0; 100]].concat();

    let error = rejection_of(sample.last_included, &padded, IDENTITY);

    assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
}

/// Downloads `bytes` and returns the error of finishing. Checks that no file is left.
fn rejection_of(announced: EntryId, bytes: &[u8], receiver: Identity) -> SnapshotError {
    let disk = MemDisk::new();
    let mut download =
        SnapshotDownload::begin(&disk, announced, length(bytes), FILE_BYTES_MAX).unwrap();
    send_rest(&mut download, bytes, PiecesOf(64)).unwrap();

    let error = download.finish(receiver).unwrap_err();
    assert_eq!(disk.files(), [], "{error}");
    error
}

#[test]
fn an_incomplete_download_cannot_finish() {
    let disk = MemDisk::new();
    let sample = Sample::at(7).with_body_bytes(100);
    let bytes = sample.bytes();
    let mut download = sample.begin(&disk).unwrap();
    send_until(&mut download, &bytes, length(&bytes) - 1, PiecesOf(1)).unwrap();

    let error = download.finish(IDENTITY).unwrap_err();

    let SnapshotError::Damaged { offset, what: SnapshotDamage::Truncated, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(offset, length(&bytes) - 1);
    assert_eq!(disk.files(), []);
}

#[test]
fn a_discarded_download_leaves_no_file() {
    let disk = MemDisk::new();
    let sample = Sample::at(7).with_body_bytes(1000);
    let mut download = sample.begin(&disk).unwrap();
    send_until(&mut download, &sample.bytes(), 700, PiecesOf(100)).unwrap();

    download.discard().unwrap();

    assert_eq!(disk.files(), []);
}

#[test]
fn writing_and_receiving_do_not_disturb_each_other() {
    let disk = MemDisk::new();
    let written = Sample::at(6).with_body_bytes(200);
    let received = Sample::at(7).with_body_bytes(300);

    // A writer starts in the middle of a download, and finishes after it.
    let mut download = received.begin(&disk).unwrap();
    send_until(&mut download, &received.bytes(), 200, PiecesOf(100)).unwrap();
    let begun = SnapshotWriter::create(&disk, IDENTITY, written.last_included, &written.meta);
    let mut writer = begun.unwrap();
    send_rest(&mut download, &received.bytes(), PiecesOf(100)).unwrap();
    download.finish(IDENTITY).unwrap();
    writer.write_all(&written.body).unwrap();
    writer.finish().unwrap();

    assert_eq!(listed(&disk.crash_losing_unsynced()), [received, written]);
}

#[test]
fn writers_and_downloads_sync_after_every_mib() {
    // The body has 2.5 MiB.
    let sample = Sample { body: vec![7; 5 << 19], ..Sample::at(7) };
    let writer = MemDisk::new();
    let receiver = MemDisk::new();

    sample.write(&writer).unwrap();
    let bytes = writer.content(&sample.file()).unwrap();
    let mut download =
        SnapshotDownload::begin(&receiver, sample.last_included, length(&bytes), FILE_BYTES_MAX)
            .unwrap();
    send_rest(&mut download, &bytes, PiecesOf(100_000)).unwrap();
    download.finish(IDENTITY).unwrap();

    // Find the end of the write before each sync. The last sync finishes the file.
    for disk in [writer, receiver] {
        let done = disk.operations();
        let syncs = done.windows(2).filter(|pair| pair[1].kind == OperationKind::SyncData);
        let written_mib = syncs.map(|pair| (pair[0].offset + pair[0].length) >> 20);
        assert_eq!(Vec::from_iter(written_mib), [1, 2, 2]);
    }
}

#[test]
fn downloading_works_on_a_real_disk() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("member");
    let disk = RealDisk::at(&path).unwrap();
    let sample = Sample::at(7).with_body_bytes(2 * PAYLOAD_BYTES);
    let bytes = sample.bytes();
    let begin = || {
        SnapshotDownload::begin(&disk, sample.last_included, length(&bytes), FILE_BYTES_MAX)
            .unwrap()
    };

    // The first attempt ends in the second chunk, so the second one resumes after the first chunk.
    let mut download = begin();
    download.write_at(0, &bytes[..PAYLOAD_BYTES + 500]).unwrap();
    drop(download);
    let mut download = begin();
    let received = usize::try_from(download.received()).unwrap();
    assert_eq!(received, HEADER_BYTES + sample.meta.len() + CHUNK_HEADER_BYTES + PAYLOAD_BYTES);

    download.write_at(download.received(), &bytes[received..]).unwrap();
    let file = download.finish(IDENTITY).unwrap();
    assert_eq!(file.body_bytes(), length(&sample.body));
    assert_eq!(disk.list().unwrap(), [sample.file()]);

    #[expect(clippy::disallowed_methods, reason = "the test reads the file directly")]
    let content = fs::read(path.join(sample.file())).unwrap();
    assert_eq!(content, bytes);
}
