//! Backups in quorate's own format. An input is a backup without its trailer.

use std::io::Cursor;
use std::path::Path;

use quorate_backup::{Backup, BackupError, BackupInfo, Content, HashCheck, Scratch};
use quorate_raft::EntryId;
use quorate_replica::{RawStateMachine, ReplyMode};
use quorate_state::ServerState;
use sha2::{Digest, Sha256};

use crate::{repair, state};

pub(super) fn run(input: &[u8]) -> bool {
    let mut file = input.to_vec();
    repair::file(&mut file);
    // An input with the length of a complete backup supplies its own trailer.
    if file.len() % 512 == 32 {
        drop(read(&file, HashCheck::Verify));
    }
    file.resize((file.len() + 8).next_multiple_of(512) - 8, 0);
    file.extend((input.len() as u64).to_le_bytes());
    file.extend(Sha256::digest(&file));
    read(&file, HashCheck::Verify).map(check).is_ok()
}

pub(super) fn read(file: &[u8], check: HashCheck) -> Result<Backup, BackupError> {
    Backup::read(Path::new("backup"), Cursor::new(file), check, &Scratch::default())
}

/// Checks that an accepted backup can be saved and read again, and that its store accepts commands.
pub(super) fn check(mut backup: Backup) {
    let file = write(&content(&backup));
    let copy = read(&file, HashCheck::Verify).expect("a backup of restored data is valid");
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
    let seeds = contents().map(|content| {
        let mut file = write(&content);
        let length = u64::from_le_bytes(*file[file.len() - 40..].first_chunk().expect("it fits"));
        file.truncate(length.try_into().expect("the file is in memory"));
        file
    });
    seeds.into()
}
