//! Backups with forged numbers and correct checksums (`testing/fuzz/README.md`).

use std::io::Cursor;
use std::path::Path;

use quorate_backup::{Backup, BackupError, BackupInfo, Content, HashCheck, Scratch};
use quorate_codec::{FrameWriter, Page};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_raft::EntryId;
use quorate_state::ServerState;
use quorate_store::{ReplyMode, Store};

use crate::repair;

/// The length of the only value, and that number as a varint.
const VALUE_BYTES: usize = 600;
const VALUE_BYTES_VARINT: [u8; 2] = [0xd8, 0x04];

/// The size of a snapshot file's footer.
const FOOTER_BYTES: usize = 64;

/// The offset of the field `start` in the header of a frame.
const FRAME_START: usize = 12;

/// Returns a backup without its trailer, whose value file has the key `secret`.
fn snapshot() -> Vec<u8> {
    let mut store = Store::new();
    let value = vec![b'v'; VALUE_BYTES].into();
    let put = PutRequest { key: "secret".into(), value, ..PutRequest::default() };
    store.put(&put, ReplyMode::NoReply).unwrap();

    let content = Content { store: store.snapshot(), ..Content::of(&ServerState::default()) };
    let info =
        BackupInfo { cluster: 1, member: 1, members: Vec::new(), last_included: EntryId::ZERO };
    let mut file = quorate_backup::write(&content, info, Vec::new()).unwrap();
    repair::remove_trailer(&mut file).unwrap();
    file
}

fn find(file: &[u8], part: &[u8]) -> usize {
    file.windows(part.len()).position(|bytes| bytes == part).unwrap()
}

/// Repairs and loads a file, as the fuzz target does.
fn load(mut file: Vec<u8>) -> Result<Backup, BackupError> {
    repair::file(&mut file);
    repair::add_trailer(&mut file);
    Backup::read(Path::new("backup"), Cursor::new(file), HashCheck::Verify, &Scratch::default())
}

/// Returns a file whose table states this length of all values, as a varint of two bytes.
fn with_value_bytes(varint: [u8; 2]) -> Vec<u8> {
    let mut file = snapshot();
    let table_end = find(&file, b"qvf1") - 12;
    let table = file[..table_end].windows(2).rposition(|bytes| bytes == VALUE_BYTES_VARINT);
    file[table.unwrap()..][..2].copy_from_slice(&varint);
    file
}

#[test]
fn a_change_reaches_the_inside_of_a_block() {
    // With the frame of the keys damaged, the load takes the key from the block.
    let mut file = snapshot();
    let key = find(&file, b"secret");
    file[key..][..6].copy_from_slice(b"forged");
    let keys = find(&file, b"keys");
    file[keys - 4..keys].fill(0);

    let backup = load(file).unwrap();

    let request = RangeRequest { key: "forged".into(), ..Default::default() };
    assert_eq!(backup.store.reader().range(&request).unwrap().kvs[0].value.len(), VALUE_BYTES);
}

#[test]
fn a_change_reaches_the_table_of_a_value_file() {
    let backup = load(with_value_bytes([0x80, 0x01])).unwrap();
    assert_eq!(backup.store.reader().files_status().value_bytes, 128);

    let error = load(with_value_bytes([0xff, 0x7f])).unwrap_err();
    assert!(error.to_string().contains("a section with values is invalid"), "{error}");
}

#[test]
fn frames_cannot_claim_more_lost_data_than_the_file_has() {
    // Each frame begins another value file, and claims that all earlier bytes were a part of it.
    let mut frames = FrameWriter::new(Vec::new());
    for after in 0..20_u64 {
        let offset = frames.get_mut().len();
        let context = [after.to_le_bytes(), (after + 1).to_le_bytes()].concat();
        frames.write(b"values\x01\0\0\0", &Page { context, data: Vec::new() }, true).unwrap();
        frames.get_mut()[offset + FRAME_START..][..8]
            .copy_from_slice(&(offset as u64).to_le_bytes());
    }

    // The last frame is damaged, so the tolerant reader gets the file.
    let valid = snapshot();
    let head = &valid[..find(&valid, b"qFr\xc1")];
    let file =
        [head, &frames.into_inner(), b"damage", &valid[valid.len() - FOOTER_BYTES..]].concat();

    let error = load(file).unwrap_err();

    assert!(error.to_string().contains("the frames claim more lost data"), "{error}");
}
