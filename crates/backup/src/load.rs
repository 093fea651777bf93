//! Reading a backup.
//!
//! A native backup is a snapshot file with a trailer, and is read in one pass. Each chunk is
//! verified while the store is built, so errors include the offset of the damage. The final SHA-256
//! also covers the padding and the length field.

use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::path::Path;

use prost::Message;
use quorate_codec::{Survey, escape_frames};
use quorate_log::SnapshotSource;
use quorate_proto::backup::Backup as Meta;
use quorate_queue::Topics;
use quorate_state::salvage::{Loss, remove_lost_values};
use quorate_state::snapshot::{self, Files};
use quorate_state::space::Usage;
use quorate_store::{Estimate, Store};

use super::checksum::Hashing;
use super::data_dir::reject_member_directory;
use super::error::{BackupError, Problem};
use super::etcd::Keys;
use super::framing::{Lengths, supported_version};
use super::{
    BUFFER_BYTES, Backup, BackupInfo, HashCheck, LENGTH_BYTES, SHA_BYTES, Scratch, etcd,
    load_store, padding, salvage,
};

/// The first bytes of a snapshot file.
const MAGIC: &[u8] = b"quorsn\r\n";

/// The number of bytes needed to recognize either format.
const HEAD_BYTES: u64 = 20;

/// The format of a backup file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Native,
    Etcd,
}

impl Format {
    /// Recognizes the format by the first bytes of the file.
    pub(super) fn of(file: &mut (impl Read + Seek)) -> Result<Self, Problem> {
        let mut head = Vec::new();
        file.rewind()?;
        let head_read = file.by_ref().take(HEAD_BYTES).read_to_end(&mut head);
        if etcd::is_database(&head) {
            return Ok(Self::Etcd);
        }

        // If the start of a native backup is damaged, its trailer still identifies it.
        if !head.starts_with(MAGIC) && Lengths::read(file).is_err() {
            head_read?;
            return Err(Problem::NotABackup);
        }
        Ok(Self::Native)
    }
}

/// The form in which a load expects the frames of a native backup.
#[derive(Clone, Copy)]
enum Frames {
    Escaped,
    Unescaped,
}

impl Backup {
    /// Reads a backup in the native format or in etcd's.
    ///
    /// # Errors
    /// Fails if the file is unreadable, not a backup, truncated, damaged, or from another version.
    pub fn load(path: &Path, check: HashCheck) -> Result<Self, BackupError> {
        Self::load_with(path, check, &Scratch::near(path), |file, _| file)
    }

    /// Works like [`load`](Self::load), but reads through the result of `wrap`, for example to show
    /// the progress. `wrap` receives the open file and its length.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load).
    pub fn load_with<R: Read + Seek>(
        path: &Path,
        check: HashCheck,
        scratch: &Scratch,
        wrap: impl FnOnce(File, u64) -> R,
    ) -> Result<Self, BackupError> {
        reject_member_directory(path)?;

        let unreadable = |error| BackupError::new(path, Problem::Read(error));
        let file = File::open(path).map_err(unreadable)?;
        let bytes = file.metadata().map_err(unreadable)?.len();
        Self::read(path, wrap(file, bytes), check, scratch)
    }

    /// Reads a backup from any source. `path` is used only as its name.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load).
    pub fn read(
        path: &Path,
        file: impl Read + Seek,
        check: HashCheck,
        scratch: &Scratch,
    ) -> Result<Self, BackupError> {
        Self::read_any(file, check, scratch).map_err(|problem| BackupError::new(path, problem))
    }

    /// Measures a snapshot of etcd without loading its keys and leases, which the returned backup
    /// lacks. `path` is used only as its name.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load), but does not detect a gap in the history of one key.
    pub fn estimate(path: &Path, file: File) -> Result<(Self, Estimate), BackupError> {
        let mut estimate = Estimate::default();
        let backup = etcd::read(file, HashCheck::Verify, Keys::Measure(&mut estimate))
            .map_err(|problem| BackupError::new(path, problem))?;

        // So far, the estimate covers only the store. The quota also counts the topics, the users,
        // and the fixed size of an empty state.
        let data = backup.topics.usage() + backup.auth.usage();
        let other_bytes = Usage { data, ..Usage::default() }.used();
        estimate.usage += other_bytes;
        estimate.usage_live += other_bytes;

        Ok((backup, estimate))
    }

    /// Reads a backup in either format.
    fn read_any(
        mut file: impl Read + Seek,
        check: HashCheck,
        scratch: &Scratch,
    ) -> Result<Self, Problem> {
        if Format::of(&mut file)? == Format::Etcd {
            return etcd::read(file, check, Keys::Load(scratch));
        }

        let intact = match Self::read_native(&mut file, Frames::Escaped, scratch) {
            Err(problem) if problem.is_decode_error() => survey(&mut file)
                .retry(problem, || Self::read_native(&mut file, Frames::Unescaped, scratch)),
            result => result,
        };
        intact.or_else(|problem| salvage::file::read(file, problem, scratch))
    }

    /// Reads a backup in quorate's own format, and verifies its version, metadata and checksum.
    fn read_native(
        mut file: impl Read + Seek,
        frames: Frames,
        scratch: &Scratch,
    ) -> Result<Self, Problem> {
        let Lengths { backup_bytes, snapshot_bytes } = Lengths::read(&mut file)?;
        let hashing = Hashing::new(BufReader::with_capacity(BUFFER_BYTES, file));
        let mut source = SnapshotSource::open(hashing, "the backup", snapshot_bytes)
            .map_err(Problem::of_snapshot)?;

        // The version is checked before the body, which another release may encode differently.
        let meta = Meta::decode(source.meta())
            .map_err(|error| Problem::content(format!("invalid metadata: {error}")))?;
        let version = supported_version(&meta)?;

        // Unlike a checkpoint, a backup contains its deltas, so it needs no other files.
        let mut store = scratch.store();
        let read = |body: &mut dyn Read| snapshot::read(body, Files::default(), &store, load_store);
        let loaded = match frames {
            Frames::Escaped => read(&mut source),
            Frames::Unescaped => read(&mut escape_frames(&mut source)),
        };
        let loaded = loaded.map_err(Problem::of_content)?;

        let mut topics = Topics::new();
        store.replace(loaded.store);
        topics.replace(loaded.topics);
        check_metadata(&meta, &store, &topics)?;

        // The store only marks an invalid value file, and would fail later at a read of it.
        if 0 < store.reader().files_status().damaged_files {
            return Err(Problem::content("a section with values is invalid"));
        }

        let info = BackupInfo {
            cluster: source.cluster(),
            member: meta.member,
            members: meta.members,
            last_included: source.last_included(),
        };

        // The SHA-256 also covers the padding and the length field, which are still unread.
        let unread = padding(snapshot_bytes) + LENGTH_BYTES;
        source.into_inner().verify(unread, backup_bytes - SHA_BYTES)?;

        // The member that wrote the backup may have lacked some values.
        let mut missing = Vec::from_iter(loaded.missing.into_iter().map(Loss::Recorded));
        remove_lost_values(&mut store, &mut missing);

        Ok(Self {
            missing,
            bytes: backup_bytes,
            source: Some(info),
            written_by: meta.written_by,
            version,
            warnings: Vec::new(),
            revision_max: None,
            store,
            topics,
            auth: loaded.auth,
        })
    }
}

/// Determines the form of the frames in a native backup. One that cannot be opened is damaged, and
/// so is never read as unescaped.
fn survey(mut file: impl Read + Seek) -> Survey {
    let Ok(lengths) = Lengths::read(&mut file) else { return Survey::Escaped };

    let file = BufReader::with_capacity(BUFFER_BYTES, file);
    let source = SnapshotSource::open(file, "the backup", lengths.snapshot_bytes);
    source.map_or(Survey::Escaped, Survey::of)
}

/// Checks that the loaded state has the revisions and the counts that the metadata announces.
fn check_metadata(meta: &Meta, store: &Store, topics: &Topics) -> Result<(), Problem> {
    let topics = topics.status();
    let topics_match = meta.topics == topics.topics && meta.messages == topics.messages;

    let store = store.status();
    let store_matches = meta.revision == store.revision
        && meta.compacted == store.compacted
        && meta.keys == store.keys;

    if !topics_match || !store_matches {
        return Err(Problem::content("the data does not match the metadata"));
    }
    Ok(())
}
