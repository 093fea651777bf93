//! Tests of snapshot files under crashes, damage and failing disks. This file holds the helpers.

mod crash;
mod damage;
mod directory;
mod download;
mod faults;
mod parts;
mod raw_body;
mod staged;
mod stream;
mod write;

use std::fmt;
use std::io::{self, Read, Write};

use quorate_log::{
    Choices, Identity, MemDisk, Received, SnapshotDownload, SnapshotError, SnapshotFile,
    SnapshotWriter, snapshots,
};
use quorate_raft::{EntryId, Index, Term};

use crate::disk::MemDiskExt;

pub const IDENTITY: Identity = Identity { cluster: 0xc1, member: 1, directory: 0xd1 };

/// The sizes specified in `docs/internals/snapshots.md`.
pub const PAYLOAD_BYTES: usize = 64 << 10;
pub const HEADER_BYTES: usize = 128;
pub const CHUNK_HEADER_BYTES: usize = 16;
pub const FOOTER_BYTES: usize = 64;

/// A size limit that no test file reaches.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

/// The size of the pieces in which a download receives its bytes.
#[derive(Clone, Copy)]
pub struct PiecesOf(pub usize);

/// The seed of [`random_bytes`].
#[derive(Clone, Copy)]
pub struct Seed(pub u64);

/// Returns the content of a leftover file that is not a valid snapshot.
pub fn junk() -> Vec<u8> {
    [1; 600].to_vec()
}

/// Changes the format version in the header of a snapshot, a segment or an identity file, and
/// corrects the checksum.
pub fn set_version(header: &mut [u8], version: u8) {
    header[12] = version;
    update_header_checksum(header);
}

/// Recomputes the checksum at offset 8 of a file header. It covers all later bytes of the header.
pub fn update_header_checksum(header: &mut [u8]) {
    let checksum = crc32c::crc32c(&header[12..]);
    header[8..12].copy_from_slice(&checksum.to_le_bytes());
}

/// Returns the last entry of [`Sample::at`].
pub fn end_at(index: u64) -> EntryId {
    EntryId::new(Term::new(2), Index::new(index))
}

/// Returns the name of a snapshot file with the extension `ending`.
pub fn name(last_included: EntryId, ending: &str) -> String {
    let index = last_included.index.value();
    let term = last_included.term.value();
    format!("snapshot-{index:016x}-{term:016x}.{ending}")
}

/// Returns pseudorandom bytes, so that all chunks of a body differ.
pub fn random_bytes(length: usize, Seed(seed): Seed) -> Vec<u8> {
    let mut state = seed;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        state.to_be_bytes()[0]
    };
    (0..length).map(next).collect()
}

/// The content of a test snapshot.
#[derive(Clone, PartialEq, Eq)]
pub struct Sample {
    pub last_included: EntryId,
    pub meta: Vec<u8>,
    pub body: Vec<u8>,
}

impl Sample {
    /// Returns a snapshot with an empty body that ends at `index`, in term 2.
    pub fn at(index: u64) -> Self {
        let last_included = end_at(index);
        Self { last_included, meta: format!("members at {index}").into(), body: Vec::new() }
    }

    /// Sets a pseudorandom body, which depends on the index.
    pub fn with_body_bytes(self, length: usize) -> Self {
        let body = random_bytes(length, Seed(self.last_included.index.value()));
        Self { body, ..self }
    }

    pub fn write(&self, disk: &MemDisk) -> io::Result<SnapshotFile<MemDisk>> {
        let mut writer = SnapshotWriter::create(disk, IDENTITY, self.last_included, &self.meta)?;
        writer.write_all(&self.body)?;
        writer.finish()
    }

    /// Returns the encoded file.
    pub fn bytes(&self) -> Vec<u8> {
        let disk = MemDisk::new();
        self.write(&disk).unwrap();
        disk.content(&self.file()).unwrap()
    }

    /// Returns the final file name.
    pub fn file(&self) -> String {
        name(self.last_included, "snap")
    }

    /// Returns the file name during a download.
    pub fn part(&self) -> String {
        name(self.last_included, "part")
    }

    /// Starts or resumes the download of this snapshot.
    pub fn begin(&self, disk: &MemDisk) -> Result<SnapshotDownload<MemDisk>, SnapshotError> {
        let length = u64::try_from(self.bytes().len()).unwrap();
        SnapshotDownload::begin(disk, self.last_included, length, FILE_BYTES_MAX)
    }

    /// Downloads the missing bytes in pieces and finishes the file.
    pub fn receive(
        &self,
        disk: &MemDisk,
        pieces: PiecesOf,
    ) -> Result<SnapshotFile<MemDisk>, SnapshotError> {
        let mut download = self.begin(disk)?;
        send_rest(&mut download, &self.bytes(), pieces)?;
        download.finish(IDENTITY)
    }

    /// Asserts that `file` holds exactly this snapshot.
    pub fn assert_stored_in(&self, file: &SnapshotFile<MemDisk>) {
        assert_eq!(&Self::of(file), self);
    }

    pub fn of(file: &SnapshotFile<MemDisk>) -> Self {
        let body = read(file).unwrap();
        assert_eq!(u64::try_from(body.len()).unwrap(), file.body_bytes());

        Self { last_included: file.last_included(), meta: file.meta().to_vec(), body }
    }
}

impl fmt::Debug for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last_included, meta, body } = self;
        write!(f, "{last_included} {} {}:{:x}", meta.len(), body.len(), crc32c::crc32c(body))
    }
}

/// Sends pieces until the download is complete.
pub fn send_rest(
    download: &mut SnapshotDownload<MemDisk>,
    bytes: &[u8],
    pieces: PiecesOf,
) -> Result<(), SnapshotError> {
    send_until(download, bytes, u64::MAX, pieces)
}

/// Sends pieces until the download has at least `until` bytes or is complete.
pub fn send_until(
    download: &mut SnapshotDownload<MemDisk>,
    bytes: &[u8],
    until: u64,
    PiecesOf(piece): PiecesOf,
) -> Result<(), SnapshotError> {
    while download.received() < until && !download.is_complete() {
        let from = usize::try_from(download.received()).unwrap();
        let to = bytes.len().min(from + piece);
        let outcome = download.write_at(download.received(), &bytes[from..to])?;
        assert_eq!(outcome, Received::Accepted);
    }

    Ok(())
}

/// Reads the body in pieces that are not aligned with the chunks.
pub fn read(file: &SnapshotFile<MemDisk>) -> io::Result<Vec<u8>> {
    let mut reader = file.reader();
    let mut body = Vec::new();
    let mut piece = [0; 10_007];
    loop {
        match reader.read(&mut piece)? {
            0 => return Ok(body),
            count => body.extend_from_slice(&piece[..count]),
        }
    }
}

/// Returns all snapshots in the directory, newest first. Each must be valid.
pub fn listed(disk: &MemDisk) -> Vec<Sample> {
    let found = snapshots(disk, IDENTITY).unwrap();
    found.iter().map(|found| Sample::of(found.file.as_ref().unwrap())).collect()
}

/// Calls `check` with all outcomes of a crash, or with a sample of many. Returns their number.
pub fn crash_in_many_ways(disk: &MemDisk, mut check: impl FnMut(&MemDisk)) -> u64 {
    const WAYS_MAX: u64 = 256;
    const SEEDS: u64 = 24;

    if disk.crash_ways() <= WAYS_MAX {
        let crashes = disk.all_crashes();
        crashes.iter().for_each(check);
        return crashes.len().try_into().unwrap();
    }

    check(&disk.crash_losing_unsynced());
    check(&disk.crash_keeping_unsynced());
    (0..SEEDS).for_each(|seed| check(&disk.crash(&mut Choices::seeded(seed))));
    SEEDS + 2
}
