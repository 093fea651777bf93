//! Tests of an archive in a directory, with each kind of damage.

use std::fs;

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_log::{BlockBuilder, EntryKind};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_raft::{Index, Term};
use quorate_replica::{Command, RawStateMachine, ReplyMode};
use quorate_state::{Entry, ServerState};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use super::seal::CHUNK_BYTES;
use super::*;
use crate::backup::SUPPORTED;

/// The time of the first entry. Entry `n` has the time `START + n`, and creates revision `n + 1`.
const START: u64 = 1_800_000_000;

fn key(byte: u8) -> Key {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, [byte; 32]).unwrap();
    Key::load(Some(file.path())).unwrap()
}

/// A leader that uploads on request.
struct Source {
    directory: TempDir,
    runtime: Runtime,
    archive: Archive,
    state: ServerState,
    blocks: Vec<Block>,
    /// The digest after each entry.
    digests: Vec<u64>,
    term: u64,
    incarnation: u64,
    /// The last index that [`Self::run`] has uploaded.
    uploaded: u64,
}

/// The upload of a leader after some writes.
#[derive(Clone, Copy, Debug)]
enum Upload {
    Nothing,
    Log,
    LogWithOverlap,
    LogAndCheckpoint,
    CheckpointAfterGap,
}

/// A flag for a preceding election, the number of writes, and the upload.
type Step = (bool, u64, Upload);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use Upload::{CheckpointAfterGap, Log, LogAndCheckpoint, LogWithOverlap, Nothing};
    let uploads = &[Nothing, Log, LogWithOverlap, LogAndCheckpoint, CheckpointAfterGap];
    vec((any::<bool>(), 1..4_u64, prop::sample::select(uploads)), 0..4)
}

impl Source {
    fn new(history: u64, key: Key) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::parse(directory.path().to_str().unwrap()).unwrap();
        // These tests lose no power, and would spend most of their time in syncs.
        let location = Location { store: Arc::new(LocalFileSystem::new()), ..location };
        let runtime = Builder::new_current_thread().build().unwrap();
        let (archive, (state, blocks, digests)) =
            (Archive::new(&location, history, key), Default::default());
        let (term, incarnation, uploaded) = (1, 1, 0);
        let mut source = Self {
            directory,
            runtime,
            archive,
            state,
            blocks,
            digests,
            term,
            incarnation,
            uploaded,
        };
        source.state.set_version(SUPPORTED);
        source
    }

    /// Returns an archive with checkpoints at 0 and 20, and four log objects of ten entries each.
    fn filled(history: u64, key: Key) -> Self {
        let mut source = Self::new(history, key);
        for first in [1, 11, 21, 31] {
            if first % 20 == 1 {
                source.checkpoint(first);
            }
            (first..first + 10).for_each(|index| source.put(index));
            source.upload(first, first + 9, 0);
        }
        source
    }

    /// Returns a copy of the cluster after the steps, which uploads to the same archive.
    fn copy(&self, steps: &[Step]) -> Self {
        let mut copy = Self::new(1, Key::default());
        copy.run(steps);
        (copy.term, copy.incarnation) = (copy.term + 1, 1 << 32);
        Self { archive: self.archive.clone(), ..copy }
    }

    fn run(&mut self, steps: &[Step]) {
        for &(has_election, writes, upload) in steps {
            self.term += u64::from(has_election);
            (0..writes).for_each(|_| self.put(self.blocks.len() as u64 + 1));
            let (first, last) = (self.uploaded + 1, self.blocks.len() as u64);
            match upload {
                Upload::Nothing => continue,
                Upload::Log => self.upload(first, last, 0),
                Upload::LogWithOverlap => self.upload(self.uploaded.max(1), last, 0),
                Upload::LogAndCheckpoint => {
                    self.upload(first, last, 0);
                    self.checkpoint(last + 1);
                }
                Upload::CheckpointAfterGap => self.checkpoint(first),
            }
            self.uploaded = last;
        }
    }

    fn put(&mut self, index: u64) {
        let put = PutRequest {
            key: format!("k{}", index % 7).into(),
            value: format!("secret {}", self.incarnation).into(),
            ..Default::default()
        };
        let body = Entry { time: Some(START + index), ..Entry::new(put) }.encode();
        let (index, term, mut block) =
            (Index::new(index), Term::new(self.term), BlockBuilder::new());
        let incarnation = self.incarnation;
        block.push(EntryKind::Command, incarnation, index.value(), &body);
        self.blocks.push(block.finish(index, term));
        self.state.apply(
            &[Command { index, term, incarnation, body, reply_mode: ReplyMode::NoReply }],
            &mut Vec::new(),
        );
        self.digests.push(self.state.digest());
    }

    fn checkpoint(&self, first: u64) {
        let object = self.object(Kind::Checkpoint, first, self.blocks.len() as u64);
        let (lineage, state) = (self.state.lineage(), (SUPPORTED, self.state.snapshot()));
        let bytes = self.archive.write_checkpoint(object, lineage, state, Vec::new());
        self.runtime.block_on(self.archive.put_checkpoint(object, &bytes.unwrap()[..])).unwrap();
    }

    /// Uploads some entries, with a digest that is wrong by `error`.
    fn upload(&self, first: u64, last: u64, error: u64) {
        let digest = self.digests[usize::try_from(last - 1).unwrap()];
        self.upload_with_digest(first, last, (last, digest ^ error));
    }

    fn upload_with_digest(&self, first: u64, last: u64, digest: (u64, u64)) {
        let [start, end] = [first - 1, last].map(|it| usize::try_from(it).unwrap());
        let lineage = self.state.lineage().since(Index::new(first - 1));
        let (object, blocks) = (self.object(Kind::Log, first, last), &self.blocks[start..end]);
        self.runtime.block_on(self.archive.put_log(object, &lineage, blocks, digest)).unwrap();
    }

    fn object(&self, kind: Kind, first: u64, last: u64) -> Object {
        let id = self.state.lineage().id_at(Index::new(last)).unwrap_or(0);
        Object { kind, first, last, revision: last + 1, time: START + last, id, bytes: 0 }
    }

    fn file(&self, kind: Kind, first: u64, last: u64) -> PathBuf {
        self.archive
            .location
            .directory
            .as_ref()
            .unwrap()
            .join(self.object(kind, first, last).to_string())
    }

    fn location(&self) -> Location {
        Location::parse(self.directory.path().to_str().unwrap()).unwrap()
    }

    fn restore(&self, target: Target) -> Result<i64, String> {
        let restored =
            restore(&self.archive.location, self.archive.key.clone(), target, &|_, _| ());
        let Restored { backup, point } = restored.map_err(|error| error.to_string())?;
        let hash =
            |store: &quorate_store::Store| store.reader().view().content_hash(point.revision);
        assert_eq!(hash(&backup.store), hash(self.state.store()));
        Ok(backup.store.status().revision)
    }

    fn verify(&self) -> Verified {
        verify(&self.location(), self.archive.key.clone(), &|_, _| ()).unwrap()
    }
}

#[test]
fn each_revision_and_each_second_can_be_restored() {
    let source = Source::filled(1, key(1));
    // Another leader has uploaded some entries again.
    source.upload(15, 33, 0);
    for index in 0..=40_u64 {
        let revision = Ok(index.cast_signed() + 1);
        assert_eq!(source.restore(Target::Revision(index.cast_signed() + 1)), revision);
        assert_eq!(source.restore(Target::Time(START + index + 1)), revision);
    }
    assert_eq!(source.restore(Target::Latest), Ok(41));
    assert!(source.restore(Target::Revision(42)).unwrap_err().contains("restored is revision 41 "));
    assert!(source.restore(Target::Time(START)).unwrap_err().contains("the first one that can be"));
    let Verified { periods, digests, errors, warnings, .. } = source.verify();
    assert_eq!((periods[0].map(|it| it.revision), periods.len()), ([1, 41], 1));
    assert!(5 <= digests && errors.is_empty() && warnings.is_empty(), "{errors:?}");
    let content = fs::read(source.file(Kind::Log, 1, 10)).unwrap();
    assert!(!content.windows(6).any(|part| part == b"secret"));
}

#[test]
fn a_checkpoint_with_the_wanted_revision_is_the_last_resort() {
    let source = Source::filled(1, key(1));
    let warnings = || {
        let restored = restore(&source.location(), key(1), Target::Revision(21), &|_, _| ());
        restored.unwrap().backup.warnings.concat()
    };
    let checkpoint = source.file(Kind::Checkpoint, 21, 20);
    let content = fs::read(&checkpoint).unwrap();
    // A restore that reads this checkpoint reports its damage.
    fs::write(&checkpoint, "").unwrap();
    assert_eq!(warnings(), "");
    fs::write(&checkpoint, content).unwrap();
    fs::remove_file(source.file(Kind::Log, 11, 20)).unwrap();
    assert!(warnings().contains("only a checkpoint has revision 21"));
}

#[test]
fn each_fault_of_an_object_names_the_last_good_point() {
    type Fault = fn(&Source, PathBuf);
    fn replace(history: u64, key: Key, file: PathBuf) {
        fs::copy(Source::filled(history, key).file(Kind::Log, 31, 40), file).unwrap();
    }
    let faults: [Fault; 8] = [
        |_, file| fs::remove_file(file).unwrap(),
        |_, file| fs::write(file, "").unwrap(),
        |_, file| fs::write(&file, &fs::read(&file).unwrap()[..100]).unwrap(),
        |_, file| fs::write(&file, [fs::read(&file).unwrap(), vec![0]].concat()).unwrap(),
        |source, file| fs::copy(source.file(Kind::Log, 21, 30), file).map(drop).unwrap(),
        |_, file| replace(2, key(1), file),
        |_, file| replace(1, Key::default(), file),
        |source, _| source.upload(31, 40, 1),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut source = Source::filled(1, key(1));
        source.put(41);
        source.upload(41, 41, 0);
        fault(&source, source.file(Kind::Log, 31, 40));
        for target in [Target::Latest, Target::Revision(35), Target::Time(START + 35)] {
            let error = source.restore(target).unwrap_err();
            assert!(error.contains("can be restored is revision 31 ("), "{number}: {error}");
        }
        assert_eq!(source.restore(Target::Revision(31)), Ok(31));
        let errors = source.verify().errors;
        assert!(errors.len() == 1 && errors[0].contains("revision 31 ("), "{number}: {errors:?}");
    }
}

#[test]
fn an_outdated_digest_does_not_end_the_checks() {
    let mut source = Source::filled(1, Key::default());
    (41..=44).for_each(|index| source.put(index));
    source.upload_with_digest(41, 42, (41, source.digests[40]));
    source.upload(43, 44, 1);
    assert!(source.restore(Target::Latest).unwrap_err().contains("differs from the digest"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        cases: 128,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_restore_ends_where_two_copies_differ(shared in steps(), own in steps(), other in steps()) {
        let shared = [vec![(false, 1, Upload::CheckpointAfterGap)], shared].concat();
        let mut source = Source::new(1, Key::default());
        source.run(&shared);
        let restorable = |source: &Source, revisions: std::ops::Range<u64>| {
            let is_ok = |it: &u64| source.restore(Target::Revision(it.cast_signed())).is_ok();
            Vec::from_iter(revisions.filter(is_ok))
        };
        let (fork, early) = (source.blocks.len() as u64, 1..source.uploaded + 1);
        let (before, mut copy) = (restorable(&source, early.clone()), source.copy(&shared));
        source.run(&own);
        copy.run(&other);

        prop_assert_eq!(restorable(&source, early), before);
        let (errors, end) = (source.verify().errors.concat(), source.uploaded.max(copy.uploaded));
        if fork < source.uploaded.min(copy.uploaded) {
            prop_assert!(errors.contains("two copies"), "{errors}");
            prop_assert_eq!(restorable(&source, fork + 2..end + 2), Vec::<u64>::new());
            for target in [Target::Latest, Target::Time(START + end + 1)] {
                let error = source.restore(target).unwrap_err();
                prop_assert!(error.contains("can be restored"), "{error}");
            }
        } else {
            let writer = if source.uploaded < copy.uploaded { &copy } else { &source };
            prop_assert_eq!(errors, "");
            prop_assert_eq!(writer.restore(Target::Latest), Ok(end.cast_signed() + 1));
        }
    }
}

/// The earlier objects of the second copy went to another target.
#[test]
fn a_second_log_is_found_without_an_overlap() {
    for upload in [|copy: &Source| copy.upload(42, 43, 0), |copy: &Source| copy.checkpoint(44)] {
        let mut source = Source::filled(1, Key::default());
        let mut copy = source.copy(&[(false, 40, Upload::Log)]);
        source.put(41);
        source.upload(41, 41, 0);
        copy.run(&[(false, 3, Upload::Nothing)]);
        upload(&copy);
        let error = source.restore(Target::Latest).unwrap_err();
        assert!(error.contains("two copies") && error.contains("is revision 41 ("), "{error}");
    }
}

/// The leader does not inspect the old objects, so it would not replace the archive.
#[test]
fn an_old_fork_does_not_block_the_part_that_the_leader_inspects() {
    let mut source = Source::filled(1, Key::default());
    source.copy(&[(false, 30, Upload::Nothing)]).run(&[(false, 5, Upload::Log)]);
    source.uploaded = 40;
    source.run(&[(false, 1, Upload::LogAndCheckpoint)]);
    assert!(source.restore(Target::Latest).unwrap_err().contains("two copies"));
    source.run(&[(false, 700, Upload::LogAndCheckpoint)]);
    assert_eq!(source.restore(Target::Latest), Ok(742));
    assert!(source.restore(Target::Revision(33)).unwrap_err().contains("two copies"));
    assert!(source.verify().errors.concat().contains("two copies"));
}

#[test]
fn objects_that_expire_during_a_verification_are_no_error() {
    let source = Source::filled(1, Key::default());
    let expired = [(Kind::Checkpoint, 1, 0), (Kind::Log, 1, 10), (Kind::Log, 11, 20)];
    let expired = expired.map(|(kind, first, last)| source.file(kind, first, last));
    let expire = |_, _| expired.iter().for_each(|file| drop(fs::remove_file(file)));
    let found = verify(&source.location(), Key::default(), &expire).unwrap();
    assert_eq!((found.errors.len(), found.warnings.len()), (0, 1), "{found:?}");
}

#[test]
fn a_forged_object_proves_no_second_log() {
    let source = Source::filled(1, key(1));
    let forged = Object { id: 7, ..source.object(Kind::Log, 33, 35) };
    fs::write(source.file(Kind::Log, 31, 40).with_file_name(forged.name()), "forged").unwrap();
    assert_eq!(source.restore(Target::Latest), Ok(41));
    assert!(source.verify().errors.concat().contains("forged"));
}

#[test]
fn a_checkpoint_hides_no_other_log() {
    let mut source = Source::filled(1, Key::default());
    (41..=50).for_each(|index| source.put(index));
    source.checkpoint(1);
    let belongs = |source: &Source| {
        let listing = source.runtime.block_on(source.archive.list(false, u64::MAX));
        listing.unwrap().belongs_to(source.state.lineage())
    };
    assert!(belongs(&source));
    let mut copy = source.copy(&[(false, 40, Upload::Log)]);
    copy.run(&[(false, 5, Upload::Log)]);
    assert!(!belongs(&source));
    let error = source.restore(Target::Latest).unwrap_err();
    assert!(error.contains("two copies") && error.contains("is revision 41 ("), "{error}");
    assert!(source.verify().errors.concat().contains("two copies"));
    source.put(51);
    source.checkpoint(52);
    assert!(!belongs(&source));
}

#[test]
fn the_archives_of_a_history_are_found_without_the_earlier_ones() {
    let source = Source::filled(1, key(1));
    let ids = |history, key| source.runtime.block_on(source.location().archives(history, &key));
    let found = [ids(u64::MAX, key(1)), ids(u64::MAX, key(2)), ids(1 << 40, key(1))];
    assert_eq!(found.map(Result::unwrap), [vec![1], vec![], vec![]]);
}

#[test]
fn a_damaged_checkpoint_is_bypassed_and_reported() {
    let source = Source::filled(1, Key::default());
    fs::write(source.file(Kind::Checkpoint, 21, 20), "damaged").unwrap();
    assert_eq!(source.restore(Target::Latest), Ok(41));
    assert_eq!(source.verify().errors.len(), 1);
    fs::write(source.file(Kind::Checkpoint, 1, 0), "damaged").unwrap();
    assert!(source.restore(Target::Latest).unwrap_err().ends_with("no point can be restored"));
}

#[test]
fn a_file_name_with_a_control_character_is_reported_and_never_shortens_the_archive() {
    let source = Source::filled(1, Key::default());
    fs::write(source.file(Kind::Log, 1, 10).with_file_name("\x1b[2J"), "").unwrap();
    let error = source.restore(Target::Latest).unwrap_err();
    assert!(error.contains("log/\\u{1b}[2J") && error.contains("delete that file"), "{error}");
}

#[test]
fn a_gap_that_the_cluster_left_is_only_a_warning() {
    let mut source = Source::filled(1, Key::default());
    (41..=50).for_each(|index| source.put(index));
    source.checkpoint(41);
    let Verified { periods, errors, warnings, .. } = source.verify();
    let periods = Vec::from_iter(periods.iter().map(|period| period.map(|it| it.revision)));
    assert_eq!((periods, errors.len(), warnings.len()), (vec![[1, 41], [51, 51]], 0, 1));
    assert!(source.restore(Target::Revision(45)).unwrap_err().contains("is revision 41 ("));
    assert_eq!(source.restore(Target::Latest), Ok(51));
}

#[test]
fn the_key_and_the_archive_must_be_unambiguous() {
    let error = |source: &Source, key| {
        restore(&source.location(), key, Target::Latest, &|_, _| ()).unwrap_err().to_string()
    };
    let mut source = Source::filled(1, key(1));
    assert!(error(&source, key(2)).contains("has another key"));
    assert!(error(&source, Key::default()).contains("is encrypted"));
    assert!(error(&Source::filled(1, Key::default()), key(1)).contains("is not encrypted"));
    let first = source.archive.location.clone();
    source.archive = Archive::new(&source.location(), 2, key(1));
    source.checkpoint(1);
    assert!(error(&source, key(1)).contains(first.url()));
    assert_eq!(restore(&first, key(1), Target::Revision(5), &|_, _| ()).unwrap().point.revision, 5);
}

#[test]
fn the_retention_keeps_the_checkpoint_before_its_start() {
    let source = Source::filled(1, Key::default());
    let list = |index_max| source.runtime.block_on(source.archive.list(true, index_max)).unwrap();
    let (listing, retention) = (list(u64::MAX), Duration::from_secs(100));
    assert_eq!([listing.end(), list(35).end()], [Some(40), Some(30)]);
    assert_eq!([44, 45].map(|now| listing.needs_checkpoint(START + now, retention)), [false, true]);
    assert_eq!(listing.expired(START + 120, retention), []);
    let expired = listing.expired(u64::MAX, retention);
    assert_eq!(Vec::from_iter(expired.iter().map(|it| it.last)), [0, 10, 20]);
    source.runtime.block_on(source.archive.delete(&expired)).unwrap();
    assert_eq!([21, 41].map(|it| source.restore(Target::Revision(it))), [Ok(21), Ok(41)]);
    assert_eq!(source.verify().errors, [""; 0]);
}

#[test]
fn an_object_cannot_end_at_the_boundary_of_a_chunk() {
    for length in [0, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
        let mut sealer = Sealer::new(&Key::default(), "name", Vec::new()).unwrap();
        sealer.write_all(&vec![7; length]).unwrap();
        let sealed = sealer.finish().unwrap();
        let open = |bytes: &[u8]| {
            io::copy(&mut Opener::new(&Key::default(), "name", bytes)?, &mut io::sink())
        };
        assert_eq!(open(&sealed).unwrap(), length as u64);
        assert!(open(&sealed[..sealed.len() - length % CHUNK_BYTES - 16]).is_err());
    }
}
