//! The rule that a damaged source yields a state that the cluster has had, except for what the
//! result names.
//!
//! Each block of a stopped member, a backup and an archive gets each kind of damage.

mod fixture;
mod forgery;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_archive::{Bypass, Moment, Point, Reader, Source, Verified};
use quorate_log::{
    BlockBuilder, Disk, DiskFile, EntryKind, Identity, Log, MemDisk, MemFile, Options,
};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_raft::{HardState, Index, Term};
use quorate_replica::ValueFile;
use quorate_state::salvage::Loss;
use quorate_state::{Entry, ServerState};
use quorate_store::{MemorySpool, Spool};

use self::fixture::{
    Bucket, Data, Fixture, UNLISTABLE, add_checkpoint, diverge, expire_together_and_bump,
    index_of_checkpoint, upload, write_to_unwritable_segment,
};
use self::forgery::{FORGED_KEY, FRAME_MAGIC, RECORD_MAGIC, SEGMENT};
use self::workload::Step;
use super::Salvage;
use crate::continuous::Key;
use crate::tests::NoWait;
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

    /// Returns a flipped bit in each header of a file that begins with `magic`.
    fn in_headers(disk: &MemDisk, file: &str, magic: &[u8]) -> Vec<Self> {
        let content = disk.content(file).unwrap();
        let case = |offset: usize| Self {
            file: file.to_owned(),
            file_bytes: content.len() as u64,
            damage: Damage::Bit { offset: offset as u64 },
        };
        forgery::offsets_of(magic, &content).map(case).collect()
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

    /// Returns the start of the first block that may be damaged.
    fn first_block(&self) -> u64 {
        match self.damage {
            Damage::Bit { offset }
            | Damage::UnreadableBlock { offset }
            | Damage::Cut { offset } => offset - offset % BLOCK_BYTES,
            Damage::Deletion => 0,
        }
    }

    /// Returns the most data that the damage may cost, apart from the end of the log.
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
            Some("log") => 0,
            Some("values") => damaged + 3 * BLOCK_BYTES,
            Some(BACKUP) => damaged + PAGES_BYTES,
            // An object of an archive is authenticated as a whole.
            Some(_) | None => self.file_bytes + PAGES_BYTES,
        }
    }

    /// Checks that a result equals the state that it claims to be, apart from what it names. It may
    /// lack no more of that state than the damage explains.
    fn check(&self, fixture: &Fixture, found: &Data, missing: &[Loss]) {
        let expected = match first_missing_entry(missing) {
            Some(first) => fixture.history.before(first),
            None => &fixture.data,
        };
        for loss in missing {
            if let Loss::Entries { revision, .. } = loss {
                assert_eq!(*revision, expected.revision, "{self:?}: {missing:#?}");
            }
        }

        let lacks_only_entries = missing.iter().all(|loss| matches!(loss, Loss::Entries { .. }));
        assert!(!lacks_only_entries || found == expected, "{self:?} is silent");

        let cost = self.check_keys(expected, found, missing)
            + self.check_messages(expected, found, missing);
        assert!(cost as u64 <= self.cost_max(), "{self:?} costs {cost} bytes: {missing:#?}");

        let has_leases = found.leases == expected.leases;
        assert!(has_leases || missing.contains(&Loss::EmptyLeases), "{self:?}");
        let has_users = found.users == expected.users;
        assert_eq!(has_users, !missing.contains(&Loss::Users), "{self:?}");
    }

    /// Checks that each wrong key is named. Returns the size of the values that are lost.
    fn check_keys(&self, expected: &Data, found: &Data, missing: &[Loss]) -> usize {
        let mut cost = 0;
        for key in BTreeSet::from_iter(expected.keys.keys().chain(found.keys.keys())) {
            let expected_pair = expected.keys.get(key);
            let found_pair = found.keys.get(key);
            if found_pair == expected_pair {
                continue;
            }

            let is_named = missing.iter().any(|loss| names_key(loss, key, expected_pair));
            assert!(is_named, "{self:?}: {key:?} is wrong, but not in {missing:#?}");

            let value = expected_pair.map(|pair| &pair.value);
            if found_pair.map(|pair| &pair.value) != value {
                cost += value.map_or(0, Bytes::len);
            }
        }
        cost
    }

    /// Checks that each wrong message is named. Returns the size of those that are lost.
    fn check_messages(&self, expected: &Data, found: &Data, missing: &[Loss]) -> usize {
        let lacks_topics = missing.contains(&Loss::Topics);
        let repeats = found.messages.keys().any(|body| !expected.messages.contains_key(body));
        assert!(!repeats || lacks_topics, "{self:?} repeats a job");

        let mut cost = 0;
        for (body, id) in &expected.messages {
            if found.messages.get(body) != Some(id) {
                let names =
                    |loss: &Loss| matches!(loss, Loss::Messages(lost) if lost.ids.contains(id));
                let is_named = lacks_topics || missing.iter().any(names);
                assert!(is_named, "{self:?}: message {id} is lost, but not in {missing:#?}");
                cost += body.len();
            }
        }
        cost
    }

    /// Checks that an intact log is applied to its end, unless the result names a reason. Returns
    /// that reason. `checkpoint` is the last entry of the newest checkpoint.
    fn check_end(&self, fixture: &Fixture, checkpoint: Index, missing: &[Loss]) -> End {
        let is_harmless = |loss: &Loss| matches!(loss, Loss::Value(_) | Loss::History);
        let Some(first) = first_missing_entry(missing) else {
            assert!(missing.iter().all(is_harmless), "{self:?} applies the log to {missing:#?}");
            return if missing.is_empty() { End::Complete } else { End::DespiteLostValue };
        };

        if missing.iter().all(|loss| is_harmless(loss) || matches!(loss, Loss::Entries { .. })) {
            let step = fixture.history.steps.get(&first);
            let needed = step.and_then(|step| step.needed_key.clone()).map(Loss::Value);
            assert!(needed.is_some_and(|loss| missing.contains(&loss)), "{self:?}: {missing:#?}");
            return End::AtLostValue;
        }

        assert_eq!(first, checkpoint.next(), "{self:?} applies the log to {missing:#?}");
        End::AtCheckpoint
    }
}

/// The point at which the replay of an intact log has ended.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// The end of the log, and nothing is missing.
    Complete,
    /// The end of the log, although a large value is lost.
    DespiteLostValue,
    /// An entry that needs a lost value.
    AtLostValue,
    /// The checkpoint, which lacks more than large values.
    AtCheckpoint,
}

impl End {
    /// The ends that each sweep must reach, or its workload would prove too little.
    const ALL: [Self; 4] =
        [Self::Complete, Self::DespiteLostValue, Self::AtLostValue, Self::AtCheckpoint];
}

/// Returns whether a loss explains why a key differs from the `expected` pair.
fn names_key(loss: &Loss, key: &Bytes, expected: Option<&KeyValue>) -> bool {
    let Loss::Changes(gap) = loss else {
        return matches!(loss, Loss::Value(named) if named == key);
    };

    // The deletion of a key may be at any revision of the gap.
    gap.contains(key, expected.map_or(gap.after + 1, |pair| pair.mod_revision))
}

fn first_missing_entry(missing: &[Loss]) -> Option<Index> {
    missing.iter().find_map(|loss| {
        let Loss::Entries { first, .. } = loss else { return None };
        Some(*first)
    })
}

/// The end of an entry in the log of a directory. The order is that of the log.
#[derive(PartialEq, PartialOrd)]
struct LogPosition {
    file: String,
    offset: u64,
}

/// Finds the entries after the newest checkpoint in the files of the log.
fn locate_entries(fixture: &Fixture) -> BTreeMap<Index, LogPosition> {
    let mut files = fixture.directory.files();
    files.retain(|(name, _)| name.starts_with("log"));

    let mut positions = BTreeMap::new();
    for (file, _) in files {
        let content = fixture.directory.content(&file).unwrap();

        // Only a body with a random value is unique.
        for (&index, Step { body, .. }) in fixture.history.steps.range(fixture.checkpoint.next()..)
        {
            let start = content.windows(body.len()).position(|window| window == body);
            if let Some(start) = start.filter(|_| 500 < body.len()) {
                let offset = (start + body.len()) as u64;
                positions.insert(index, LogPosition { file: file.clone(), offset });
            }
        }
    }
    assert!(50 < positions.len(), "the log has the bodies as they are");
    positions
}

fn load(file: impl Read + Seek) -> Result<Backup, BackupError> {
    Backup::read(Path::new(BACKUP), file, HashCheck::Verify, &Scratch::default())
}

/// Salvages a directory, and loads the result as a restore does.
fn salvage(directory: MemDisk, case: &Case) -> (Data, Vec<Loss>) {
    let salvage = Salvage::read(directory, ServerState::default);
    let salvage = salvage.unwrap_or_else(|error| panic!("{case:?}: {error}"));

    let backup = load(io::Cursor::new(salvage.write(Vec::new()).unwrap())).unwrap();
    assert_eq!(backup.missing.len(), salvage.missing.len(), "{case:?}: a restore needs consent");
    (Data::of(&backup.store, &backup.topics, &backup.auth), salvage.missing)
}

#[test]
fn a_damaged_member_yields_the_last_state_that_it_can_prove() {
    let fixture = Fixture::new();
    let newest = format!("-{:016x}-", fixture.checkpoint.value());
    let positions = locate_entries(&fixture);
    let needed_keys = fixture.history.steps.values().filter_map(|step| step.needed_key.clone());
    let needed_values = Vec::from_iter(needed_keys.map(Loss::Value));

    let mut ends = BTreeSet::new();
    for case in Case::all(&fixture.directory) {
        let (found, missing) = salvage(case.apply(&fixture.directory), &case);
        case.check(&fixture, &found, &missing);

        // The older checkpoint and the log have a copy of whatever the newest checkpoint has added.
        // The exception is a value that a put has kept, because that entry does not contain it.
        let is_shared = ["delta", "values", "log"].iter().any(|kind| case.file.starts_with(kind));
        if !is_shared {
            assert_eq!(missing, [], "{case:?}");
        } else if case.file.contains(&newest) {
            let is_kept = |loss: &Loss| *loss == Loss::History || needed_values.contains(loss);
            assert!(missing.iter().all(is_kept), "{case:?}: {missing:#?}");
        }

        if !case.file.starts_with("log") {
            ends.insert(case.check_end(&fixture, fixture.checkpoint, &missing));
        } else if let Some(first) = first_missing_entry(&missing) {
            // The result has the checkpoint, and each entry before the damage.
            let damage = LogPosition { file: case.file.clone(), offset: case.first_block() };
            let has_intact_rest = positions.range(first..).any(|(_, end)| *end < damage);
            assert!(fixture.checkpoint < first && !has_intact_rest, "{case:?}: {missing:#?}");
        }
    }
    assert_eq!(ends, End::ALL.into());
}

/// The indexes have no gap here, but the last entry follows one that this log no longer has.
#[test]
fn no_entry_is_applied_after_one_that_a_lost_record_may_have_replaced() {
    let disk = MemDisk::unrecorded();
    let identity = Identity { cluster: 1, member: 1, directory: 0 };
    let options =
        Options { segment_bytes: 24 << 10, ahead_bytes: 8192, reserve_bytes: 2048, cache_bytes: 0 };
    let (mut log, _) = Log::open(disk.clone(), identity, options).unwrap();

    for (index, term, key) in [(1, 1, "kept"), (2, 1, "replaced"), (2, 2, "lost"), (3, 2, "later")]
    {
        let put = Entry::new(PutRequest { key: key.into(), ..Default::default() });
        let mut block = BlockBuilder::new();
        block.push(EntryKind::Command, 1, index, &put.encode());

        let term = Term::new(term);
        let hard_state = HardState { term, ..HardState::default() };
        log.append(Some(hard_state), [&block.finish(Index::new(index), term)]);
        let job = log.begin_sync().unwrap();
        log.finish_sync(job.run().unwrap());
    }
    log.close().unwrap();

    // The header of a record precedes its short entry.
    let (file, file_bytes) =
        disk.files().into_iter().find(|file| file.0.starts_with("log")).unwrap();
    let key_start = disk.content(&file).unwrap().windows(4).position(|bytes| bytes == b"lost");
    let damage = Damage::Bit { offset: key_start.unwrap() as u64 - 32 };
    let case = Case { file, file_bytes, damage };

    let (found, missing) = salvage(case.apply(&disk), &case);
    assert_eq!(Vec::from_iter(found.keys.into_keys()), ["kept", "replaced"]);
    assert!(matches!(missing[..], [Loss::Recorded(_), Loss::Entries { revision: 3, .. }]));
}

/// A restore or a download leaves a member with only one checkpoint.
#[test]
fn damage_in_the_only_head_costs_no_key_and_no_message_of_its_checkpoint() {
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

        let expected = match case.check_end(&fixture, fixture.checkpoint, &missing) {
            End::AtCheckpoint => fixture.history.before(fixture.checkpoint.next()),
            End::Complete | End::DespiteLostValue | End::AtLostValue => &fixture.data,
        };
        assert!(found.keys == expected.keys, "{case:?}");
        assert!(expected.messages.keys().all(|body| found.messages.contains_key(body)));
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

#[test]
fn a_record_inside_a_value_never_becomes_an_entry() {
    let fixture = forgery::with_record(0);
    let mut cases = Case::in_headers(&fixture.directory, SEGMENT, RECORD_MAGIC);

    // The entries before the first write have no recorded state.
    let first_write = &fixture.history.steps.values().next().unwrap().body;
    let log = fixture.directory.content(SEGMENT).unwrap();
    let start = forgery::offsets_of(first_write, &log).next().unwrap() as u64;
    cases.retain(|case| matches!(case.damage, Damage::Bit { offset } if start < offset));

    for case in cases {
        let (found, missing) = salvage(case.apply(&fixture.directory), &case);
        case.check(&fixture, &found, &missing);
    }
}

/// This shows that only the salt keeps the record of the previous test out of the result.
#[test]
fn a_client_that_knew_the_salt_could_forge_an_entry() {
    let fixture = forgery::with_record(MemDisk::SALT);
    let cases = Case::in_headers(&fixture.directory, SEGMENT, RECORD_MAGIC);

    let mut results = cases.iter().map(|case| salvage(case.apply(&fixture.directory), case));
    assert!(results.any(|(found, _)| found.keys.contains_key(FORGED_KEY.as_bytes())));
}

#[test]
fn a_frame_inside_a_value_never_replaces_the_users() {
    let fixture = forgery::with_frame();
    let disk = MemDisk::unrecorded();
    disk.set_content(BACKUP, fixture.backup.clone());

    for case in Case::in_headers(&disk, BACKUP, FRAME_MAGIC) {
        let damaged = case.apply(&disk).content(BACKUP).unwrap();
        let Backup { store, topics, auth, missing, .. } = load(io::Cursor::new(damaged)).unwrap();

        case.check(&fixture, &Data::of(&store, &topics, &auth), &missing);
    }
}

/// Verifies an archive. If that finds no error, checks that a restore of its end needs no consent.
fn verify(bucket: &Bucket) -> Verified {
    let key = Key::load(None).unwrap();
    let target = Bypass::new(bucket, &NoWait);
    let reader = Reader::new(&target, bucket, &key, &ServerState::default);

    let verified = reader.verify(&Source::default(), 0).unwrap();
    if verified.errors.is_empty() {
        let restored = reader.restore(&Source::default(), None);
        let missing = restored.map(|restored| restored.missing);
        assert_eq!(missing, Ok(Vec::new()), "the verification has passed: {verified:?}");
    }
    verified
}

fn restore(archive: &MemDisk, case: &Case, at: Option<Moment>) -> quorate_archive::Restored {
    let bucket = Bucket(case.apply(archive));
    let key = Key::load(None).unwrap();
    verify(&bucket);

    let target = Bypass::new(&bucket, &NoWait);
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

/// Returns the first entry of a log object, or `None` for any other file of an archive.
fn first_entry_of(file: &str) -> Option<Index> {
    let (_, name) = file.rsplit_once('|').filter(|(folder, _)| folder.contains("-log-"))?;
    Some(Index::new(name.split('-').next()?.parse().unwrap()))
}

#[test]
fn a_damaged_archive_yields_the_last_state_that_it_can_prove() {
    let fixture = Fixture::new();
    let lost_end = lost_log_objects(&fixture.archive).pop().unwrap();
    let [checkpoint] = &Bucket(fixture.archive.fork()).checkpoints()[..] else {
        panic!("the archive has one checkpoint")
    };
    let checkpoint = index_of_checkpoint(checkpoint);

    let mut ends = BTreeSet::new();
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

        let Some(first_damaged) = first_entry_of(&case.file) else {
            ends.insert(case.check_end(&fixture, checkpoint, &restored.missing));
            continue;
        };
        let first = first_missing_entry(&restored.missing);
        assert!(first.is_none_or(|first| first_damaged <= first), "{case:?}: {first:?}");
    }
    assert_eq!(ends, End::ALL.into());
}

/// A user restores a past revision to undo the writes after it.
#[test]
fn a_gap_never_moves_a_point_past_its_revision() {
    let fixture = Fixture::new();
    let revision = fixture.data.revision - 30;

    for case in lost_log_objects(&fixture.archive) {
        let restored = restore(&fixture.archive, &case, Some(Moment::Revision(revision)));
        let Point { index, revision: reached, .. } = restored.point;

        let expected = fixture.history.before(Index::new(index).next());
        assert!(Data::of_state(&restored.state) == *expected, "{case:?}");
        assert!(expected.revision == reached && reached <= revision, "{case:?}: {reached}");
        assert_eq!(restored.missing.is_empty(), reached == revision, "{case:?}");
    }
}

#[test]
fn each_revision_of_an_expiry_restores_but_none_that_a_bump_has_skipped() {
    let Fixture { directory, archive, .. } = Fixture::new();
    let bucket = Bucket(archive);
    let expired = expire_together_and_bump(&directory, &bucket);
    let last = expired.revision;

    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let restore = |revision| reader.restore(&Source::default(), Some(Moment::Revision(revision)));

    for revision in last - 2..=last {
        let restored = restore(revision).unwrap();
        assert_eq!(restored.point.revision, last);
        assert!(Data::of_state(&restored.state) == expired);

        let names_last = |warning: &String| warning.ends_with(&format!("at revision {last}"));
        assert_eq!(restored.warnings.iter().any(names_last), revision < last);
    }

    let error = restore(last + 1).unwrap_err();
    assert!(error.to_string().contains("has skipped revision"), "{error}");
}

#[test]
fn a_point_after_an_intact_end_is_refused() {
    let bucket = Bucket(Fixture::new().archive);
    let key = Key::load(None).unwrap();

    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let error = reader.salvage(&Source::default(), Some(Moment::Revision(99_999))).unwrap_err();
    assert!(error.to_string().contains("it ends before"), "{error}");
}

#[test]
fn an_archive_omits_a_lost_value_until_the_member_has_it_again() {
    let Fixture { directory, .. } = Fixture::new();
    let (file, _) =
        directory.files().into_iter().find(|file| file.0.starts_with("values")).unwrap();
    let bucket = Bucket(MemDisk::unrecorded());
    let key = Key::load(None).unwrap();

    // The second flip restores the bit.
    for (run, is_complete) in [(3, false), (4, true)] {
        assert!(directory.rot(&file, 1000, 1));
        upload(&directory, &bucket, run);

        let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
        let missing = reader.restore(&Source::default(), None).unwrap().missing;
        assert_eq!(missing.is_empty(), is_complete, "{missing:?}");
        assert_eq!(verify(&bucket).errors.is_empty(), is_complete);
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
    let Verified { warnings, errors, .. } = verify(&bucket);
    assert!(warnings.iter().any(|warning| warning.contains("the leader had lost")), "{warnings:?}");
    assert!(errors.is_empty(), "{errors:?}");

    let state = reader.restore(&Source::default(), None).unwrap().state;
    assert!(Data::of_state(&state).keys == data.keys);

    // Without any part of that log, the gap precedes an intact checkpoint, which lacks the value.
    for case in lost_log_objects(&bucket.0) {
        verify(&Bucket(case.apply(&bucket.0)));
    }
}

#[test]
fn a_last_segment_without_any_object_is_a_warning() {
    let bucket = Bucket(Fixture::new().archive);
    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let restore = || reader.restore(&Source::default(), None).unwrap();
    assert!(restore().warnings.is_empty());

    let objects = lost_log_objects(&bucket.0);
    let (segment, _) = objects.last().unwrap().file.rsplit_once('|').unwrap();
    for object in objects.iter().filter(|object| object.file.starts_with(segment)) {
        bucket.0.remove(&object.file).unwrap();
    }

    let Verified { warnings, errors, .. } = verify(&bucket);
    assert!(errors.is_empty(), "{errors:?}");
    assert!(matches!(&warnings[..], [text] if text.contains("has no object")), "{warnings:?}");
    assert_eq!(restore().warnings, warnings);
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
fn a_damaged_checkpoint_after_a_gap_refers_to_the_earlier_points() {
    let Fixture { directory, archive, .. } = Fixture::new();
    let gap = lost_log_objects(&archive).remove(1);
    let bucket = Bucket(archive);
    add_checkpoint(&directory, &bucket);
    bucket.0.remove(&format!("{}|000001", bucket.checkpoints()[1])).unwrap();

    let warnings = restore(&bucket.0, &gap, None).warnings;

    assert!(warnings.iter().any(|warning| warning.contains("--at")), "{warnings:?}");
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
fn a_restore_and_a_verification_agree_about_each_lost_manifest() {
    let fixture = Fixture::new();
    let key = Key::load(None).unwrap();

    for (name, _) in fixture.archive.files().iter().filter(|file| file.0.ends_with(".manifest")) {
        let bucket = Bucket(fixture.archive.fork());
        bucket.0.remove(name).unwrap();

        let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
        let restored = reader.restore(&Source::default(), None);
        let errors = reader.verify(&Source::default(), 0).unwrap().errors;
        assert_eq!(restored.is_ok(), errors.is_empty(), "{name}: {errors:?}");

        match restored {
            Ok(restored) => assert!(Data::of_state(&restored.state) == fixture.data, "{name}"),
            Err(error) => assert!(error.to_string().contains("--allow-partial"), "{name}: {error}"),
        }
    }
}

/// Removes the manifests of the term that has uploaded the last log object. Returns the first entry
/// that this term has uploaded.
fn remove_last_lineage(archive: &MemDisk) -> Index {
    let objects = lost_log_objects(archive);
    let (term, _) = objects.last().unwrap().file.split_once("-log-").unwrap();

    for (name, _) in archive.files() {
        if name.starts_with(term) && name.ends_with(".manifest") {
            archive.remove(&name).unwrap();
        }
    }
    let first = objects.iter().find(|object| object.file.starts_with(term)).unwrap();
    first_entry_of(&first.file).unwrap()
}

#[test]
fn a_term_without_its_lineage_puts_only_its_own_points_in_doubt() {
    let fixture = Fixture::new();
    let bucket = Bucket(fixture.archive.fork());
    let earlier = fixture.history.before(remove_last_lineage(&bucket.0)).revision - 1;

    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let restore = |revision| reader.restore(&Source::default(), Some(Moment::Revision(revision)));
    assert_eq!(restore(earlier).unwrap().point.revision, earlier);

    let [doubt] = &reader.verify(&Source::default(), 0).unwrap().errors[..] else {
        panic!("the archive has one fault")
    };
    let error = restore(fixture.data.revision).unwrap_err().to_string();
    assert!(error.contains(doubt), "{error}");
    assert!(reader.salvage(&Source::default(), None).unwrap().warnings.contains(doubt));
}

#[test]
fn the_logs_of_two_copies_are_never_mixed_even_if_a_lineage_is_lost() {
    let Fixture { directory, archive, .. } = Fixture::new();
    let bucket = Bucket(archive);
    let [original, copy] = diverge(&directory, &bucket);

    // The copy's log is longer, so its end looks like the continuation of the original's.
    assert!(original.steps.keys().last() < copy.steps.keys().last());
    remove_last_lineage(&bucket.0);

    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let restored = reader.salvage(&Source::default(), None).unwrap();
    assert!(
        restored.warnings.iter().any(|text| text.contains("differs")),
        "{:?}",
        restored.warnings
    );
    assert!(matches!(restored.missing[..], [Loss::Entries { .. }]), "{:?}", restored.missing);

    let found = Data::of_state(&restored.state);
    assert!(original.steps.values().chain(copy.steps.values()).any(|step| step.data == found));
}

#[test]
fn a_point_selects_the_only_branch_that_has_it() {
    let Fixture { directory, archive, data, .. } = Fixture::new();
    let bucket = Bucket(archive);
    let [_, copy] = diverge(&directory, &bucket);
    let last = &copy.steps.values().last().unwrap().data;

    let key = Key::load(None).unwrap();
    let reader = Reader::new(&bucket, &bucket, &key, &ServerState::default);
    let restore = |at: Option<i64>| reader.restore(&Source::default(), at.map(Moment::Revision));

    let restored = restore(Some(last.revision)).unwrap();
    assert!(Data::of_state(&restored.state).keys == last.keys);

    for (at, reason) in [
        (None, "several branches. "),
        (Some(data.revision), "more than one may have that point"),
        (Some(last.revision + 1), "none has that point"),
    ] {
        let error = restore(at).unwrap_err().to_string();
        let [heading, older, newest] = Vec::from_iter(error.lines())[..] else { panic!("{error}") };
        assert!(heading.contains(reason) && !older.contains("newest"), "{error}");
        assert!(newest.contains(&restored.url) && newest.ends_with("the newest"), "{error}");
    }

    // An archive with another key might have the same point.
    bucket.0.set_content("00000000000000aa-0badc0de|object", Vec::new());
    let error = restore(Some(last.revision)).unwrap_err().to_string();
    assert!(error.contains("not all of them can be read"), "{error}");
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

    let errors = reader.verify(&Source::default(), 0).unwrap().errors;
    assert!(errors.iter().any(|error| error.contains("the end of the backup is unknown")));
    reader.end(&Source::default()).unwrap_err();

    for at in [None, Some(Moment::Revision(fixture.data.revision))] {
        let missing = reader.salvage(&Source::default(), at).unwrap().missing;
        assert!(matches!(missing[..], [Loss::Entries { .. }]), "{missing:?}");
    }

    let earlier = reader.restore(&Source::default(), Some(Moment::Revision(660))).unwrap();
    assert_eq!(earlier.point.revision, 660);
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

/// A spool on a volume that has space for a number of files.
#[derive(Debug)]
struct SmallSpool(AtomicU64);

impl Spool for SmallSpool {
    fn copy(&self, after: u64, through: u64, body: &mut dyn Read) -> io::Result<ValueFile> {
        let space = self.0.try_update(Relaxed, Relaxed, |files| files.checked_sub(1));
        space.map_err(|_| io::Error::new(io::ErrorKind::StorageFull, "no space"))?;
        MemorySpool.copy(after, through, body)
    }
}

#[test]
fn a_lack_of_space_is_no_fault_of_the_archive() {
    let bucket = Bucket(Fixture::new().archive);
    let key = Key::load(None).unwrap();

    for files in 0.. {
        let scratch = Scratch::default().with_spool(Arc::new(SmallSpool(files.into())));
        let new_state = || scratch.state();
        let reader = Reader::new(&bucket, &bucket, &key, &new_state);

        let Err(error) = reader.restore(&Source::default(), None) else {
            return assert_ne!(files, 0, "the archive has no large values");
        };
        assert!(error.to_string().ends_with("-plain: no space"), "{files}: {error}");
    }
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
