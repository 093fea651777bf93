//! The content of manifests and log objects. Numbers are varints.

use bytes::Bytes;
use quorate_codec::{encode_varint, take_varint};
use quorate_log::Block;
use quorate_raft::{Index, Term};
use quorate_replica::Version;
use quorate_state::Lineage;

use super::names::{Folder, Kind, LogObject};

/// The largest part of a checkpoint that a reader accepts.
pub(super) const PART_BYTES_MAX: u64 = 16 << 20;

/// The description of a folder. A checkpoint is complete once it has its manifest.
#[derive(Debug)]
pub(crate) struct Manifest {
    /// The uploader's lineage, from which a restore learns the earlier terms of its log.
    pub(crate) lineage: Lineage,
    /// The rest of a checkpoint's description.
    pub(crate) checkpoint: Option<Checkpoint>,
}

#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    /// The size of the encoded state.
    pub(crate) size: Size,
    /// The files with its large values, in order and without gaps. The state has the later ones.
    pub(crate) values: Vec<StoredValues>,
    pub(crate) version: Version,
    /// True if the uploader knew that the log before this checkpoint is incomplete.
    pub(crate) begins_period: bool,
    pub(crate) state: Summary,
}

impl Checkpoint {
    /// Returns the folders that a restore reads: those of the values, then the checkpoint's own.
    pub(crate) fn contents(&self, folder: Folder) -> impl Iterator<Item = Content> {
        let values = self.values.iter().map(|values| values.content);
        values.chain([Content { folder, size: self.size }])
    }

    /// Returns the size of all those folders.
    pub(crate) fn bytes(&self) -> u64 {
        let values = self.values.iter().map(|values| values.content.size.bytes);
        values.fold(self.size.bytes, u64::saturating_add)
    }

    /// Returns the number of values that its files omit, because the leader's disk had lost them.
    pub(crate) fn lost_values(&self) -> u64 {
        let omitted = self.values.iter().map(|file| file.lost_values);
        omitted.fold(0, u64::saturating_add)
    }
}

/// A value file in the archive. It begins after the previous one of its checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredValues {
    pub(crate) content: Content,
    /// The last revision of its range.
    pub(crate) through: i64,
    /// The length of its values.
    pub(crate) value_bytes: u64,
    /// The number of values that it omits, because the leader's disk had lost them.
    pub(crate) lost_values: u64,
}

/// A folder with numbered parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) folder: Folder,
    pub(crate) size: Size,
}

/// The size of a folder's content, and its division into parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// The size of each part except the last one.
    pub(crate) part_bytes: u64,
}

impl Size {
    pub(crate) fn parts(self) -> u64 {
        self.bytes.div_ceil(self.part_bytes)
    }

    pub(crate) fn bytes_of(self, part: u64) -> u64 {
        self.part_bytes.min(self.bytes - part * self.part_bytes)
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let total = take_varint(bytes)?;
        let part_bytes = take_varint(bytes).filter(|size| (1..=PART_BYTES_MAX).contains(size))?;
        Some(Self { bytes: total, part_bytes })
    }
}

impl StoredValues {
    fn encode(&self, out: &mut Vec<u8>) {
        let Content { folder, size } = self.content;
        let stem = folder.stem();
        put(out, [stem.len() as u64]);
        out.extend(stem.bytes());
        put(out, [size.bytes, size.part_bytes, self.through.cast_unsigned(), self.value_bytes]);
        put(out, [self.lost_values]);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let stem = str::from_utf8(take_slice(bytes)?).ok()?;
        let folder = Folder::parse(stem).filter(|folder| folder.kind == Kind::Values)?;
        Some(Self {
            content: Content { folder, size: Size::decode(bytes)? },
            through: take_varint(bytes)?.try_into().ok()?,
            value_bytes: take_varint(bytes)?,
            lost_values: take_varint(bytes)?,
        })
    }
}

/// The uploader's state after one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) index: u64,
    pub(crate) revision: i64,
    pub(crate) digest: u64,
    /// The time of that command, in seconds since 1970.
    pub(crate) time: Option<u64>,
    /// The index of the last command at which the recorded time went back, or 0.
    pub(crate) last_regression: u64,
}

/// The content of a log object.
#[derive(Debug)]
pub(crate) struct Log {
    /// The uploader's state at the last entry or, while it caught up, at a later one.
    pub(crate) state: Summary,
    pub(crate) blocks: Vec<Block>,
}

impl Summary {
    fn encode(&self, out: &mut Vec<u8>) {
        put(out, [self.index, self.revision.cast_unsigned(), self.digest, self.time.unwrap_or(0)]);
        put(out, [self.last_regression]);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            index: take_varint(bytes)?,
            revision: take_varint(bytes)?.cast_signed(),
            digest: take_varint(bytes)?,
            time: Some(take_varint(bytes)?).filter(|time| *time != 0),
            last_regression: take_varint(bytes)?,
        })
    }
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let lineage = self.lineage.encode();
        put(&mut out, [lineage.len() as u64]);
        out.extend(lineage);

        if let Some(Checkpoint { size, values, version, begins_period, state }) = &self.checkpoint {
            put(
                &mut out,
                [size.bytes, size.part_bytes, version.to_number(), (*begins_period).into()],
            );
            state.encode(&mut out);
            for file in values {
                file.encode(&mut out);
            }
        }
        out
    }

    /// Returns the cluster version in a checkpoint's manifest. No release moves that field.
    pub(super) fn version(mut bytes: &[u8]) -> Option<Version> {
        take_slice(&mut bytes)?;
        Size::decode(&mut bytes)?;
        take_varint(&mut bytes).map(Version::from_number)
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let lineage = Lineage::decode(take_slice(&mut bytes)?)?;
        if bytes.is_empty() {
            return Some(Self { lineage, checkpoint: None });
        }

        let mut checkpoint = Checkpoint {
            size: Size::decode(&mut bytes)?,
            values: Vec::new(),
            version: Version::from_number(take_varint(&mut bytes)?),
            begins_period: take_varint(&mut bytes)? != 0,
            state: Summary::decode(&mut bytes)?,
        };
        while !bytes.is_empty() {
            checkpoint.values.push(StoredValues::decode(&mut bytes)?);
        }
        Some(Self { lineage, checkpoint: Some(checkpoint) })
    }
}

impl Log {
    /// Encodes the object, and leaves room for `spare` more bytes.
    pub(super) fn encode(&self, spare: usize) -> Vec<u8> {
        /// An upper bound on the three numbers before a block.
        const BLOCK_HEADER_BYTES: usize = 30;

        let mut out = Vec::new();
        self.state.encode(&mut out);

        let sizes = self.blocks.iter().map(|block| BLOCK_HEADER_BYTES + block.bytes().len());
        out.reserve_exact(sizes.sum::<usize>() + spare);
        for block in &self.blocks {
            put(&mut out, [block.term().value(), block.count().into(), block.bytes_len()]);
            out.extend_from_slice(block.bytes());
        }
        out
    }

    /// Parses an object. Returns `None` unless it has exactly the entries that its name states.
    pub(super) fn decode(object: LogObject, content: &Bytes) -> Option<Self> {
        let mut bytes = &content[..];
        let state = Summary::decode(&mut bytes)?;

        let mut blocks = Vec::new();
        let mut next = Index::new(object.first);
        while !bytes.is_empty() {
            let term = Term::new(take_varint(&mut bytes)?);
            let count = u32::try_from(take_varint(&mut bytes)?).ok()?;
            let entries = content.slice_ref(take_slice(&mut bytes)?);

            let block = Block::parse(next, term, count, entries).ok()?;
            next = block.next();
            blocks.push(block);
        }
        (next.value() == object.last + 1).then_some(Self { state, blocks })
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        encode_varint(number, |byte| out.push(byte));
    }
}

/// Removes a length, and that many bytes.
fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}
