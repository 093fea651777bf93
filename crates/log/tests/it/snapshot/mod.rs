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

pub const IDENTITY: Identity = Identity { cluster: 0xc1, member: 1, directory: 0xd1 };

/// The sizes specified in `docs/internals/snapshots.md`.
pub const PAYLOAD: usize = 64 << 10;
pub const HEADER: usize = 128;
pub const CHUNK_HEADER: usize = 16;
pub const FOOTER: usize = 64;

/// A size limit that no test file reaches.
pub const LIMIT: u64 = 1 << 30;

pub fn at(index: u64, term: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}

pub fn name(last_included: EntryId, ending: &str) -> String {
    let index = last_included.index.value();
    let term = last_included.term.value();
    format!("snapshot-{index:016x}-{term:016x}.{ending}")
}

/// Returns a body in which all chunks differ.
pub fn body(length: usize, seed: u64) -> Vec<u8> {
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
    pub fn new(index: u64, body_bytes: usize) -> Self {
        let body = body(body_bytes, index);
        Self { last_included: at(index, 2), meta: format!("members at {index}").into(), body }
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

    pub fn begin(&self, disk: &MemDisk) -> Result<SnapshotDownload<MemDisk>, SnapshotError> {
        let length = u64::try_from(self.bytes().len()).unwrap();
        SnapshotDownload::begin(disk, self.last_included, length, LIMIT)
    }

    /// Downloads the missing bytes in pieces and finishes the file.
    pub fn receive(
        &self,
        disk: &MemDisk,
        piece: usize,
    ) -> Result<SnapshotFile<MemDisk>, SnapshotError> {
        let mut part = self.begin(disk)?;
        send(&mut part, &self.bytes(), piece, u64::MAX)?;
        part.finish(IDENTITY)
    }

    /// Asserts that `file` holds exactly this snapshot.
    pub fn check(&self, file: &SnapshotFile<MemDisk>) {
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

/// Sends pieces until the download has `until` bytes or is complete.
pub fn send(
    part: &mut SnapshotDownload<MemDisk>,
    bytes: &[u8],
    piece: usize,
    until: u64,
) -> Result<(), SnapshotError> {
    while part.received() < until && !part.is_complete() {
        let from = usize::try_from(part.received()).unwrap();
        let to = bytes.len().min(from + piece);
        assert_eq!(part.write_at(part.received(), &bytes[from..to])?, Received::Accepted);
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

/// Calls `check` with many possible outcomes of a crash.
pub fn crash_in_many_ways(disk: &MemDisk, mut check: impl FnMut(&MemDisk)) -> u64 {
    const WAYS_MAX: u64 = 256;
    const SEEDS: u64 = 24;
    let mut crashes = 0;
    if disk.crash_ways() <= WAYS_MAX {
        let mut choices = Choices::first();
        loop {
            check(&disk.crash(&mut choices));
            crashes += 1;
            if !choices.advance() {
                return crashes;
            }
        }
    }
    check(&disk.crash(&mut Choices::first()));
    check(&disk.crash(&mut Choices::last()));
    (0..SEEDS).for_each(|seed| check(&disk.crash(&mut Choices::seeded(seed))));
    SEEDS + 2
}
