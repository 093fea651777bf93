//! Tests of writing, loading and restoring valid and invalid backups.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate_log::{Identity, SnapshotSource};
use quorate_node::internal::Storage;
use quorate_proto::entry::RaiseAlarm;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, Member, PutRequest};
use quorate_proto::v1::{AppendRequest, CreateTopicRequest};
use quorate_queue::{Proposal, Topics};
use quorate_raft::{EntryId, Index, Membership, NodeId, Term};
use quorate_replica::{
    Command, FirstCheckpoint, Members, OpenError, RawStateMachine, Release, Version, WriteSnapshot,
};
use quorate_state::salvage::Loss;
use quorate_state::{Entry, ServerState, snapshot};
use quorate_store::{ReplyMode, Status, Store};
use tempfile::TempDir;

use super::error::Problem;
use super::{
    Backup, BackupError, BackupInfo, Consent, Content, HashCheck, Restore, RestoreError,
    RestoreOptions, Scratch, write,
};
use crate::continuous::{self, Key, is_archive};
use crate::data_dir::{files, is_empty};
use crate::initial_cluster::Cluster;

const CLUSTER: u64 = 0xc1;
const LEASE: i64 = 9;
const PARTIAL: &str = "member/snap/db.part";

/// The clock of a reader whose target has no temporary errors.
pub(super) struct NoWait;

impl quorate_archive::Clock for NoWait {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    async fn sleep(&self, _: Duration) {}

    fn on_retry(&self, cause: &quorate_archive::Error) {
        panic!("the error is not temporary: {cause}");
    }
}

pub(super) fn store(puts: usize) -> Store {
    let mut store = Store::new();
    store.grant_lease(LeaseGrantRequest { id: LEASE, ttl: 60 }).unwrap();

    for number in 0..puts {
        let key = format!("{:05}", number % 1_000).into();
        let put =
            PutRequest { key, value: vec![7; 100].into(), lease: LEASE, ..PutRequest::default() };
        store.put(&put, ReplyMode::NoReply).unwrap();
    }
    store
}

pub(super) fn info() -> BackupInfo {
    let member = Member { id: 1, name: "n1".into(), ..Member::default() };
    let last_included = EntryId::new(Term::new(3), Index::new(40));
    BackupInfo { cluster: CLUSTER, member: 1, members: vec![member], last_included }
}

fn bytes(store: &Store) -> Vec<u8> {
    bytes_with(store, &Topics::new())
}

pub(super) fn content(store: &Store, topics: &Topics) -> Content {
    Content {
        version: Version { release: Release::CURRENT, machine: 0 },
        store: store.snapshot(),
        topics: topics.snapshot(),
        auth: Default::default(),
        deltas: None,
        missing: Vec::new(),
    }
}

fn bytes_with(store: &Store, topics: &Topics) -> Vec<u8> {
    write(&content(store, topics), info(), Vec::new()).unwrap()
}

/// Returns two topics, one of which has messages.
pub(super) fn topics() -> Topics {
    let mut topics = Topics::new();
    for topic in ["b", "a"] {
        topics
            .create(
                &CreateTopicRequest { topic: topic.into(), ..Default::default() },
                quorate_queue::Caller::Anyone,
            )
            .unwrap();
    }

    let messages = vec!["one".into(), "two".into()];
    let append = AppendRequest { topic: "b".into(), messages, ..Default::default() };
    topics.append(&append, Proposal::default()).unwrap();
    topics
}

/// Writes `bytes` to a file in a temporary directory.
fn file(bytes: &[u8]) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    fs::write(&path, bytes).unwrap();
    (directory, path)
}

fn load_valid(path: &Path) -> Backup {
    Backup::load(path, HashCheck::Verify).unwrap()
}

fn load(bytes: &[u8]) -> Result<Backup, BackupError> {
    let (_directory, path) = file(bytes);
    let loaded = Backup::load(&path, HashCheck::Verify);

    if let Err(error) = &loaded {
        let text = error.to_string();
        assert!(text.starts_with(path.to_str().unwrap()) && text.contains("; "), "{text}");
        assert!(!text.contains('\n'), "{text}");
    }
    loaded
}

#[test]
fn a_backup_round_trips_with_its_metadata() {
    for puts in [0, 1, 5_000] {
        let store = store(puts);
        let bytes = bytes(&store);
        assert_eq!(bytes.len() % 512, 32, "etcd's clients detect the checksum by the length");
        let backup = load(&bytes).unwrap();

        assert_eq!(backup.store.state_hash(), store.state_hash());
        assert_eq!(backup.store.status(), store.status());
        assert_eq!(backup.store.reader().lease_keys(LEASE).unwrap().len(), puts.min(1_000));
        assert_eq!(backup.source, Some(info()));
        assert_eq!(backup.bytes, u64::try_from(bytes.len()).unwrap());
        assert!(backup.written_by.starts_with("quorate "), "{}", backup.written_by);
    }
}

#[test]
fn topics_round_trip_and_are_omitted_if_unused() {
    let store = store(3);
    let topics = topics();

    let with = load(&bytes_with(&store, &topics)).unwrap();
    assert_eq!(with.topics.state_hash(), topics.state_hash());
    assert_eq!(with.topics.reader().topics(), topics.reader().topics());
    assert_eq!(with.topics.reader().peek("b", 9), topics.reader().peek("b", 9));
    assert_eq!(with.store.state_hash(), store.state_hash());

    let without = load(&bytes(&store)).unwrap();
    assert!(without.topics.snapshot().is_untouched());
    assert_eq!(without.store.state_hash(), store.state_hash());
}

/// To save a new release, run this test with `QUORATE_SAVE_RELEASE=1`.
#[test]
fn the_backup_of_each_release_is_read_and_reproduced() {
    let store = store(20);
    let topics = topics();
    let mut auth = quorate_auth::Auth::new();
    let password_hash = quorate_auth::PasswordHash::from_bcrypt(b"hash");
    auth.apply(quorate_auth::Command::Bootstrap { password_hash }).unwrap();

    let content = Content { auth: auth.view(), ..content(&store, &topics) };
    let written = write(&content, info(), Vec::new()).unwrap();

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let current = root.join(Version { release: Release::CURRENT, machine: 0 }.to_string());
    if !current.exists() {
        let text = "the current release is not saved; run this test with QUORATE_SAVE_RELEASE=1";
        assert!(std::env::var_os("QUORATE_SAVE_RELEASE").is_some(), "{text}");
        fs::create_dir_all(&root).unwrap();
        fs::write(&current, &written).unwrap();
    }

    for file in fs::read_dir(root).unwrap() {
        let file = file.unwrap();
        let backup = load_valid(&file.path());
        assert_eq!(file.file_name().to_str(), Some(&*backup.version.to_string()));
        assert_eq!(backup.store.state_hash(), store.state_hash());
        assert_eq!(backup.topics.state_hash(), topics.state_hash());
        assert_eq!(backup.auth.state_hash(), auth.view().state_hash());
        assert_eq!(backup.source, Some(info()));
    }

    // The metadata names the program, so only the state must be equal.
    let state = |backup: &[u8]| {
        let length = backup[backup.len() - 40..][..8].try_into().map(u64::from_le_bytes).unwrap();
        let mut source = SnapshotSource::open(backup, "", length).unwrap();
        let mut state = Vec::new();
        io::copy(&mut source, &mut state).unwrap();
        state
    };

    let advice = "see 'Change a format' in CONTRIBUTING.md";
    assert_eq!(state(&written), state(&fs::read(current).unwrap()), "{advice}");
}

#[test]
fn every_damaged_byte_is_noticed() {
    let valid = bytes_with(&store(3), &topics());
    for at in 0..valid.len() {
        let mut bytes = valid.clone();
        bytes[at] ^= 0x10;
        let backup = load(&bytes).unwrap();
        assert!(backup.check_complete().is_err(), "byte {at}");
        let line = backup.missing[0].to_string();
        assert!(line.starts_with("a part of the file"), "byte {at}");

        // Only the final checksum detects damage in the padding.
        let Some((_, rest)) = line.split_once("at offset ") else { continue };
        let offset: usize = rest.split(' ').next().unwrap().parse().unwrap();
        assert!(offset <= at || offset == valid.len() - 32, "byte {at}: {line}");
    }
}

/// Returns whether a file is rejected as truncated, or needs consent for that reason.
fn is_truncated(bytes: &[u8]) -> bool {
    let line = format!("a part of the file, which is truncated after {} bytes", bytes.len());

    match load(bytes) {
        Ok(backup) => backup.missing.first() == Some(&Loss::Recorded(line)),
        Err(error) => matches!(error.problem, Problem::Truncated { .. }),
    }
}

#[test]
fn a_truncated_or_extended_file_is_noticed() {
    let valid = bytes(&store(3));
    for length in 8..valid.len() {
        assert!(is_truncated(&valid[..length]), "{length} bytes");
    }

    for more in [1, 480, 512, 1024] {
        let bytes = [&valid[..], &vec![0; more]].concat();
        assert!(is_truncated(&bytes), "{more} more");
    }

    // Remove a whole sector from the middle, so that the file length is still plausible.
    let large = bytes(&store(2_000));
    let holed = [&large[..1024], &large[1024 + 512..]].concat();
    assert!(is_truncated(&holed));
}

#[test]
fn other_files_are_rejected() {
    for bytes in [&b""[..], b"quorsn", b"a text\n"] {
        assert!(matches!(load(bytes).unwrap_err().problem, Problem::NotABackup));
    }

    let missing = Backup::load(Path::new("/nowhere/backup"), HashCheck::Verify).unwrap_err();
    assert!(matches!(missing.problem, Problem::Read(_)), "{missing}");

    let directory = tempfile::tempdir().unwrap();
    let error = Backup::load(directory.path(), HashCheck::Verify).unwrap_err();
    assert!(matches!(error.problem, Problem::Read(_)), "{error}");
}

#[test]
fn the_directory_of_a_member_is_neither_kind_of_backup() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let copy = root.join("copy.db");
    for folder in [&files(root), &copy] {
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join("identity"), "").unwrap();
    }

    for path in [root.to_owned(), root.join("member"), files(root), copy] {
        assert!(!is_archive(path.to_str().unwrap()));
        let error = Backup::load(&path, HashCheck::Skip).unwrap_err();
        assert!(matches!(error.problem, Problem::MemberDirectory(_)), "{error}");
    }

    // A member may upload into its own data directory.
    fs::create_dir(root.join("00000000000000aa-plain")).unwrap();
    assert!(is_archive(root.to_str().unwrap()));
}

#[test]
fn a_pipe_is_not_reported_as_unreadable() {
    let (reader, _writer) = io::pipe().unwrap();
    let pipe = fs::File::from(OwnedFd::from(reader));

    let loaded = Backup::read("pipe".as_ref(), pipe, HashCheck::Verify, &Scratch::default());
    assert!(matches!(loaded.unwrap_err().problem, Problem::NotSeekable));
}

#[test]
fn the_url_of_a_snapshot_file_is_explained() {
    let (_directory, path) = file(&bytes(&store(3)));
    let url = format!("file://{}", path.display());

    let key = Key::load(None).unwrap();
    let error = continuous::end(&url, &key).unwrap_err();
    assert!(error.to_string().contains("without file://"), "{error}");
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let mut bytes = bytes(&store(3));
    bytes[12] = 9;
    let crc = crc32c::crc32c(&bytes[12..128]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());

    let error = load(&bytes).unwrap_err();
    assert!(matches!(error.problem, Problem::Incompatible { version: 9, .. }), "{error}");
}

#[test]
fn a_backup_of_an_unsupported_version_names_the_release_that_it_needs() {
    let version = Version { release: Release::CURRENT.next(), machine: 0 };
    let content = Content { version, ..content(&store(3), &topics()) };
    let error = load(&write(&content, info(), Vec::new()).unwrap()).unwrap_err().to_string();
    assert!(error.ends_with(&format!("use quorate {version} or later")), "{error}");
}

#[test]
fn a_restored_cluster_begins_with_the_version_of_its_backup() {
    let founders = [Release::FIRST, Release::CURRENT.next()].map(|release| {
        let (directory, path) = file(&bytes(&store(3)));
        let version = Version { release, machine: 0 };
        let backup = Backup { version, ..load_valid(&path) };

        let mut founders = None;
        write_member(backup, &options(&directory, "new"), |_, _, members, _| {
            assert_eq!(members.version, version);
            founders = members.backup;
            Ok(())
        })
        .unwrap();
        founders
    });

    assert_ne!(founders[0], founders[1], "founders with different versions refuse each other");
}

fn options(directory: &TempDir, token: &str) -> RestoreOptions {
    RestoreOptions {
        name: "n1".into(),
        cluster: Cluster::parse("n1=http://a:1,n2=http://b:1", token).unwrap(),
        data_dir: directory.path().join("data"),
        revision_bump: Some(quorate_state::REVISION_BUMP),
        platform: quorate_node::internal::Platform::Real,
        consent: Consent::CompleteOnly,
    }
}

fn write_member(
    backup: Backup,
    options: &RestoreOptions,
    bootstrap: impl FnOnce(
        &Storage,
        Identity,
        Members,
        FirstCheckpoint<Storage>,
    ) -> Result<(), OpenError>,
) -> Result<Status, RestoreError> {
    Restore::begin(options)?.finish_with(backup, bootstrap)
}

/// Returns a function that writes the state to `path`.
fn bootstrap(path: PathBuf) -> impl FnOnce(WriteSnapshot) -> Result<(), OpenError> {
    move |body| {
        let mut bytes = Vec::new();
        body(&mut bytes)?;
        Ok(fs::write(path, bytes)?)
    }
}

#[test]
fn a_restore_bumps_the_revision_and_stores_the_members() {
    let (directory, path) = file(&bytes_with(&store(1_500), &topics()));

    let mut digests = Vec::new();
    for name in ["n1", "n2"] {
        let mut options = options(&directory, "new");
        options.name = name.into();
        options.data_dir = directory.path().join("missing/parent").join(name);
        let member = options.cluster.member(name).unwrap().id;
        let staging = options.data_dir.join(PARTIAL);
        let mut chains = Vec::new();

        let status = write_member(load_valid(&path), &options, |_, identity, members, body| {
            for history in body.checkpoint.chains.into_iter().flatten() {
                chains.push(vec![(history.encode)(Vec::new(), 0)?]);
            }

            assert_eq!((identity.cluster, identity.member), (options.cluster.id, member));
            let ids = options.cluster.members.iter().map(|member| NodeId::new(member.id));
            assert_eq!(members.membership, Membership::of_voters(ids));
            assert_eq!(members.contexts.len(), 2, "each member has its URLs");
            assert!(is_empty(&options.data_dir), "incomplete files are not visible");
            bootstrap(staging.join("state"))(body.checkpoint.head)
        });

        let status = status.unwrap();
        assert_eq!((status.revision, status.keys), (1_000_001_501, 1_000));
        assert_eq!(status.compacted, status.revision);
        assert!(!staging.exists());

        // A member's state machine must be able to read the restored state.
        let mut machine = ServerState::default();
        let body = fs::read(files(&options.data_dir).join("state")).unwrap();
        machine.restore_checkpoint(chains, Vec::new(), &mut &body[..]).unwrap();
        assert_eq!(machine.topics().state_hash(), topics().state_hash());
        digests.push(machine.digest());
    }

    assert_eq!(digests[0], digests[1], "all members restore the same state");
}

/// The data directory may be a mount point, so a restore must fill it instead of replacing it. Its
/// inode must not change.
#[test]
fn a_directory_that_exists_stays_the_same_one() {
    let (directory, path) = file(&bytes(&store(3)));
    let options = options(&directory, "new");
    fs::create_dir_all(options.data_dir.join("lost+found")).unwrap();
    let inode = fs::metadata(&options.data_dir).unwrap().ino();

    let data_dir = options.data_dir.clone();
    let write = |_: &_, _, _, body: FirstCheckpoint<_>| {
        bootstrap(data_dir.join(PARTIAL).join("state"))(body.checkpoint.head)
    };
    write_member(load_valid(&path), &options, write).unwrap();

    assert_eq!(fs::metadata(&options.data_dir).unwrap().ino(), inode);
    assert!(files(&options.data_dir).join("state").exists());
}

#[test]
fn a_restore_without_a_bump_keeps_the_history() {
    let (directory, path) = file(&bytes(&store(1_500)));
    let options = RestoreOptions { revision_bump: Some(0), ..options(&directory, "new") };
    let status = write_member(load_valid(&path), &options, |_, _, _, _| Ok(())).unwrap();
    assert_eq!((status.revision, status.compacted, status.versions), (1_501, -1, 1_500));
}

#[test]
fn a_rejected_restore_changes_nothing() {
    let (directory, path) = file(&bytes(&store(3)));
    let rejected = |options: &RestoreOptions| {
        let before = fs::read_dir(directory.path()).unwrap().count();
        let backup = load_valid(&path);
        let error = write_member(backup, options, |_, _, _, _| panic!("not rejected")).unwrap_err();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), before);
        error
    };

    let unknown_name = RestoreOptions { name: "n3".into(), ..options(&directory, "new") };
    assert!(matches!(rejected(&unknown_name), RestoreError::Cluster(_)));

    for revision_bump in [Some(-1), Some(i64::MAX)] {
        let error = rejected(&RestoreOptions { revision_bump, ..options(&directory, "new") });
        assert!(
            error.to_string().contains("--bump-revision: cannot advance revision 4"),
            "{error}"
        );
    }

    let taken = options(&directory, "new");
    fs::create_dir_all(files(&taken.data_dir)).unwrap();
    fs::write(files(&taken.data_dir).join("log-0000000000000002.seg"), "precious").unwrap();
    assert!(matches!(rejected(&taken), RestoreError::NotEmpty { .. }));
    assert_eq!(
        fs::read(files(&taken.data_dir).join("log-0000000000000002.seg")).unwrap(),
        b"precious"
    );
}

#[test]
fn a_disk_that_fails_leaves_only_an_empty_directory_and_may_be_tried_again() {
    let (directory, path) = file(&bytes(&store(3)));
    let options = options(&directory, "new");

    // These are the leftovers of an interrupted attempt. Only their directory must stay.
    let partial = options.data_dir.join(PARTIAL);
    fs::create_dir_all(&partial).unwrap();
    fs::write(partial.join("leftover"), "").unwrap();
    drop(Restore::begin(&options).unwrap());
    assert_eq!(fs::read_dir(&partial).unwrap().count(), 0);

    fs::remove_dir_all(&options.data_dir).unwrap();
    let full = |_: &_, _, _, _| Err(OpenError::Snapshots(io::ErrorKind::StorageFull.into()));
    let error = write_member(load_valid(&path), &options, full).unwrap_err();
    assert!(matches!(error, RestoreError::NoSpace { .. }), "{error}");
    assert_eq!(fs::read_dir(&partial).unwrap().count(), 0);

    write_member(load_valid(&path), &options, |_, _, _, _| Ok(())).unwrap();
    assert!(files(&options.data_dir).is_dir() && !partial.exists());
}

#[test]
fn a_section_with_an_unknown_version_is_refused() {
    let mut frames = quorate_codec::FrameWriter::new(Vec::new());
    frames.write(b"keys\x01\0\0\0", &Default::default(), true).unwrap();

    let error = snapshot::read(
        &mut &frames.into_inner()[..],
        Default::default(),
        &Store::new(),
        super::load_store,
    );
    let error = Problem::of_content(error.unwrap_err());
    assert!(matches!(error, Problem::Incompatible { version: 1 }), "{error:?}");
}

#[test]
fn a_backup_has_no_alarms() {
    let mut state = ServerState::default();
    let command = Command {
        index: Index::new(1),
        term: Term::new(1),
        incarnation: 1,
        body: Entry::new(RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false })
            .encode(),
        reply_mode: ReplyMode::NoReply,
    };
    state.apply(&[command], &mut Vec::new());
    assert!(!state.alarms().is_empty());

    let mut bytes = Vec::new();
    Content::of(&state).write_to(&mut bytes).unwrap();
    let loaded =
        snapshot::read(&mut &bytes[..], Default::default(), &Store::new(), super::load_store)
            .unwrap();
    assert!(loaded.alarms.is_empty());
}

#[test]
fn versions_that_exceed_the_memory_end_the_load_with_an_error() {
    // The file has this key once, and each version in memory has a copy.
    let mut store = Store::new();
    let put = PutRequest { key: vec![b'k'; 10_000].into(), ..PutRequest::default() };
    for _ in 0..200 {
        store.put(&put, ReplyMode::NoReply).unwrap();
    }
    let intact = bytes(&store);

    // The strict reader loads the first file, and the tolerant reader the second.
    for file in [&intact[..], &intact[..intact.len() - 1]] {
        let read = |memory_limit| {
            let scratch = Scratch::default().with_memory_limit(memory_limit);
            Backup::read(Path::new("backup"), io::Cursor::new(file), HashCheck::Verify, &scratch)
        };

        assert_eq!(read(3 << 20).unwrap().store.status(), store.status());
        let error = read(2 << 20).unwrap_err();
        assert!(matches!(error.problem, Problem::NoMemory(_)), "{error}");
    }
}
