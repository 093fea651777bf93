//! Opening a log: locking, checking the identity, recovering, and starting a new incarnation.
//!
//! **Invariants.** The identity file is created last, so a directory with an identity file holds a
//! fully created log. Each opening starts an *incarnation*, whose first record is durable before
//! any other record is written.

use std::fmt;
use std::io;

use bytes::Bytes;
use quorate_raft::{EntryId, HardState, Index, Run};

use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, OpenError};
use crate::format::{
    DIRECTORY_VERSION, IDENTITY_BYTES, IDENTITY_FILE, IDENTITY_FILE_NEW, IdentityFile, Position,
    QUARANTINE_FILE, SEAL_FILE, Salt, segment_number,
};
use crate::log::{InitialState, Log};
use crate::options::{Identity, Options};
use crate::recovery::Recovery;
use crate::recovery::anchor::{AnchorRead, Survey};
use crate::recovery::contents::is_unused;
use crate::segments::index::Records;
use crate::segments::writer::Writer;

/// The content of the log when it was opened.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The latest term and vote.
    pub hard_state: HardState,
    /// The entry just before the first one, or [`EntryId::ZERO`] if the log starts at index 1. If
    /// no snapshot covers the base, the member has lost entries and must not start.
    pub base: EntryId,
    /// The terms of the entries after the base.
    pub runs: Vec<Run>,
    /// The bodies of the membership entries after the base, by index.
    pub memberships: Vec<(Index, Bytes)>,
    /// Findings to report to the operator.
    pub notes: Vec<Note>,
    /// True if the log was newly created.
    pub created: bool,
    /// A number that starts at 1 and increases each time the log is opened. It may skip values.
    pub incarnation: u64,
}

/// A finding of recovery that requires no action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// An incomplete write was dropped. Unless the disk lost synced data, a crash interrupted it.
    TornTail {
        /// The path of the file.
        file: String,
        /// The offset at which the log now ends.
        offset: u64,
        /// The kind of damage.
        what: FormatError,
    },
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TornTail { file, offset, what } => write!(
                f,
                "dropped an incomplete write from {file} at offset {offset} \
                 ({what})"
            ),
        }
    }
}

impl<D: Disk> Log<D> {
    /// Opens the log of the member `identity`, or creates it if the directory is empty.
    ///
    /// # Panics
    /// If `options` contradict each other.
    pub fn open(
        disk: D,
        identity: Identity,
        options: Options,
    ) -> Result<(Self, Recovered), OpenError> {
        options.check();
        let lock = lock(&disk)?;

        let names = disk.list().map_err(io_error(&disk, ""))?;
        let segments: Vec<u32> = names.iter().filter_map(|name| segment_number(name)).collect();
        let writer = Writer::new(disk.clone(), lock, options);

        // Recover the log if the identity file exists. The identity file is created last, so it
        // proves that a complete log existed.
        if names.iter().any(|name| name == IDENTITY_FILE) {
            let salt = check_identity(&disk, IDENTITY_FILE, identity)?;
            let recovery = Recovery::run(&disk, identity, salt, &segments)?;
            return Self::resume(identity, options, recovery, writer);
        }

        // Refuse to create a log if other files show that one was in use. Only its identity file
        // was then lost, and a new log would make the member forget its vote and entries.
        if !is_unused(&disk, &names, &segments)? {
            let file = disk.path_of(IDENTITY_FILE);
            return Err(OpenError::Damaged { file, offset: 0, what: FormatError::Missing });
        }

        // Remove the seal file of a deleted log. It would make the new log look truncated after a
        // crash.
        if names.iter().any(|name| name == SEAL_FILE) {
            remove_durably(&disk, SEAL_FILE)?;
        }

        Self::create(&disk, identity, options, writer)
    }

    /// Opens a log that [`Self::open`] found damaged or unreadable, provided that the snapshot that
    /// ends at `covered` includes all damaged entries. Returns `None` otherwise.
    ///
    /// The opened log starts at or shortly before the end of that snapshot. The last vote may be
    /// lost, so only the sole voter of a cluster may continue with the result.
    ///
    /// # Errors
    /// Fails like [`Self::open`], except for damage and failed reads of segments.
    pub fn open_after(
        disk: D,
        identity: Identity,
        options: Options,
        covered: EntryId,
    ) -> Result<Option<(Self, Recovered)>, OpenError> {
        options.check();
        let lock = lock(&disk)?;

        let names = disk.list().map_err(io_error(&disk, ""))?;
        let segments: Vec<u32> = names.iter().filter_map(|name| segment_number(name)).collect();

        // Give up without an identity file. The log's owner is then unknown, and no snapshot can
        // change that.
        if !names.iter().any(|name| name == IDENTITY_FILE) {
            return Ok(None);
        }
        let salt = check_identity(&disk, IDENTITY_FILE, identity)?;

        let survey = Survey::run(&disk, identity, salt, &segments, covered)?;
        let mut recovery = Recovery::begin(&disk, salt, &segments)?;
        match recovery.read_from_anchor(&disk, identity, &segments, &survey) {
            Ok(AnchorRead::Complete) => {}
            // Give up without an anchor, or with damage after it. Entries that the snapshot does
            // not cover may then be lost.
            Ok(AnchorRead::NoAnchor)
            | Err(OpenError::Damaged { .. } | OpenError::Unreadable { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }

        let writer = Writer::new(disk, lock, options);
        Self::resume(identity, options, recovery, writer).map(Some)
    }

    /// Creates an empty log. The identity file is written last.
    pub(crate) fn create(
        disk: &D,
        identity: Identity,
        options: Options,
        writer: Writer<D>,
    ) -> Result<(Self, Recovered), OpenError> {
        let salt = Salt(disk.new_salt().map_err(io_error(disk, IDENTITY_FILE))?);
        let hard_state = HardState::default();
        let initial = InitialState {
            salt,
            records: Records::new(1, EntryId::ZERO),
            hard_state,
            incarnation: 1,
            tail: Position::new(1, 0),
        };

        // Sync the first segment before writing the identity file. An identity file without a
        // segment would look like a lost log.
        let mut log = Self::new(identity, options, initial, writer);
        log.begin_incarnation()?;
        write_identity(disk, IdentityFile { identity, salt })?;

        let recovered = Recovered {
            hard_state,
            base: EntryId::ZERO,
            runs: Vec::new(),
            memberships: Vec::new(),
            notes: Vec::new(),
            created: true,
            incarnation: 1,
        };
        Ok((log, recovered))
    }

    /// Makes a recovered log durable, and starts its next incarnation.
    fn resume(
        identity: Identity,
        options: Options,
        recovery: Recovery,
        writer: Writer<D>,
    ) -> Result<(Self, Recovered), OpenError> {
        // Make the recovered records durable before writing a new one. The `synced` field of the
        // new record claims that all earlier records are durable.
        recovery.rewrite_tail(writer.disk())?;
        recovery.mark_finished_segment(writer.disk())?;

        // Start a new incarnation, so that the next recovery can tell new records from the remains
        // of a torn write that this recovery has dropped.
        let incarnation = recovery.next_incarnation();
        let recovered = Recovered {
            hard_state: recovery.hard_state,
            base: recovery.records.base(),
            runs: recovery.records.runs(),
            memberships: recovery.memberships,
            notes: recovery.notes,
            created: false,
            incarnation: u64::from(incarnation),
        };

        let initial = InitialState {
            salt: recovery.salt,
            records: recovery.records,
            hard_state: recovery.hard_state,
            incarnation,
            tail: recovery.tail,
        };

        let mut log = Self::new(identity, options, initial, writer);
        log.begin_incarnation()?;
        Ok((log, recovered))
    }

    /// Persists the first record of this incarnation in a sync of its own.
    fn begin_incarnation(&mut self) -> Result<(), OpenError> {
        self.append_opened();
        let job = self.begin_sync().expect("a record is pending and no job is in progress");
        let synced = job.run().map_err(|failure| failure.into_open())?;
        self.finish_sync(synced);
        Ok(())
    }
}

/// Returns the identity of the log in a directory, even if the log is quarantined.
///
/// # Errors
/// If the identity file is damaged or from another version, or if the disk fails.
pub fn identity<D: Disk>(disk: &D) -> Result<Option<Identity>, OpenError> {
    Ok(identity_file(disk)?.map(|file| file.identity))
}

/// Works like [`identity`], but also returns the salt.
pub(super) fn identity_file<D: Disk>(disk: &D) -> Result<Option<IdentityFile>, OpenError> {
    let names = disk.list().map_err(io_error(disk, ""))?;
    let exists = |file: &&str| names.iter().any(|name| name == *file);
    let name = [IDENTITY_FILE, QUARANTINE_FILE].into_iter().find(exists);
    name.map(|name| read_identity(disk, name)).transpose()
}

fn remove_durably<D: Disk>(disk: &D, name: &str) -> Result<(), OpenError> {
    disk.remove(name).map_err(io_error(disk, name))?;
    disk.sync_dir().map_err(io_error(disk, ""))
}

/// Locks a directory, as an open log does.
///
/// # Errors
/// Fails if another process has the lock, or if the disk fails.
pub fn lock<D: Disk>(disk: &D) -> Result<D::Lock, OpenError> {
    disk.lock().map_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            OpenError::Locked { directory: disk.path_of("") }
        } else {
            OpenError::Io { file: disk.path_of(""), error }
        }
    })
}

/// Checks that the identity file `name` holds `expected`, and returns its salt.
pub(crate) fn check_identity<D: Disk>(
    disk: &D,
    name: &str,
    expected: Identity,
) -> Result<Salt, OpenError> {
    let IdentityFile { identity: found, salt } = read_identity(disk, name)?;
    if found != expected {
        return Err(OpenError::Foreign { file: disk.path_of(name), found, expected });
    }
    Ok(salt)
}

fn read_identity<D: Disk>(disk: &D, name: &str) -> Result<IdentityFile, OpenError> {
    let file = disk.open(name).map_err(io_error(disk, name))?;
    let mut bytes = [0; IDENTITY_BYTES];
    let read = file.read_at(&mut bytes, 0).map_err(io_error(disk, name))?;

    IdentityFile::decode(&bytes[..read]).map_err(|what| {
        let file = disk.path_of(name);
        let offset = 0;
        match what {
            FormatError::Version(found) => OpenError::of_version(file, found, DIRECTORY_VERSION),
            FormatError::Blank
            | FormatError::Checksum
            | FormatError::Missing
            | FormatError::Misplaced
            | FormatError::Stale
            | FormatError::OutOfOrder
            | FormatError::OutOfRange
            | FormatError::Entries
            | FormatError::Kind => OpenError::Damaged { file, offset, what },
        }
    })
}

fn write_identity<D: Disk>(disk: &D, content: IdentityFile) -> Result<(), OpenError> {
    let in_file = || io_error(disk, IDENTITY_FILE_NEW);
    let file = disk.create(IDENTITY_FILE_NEW).map_err(in_file())?;
    file.write_at(&content.encode(), 0).map_err(in_file())?;
    file.sync_data().map_err(in_file())?;

    disk.rename(IDENTITY_FILE_NEW, IDENTITY_FILE).map_err(in_file())?;
    disk.sync_dir().map_err(io_error(disk, ""))
}

/// Returns a function that converts an I/O error on file `name` to an [`OpenError`].
pub(crate) fn io_error<D: Disk>(disk: &D, name: &str) -> impl FnOnce(io::Error) -> OpenError {
    move |error| {
        let file = disk.path_of(name);
        if crate::error::is_full(&error) {
            OpenError::Full { file, error }
        } else {
            OpenError::Io { file, error }
        }
    }
}
