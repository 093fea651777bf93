//! Downloads accept bytes in order, resume after restarts, and verify every byte.

use std::{fs, slice};

use quorate_log::{
    Choices, Disk, Identity, MemDisk, OperationKind, RealDisk, Received, SnapshotDamage,
    SnapshotDownload, SnapshotError, SnapshotWriter,
};

use crate::snapshot::{
    CHUNK_HEADER, FOOTER, HEADER, IDENTITY, LIMIT, PAYLOAD, Sample, at, listed, send,
};

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap()
}

#[test]
fn a_download_equals_the_sent_file() {
    for body_bytes in [0, 1, PAYLOAD, 2 * PAYLOAD + 5] {
        let sample = Sample::new(7, body_bytes);
        let sender = MemDisk::new();
        let sent = sample.write(&sender).unwrap();
        for piece in [1 << 20, 4096, 700] {
            let disk = MemDisk::new();
            let begun =
                SnapshotDownload::begin(&disk, sent.last_included(), sent.file_bytes(), LIMIT);
            let mut part = begun.unwrap();
            let mut buffer = vec![0; piece];
            while !part.is_complete() {
                let count = sent.read_raw(part.received(), &mut buffer).unwrap();
                let received = part.received();
                part.write_at(received, &buffer[..count]).unwrap();
            }
            assert_eq!(part.received(), part.file_bytes());
            assert_eq!(part.last_included(), sample.last_included);
            let peer = Identity { cluster: IDENTITY.cluster, member: 2, directory: 0xd1 };
            let file = part.finish(peer).unwrap();
            sample.check(&file);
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
    let sample = Sample::new(7, 500);
    let bytes = sample.bytes();
    let mut part = sample.begin(&disk).unwrap();
    assert_eq!(part.write_at(1, &bytes[1..100]).unwrap(), Received::Gap { wanted: 0 });
    assert_eq!(part.write_at(0, &bytes[..100]).unwrap(), Received::Accepted);
    assert_eq!(part.write_at(100, &[]).unwrap(), Received::Accepted);
    // A message arrives twice, or arrives late with different bytes.
    assert_eq!(part.write_at(0, &bytes[..100]).unwrap(), Received::Duplicate);
    assert_eq!(part.write_at(50, &[0xff; 100]).unwrap(), Received::Duplicate);
    assert_eq!(part.write_at(101, &bytes[101..]).unwrap(), Received::Gap { wanted: 100 });
    assert_eq!(part.write_at(u64::MAX, &bytes).unwrap(), Received::Gap { wanted: 100 });
    assert_eq!(part.received(), 100);
    send(&mut part, &bytes, 7, u64::MAX).unwrap();
    assert_eq!(part.write_at(0, &bytes).unwrap(), Received::Duplicate);
    sample.check(&part.finish(IDENTITY).unwrap());
}

#[test]
fn an_oversized_download_is_rejected_without_io() {
    let disk = MemDisk::new();
    let other = Sample::new(6, 300);
    send(&mut other.begin(&disk).unwrap(), &other.bytes(), 100, 200).unwrap();
    let files = disk.files();
    let operations = disk.operations().len();
    let error = SnapshotDownload::begin(&disk, at(7, 2), 1001, 1000).unwrap_err();
    let SnapshotError::TooLarge { bytes: 1001, bytes_max: 1000, .. } = error else {
        panic!("{error}");
    };
    // The announced size is below the 192 bytes of the smallest snapshot.
    let error = SnapshotDownload::begin(&disk, at(7, 2), 191, 1000).unwrap_err();
    assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
    assert_eq!((disk.files(), disk.operations().len()), (files, operations));
    SnapshotDownload::begin(&disk, at(7, 2), 1000, 1000).unwrap();
    SnapshotDownload::begin(&disk, at(7, 2), u64::MAX, u64::MAX).unwrap();
}

#[test]
fn more_than_was_announced_is_rejected() {
    let disk = MemDisk::new();
    let sample = Sample::new(7, 300);
    let bytes = sample.bytes();
    let mut part = sample.begin(&disk).unwrap();
    let more = [&bytes[..], &[0]].concat();
    let error = part.write_at(0, &more).unwrap_err();
    assert!(matches!(error, SnapshotError::TooLarge { .. }), "{error}");
    assert_eq!(part.received(), 0);
    send(&mut part, &bytes, 100, u64::MAX).unwrap();
    part.write_at(length(&bytes), &[0]).unwrap_err();
    sample.check(&part.finish(IDENTITY).unwrap());
}

#[test]
fn a_download_resumes_after_the_last_whole_chunk() {
    let sample = Sample::new(7, 2 * PAYLOAD + 300);
    let bytes = sample.bytes();
    let head = HEADER + sample.meta.len();
    let full = CHUNK_HEADER + PAYLOAD;
    let end = bytes.len();
    let footer = bytes.len() - FOOTER;
    for (sent, kept) in [
        (0, 0),
        (1, 0),
        (HEADER, 0),
        (head - 1, 0),
        (head, head),
        (head + full - 1, head),
        (head + full, head + full),
        (head + 2 * full + 100, head + 2 * full),
        (footer - 1, head + 2 * full),
        (footer, footer),
        (end - 1, footer),
        (end, end),
    ] {
        let disk = MemDisk::new();
        let mut part = sample.begin(&disk).unwrap();
        let sent = u64::try_from(sent).unwrap();
        part.write_at(0, &bytes[..usize::try_from(sent).unwrap()]).unwrap();
        drop(part);
        let mut part = sample.begin(&disk).unwrap();
        let received = part.received();
        let kept = u64::try_from(kept).unwrap();
        // If no chunk was complete, the download may either keep the header or start over.
        assert!(received == kept || (received == 0 && kept == length(&bytes[..head])), "{sent}");
        send(&mut part, &bytes, 9999, u64::MAX).unwrap();
        sample.check(&part.finish(IDENTITY).unwrap());
        assert_eq!(disk.files().len(), 1);
    }
}

#[test]
fn a_download_resumes_before_any_damage() {
    let sample = Sample::new(7, PAYLOAD + 40);
    let bytes = sample.bytes();
    for flipped in (0..HEADER + 50).chain((200..bytes.len()).step_by(997)) {
        let disk = MemDisk::new();
        let mut part = sample.begin(&disk).unwrap();
        send(&mut part, &bytes, 20_000, u64::MAX).unwrap();
        drop(part);
        assert!(disk.rot(&sample.part(), u64::try_from(flipped).unwrap(), 4));
        let part = sample.begin(&disk).unwrap();
        assert!(part.received() <= u64::try_from(flipped).unwrap(), "{flipped}");
        drop(part);
        sample.check(&sample.receive(&disk, 30_000).unwrap());
    }
}

#[test]
fn the_part_of_another_snapshot_is_dropped() {
    let disk = MemDisk::new();
    let old = Sample::new(6, 300);
    old.write(&disk).unwrap();
    for (index, term) in [(8, 2), (9, 2), (9, 3), (7, 4)] {
        let sample = Sample { last_included: at(index, term), ..Sample::new(7, 500) };
        let mut part = sample.begin(&disk).unwrap();
        assert_eq!(part.received(), 0);
        send(&mut part, &sample.bytes(), 100, 300).unwrap();
        assert_eq!(disk.list().unwrap(), [old.file(), sample.part()]);
    }
    assert_eq!(listed(&disk), [old]);
}

#[test]
fn a_download_of_another_length_keeps_only_the_valid_prefix() {
    // Two leaders send different files for a snapshot at the same entry. The download starts with
    // `one` and resumes with `other`.
    let one = Sample::new(7, 2 * PAYLOAD);
    for other in [
        Sample { body: one.body[..PAYLOAD].to_vec(), ..one.clone() },
        Sample { body: one.body[..PAYLOAD + 9].to_vec(), ..one.clone() },
        Sample { body: [&one.body[..], b"more"].concat(), ..one.clone() },
        Sample { body: crate::snapshot::body(2 * PAYLOAD, 5), ..one.clone() },
        Sample { meta: b"another meta part".into(), ..one.clone() },
        Sample { meta: Vec::new(), body: Vec::new(), ..one.clone() },
    ] {
        for until in [HEADER, HEADER + PAYLOAD, one.bytes().len()] {
            let disk = MemDisk::new();
            let until = u64::try_from(until).unwrap();
            send(&mut one.begin(&disk).unwrap(), &one.bytes(), 5000, until).unwrap();
            // The mix of both files may fail verification. The second attempt then starts over and
            // must succeed.
            if other.receive(&disk, 5000).is_err() {
                assert_eq!(disk.files(), []);
                other.receive(&disk, 5000).unwrap();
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
    let sample = Sample::new(7, 2 * PAYLOAD);
    let bytes = sample.bytes();
    let end = bytes.len() - FOOTER;
    let longer = [&bytes[..], &[0]].concat();
    let moved = Sample { last_included: at(6, 2), ..sample.clone() }.bytes();
    let other = Sample { body: crate::snapshot::body(2 * PAYLOAD, 5), ..sample.clone() }.bytes();
    let mixed = [&bytes[..end], &other[end..]].concat();
    for (part, received) in [(longer, 0), (moved, 0), (mixed, end), (bytes, end + FOOTER)] {
        let disk = MemDisk::new();
        disk.set_content(&sample.part(), part);
        let part = sample.begin(&disk).unwrap();
        assert_eq!(part.received(), u64::try_from(received).unwrap());
        drop(part);
        sample.check(&sample.receive(&disk, 9999).unwrap());
    }
}

#[test]
fn damage_in_transit_restarts_the_download() {
    let sample = Sample::new(7, 40);
    let old = Sample::new(6, 10);
    let intact = sample.bytes();
    for at in 0..intact.len() {
        let disk = MemDisk::new();
        old.write(&disk).unwrap();
        let mut bytes = intact.clone();
        bytes[at] ^= 1 << (at % 8);
        let mut part = sample.begin(&disk).unwrap();
        send(&mut part, &bytes, 64, u64::MAX).unwrap();
        let error = part.finish(IDENTITY).unwrap_err();
        let SnapshotError::Damaged { is_removed: true, .. } = error else { panic!("{error}") };
        assert!(error.to_string().ends_with("will be requested again"), "{error}");
        assert_eq!(disk.list().unwrap(), [old.file()]);
        let part = sample.begin(&disk).unwrap();
        assert_eq!(part.received(), 0);
        drop(part);
        sample.check(&sample.receive(&disk, 64).unwrap());
        assert_eq!(listed(&disk), [sample.clone(), old.clone()]);
    }
}

#[test]
fn a_file_that_differs_from_its_announcement_is_rejected() {
    let sample = Sample::new(7, 100);
    let bytes = sample.bytes();
    let receive = |last_included, bytes: &[u8], identity| {
        let disk = MemDisk::new();
        let mut part = SnapshotDownload::begin(&disk, last_included, length(bytes), LIMIT).unwrap();
        send(&mut part, bytes, 64, u64::MAX).unwrap();
        let error = part.finish(identity).unwrap_err();
        assert_eq!(disk.files(), [], "{error}");
        error
    };
    let error = receive(at(7, 3), &bytes, IDENTITY);
    let SnapshotError::Mismatch { found, expected, .. } = error else { panic!("{error}") };
    assert_eq!((found, expected), (sample.last_included, at(7, 3)));

    let error =
        receive(sample.last_included, &bytes, Identity { cluster: 5, member: 1, directory: 0xd1 });
    assert!(matches!(error, SnapshotError::Foreign { found: 0xc1, expected: 5, .. }), "{error}");

    let mut later = bytes.clone();
    later[12] = 2;
    let crc = crc32c::crc32c(&later[12..HEADER]);
    later[8..12].copy_from_slice(&crc.to_le_bytes());
    let error = receive(sample.last_included, &later, IDENTITY);
    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");

    // The file is shorter than announced and is padded with zeros.
    let longer = [&bytes[..], &[0; 100]].concat();
    let error = receive(sample.last_included, &longer, IDENTITY);
    assert!(matches!(error, SnapshotError::Damaged { .. }), "{error}");
}

#[test]
fn an_incomplete_download_cannot_finish() {
    let disk = MemDisk::new();
    let sample = Sample::new(7, 100);
    let bytes = sample.bytes();
    let mut part = sample.begin(&disk).unwrap();
    send(&mut part, &bytes, 1, length(&bytes) - 1).unwrap();
    let error = part.finish(IDENTITY).unwrap_err();
    let SnapshotError::Damaged { offset, what: SnapshotDamage::Truncated, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(offset, length(&bytes) - 1);
    assert_eq!(disk.files(), []);
}

#[test]
fn a_discarded_download_leaves_no_file() {
    let disk = MemDisk::new();
    let sample = Sample::new(7, 1000);
    let mut part = sample.begin(&disk).unwrap();
    send(&mut part, &sample.bytes(), 100, 700).unwrap();
    part.discard().unwrap();
    assert_eq!(disk.files(), []);
}

#[test]
fn writing_and_receiving_do_not_disturb_each_other() {
    let disk = MemDisk::new();
    let written = Sample::new(6, 200);
    let received = Sample::new(7, 300);
    let mut part = received.begin(&disk).unwrap();
    send(&mut part, &received.bytes(), 100, 200).unwrap();
    let begun = SnapshotWriter::create(&disk, IDENTITY, written.last_included, &written.meta);
    let mut writer = begun.unwrap();
    send(&mut part, &received.bytes(), 100, u64::MAX).unwrap();
    part.finish(IDENTITY).unwrap();
    std::io::Write::write_all(&mut writer, &written.body).unwrap();
    writer.finish().unwrap();
    assert_eq!(listed(&disk.crash(&mut Choices::first())), [received, written]);
}

#[test]
fn writers_and_downloads_sync_after_every_mib() {
    let sample = Sample { body: vec![7; 5 << 19], ..Sample::new(7, 0) };
    let writer = MemDisk::new();
    let receiver = MemDisk::new();
    sample.write(&writer).unwrap();
    let bytes = writer.content(&sample.file()).unwrap();
    let mut part =
        SnapshotDownload::begin(&receiver, sample.last_included, length(&bytes), LIMIT).unwrap();
    send(&mut part, &bytes, 100_000, u64::MAX).unwrap();
    part.finish(IDENTITY).unwrap();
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
    let sample = Sample::new(7, 2 * PAYLOAD);
    let bytes = sample.bytes();
    let begin =
        || SnapshotDownload::begin(&disk, sample.last_included, length(&bytes), LIMIT).unwrap();
    let mut part = begin();
    part.write_at(0, &bytes[..PAYLOAD + 500]).unwrap();
    drop(part);
    let mut part = begin();
    let received = usize::try_from(part.received()).unwrap();
    assert_eq!(received, HEADER + sample.meta.len() + CHUNK_HEADER + PAYLOAD);
    part.write_at(part.received(), &bytes[received..]).unwrap();
    let file = part.finish(IDENTITY).unwrap();
    assert_eq!(file.body_bytes(), length(&sample.body));
    assert_eq!(disk.list().unwrap(), [sample.file()]);
    #[expect(clippy::disallowed_methods, reason = "the test reads the file directly")]
    let content = fs::read(path.join(sample.file())).unwrap();
    assert_eq!(content, bytes);
}
