//! The content of a [`crate::MemDisk`] file: the visible bytes, and the versions a crash may leave.
//!
//! Only the visible bytes are stored in full. Other versions are stored as differences, so a sync
//! copies nothing. This matters because a simulator syncs millions of times.
//! - A write saves a copy of each sector that it overwrites. After `n` unsynced writes, a sector
//!   has `n` saved versions plus its latest version. The oldest saved version is the durable one. A
//!   sync discards the saved versions and reuses their memory.
//! - The latest version is the one that a sync would persist, and normally equals the visible
//!   bytes. A sector is *stale* if its last write was lost or was dropped by a failed sync. Its
//!   latest version then differs from the visible bytes and is stored separately.
//!
//! **Invariant.** Bytes past the end of `held` are zero in every version of every sector.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::disk::memory::crash::Choices;
use crate::format::wide;

/// The unit in which a crash keeps or loses written data.
pub(crate) const SECTOR_BYTES: usize = 512;

type Sector = [u8; SECTOR_BYTES];

#[derive(Clone, Debug, Default)]
pub(crate) struct Content {
    /// The visible bytes, up to the last one written. The rest of the file reads as zeros.
    held: Vec<u8>,
    length: usize,
    length_durable: usize,
    /// The writes since the last sync, in order.
    writes: Vec<Write>,
    /// The previous content of the sectors that `writes` overwrote.
    saved: Vec<u8>,
    /// The latest version of each stale sector.
    stale: BTreeMap<usize, Box<Sector>>,
}

/// An unsynced write.
#[derive(Clone, Debug)]
struct Write {
    /// The sectors it touched.
    sectors: Range<usize>,
    /// The range of `Content::saved` that holds the previous versions of these sectors. If the
    /// range is shorter than the sectors, the remaining bytes are zero.
    saved: Range<usize>,
}

impl Content {
    /// Creates a file with durable content.
    pub(crate) fn durable(bytes: Vec<u8>) -> Self {
        Self { length: bytes.len(), length_durable: bytes.len(), held: bytes, ..Self::default() }
    }

    pub(crate) const fn length(&self) -> usize {
        self.length
    }

    /// Returns all visible bytes.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length];
        self.read(&mut bytes, 0);
        bytes
    }

    /// Reads visible bytes and returns the number read.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: usize) -> usize {
        let count = buffer.len().min(self.length.saturating_sub(offset));
        let held = self.held.get(offset..).unwrap_or_default();
        let copied = count.min(held.len());

        buffer[..copied].copy_from_slice(&held[..copied]);
        buffer[copied..count].fill(0);
        count
    }

    /// Writes to the simulated page cache.
    pub(crate) fn write(&mut self, bytes: &[u8], offset: usize) {
        if bytes.is_empty() {
            return;
        }

        let sectors = sectors(offset, bytes.len());
        let from = self.saved.len();
        self.saved.extend_from_slice(part_of(&self.held, &sectors));
        if !self.stale.is_empty() {
            for sector in sectors.clone() {
                if let Some(last) = self.stale.remove(&sector) {
                    put_sector(&mut self.saved[from..], sector - sectors.start, &last);
                }
            }
        }

        self.writes.push(Write { sectors, saved: from..self.saved.len() });
        self.put(bytes, offset);
    }

    /// Makes a write visible but never durable. A later write to one of its sectors persists that
    /// whole sector, including these bytes.
    pub(crate) fn write_lost(&mut self, bytes: &[u8], offset: usize) {
        for sector in sectors(offset, bytes.len()) {
            let held = &self.held;
            self.stale
                .entry(sector)
                .or_insert_with(|| Box::new(padded(part_of(held, &(sector..sector + 1)))));
        }

        self.put(bytes, offset);
    }

    /// Extends the file with zeros.
    pub(crate) fn extend(&mut self, length: usize) {
        self.length = self.length.max(length);
    }

    /// Simulates a successful sync.
    pub(crate) fn make_durable(&mut self) {
        self.length_durable = self.length;
        self.writes.clear();
        self.saved.clear();
    }

    /// Simulates a failed sync. The writes stay visible, but no later sync makes them durable.
    pub(crate) fn forget_writes(&mut self) {
        // Iterate backwards so that the oldest version of each sector, the durable one, wins.
        for write in self.writes.iter().rev() {
            for sector in write.sectors.clone() {
                self.stale.insert(sector, Box::new(self.overwritten(write, sector)));
            }
        }

        self.writes.clear();
        self.saved.clear();
    }

    /// Flips bits of a byte in every version of its sector. Returns false if `offset` is out of
    /// range.
    pub(crate) fn rot(&mut self, offset: usize, mask: u8) -> bool {
        if offset >= self.length {
            return false;
        }

        // Store the bytes up to `offset` first. The byte may be one of the trailing zeros, which
        // are not stored.
        self.held.resize(self.held.len().max(offset + 1), 0);
        self.held[offset] ^= mask;

        // Flip the byte in all other versions of the sector too. A crash may restore any of them,
        // and must not undo the damage.
        let sector = offset / SECTOR_BYTES;
        if let Some(last) = self.stale.get_mut(&sector) {
            last[offset % SECTOR_BYTES] ^= mask;
        }

        for write in self.writes.iter_mut().filter(|write| write.sectors.contains(&sector)) {
            let at = offset - write.sectors.start * SECTOR_BYTES;
            if at >= write.saved.len() {
                // The byte lies past the saved range, where zeros are not stored. Copy the range
                // and pad the copy with zeros up to that byte.
                let from = self.saved.len();
                self.saved.extend_from_within(write.saved.clone());
                self.saved.resize(from + at + 1, 0);
                write.saved = from..self.saved.len();
            }
            self.saved[write.saved.start + at] ^= mask;
        }

        true
    }

    /// Returns true if a crash could lose visible data.
    pub(crate) fn has_unsynced(&self) -> bool {
        self.length != self.length_durable || !self.writes.is_empty() || !self.stale.is_empty()
    }

    /// Returns the number of possible outcomes of [`Self::crash`].
    pub(crate) fn crash_ways(&self) -> u64 {
        let length = if self.length == self.length_durable { 1 } else { 2 };
        let saved = self.saved_versions();
        let sectors = by_sector(&saved).map(|versions| wide(versions.len() + 1));
        sectors.fold(length, u64::saturating_mul)
    }

    /// Returns the content after a power failure.
    pub(crate) fn crash(&self, choices: &mut Choices) -> Self {
        let is_length_kept = self.length != self.length_durable && choices.pick(2) == 1;
        let length = if is_length_kept { self.length } else { self.length_durable };

        let mut held = self.held.clone();
        for (&sector, last) in &self.stale {
            put_sector(&mut held, sector, last);
        }

        for versions in by_sector(&self.saved_versions()) {
            // Choose among the saved versions and the latest one.
            let kept = choices.pick(versions.len() + 1);
            if let Some(&(sector, write)) = versions.get(kept) {
                put_sector(&mut held, sector, &self.overwritten(&self.writes[write], sector));
            }
        }

        held.truncate(length);
        Self { held, length, length_durable: length, ..Self::default() }
    }

    fn put(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        self.extend(end);
        self.held.resize(self.held.len().max(offset), 0);

        let (inside, past_end) = bytes.split_at(bytes.len().min(self.held.len() - offset));
        self.held[offset..offset + inside.len()].copy_from_slice(inside);

        // Store the bytes past the end of `held` only if they are not all zeros. The log prefills
        // its segments with zeros, which would waste memory here.
        if past_end.chunks(SECTOR_BYTES).any(|part| *part != [0; SECTOR_BYTES][..part.len()]) {
            self.held.extend_from_slice(past_end);
        }
    }

    /// Returns a sorted `(sector, write)` pair for each sector of each unsynced write.
    fn saved_versions(&self) -> Vec<(usize, usize)> {
        let writes = self.writes.iter().enumerate();
        let mut versions: Vec<_> = writes
            .flat_map(|(at, write)| write.sectors.clone().map(move |sector| (sector, at)))
            .collect();
        versions.sort_unstable();
        versions
    }

    /// Returns the version of `sector` that `write` overwrote.
    fn overwritten(&self, write: &Write, sector: usize) -> Sector {
        let at = sector - write.sectors.start;
        padded(part_of(&self.saved[write.saved.clone()], &(at..at + 1)))
    }
}

/// Returns the sectors that a byte range touches.
pub(crate) const fn sectors(offset: usize, length: usize) -> Range<usize> {
    offset / SECTOR_BYTES..(offset + length).div_ceil(SECTOR_BYTES)
}

fn by_sector(versions: &[(usize, usize)]) -> impl Iterator<Item = &[(usize, usize)]> {
    versions.chunk_by(|one, next| one.0 == next.0)
}

/// Returns the part of `bytes` that lies within `sectors`.
fn part_of<'a>(bytes: &'a [u8], sectors: &Range<usize>) -> &'a [u8] {
    let offset = |sector: usize| bytes.len().min(sector * SECTOR_BYTES);
    &bytes[offset(sectors.start)..offset(sectors.end)]
}

fn padded(bytes: &[u8]) -> Sector {
    let mut sector = [0; SECTOR_BYTES];
    sector[..bytes.len()].copy_from_slice(bytes);
    sector
}

/// Copies a sector into `bytes`. Any part past the end of `bytes` is zero and is skipped.
fn put_sector(bytes: &mut [u8], sector: usize, version: &Sector) {
    let start = bytes.len().min(sector * SECTOR_BYTES);
    let end = bytes.len().min(start + SECTOR_BYTES);
    bytes[start..end].copy_from_slice(&version[..end - start]);
}
