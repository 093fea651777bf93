//! Tests of restores onto a disk in memory, which has no space for a second copy of the values.

use std::io::Cursor;

use quorate_log::{Choices, Identity, Log, MemDisk, Options};
use quorate_node::internal::testing::{MemoryHost, Network};
use quorate_proto::etcdserverpb::{CompactionRequest, PutRequest};
use quorate_queue::Topics;
use quorate_replica::{RawStateMachine, StoredCheckpoint};
use quorate_state::ServerState;
use quorate_state::salvage::Loss;
use quorate_store::{ReplyMode, ValueLimits};

use super::*;
use crate::data_dir::files;
use crate::etcd::Export;
use crate::initial_cluster::Cluster;
use crate::tests::{content, info};
use crate::{Backup, Consent, HashCheck, Restore, RestoreError, RestoreOptions, hash_kv, write};

const DATA_DIR: &str = "data-in-memory";

const KEYS: u64 = 64;
const VALUE_BYTES: u64 = 4096;
const DATA_BYTES: u64 = KEYS * VALUE_BYTES;

const LIMITS: ValueLimits = ValueLimits {
    file_bytes: DATA_BYTES / 16,
    unflushed_bytes_max: DATA_BYTES / 16,
    ..ValueLimits::STANDARD
};

/// A volume, and a restore onto it.
struct Volume(MemoryHost);

impl Volume {
    fn of(root: MemDisk) -> Self {
        Self(MemoryHost { network: Network::new(1), root })
    }

    fn begin(&self, consent: Consent) -> Result<Restore, RestoreError> {
        Restore::begin(&RestoreOptions {
            name: "n1".into(),
            cluster: Cluster::parse("n1=http://a:1", "new").unwrap(),
            data_dir: DATA_DIR.into(),
            revision_bump: Some(0),
            platform: Platform::Memory(self.0.clone()),
            consent,
        })
    }

    fn restore(&self, file: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
        let restore = self.begin(Consent::CompleteOnly)?;
        let backup = load(file, &restore)?;
        Ok(restore.finish(backup).map(drop)?)
    }

    fn directory(&self) -> MemDisk {
        self.0.create_dir(&files(DATA_DIR.as_ref())).unwrap()
    }

    fn create_blank_log(&self) {
        let identity = Identity { cluster: 1, member: 1, directory: 1 };
        let options = Options { ahead_bytes: 1024, reserve_bytes: 0, ..Options::default() };
        Log::open(self.directory(), identity, options).unwrap();
    }

    /// Returns whether a start would find an unfinished restore.
    fn is_marked(&self) -> bool {
        let platform = Platform::Memory(self.0.clone());
        let data_dir = DataDir { platform: &platform, path: DATA_DIR.as_ref() };

        let remains = data_dir.remains("no-wal".as_ref()).unwrap();
        remains.is_some() || start::is_restoring(&self.directory()).unwrap()
    }

    /// Returns the bytes that were written to value files, whatever their names were.
    fn value_bytes_written(&self) -> u64 {
        let mut operations = self.0.root.operations();
        operations.retain(|done| ["staged", "values"].iter().any(|kind| done.name.contains(kind)));
        operations.iter().map(|operation| operation.length).sum()
    }

    /// Checks that the checkpoint has exactly the versions of `expected`, even after a crash.
    fn check(&self, expected: &Store) {
        let disk = self.directory().crash(&mut Choices::first());
        assert!(!start::is_empty(&disk));
        let identity = quorate_log::identity(&disk).unwrap().unwrap();
        let file = quorate_log::snapshots(&disk, identity).unwrap().remove(0).file.unwrap();

        let mut state = ServerState::default();
        StoredCheckpoint::open(&disk, identity, file).unwrap().restore(&mut state).unwrap();
        while state.maintain() {}
        let hash = |store: &Store| hash_kv(&store.reader().view(), 0).unwrap();
        assert_eq!(hash(state.store()), hash(expected));

        let mut names = disk.list().unwrap();
        names.retain(|name| name.starts_with("values") || name.starts_with("staged"));
        assert_eq!(names.len(), state.store().value_files().len(), "{names:?}");
    }
}

/// Returns a volume with space for the log, and for a share of [`DATA_BYTES`].
fn volume_for(percent: u64) -> Volume {
    let root = MemDisk::new();
    root.limit_space(Some(Options::default().ahead_bytes + DATA_BYTES * percent / 100));
    Volume::of(root)
}

fn load(file: &[u8], restore: &Restore) -> Result<Backup, crate::BackupError> {
    Backup::read("backup".as_ref(), Cursor::new(file), HashCheck::Verify, &restore.scratch())
}

/// Writes a value that cannot be compressed.
fn put(store: &mut Store, key: u64) {
    let mut random = fastrand::Rng::with_seed(store.status().revision.cast_unsigned());
    let value = (0..VALUE_BYTES).map(|_| random.u8(..)).collect();

    let request = PutRequest { key: key.to_string().into(), value, ..PutRequest::default() };
    store.put(&request, ReplyMode::NoReply).unwrap();
}

fn filled(keys: u64) -> Store {
    let mut store = Store::with_value_limits(LIMITS);
    for key in 0..keys {
        put(&mut store, key);
    }
    store
}

fn native(store: &Store) -> Vec<u8> {
    write(&content(store, &Topics::new()), info(), Vec::new()).unwrap()
}

fn exported(store: &Store) -> Vec<u8> {
    let content = content(store, &Topics::new());
    let mut file = Vec::new();
    Export::new(&content, info(), "3.6.0").unwrap().write_to(&mut file).unwrap();
    file
}

#[test]
fn a_restore_without_space_says_so_and_keeps_the_member_from_starting_empty() {
    let store = filled(KEYS);

    // The space ends among the values, or later at the log.
    for bytes in [0, DATA_BYTES / 2, DATA_BYTES * 2] {
        for file in [native(&store), exported(&store)] {
            for has_blank_log in [false, true] {
                let volume = Volume::of(MemDisk::new());
                if has_blank_log {
                    volume.create_blank_log();
                }

                volume.0.root.limit_space(Some(bytes));
                let error = volume.restore(&file).unwrap_err().to_string();
                assert!(error.contains("has no space") && !error.contains("another"), "{error}");
                assert!(Volume::of(volume.0.root.fork()).is_marked(), "{bytes}: {error}");

                volume.0.root.limit_space(None);
                volume.restore(&file).unwrap();
                volume.check(&store);
                assert!(!volume.is_marked());
            }
        }
    }
}

#[test]
fn a_file_of_either_format_needs_the_space_for_its_values_once() {
    // With one more file, the restore would join them, because they are tiny.
    let store = filled(KEYS * 15 / 16);

    for file in [native(&store), exported(&store)] {
        let volume = volume_for(110);
        let restore = volume.begin(Consent::CompleteOnly).unwrap();
        let backup = load(&file, &restore).unwrap();
        let written = volume.value_bytes_written();
        assert!(DATA_BYTES * 15 / 16 < written, "the values wait elsewhere");

        restore.finish(backup).unwrap();
        assert_eq!(volume.value_bytes_written(), written);
        volume.check(&store);
    }
}

#[test]
fn a_replay_frees_the_values_that_it_overwrites() {
    // A member also keeps up to a third of garbage. The log needs its space only at the end.
    let volume = Volume::of(MemDisk::new());
    volume.0.root.limit_space(Some(DATA_BYTES * 180 / 100));

    let restore = volume.begin(Consent::CompleteOnly).unwrap();
    let mut stores = [filled(KEYS).with_spool(restore.scratch().spool()), filled(KEYS)];
    let mut random = Choices::seeded(1);
    for _ in 0..5 * KEYS {
        let key = random.pick(KEYS.try_into().unwrap()) as u64;
        for store in &mut stores {
            put(store, key);
            let revision = store.status().revision;
            store.compact(CompactionRequest { revision, ..Default::default() }).unwrap();
            store.spill().unwrap();
        }
    }

    let [store, expected] = stores;
    volume.0.root.limit_space(Some(Options::default().ahead_bytes + DATA_BYTES / 8));
    restore.finish(Backup { store, version: crate::SUPPORTED, ..Backup::default() }).unwrap();
    volume.check(&expected);
}

#[test]
fn files_with_damage_or_another_range_are_replaced_one_by_one() {
    let store = filled(KEYS);
    let volume = volume_for(110);
    let restore = volume.begin(Consent::CompleteOnly).unwrap();
    let mut backup = load(&native(&store), &restore).unwrap();
    let written = volume.value_bytes_written();

    let mut files = backup.store.value_files();
    files.last_mut().unwrap().through += 100;
    files[3].body.mark_damaged("it has a hole");
    backup.store.adopt(files, Vec::new()).unwrap();

    restore.finish(backup).unwrap();
    assert_eq!((volume.value_bytes_written() - written) / LIMITS.file_bytes, 2);
    volume.check(&store);
}

#[test]
fn a_restore_fails_if_a_value_has_become_unreadable() {
    let volume = volume_for(110);
    let directory = volume.directory();
    let restore = volume.begin(Consent::AllowPartial).unwrap();
    let backup = load(&native(&filled(8)), &restore).unwrap();

    assert!(directory.rot(&directory.list().unwrap()[0], 1000, 1));
    restore.finish(backup).unwrap_err();
    assert_eq!(directory.files(), []);
}

#[test]
fn an_incomplete_backup_needs_consent_and_otherwise_leaves_only_a_marker() {
    let store = filled(8);
    let volume = volume_for(110);
    volume.create_blank_log();
    let before = volume.directory().files();

    let restore = |consent| {
        let restore = volume.begin(consent).unwrap();
        let missing = (1..=25).map(|number| Loss::Recorded(format!("loss {number}"))).collect();
        let backup = Backup { missing, ..load(&native(&store), &restore).unwrap() };
        restore.finish(backup)
    };

    let text = restore(Consent::CompleteOnly).unwrap_err().to_string();
    assert!(text.contains("loss 20. It has 5 more") && text.contains("--allow-partial"), "{text}");
    assert_eq!(volume.directory().files(), before);
    assert!(volume.is_marked());

    restore(Consent::AllowPartial).unwrap();
    volume.check(&store);
}

#[test]
fn a_second_restore_does_not_disturb_a_running_one() {
    let store = filled(8);
    let volume = volume_for(110);
    let restore = volume.begin(Consent::CompleteOnly).unwrap();
    let backup = load(&native(&store), &restore).unwrap();

    volume.begin(Consent::CompleteOnly).unwrap_err();
    restore.finish(backup).unwrap();
    volume.check(&store);
}

#[test]
fn an_interrupted_restore_over_a_blank_log_leaves_either_data_or_a_marker() {
    let file = native(&filled(8));

    for operations in 0.. {
        let volume = Volume::of(MemDisk::new());
        volume.create_blank_log();
        let restore = volume.begin(Consent::CompleteOnly).unwrap();

        let disk = &volume.0.root;
        disk.cut_power_after(operations);
        let finished = load(&file, &restore).map(|backup| restore.finish(backup));

        for survivor in [disk.fork(), disk.crash(&mut Choices::first())].map(Volume::of) {
            assert_eq!(
                survivor.is_marked(),
                start::is_empty(&survivor.directory()),
                "{operations}"
            );
        }
        if matches!(finished, Ok(Ok(_))) {
            break;
        }
    }
}

#[test]
fn an_interrupted_restore_frees_its_space_for_the_next_one() {
    let store = filled(8);
    let file = native(&store);

    for has_blank_log in [false, true] {
        for operations in 0.. {
            let first = Volume::of(MemDisk::new());
            if has_blank_log {
                first.create_blank_log();
            }
            first.0.root.cut_power_after(operations);
            if first.restore(&file).is_ok() {
                break;
            }

            let second = Volume::of(first.0.root.crash(&mut Choices::seeded(operations)));
            let restore = second.begin(Consent::CompleteOnly).unwrap();
            for name in ["db", "db.part"] {
                let path = files(DATA_DIR.as_ref()).with_file_name(name);
                let Some(disk) = second.0.open_dir(&path).ok().filter(start::is_empty) else {
                    continue;
                };
                assert!(disk.files().iter().all(|(_, bytes)| *bytes < VALUE_BYTES), "{operations}");
            }

            let backup = load(&file, &restore).unwrap();
            restore.finish(backup).unwrap();
            second.check(&store);
        }
    }
}
