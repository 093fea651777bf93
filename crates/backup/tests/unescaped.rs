//! The files of commit 63f0e3ba, whose frames and blocks of values are not escaped.
//!
//! A single member of that commit has written each folder in `63f0e3ba`. Never change them.
//!
//! | name | content |
//! |---|---|
//! | `written` | its writes: `put REVISION KEY HEX`, `send HEX` to `jobs`, and `lease ID` |
//! | `backup.snap`, `archive` | its snapshot file and its continuous backup |
//! | `data` | its data directory, without the zeros at the end of the log's segment |

use std::fs::{self, File};
use std::io::Cursor;
use std::path::{Path, PathBuf};

use quorate_backup::continuous::{self, Key, Request};
use quorate_backup::{Backup, BackupError, Consent, HashCheck, Salvage, Scratch};
use quorate_proto::etcdserverpb::RangeRequest;
use tempfile::TempDir;

/// The folders with a data directory. They have each magic prefix in small and large values, in
/// their history and in messages. In `zeros`, a zero follows each one, as it does in escaped data.
/// The id of their lease puts such bytes into the head of each checkpoint.
const DIRECTORIES: [&str; 2] = ["mixed", "zeros"];

/// All folders. The last three have `qFr` and a zero in only one kind of section, so that no other
/// section can reveal the form.
const FOLDERS: [&str; 5] =
    ["mixed", "zeros", "zero-in-value", "zero-in-large-value", "zero-in-message"];

/// The length that the log's segment had.
const SEGMENT_BYTES: u64 = 20_971_712;

/// The writes of the member.
#[derive(Default)]
struct Written {
    puts: Vec<Put>,
    messages: Vec<Vec<u8>>,
    leases: Vec<i64>,
}

struct Put {
    revision: i64,
    key: String,
    value: Vec<u8>,
}

impl Written {
    fn of(folder: &str) -> Self {
        let text = fs::read_to_string(path_of(folder, "written")).expect("it is saved");
        let number = |word: &str| word.parse().expect("it is a number");

        let mut written = Self::default();
        for line in text.lines() {
            match Vec::from_iter(line.split(' '))[..] {
                ["put", revision, key, value] => {
                    let revision = number(revision);
                    written.puts.push(Put {
                        revision,
                        key: key.to_owned(),
                        value: from_hex(value),
                    });
                }
                ["send", body] => written.messages.push(from_hex(body)),
                ["lease", id] => written.leases.push(number(id)),
                _ => panic!("{line} is unknown"),
            }
        }
        written
    }

    /// Checks that a backup has exactly these writes.
    fn assert_equals(&self, backup: &Backup) {
        assert!(backup.missing.is_empty(), "{:?}", backup.missing);
        assert_eq!(messages(backup), self.messages);
        assert_eq!(backup.store.reader().leases(), self.leases);
        self.assert_history_equals(backup);
    }

    fn assert_history_equals(&self, backup: &Backup) {
        for Put { revision, key, value } in &self.puts {
            let range =
                RangeRequest { key: key.clone().into(), revision: *revision, ..Default::default() };
            let pairs = backup.store.reader().range(&range).expect("it is readable").kvs;
            assert_eq!(pairs[0].value, value, "{key} at {revision}");
        }
        assert_eq!(Some(backup.store.status().revision), self.puts.last().map(|put| put.revision));
    }

    /// Checks that a partial backup has no value and no message that was not written.
    fn assert_contains(&self, backup: &Backup) {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        for pair in backup.store.reader().range(&all).expect("it is readable").kvs {
            let is_equal = |put: &Put| pair.key == put.key && pair.value == put.value;
            assert!(self.puts.iter().any(is_equal), "{pair:?}");
        }

        for message in messages(backup) {
            assert!(self.messages.contains(&message), "{message:?}");
        }
    }
}

fn from_hex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("it is hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

fn messages(backup: &Backup) -> Vec<Vec<u8>> {
    let messages = backup.topics.reader().list("jobs", None, 0, 1000).unwrap_or_default();
    messages.messages.into_iter().map(|message| message.body.to_vec()).collect()
}

fn path_of(folder: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/63f0e3ba").join(folder).join(name)
}

fn read_backup(bytes: Vec<u8>) -> Result<Backup, BackupError> {
    Backup::read(Path::new("backup"), Cursor::new(bytes), HashCheck::Verify, &Scratch::default())
}

/// Returns a copy of a saved data directory, as its member has left it.
fn copy_directory(folder: &str) -> TempDir {
    let copy = tempfile::tempdir().expect("there is space");
    for entry in fs::read_dir(path_of(folder, "data")).expect("it is saved") {
        let entry = entry.expect("it is readable");
        fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("there is space");
    }

    let segment = File::options().write(true).open(copy.path().join("log-0000000000000001.seg"));
    segment.and_then(|file| file.set_len(SEGMENT_BYTES)).expect("it is writable");
    copy
}

fn backup_of(salvage: &Salvage) -> Backup {
    read_backup(salvage.write(Vec::new()).expect("it is readable")).expect("it is valid")
}

#[test]
fn a_snapshot_file_opens_exactly() {
    for folder in FOLDERS {
        let bytes = fs::read(path_of(folder, "backup.snap")).unwrap();

        Written::of(folder).assert_equals(&read_backup(bytes).unwrap());
    }
}

#[test]
fn an_archive_opens_exactly() {
    let key = Key::load(None).unwrap();

    for folder in FOLDERS {
        for consent in [Consent::CompleteOnly, Consent::AllowPartial] {
            let url = path_of(folder, "archive").display().to_string();
            let request = Request { at: None, consent };

            let restored = continuous::restore(&url, &key, request, &Scratch::default(), &|_| {});

            Written::of(folder).assert_equals(&restored.unwrap().backup);
        }
    }
}

#[test]
fn a_data_directory_opens_exactly() {
    for folder in DIRECTORIES {
        let directory = copy_directory(folder);

        let salvage = Salvage::load(directory.path()).unwrap();

        // The log has all entries too, so only this shows that the newest checkpoint was loaded.
        assert_eq!(salvage.warnings(), [""; 0]);
        Written::of(folder).assert_equals(&backup_of(&salvage));
    }
}

#[test]
fn a_salvage_reads_the_intact_files_of_a_damaged_directory() {
    let directory = copy_directory("mixed");
    let remove = |name: &str| fs::remove_file(directory.path().join(name)).unwrap();

    // Without the log and the first messages, no checkpoint can be loaded.
    remove("log-0000000000000001.seg");
    remove("delta-000000000000003f-0000000000000002-0000000000000000-0000000000000001.snap");
    let backup = backup_of(&Salvage::load(directory.path()).unwrap());

    // The newest checkpoint precedes the last put.
    let mut written = Written::of("mixed");
    written.puts.pop();
    written.assert_history_equals(&backup);
    assert_eq!(backup.store.reader().leases(), written.leases);
    assert_eq!(messages(&backup), [written.messages.pop().unwrap()]);
}

#[test]
fn a_damaged_snapshot_file_never_yields_other_data() {
    for folder in FOLDERS {
        let written = Written::of(folder);
        let intact = fs::read(path_of(folder, "backup.snap")).unwrap();

        for position in (0..intact.len()).step_by(intact.len() / 97) {
            let mut bytes = intact.clone();
            bytes[position] ^= 1;

            if let Ok(backup) = read_backup(bytes) {
                assert!(!backup.missing.is_empty(), "{folder} at {position}");
                written.assert_contains(&backup);
            }
        }
    }
}
