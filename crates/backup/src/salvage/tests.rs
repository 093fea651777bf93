//! The rule that damage costs the damaged block, and no more.
//!
//! Each block of a stopped member, a backup and an archive gets each kind of damage.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use quorate_archive::{Bypass, Moment, Reader, Source};
use quorate_log::{Disk, DiskFile, MemDisk, MemFile};
use quorate_raft::Index;
use quorate_state::ServerState;
use quorate_state::salvage::Loss;

use super::Salvage;
use super::fixture::{
    Bucket, Data, Fixture, UNLISTABLE, add_checkpoint, upload, write_to_unwritable_segment,
};
use crate::continuous::Key;
use crate::{Backup, BackupError, HashCheck, Scratch};

const BLOCK_BYTES: u64 = 4096;

/// The data in two pages, and in the two blocks of a value file that reach into them.
const PAGES_BYTES: u64 = 46_000;

/// The data in one compressed block of a delta.
const COMPRESSED_BYTES: u64 = 64 << 10;

const BACKUP: &str = "backup";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    Bit { offset: u64 },
    UnreadableBlock { offset: u64 },
    Cut { offset: u64 },
    Deletion,
}

/// One damage of one file.
#[derive(Debug)]
struct Case {
    file: String,
    file_bytes: u64,
    damage: Damage,
}

impl Case {
    fn all(disk: &MemDisk) -> Vec<Self> {
        let mut cases = Vec::new();
        for (file, file_bytes) in disk.files().into_iter().filter(|(_, bytes)| 0 < *bytes) {
            // The headers, the tables and the footers are small, so they have their own offsets.
            let ends = [0, 130, file_bytes.saturating_sub(70), file_bytes - 1];
            let blocks = 0..file_bytes.div_ceil(BLOCK_BYTES);
            let inner = blocks.map(|block| block * BLOCK_BYTES + (block + 1) * 1237 % BLOCK_BYTES);

            let mut damages = vec![Damage::Deletion];
            for offset in ends.into_iter().chain(inner).filter(|offset| *offset < file_bytes) {
                damages.push(Damage::Bit { offset });
                damages.push(Damage::UnreadableBlock { offset });
                damages.push(Damage::Cut { offset });
            }
            let case = |damage| Self { file: file.clone(), file_bytes, damage };
            cases.extend(damages.into_iter().map(case));
        }
        cases
    }

    /// Returns a damaged copy of a disk.
    fn apply(&self, disk: &MemDisk) -> MemDisk {
        let disk = disk.fork();
        let file = &self.file;

        match self.damage {
            Damage::Bit { offset } => assert!(disk.rot(file, offset, 1 << (offset % 8))),
            Damage::UnreadableBlock { offset } => {
                let first_sector = offset / BLOCK_BYTES * 8;
                (first_sector..first_sector + 8).for_each(|sector| disk.break_sector(file, sector));
            }
            Damage::Cut { offset } => {
                let mut content = disk.content(file).unwrap();
                content.truncate(offset.try_into().unwrap());
                disk.set_content(file, content);
            }
            Damage::Deletion => disk.remove(file).unwrap(),
        }
        disk
    }

    /// Returns the most data that the damage may cost.
    fn cost_max(&self) -> u64 {
        let damaged = match self.damage {
            Damage::Bit { .. } | Damage::UnreadableBlock { .. } => BLOCK_BYTES,
            Damage::Cut { offset } => self.file_bytes - offset,
            Damage::Deletion => self.file_bytes,
        };

        match self.file.split('-').next() {
            // An unreadable block can reach into two compressed ones.
            Some("delta") if matches!(self.damage, Damage::UnreadableBlock { .. }) => {
                2 * COMPRESSED_BYTES + PAGES_BYTES
            }
            Some("delta") => damaged + COMPRESSED_BYTES + PAGES_BYTES,
            Some("log" | "values") => damaged + 3 * BLOCK_BYTES,
            Some(BACKUP) => damaged + PAGES_BYTES,
            // An object of an archive is authenticated as a whole.
            Some(_) | None => self.file_bytes + PAGES_BYTES,
        }
    }

    /// Checks that a result names all of its differences, and lacks no more than it must.
    fn check(&self, fixture: &Fixture, found: &Data, missing: &[Loss]) {
        let expected = &fixture.data;
        assert!(!missing.is_empty() || found == expected, "{self:?} is silent");

        let mut cost = 0;
        for key in BTreeSet::from_iter(expected.keys.keys().chain(found.keys.keys())) {
            if found.keys.get(key) != expected.keys.get(key) {
                let is_named = missing.iter().any(|loss| names_key(fixture, loss, key));
                assert!(is_named, "{self:?}: {key:?} is wrong, but not in {missing:#?}");
                cost += expected.keys.get(key).map_or(0, Bytes::len);
            }
        }

        for body in expected.messages.keys().filter(|body| !found.messages.contains_key(*body)) {
            let is_named = missing.iter().any(|loss| names_message(fixture, loss, body));
            assert!(is_named, "{self:?}: a message is lost, but not in {missing:#?}");
            cost += body.len();
        }
        assert!(cost as u64 <= self.cost_max(), "{self:?} costs {cost} bytes: {missing:#?}");

        let may_repeat =
            |loss: &Loss| matches!(loss, Loss::Deliveries | Loss::Topics | Loss::Entries { .. });
        let repeats = found.messages.keys().any(|body| !expected.messages.contains_key(body));
        assert!(!repeats || missing.iter().any(may_repeat), "{self:?} repeats a job");

        let has_users = found.users == expected.users;
        assert_eq!(has_users, !missing.contains(&Loss::Users), "{self:?}");
    }
}

fn names_key(fixture: &Fixture, loss: &Loss, key: &Bytes) -> bool {
    let change = fixture.changes[key];
    matches!(loss, Loss::Changes(gap) if gap.contains(key, change.revision))
        || matches!(loss, Loss::Value(named) | Loss::Outcome { key: named, .. } if named == key)
        || names_entry(loss, change.index)
}

fn names_message(fixture: &Fixture, loss: &Loss, body: &Bytes) -> bool {
    matches!(loss, Loss::Messages(lost) if lost.ids.contains(&fixture.data.messages[body]))
        || *loss == Loss::Topics
        || names_entry(loss, fixture.changes[body].index)
}

fn names_entry(loss: &Loss, index: Index) -> bool {
    let Loss::Entries { first, last, .. } = loss else { return false };
    *first <= index && last.is_none_or(|last| index <= last)
}

fn load(file: impl Read + Seek) -> Result<Backup, BackupError> {
    Backup::read(Path::new(BACKUP), file, HashCheck::Verify, &Scratch::default())
}

/// Salvages a directory, and loads the result as a restore does.
fn salvage(directory: MemDisk, case: &Case) -> (Data, Vec<Loss>) {
    let salvage = Salvage::read(directory, ServerState::default());
    let salvage = salvage.unwrap_or_else(|error| panic!("{case:?}: {error}"));

    let backup = load(io::Cursor::new(salvage.write(Vec::new()).unwrap())).unwrap();
    assert_eq!(backup.missing.len(), salvage.missing.len(), "{case:?}: a restore needs consent");
    (Data::of(&backup.store, &backup.topics, &backup.auth), salvage.missing)
}

#[test]
fn damage_in_a_stopped_member_costs_only_its_block() {
    let fixture = Fixture::new();
    let newest = format!("-{:016x}-", fixture.checkpoint.value());

    for case in Case::all(&fixture.directory) {
        let (found, missing) = salvage(case.apply(&fixture.directory), &case);
        case.check(&fixture, &found, &missing);

        // The older checkpoint and the log have a copy of whatever the newest checkpoint has added.
        let is_shared = ["delta", "values", "log"].iter().any(|kind| case.file.starts_with(kind));
        if !is_shared || case.file.contains(&newest) {
            assert_eq!(missing, [], "{case:?}");
        }
        assert!(!missing.iter().any(|loss| names_entry(loss, fixture.checkpoint)), "{case:?}");
    }
}

/// A restore or a download leaves a member with only one checkpoint.
#[test]
fn damage_in_the_only_head_costs_no_key_and_no_message() {
    let fixture = Fixture::new();
    let names = fixture.directory.files().into_iter().map(|(name, _)| name);
    let [older, file] = &Vec::from_iter(names.filter(|name| name.starts_with("snapshot")))[..]
    else {
        panic!("the member has two checkpoints")
    };
    fixture.directory.remove(older).unwrap();

    let file_bytes = fixture.directory.open(file).unwrap().length().unwrap();
    let bits = (0..file_bytes).step_by(71).map(|offset| Damage::Bit { offset });
    for damage in bits.chain([Damage::Deletion]) {
        let case = Case { file: file.clone(), file_bytes, damage };
        let (found, missing) = salvage(case.apply(&fixture.directory), &case);
        case.check(&fixture, &found, &missing);

        assert!(found.keys == fixture.data.keys, "{case:?}");
        assert!(fixture.data.messages.keys().all(|body| found.messages.contains_key(body)));
    }
}

#[test]
fn damage_in_a_backup_costs_only_its_block() {
    let fixture = Fixture::new();
    let disk = MemDisk::unrecorded();
    disk.set_content(BACKUP, fixture.backup.clone());

    for case in Case::all(&disk) {
        let Ok(file) = case.apply(&disk).open(BACKUP) else { continue };

        match load(FileReader { file, position: 0 }) {
            Ok(Backup { store, topics, auth, missing, .. }) => {
                case.check(&fixture, &Data::of(&store, &topics, &auth), &missing);
            }
            Err(error) => {
                assert!(matches!(case.damage, Damage::Cut { offset: ..256 }), "{case:?}: {error}");
            }
        }
    }
}

fn restore(archive: &MemDisk, case: &Case, at: Option<Moment>) -> quorate_archive::Restored {
    let bucket = Bucket(case.apply(archive));
    let key = Key::load(None).unwrap();

    let target = Bypass::new(&bucket);
    let reader = Reader::new(&target, &bucket, &key, &ServerState::default);
    reader.salvage(&Source::default(), at).unwrap_or_else(|error| panic!("{case:?}: {error}"))
}

/// Returns the deletion of each log object, in the order of their entries.
fn lost_log_objects(archive: &MemDisk) -> Vec<Case> {
    let mut files = archive.files();
    files.retain(|(name, _)| name.contains("-log-") && !name.ends_with(".manifest"));
    files.sort_by_key(|(name, _)| name.rsplit('|').next().map(str::to_owned));

    let damage = Damage::Deletion;
    files.into_iter().map(|(file, file_bytes)| Case { file, file_bytes, damage }).collect()
}

#[test]
fn damage_in_an_archive_costs_only_its_object() {
    let fixture = Fixture::new();
    let lost_end = lost_log_objects(&fixture.archive).pop().unwrap();

    for case in Case::all(&fixture.archive) {
        // Without its last object, an archive looks as if its cluster had stopped earlier.
        if case.file == lost_end.file && case.damage == lost_end.damage {
            continue;
        }

        let restored = restore(&fixture.archive, &case, None);
        case.check(&fixture, &Data::of_state(&restored.state), &restored.missing);
        if case.file.ends_with(".manifest") {
            assert_eq!(restored.missing, [], "{case:?}");
        }
    }
}

/// A user restores a past revision to undo the writes after it.
#[test]
fn a_gap_never_moves_a_point_past_its_revision() {
    let fixture = Fixture::new();
    let last = fixture.changes.values().map(|change| change.revision).max().unwrap();
    let revision = last - 30;

    for case in lost_log_objects(&fixture.archive) {
        let restored = restore(&fixture.archive, &case, Some(Moment::Revision(revision)));
        let found = Data::of_state(&restored.state);

        for (key, value) in &fixture.data.keys {
            let is_later = revision < fixture.changes[key].revision;
            assert!(!is_later || found.keys.get(key) != Some(value), "{case:?}: {key:?}");
        }
    }
}

#[test]
fn a_point_after_an_intact_end_is_refused() {
    let bucket = Bucket(Fixture::new().archive);
    let key = Key::load(None).unwrap();

    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let error = reader.salvage(&Source::default(), Some(Moment::Revision(99_999))).unwrap_err();
    assert!(error.to_string().contains("it ends before"), "{error}");
}

/// Otherwise one lost entry would cost each later update of Kubernetes.
#[test]
fn updates_by_revision_survive_a_gap() {
    let fixture = Fixture::new();
    let case = &lost_log_objects(&fixture.archive)[1];
    let restored = restore(&fixture.archive, case, None);
    let found = Data::of_state(&restored.state);

    assert!(restored.missing.iter().any(|loss| matches!(loss, Loss::Outcome { .. })));

    // A key whose deletion is lost still exists, so its next creation fails.
    for (key, value) in fixture.data.keys.iter().filter(|(key, _)| !fixture.changes[*key].creates) {
        let index = fixture.changes[key].index;
        let is_in_gap = restored.missing.iter().any(|loss| names_entry(loss, index));
        assert!(is_in_gap || found.keys.get(key) == Some(value), "{key:?}");
    }
}

#[test]
fn an_archive_omits_a_lost_value_until_the_member_has_it_again() {
    let Fixture { directory, .. } = Fixture::new();
    let (file, _) =
        directory.files().into_iter().find(|file| file.0.starts_with("values")).unwrap();
    let bucket = Bucket(MemDisk::unrecorded());
    let key = Key::load(None).unwrap();

    // A block has two values. The second flip restores the bit.
    for (run, lost_values) in [(3, 2), (4, 0)] {
        assert!(directory.rot(&file, 1000, 1));
        upload(&directory, &bucket, run);

        let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
        let state = reader.restore(&Source::default(), None).unwrap().state;
        assert_eq!(state.store().reader().view().find_lost_values().len(), lost_values);
    }
}

#[test]
fn the_log_of_an_archive_has_a_value_that_its_newest_checkpoint_omits() {
    let Fixture { directory, archive, data, .. } = Fixture::new();
    let bucket = Bucket(archive);
    let key = Key::load(None).unwrap();

    // The member's own log has the values of the last file, but not those of the one before it.
    let mut files = directory.files();
    files.retain(|(name, _)| name.starts_with("values"));
    assert!(directory.rot(&files[files.len() - 2].0, 1000, 1));
    add_checkpoint(&directory, &bucket);

    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let warnings = reader.verify(&Source::default(), 0).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("the leader had lost")), "{warnings:?}");

    let state = reader.restore(&Source::default(), None).unwrap().state;
    assert_eq!(state.store().reader().view().find_lost_values(), []);
    assert!(Data::of_state(&state).keys == data.keys);
}

#[test]
fn an_older_checkpoint_replaces_a_damaged_one_although_the_later_log_has_a_gap() {
    let Fixture { directory, archive, data, .. } = Fixture::new();
    let bucket = Bucket(archive);
    add_checkpoint(&directory, &bucket);

    bucket.0.remove(&format!("{}|000001", bucket.checkpoints()[1])).unwrap();
    let last_object = lost_log_objects(&bucket.0).pop().unwrap();
    let case = Case { damage: Damage::Bit { offset: 0 }, ..last_object };

    let restored = restore(&bucket.0, &case, None);
    assert!(matches!(restored.missing[..], [Loss::Entries { .. }]), "{:?}", restored.missing);
    assert!(Data::of_state(&restored.state).keys == data.keys);
}

#[test]
fn a_checkpoint_without_its_manifest_bridges_a_gap_unless_it_is_unfinished() {
    let Fixture { directory, archive, data, .. } = Fixture::new();
    let gap = lost_log_objects(&archive).remove(1);
    let bucket = Bucket(archive);
    add_checkpoint(&directory, &bucket);

    let checkpoint = bucket.checkpoints().remove(1);
    bucket.0.remove(&format!("{checkpoint}.manifest")).unwrap();
    let restored = restore(&bucket.0, &gap, None);
    assert_eq!(restored.missing, []);
    assert!(Data::of_state(&restored.state).keys == data.keys);

    let mut parts = bucket.0.files();
    parts.retain(|(name, _)| name.starts_with(&checkpoint));
    for (name, _) in &parts[parts.len() / 2..] {
        bucket.0.remove(name).unwrap();
    }
    let missing = restore(&bucket.0, &gap, None).missing;
    assert!(matches!(missing[0], Loss::Entries { .. }), "{missing:?}");
}

/// Otherwise the user would select the branch before that log, and lose its writes.
#[test]
fn a_restore_that_lacks_any_one_manifest_is_complete_or_names_the_salvage() {
    let fixture = Fixture::new();
    let key = Key::load(None).unwrap();

    for (name, _) in fixture.archive.files().iter().filter(|file| file.0.ends_with(".manifest")) {
        let bucket = Bucket(fixture.archive.fork());
        bucket.0.remove(name).unwrap();

        let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
        match reader.restore(&Source::default(), None) {
            Ok(restored) => assert!(Data::of_state(&restored.state) == fixture.data, "{name}"),
            Err(error) => assert!(error.to_string().contains("--allow-partial"), "{name}: {error}"),
        }
    }
}

#[test]
fn a_last_segment_that_cannot_be_listed_costs_only_the_end() {
    let fixture = Fixture::new();
    let last_object = lost_log_objects(&fixture.archive).pop().unwrap();
    let (segment, _) = last_object.file.rsplit_once('|').unwrap();

    let bucket = Bucket(fixture.archive.fork());
    bucket.0.set_content(&format!("{segment}|{UNLISTABLE}"), Vec::new());
    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);

    let error = reader.restore(&Source::default(), None).unwrap_err();
    assert!(error.to_string().contains("--allow-partial"), "{error}");

    let last = fixture.changes.values().map(|change| change.revision).max().unwrap();
    for at in [None, Some(Moment::Revision(last))] {
        let missing = reader.salvage(&Source::default(), at).unwrap().missing;
        assert!(matches!(missing[..], [Loss::Entries { last: None, .. }]), "{missing:?}");
    }

    let earlier = reader.salvage(&Source::default(), Some(Moment::Revision(660))).unwrap();
    assert_eq!(earlier.point.revision, 660);
    assert_eq!(earlier.missing, []);
}

#[test]
fn a_segment_that_refuses_objects_stops_no_upload() {
    let Fixture { directory, archive, .. } = Fixture::new();
    let bucket = Bucket(archive);
    let revision = write_to_unwritable_segment(&directory, &bucket);

    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    assert_eq!(reader.restore(&Source::default(), None).unwrap().point.revision, revision);
}

/// A file of the disk in memory, as the standard library would open it.
struct FileReader {
    file: MemFile,
    position: u64,
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for FileReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(offset) => offset,
            SeekFrom::End(offset) => self.file.length()?.saturating_add_signed(offset),
            SeekFrom::Current(offset) => self.position.saturating_add_signed(offset),
        };
        Ok(self.position)
    }
}
