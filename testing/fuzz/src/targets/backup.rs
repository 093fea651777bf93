//! Backups in quorate's own format. An input is a backup without its trailer.

use std::io::Cursor;
use std::path::Path;

use quorate_backup::{Backup, BackupError, BackupInfo, Content, HashCheck, Scratch};
use quorate_raft::EntryId;
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::ServerState;

use crate::{allocator, repair, state};

/// The memory that a load may use: a fixed part, and a part for each byte of the file.
const LOAD_BYTES_FIXED: usize = 4 << 20;
const LOAD_BYTES_PER_BYTE: usize = 1000;

/// The share of that memory which a load receives as its limit. The limit covers one copy of each
/// version, and a single long key also passes through several buffers.
const LIMIT_DIVISOR: usize = 16;

/// The revision above which a store may have no revisions left, with which to remove lost values.
const REVISION_MAX: i64 = 1 << 59;

pub(super) fn run(input: &[u8]) -> bool {
    let mut file = input.to_vec();
    repair::file(&mut file);
    // An input with the length of a complete backup supplies its own trailer.
    if file.len() % 512 == 32 {
        drop(read(&file, HashCheck::Verify));
    }
    repair::add_trailer(&mut file);
    read(&file, HashCheck::Verify).map(check).is_ok()
}

/// Loads a file, and checks the memory of the load. That includes the copies of the value files,
/// because a load creates a temporary file only after 16 MiB of them.
pub(super) fn read(file: &[u8], check: HashCheck) -> Result<Backup, BackupError> {
    let bytes_max = LOAD_BYTES_FIXED + LOAD_BYTES_PER_BYTE * file.len();
    let memory_limit = (bytes_max / LIMIT_DIVISOR) as u64;

    let (result, peak_bytes) = allocator::measure(|| read_within(file, check, memory_limit));
    assert!(peak_bytes <= bytes_max, "a file of {} bytes needs {peak_bytes} bytes", file.len());
    result
}

fn read_within(file: &[u8], check: HashCheck, memory_limit: u64) -> Result<Backup, BackupError> {
    let scratch = Scratch::default().with_memory_limit(memory_limit);
    Backup::read(Path::new("backup"), Cursor::new(file), check, &scratch)
}

/// Checks that an accepted backup can be saved and read again, and that its store accepts commands.
pub(super) fn check(mut backup: Backup) {
    // A restore refuses such a backup, because it cannot advance the revision.
    if !backup.missing.is_empty() && REVISION_MAX < backup.store.status().revision {
        return;
    }

    let file = write(&content(&backup));
    let copy = read_within(&file, HashCheck::Verify, u64::MAX)
        .expect("a backup of restored data is valid");
    assert_eq!(write(&content(&copy)), file, "a backup preserves the data");
    state::check_keys(&backup.store.reader());
    // A restore advances the revision, which fails if it is too high.
    backup.store.advance(1000).ok();
    for Backup { store, topics, .. } in [copy, backup] {
        let mut machine = ServerState::new(store, topics, Default::default(), Default::default());
        machine.apply(&state::entries(&state::commands(), ReplyMode::Reply), &mut Vec::new());
        while machine.maintain() {}
        state::check_keys(&machine.store().reader());
    }
}

fn content(backup: &Backup) -> Content {
    Content {
        version: backup.version,
        store: backup.store.snapshot(),
        topics: backup.topics.snapshot(),
        auth: backup.auth.clone().into(),
        deltas: None,
        missing: Vec::new(),
    }
}

fn write(content: &Content) -> Vec<u8> {
    quorate_backup::write(content, info(), Vec::new()).expect("a backup can be written")
}

pub(super) fn info() -> BackupInfo {
    BackupInfo {
        cluster: 1,
        member: 1,
        members: vec![Default::default()],
        last_included: EntryId::ZERO,
    }
}

/// Returns the contents of an empty cluster, of one with keys, and of one with all kinds of data.
pub(super) fn contents() -> [Content; 3] {
    [Vec::new(), state::key_commands(), state::commands()]
        .map(|commands| Content::of(&state::after(&commands)))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let seed = |content| {
        let mut file = write(&content);
        repair::remove_trailer(&mut file).expect("a backup has a trailer");
        file
    };

    // Without the frame of the keys, a load rebuilds them from the value file. Without the file's
    // table too, it searches for the blocks.
    let with_values = seed(Content::of(&state::after(&state::value_commands())));
    let without_keys = clear_checksum_before(with_values.clone(), b"keys");
    let without_table = clear_checksum_before(without_keys.clone(), b"qvf1");

    let mut seeds = Vec::from(contents().map(seed));
    seeds.extend([with_values, without_keys, without_table]);
    seeds
}

/// Sets the checksum that precedes the last `marker` to zero, which the repair leaves unchanged.
fn clear_checksum_before(mut file: Vec<u8>, marker: &[u8; 4]) -> Vec<u8> {
    let end = file.windows(4).rposition(|bytes| bytes == marker).expect("the file has the marker");
    file[end - 4..end].fill(0);
    file
}
