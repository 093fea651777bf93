//! The content of manifests and log objects. Numbers are varints.

use bytes::Bytes;
use quorate_codec::{encode_varint, take_varint};
use quorate_log::Block;
use quorate_raft::{Index, Term};
use quorate_replica::Version;
use quorate_state::Lineage;
use quorate_state::time::ClockSteps;

use super::names::LogObject;
use crate::View;

/// The largest part of a checkpoint that a reader accepts.
const PART_BYTES_MAX: u64 = 16 << 20;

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
    pub(crate) bytes: u64,
    /// The size of each part except the last one.
    pub(crate) part_bytes: u64,
    pub(crate) version: Version,
    /// True if the uploader knew that the log before this checkpoint is incomplete.
    pub(crate) begins_period: bool,
    pub(crate) state: Summary,
}

impl Checkpoint {
    pub(crate) fn parts(&self) -> u64 {
        self.bytes.div_ceil(self.part_bytes)
    }

    pub(crate) fn bytes_of(&self, part: u64) -> u64 {
        self.part_bytes.min(self.bytes - part * self.part_bytes)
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
    pub(crate) steps: ClockSteps,
}

/// The content of a log object.
#[derive(Debug)]
pub(crate) struct Log {
    /// The uploader's state at the last entry or, while it caught up, at a later one.
    pub(crate) state: Summary,
    pub(crate) blocks: Vec<Block>,
}

impl Summary {
    pub(crate) fn of(view: &View) -> Self {
        Self {
            index: view.index(),
            revision: view.revision,
            digest: view.digest,
            time: view.time,
            steps: view.steps.clone(),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put(out, [self.index, self.revision.cast_unsigned(), self.digest, self.time.unwrap_or(0)]);
        self.steps.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            index: take_varint(bytes)?,
            revision: take_varint(bytes)?.cast_signed(),
            digest: take_varint(bytes)?,
            time: Some(take_varint(bytes)?).filter(|time| *time != 0),
            steps: ClockSteps::decode(bytes)?,
        })
    }
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let lineage = self.lineage.encode();
        put(&mut out, [lineage.len() as u64]);
        out.extend(lineage);

        if let Some(Checkpoint { bytes, part_bytes, version, begins_period, state }) =
            &self.checkpoint
        {
            put(&mut out, [*bytes, *part_bytes, version.to_number(), (*begins_period).into()]);
            state.encode(&mut out);
        }
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let lineage = Lineage::decode(take_slice(&mut bytes)?)?;
        if bytes.is_empty() {
            return Some(Self { lineage, checkpoint: None });
        }

        let checkpoint = Checkpoint {
            bytes: take_varint(&mut bytes)?,
            part_bytes: take_varint(&mut bytes).filter(|it| (1..=PART_BYTES_MAX).contains(it))?,
            version: Version::from_number(take_varint(&mut bytes)?),
            begins_period: take_varint(&mut bytes)? != 0,
            state: Summary::decode(&mut bytes)?,
        };
        bytes.is_empty().then_some(Self { lineage, checkpoint: Some(checkpoint) })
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
